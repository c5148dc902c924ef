//! Answers the requests of other replicas for the values and the names of keys.

use std::collections::VecDeque;

use bytes::Bytes;
use dynomite_base::Moment;

use super::Repair;
use super::absence::Absence;
use crate::base::coverage::Branch;
use crate::datastore::batch::{Batch, Frames};
use crate::datastore::dump::{Dump, Dumps};
use crate::datastore::scan::{STEP, Scan};
use crate::model::position::{NodeId, Vector};
use crate::model::trouble::Trouble;
use crate::state::ReplicaState;
use crate::transport::message::{Image, Message};
use crate::transport::pull::is_awaited;
use crate::transport::view::View;

/// One batch reads so many keys of a `Want`.
pub const PART_KEYS: usize = 500;
/// The rest of a `Want` gets no reply after this size, because its sender has expected smaller values.
const GIVEN_BYTES_MAX: usize = 8 << 20;
/// A round trip to another datacenter takes long, so a step lists more keys for it.
const FAR_STEP: &[u8] = b"10000";

/// The `Want` and `Scan` messages that wait for a batch.
#[derive(Clone, Default)]
pub struct Server(VecDeque<Waiting>);

#[derive(Clone)]
struct Waiting {
    peer: NodeId,
    message: Message,
    since: Moment,
    /// The size of the values that earlier batches have read for the request.
    given_bytes: usize,
}

/// The commands of a batch that serve one request.
#[derive(Clone)]
pub enum Served {
    Values(ServedValues),
    Keys { peer: NodeId, id: u64, scan: Scan },
}

#[derive(Clone)]
pub struct ServedValues {
    pub peer: NodeId,
    pub id: u64,
    dumps: Dumps,
    /// CLIENT NO-TOUCH surrounds the reads, so that they leave the order of eviction as it is.
    is_untouched: bool,
}

/// The state of the datastore in the batch that serves requests.
pub struct Reach<'a> {
    /// The entries that it has before the reads.
    pub applied: &'a Vector,
    /// The entries that it had before its restart.
    pub known: &'a Vector,
    pub absence: Absence,
}

impl Server {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The peer's other requests stay. One that it has given up may come through a relay, after the current one.
    pub fn add(&mut self, peer: NodeId, message: Message, view: &View) {
        self.expire(view);
        self.0.push_back(Waiting { peer, message, since: view.now, given_bytes: 0 });
    }

    /// These values must not be sent, so their keys are read again. The peer would otherwise wait for its timeout.
    pub fn read_again(&mut self, peer: NodeId, id: u64, images: Vec<Image>, now: Moment) {
        let keys = images.into_iter().map(|image| image.key).collect();
        let message = Message::Want { id, keys, after: Vector::default() };
        self.0.push_front(Waiting { peer, message, since: now, given_bytes: 0 });
    }

    fn expire(&mut self, view: &View) {
        self.0.retain(|waiting| is_awaited(waiting.since, view));
    }

    /// A part of a `Want` is answered with these values. Returns true if its rest is dropped, and the peer must
    /// be told so. A short part tells it by itself.
    pub fn on_given(&mut self, peer: NodeId, request: u64, images: &[Image]) -> bool {
        let is_rest =
            |one: &Waiting| one.peer == peer && matches!(one.message, Message::Want { id, .. } if id == request);
        let Some(at) = self.0.iter().position(is_rest) else { return false };
        self.0[at].given_bytes += images.iter().flat_map(|image| &image.dump).map(Bytes::len).sum::<usize>();
        let (is_short, is_full) = (images.len() < PART_KEYS, self.0[at].given_bytes > GIVEN_BYTES_MAX);
        if is_short || is_full {
            self.0.remove(at);
        }
        is_full && !is_short
    }
}

impl Repair {
    /// Returns the position of the first request that the datastore can answer.
    pub fn next_request(&self, state: &ReplicaState, reach: &Reach<'_>) -> Option<usize> {
        if !state.phase.is_whole() || reach.absence == Absence::MaybeFlushed {
            return None;
        }
        let reached = state.reached(reach.applied);
        self.server.0.iter().position(|waiting| match &waiting.message {
            Message::Want { after, .. } => reached.includes(after),
            // A datastore that has restarted lacks keys of the entries that this replica has reported.
            _ => reached.includes(reach.known) && !self.queue.stale().wants_any(),
        })
    }

    pub fn plan_requests(
        &mut self,
        state: &ReplicaState,
        reach: &Reach<'_>,
        batch: &mut Batch,
        view: &View,
    ) -> Vec<Served> {
        self.server.expire(view);
        let mut served = Vec::new();
        let mut rests = Vec::new();
        while let Some(at) = self.next_request(state, reach)
            && let Some(Waiting { peer, message, given_bytes, .. }) = self.server.0.remove(at)
        {
            match message {
                Message::Want { id, mut keys, after } => {
                    if keys.len() > PART_KEYS {
                        let message = Message::Want { id, keys: keys.split_off(PART_KEYS), after };
                        rests.push(Waiting { peer, message, since: view.now, given_bytes });
                    }
                    let is_untouched = state.eviction.reads_without_touching();
                    if is_untouched {
                        batch.push_words(&[b"CLIENT", b"NO-TOUCH", b"ON"]);
                    }
                    let dumps = Dumps::push(&keys, batch, view);
                    if is_untouched {
                        batch.push_words(&[b"CLIENT", b"NO-TOUCH", b"OFF"]);
                    }
                    served.push(Served::Values(ServedValues { peer, id, dumps, is_untouched }));
                }
                Message::Scan { id, cursor } => {
                    let step = if view.is_near(peer) { STEP } else { FAR_STEP };
                    served.push(Served::Keys {
                        peer,
                        id,
                        scan: Scan::push(&cursor, step, view.settings.databases, batch),
                    });
                }
                _ => {}
            }
        }
        self.server.0.extend(rests);
        served
    }

    /// Returns the values that have had room. `buffer` may be the memory of the replies.
    pub fn read_values(
        &self,
        served: ServedValues,
        absence: Absence,
        (replies, buffer): (&mut Frames<'_>, &Bytes),
        view: &View,
    ) -> Vec<Image> {
        let ServedValues { dumps, is_untouched, .. } = served;
        if is_untouched {
            replies.next();
        }
        let images = dumps
            .read(replies)
            .into_iter()
            .map(|(key, value)| self.image_of(key, value, buffer, absence, view))
            .collect();
        if is_untouched {
            replies.next();
        }
        images
    }

    fn image_of(&self, key: &Bytes, value: Option<Dump<'_>>, buffer: &Bytes, absence: Absence, view: &View) -> Image {
        // The key may belong to another shard of this node.
        let value = if view.holds(key) { value } else { Some((None, None)) };
        let is_right = value.is_some_and(|(dump, _)| dump.is_some() || absence != Absence::MaybeExpiredEarly);
        let trouble = if is_right { self.queue.trouble(key) } else { Some(Trouble::Tainted) };
        // No replica takes a tainted value.
        let (dump, deadline) = if trouble == Some(Trouble::Tainted) { (None, None) } else { value.unwrap_or_default() };
        Image {
            key: key.clone(),
            dump: dump.map(|dump| match buffer.is_empty() {
                true => Bytes::copy_from_slice(dump),
                false => buffer.slice_ref(dump),
            }),
            deadline,
            trouble,
            extended_to: self.queue.extended_to(key).unwrap_or(0),
            ends_with: self.queue.stale().ends_with(key),
        }
    }

    /// Returns the next cursor and the keys of a step. `None`: the peer must ask again.
    pub fn read_keys(
        &self,
        state: &ReplicaState,
        scan: &Scan,
        absence: Absence,
        replies: &mut Frames<'_>,
        view: &View,
    ) -> Option<(Bytes, Vec<Bytes>)> {
        let (cursor, mut keys) = scan.read(replies)?;
        // A flush ends the scan early, and the peer would take the missing keys for deleted ones.
        if absence == Absence::MaybeFlushed {
            Branch::ScanAfterFlush.record_if(|| true);
            return None;
        }
        // An open decision may have deleted a key, and be rolled back later.
        if let Some(last) = state.open_decision() {
            keys.extend(state.open_keys(last).into_names()?);
        }
        keys.retain(|key| view.holds(key));
        // The datastore may lack these keys, although they exist. Their copies may come before the next step.
        keys.extend(self.queue.iter().filter(|(_, repair)| repair.is_wanted()).map(|(key, _)| key.clone()));
        Some((cursor, keys))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::pull::ANSWER_TIMEOUT;

    #[test]
    fn a_request_waits_until_its_timeout_whichever_comes_after_it() {
        let mut server = Server::default();
        for (id, at, waiting) in [(2, Moment(0), 1), (1, Moment(1), 2), (3, Moment(0) + ANSWER_TIMEOUT, 2)] {
            server.add(
                NodeId(1),
                Message::Want { id, keys: Vec::new(), after: Vector::default() },
                &View { now: at, ..View::default() },
            );
            assert_eq!(server.0.len(), waiting, "request {id}");
        }
    }
}
