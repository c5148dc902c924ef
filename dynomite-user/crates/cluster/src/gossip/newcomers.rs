//! Newcomers: nodes that start in the state JOINING at a new place. A newcomer gets its range only when it reaches
//! every member that other members reach. Pure.
//!
//! With `peer_tls`, `peer_allow` or the guard, a member refuses a node that it has not heard of. Such a member would
//! route by the old ring until a round of gossip happens to tell it, and read from an owner that the others no longer
//! write to. So the name of a newcomer spreads before its range does:
//!
//! 1. The newcomer says that it is still starting. A member that gets this answer gives it no range, lets it connect,
//!    lists it with the state INIT, and tells the members that the newcomer does not reach. These let it connect, too.
//! 2. The newcomer waits until no table has a working member that it does not reach (`reports`).
//! 3. The newcomer announces itself to all members at once.

use std::collections::BTreeMap;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_ring::{NodeState, Topology};

use super::discovery::RingKnowledge;
use super::text::GossipEntry;

/// A newcomer is listed for so long after its last answer, and may connect for so long after it was last named.
const LIFETIME: Duration = Duration::from_secs(10);
/// More newcomers at the same time are ignored, and get their ranges when they have finished starting.
const NEWCOMERS_MAX: usize = 64;

#[derive(Default)]
pub struct Newcomers(BTreeMap<(String, u16), Newcomer>);

struct Newcomer {
    entry: GossipEntry,
    named_at: Moment,
    /// `None`: only other members have named it. This node does not list it then, so a dead newcomer is forgotten.
    answered_at: Option<Moment>,
    is_due: bool,
}

/// Returns true if the node that has answered with this entry must not get its range yet.
pub fn is_newcomer(own_entry: &GossipEntry, topology: &Topology) -> bool {
    let own = topology.own();
    // In the only rack a transfer gives a node its range.
    let divides_only_rack =
        topology.has_one_copy() && (&own_entry.datacenter, &own_entry.rack) == (&own.datacenter, &own.rack);
    own_entry.state == NodeState::Joining && !divides_only_rack && is_starting_outside(own_entry, topology)
}

fn is_starting_outside(entry: &GossipEntry, topology: &Topology) -> bool {
    entry.knowledge == RingKnowledge::Starting
        && entry.port.is_some_and(|port| topology.find(&entry.host, port).is_none())
        && entry.tokens.iter().all(|token| topology.holder(&entry.datacenter, &entry.rack, *token).is_none())
}

impl Newcomers {
    /// Takes the answer of a newcomer. Returns true if it has answered before.
    pub fn on_answer(&mut self, entry: &GossipEntry, now: Moment) -> bool {
        self.add(entry, now).is_some_and(|newcomer| newcomer.answered_at.replace(now).is_some())
    }

    /// Takes the newcomers that a member lists.
    pub fn on_table(&mut self, table: &[GossipEntry], topology: &Topology, now: Moment) {
        for entry in table.iter().filter(|entry| entry.state == NodeState::Init && is_starting_outside(entry, topology))
        {
            self.add(entry, now);
        }
    }

    fn add(&mut self, entry: &GossipEntry, now: Moment) -> Option<&mut Newcomer> {
        let address = (entry.host.clone(), entry.port?);
        if self.0.len() >= NEWCOMERS_MAX && !self.0.contains_key(&address) {
            return None;
        }
        let entry = GossipEntry { state: NodeState::Init, ..entry.clone() };
        let new = Newcomer { entry: entry.clone(), named_at: now, answered_at: None, is_due: false };
        let newcomer = self.0.entry(address).or_insert(new);
        (newcomer.entry, newcomer.named_at) = (entry, now);
        Some(newcomer)
    }

    /// Returns the nodes that may connect.
    pub fn admitted(&self) -> impl Iterator<Item = &GossipEntry> {
        self.0.values().map(|newcomer| &newcomer.entry)
    }

    /// Returns the entries for this node's table.
    pub fn listed(&self, now: Moment) -> impl Iterator<Item = GossipEntry> {
        let has_answered = move |newcomer: &&Newcomer| newcomer.answered_at.is_some_and(|at| now.since(at) < LIFETIME);
        self.0.values().filter(has_answered).map(|newcomer| newcomer.entry.clone())
    }

    /// All newcomers are to be asked again.
    pub fn ask_all(&mut self) {
        self.0.values_mut().for_each(|newcomer| newcomer.is_due = true);
    }

    /// The node at this address is to be asked again, if it is a newcomer.
    pub fn ask_again(&mut self, address: &(String, u16)) {
        if let Some(newcomer) = self.0.get_mut(address) {
            newcomer.is_due = true;
        }
    }

    /// Forgets the newcomers that are members now or have disappeared, and returns those to ask.
    pub fn take_due(&mut self, topology: &Topology, now: Moment) -> Vec<GossipEntry> {
        self.0.retain(|_, one| now.since(one.named_at) < LIFETIME && is_starting_outside(&one.entry, topology));
        self.0.values_mut().filter_map(|one| std::mem::take(&mut one.is_due).then(|| one.entry.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::topology::sketch;

    use super::*;
    use crate::membership::entry;

    /// Returns the entry of the last node of a topology while it starts.
    fn starting(topology: &str) -> GossipEntry {
        let topology = sketch(topology);
        let (_, node) = topology.nodes().last().expect("a node");
        GossipEntry { state: NodeState::Joining, knowledge: RingKnowledge::Starting, ..entry(node) }
    }

    #[test]
    fn only_a_starting_node_that_joins_at_a_new_place_is_a_newcomer() {
        let (ring, new) = (sketch("a/r:1 a/s:1"), starting("a/r:1 a/s:1 a/s:2"));
        assert!(is_newcomer(&new, &ring));
        assert!(!is_newcomer(&GossipEntry { knowledge: RingKnowledge::Known, ..new.clone() }, &ring));
        assert!(!is_newcomer(&GossipEntry { state: NodeState::Normal, ..new.clone() }, &ring));
        assert!(!is_newcomer(&starting("a/r:1 a/s:2"), &ring), "a member with another token");
        assert!(!is_newcomer(&starting("a/r:1 a/r:2 a/s:1"), &ring), "it replaces a member");
        assert!(!is_newcomer(&starting("a/r:1 a/r:2"), &sketch("a/r:1")), "it needs a transfer");
        assert!(is_newcomer(&starting("a/r:1 a/s:1"), &sketch("a/r:1")));
    }

    #[test]
    fn a_newcomer_spreads_and_is_forgotten_when_it_is_silent_or_a_member() {
        let (ring, new, start) = (sketch("a/r:1 a/s:1"), starting("a/r:1 a/s:1 a/s:2"), Moment(0));
        let (mut first, mut second) = (Newcomers::default(), Newcomers::default());
        assert_eq!([first.on_answer(&new, start), first.on_answer(&new, start)], [false, true]);
        second.on_table(&first.listed(start).collect::<Vec<_>>(), &ring, start);
        assert_eq!((second.admitted().count(), second.listed(start).count()), (1, 0));
        second.ask_all();
        assert_eq!([second.take_due(&ring, start).len(), second.take_due(&ring, start).len()], [1, 0]);
        second.take_due(&ring, start + LIFETIME);
        first.take_due(&sketch("a/r:1 a/s:1 a/s:2"), start);
        assert_eq!((first.admitted().count(), second.admitted().count()), (0, 0));
    }
}
