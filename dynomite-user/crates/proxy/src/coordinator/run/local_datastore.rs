//! Access to the local datastore, for clients and peers, as the node's state allows it.
//! Owns: writes that wait for another state. Knows nothing of: the sender of a request, and whether the sender still waits.
//!
//! A node in the state JOINING or STANDBY serves nothing. WRITES_ONLY stores the writes, RESUMING executes
//! them in order, and reads are refused until NORMAL. A stored write is executed even if its client has timed out,
//! because the other replicas have executed it. Requests are also stored while a provisional log ends.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use dynomite_base::{Stat, Stats};
use dynomite_protocol::{Expect, Kind};
use dynomite_ring::NodeState;
use dynomite_state::{Control, DatastoreFault, Phase};

use crate::coordinator::effects::{Effects, Leg, Outgoing, SendError};

/// Maximum size and number of stored writes of one worker. Further writes are refused.
const PARKED_BYTES_MAX: usize = 256 << 20;
const PARKED_MAX: usize = 1 << 20;

pub(crate) struct LocalDatastore {
    control: Arc<Control>,
    stats: Arc<Stats>,
    parked: VecDeque<Parked>,
    bytes: usize,
    /// The value of `ReplicationState::fills` when they were stored.
    fills: u64,
}

struct Parked {
    lane: u32,
    leg: Leg,
    frame: Bytes,
    expect: Expect,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LocalAccess {
    Serve,
    Park,
    Refuse,
}

impl LocalDatastore {
    pub fn new(control: Arc<Control>, stats: Arc<Stats>) -> LocalDatastore {
        LocalDatastore { control, stats, parked: VecDeque::new(), bytes: 0, fills: 0 }
    }

    /// Returns true if the datastore may execute such a request now.
    pub fn serves(&self, kind: Kind) -> bool {
        let access = self.access(kind == Kind::Write);
        access == LocalAccess::Serve
            || access == LocalAccess::Park && self.control.node.state() != NodeState::WritesOnly
    }

    #[inline]
    fn access(&self, is_write: bool) -> LocalAccess {
        match (access(self.control.node.state(), is_write), self.control.replication.mode.phase()) {
            (access, Phase::Plain) => access,
            _ if !is_write && self.control.datastore.has(DatastoreFault::Log) => LocalAccess::Refuse,
            (LocalAccess::Serve, Phase::Ending) => LocalAccess::Park,
            (LocalAccess::Serve, Phase::Undecided | Phase::Entering) if is_write => LocalAccess::Park,
            (access, _) => access,
        }
    }

    /// Returns true if the datastore may answer what does not depend on its keys, such as INFO and subscriptions. A node that copies what
    /// it has missed has clients all the while.
    pub(crate) fn serves_without_keys(&self) -> bool {
        access(self.control.node.state(), false) == LocalAccess::Serve
            || self.serves(Kind::Write) && self.control.replication.catches_up()
    }

    /// Returns true if `ask` would pass on every request.
    pub fn takes_everything(&self) -> bool {
        [false, true].map(|is_write| self.access(is_write)) == [LocalAccess::Serve; 2] && self.parked.is_empty()
    }

    pub fn is_parking(&self) -> bool {
        !self.parked.is_empty()
    }

    pub fn ask(&mut self, lane: u32, outgoing: Outgoing<'_>, effects: &mut impl Effects) -> Result<(), SendError> {
        let mut access = self.access(outgoing.is_write);
        self.forget_filled();
        if !self.parked.is_empty() {
            self.release(effects);
            if access == LocalAccess::Serve && outgoing.is_write && !self.parked.is_empty() {
                access = LocalAccess::Park;
            }
        }
        match access {
            LocalAccess::Serve => effects.to_datastore(lane, outgoing),
            LocalAccess::Park if self.parked.len() < PARKED_MAX && self.bytes < PARKED_BYTES_MAX => {
                self.bytes += outgoing.frame.len();
                self.stats.bump(Stat::writes_parked);
                let (leg, expect) = (outgoing.leg, outgoing.expect);
                self.parked.push_back(Parked { lane, leg, frame: Bytes::copy_from_slice(outgoing.frame), expect });
                Ok(())
            }
            LocalAccess::Park | LocalAccess::Refuse => {
                self.stats.bump(Stat::state_refused);
                Err(SendError::Forbidden)
            }
        }
    }

    /// The datastore was filled from a replica, which has the stored writes, too.
    fn forget_filled(&mut self) {
        if self.fills != self.control.replication.fills() {
            self.fills = self.control.replication.fills();
            self.stats.sub(Stat::writes_parked, self.parked.len() as u64);
            (self.parked, self.bytes) = (VecDeque::new(), 0);
        }
    }

    /// Executes stored writes, as far as the state and the datastore allow.
    pub fn release(&mut self, effects: &mut impl Effects) {
        self.forget_filled();
        if self.access(true) != LocalAccess::Serve {
            return;
        }
        while let Some(Parked { lane, leg, frame, expect }) = self.parked.front() {
            let outgoing = Outgoing { leg: *leg, frame, expect: *expect, is_write: true, has_copies: true };
            if effects.to_datastore(*lane, outgoing).is_err() {
                return;
            }
            self.bytes -= frame.len();
            self.stats.sub(Stat::writes_parked, 1);
            self.parked.pop_front();
        }
        self.parked = VecDeque::new();
    }
}

fn access(state: NodeState, is_write: bool) -> LocalAccess {
    match (state, is_write) {
        (NodeState::Joining | NodeState::Standby | NodeState::Left, _)
        | (NodeState::WritesOnly | NodeState::Resuming, false) => LocalAccess::Refuse,
        (NodeState::WritesOnly, true) => LocalAccess::Park,
        _ => LocalAccess::Serve,
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::ConsistencyLevel;

    use super::*;
    use crate::coordinator::testing::Recorder;

    /// Steps in order: the name of a state sets it; `r1` and `w1` send requests; `down` and `up` change the datastore; `filled` replaces its data;
    /// `!` releases stored writes. Prints what the datastore received, and `-w1` for refused requests.
    fn check(words: &str, expected: &str) {
        let one = ConsistencyLevel::DcOne;
        let control = Arc::new(Control::new(one, one, NodeState::Normal));
        let stats = Stats::alone();
        let mut local_datastore = LocalDatastore::new(control.clone(), stats.clone());
        let mut recorder = Recorder::default();
        for word in words.split_whitespace() {
            if let Some(state) = NodeState::ALL.into_iter().find(|state| state.name() == word) {
                control.node.set_state(state);
            } else if word == "!" {
                local_datastore.release(&mut recorder);
            } else if word == "filled" {
                control.replication.count_fill();
            } else if matches!(word, "up" | "down") {
                recorder.datastore_is_down = word == "down";
            } else {
                let is_write = word.starts_with('w');
                let outgoing =
                    Outgoing { leg: Leg(0), frame: word.as_bytes(), expect: Expect::Resp, is_write, has_copies: false };
                if local_datastore.ask(0, outgoing, &mut recorder).is_err() {
                    recorder.said.push(format!("-{word}"));
                }
            }
        }
        assert_eq!(recorder.said.join(" "), expected, "{words}");
        assert_eq!(stats.get(Stat::writes_parked), local_datastore.parked.len() as u64);
        assert_eq!(
            local_datastore.bytes,
            local_datastore.parked.iter().map(|parked| parked.frame.len()).sum::<usize>()
        );
    }

    #[test]
    fn most_states_serve() {
        check("r1 w1 LEAVING r2 w2 DOWN r3 w3 INIT r4 RESET w4", "r1 w1 r2 w2 r3 w3 r4 w4");
        check("JOINING r1 w1 LEFT r2 w2", "-r1 -w1 -r2 -w2");
    }

    #[test]
    fn standby_serves_nothing() {
        check("STANDBY r1 w1 NORMAL r2", "-r1 -w1 r2");
    }

    #[test]
    fn writes_wait_and_go_out_in_order() {
        check("WRITES_ONLY w1 r1 w2 RESUMING w3 r2 NORMAL r3", "-r1 w1 w2 w3 -r2 r3");
        check("WRITES_ONLY w1 w2 NORMAL !", "w1 w2");
        check("WRITES_ONLY w1 STANDBY w2 ! NORMAL r1", "-w2 w1 r1");
        check("WRITES_ONLY w1 !", "");
    }

    #[test]
    fn writes_that_a_replica_had_are_not_executed_again() {
        check("WRITES_ONLY w1 STANDBY filled WRITES_ONLY w2 NORMAL ! r1", "w2 r1");
    }

    #[test]
    fn a_datastore_that_is_down_does_not_change_the_order() {
        check("WRITES_ONLY w1 w2 NORMAL down ! w3 r1 up w4", "-r1 w1 w2 w3 w4");
    }
}
