//! State directories after a copy or a power failure.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dynomite_tests::site::run;
use dynomite_tests::{Cluster, Shape, Value, until};

use super::log_rings::at_quorum;

fn start(replication: &str, directory: &Path) -> Option<Cluster> {
    let shape = at_quorum(Shape::redis(1, 3, 1)).line(&format!("replication: {replication}"));
    let cluster = Cluster::start(shape.line(&format!("state_directory: {}", directory.display())))?;
    cluster.until_led();
    assert_eq!(cluster.client(0).ask("INCR n"), Value::Integer(1));
    cluster.until_equal();
    Some(cluster)
}

/// Returns the entries of a directory whose names begin with `prefix`, in the order of their names.
fn entries(directory: &Path, prefix: &str) -> Vec<PathBuf> {
    let all = directory.read_dir().unwrap().flatten();
    let named = all.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
    let mut paths: Vec<PathBuf> = named.map(|entry| entry.path()).collect();
    assert!(!paths.is_empty(), "{prefix}");
    paths.sort();
    paths
}

fn stop(cluster: &mut Cluster) {
    for member in &mut cluster.members {
        assert_eq!(member.node.stop(), Some(0));
    }
}

/// Starts all nodes, and checks that they go on with their log, in which `n` has this value.
#[track_caller]
fn assert_resumes(cluster: &mut Cluster, count: i64) {
    for member in &mut cluster.members {
        member.node.launch();
    }
    cluster.until_connected();
    cluster.until_led();
    assert_eq!(cluster.client(0).ask("INCR n"), Value::Integer(count + 1));
    cluster.until_equal();
    for node in cluster.members.iter().map(|member| &member.node) {
        assert_eq!([node.stat("rebuilds"), node.stat("lost_entries")], [0, 0]);
        assert!(!node.log().contains("damaged") && !node.log().contains("plain replication"));
    }
    run(&cluster.members[0].node.write_configuration(), "admin check --wait", 0);
}

#[test]
fn the_times_of_the_files_do_not_matter() {
    for replication in ["auto", "log"] {
        let directory = tempfile::tempdir().unwrap();
        let Some(mut cluster) = start(replication, directory.path()) else { return };
        stop(&mut cluster);
        for path in entries(directory.path(), "hints-") {
            File::open(path).unwrap().set_modified(SystemTime::now() + Duration::from_secs(5)).unwrap();
        }
        assert_resumes(&mut cluster, 1);
    }
}

#[test]
fn zeros_at_the_end_of_the_log_cause_no_rebuild_and_no_loss() {
    let directory = tempfile::tempdir().unwrap();
    let Some(mut cluster) = start("log", directory.path()) else { return };
    // The zeros follow a whole frame, follow the start of a frame, or fill a new file.
    for (count, (is_new_file, written)) in (1..).zip([(false, &b""[..]), (false, b"\x40\0\0\0\x02\x07"), (true, b"")]) {
        for member in &mut cluster.members {
            member.node.kill();
        }
        for log in entries(directory.path(), "log-") {
            let shard = entries(&log, "").into_iter().find(|path| path.is_dir()).unwrap();
            let last = entries(&shard, "").pop().unwrap();
            let number: u64 = last.file_stem().unwrap().to_str().unwrap().parse().unwrap();
            let path = shard.join(format!("{:010}.log", number + u64::from(is_new_file)));
            let mut file = File::options().append(true).create(true).open(path).unwrap();
            file.write_all(&[written, &[0; 4096]].concat()).unwrap();
        }
        assert_resumes(&mut cluster, count);
    }
}

#[test]
fn a_lone_member_keeps_its_keys_when_the_node_and_its_datastore_are_killed() {
    const KEYS: i64 = 1500;
    let directory = tempfile::tempdir().unwrap();
    // The datastore has save points, and reaches none of them.
    let shape = Shape::redis(1, 1, 1).datastore_options(&["--save", "3600", "1000000"]);
    let shape = shape.line("replication: log").line("log_bytes_max: 8mb");
    let shape = shape.line(&format!("state_directory: {}", directory.path().display()));
    let Some(mut cluster) = Cluster::start(shape) else { return };
    let (mut client, value) = (cluster.client(0), |key: i64| format!("{key:010}").repeat(1000));
    for key in 0..KEYS {
        assert_eq!(client.call(["SET", &format!("k{key}"), &value(key)]), Value::ok());
    }
    let member = &mut cluster.members[0];
    member.node.kill();
    member.datastore.as_mut().unwrap().restart();
    member.node.launch();
    until("the node serves", || member.node.serves() && member.node.log_figures()["ready"] == 1);
    let mut client = member.node.client();
    assert_eq!(client.ask("DBSIZE"), Value::Integer(KEYS));
    for key in 0..KEYS {
        assert_eq!(client.ask(&format!("GET k{key}")).text(), value(key));
    }
    assert_eq!(member.node.stat("lost_entries"), 0);
}
