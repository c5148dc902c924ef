//! Asks for the syncs of a replica's files. One sync runs at a time, and the next one takes all records that have come
//! meanwhile. That is the group commit, and it needs no timer.
//!
//! Votes, decisions and the entries for which a client waits get a sync at once, and all other records within a second, or
//! when they are many. The other replicas keep an entry in memory until then.

use std::time::Duration;

use dynomite_base::Moment;

use crate::consensus::election::Promise;
use crate::context::Context;
use crate::model::entry::Term;
use crate::model::position::Vector;
use crate::model::version::Version;
use crate::replica::Replica;
use crate::storage::record::{MARKS_AS_PROOF, Record};
use crate::transport::view::View;

const PERIOD: Duration = Duration::from_secs(1);
const UNSYNCED_BYTES_MAX: usize = 2 << 20;
/// A replica whose sync takes so long leaves the lead to another one.
const SLOW: Duration = Duration::from_millis(500);

#[derive(Clone, Default)]
pub struct Syncs {
    /// The entries that the disk has. `None`: the replica is relaxed, so nothing waits for the disk.
    synced: Option<Vector>,
    running: Option<Running>,
    /// The start and the length of the last sync.
    began_at: Moment,
    took: Duration,
    /// `Store::bytes_appended` at its start.
    appended: usize,
    /// The number of `Record::Sync` behind the last frame with other records.
    marks: usize,
    /// The entries for which a client waits.
    awaited: Vector,
    /// The replica's last vote at its start, if a power failure may have taken the end of its files.
    interrupted_in: Option<Term>,
}

#[derive(Clone)]
struct Running {
    ticket: u64,
    promise: Promise,
    logged: Vector,
}

impl Syncs {
    pub fn is_on(&self) -> bool {
        self.synced.is_some()
    }

    pub fn is_slow(&self, now: Moment) -> bool {
        self.took >= SLOW || self.running.is_some() && now.since(self.began_at) >= SLOW
    }

    pub fn on_interrupted(&mut self, voted: Term) {
        self.interrupted_in = Some(voted);
    }

    /// Returns true if the files may lack several decisions that this incarnation has made in that term.
    pub fn may_have_lost(&self, term: Term) -> bool {
        Some(term) <= self.interrupted_in
    }
}

impl Replica {
    /// Returns true if votes and commits must wait for the disk. The data of a cache are not worth that.
    #[inline]
    pub fn must_sync(&self, view: &View) -> bool {
        let is_cache = view.settings.has_memcached() || self.state.eviction.evicts_marker();
        view.settings.syncs && view.version >= Version::SYNCS && !is_cache
    }

    /// Returns the entries for which this replica counts.
    #[inline]
    pub fn durable(&self) -> &Vector {
        self.syncs.synced.as_ref().unwrap_or(self.state.log.logged())
    }

    /// A client waits until the disk has these entries.
    pub fn hurry_sync(&mut self, entries: &Vector) {
        if self.syncs.is_on() {
            self.syncs.awaited.join(entries);
        }
    }

    /// Lets the output wait until the disk has the file that begins in this step, and follows `must_sync` from there on.
    #[cold]
    pub fn sync_at_once(&mut self, cx: &mut Context) {
        let (log, is_on) = (&self.state.log, self.must_sync(cx));
        (self.syncs.synced, self.syncs.running) = (is_on.then(|| log.logged().clone()), None);
        (self.syncs.began_at, self.syncs.took) = (cx.now, Duration::ZERO);
        self.state.election.on_synced(is_on.then(|| self.state.election.promise(log)));
        cx.out.awaits_disk = true;
    }

    /// Call it behind the last record of a step.
    #[inline]
    pub fn sync_if_due(&mut self, cx: &mut Context) {
        let (syncs, log, has_records) = (&mut self.syncs, &self.state.log, cx.out.records.bytes() > 0);
        let Some(synced) = &syncs.synced else { return };
        if has_records {
            syncs.marks = 0;
        }
        let is_awaited = |(origin, number): (_, u64)| number.min(log.logged().get(origin)) > synced.get(origin);
        if syncs.running.is_none()
            && (self.state.election.awaits_sync(log)
                || syncs.awaited.iter().any(is_awaited)
                || log.bytes_appended().wrapping_sub(syncs.appended) > UNSYNCED_BYTES_MAX.min(cx.bytes_max / 8)
                || syncs.marks < MARKS_AS_PROOF && cx.now.since(syncs.began_at) >= PERIOD)
        {
            cx.record(&Record::Sync);
            cx.last_ticket += 1;
            let (ticket, promise) = (cx.last_ticket, self.state.election.promise(log));
            syncs.running = Some(Running { ticket, promise, logged: log.logged().clone() });
            (syncs.began_at, syncs.marks) = (cx.now, syncs.marks + usize::from(!has_records));
            syncs.appended = log.bytes_appended();
            cx.out.sync = Some(ticket);
        }
    }

    #[inline]
    pub fn on_synced(&mut self, ticket: u64, cx: &mut Context) {
        let syncs = &mut self.syncs;
        let Some(Running { promise, logged, .. }) = syncs.running.take_if(|one| one.ticket == ticket) else { return };
        if logged.includes(&syncs.awaited) {
            syncs.awaited = Vector::default();
        }
        (syncs.synced, syncs.took) = (Some(logged), cx.now.since(syncs.began_at));
        cx.counts.syncs += 1;
        cx.counts.sync_micros += syncs.took.as_micros() as u64;
        self.state.election.on_synced(Some(promise));
    }
}
