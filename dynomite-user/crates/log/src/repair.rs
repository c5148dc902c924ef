//! Repairs the keys whose values may differ from those of the other replicas. Detectors only put a key into the queue, and
//! `resolve` alone decides which value survives. This module never sees `Replica` or `Flight`.
//!
//! | file | job |
//! |---|---|
//! | `queue`, `key` | the keys, each with its causes and its state |
//! | `absence`, `resolve` | what a missing key proves, and which value survives |
//! | `fetch`, `copies` | asks other replicas for values, and acts on each resolution |
//! | `publish`, `image_rate` | logs this replica's value for all others |
//! | `serve` | answers the requests of other replicas |
//! | `listing`, `bridge` | fills the queue from the scans of a rebuild, and from the reduced keys of another replica |
//! | `suspects` | fills the queue after lost replies, and from derived effects with doubtful sources |
//! | `resync` | the causes of a rebuild |
//! | `blocking` | says which decisions wait for a key |
//! | `losses` | reports the writes that no replica has |

pub mod absence;
pub mod blocking;
pub mod bridge;
pub mod copies;
pub mod fetch;
pub mod image_rate;
pub mod key;
pub mod listing;
pub mod losses;
pub mod publish;
pub mod queue;
pub mod resolve;
pub mod resync;
pub mod serve;
pub mod suspects;

use std::time::Duration;

use bytes::Bytes;

use self::bridge::Bridge;
use self::fetch::{FAR_KEYS_MAX, Fetcher};
use self::key::Cause;
use self::listing::Scanned;
use self::losses::Losses;
use self::publish::Publisher;
use self::queue::Queue;
use self::serve::{PART_KEYS, Server};
use crate::context::Context;
use crate::model::position::NodeId;

#[derive(Clone, Default)]
pub struct Repair {
    pub queue: Queue,
    pub server: Server,
    pub bridge: Bridge,
    pub losses: Losses,
    pub scanned: Scanned,
    fetcher: Fetcher,
    publisher: Publisher,
    /// The number of keys whose values are likely to fill one request or one entry of images.
    portion_keys: usize,
}

impl Repair {
    pub fn recover(queue: Queue, bridge: Bridge, losses: Losses) -> Repair {
        Repair { queue, bridge, losses, ..Repair::default() }
    }

    /// The link to a peer is new, or its datastore is back, so an earlier request or its reply may be lost.
    pub fn cancel_requests(&mut self, peer: NodeId) {
        self.fetcher.cancel(peer);
        self.bridge.cancel(peer);
    }

    /// A comparison has found that `source` has the right value of this key.
    pub fn copy_from(&mut self, source: NodeId, key: &[u8], cx: &mut Context) {
        /// The source is binding for longer than the comparison waits. The comparison then tries again.
        const SOURCE_TIME: Duration = Duration::from_secs(4);
        if source == cx.id {
            return self.publish_now(&[Bytes::copy_from_slice(key)], cx);
        }
        self.queue.suspect(key, Cause::Mismatch, cx);
        self.queue.set_source(key, source, cx.now + SOURCE_TIME);
    }

    fn keys_per_batch(&self) -> usize {
        self.portion_keys.clamp(8, PART_KEYS)
    }

    fn adapt_portion(&mut self, keys: usize, bytes: usize, bytes_wanted: usize) {
        let fitting = bytes_wanted * keys / bytes.max(1);
        self.portion_keys = fitting.min(2 * self.portion_keys.max(8)).clamp(1, FAR_KEYS_MAX);
    }
}
