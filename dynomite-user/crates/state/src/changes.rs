//! Tells the parts of a node about changes of the shared state that need immediate action.

use std::sync::{Arc, Mutex};

use dynomite_base::lock;
use dynomite_ring::{NodeState, Place};

use crate::PeerVerb;
use crate::caching::CacheNews;

/// A change, reported to listeners in the thread that made it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    State(NodeState),
    /// `None`: every peer.
    Peer {
        verb: PeerVerb,
        name: Option<String>,
    },
    /// A consistency level or the timeout factor. Affects what the kernel may answer.
    Levels,
    /// The health of the datastore.
    Datastore,
    /// The users were read again.
    Users,
    /// A pause of writes has begun or ended.
    WritePause,
    /// The reasons for a fence have changed.
    Fence,
    /// The node at this place takes writes now, and waits until this one knows that.
    Learn(Place),
    /// Other nodes know keys of which this one has missed writes.
    Hints,
    /// The node at this place was away, and copies what it has missed.
    CatchesUp(Place),
    /// This node owns keys that its datastore does not have.
    Gained,
    /// The first client needs reports about changed keys.
    CacheListeners,
    Cache(CacheNews),
    /// A client has sent MONITOR, or the last such client has left.
    Monitors,
    /// A line for those clients.
    Monitored(Arc<[u8]>),
    /// The node is about to stop, and still serves.
    Stopping,
    /// Close these clients.
    Clients(Arc<[u64]>),
    /// Accept no new clients, finish requests in progress, stop.
    Drain,
}

type ChangeCallback = Box<dyn Fn(&Change) + Send + Sync>;

/// The listeners of a node. All clones have the same ones.
#[derive(Clone, Default)]
pub struct Changes(Arc<Mutex<Vec<ChangeCallback>>>);

impl Changes {
    /// Calls `listener` for every change, in the thread that makes it. It must return quickly.
    pub fn listen(&self, listener: impl Fn(&Change) + Send + Sync + 'static) {
        lock(&self.0).push(Box::new(listener));
    }

    pub(crate) fn notify(&self, change: &Change) {
        for listener in &*lock(&self.0) {
            listener(change);
        }
    }
}
