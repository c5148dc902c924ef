//! The same questions and notes as in `datastore`, for memcached. Each note is an item of its own.

pub mod comparison;
pub mod trial;

use std::io;
use std::time::Duration;

use dynomite_log::memcached::{POSITIONS, SERVER_QUESTIONS, Server, first_positions, write_meta};
use dynomite_protocol::Expect;
use dynomite_protocol::memcache::reply::is_error;
use dynomite_replication::Conversation;
use dynomite_ring::NodeState;
use dynomite_state::Replicates;
use dynomite_state::identity::address_of;

use crate::environment::{ModeEnvironment, Note};

/// The note of a plain cluster that has had a log before. It is only deleted.
const LEFT: &str = "dyn_o_mite:log:left";
/// This item exists from a change to the log until this node has compared its items.
pub const UNCOMPARED: &str = "dyn_o_mite:log:uncompared";
/// This item exists while the cluster's log has one rack. With further racks a node learns of the log from the members.
const ONE_RACK: &str = "dyn_o_mite:log:one-rack";
const POLL: Duration = Duration::from_millis(10);
/// A new node knows the states of the members within the first time, and waits for the change to the log for the second one.
const STATES_TIMEOUT: Duration = Duration::from_secs(3);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

pub fn server(cluster: &dyn ModeEnvironment) -> io::Result<Server> {
    let replies = cluster.datastore()?.ask_memcached(&SERVER_QUESTIONS.map(Vec::from), Expect::Stats)?;
    Ok(Server::of(&replies[0], &replies[1]))
}

fn ask(cluster: &dyn ModeEnvironment, request: impl Into<Vec<u8>>, expect: Expect) -> io::Result<Vec<u8>> {
    Ok(cluster.datastore()?.ask_memcached(&[request.into()], expect)?.concat())
}

fn store(cluster: &dyn ModeEnvironment, request: impl Into<Vec<u8>>) -> io::Result<()> {
    match &ask(cluster, request, Expect::Meta)?[..] {
        b"HD\r\n" => Ok(()),
        reply => Err(io::Error::other(format!("memcached replies {}", reply.trim_ascii_end().escape_ascii()))),
    }
}

pub fn has(cluster: &dyn ModeEnvironment, name: &str) -> io::Result<bool> {
    Ok(ask(cluster, format!("me {name}\r\n"), Expect::Meta)?.starts_with(b"ME"))
}

fn note(cluster: &dyn ModeEnvironment, name: &str) -> io::Result<()> {
    store(cluster, format!("ms {name} 0\r\n\r\n"))
}

pub fn delete(cluster: &dyn ModeEnvironment, name: &str) -> io::Result<()> {
    if has(cluster, name)? { ask(cluster, format!("md {name}\r\n"), Expect::Meta).map(drop) } else { Ok(()) }
}

pub fn notes(cluster: &dyn ModeEnvironment) -> io::Result<Vec<Note>> {
    Ok(if has(cluster, ONE_RACK)? { vec![Note::ClustersLog, Note::OneRack] } else { Vec::new() })
}

pub fn save_notes(cluster: &dyn ModeEnvironment, wanted: &[(Note, bool)]) -> io::Result<()> {
    if wanted.contains(&(Note::OneRack, true)) { note(cluster, ONE_RACK) } else { delete(cluster, ONE_RACK) }
}

pub fn remove_traces(cluster: &dyn ModeEnvironment) -> io::Result<()> {
    [POSITIONS, UNCOMPARED, ONE_RACK].into_iter().try_for_each(|name| delete(cluster, name))
}

/// Deletes every item that the log keeps for itself.
pub fn delete_own_items(memcached: &mut Conversation) -> io::Result<()> {
    let requests = [POSITIONS, UNCOMPARED, ONE_RACK, LEFT].map(|name| Vec::from(format!("md {name}\r\n")));
    match memcached.ask_memcached(&requests, Expect::Meta)?.iter().find(|reply| is_error(reply)) {
        Some(reply) => Err(io::Error::other(format!("memcached replies {}", reply.trim_ascii_end().escape_ascii()))),
        None => Ok(()),
    }
}

/// Prepares the datastore for a new log. `marker` is `None` if the log must rebuild it.
pub fn enter(cluster: &dyn ModeEnvironment, marker: Option<[Vec<u8>; 2]>) -> io::Result<()> {
    if let Some(marker) = marker {
        note(cluster, UNCOMPARED)?;
        store(cluster, first_positions(marker))?;
    }
    delete(cluster, LEFT)
}

pub fn delete_items<'a>(cluster: &dyn ModeEnvironment, keys: impl Iterator<Item = &'a [u8]>) -> io::Result<()> {
    let deletion = |key| {
        let mut request = Vec::new();
        write_meta("md", key, "", &mut request);
        request
    };
    let (requests, mut datastore): (Vec<_>, _) = (keys.map(deletion).collect(), cluster.datastore()?);
    requests.chunks(1000).try_for_each(|some| datastore.ask_memcached(some, Expect::Meta).map(drop))
}

/// Ends the state JOINING of a plain node. An empty one beside the only rack first waits for the change to the log, which fills it.
pub fn join(cluster: &dyn ModeEnvironment) {
    let (shared, started) = (cluster.shared(), cluster.now());
    let is_joining =
        || shared.node.state() == NodeState::Joining && !shared.node.is_draining() && !shared.mode.has_log();
    let (is_new, mut suited_at) = (server(cluster).is_ok_and(|one| one.refusal.is_none() && one.items == 0), started);
    shared.mode.set_newcomer(is_new);
    while is_new && is_joining() {
        let topology = cluster.topology();
        let is_always_plain =
            |(_, node)| cluster.verifier().replicates_at(&address_of(node)) == Some(Replicates::Plain);
        if cluster.gets_first_replicas(&topology) {
            suited_at = cluster.now();
        }
        let is_hopeless = topology.has_one_copy() || topology.nodes().skip(1).any(is_always_plain);
        let is_late = cluster.elapsed(suited_at) >= STATES_TIMEOUT || cluster.elapsed(started) >= CHANGE_TIMEOUT;
        if (is_hopeless || is_late) && !shared.mode.is_changing() {
            break;
        }
        cluster.sleep(POLL);
    }
    shared.mode.set_newcomer(false);
    if is_joining() {
        cluster.skip_fill();
    }
}
