//! Records the fixtures of a release from its daemon. CONTRIBUTING.md has the command.
//! The daemon's own help texts and `reference.yml` say what there is to try.

use std::fs;
use std::path::Path;

use dynomite_tests::{Kind, Node, NodeOptions};

use super::documents::Scene;
use super::facts::{Facts, directory};
use super::probes::{self, PEER, portable, run};
use super::{log, memcached, replacement, state, tools};

/// Some metrics appear only after an event. A fact is recorded if so many runs all show it.
const RUNS: usize = 3;

#[test]
#[ignore = "writes the fixtures of the release in DYNOMITE_RELEASE, with the daemon in DYNOMITE_BINARY"]
fn record_a_release() {
    let release = &std::env::var("DYNOMITE_RELEASE").expect("DYNOMITE_RELEASE is the name of the release");
    assert!(std::env::var_os("DYNOMITE_BINARY").is_some(), "DYNOMITE_BINARY is the released daemon");
    let conf = directory(release).join("conf");
    let names = fs::read_dir(&conf).expect("the samples were copied").map(|file| file.expect("a file").file_name());
    let mut names: Vec<String> = names.map(|name| format!("conf/{}", name.to_string_lossy())).collect();
    names.sort();
    probes::files(release, &names).save(release, "files.txt");
    let reference = fs::read_to_string(conf.join("reference.yml")).expect("the reference");
    probes::options(&options(&reference)).save(release, "options.txt");
    probes::flags(&flags(&run(Path::new("/"), "--help").1)).save(release, "flags.txt");

    let help = Node::start(portable(NodeOptions::embedded(Kind::Redis), "mode: off")).get("/help");
    let requests = requests(&help);
    probes::routes(&requests).save(release, "routes.txt");
    let commands = commands(&run(Path::new("/"), "admin").1);
    if !commands.is_empty() {
        probes::admin(&commands).save(release, "admin.txt");
    }

    let reads = requests.iter().filter_map(|request| request.strip_prefix("GET "));
    let is_document = |path: &&str| path.starts_with("/v1") || ["/info", "/cluster_describe", "/kernel"].contains(path);
    let paths: Vec<String> =
        reads.filter(is_document).filter(|path| !path.contains("kind=")).map(str::to_owned).collect();
    record_scene(release, "", || Scene::cluster(false), &paths);
    record_scene(release, "kernel_", Scene::kernel, &["/info".to_owned(), "/kernel".to_owned()]);
    record_scene(release, "log_", || Scene::cluster(true), &paths);
    state::record(release);
    replacement::record(release);
    log::record(release);
    memcached::record(release);
    tools::record(release);
}

fn record_scene(release: &str, prefix: &str, start: fn() -> Option<Scene>, paths: &[String]) {
    let observe = |_| {
        let scene = start().expect("recording needs Redis and root");
        (0..5).for_each(|_| scene.load());
        let (fields, metrics) = (scene.fields(paths), scene.metrics());
        scene.end_legacy_metrics();
        [fields, metrics, scene.metrics()]
    };
    let common = |mut all: [Facts; 3], next: [Facts; 3]| {
        all.iter_mut().zip(&next).for_each(|(all, next)| all.keep_honoured(next));
        all
    };
    let [mut fields, mut metrics, mut lean_metrics] = (0..RUNS).map(observe).reduce(common).expect("there are runs");
    // These facts depend on the timing of the start and the kill, and a busy machine may show them in every run.
    let accidental: &[&str] =
        if prefix == "log_" { &["missed_writes_by_reason", ".peers[] .latency[]"] } else { &["log_state_info"] };
    for facts in [&mut fields, &mut metrics, &mut lean_metrics] {
        facts.leave_out(accidental);
    }
    lean_metrics.leave_out(&["reads_failed_over"]);
    fields.save(release, &format!("{prefix}fields.txt"));
    metrics.save(release, &format!("{prefix}metrics.txt"));
    lean_metrics.save(release, &format!("{prefix}lean_metrics.txt"));
}

/// Returns every option of `reference.yml` with its default or example, also those in comments.
fn options(reference: &str) -> Vec<String> {
    let lines: Vec<&str> = reference.lines().collect();
    let (mut options, mut map) = (Vec::new(), "");
    for (number, line) in lines.iter().enumerate().filter(|(_, line)| line.starts_with("  ")) {
        let plain = |line: &'_ str| line.trim().trim_start_matches("# ").to_owned();
        let next = lines.get(number + 1).map_or(String::new(), |next| plain(next));
        let Some((key, value)) = line.trim().trim_start_matches("# ").split_once(':') else { continue };
        // A comment that describes an option may begin with one of its values.
        let is_sentence = line.trim().starts_with('#') && (value.ends_with(['.', '…']) || lines[number - 1].is_empty());
        if is_sentence || !key.chars().all(|c| c.is_ascii_lowercase() || c == '_') {
            continue;
        }
        // A check must not ask a name server.
        let hosts = ["node1", "node2", "node3", "redis1", "redis"].map(|host| format!("{host}.example.com"));
        let value = hosts.iter().fold(value.to_owned(), |value, host| value.replace(host, "localhost"));
        assert!(!value.contains("example.com"), "{key}: {value}");
        match (value.trim(), next.strip_prefix("- ")) {
            ("", Some(element)) => options.push(format!("{key}: ['{element}']")),
            ("", None) => map = key,
            (value, _) if line.starts_with("    ") => options.push(format!("{map}.{key}: {value}")),
            (value, _) => options.push(format!("{key}: {value}")),
        }
    }
    options
}

/// Returns a command line for each flag, in both spellings, and for each command of `--help`.
fn flags(help: &str) -> Vec<String> {
    let mut lines =
        ["-t", "-D", "hash key other-key", "completions bash", "manual dynomite.1"].map(str::to_owned).to_vec();
    lines.retain(|line| help.contains(&format!("  {}", line.split(' ').next().unwrap_or_default())));
    let (options, commands): (Vec<&str>, Vec<&str>) =
        help.lines().filter(|line| line.starts_with("  ")).map(str::trim).partition(|line| line.starts_with('-'));
    for line in options {
        let usage = line.split("  ").next().unwrap_or_default().split(':').next().unwrap_or_default();
        let names: Vec<&str> = usage.split([',', ' ', '=']).filter(|word| word.starts_with('-')).collect();
        let value = match names.last().copied().unwrap_or_default() {
            _ if !usage.contains(['=', '<']) => "",
            "--conf-file" => " node.yml",
            "--stats-addr" => " 127.0.0.1",
            "--mbuf-size" => " 16384",
            "--max-msgs" => " 200000",
            _ => " 2",
        };
        lines.extend(names.iter().map(|name| format!("-t {name}{value}")));
    }
    let commands = commands.into_iter().filter_map(|line| line.split(' ').next());
    lines.extend(
        commands
            .filter(|name| name.starts_with(char::is_lowercase) && *name != "dynomite")
            .map(|name| format!("{name} -V")),
    );
    lines
}

/// Returns a usage without its optional parts, and with all of them.
fn variants(usage: &str) -> Vec<String> {
    let without_optional = usage.split_once('[').map(|(required, _)| expand(required.trim_end()));
    without_optional.into_iter().flatten().chain(expand(usage)).collect()
}

/// Replaces each `<a|b>` by each of its choices, and a placeholder by an example.
fn expand(usage: &str) -> Vec<String> {
    let Some((before, rest)) = usage.split_once('<') else { return vec![usage.replace(['[', ']'], "")] };
    let (choices, after) = rest.split_once('>').expect("the end of a placeholder");
    let seed = format!("{PEER}:other:localdc:0");
    let example = |choice| match choice {
        "name" | "NAME" | "ADDRESS" => PEER,
        "OPTION" => "timeout",
        "RACK" => "other",
        "0-11" | "1-10" | "VALUE" | "KEY" | "TOKENS" | "ID" => "5",
        "HOST:PORT:RACK:DATACENTER:TOKENS" => &seed,
        // The daemon could take an unknown placeholder for a host, and ask a name server.
        word if word.contains(char::is_uppercase) => panic!("{usage}: {word} needs an example"),
        word => word,
    };
    choices.split('|').flat_map(|choice| expand(&format!("{before}{}{after}", example(choice)))).collect()
}

fn requests(help: &str) -> Vec<String> {
    let usages = help.lines().filter_map(|line| match line.strip_prefix("POST ") {
        Some(_) => Some(line.to_owned()),
        None => Some(format!("GET /{}", line.strip_prefix('/')?.split(' ').next()?)),
    });
    ["GET /".to_owned(), "HEAD /info".to_owned()].into_iter().chain(usages.flat_map(|usage| variants(&usage))).collect()
}

/// Returns the commands that `dynomite admin` lists. Each is followed by its indented description.
fn commands(list: &str) -> Vec<String> {
    if !list.starts_with("Usage: dynomite admin") {
        return Vec::new();
    }
    let lines: Vec<&str> = list.lines().collect();
    let usages = lines.windows(2).filter(|pair| pair[1].starts_with("    ")).flat_map(|pair| variants(pair[0]));
    // The list does not show the argument of this command.
    let usages = usages.map(|usage| if usage == "decommission" { format!("{usage} {PEER}") } else { usage });
    ["status --json".to_owned()].into_iter().chain(usages).collect()
}
