//! Records the fixtures of a release from its daemon. CONTRIBUTING.md has the command.
//! The release's `reference.yml` says which options there are to try.

use std::fs;

use super::facts::directory;
use super::{log, memcached, probes, replacement, state, tools};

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
    state::record(release);
    replacement::record(release);
    log::record(release);
    memcached::record(release);
    tools::record(release);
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
