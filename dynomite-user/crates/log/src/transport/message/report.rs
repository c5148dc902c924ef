//! The report in which a node describes its replica of a shard to the other nodes.

use serde::{Deserialize, Serialize};

use crate::model::checkpoint::Saving;
use crate::model::clocks::Reading;
use crate::model::entry::{Entry, Term};
use crate::model::fault::Fault;
use crate::model::history::{Offer, Span};
use crate::model::key_counts::KeyCounts;
use crate::model::loss::Loss;
use crate::model::position::{NodeId, Origin, Vector};

/// The state of a shard at a node, which it sends ten times a second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// Identifies the sender's process.
    pub process: u64,
    /// Counts the reports of that process. One that goes through a relay may arrive after a newer one.
    pub number: u64,
    /// The sender wants the receiver's reports.
    pub asks: bool,
    pub fitness: Fitness,
    /// The sender has no replica, and is no owner.
    pub is_gone: bool,
    /// A node of the sender's rack has had the log, and has no link now.
    pub misses_neighbour: bool,
    /// The owners in the sender's ring, and the holders that it has heard.
    pub members: Vec<NodeId>,
    /// Only for the other replicas.
    pub replica: Option<ReplicaReport>,
    /// The replicas that the sender hears directly.
    pub hears: Vec<NodeId>,
    /// A message has it beside the report.
    #[serde(skip)]
    pub fault: Option<Fault>,
    /// Nothing reads the sender's datastore directly or waits for its entries. See `delay`.
    #[serde(skip)]
    pub is_unwatched: bool,
}

/// How well a node can execute calls. The number orders the values, and messages hold the position in this list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Fitness {
    #[default]
    Unable = 0,
    /// It executes calls if no other replica is fit. It may lack recent writes.
    Behind = 2,
    Fit = 3,
    /// Its datastore refuses writes, and no other replica of the datacenter can serve better.
    ReadOnly = 1,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaReport {
    pub origin: Origin,
    pub logged: Vector,
    pub applied: Vector,
    pub floor: Vector,
    pub voted: Term,
    pub is_leader: bool,
    pub is_owner: bool,
    pub content: Content,
    pub founders: Vec<Origin>,
    /// A message has it beside the report.
    #[serde(skip)]
    pub history: History,
    /// The entries that its disk has. `None`: it has all, or the replica does not sync.
    #[serde(skip)]
    pub synced: Option<Vector>,
    #[serde(skip)]
    pub saving: Saving,
}

impl ReplicaReport {
    /// Returns the entries for which the replica counts.
    pub fn durable(&self) -> &Vector {
        self.synced.as_ref().unwrap_or(&self.logged)
    }

    pub fn span(&self) -> Span<'_> {
        let (offer, is_whole) = (self.history.offer.as_ref(), self.content == Content::Whole);
        Span { floor: &self.floor, logged: &self.logged, offer, is_whole }
    }

    /// Returns true if the datastore has the writes of these entries, and waits for no key that it has skipped.
    pub fn has_writes_of(&self, entries: &Vector) -> bool {
        self.applied.includes(entries) && !self.history.has_stale_keys
    }

    /// Returns true if this replica has made the entries of that stream at `dc_one`.
    pub fn writes_to(&self, stream: Origin) -> bool {
        stream == self.origin || stream == self.history.stream
    }

    pub fn has_made(&self, entry: &Entry) -> bool {
        self.writes_to(entry.origin) || entry.term().is_some_and(|term| term.1 == self.origin)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    /// The stream of the replica's own entries.
    pub stream: Origin,
    /// See `identity`.
    pub parent: Vector,
    /// The history of a datastore that is set aside.
    pub set_aside: Option<Vector>,
    /// No reader uses this field, which keeps the form of the reports.
    pub reserved: Vector,
    /// The shard sets it for each receiver.
    pub clock: Option<Reading>,
    pub keys: KeyCounts,
    pub loss: Loss,
    pub files: FileState,
    pub offer: Option<Offer>,
    /// The replica fetches a list of reduced keys.
    pub is_listing: bool,
    /// Its datastore lacks writes of entries that it has skipped.
    pub has_stale_keys: bool,
    /// It gets entries or keys from another datacenter, and needs further ones.
    pub is_fed_from_afar: bool,
    /// Its clock has been ahead, so its datastore may lack the keys that expire up to this second. 0 stands for no such time.
    pub ahead_until: u64,
    /// See `View::lead_rank`.
    pub lead_rank: u8,
}

/// The files from which a replica has started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FileState {
    #[default]
    Missing,
    /// The datastore has not been complete since.
    Damaged,
    Intact,
}

/// The content of a replica's datastore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Content {
    /// The datastore has not answered yet.
    #[default]
    Unknown,
    /// The datastore needs a rebuild. If all replicas do, the one with the highest numbers is the source.
    Partial {
        entries: u64,
        keys: u64,
    },
    Whole,
}
