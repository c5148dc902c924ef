//! The files that keep a replaced node out: how a release writes the sample, and how today's daemon must act on it.
//!
//! The sample has three state directories. `member` is that of the first rack's node, `replaced` that of the third rack's
//! former node, and `duplicate` has the file that this node wrote when it returned.

use std::fs;
use std::path::Path;

use dynomite_tests::cluster::{Placement, places, settings};
use dynomite_tests::{Cluster, Datastore, Host, Node, Shape, until};

use super::facts::directory;
use super::tree;

pub const SAMPLE: &str = "replacement";

fn shape(state: &Path) -> Shape {
    Shape::log(1, 3, 1).line("enable_gossip: true").line(&format!("state_directory: {}", state.display()))
}

fn start(places: &[Placement], rack: usize, state: &Path) -> Option<(Node, Datastore)> {
    let datastore = Datastore::redis()?;
    let node = Node::start_unchecked(settings(&shape(state), &places[rack], places, Some(&datastore)));
    Some((node, datastore))
}

/// Lets the daemon under test write the sample.
pub fn record(release: &str) {
    let sample = directory(release).join(SAMPLE);
    let [state, new_state] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let holders = |rack: usize| {
        fs::read_to_string(state.path().join(format!("holders-dc0-rack{rack}-{}", u32::MAX))).unwrap_or_default()
    };
    // The holders count only beside a log. The members file is left out, so that it cannot reveal the replacement.
    let save = |rack: usize, name: &str| {
        let prefixes = ["holders", "identity", "log"].map(|kind| format!("{kind}-dc0-rack{rack}"));
        tree::copy_with_prefixes(state.path(), &sample.join(name), &prefixes.each_ref().map(String::as_str));
    };
    let mut cluster = Cluster::start(shape(state.path())).expect("recording needs Redis");
    until("the nodes know three holders", || holders(0).matches(',').count() == 3 && holders(0) == holders(2));
    assert_eq!(cluster.members[2].node.stop(), Some(0));
    save(2, "replaced");

    let mut places: Vec<Placement> = cluster.members.iter().map(|member| member.place.clone()).collect();
    places[2].host = Host::fresh();
    let _successor = start(&places, 2, new_state.path());
    until("a member knows the new holder", || holders(0) != holders(2));
    cluster.members[2].node.launch();
    assert_eq!(cluster.members[2].node.ended(), Some(1));
    tree::copy_with_prefixes(state.path(), &sample.join("duplicate"), &["duplicate-"]);
    assert_eq!(cluster.members[0].node.stop(), Some(0));
    save(0, "member");
}

/// The successor is down and in no configuration, so only the two holders files show the replacement.
pub fn check_holders(release: &str) {
    let root = tempfile::tempdir().expect("a directory");
    tree::copy(&directory(release).join(SAMPLE), root.path());
    let places = places(&shape(root.path()));
    let Some((member, _datastore)) = start(&places, 0, &root.path().join("member")) else { return };
    until("the member runs", || member.try_stat("peers_up").is_some());
    let Some((mut replaced, _datastore)) = start(&places, 2, &root.path().join("replaced")) else { return };
    assert_eq!(replaced.ended(), Some(1));
    assert!(replaced.log().contains("this node is a duplicate"), "{}", replaced.log());
}

/// No member runs, so only the file can stop the node.
pub fn check_duplicate(release: &str) {
    let state = tempfile::tempdir().expect("a directory");
    tree::copy(&directory(release).join(SAMPLE).join("duplicate"), state.path());
    let Some((mut node, _datastore)) = start(&places(&shape(state.path())), 2, state.path()) else { return };
    assert_eq!(node.ended(), Some(1));
    assert!(node.log().contains("another node has replaced this one"), "{}", node.log());
}
