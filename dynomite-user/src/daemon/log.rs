//! Starts the log's writer, connects it to the rest of the node, and shows its state.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use anyhow::Context as _;
use dynomite_base::stats::render::{Section, Sections};
use dynomite_base::{Address, ConfiguredAddress, lock};
use dynomite_log::call::{Caller, Outcome};
use dynomite_log::{Member, Members, NodeId, Settings, Status};
use dynomite_protocol::peer::{Message, encode};
use dynomite_proxy::connection::peers::member;
use dynomite_proxy::connection::perform::IoSettings;
use dynomite_ring::{Node, NodeState, Shards};
use dynomite_state::identity::address_of;
use dynomite_state::{DatastoreFault, WriteTracker};
use dynomite_tls::{Connector, ToMember, reason};
use sha2::{Digest as _, Sha256};

use super::cluster::Cluster;
use super::{Components, state_file};
use crate::event_loop::ControlMessage;
use crate::log_writer::{Command, Inbox, Options, Prepared, Surroundings};
use crate::net::stream::Stream;

pub struct LogThread {
    inbox: Inbox,
    thread: JoinHandle<()>,
    pub shown: Arc<ShownLog>,
}

/// The state of the writer, for operators.
#[derive(Default)]
pub struct ShownLog {
    status: Mutex<Status>,
    nodes: Mutex<BTreeMap<NodeId, Node>>,
}

fn id_of(node: &Node) -> NodeId {
    let token = node.tokens.iter().min().map_or(0, |token| token.0);
    let digest = Sha256::digest(format!("{}\n{}\n{token}", node.datacenter, node.rack));
    NodeId(digest.iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte)))
}

impl LogThread {
    pub fn start(
        parts: &Components,
        cluster: Arc<Cluster>,
        io: IoSettings,
        (prepared, inbox): (Prepared, Inbox),
    ) -> anyhow::Result<LogThread> {
        let config = &parts.config;
        let shards = parts.control.requests.shards().context("the log needs shards")?.clone();
        // Without it every start counts as one after a power failure.
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")
            .unwrap_or_else(|_| format!("{:?}", std::time::SystemTime::now()));
        let options = Options {
            settings: Settings {
                database: config.database,
                greeting: io.greeting.clone(),
                bytes_max: config.log_bytes_max,
                keys_per_second: config.heal_keys_per_second,
                boot,
                ..Settings::default()
            },
            id: id_of(parts.topology.own()),
            directory: state_file::path(config, "log"),
            name: format!("dynomite-log-{:08x}", crc32fast::hash(config.dyn_listen.to_string().as_bytes())),
            clock: parts.clock,
            writes: WriteTracker::new(parts.control.requests.versions()),
        };
        let shown = Arc::<ShownLog>::default();
        let node = NodeOfLog {
            cluster,
            shards,
            io,
            shown: shown.clone(),
            known: None,
            fits_rack: true,
            is_readable: false,
            has_dialled: false,
        };
        let thread = prepared.start(options, Box::new(node)).context("cannot start the thread of the log")?;
        Ok(LogThread { inbox, thread, shown })
    }

    /// Hands over the lead, and closes the log. The workers must have ended.
    pub fn stop(self) {
        self.inbox.send(Command::Stop);
        let _ = self.thread.join();
    }
}

struct NodeOfLog {
    cluster: Arc<Cluster>,
    shards: Shards,
    io: IoSettings,
    shown: Arc<ShownLog>,
    /// The epoch of the members that the writer has, and whether this node had left.
    known: Option<(u64, bool)>,
    fits_rack: bool,
    is_readable: bool,
    has_dialled: bool,
}

fn with_tls(stream: Stream, tls: Option<&dyn Connector>) -> io::Result<Stream> {
    let Some(tls) = tls else { return Ok(stream) };
    Ok(stream.connect_tls(tls.connect().map_err(|error| io::Error::other(reason(&error)))?))
}

impl Surroundings for NodeOfLog {
    fn changed_members(&mut self) -> Option<Members> {
        let (control, topology) = (&self.cluster.control, self.cluster.shown().clone());
        let known =
            Some((topology.epoch(), control.node.state() == NodeState::Left)).filter(|_| control.fence.knows_ring())?;
        if self.known.replace(known) == Some(known) {
            return None;
        }
        let own = topology.own();
        let mut names: Vec<&str> = topology.datacenters().iter().map(|datacenter| &*datacenter.name).collect();
        names.sort_unstable();
        let position = |name: &str| names.iter().position(|one| *one == name).unwrap_or_default() as u32;
        let mut nodes: Vec<&Node> = topology.nodes().skip(known.1.into()).map(|(_, node)| node).collect();
        nodes.sort_by_key(|node| (&node.datacenter, &node.rack, &node.tokens));
        let member = |node: &&Node| {
            Some(Member {
                id: id_of(node),
                shard: self.shards.of_node(&node.tokens)?,
                datacenter: position(&node.datacenter),
                is_in_own_rack: (&node.datacenter, &node.rack) == (&own.datacenter, &own.rack),
            })
        };
        *lock(&self.shown.nodes) = nodes.iter().map(|node| (id_of(node), Node::clone(node))).collect();
        self.fits_rack = self.shards.fit_own_rack(&topology);
        let all = nodes.iter().filter_map(member).collect();
        Some(Members { shard: self.shards.own, datacenter: position(&own.datacenter), all })
    }

    fn is_willing(&self) -> bool {
        self.cluster.control.node.state().is_complete() && !self.cluster.control.fence.is_excluded()
    }

    fn is_replaced(&self) -> bool {
        self.cluster.control.node.is_replaced()
    }

    fn dial_node(&self, id: NodeId, attempt: u32) -> Option<(Stream, Vec<u8>)> {
        let cluster = &self.cluster;
        let node = lock(&self.shown.nodes).get(&id)?.clone();
        // A process that was replaced calls its successor.
        let is_own = id == id_of(cluster.shown().own());
        let mut greeting = cluster.control.members.verifier.further_hello(&address_of(&node));
        let address = match is_own {
            true => Address::Tcp(cluster.settings.advertised.resolve().ok()?),
            // Only a node that a worker has verified is called.
            false => cluster.peer_registry.find(&node.host, node.port)?.address().filter(|_| !greeting.is_empty())?,
        };
        encode::write(Message::Log, 0, true, b"\n", &mut greeting);
        let tls = cluster.tls.clone().filter(|tls| (node.secured || is_own) && tls.connects());
        let tls = tls
            .map(|tls| ToMember { tls, member: member(&node) })
            .filter(|tls| attempt.is_multiple_of(2) || !tls.may_be_plain());
        let stream = Stream::dial(&address, None)
            .and_then(|stream| with_tls(stream, tls.as_ref().map(|tls| tls as &dyn Connector)));
        Some((stream.ok()?, greeting))
    }

    fn dial_datastore(&mut self) -> io::Result<Stream> {
        // The name may lead to another address after a failure.
        if let (true, ConfiguredAddress::Tcp(name)) =
            (std::mem::replace(&mut self.has_dialled, true), &self.cluster.config.datastore.address)
        {
            self.io.datastore = Address::Tcp(name.resolve()?);
        }
        let stream = Stream::dial(&self.io.datastore, Some(2 * self.cluster.config.timeout))?;
        with_tls(stream, self.io.datastore_tls.as_deref())
    }

    fn answer(&self, mut answers: Vec<(Caller, Outcome)>) {
        while let Some(worker) = answers.first().map(|(caller, _)| caller.worker) {
            let own = answers.extract_if(.., |(caller, _)| caller.worker == worker);
            let own = own.map(|(caller, outcome)| (caller.number, outcome)).collect();
            self.cluster.workers[worker as usize].send(ControlMessage::Answers(own));
        }
    }

    fn set_readable(&mut self, is_readable: bool) {
        let is_readable = is_readable && self.fits_rack;
        let fault = |is_readable: bool| (!is_readable).then_some(DatastoreFault::Log);
        if is_readable != self.is_readable {
            self.cluster.control.datastore.report_datastore(fault(self.is_readable), fault(is_readable));
            self.is_readable = is_readable;
        }
    }

    fn show(&self, mut status: Status) {
        if !self.fits_rack {
            status.obstacle.get_or_insert_with(|| "this rack lacks a node for some tokens".to_owned());
        }
        *lock(&self.shown.status) = status;
    }
}

impl Sections for ShownLog {
    fn sections(&self) -> Vec<Section> {
        let (status, nodes) = (lock(&self.status).clone(), lock(&self.nodes).clone());
        let name = |id: &NodeId| {
            nodes.get(id).map_or_else(|| "?".to_owned(), |node| dynomite_base::log::shown(&address_of(node)))
        };
        let mut section = Section::new("log");
        section.text("state", "ready, or why the datastore is not read", status.obstacle.as_deref().unwrap_or("ready"));
        section.text(
            "leader",
            "the leader of this node's shard in its datacenter",
            status.leader.iter().map(name).collect::<String>(),
        );
        let awaited: Vec<String> = status.awaited.iter().map(name).collect();
        section.text("awaited", "without a leader: the replicas that are not reached", awaited.join(", "));
        section.gauge("ready", "1 while the datastore is complete and current", status.obstacle.is_none().into());
        section.gauge(
            "has_leader",
            "1 while the shard has a leader in this datacenter",
            status.leader.is_some().into(),
        );
        section.gauge("term", "the last term that this replica has granted", status.term);
        section.gauge("bytes", "the size of the entries that the log keeps", status.bytes as u64);
        section.gauge("full", "1 while the log is at log_bytes_max, so that writes wait", status.is_full.into());
        section.gauge("unapplied_entries", "entries that the datastore does not have yet", status.unapplied);
        section.gauge("keys_in_doubt", "keys that wait for an image or a copy", status.keys_in_doubt as u64);
        let counts = &status.counts;
        for (name, help, count) in [
            ("batches", "transactions on the datastore", counts.batches),
            ("entries_made", "entries of this replica", counts.entries_made),
            ("entries_received", "entries of other replicas, apart from proposed decisions", counts.entries_received),
            ("conflicts", "effects that were concurrent with another one on their key", counts.conflicts),
            ("images", "keys whose value this replica has logged to end a conflict", counts.images_logged),
            ("keys_copied", "keys that were copied from another replica", counts.keys_copied),
            ("effects_failed", "effects and copies that the datastore has refused", counts.effects_failed),
            ("terms_won", "elections that this replica has won", counts.terms_won),
            ("decisions_void", "decisions that were executed here and never committed", counts.decisions_void),
            ("calls_forwarded", "runs of requests that were sent to another node", counts.calls_forwarded),
            ("calls_failed", "runs of requests that got an error of the log", counts.calls_failed),
            ("entries_overflowed", "entries that were dropped before all replicas had them", counts.entries_overflowed),
            ("rebuilds", "rebuilds of the datastore that have begun", counts.rebuilds),
        ] {
            section.counter(name, help, count);
        }
        for peer in &status.peers {
            section.gauge("lag_entries", "entries of this log that the replica has not applied", peer.entries);
            section.labelled("peer", name(&peer.id));
        }
        for peer in &status.peers {
            section.gauge("lag_seconds", "the age of the oldest such entry", peer.age.as_secs());
            section.labelled("peer", name(&peer.id));
        }
        vec![section]
    }
}
