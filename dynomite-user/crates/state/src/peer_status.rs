//! The state of a peer that all workers share: its address, its working links, its dialect and its node state.

use core::net::{IpAddr, SocketAddr};
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynomite_base::{Address, Moment, PeerStats, Stats, lock};
use dynomite_ring::{Node, NodeState, Release};

use super::access::{PeerAccess, access};
use super::rate_limited_log::{Condition, LoggedFault};

/// The states of all peers.
pub trait PeerDirectory {
    /// Returns the state of a peer, and creates it if necessary.
    fn status_of(&self, node: &Node) -> Arc<PeerStatus>;
    /// Creates a worker's counters for this node's own datastore.
    fn open_own_counts(&self, stats: &Stats) -> Arc<PeerStats>;
    /// Requests a new lookup of the peer's name, because it was not reached at the known address.
    fn request_lookup(&self, peer_status: &PeerStatus);
    /// Returns true if a node at this address may connect in plaintext.
    fn is_exempt_from_tls(&self, ip: IpAddr) -> bool;
}

/// One other node.
pub struct PeerStatus {
    /// The name that operators use.
    pub name: String,
    pub host: String,
    pub port: u16,
    pub datacenter: String,
    pub rack: String,
    /// Links between it and this node are to be encrypted.
    pub is_secured: bool,
    /// The last known address.
    pub address: Mutex<Option<SocketAddr>>,
    /// The peer was not reached at `address`, or has none: the next lookup gives it another one.
    pub is_wanted: AtomicBool,
    /// Problems that were logged, with its name and with the peer itself.
    pub lookups: Condition,
    condition: Condition,
    pub links_up: AtomicU32,
    /// `PeerPhase::Reconnecting` lasts until a connection is made, or cannot be.
    is_expected: AtomicBool,
    /// Its last link was lost since `take_return`.
    was_lost: AtomicBool,
    /// Number of connections on which the peer has identified itself as one of our nodes.
    pub links_ours: AtomicU32,
    /// The newest link is in plaintext.
    is_plain: AtomicBool,
    /// When it was first unreachable, in the units of `Moment`; 0: never.
    missed_at: AtomicU64,
    /// The result of the first attempt to connect: `FirstAttempt`.
    first_try: AtomicU8,
    /// Called when that attempt has succeeded or failed.
    on_first_try: Box<dyn Fn() + Send + Sync>,
    /// The peer has accepted the last connection, which has ended before it became a link.
    has_rejected: AtomicBool,
    /// The same for any attempt since its last link.
    has_ever_rejected: AtomicBool,
    /// The same for any attempt since the start of this node.
    has_rejected_since_start: AtomicBool,
    /// Since its last link, it has said that our certificate is that of no member.
    disowns: AtomicBool,
    /// Disabled by an operator.
    is_disabled: AtomicBool,
    /// How often a connection to the peer stopped answering.
    stalls: AtomicU32,
    /// The state that the peer reports.
    state: AtomicU8,
    /// The version and features that it has announced.
    pub release: Mutex<Option<Release>>,
    /// The peer has said so in its last reply.
    is_datastore_away: AtomicBool,
    /// It was away, and copies what it has missed. It says so in its greeting, so this is known without gossip.
    is_behind: AtomicBool,
    /// The counters of each worker.
    pub counts: Mutex<Vec<Arc<PeerStats>>>,
}

/// Nodes that are started together are not available at once: failures are not logged for this time.
const START_TIMEOUT: Duration = Duration::from_secs(1);

/// The phase of the first attempt to connect to a peer.
#[repr(u8)]
enum FirstAttempt {
    NotPlanned,
    Awaited,
    /// The attempt has succeeded or failed.
    Over,
}

/// The phase of the links of all workers to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerPhase {
    Down,
    /// The peer has closed its connections on purpose, because another process answers at its address.
    Reconnecting,
    /// A link is up, and has shown that the peer is one of our nodes.
    Native,
    /// Links are up, and all of them lead to C Dynomite.
    CDynomite,
}

impl PeerStatus {
    pub fn new(node: &Node, on_first_try: impl Fn() + Send + Sync + 'static) -> PeerStatus {
        let (host, port) = (&node.host, node.port);
        let known = host.parse::<IpAddr>().ok().map(|ip| SocketAddr::new(ip, port));
        PeerStatus {
            name: node.name.clone(),
            host: host.clone(),
            port,
            datacenter: node.datacenter.clone(),
            rack: node.rack.clone(),
            is_secured: node.secured,
            address: Mutex::new(known),
            is_wanted: AtomicBool::new(known.is_none()),
            lookups: Condition::default(),
            condition: Condition::default(),
            links_up: AtomicU32::new(0),
            is_expected: AtomicBool::new(false),
            was_lost: AtomicBool::new(false),
            links_ours: AtomicU32::new(0),
            is_plain: AtomicBool::new(false),
            missed_at: AtomicU64::new(0),
            first_try: AtomicU8::new(FirstAttempt::NotPlanned as u8),
            on_first_try: Box::new(on_first_try),
            is_disabled: AtomicBool::new(false),
            has_rejected: AtomicBool::new(false),
            has_ever_rejected: AtomicBool::new(false),
            has_rejected_since_start: AtomicBool::new(false),
            disowns: AtomicBool::new(false),
            stalls: AtomicU32::new(0),
            state: AtomicU8::new(NodeState::Normal as u8),
            is_datastore_away: AtomicBool::new(false),
            release: Mutex::default(),
            is_behind: AtomicBool::new(false),
            counts: Mutex::default(),
        }
    }

    /// Creates a set of counters for another worker.
    pub fn open_counts(&self, stats: &Stats) -> Arc<PeerStats> {
        let counts = stats.for_peer();
        lock(&self.counts).push(counts.clone());
        counts
    }

    pub fn address(&self) -> Option<Address> {
        lock(&self.address).map(Address::Tcp)
    }

    pub fn may_connect_from(&self, ip: IpAddr) -> bool {
        lock(&self.address).is_some_and(|address| is_same_machine(address.ip(), ip))
    }

    pub fn came_up(&self, is_ours: bool) {
        // Other workers use the peer as soon as they see the first link, and must know its version by then.
        self.links_ours.fetch_add(u32::from(is_ours), Ordering::Relaxed);
        let was_down = self.links_up.fetch_add(1, Ordering::Release) == 0;
        self.disowns.store(false, Ordering::Relaxed);
        self.has_ever_rejected.store(false, Ordering::Relaxed);
        let is_first = was_down && self.condition.is_unknown();
        // Later than the link is counted: another worker must see one of the two.
        self.is_expected.store(false, Ordering::Release);
        if self.condition.recovers() || is_first {
            tracing::info!("the peer at {} is connected", self.id());
        }
        self.tried();
    }

    /// Records whether a new link is in plaintext. Call it before `came_up`.
    pub fn set_plain(&self, is_plain: bool) {
        self.is_plain.store(is_plain, Ordering::Relaxed);
    }

    pub fn is_plain(&self) -> bool {
        self.is_plain.load(Ordering::Relaxed)
    }

    /// An established connection was lost.
    pub fn went_down(&self, was_ours: bool) {
        self.was_lost.fetch_or(self.links_up.fetch_sub(1, Ordering::Relaxed) == 1, Ordering::Relaxed);
        self.links_ours.fetch_sub(u32::from(was_ours), Ordering::Relaxed);
    }

    pub fn was_lost(&self) -> bool {
        self.was_lost.load(Ordering::Relaxed)
    }

    /// Returns true once if it has a link again after it had lost all.
    pub fn take_return(&self) -> bool {
        self.links_up.load(Ordering::Acquire) > 0 && self.was_lost.swap(false, Ordering::Relaxed)
    }

    /// A link to it failed, or could not be established.
    pub fn missed(&self, why: &dyn Display, now: Moment) {
        self.is_expected.store(false, Ordering::Relaxed);
        let _ = self.missed_at.compare_exchange(0, now.0, Ordering::Relaxed, Ordering::Relaxed);
        let is_starting =
            self.condition.is_unknown() && now < Moment(self.missed_at.load(Ordering::Relaxed)) + START_TIMEOUT;
        let is_down = self.links_up.load(Ordering::Relaxed) == 0 && !is_starting;
        if is_down && self.condition.is_due_for(LoggedFault::Away, why, now) {
            tracing::warn!("the peer at {} is unreachable: {why}; reconnecting", self.id());
        }
        self.tried();
    }

    pub fn set_rejected(&self, has_rejected: bool) {
        self.has_rejected.store(has_rejected, Ordering::Relaxed);
        self.has_ever_rejected.fetch_or(has_rejected, Ordering::Relaxed);
        self.has_rejected_since_start.fetch_or(has_rejected, Ordering::Relaxed);
    }

    /// Returns true if the peer has a link now, and has rejected this node before.
    pub fn is_linked_after_rejection(&self) -> bool {
        self.has_rejected_since_start.load(Ordering::Relaxed) && self.has_links()
    }

    /// Returns true if the peer has rejected this node since its last link, also if it has stopped since.
    pub fn has_ever_rejected(&self) -> bool {
        self.has_ever_rejected.load(Ordering::Relaxed) && !self.has_links()
    }

    /// Returns true if the peer runs and this node gets no link to it, as with a certificate that one of them does not trust.
    pub fn rejects(&self) -> bool {
        self.has_rejected.load(Ordering::Relaxed) && !self.has_links()
    }

    pub fn on_disowned(&self) {
        self.disowns.store(true, Ordering::Relaxed);
    }

    pub fn disowns(&self) -> bool {
        self.disowns.load(Ordering::Relaxed)
    }

    pub fn disable(&self, disabled: bool) {
        self.is_disabled.store(disabled, Ordering::Relaxed);
    }

    /// The peer accepts connections but does not answer on one of them. The other workers should check theirs.
    pub fn report_stall(&self) {
        self.stalls.fetch_add(1, Ordering::Relaxed);
    }

    pub fn stalls(&self) -> u32 {
        self.stalls.load(Ordering::Relaxed)
    }

    /// Its last connection is about to be closed, and the next one will probably work.
    pub fn expect(&self) {
        self.is_expected.store(true, Ordering::Relaxed);
    }

    #[inline]
    pub fn phase(&self) -> PeerPhase {
        match self.links_up.load(Ordering::Acquire) {
            0 if self.is_expected.load(Ordering::Relaxed) => PeerPhase::Reconnecting,
            0 => PeerPhase::Down,
            _ if self.links_ours.load(Ordering::Relaxed) == 0 => PeerPhase::CDynomite,
            _ => PeerPhase::Native,
        }
    }

    /// Returns true if at least one link to it works, or is about to.
    pub fn has_links(&self) -> bool {
        self.phase() != PeerPhase::Down
    }

    /// Returns true if a link to it has shown that it is no C Dynomite.
    pub fn is_ours(&self) -> bool {
        matches!(self.phase(), PeerPhase::Native | PeerPhase::Reconnecting)
    }

    /// Returns true if it is C Dynomite, as far as its links know.
    pub fn is_c(&self) -> bool {
        self.phase() == PeerPhase::CDynomite
    }

    /// The first attempt to connect is about to start: see `PeerRegistry::settled`.
    pub fn await_first_try(&self) {
        let _ = self.first_try.compare_exchange(
            FirstAttempt::NotPlanned as u8,
            FirstAttempt::Awaited as u8,
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
    }

    pub fn awaits_first_try(&self) -> bool {
        self.first_try.load(Ordering::Relaxed) == FirstAttempt::Awaited as u8
    }

    /// An attempt to connect has succeeded or failed.
    pub fn tried(&self) {
        if self.first_try.load(Ordering::Relaxed) != FirstAttempt::Over as u8 {
            self.first_try.store(FirstAttempt::Over as u8, Ordering::Relaxed);
            (self.on_first_try)();
        }
    }

    pub fn is_up(&self) -> bool {
        self.has_links() && !self.is_disabled.load(Ordering::Relaxed)
    }

    /// Returns true once an attempt to connect has succeeded or failed.
    pub fn has_been_tried(&self) -> bool {
        self.first_try.load(Ordering::Relaxed) == FirstAttempt::Over as u8
    }

    pub fn state(&self) -> NodeState {
        NodeState::from_number(self.state.load(Ordering::Relaxed))
    }

    /// Returns the state by which this node routes. It knows from its links that a peer is not read, also without gossip.
    pub fn effective_state(&self) -> NodeState {
        match self.state() {
            NodeState::Normal if self.is_behind() => NodeState::Resuming,
            state => state,
        }
    }

    pub fn set_state(&self, state: NodeState) {
        let before = NodeState::from_number(self.state.swap(state as u8, Ordering::Relaxed));
        if before != state {
            tracing::info!("the peer at {} is in the state {state}, before: {before}", self.id());
        }
    }

    /// Records whether the peer could ask its datastore.
    pub fn set_datastore_away(&self, is_away: bool) {
        // All workers read it for every reply, so it is written only when it changes.
        if self.is_datastore_away.load(Ordering::Relaxed) != is_away {
            self.is_datastore_away.store(is_away, Ordering::Relaxed);
        }
    }

    pub fn is_datastore_away(&self) -> bool {
        self.is_datastore_away.load(Ordering::Relaxed)
    }

    pub fn access(&self, is_write: bool) -> PeerAccess {
        if self.is_behind() && !is_write {
            return PeerAccess::Refuses;
        }
        match self.state() {
            // It queues requests until it has joined.
            NodeState::Joining if self.is_c() => access(NodeState::WritesOnly, is_write),
            state => access(state, is_write),
        }
    }

    pub fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Relaxed)
    }

    pub fn set_behind(&self, is_behind: bool) {
        if self.is_behind.swap(is_behind, Ordering::Relaxed) != is_behind {
            let what =
                if is_behind { "copies what it has missed, and is not read until then" } else { "has all writes" };
            tracing::debug!("the peer at {} {what}", self.id());
        }
    }

    /// Returns what healing needs to know of the peer.
    pub fn view(&self) -> PeerView {
        PeerView {
            is_up: self.is_up(),
            has_links: self.has_links(),
            is_normal: self.state().is_complete() && !self.is_behind(),
            is_c: self.is_c(),
        }
    }

    /// The configured address.
    pub fn id(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    pub fn has_a_name(&self) -> bool {
        self.host.parse::<IpAddr>().is_err()
    }
}

/// On loopback all nodes of a machine have the same address.
pub fn is_same_machine(known: IpAddr, ip: IpAddr) -> bool {
    known == ip || known.is_loopback() && ip.is_loopback()
}

/// The state of a peer, as far as this node knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerView {
    /// Its links work.
    pub is_up: bool,
    /// Some link to it works, or one worked a moment ago.
    pub has_links: bool,
    /// Its state is NORMAL or LEAVING, and it lacks no writes as far as this node knows.
    pub is_normal: bool,
    /// It is C Dynomite, or a release that knows hints and pauses of writes as little as that.
    pub is_c: bool,
}
