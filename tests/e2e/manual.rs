//! Runs the commands of the manual as a reader would.
//!
//! A tutorial runs as a whole page. Any other procedure has a script in `manual/`, which prepares its situation and
//! checks the result. In such a script, the line `#> PAGE, TITLE, N` stands for block N of that section.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use dynomite_tests::datastore::newer_memcached;
use dynomite_tests::need;
use dynomite_tests::node::dynomite;
use dynomite_tests::process::Process;

pub fn file(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

fn read(path: &str) -> String {
    fs::read_to_string(file(path)).expect(path)
}

/// Returns a script for each block: an `sh` block as it is, and a `console` block with a check of each output.
fn blocks(text: &str) -> Vec<String> {
    let mut scripts = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let Some((indent, language)) = line.split_once("```") else { continue };
        let block = lines.by_ref().take_while(|line| line.trim() != "```");
        let block = block.fold(String::new(), |block, line| block + "\n" + line.strip_prefix(indent).unwrap_or(line));
        match language {
            "sh" => scripts.push(block),
            "console" => {
                let mut script = String::new();
                for step in block.split("\n$ ").skip(1) {
                    let _ = match step.split_once('\n') {
                        Some((command, output)) => write!(script, "\ndiff <({command}) - <<'END'\n{output}\nEND"),
                        None => write!(script, "\n{step}"),
                    };
                }
                scripts.push(script);
            }
            _ => {}
        }
    }
    scripts
}

fn script(page: &str) -> String {
    let script = blocks(&read(page)).concat();
    assert!(script.contains("\ndiff "), "{page} shows no output");
    script
}

/// Returns a script of `manual/` with the blocks that it names.
fn procedure(name: &str) -> String {
    let expand = |line: &str| {
        let Some(place) = line.strip_prefix("#> ") else { return line.to_owned() };
        let (page, rest) = place.split_once(", ").expect(place);
        let (title, number) = rest.rsplit_once(", ").expect(place);
        let text = read(page);
        let (_, below) = text.split_once(&format!("# {title}\n")).expect(place);
        let section = below.split("\n#").next().unwrap_or_default();
        blocks(section).into_iter().nth(number.parse::<usize>().expect(place) - 1).expect(place)
    };
    let text = ["common", name].map(|name| read(&format!("tests/e2e/manual/{name}.sh"))).concat();
    text.lines().map(expand).collect::<Vec<_>>().join("\n")
}

/// Runs the pages in one shell. It has a network of its own and no privileges, and its processes end with it.
#[track_caller]
fn follow(preparation: &str, pages: &[&str]) {
    follow_with(&["--map-root-user"], preparation, pages);
}

/// `options` are further ones of `unshare`.
#[track_caller]
fn follow_with(options: &[&str], preparation: &str, pages: &[&str]) {
    if ["unshare", "ip", "redis-server", "redis-cli", "curl"].iter().any(|program| need(program).is_none()) {
        return;
    }
    let directory = tempfile::tempdir().expect("a temporary directory");
    symlink(dynomite(), directory.path().join("dynomite")).expect("a link");
    symlink(file("conf"), directory.path().join("conf")).expect("a link");
    let terminal = r#"PATH=$PWD:$PATH:/usr/sbin; ip link set lo up; redis-cli() { command redis-cli --no-raw "$@"; }"#;
    let steps: String = pages.iter().map(|page| script(page)).collect();
    let mut shell = Command::new("unshare");
    shell.args(options).args(["--net", "--pid", "--kill-child", "--mount-proc", "bash", "-exc"]);
    shell.arg(format!("cd \"$0\"\n{terminal}\n{preparation}\n{steps}")).arg(directory.path());
    let mut shell = Process::start(&shell, &directory.path().join("log")).expect("unshare starts");
    // The longest page takes 100 s on two busy cores.
    let status = shell.wait(Duration::from_secs(180));
    assert!(status.is_some_and(|status| status.success()), "{status:?}\n{}", shell.log());
}

#[test]
fn the_session_of_the_readme_works() {
    follow("redis-server --port 22122 --daemonize yes; dynomite -d -o node.log", &["README.md"]);
}

#[test]
fn the_tour_of_the_fast_path_works() {
    if !nix::unistd::geteuid().is_root() {
        return dynomite_tests::need::skip("loading programs into the kernel needs root");
    }
    if let Err(off) = dynomite_fastpath::probe::can_load() {
        return dynomite_tests::need::skip(&off.to_string());
    }
    if need("setpriv").is_some() {
        follow_with(&[], "", &["docs/ebpf-tour.md"]);
    }
}

#[test]
fn the_first_cluster_is_built_backed_up_and_restored() {
    follow("", &["docs/first-cluster.md", "docs/backup.md"]);
}

#[test]
fn the_first_cluster_recovers_from_the_loss_of_hosts_racks_and_everything() {
    follow("", &["docs/first-cluster.md", "docs/recovery.md"]);
}

#[test]
fn a_standalone_redis_sentinel_and_redis_cluster_move_in_and_the_keys_move_out() {
    follow(&(script("docs/first-cluster.md") + "\n" + &procedure("migrating")), &[]);
}

#[test]
fn the_servers_of_twemproxy_move_in_without_their_leftovers() {
    if need("nutcracker").is_some() {
        follow(&procedure("twemproxy"), &[]);
    }
}

#[test]
fn clients_get_tls_and_secrets_change() {
    if need("openssl").is_some() {
        follow(&procedure("security"), &[]);
    }
}

#[test]
fn shards_are_merged_by_hand() {
    follow(&procedure("merge"), &[]);
}

#[test]
fn a_replacement_is_undone() {
    follow(&procedure("undo_replacement"), &[]);
}

#[test]
fn a_node_that_is_removed_by_hand_stays_out() {
    follow(&procedure("leave"), &[]);
}

#[test]
fn a_host_returns_from_a_snapshot_and_the_last_rack_serves_alone() {
    follow(&procedure("outages"), &[]);
}

#[test]
fn init_creates_a_cluster_of_memcached_with_the_log() {
    let Some(program) = newer_memcached() else { return };
    follow(&format!("ln -s '{}' memcached\n{}", program.display(), procedure("memcached")), &[]);
}

#[test]
fn the_scripts_name_every_block_outside_the_tutorials() {
    let files = |directory| fs::read_dir(file(directory)).unwrap().map(|entry| entry.unwrap().path());
    let scripts: String = files("tests/e2e/manual").map(|path| fs::read_to_string(path).unwrap()).collect();
    for path in files("docs").filter(|path| path.extension().is_some_and(|extension| extension == "md")) {
        let name = path.file_stem().unwrap().to_str().unwrap();
        if !["first-cluster", "backup", "recovery", "ebpf-tour"].contains(&name) {
            let start = format!("#> docs/{name}.md, ");
            let named: BTreeSet<&str> = scripts.lines().filter(|line| line.starts_with(&start)).collect();
            assert_eq!(named.len(), blocks(&fs::read_to_string(&path).unwrap()).len(), "{name}");
        }
    }
}
