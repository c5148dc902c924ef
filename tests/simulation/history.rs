//! The record of a run: the faults that were injected, and each write with the reply that its client saw.
//! Owns: which faults can have affected a write. Knows nothing of: the state, counters or reports of nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_tests::resp::Value;

use crate::faults::Fault;
use crate::oracle::Stand;
use crate::updates::Action;

/// Without a fault, every replica has confirmed a write this long after the client's reply. The slowest packet of
/// `network` takes 3 ms within a datacenter, and 315 ms between two.
const NEAR_FLIGHT: Duration = Duration::from_millis(20);
const FAR_FLIGHT: Duration = Duration::from_millis(700);
/// A link with an unanswered request is reset within this time.
pub const STRAGGLERS: Duration = Duration::from_secs(7);
/// A node may start a request this long after its client has disconnected: the limit of a write pause.
const ABANDONED: Duration = Duration::from_secs(5);
/// Links work again after a fault within these bounds. The backoff doubles while the fault lasts, up to two seconds.
const RECOVERY_MIN: Duration = Duration::from_secs(1);
const RECOVERY_MAX: Duration = Duration::from_secs(3);

/// The position of a write in its key's history.
#[derive(Clone, Debug)]
pub struct WriteId(String, usize);

#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    Acknowledged(Value),
    /// The client got an error, or no reply. The write may have been executed.
    Unknown,
}

#[derive(Clone, Debug)]
pub struct Write {
    pub action: Action,
    /// The coordinator.
    pub node: usize,
    /// Identifies the client's connection.
    pub connection: u32,
    pub sent: Moment,
    /// The latest time at which the coordinator can have started the write.
    pub ended: Moment,
    pub outcome: Outcome,
}

impl Write {
    pub fn is_acknowledged(&self) -> bool {
        self.outcome != Outcome::Unknown
    }

    /// Returns false for a pop of an empty list, and for a lock that was refused.
    pub fn may_have_effect(&self) -> bool {
        self.outcome != Outcome::Acknowledged(Value::Null)
    }
}

pub struct KeyHistory {
    pub name: String,
    /// The nodes that own the key.
    pub replicas: Vec<usize>,
    /// In the order in which clients sent them.
    pub writes: Vec<Write>,
}

impl KeyHistory {
    /// Returns the acknowledged write of this version of a register.
    pub fn acknowledged(&self, version: u64) -> Option<&Write> {
        self.writes.iter().rfind(|write| write.action == Action::Version(version) && write.is_acknowledged())
    }
}

/// Returns the nodes that own a key.
pub type Placement = Box<dyn Fn(&str) -> Vec<usize>>;

pub struct History {
    pub stands: Vec<Stand>,
    /// Each fault with its start.
    pub faults: Vec<(Moment, Fault)>,
    pub keys: BTreeMap<String, KeyHistory>,
    placement: Placement,
    flight: Duration,
}

impl History {
    pub fn new(stands: Vec<Stand>, placement: Placement) -> History {
        let flight = if stands.iter().any(|stand| stand.datacenter > 0) { FAR_FLIGHT } else { NEAR_FLIGHT };
        History { stands, faults: Vec::new(), keys: BTreeMap::new(), placement, flight }
    }

    pub fn add_key(&mut self, name: &str) -> &mut KeyHistory {
        let new = || KeyHistory { name: name.to_owned(), replicas: (self.placement)(name), writes: Vec::new() };
        self.keys.entry(name.to_owned()).or_insert_with(new)
    }

    pub fn record_request(&mut self, key: &str, action: Action, node: usize, connection: u32, now: Moment) -> WriteId {
        let writes = &mut self.add_key(key).writes;
        writes.push(Write { action, node, connection, sent: now, ended: Moment(u64::MAX), outcome: Outcome::Unknown });
        WriteId(key.to_owned(), writes.len() - 1)
    }

    pub fn record_reply(&mut self, WriteId(key, number): &WriteId, reply: &Value, now: Moment) {
        let write = &mut self.add_key(key).writes[*number];
        write.ended = now;
        if !matches!(reply, Value::Error(_)) {
            write.outcome = Outcome::Acknowledged(reply.clone());
        }
    }

    /// Records that the connection was lost before the reply.
    pub fn record_no_reply(&mut self, WriteId(key, number): &WriteId, now: Moment) {
        let Write { node, sent, .. } = self.keys[key].writes[*number];
        let has_crashed = self.crashes().any(|(at, crashed, _)| crashed == node && at + NEAR_FLIGHT >= sent);
        self.add_key(key).writes[*number].ended = if has_crashed { now } else { now + ABANDONED };
    }

    /// Returns the time and the node of each crash, and whether the node has kept its file of hints.
    pub fn crashes(&self) -> impl Iterator<Item = (Moment, usize, bool)> {
        self.faults.iter().filter_map(|(at, fault)| match fault {
            Fault::Crash { node, has_disk, .. } => Some((*at, *node, *has_disk)),
            _ => None,
        })
    }

    /// Returns the time of each restart of a node's datastore, and whether the datastore has kept its data.
    pub fn restarts(&self, replica: usize) -> impl Iterator<Item = (Moment, bool)> {
        self.faults.iter().filter_map(move |(at, fault)| match fault {
            Fault::DatastoreDies { node, has_disk, .. } if *node == replica => Some((*at, *has_disk)),
            _ => None,
        })
    }

    /// Returns true if the replica has lost its data after the write was sent.
    pub fn is_wiped(&self, replica: usize, write: &Write) -> bool {
        self.restarts(replica).any(|(at, has_disk)| !has_disk && at >= write.sent)
    }

    pub fn is_near(&self, one: usize, other: usize) -> bool {
        self.stands[one].datacenter == self.stands[other].datacenter
    }

    /// Returns true if a fault can have kept the write from this replica, or the replica's reply from the coordinator.
    /// A crash of the coordinator during the write does not count here: see `Excuse::InFlightAtCrash`.
    pub fn may_miss(&self, key: &KeyHistory, write: &Write, replica: usize) -> bool {
        let flight = if self.is_near(write.node, replica) { NEAR_FLIGHT } else { FAR_FLIGHT };
        self.faults.iter().any(|(from, fault)| {
            let until = fault.until().unwrap_or(*from);
            let recovered = until + (RECOVERY_MIN + until.since(*from) * 2).min(RECOVERY_MAX);
            if *from > write.ended + flight || recovered < write.sent {
                return false;
            }
            if matches!(fault, Fault::Crash { node, .. } if *node == write.node) {
                // The links of a restarted coordinator are down at first.
                return write.sent >= *from && write.sent <= until + flight * 2;
            }
            if self.is_near(write.node, replica) {
                return fault.troubles(write.node, replica);
            }
            // Any replica of the other datacenter may be the one that forwards the write.
            let mut forwarders = key.replicas.iter().filter(|forwarder| self.is_near(**forwarder, replica));
            forwarders.any(|forwarder| fault.troubles(write.node, *forwarder) || fault.troubles(*forwarder, replica))
        })
    }

    pub fn may_any_miss(&self, key: &KeyHistory, write: &Write) -> bool {
        key.replicas.iter().any(|replica| self.may_miss(key, write, *replica))
    }

    /// Returns the time after which the write is not on its way to any replica.
    pub fn settled(&self, key: &KeyHistory, write: &Write) -> Moment {
        write.ended + if self.may_any_miss(key, write) { STRAGGLERS } else { self.flight }
    }

    /// Returns the faults and the writes of one key as lines of text.
    pub fn describe(&self, name: &str) -> Vec<String> {
        let Some(key) = self.keys.get(name) else { return Vec::new() };
        let seconds = |at: Moment| at.0 as f64 / 1e9;
        let faults = self.faults.iter().map(|(at, fault)| (*at, format!("{fault:?}")));
        let writes = key.writes.iter().map(|write| {
            let Write { action, node, sent, ended, outcome, .. } = write;
            let missed: Vec<_> = key.replicas.iter().filter(|replica| self.may_miss(key, write, **replica)).collect();
            let ended = seconds(*ended);
            (*sent, format!("{action:?} through node {node} until {ended:.6}: {outcome:?}; {missed:?} may miss it"))
        });
        let mut events: Vec<_> = faults.chain(writes).collect();
        events.sort_by_key(|(at, _)| *at);
        let replicas: Vec<_> = key.replicas.iter().map(|node| (node, self.stands[*node].datacenter)).collect();
        let events = events.into_iter().map(|(at, what)| format!("{:>12.6} {what}", seconds(at)));
        [format!("history of {name}, with replicas (node, datacenter) {replicas:?}")]
            .into_iter()
            .chain(events)
            .collect()
    }
}
