//! The way back from a FLUSHALL with an RDB file.

use std::fs;
use std::path::Path;

use dynomite_tests::{Cluster, Shape, Value};

use super::load::{assert_has, under_load};
use super::{fill, read_all, run, until_said};

#[test]
fn a_file_that_is_put_back_is_reported_and_its_missing_keys_are_restored() {
    let directory = tempfile::tempdir().unwrap();
    let shape = Shape::log(1, 3, 1).line(&format!("state_directory: {}", directory.path().display()));
    let shape = shape.line("write_consistency: dc_quorum").line("read_consistency: dc_quorum");
    let Some(mut cluster) = Cluster::start(shape) else { return };
    let (mut client, file) = (cluster.client(0), cluster.members[0].node.write_configuration());
    fill(&mut client);
    cluster.until_equal();
    let (wanted, copy) = (read_all(&mut client), directory.path().join("copy.rdb"));
    for mut datastore in cluster.datastores() {
        datastore.save();
        fs::copy(Path::new(&datastore.ask("CONFIG GET dir").elements()[1].text()).join("dump.rdb"), &copy).unwrap();
    }
    for line in ["FLUSHALL", "FUNCTION FLUSH", "SET key7 newer"] {
        assert_eq!(client.ask(line), Value::ok());
    }
    cluster.until_equal();
    for member in &mut cluster.members {
        member.datastore.as_mut().unwrap().restart();
    }
    // The fourth warning names the options that this hand-written cluster lacks.
    let said = until_said(&file, "admin check", "0 problems, 4 warnings");
    assert_eq!(said.matches("run `dynomite restore --missing`").count(), 3);

    let restore = format!("restore {} --missing --yes", copy.display());
    assert!(run(&file, &format!("{restore} --dry-run"), 0).contains("It adds 305 keys"));
    assert!(run(&file, &format!("restore {} --yes", file.display()), 1).contains("nothing was restored"));
    assert_eq!(client.ask("DBSIZE"), Value::Integer(1));
    let mut other = cluster.client(1);
    other.ask("SELECT 1");
    let written = under_load(other, |_| {
        assert!(run(&file, &restore, 0).contains("\n305 keys and 1 function libraries are restored"));
        assert!(run(&file, &restore, 0).contains("\n0 keys and 0 function libraries are restored"));
    });
    assert_eq!(client.ask("SET key7 7 GET").text(), "newer");
    assert_eq!(read_all(&mut client), wanted);
    client.ask("SELECT 1");
    assert_has(&mut client, written);
}
