//! Keeps the log within its memory while another replica lacks its entries, and says how that replica can still get them.
//!
//! | limit | what the replica does | the absent replica |
//! |---|---|---|
//! | the entries fill the memory | reduces the oldest ones; the files keep them | fetches them from the files (`backlog`) |
//! | the files fill their limit | deletes the oldest ones | copies the reduced keys (`bridge`) |
//! | the reduced keys fill the memory | forgets them, if the files or a majority have their entries | is rebuilt, unless the files suffice |
//!
//! So a minority refuses writes only when neither the files nor the memory can take more.

use std::time::Duration;

use crate::context::Context;
use crate::model::position::Vector;
use crate::replica::Replica;
use crate::storage::log::reduces_above;
use crate::storage::recall::Recall;
use crate::storage::stale::Staleness;

/// While all replicas are heard, a full log slows its writers down until its oldest entry is so old.
const REDUCE_AFTER: Duration = Duration::from_millis(800);
/// One step reduces so many bytes, so that it holds up the writer only briefly.
const STEP_BYTES: usize = 1 << 20;

impl Replica {
    pub fn reduce_if_due(&mut self, cx: &mut Context) {
        if self.state.log.reduced.is_active() {
            // The files do not have that time.
            self.state.log.reduction.since.get_or_insert(cx.now);
        } else {
            self.recall = Recall::default();
            let copies = |id| cx.peers.last_report(id).is_some_and(|one| one.history.has_stale_keys);
            self.state.log.reduction.since.take_if(|_| !cx.others().any(|member| copies(member.id)));
        }
        let high = reduces_above(cx);
        if self.state.log.has_room_in_memory(cx) {
            return;
        }
        let is_lacked = self.state.log.reduced.is_active()
            || cx.reachable().count() < cx.others().count()
            || self
                .state
                .log
                .waiting_since(self.state.log.floor())
                .is_some_and(|since| cx.now.since(since) >= REDUCE_AFTER);
        let is_able = self.state.phase.follows_log() && !self.state.may_be_replaced(cx);
        (self.state.log.reduction.is_under_way, self.state.log.reduction.is_blocked) =
            (false, !is_able || !self.state.make_room(cx));
        if self.state.log.reduction.is_blocked || !is_lacked {
            return;
        }
        let mut applied = self.markers.stored().clone();
        applied.meet(&self.state.applied);
        // A rebuild gets its values from the sources. Until one of them has applied an entry, no datastore may keep its writes.
        if !self.state.phase.is_whole() {
            let mut at_sources = Vector::default();
            for (_, report) in cx.sources() {
                at_sources.join(&report.applied);
            }
            applied.meet(&at_sources);
        }
        self.repair.hold_back(&mut applied);
        let excess = self.state.log.bytes().saturating_sub(high.saturating_sub(self.state.log.reduced.bytes()) / 2);
        let (mut floor, mut bytes) = (self.state.log.floor().clone(), 0);
        for entry in self.state.log.beyond(self.state.log.floor()).take_while(|entry| entry.is_within(&applied)) {
            if bytes >= excess.min(STEP_BYTES) {
                break;
            }
            bytes += entry.bytes();
            floor.set(entry.origin, entry.number);
        }
        self.state.log.reduction.is_under_way = (STEP_BYTES..excess).contains(&bytes);
        self.reduce_to(&floor, cx);
    }

    /// Drops the entries up to this vector, although a replica may lack them.
    pub fn reduce_to(&mut self, floor: &Vector, cx: &mut Context) {
        let log = &mut self.state.log;
        cx.counts.entries_overflowed += floor.beyond(log.floor());
        if log.floor().includes(floor) {
            return log.store.drop_to(floor);
        }
        if !log.reduced.is_active() {
            tracing::info!("another replica lacks more entries than the memory holds, so the log reduces them");
            log.reduction.since = log.waiting_since(log.floor());
            self.recall = Recall::default();
        }
        // The recall describes the datastore, which lacks these entries during a rewind.
        let is_applied = self.state.rewind.is_none();
        log.reduce_to(floor, cx, |entry, effect, is_last| {
            if is_applied {
                self.recall.add(entry, effect, cx);
            }
            if is_last && self.repair.queue.stale().get(&effect.key) == Some(Staleness::Behind) {
                self.repair.queue.mark_as_stale(&effect.key, Staleness::Ahead, &Vector::default(), cx.now);
            }
        });
    }
}
