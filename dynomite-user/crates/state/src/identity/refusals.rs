//! The links that are being refused, and whether the cluster refuses this node.
//! Owns: the log messages about them.
//!
//! Both ends see a mismatch, and only one of them is wrong. If both stopped serving, one misconfigured node would take
//! its peers out of service. So the members vote: a node is excluded if more members disagree with it than agree, the
//! node itself included. In a tie the side that has changed last is excluded.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_base::log::shown;
use dynomite_ring::NODES_MAX;

use super::hello::Hello;
use super::verdict::{Mismatch, MismatchKind};

/// A refusal counts for so long. A member dials a refused link again within two seconds.
const LIFETIME: Duration = Duration::from_secs(5);
/// A refusal that is repeated within this time is not logged again.
const REMEMBERED: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LinkDirection {
    Outgoing,
    Incoming,
}

#[derive(Clone, Debug)]
pub struct LinkRefusal {
    pub direction: LinkDirection,
    /// That of the other node.
    pub address: String,
    pub mismatch: Mismatch,
    process: u64,
    /// The other node has had its configuration for longer than this one.
    is_older: bool,
    at: Moment,
}

/// Another member of this node's ring.
pub struct Voter {
    pub address: String,
    pub has_links: bool,
    /// The first attempt to connect has not ended. It counts as agreeing until then.
    pub is_untried: bool,
    /// It refuses this node's certificate as that of no member, so no handshake can say more.
    pub disowns: bool,
}

#[derive(Default)]
pub(super) struct Refusals(BTreeMap<(LinkDirection, String), LinkRefusal>);

impl LinkRefusal {
    pub(super) fn new(
        direction: LinkDirection,
        address: &str,
        (own, theirs): (&Hello, &Hello),
        mismatch: &Mismatch,
        at: Moment,
    ) -> LinkRefusal {
        let (process, is_older) = (process_of(theirs), theirs.profile.started < own.profile.started);
        LinkRefusal { direction, address: address.to_owned(), mismatch: mismatch.clone(), process, is_older, at }
    }

    pub(super) fn of_c_node(address: &str, at: Moment) -> LinkRefusal {
        let (direction, mismatch) = (LinkDirection::Outgoing, Mismatch::c_node(&shown(address)));
        LinkRefusal { direction, address: address.to_owned(), mismatch, process: 0, is_older: false, at }
    }
}

impl Refusals {
    pub fn add(&mut self, refusal: LinkRefusal) {
        let key = (refusal.direction, refusal.address.clone());
        let is_remembered = |known: &LinkRefusal| refusal.at.since(known.at) < REMEMBERED;
        if !self.0.get(&key).is_some_and(|known| is_remembered(known) && known.mismatch == refusal.mismatch) {
            self.0.retain(|_, known| is_remembered(known));
            if self.0.len() >= NODES_MAX {
                return;
            }
            let way = if refusal.direction == LinkDirection::Outgoing { "to" } else { "from" };
            tracing::warn!("the link {way} {} is refused: {}", shown(&refusal.address), refusal.mismatch);
        }
        self.0.insert(key, refusal);
    }

    pub fn remove(&mut self, direction: LinkDirection, address: &str) {
        self.0.remove(&(direction, address.to_owned()));
    }

    pub fn remove_kind(&mut self, kind: MismatchKind) {
        self.0.retain(|_, refusal| refusal.mismatch.kind != kind);
    }

    pub fn current(&self, now: Moment) -> impl Iterator<Item = &LinkRefusal> {
        self.0.values().filter(move |refusal| now.since(refusal.at) < LIFETIME)
    }

    pub fn outgoing(&self, address: &str, now: Moment) -> Option<&LinkRefusal> {
        let refusal = self.0.get(&(LinkDirection::Outgoing, address.to_owned()));
        refusal.filter(|refusal| now.since(refusal.at) < LIFETIME)
    }

    /// `process`: returns the process that this node's links reach at an address.
    pub fn exclusion(
        &self,
        members: impl Iterator<Item = Voter>,
        process: impl Fn(&str) -> Option<u64>,
        now: Moment,
    ) -> Option<Mismatch> {
        let is_about_own_place = |refusal: &&LinkRefusal| {
            refusal.direction == LinkDirection::Incoming && refusal.mismatch.kind == MismatchKind::Place
        };
        let callers: BTreeMap<u64, &LinkRefusal> =
            self.current(now).filter(is_about_own_place).map(|refusal| (refusal.process, refusal)).collect();
        let counts = |refusal: &&LinkRefusal| match refusal.mismatch.kind {
            MismatchKind::Option => true,
            // A node of another cluster that has got the address of a member is younger than the members that remain.
            MismatchKind::Cluster => refusal.is_older,
            // The other node is not the expected one, which says nothing about this one.
            MismatchKind::Place | MismatchKind::Password => false,
            // No vote changes an operator's order.
            MismatchKind::Removed | MismatchKind::Replaced => false,
        };
        let (mut agreeing, mut against) = (1, Vec::new());
        let mut disowning = Vec::new();
        for Voter { address, has_links, is_untried, disowns } in members {
            if disowns && !has_links {
                disowning.push(address);
                continue;
            }
            let refusal = match has_links {
                true => process(&address).and_then(|process| callers.get(&process).copied()),
                false => self.outgoing(&address, now).filter(counts),
            };
            agreeing += usize::from((has_links || is_untried) && refusal.is_none());
            against.extend(refusal);
        }
        // The members are older than the refusal of a former member, so they win a tie.
        if let Some(address) = disowning.first().filter(|_| disowning.len() + against.len() >= agreeing) {
            return Some(Mismatch::disowned(address));
        }
        let loses_tie = against.len() == agreeing && against.iter().all(|refusal| refusal.is_older);
        (against.len() > agreeing || loses_tie).then(|| against[0].mismatch.clone())
    }
}

/// Returns a number that identifies the process which has sent a message.
pub(super) fn process_of(hello: &Hello) -> u64 {
    let mut hasher = DefaultHasher::new();
    (&hello.profile.address, hello.profile.started).hash(&mut hasher);
    hasher.finish()
}
