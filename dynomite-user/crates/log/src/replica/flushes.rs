//! Notices that another client has flushed the datastore. The replica then stops serving, and is reloaded or rebuilt.
//!
//! `INFO commandstats` counts the flushes. The replica reads it each second, and in each batch that gives keys to another replica
//! or ends a rebuild. It costs too much for the other batches, which `check` covers.
//!
//! The count does not say which database was flushed, so any flush counts. The exception is a single FLUSHDB that has taken the
//! marker: it was that of the markers' database, and has deleted no key.

pub mod check;

use std::time::Duration;

use dynomite_base::Moment;
use dynomite_protocol::Database;
use dynomite_protocol::resp::info_fields::{keyspace, value_of};

use self::check::FlushCheck;
use super::Replica;
use super::batches::flight::Flight;
use crate::base::rules::Rule;
use crate::context::Context;
use crate::datastore::batch::Frames;
use crate::model::entry::Term;
use crate::model::key_counts::KeyCounts;
use crate::model::marker::FlushNote;
use crate::repair::resync::ResyncCause;
use crate::state::ReplicaState;
use crate::state::phase::Phase;
use crate::transport::view::View;

const COUNT_PERIOD: Duration = Duration::from_secs(1);

#[derive(Clone, Default)]
pub struct Flushes {
    /// The datastore's count of flushes at the last INFO, and those of this replica since. `None`: it does not tell.
    expected: Option<u64>,
    /// `FlushCount::of_several_databases` at the last INFO. The log itself sends no such command.
    of_several_databases: u64,
    /// `None`: the datastore denies INFO.
    keys: Option<KeyCounts>,
    counts_at: Moment,
    sizes: [Size; Database::COUNT_MAX as usize],
    /// The term of the last decision that has read a size.
    term: Option<Term>,
    found: Option<Found>,
}

/// A flush by another client, until the datastore is made again. The later variant is the more serious one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Found {
    /// The sizes suggest that it was a database of another program.
    SizesKept,
    SizeFallen,
}

#[derive(Clone, Copy, Default)]
struct Size {
    keys: u64,
    /// About the most keys that batches may have created since, in any database.
    written: u64,
}

/// The successful flushes since the datastore's start.
#[derive(Clone, Copy)]
struct FlushCount {
    all: u64,
    /// The calls of FLUSHALL and SWAPDB among them.
    of_several_databases: u64,
    /// A client is blocked, and not for a key. Redis 7.4 and later count a flush only when they have freed its memory, and block
    /// its client until then.
    may_lack_one: bool,
}

impl FlushCount {
    /// Reads the reply to INFO with the sections commandstats and clients.
    fn read(info: &str) -> Option<FlushCount> {
        let number = |name: &str, field: &str| {
            value_of(info, name)?.split(',').find_map(|pair| pair.strip_prefix(field))?.parse::<u64>().ok()
        };
        let calls =
            |name| number(name, "calls=").unwrap_or(0).saturating_sub(number(name, "failed_calls=").unwrap_or(0));
        let of_several_databases = calls("cmdstat_flushall").saturating_add(calls("cmdstat_swapdb"));
        let all = of_several_databases.saturating_add(calls("cmdstat_flushdb"));
        let is_zero = |name| value_of(info, name).map(|value| value == "0");
        let may_lack_one = is_zero("blocked_clients") == Some(false) && is_zero("total_blocking_keys") == Some(true);
        info.contains("# Commandstats").then_some(FlushCount { all, of_several_databases, may_lack_one })
    }
}

impl Size {
    /// An empty database may have got keys since the last count, and lost them again.
    fn may_be_flushed(self, keys: u64) -> bool {
        keys < self.keys.div_ceil(2) || keys == 0 && self.written > 0
    }
}

impl Flushes {
    pub fn keys(&self) -> KeyCounts {
        self.keys.clone().unwrap_or_default()
    }

    pub fn is_found(&self) -> bool {
        self.found.is_some()
    }

    /// Returns true if a flush has probably deleted keys of the clients.
    pub fn has_taken_keys(&self) -> bool {
        self.found == Some(Found::SizeFallen)
    }

    /// The datastore gets all keys again, or the other replicas get its keys.
    pub fn forget(&mut self) {
        self.found = None;
    }

    pub fn is_count_due(&self, now: Moment) -> bool {
        self.keys.is_some() && self.counts_at <= now
    }

    pub fn count_soon(&mut self, now: Moment) {
        self.counts_at = now;
    }

    /// Returns what the marker of a batch says.
    pub fn note(&self, check: &FlushCheck) -> FlushNote {
        let count = self.expected.map(|count| count.saturating_add(check.own));
        FlushNote { count, reserved: [0; 2], is_suspect: self.has_taken_keys() }
    }

    /// Goes on from the marker of the previous process, whose sizes are unknown. Call it before the first `on_greeting`.
    pub fn recall(&mut self, FlushNote { count, is_suspect, .. }: FlushNote) {
        self.expected = count;
        self.sizes.fill(Size { keys: u64::MAX, written: 0 });
        self.found = is_suspect.then_some(Found::SizeFallen);
    }

    /// A flush is known to have deleted no key of the clients.
    pub fn on_harmless_flush(&mut self) {
        self.add_expected(1);
    }

    fn add_expected(&mut self, flushes: u64) {
        self.expected = self.expected.map(|expected| expected.saturating_add(flushes));
    }

    fn is_unexpected(&self, count: Option<FlushCount>, own: u64, has_fallen: bool) -> bool {
        let shows_flush = |(count, expected): (FlushCount, u64)| {
            count.all > expected.saturating_add(own) || count.may_lack_one && has_fallen
        };
        count.zip(self.expected).is_some_and(shows_flush) && Rule::OutsideFlush.holds()
    }

    fn on_found(&mut self, has_fallen: bool) {
        self.found = self.found.max(Some(if has_fallen { Found::SizeFallen } else { Found::SizesKept }));
    }

    /// A new connection has got this reply to INFO.
    pub fn on_greeting(&mut self, info: &[u8], view: &View) {
        let info = String::from_utf8_lossy(info);
        // A lower count shows a restart, after which this replica has sent no flush.
        if FlushCount::read(&info).is_some_and(|count| Some(count.all) < self.expected) {
            self.expected = Some(0);
        }
        self.counts_at = view.now + COUNT_PERIOD;
        self.read(&info, view);
    }

    /// Reads the reply to INFO with the sections keyspace, commandstats and clients.
    fn read(&mut self, info: &str, view: &View) {
        let (databases, mut sizes) = (view.settings.databases, [Size::default(); Database::COUNT_MAX as usize]);
        for (number, keys) in keyspace(info) {
            databases.of_datastore(number).into_iter().for_each(|one| sizes[usize::from(one.number())].keys = keys);
        }
        let counted = FlushCount::read(info);
        let pairs = || self.sizes.iter().zip(&sizes);
        let has_fallen = pairs().any(|(before, now)| now.keys < before.keys.div_ceil(2));
        if self.is_unexpected(counted, 0, has_fallen) {
            // The writes since the last count may have created all present keys.
            self.on_found(has_fallen || pairs().any(|(before, now)| (1..=before.written).contains(&now.keys)));
        }
        self.expected = counted.map(|count| count.all);
        self.of_several_databases = counted.map_or(0, |count| count.of_several_databases);
        let keys = sizes[..usize::from(databases.count)].iter().map(|size| size.keys);
        self.keys = info.contains("# Keyspace").then(|| KeyCounts::new(keys, &view.ring.own));
        self.sizes = sizes;
    }

    /// Adds INFO behind the entries of a batch, if that is due.
    pub fn plan_count(&mut self, phase: &Phase, flight: &mut Flight, gives_keys: bool, view: &View) {
        let ends_rebuild = phase.checks_own_keys() && flight.batch.count() > 0 && Rule::FlushedRebuild.holds();
        if self.is_count_due(view.now) || self.keys.is_some() && (gives_keys || ends_rebuild) {
            self.counts_at = view.now + COUNT_PERIOD;
            flight.flush_check.on_info_planned(view.wall_micros);
            flight.batch.push_words(&[b"INFO", b"keyspace", b"persistence", b"server", b"commandstats", b"clients"]);
        }
    }

    /// Reads the INFO of a batch, and takes its sizes.
    pub fn complete_count(
        &mut self,
        state: &mut ReplicaState,
        flight: &Flight,
        replies: &mut Frames<'_>,
        cx: &mut Context,
    ) {
        let check = &flight.flush_check;
        let has_met_flush = self.is_unexpected(check.count(), check.own, check.has_fallen);
        self.add_expected(check.before_info);
        if let Some(asked) = check.info_at {
            let info = replies.take_one();
            let text = String::from_utf8_lossy(info);
            if let Some(time) = value_of(&text, "server_time_usec").and_then(|time| time.parse().ok()) {
                cx.view.clocks.on_datastore_time(time, (flight.sent_at, asked), cx.view.now);
            }
            self.read(&text, cx);
            state.log.archive.on_info(info, state.log.store.floor());
        }
        self.add_expected(check.own - check.before_info);
        self.expected = check.count().map(|count| count.all).or(self.expected);
        let has_fallen = self.take_sizes(flight);
        if has_met_flush {
            self.on_found(has_fallen);
        }
    }
}

impl Replica {
    pub fn discard_if_flushed(&mut self, cx: &mut Context) {
        if !self.flushes.is_found() || !self.session.is_idle() || self.wants_reload() {
            return;
        }
        if self.state.phase.is_whole() {
            cx.counts.shortfalls += 1;
            self.require_full_resync(ResyncCause::OutsideFlush, cx);
            // The next connection counts the keys that are left.
            cx.out.closes_datastore = true;
        } else if self.state.phase.is_rebuilding() {
            self.restart_rebuild("another client has flushed the datastore");
        }
        if self.flushes.has_taken_keys() && !self.state.phase.is_whole() && Rule::FlushedSource.holds() {
            self.state.phase.rank_last();
            self.state.phase.release_keys();
        }
    }
}
