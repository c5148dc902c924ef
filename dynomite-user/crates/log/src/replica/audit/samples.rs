//! Gives another replica a sample of the shard's keys, for its `audit`. One batch lists keys, and the next one reads their deadlines.

use std::collections::HashSet;

use bytes::Bytes;
use dynomite_base::Moment;
use dynomite_protocol::Database;

use super::Audit;
use crate::context::Context;
use crate::datastore::batch::{Batch, Frames};
use crate::datastore::scan::{START, Scan};
use crate::model::effect::integer;
use crate::model::key_counts::Class;
use crate::model::position::NodeId;
use crate::repair::queue::Queue;
use crate::replica::batches::flight::Flight;
use crate::state::ReplicaState;
use crate::state::phase::Phase;
use crate::transport::message::{Message, Sample};
use crate::transport::pull::is_awaited;
use crate::transport::view::View;

/// The number of keys that one step asks for in each database, and that its answer has at most.
const STEP: &[u8] = b"500";
const KEYS_MAX: usize = 128;

/// The questions that wait for a batch.
#[derive(Clone, Default)]
pub struct Samples(Vec<Lookup>);

#[derive(Clone)]
pub struct Lookup {
    to: NodeId,
    id: u64,
    class: Class,
    cursor: Bytes,
    since: Moment,
    step: Step,
}

#[derive(Clone)]
enum Step {
    Due,
    Scanning(Scan),
    Listed(Vec<Bytes>),
}

impl Samples {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The replica's other questions stay until their timeout, for the same reason as in `Server::add`.
    pub fn serve(&mut self, to: NodeId, id: u64, class: Class, cursor: Bytes, view: &View) {
        self.0.retain(|lookup| is_awaited(lookup.since, view));
        self.0.push(Lookup { to, id, class, cursor, since: view.now, step: Step::Due });
    }

    /// Returns true if the next batch makes an answer, which has the counts of that moment.
    pub fn needs_counts(&self) -> bool {
        self.0.iter().any(|lookup| matches!(lookup.step, Step::Listed(_)))
    }

    pub(super) fn plan_lookups(&mut self, phase: &Phase, flight: &mut Flight, view: &View) {
        let mut lookups = std::mem::take(&mut self.0);
        lookups.retain(|_| phase.is_whole());
        for Lookup { class, cursor, step, .. } in &mut lookups {
            if let Step::Listed(keys) = step {
                push_deadlines(keys.iter(), &mut flight.batch, view);
                continue;
            }
            let start = Database::new(class.database).filter(|_| *cursor == START).map(|one| Scan::start_of([one]));
            let from = start.as_ref().unwrap_or(cursor);
            *step = Step::Scanning(Scan::push(from, STEP, view.settings.databases, &mut flight.batch));
        }
        flight.inquiry.lookups = lookups;
    }
}

/// Adds one command for each key, which reads its deadline.
pub fn push_deadlines<'a>(keys: impl Iterator<Item = &'a Bytes>, batch: &mut Batch, view: &View) {
    for key in keys {
        // The datastore may lack a database that this node does not serve.
        let key = if view.holds(key) { batch.select_for(key) } else { key };
        batch.push_words(&[b"PEXPIRETIME", key]);
    }
}

impl Audit {
    pub fn complete_lookup(
        &mut self,
        state: &ReplicaState,
        queue: &Queue,
        lookup: Lookup,
        flight: &Flight,
        replies: &mut Frames<'_>,
        cx: &mut Context,
    ) {
        let Lookup { to, id, class, cursor, since, step } = lookup;
        match step {
            Step::Due => {}
            Step::Scanning(scan) => {
                let Some((cursor, mut keys)) = scan.read(replies) else { return };
                keys.retain(|key| cx.is_in_range(key));
                keys.truncate(if class.has_deadline { usize::MAX } else { KEYS_MAX });
                self.samples.0.push(Lookup { to, id, class, cursor, since, step: Step::Listed(keys) });
            }
            Step::Listed(keys) => {
                let deadlines: Vec<Option<i64>> = keys.iter().map(|_| integer(replies.take_one())).collect();
                let changed = state.keys_changed_since(&flight.applied);
                let lowest = if class.has_deadline { 0 } else { -1 };
                let sampled = |(key, deadline): (Bytes, Option<i64>)| {
                    let deadline = deadline.filter(|deadline| *deadline >= lowest)?;
                    is_comparable(queue, &key, changed.as_ref()?, cx).then(|| (key, u64::try_from(deadline).ok()))
                };
                let keys = keys.into_iter().zip(deadlines).filter_map(sampled).take(KEYS_MAX).collect();
                let (counts, is_suspect) = (self.counts(), self.flushes.has_suspects());
                let sample = Sample { id, keys, cursor, taken: flight.applied.clone(), counts, is_suspect };
                cx.send(to, Message::Sample(Box::new(sample)));
            }
        }
    }
}

/// Returns true if all replicas must agree on whether the key exists.
pub fn is_comparable(queue: &Queue, key: &[u8], changed: &HashSet<Bytes>, view: &View) -> bool {
    view.holds(key) && view.is_in_range(key) && !changed.contains(key) && queue.trouble(key).is_none()
}
