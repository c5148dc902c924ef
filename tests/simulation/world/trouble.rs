//! Starts and ends faults.

use std::time::Duration;

use super::{MOVE_PAUSE, Member, Phase, World, place};
use crate::faults::Fault;
use crate::network::{Holder, MachineId, Port};
use crate::store::Mood;

impl World {
    pub(super) fn begin(&mut self, fault: Fault) {
        self.tell(|_| format!("begins: {fault:?}"));
        let now = self.now;
        self.oracle.history.faults.push((now, fault.clone()));
        match &fault {
            Fault::Crash { node, has_disk, .. } => {
                self.kill(*node);
                if !has_disk {
                    self.members[*node].hints = b"lost".to_vec();
                }
            }
            Fault::Pause { node, .. } => {
                self.members[*node].is_paused = true;
                self.network.pause(place(*node));
            }
            Fault::Partition { nodes, .. } => {
                for (one, other) in self.across(nodes) {
                    self.network.cut(one, other);
                }
            }
            Fault::Cut { nodes: (one, other), .. } => {
                if one != other {
                    self.network.cut(place(*one), place(*other));
                }
            }
            Fault::Delay { from, to, by, .. } => self.network.slow(place(*from), place(*to), *by),
            Fault::DatastoreSlow { node, takes, .. } => self.members[*node].store.mood = Mood::Slow(*takes),
            Fault::DatastoreHangs { node, .. } => self.members[*node].store.mood = Mood::Hung,
            Fault::DatastoreDies { node, has_disk, .. } => {
                self.members[*node].store.die(*has_disk, now);
                self.network.close_all(Holder::Datastore(*node), now);
            }
            Fault::Reset { pick } => {
                let open = self.network.open();
                if !open.is_empty() {
                    let conn = open[pick % open.len()];
                    let [one, other] = self.network.places(conn).map(|place| usize::from(place.0));
                    if let Some(Holder::Node(..)) = self.network.holder(conn, 0) {
                        let interruption = match one == other {
                            true => Fault::DatastoreHangs { node: one, until: now },
                            false => Fault::Cut { nodes: (one, other), until: now },
                        };
                        self.oracle.history.faults.push((now, interruption));
                    }
                    self.network.reset(conn, now);
                }
            }
            Fault::Clock { node, skew, .. } => {
                self.members[*node].set_clock(*skew);
            }
            Fault::ClientLeaves { client } => self.client_leaves(*client),
            Fault::Stranger { node, bytes } => {
                let conn = self.network.dial(place(*node), Holder::Stranger, place(*node), Port::Peers(*node), now);
                self.network.send(conn, 0, bytes.clone(), now);
            }
        }
        self.members.iter_mut().for_each(Member::look_ahead);
        if let Some(until) = fault.until() {
            self.ends.push((until.max(now), fault));
        }
    }

    pub(super) fn end(&mut self, fault: Fault) {
        self.tell(|_| format!("ends: {fault:?}"));
        match fault {
            Fault::Crash { node, .. } => {
                if self.members[node].node.is_none() {
                    self.start(node);
                }
            }
            Fault::Pause { node, .. } => {
                self.members[node].is_paused = false;
                let paused = self.members[node].node.as_ref();
                self.network.resume(place(node), self.now, |conn| paused.is_some_and(|node| node.serves_peer(conn)));
                self.members[node].look_ahead();
            }
            Fault::Partition { nodes, .. } => {
                for (one, other) in self.across(&nodes) {
                    self.network.heal(one, other, self.now);
                }
            }
            Fault::Cut { nodes: (one, other), .. } => {
                if one != other {
                    self.network.heal(place(one), place(other), self.now);
                }
            }
            Fault::Delay { from, to, .. } => self.network.slow(place(from), place(to), Duration::ZERO),
            Fault::DatastoreSlow { node, .. }
            | Fault::DatastoreHangs { node, .. }
            | Fault::DatastoreDies { node, .. } => {
                self.members[node].store.recover(self.now);
                self.members[node].look_ahead();
            }
            Fault::Clock { node, .. } => {
                let skew = self.members[node].skew;
                self.members[node].set_clock(skew);
            }
            Fault::Reset { .. } | Fault::ClientLeaves { .. } | Fault::Stranger { .. } => {}
        }
    }

    /// A client whose write has failed tries another node of its datacenter.
    pub(super) fn client_moves(&mut self, number: usize) {
        let client = &mut self.clients[number];
        if self.phase != Phase::Load || !client.wants_to_move(&self.habits) {
            return;
        }
        let datacenter = self.members[client.node].stand.datacenter;
        let others = (0..self.members.len()).filter(|node| *node != client.node);
        let others: Vec<usize> = others.filter(|node| self.members[*node].stand.datacenter == datacenter).collect();
        if let Some(conn) = client.conn.filter(|_| !others.is_empty()) {
            self.network.close(conn, 0, self.now);
            client.move_to(self.random.pick(&others), self.now + MOVE_PAUSE, &mut self.oracle, self.now);
        }
    }

    /// Returns all pairs of one of these nodes and one other node.
    fn across(&self, nodes: &[usize]) -> Vec<(MachineId, MachineId)> {
        let all = 0..self.members.len();
        let pairs = all.clone().filter(|one| nodes.contains(one));
        let pairs =
            pairs.flat_map(|one| all.clone().filter(|other| !nodes.contains(other)).map(move |other| (one, other)));
        pairs.map(|(one, other)| (place(one), place(other))).collect()
    }
}
