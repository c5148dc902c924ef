//! An implementation of `Effects` that records everything.

use std::sync::Arc;
use std::time::Duration;

use dynomite_base::{MissedWrite, Moment, PeerStat, Stats};
use dynomite_protocol::resp::decode::Decoder;
use dynomite_protocol::resp::encode::Version;
use dynomite_protocol::{Decoded, Limits, Protocol, Reply, Request};
use dynomite_ring::topology::sketch;
use dynomite_ring::{ConsistencyLevel, NodeState, Partitioner, PeerId};
use dynomite_state::Control;

use crate::coordinator::effects::{Ask, ClientId, Dialect, Effects, Leg, Outgoing, SendError};
use crate::coordinator::plan::route::{Origin, RouteSettings};
use crate::coordinator::{Admission, Coordinator, CoordinatorSettings, Requester};

pub fn coordinator(topology: &str, route: RouteSettings) -> Coordinator {
    let one = ConsistencyLevel::DcOne;
    let control = Arc::new(Control::new(one, one, NodeState::Normal));
    let settings = CoordinatorSettings {
        read_levels: None,
        protocol: Protocol::Resp,
        partitioner: Partitioner::default(),
        redirects: false,
        client_port: 0,
        names_clients: false,
        databases: Default::default(),
        timeout: Duration::from_secs(1),
        outstanding_max: 100,
        vote_bytes_max: usize::MAX,
        window_max: usize::MAX,
        transaction_bytes_max: usize::MAX,
        compares_clocks: false,
        route,
    };
    Coordinator::new(settings, sketch(topology).into(), control, Stats::alone())
}

/// Sends a line and returns the effects, in a cluster with these C nodes. The key `foo` has the token 3303027599, `bar`
/// 516654467.
pub fn ask(
    coordinator: &mut Coordinator,
    c_nodes: &[u32],
    line: &str,
    ask: impl FnOnce(&mut Coordinator, &Request<'_>, &mut Recorder),
) -> String {
    let recorder = Recorder { c_nodes: c_nodes.to_vec(), ..Recorder::default() };
    ask_in(coordinator, recorder, line, ask).said.join(" | ")
}

/// The same with a given recorder.
pub(crate) fn ask_in(
    coordinator: &mut Coordinator,
    mut recorder: Recorder,
    line: &str,
    ask: impl FnOnce(&mut Coordinator, &Request<'_>, &mut Recorder),
) -> Recorder {
    let mut decoder = Decoder::default();
    let line = format!("{line}\r\n");
    let Decoded::Request { request, .. } = decoder.decode(line.as_bytes(), &Limits::default()) else {
        panic!("{line}")
    };
    ask(coordinator, &request, &mut recorder);
    recorder
}

/// Sends a line for this node's datastore on the connection of a peer, and returns the effects.
pub(crate) fn ask_as_peer(coordinator: &mut Coordinator, peer: ClientId, line: &str) -> String {
    ask(coordinator, &[], line, |coordinator, request, recorder| {
        coordinator.on_peer_request(peer, request, Origin::Execute, Moment(0), recorder);
    })
}

/// One client's conversation with a coordinator, in which time passes when the test says so. Everything returns what was
/// said meanwhile, as `Recorder::said` has it.
pub struct Dialogue {
    pub coordinator: Coordinator,
    pub recorder: Recorder,
    pub now: Moment,
}

impl Dialogue {
    pub const CLIENT: ClientId = ClientId(0);

    pub fn new(topology: &str, level: ConsistencyLevel) -> Dialogue {
        let mut coordinator = coordinator(topology, RouteSettings::default());
        coordinator.control.switches.set_read_consistency(level);
        coordinator.control.switches.set_write_consistency(level);
        coordinator.connect(Dialogue::CLIENT, Requester::Client, Moment(0));
        Dialogue { coordinator, recorder: Recorder::default(), now: Moment(0) }
    }

    pub fn ask(&mut self, line: &str) -> String {
        self.try_ask(line).1
    }

    /// Also returns whether the coordinator has accepted the request.
    pub(crate) fn try_ask(&mut self, line: &str) -> (Admission, String) {
        let (recorder, now) = (std::mem::take(&mut self.recorder), self.now);
        let mut admission = Admission::Accepted;
        self.recorder = ask_in(&mut self.coordinator, recorder, line, |coordinator, request, recorder| {
            admission = coordinator.on_request(Dialogue::CLIENT, request, now, recorder);
        });
        (admission, self.said())
    }

    /// An answer to what was asked as the `leg`-th, from 0.
    pub fn answer(&mut self, leg: usize, reply: &str) -> String {
        let (leg, frame) = (self.recorder.legs[leg], format!("{reply}\r\n"));
        let reply = Reply { frame: frame.as_bytes(), is_error: frame.starts_with('-') };
        self.coordinator.on_reply(leg, reply, self.now, &mut self.recorder);
        self.said()
    }

    /// An answer to what was asked last.
    pub(crate) fn answer_last(&mut self, reply: &str) -> String {
        self.answer(self.recorder.legs.len() - 1, reply)
    }

    /// It is so many milliseconds after the start.
    pub fn at(&mut self, millis: u64) -> String {
        self.now = Moment(millis * 1_000_000);
        self.coordinator.on_wake(self.now, &mut self.recorder);
        self.said()
    }

    fn said(&mut self) -> String {
        std::mem::take(&mut self.recorder.said).join(" | ")
    }
}

pub struct Recorder {
    /// In order: frames to the datastore, frames to peers (after `1:` or `1>`), and replies to clients (after `=`).
    pub said: Vec<String>,
    /// The bytes sent to clients.
    pub client_output: Vec<u8>,
    /// The legs of the frames, in the same order.
    pub legs: Vec<Leg>,
    pub datastore_is_down: bool,
    pub down: Vec<u32>,
    pub c_nodes: Vec<u32>,
    pub epoch_micros: u64,
    /// Counted events of peers, in order.
    pub counted: Vec<String>,
    /// The address of clients, if it matters.
    pub address: Option<String>,
    /// The clients that were resumed.
    pub resumed: Vec<u32>,
    /// Probes of replicas, with their legs; they are in neither of the lists above.
    pub probed: Vec<(PeerId, Leg)>,
    /// Requests on the connection that serves `hot_cache`.
    pub tracked: Vec<String>,
}

impl Default for Recorder {
    fn default() -> Recorder {
        Recorder {
            said: Vec::new(),
            client_output: Vec::new(),
            legs: Vec::new(),
            datastore_is_down: false,
            down: Vec::new(),
            c_nodes: Vec::new(),
            epoch_micros: 1_000_000,
            counted: Vec::new(),
            address: None,
            resumed: Vec::new(),
            probed: Vec::new(),
            tracked: Vec::new(),
        }
    }
}

impl Effects for Recorder {
    fn to_datastore(&mut self, _lane: u32, outgoing: Outgoing<'_>) -> Result<(), SendError> {
        if self.datastore_is_down {
            return Err(SendError::Down);
        }
        if is_probe(outgoing.frame) {
            self.probed.push((PeerId::SELF, outgoing.leg));
            return Ok(());
        }
        self.legs.push(outgoing.leg);
        self.said.push(text(outgoing.frame));
        Ok(())
    }

    fn to_peer(&mut self, peer: PeerId, ask: Ask, _lane: u32, outgoing: Outgoing<'_>) -> Result<(), SendError> {
        if self.down.contains(&peer.0) {
            return Err(SendError::Down);
        }
        if is_probe(outgoing.frame) {
            self.probed.push((peer, outgoing.leg));
            return Ok(());
        }
        self.legs.push(outgoing.leg);
        let how = if ask == Ask::Forward { '>' } else { ':' };
        self.said.push(format!("{}{how}{}", peer.0, text(outgoing.frame)));
        Ok(())
    }

    fn withdraw(&mut self, peer: PeerId, _lane: u32) {
        if peer != PeerId::SELF {
            self.said.push(format!("withdraw from {}", peer.0));
        }
    }

    fn to_private(&mut self, _: ClientId, _: Version, outgoing: Outgoing<'_>) -> Result<(), SendError> {
        if self.datastore_is_down {
            return Err(SendError::Down);
        }
        self.legs.push(outgoing.leg);
        self.said.push(format!("private {}", text(outgoing.frame)));
        Ok(())
    }

    fn to_tracking(&mut self, frame: &[u8]) -> bool {
        self.tracked.push(text(frame));
        true
    }

    fn drop_private(&mut self, _: ClientId) {}

    fn to_replica(&mut self, _: ClientId, at: PeerId, outgoing: Outgoing<'_>) -> Result<(), SendError> {
        if !self.is_up(at) {
            return Err(SendError::Down);
        }
        self.legs.push(outgoing.leg);
        self.said.push(format!("at {}: {}", at.0, text(outgoing.frame)));
        Ok(())
    }

    fn to_client(&mut self, _: ClientId, reply: &[u8]) {
        self.client_output.extend_from_slice(reply);
        self.said.push(format!("={}", text(reply)));
    }

    fn close(&mut self, _: ClientId) {
        self.said.push("close".to_owned());
    }

    fn resume(&mut self, client: ClientId) {
        self.resumed.push(client.0);
    }

    fn count(&mut self, peer: PeerId, stat: PeerStat) {
        self.counted.push(format!("{} {stat:?}", peer.0));
    }

    fn missed(&mut self, peer: PeerId, why: MissedWrite, frame: &[u8]) {
        assert_ne!(frame, b"");
        self.counted.push(format!("{} missed: {}", peer.0, why.name()));
    }

    fn in_doubt(&mut self, peer: PeerId, frame: &[u8]) {
        assert_ne!(frame, b"");
        self.counted.push(format!("{} in doubt", peer.0));
    }

    fn addresses(&self, client: ClientId) -> (String, String) {
        (self.address.clone().unwrap_or_else(|| format!("client:{}", client.0)), "here:0".to_owned())
    }

    fn epoch_micros(&self) -> u64 {
        self.epoch_micros
    }

    fn is_up(&self, peer: PeerId) -> bool {
        if peer == PeerId::SELF { !self.datastore_is_down } else { !self.down.contains(&peer.0) }
    }

    fn dialect(&self, peer: PeerId, _lane: u32) -> Dialect {
        if self.c_nodes.contains(&peer.0) { Dialect::CDynomite } else { Dialect::Native }
    }
}

fn is_probe(frame: &[u8]) -> bool {
    frame.ends_with(b"dyn_o_mite:probe\r\n")
}

/// Formats an array of bulk strings as words, and anything else unchanged without its line end.
pub fn text(frame: &[u8]) -> String {
    let text = String::from_utf8_lossy(frame);
    if !text.starts_with('*') {
        return text.trim_end().to_owned();
    }
    let (mut lines, mut words) = (text.split("\r\n"), Vec::new());
    while let Some(head) = lines.next() {
        if head.starts_with('$') {
            words.extend(lines.next());
        }
    }
    words.join(" ")
}
