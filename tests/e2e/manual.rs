//! Runs the commands of the manual as a reader would.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use dynomite_tests::need;
use dynomite_tests::node::dynomite;
use dynomite_tests::process::Process;

pub fn file(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

/// Returns a page as a script: its `sh` blocks as they are, and its `console` blocks with a check of each output.
fn script(page: &str) -> String {
    let (text, mut script) = (fs::read_to_string(file(page)).expect(page), String::new());
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let Some((indent, language)) = line.split_once("```") else { continue };
        let block = lines.by_ref().take_while(|line| line.trim() != "```");
        let block = block.fold(String::new(), |block, line| block + "\n" + line.strip_prefix(indent).unwrap_or(line));
        match language {
            "sh" => script += &block,
            "console" => {
                for step in block.split("\n$ ").skip(1) {
                    let _ = match step.split_once('\n') {
                        Some((command, output)) => write!(script, "\ndiff <({command}) - <<'END'\n{output}\nEND"),
                        None => write!(script, "\n{step}"),
                    };
                }
            }
            _ => {}
        }
    }
    assert!(script.contains("\ndiff "), "{page} shows no output");
    script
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
    follow("", &["docs/first-cluster.md", "docs/migrating.md"]);
}
