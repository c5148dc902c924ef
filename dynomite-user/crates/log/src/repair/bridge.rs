//! Takes a complete replica past entries that other replicas have only as reduced keys. It serves all the while.
//!
//! 1. It fetches the list of those keys, and marks each one as *stale*.
//! 2. Its log skips the entries. The replicas of a datacenter do that together, because each decision follows what its leader has.
//! 3. It copies the stale keys as it does any key that it lacks, so the writes since then are merged into the copies.
//!
//! If this replica has reduced writes of a key, too, neither side can get those of the other one. The side with the later stamp
//! then keeps its value, and reports the loss.

use std::sync::Arc;

use super::Repair;
use super::resolve::{Evidence, Resolution, Stamps};
use crate::context::Context;
use crate::merge::reduced::Written;
use crate::model::entry::Entry;
use crate::model::marker::Marker;
use crate::model::position::{NodeId, Vector};
use crate::state::ReplicaState;
use crate::state::identity::Identity;
use crate::storage::record::{Record, Skip};
use crate::storage::stale::Staleness;
use crate::transport::feed::Feed;
use crate::transport::message::{Message, Page};
use crate::transport::pull::{ANSWER_TIMEOUT, Pull};
use crate::transport::view::View;

#[derive(Clone, Default)]
pub struct Bridge {
    list: Option<List>,
    pub last_skip: Skip,
}

#[derive(Clone)]
pub struct List {
    pub source: NodeId,
    /// No request is pending when the list is complete.
    pull: Pull,
    /// The source's floor at the first page. Later pages have at least the keys up to there.
    pub floor: Option<Vector>,
    pub flushes: Vec<Arc<Entry>>,
    pub awaited: Vector,
}

impl List {
    fn ask_for_page(&mut self, bucket: u16, logged: &Vector, cx: &mut Context) {
        let id = cx.random.u64(..);
        self.pull.begin(self.source, id, (), cx.now);
        cx.send(self.source, Message::WantPage { id, bucket, logged: logged.clone() });
    }
}

impl Bridge {
    pub fn is_idle(&self) -> bool {
        self.list.is_none() && self.due_flush().is_none()
    }

    pub fn recover(last_skip: Skip) -> Bridge {
        Bridge { list: None, last_skip }
    }

    pub fn is_listing(&self) -> bool {
        self.list.as_ref().is_some_and(|list| list.pull.is_pending())
    }

    pub fn due_flush(&self) -> Option<&Arc<Entry>> {
        self.last_skip.flushes.last()
    }

    /// The process may have ended between a skip and the next marker.
    pub fn correct(&self, marker: &mut Marker) {
        if marker.is_whole && marker.reached().includes(&self.last_skip.from) {
            marker.applied.join(&self.last_skip.to);
        }
    }

    pub fn cancel(&mut self, peer: NodeId) {
        if let Some(list) = &mut self.list
            && list.pull.cancel(peer)
        {
            self.list = None;
        }
    }

    /// Returns a complete list as soon as the log may skip its entries.
    pub fn take_due_list(&mut self, state: &ReplicaState, view: &View) -> Option<List> {
        let floor = self.list.as_ref().filter(|list| !list.pull.is_pending())?.floor.as_ref()?;
        if !state.phase.is_whole() || state.log.logged().includes(floor) {
            self.list = None;
            return None;
        }
        let mut had = floor.clone();
        had.meet(state.log.logged());
        let near = || view.members.group().filter_map(|id| view.peers.report(id, view.now));
        let awaits_others = near().any(|one| one.history.is_listing) && !near().any(|one| one.logged.includes(floor));
        if awaits_others || !state.applied.includes(&had) || self.due_flush().is_some() {
            return None;
        }
        self.list.take()
    }

    /// The datastore has executed `due_flush`, which no replay repeats.
    pub fn end_skipped_flush(&mut self, identity: &mut Identity, cx: &mut Context) {
        self.last_skip.flushes.pop();
        identity.invalidate_markers();
        cx.record(&Record::Skip(Box::new(self.last_skip.clone())));
    }
}

/// Returns the replica whose list this one needs.
fn find_source(state: &ReplicaState, view: &View) -> Option<NodeId> {
    for (member, report) in view.reachable() {
        let may_be_far = !view.is_near(member.id) || !view.has_forerunner();
        if !state.may_bridge_to(report) || state.is_supplied(&report.floor, may_be_far, view) {
            continue;
        }
        // A copy must have this replica's dropped writes. So a source that can fetch them from the files does that first.
        let can_fetch = report.span().is_whole && state.log.has_files_after(&report.logged);
        if !can_fetch || report.logged.includes(state.log.floor()) {
            return Some(member.id);
        }
    }
    None
}

/// `merged` are the entries that the other replica's value contains, unless it waits for a copy itself.
fn compare(own: Option<Written>, theirs: &Written, merged: Option<&Vector>, view: &View) -> Stamps {
    // In a cache a later deadline must not keep an item that the other side has replaced.
    let rank = |one: &Written| (view.settings.has_memcached().then_some(one.overwritten), one.rank());
    let Some(own) = own else { return Stamps::RemoteIsLast };
    if rank(&own) < rank(theirs) || merged.is_some_and(|merged| merged.includes(&own.writers)) {
        Stamps::RemoteIsLast
    } else if own.overwritten > theirs.last {
        Stamps::LocalOverwrites
    } else {
        Stamps::LocalIsLast
    }
}

impl Repair {
    /// Begins a list, or gives one up.
    pub fn follow_list(&mut self, state: &ReplicaState, cx: &mut Context) {
        // A source that has no list any more does not reply.
        let has_list = |peer| {
            let offer = cx.peers.report(peer, cx.now).and_then(|report| report.history.offer.as_ref());
            offer.is_some_and(|offer| state.log.logged().includes(&offer.keys))
        };
        if let Some(list) = &mut self.bridge.list
            && !list.pull.expire(ANSWER_TIMEOUT, has_list, cx)
        {
            return;
        }
        self.bridge.list = None;
        if let Some(source) = find_source(state, cx) {
            tracing::debug!("lists the reduced keys of {}", cx.ring.name(source));
            let list =
                List { source, pull: Pull::default(), floor: None, flushes: Vec::new(), awaited: Vector::default() };
            self.bridge.list.insert(list).ask_for_page(0, state.log.logged(), cx);
        } else if !self.queue.stale().is_empty() && cx.reachable().count() == cx.others().count() {
            // The source of a list may have left the cluster before the skip.
            let mut available = state.log.logged().clone();
            for (_, report) in cx.reachable() {
                available.join(&report.logged);
            }
            self.queue.limit_needed(&available);
        }
    }

    pub fn on_page(&mut self, state: &mut ReplicaState, feed: &mut Feed, page: Page, cx: &mut Context) {
        let Some(mut list) = self.bridge.list.take_if(|list| list.pull.on_reply(page.id)) else { return };
        if !state.phase.is_whole() {
            return;
        }
        state.log.reduced.begin(state.log.store.floor());
        feed.on_fed(list.source, cx);
        let stream = state.election.base().stream;
        // If the datacenter has begun another stream of decisions, any key may lack one.
        let has_new_stream = cx.is_near(list.source) && page.stream != stream;
        for (is_wanted, key, theirs) in page.keys.into_iter().filter(|(_, key, _)| cx.view.holds(key)) {
            let is_flushed = theirs.last.0 > 0 && state.log.reduced.is_flushed(&key, theirs.last);
            if !is_flushed && !state.log.logged().includes(&theirs.writers) {
                let is_decided = has_new_stream || theirs.writers.get(stream) > state.log.logged().get(stream);
                let stamps = compare(state.log.reduced.get(&key), &theirs, (!is_wanted).then_some(&page.applied), cx);
                let resolution = self.resolve(state, &key, Evidence::Stamps(stamps), cx);
                let staleness = match resolution {
                    Resolution::TakeRemote if is_decided => Staleness::Decided,
                    Resolution::TakeRemote if theirs.is_awaited() => Staleness::Awaited,
                    Resolution::TakeRemote => Staleness::Behind,
                    _ => Staleness::Prevails,
                };
                if resolution == Resolution::Lose {
                    self.losses.on_overruled(&key);
                }
                if resolution != Resolution::Agree {
                    self.queue.mark_as_stale(&key, staleness, &theirs.writers, cx.now);
                }
            }
            if theirs.is_awaited() {
                list.awaited.join(&theirs.writers);
            }
            cx.stamps.see(theirs.last.0);
            state.log.reduced.borrow(&key, theirs);
        }
        list.flushes = page.flushes;
        list.floor.get_or_insert(page.floor);
        if let Some(bucket) = page.next {
            list.ask_for_page(bucket, state.log.logged(), cx);
        }
        self.bridge.list = Some(list);
    }
}
