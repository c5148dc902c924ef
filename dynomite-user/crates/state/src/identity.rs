//! The handshake by which two nodes verify each other. An address does not identify a node: addresses are reused.
//! Owns: what this node says of itself, and what it has learned from handshakes. Pure.
//! In reading order: `hello` is the message, `verdict` decides, `cluster_id` identifies a cluster without a name, and
//! `refusals` decides whether the cluster refuses this node. `removals` has the members that an operator has removed,
//! and `holders` recognizes those that were replaced. `passwords` keeps out callers that have no secret.
//!
//! 1. The caller marks its first message with `VERSION_HELLO`. C nodes ignore the mark, and the link
//!    to them is used unverified.
//! 2. The callee sends its `Hello` before it replies.
//! 3. The caller sends its own `Hello`, with the node that it expects at this address.
//!
//! Both ends apply `verdict::judge` to the same two messages, so they reach the same result and log the same reason.
//! After a mismatch the caller sends no request, and the callee closes the connection.

pub(crate) mod cluster_id;
pub(crate) mod hello;
mod holders;
mod modes;
mod passwords;
mod refusals;
mod removals;
#[cfg(test)]
mod tests;
mod verdict;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use dynomite_base::{Moment, lock};
use dynomite_ring::{Node, Topology};

use self::cluster_id::{ClusterId, address_mark, place_mark};
use self::hello::{Basis, Expectation, Hello, NodePlace, NodeProfile, PlaceCheck, Replicates};
pub use self::holders::Holders;
use self::holders::Tenure;
pub use self::passwords::Owed;
pub use self::refusals::{LinkDirection, LinkRefusal, Voter};
use self::refusals::{Refusals, process_of};
pub use self::removals::Removals;
use self::verdict::judge;
pub use self::verdict::{Mismatch, MismatchKind};

/// Where the stats port has the node's `Hello`, for seed providers that know only addresses.
pub const IDENTITY_PATH: &str = "/v1/identity";
/// So many members of a node's ring are in its `Hello`.
const MEMBERS_MAX: usize = 16;

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkPurpose {
    Requests,
    /// Gossip is how a node learns that another member has the address now, so the place is not compared.
    Gossip,
}

/// This node in handshakes. All threads of a process share one.
#[derive(Default)]
pub struct Verifier {
    state: Mutex<VerifierState>,
    /// Counts the reasons to dial lost links at once.
    redials: AtomicU32,
    on_change: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

#[derive(Default)]
struct VerifierState {
    profile: NodeProfile,
    replicates: Replicates,
    basis: Option<Basis>,
    log_version: u8,
    cluster_id: ClusterId,
    refusals: Refusals,
    removals: Removals,
    was_removed_while_running: bool,
    holders: Holders,
    tenure: Tenure,
    /// The orders of `admin resolve` that this node announces.
    resolutions: usize,
    /// A node of another rack has shown the log of the whole cluster.
    has_met_log: bool,
    /// The digests of the passwords in use.
    proofs: Vec<String>,
    attempt: u64,
    /// Those of callers, each with the epoch of the ring at that time.
    refused_attempts: Vec<(u64, u64)>,
    has_one_database: bool,
    /// By address: the members with which the last handshake for requests has succeeded.
    verified: BTreeMap<String, VerifiedPeer>,
}

struct VerifiedPeer {
    process: u64,
    replicates: Replicates,
    basis: Option<Basis>,
    is_resolving: bool,
    has_one_database: bool,
    own_place: NodePlace,
    expects: Expectation,
}

/// The caller's half of a handshake.
#[derive(Clone)]
pub struct Handshake {
    pub verifier: Arc<Verifier>,
    pub topology: Arc<Topology>,
    pub callee: Node,
    pub purpose: LinkPurpose,
    pub now: Moment,
}

impl Handshake {
    /// Takes the callee's message. Returns the message to send, also after a mismatch.
    pub fn answer(&self, payload: &[u8]) -> (Vec<u8>, Result<(), Mismatch>) {
        let Handshake { verifier, topology, callee, purpose, now } = self;
        let (address, mut own) = (address_of(callee), verifier.hello(topology));
        let Some(theirs) = Hello::parse(payload) else { return (own.encode(), Err(Mismatch::invalid(&address))) };
        let check = match purpose {
            LinkPurpose::Gossip => PlaceCheck::None,
            LinkPurpose::Requests if own.profile.gossips && self.may_have_moved(&theirs) => PlaceCheck::Rack,
            LinkPurpose::Requests => PlaceCheck::Tokens,
        };
        let expects = Expectation { address: address.clone(), place: NodePlace::of(callee), check };
        let verdict = match judge(&own, &expects, &theirs) {
            Ok(()) if theirs.refused_attempts.contains(&own.attempt) => Err(Mismatch::other_password(&address)),
            verdict => verdict,
        };
        verifier.record(LinkDirection::Outgoing, (&own, &expects, &theirs), &verdict, *now);
        let is_member = topology.find(&callee.host, callee.port).is_some();
        if verdict.as_ref().err().is_none_or(|mismatch| mismatch.kind == MismatchKind::Removed) {
            verifier.state().merge_removals(&own, (&theirs, &address), is_member);
        }
        match verdict.as_ref().map_err(|mismatch| mismatch.kind) {
            Ok(()) => verifier.merge_holders(&theirs, &address, topology),
            Err(MismatchKind::Replaced) if is_member && theirs.outdates(&own) => {
                verifier.state().tenure = Tenure::Replaced;
            }
            _ => {}
        }
        if verdict.is_ok() && *purpose == LinkPurpose::Requests {
            let peer = VerifiedPeer {
                process: process_of(&theirs),
                replicates: theirs.replicates.clone(),
                basis: theirs.basis,
                is_resolving: theirs.is_resolving,
                has_one_database: theirs.has_one_database,
                own_place: own.place.clone(),
                expects: Expectation { check: PlaceCheck::Rack, ..expects.clone() },
            };
            let mut state = verifier.state();
            state.verified.insert(address, peer);
            if state.verified.len() > 2 * topology.ids() {
                let members: Vec<String> = topology.nodes().map(|(_, node)| address_of(node)).collect();
                state.verified.retain(|address, _| members.contains(address));
            }
        }
        own.expects = Some(expects);
        own.proofs = if verdict.is_ok() { verifier.state().proofs.clone() } else { Vec::new() };
        (own.encode(), verdict)
    }

    /// Returns true unless the callee has the token of another member. A member announces new tokens by gossip, and
    /// its links must work until all others have them.
    fn may_have_moved(&self, theirs: &Hello) -> bool {
        let NodePlace { datacenter, rack, tokens } = &theirs.place;
        let mut holders = tokens.iter().filter_map(|token| self.topology.holder(datacenter, rack, *token));
        let expected = self.topology.find(&self.callee.host, self.callee.port);
        theirs.profile.gossips && expected.is_none_or(|expected| holders.all(|holder| holder == expected))
    }
}

impl Verifier {
    /// Call it before the first handshake.
    pub fn configure(&self, profile: NodeProfile, cluster_id: ClusterId) {
        let mut state = self.state();
        (state.profile, state.cluster_id) = (profile, cluster_id);
    }

    /// `on_change` is called after each change of `cluster_id` or `holders`.
    pub fn listen(&self, on_change: impl Fn() + Send + Sync + 'static) {
        let _ = self.on_change.set(Box::new(on_change));
    }

    pub fn profile(&self) -> NodeProfile {
        self.state().profile.clone()
    }

    pub fn set_replicates(&self, replicates: Replicates) {
        self.state().replicates = replicates;
    }

    pub fn set_log_version(&self, version: u8) {
        self.state().log_version = version;
    }

    /// The cluster begins to change to the log, so it is unknown how each member replicates until its next handshake.
    pub fn set_all_undecided(&self) {
        let mut state = self.state();
        (state.replicates, state.basis) = (Replicates::Undecided, Some(Basis::Guess));
        state.verified.values_mut().for_each(|peer| peer.replicates = Replicates::Undecided);
    }

    /// Returns what a member has said in the last handshake. `None`: there was none, or the member knows no handshake.
    pub fn replicates_at(&self, address: &str) -> Option<Replicates> {
        self.state().verified.get(address).map(|peer| peer.replicates.clone())
    }

    pub fn cluster_id(&self) -> ClusterId {
        self.state().cluster_id.clone()
    }

    /// Returns what this node says of itself.
    pub fn hello(&self, topology: &Topology) -> Hello {
        let mark = |(_, node)| (place_mark(&NodePlace::of(node)), address_mark(&address_of(node)));
        let members = topology.nodes().skip(1).take(MEMBERS_MAX).map(mark).collect();
        let refused_attempts = self.refused_attempts(topology);
        Hello { refused_attempts, ..self.state().hello(NodePlace::of(topology.own()), members) }
    }

    /// The callee's half of a handshake. `own`: the message that it has sent. Returns the caller's advertised address.
    pub fn on_call(
        &self,
        own: &Hello,
        (payload, owed): (&[u8], Owed),
        topology: &Topology,
        now: Moment,
    ) -> Result<String, Mismatch> {
        let theirs = Hello::parse(payload).ok_or_else(|| Mismatch::invalid("a caller"))?;
        let expects = theirs.expects.as_ref().ok_or_else(|| Mismatch::invalid("a caller"))?;
        let verdict = judge(&theirs, expects, own);
        if verdict.is_ok() && !self.has_shown(owed, &theirs, topology) {
            self.refuse_attempt(&theirs, topology);
            return Err(Mismatch::without_password(&theirs.profile.address));
        }
        self.record(LinkDirection::Incoming, (&theirs, expects, own), &verdict, now);
        if verdict.is_ok() {
            self.merge_holders(&theirs, &theirs.profile.address, topology);
        }
        if verdict.is_ok() && expects.check != PlaceCheck::None {
            // The caller may have the address of a member that is away, and learns that only from a link to itself.
            // Or this node has refused it while it was new.
            let member = theirs.place.member_in(topology);
            if member.is_none_or(|member| self.state().refusals.outgoing(&address_of(member), now).is_some()) {
                self.redial();
            }
        }
        verdict.map(|()| theirs.profile.address)
    }

    /// Judges the answer of a node that a seed provider knows only by its address. Nothing is recorded.
    pub fn check_introduced(&self, own: &NodePlace, address: String, payload: &[u8]) -> Result<(), Mismatch> {
        let theirs = Hello::parse(payload).ok_or_else(|| Mismatch::invalid(&address))?;
        let expects = Expectation { address, place: theirs.place.clone(), check: PlaceCheck::None };
        let own = self.state().hello(own.clone(), BTreeMap::new());
        // A node must call its members to learn that it was removed or replaced.
        match judge(&own, &expects, &theirs) {
            Err(Mismatch { kind: MismatchKind::Removed | MismatchKind::Replaced, .. }) => Ok(()),
            verdict => verdict,
        }
    }

    /// Returns the message that begins a further connection to a member, on which the caller does not wait for the
    /// callee's `Hello`. It is empty for a member that knows no handshake.
    pub fn further_hello(&self, address: &str) -> Vec<u8> {
        let state = self.state();
        state.verified.get(address).map_or_else(Vec::new, |peer| {
            let hello = state.hello(peer.own_place.clone(), BTreeMap::new());
            Hello { expects: Some(peer.expects.clone()), proofs: state.proofs.clone(), ..hello }.encode()
        })
    }

    /// The node at this address has answered a greeting without a handshake.
    pub fn on_unverified(&self, address: &str) {
        let mut state = self.state();
        state.verified.remove(address);
        state.refusals.remove(LinkDirection::Outgoing, address);
    }

    /// This node keeps the log, and the C node at this address misses its writes.
    pub fn refuse_c_node(&self, address: &str, now: Moment) {
        let mut state = self.state();
        state.verified.remove(address);
        state.refusals.add(LinkRefusal::of_c_node(address, now));
    }

    /// Returns a number that changes when lost links are to be dialled at once.
    pub fn redials(&self) -> u32 {
        self.redials.load(Ordering::Relaxed)
    }

    /// Lets all workers dial their lost links at once.
    pub fn redial(&self) {
        self.redials.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the links that are being refused, the outgoing ones first.
    pub fn refusals(&self, now: Moment) -> Vec<LinkRefusal> {
        self.state().refusals.current(now).cloned().collect()
    }

    /// Returns why the cluster refuses this node. `None`: it does not.
    pub fn exclusion(&self, members: impl Iterator<Item = Voter>, now: Moment) -> Option<Mismatch> {
        let state = self.state();
        if state.tenure == Tenure::Replaced {
            return Some(Mismatch::replaced(&state.profile.address));
        }
        let process = |address: &str| state.verified.get(address).map(|peer| peer.process);
        state.refusals.exclusion(members, process, now)
    }

    fn record(
        &self,
        direction: LinkDirection,
        (caller, expects, callee): (&Hello, &Expectation, &Hello),
        verdict: &Result<(), Mismatch>,
        now: Moment,
    ) {
        let (own, theirs, address) = match direction {
            LinkDirection::Outgoing => (caller, callee, &expects.address),
            LinkDirection::Incoming => (callee, caller, &caller.profile.address),
        };
        let mut state = self.state();
        if let Err(mismatch) = verdict {
            // A new node that has found no seed must not serve alone while a cluster with the log calls it at its place.
            if own.cluster_id.is_new() && own.members.is_empty() && own.place == expects.place {
                state.record_mode(own, theirs);
            }
            return state.refusals.add(LinkRefusal::new(direction, address, (own, theirs), mismatch, now));
        }
        if expects.check != PlaceCheck::None {
            state.refusals.remove(direction, address);
        }
        // An old address of a member may lead to this node itself.
        if process_of(own) == process_of(theirs) {
            return;
        }
        state.record_mode(own, theirs);
        let before = state.cluster_id.clone();
        state.cluster_id.merge(&theirs.cluster_id);
        state.cluster_id.add_place(&caller.place, &caller.profile.address);
        state.cluster_id.add_place(&callee.place, &expects.address);
        if direction == LinkDirection::Outgoing {
            state.cluster_id.set_address(&callee.place, &expects.address);
        }
        let is_changed = state.cluster_id != before;
        drop(state);
        if is_changed {
            self.report_change();
        }
    }

    fn report_change(&self) {
        if let Some(on_change) = self.on_change.get() {
            on_change();
        }
    }

    fn state(&self) -> MutexGuard<'_, VerifierState> {
        lock(&self.state)
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}

impl VerifierState {
    fn hello(&self, place: NodePlace, members: BTreeMap<u32, u32>) -> Hello {
        Hello {
            profile: self.profile.clone(),
            replicates: self.replicates.clone(),
            basis: self.basis,
            log_version: self.log_version,
            place,
            cluster_id: self.cluster_id.clone(),
            members,
            removals: self.removals.clone(),
            holders: (self.tenure != Tenure::New).then(|| self.holders.clone()),
            is_resolving: self.resolutions > 0,
            has_one_database: self.has_one_database,
            expects: None,
            proofs: Vec::new(),
            attempt: self.attempt,
            refused_attempts: Vec::new(),
        }
    }
}

/// Returns `host:port`, by which a member is named in handshakes.
pub fn address_of(node: &Node) -> String {
    format!("{}:{}", node.host, node.port)
}
