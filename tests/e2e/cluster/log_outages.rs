//! Outages during which the writes exceed the memory of the log.

use std::path::Path;

use dynomite_tests::{Cluster, Shape, Value, until};

use super::log_losses::start_with_quorum;

fn start(racks: usize, directory: &Path, lines: &[&str]) -> Option<Cluster> {
    let shape = Shape::log(1, racks, 1).line(&format!("state_directory: {}", directory.display()));
    start_with_quorum(lines.iter().fold(shape, |shape, line| shape.line(line)))
}

/// Writes 8 MB to 20 keys at `dc_one`, and counts these writes in a further key.
fn write(cluster: &Cluster, member: usize) {
    let (mut client, value) = (cluster.client(member), "x".repeat(100_000));
    assert_eq!(client.ask("DYNO_CONFIG:CONN_CONSISTENCY dc_one"), Value::ok());
    for number in 0..80 {
        assert_eq!(client.call(["SET", &format!("{member}:{}", number % 20), &value]), Value::ok());
        assert!(client.ask("INCR writes").integer().is_some());
    }
    assert!(cluster.members[member].node.stat("entries_overflowed") > 0);
}

fn writes(cluster: &Cluster) -> Vec<String> {
    cluster.datastores().iter_mut().map(|datastore| datastore.ask("GET writes").text()).collect()
}

#[test]
fn the_survivor_of_two_racks_goes_on_and_the_other_one_copies_only_the_written_keys() {
    let directory = tempfile::tempdir().unwrap();
    // The files that a checkpoint needs would bring some of the keys without a copy.
    let shape = Shape::log(1, 2, 1).without_checkpoints().line("log_bytes_max: 1MB").line("log_disk_bytes_max: 1MB");
    let shape = shape.line(&format!("state_directory: {}", directory.path().display()));
    let Some(mut cluster) = start_with_quorum(shape) else { return };
    assert_eq!(cluster.client(0).ask("MSET old 1 older 1"), Value::ok());
    cluster.until_equal();
    assert_eq!(cluster.members[0].node.stop(), Some(0));
    write(&cluster, 1);
    cluster.members[0].node.restart();
    until("both have all writes", || writes(&cluster) == ["80"; 2]);
    cluster.until_equal();
    until("the copies are counted", || cluster.members[0].node.stat("keys_copied") >= 20);
    assert_eq!(["rebuilds", "lost_entries"].map(|name| cluster.members[0].node.stat(name)), [0, 0]);
    assert!(cluster.members[0].node.stat("keys_copied") <= 21);
}

#[test]
fn two_racks_that_have_written_in_turn_merge_their_files_after_a_reload_of_the_limits() {
    let directory = tempfile::tempdir().unwrap();
    let Some(mut cluster) = start(2, directory.path(), &[]) else { return };
    for member in &mut cluster.members {
        member.node.settings.lines.extend(["log_bytes_max: 1MB", "log_disk_bytes_max: 100MB"].map(str::to_owned));
        member.node.write_configuration();
        assert!(member.node.post("/v1/reload").contains("log_disk_bytes_max"));
    }
    assert_eq!(cluster.members[0].node.stop(), Some(0));
    write(&cluster, 1);
    assert_eq!(cluster.members[1].node.stop(), Some(0));
    cluster.members[0].node.launch();
    until("the first rack serves", || cluster.members[0].node.try_stat("ready") == Some(1));
    write(&cluster, 0);
    cluster.members[1].node.restart();
    until("both have all writes", || writes(&cluster) == ["160"; 2]);
    cluster.until_equal();
    for member in &cluster.members {
        assert_eq!(["rebuilds", "keys_copied", "lost_entries"].map(|name| member.node.stat(name)), [0; 3]);
    }
}
