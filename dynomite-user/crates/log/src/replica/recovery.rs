//! Starts a replica from its files, and finds out on each new connection which entries the datastore has.
//!
//! | what the replica finds | what the replica does |
//! |---|---|
//! | the marker is behind the log | applies the entries again from there |
//! | lost replies to the effects of other replicas | asks for those keys; keeps its values if all others lack them |
//! | the marker is one own entry ahead | doubts the keys of that unlogged batch, whose names the datastore has |
//! | no files, and a sealed marker | continues from the marker |
//! | the marker is missing, too old, or older than a copied key | rebuilds the datastore |
//! | the marker has several decisions that the log has lost | rebuilds the datastore |
//! | a damaged record, or a marker further ahead | rebuilds the datastore, and becomes a new incarnation |
//! | no files, or files of another boot that were not closed | becomes a new incarnation |

use bytes::Bytes;
use dynomite_protocol::Database;
use dynomite_protocol::resp::encode;
use dynomite_ring::TokenSet;

use super::execute::written_keys;
use super::rebuild::Rebuild;
use super::{Connection, Replica};
use crate::batch::Frames;
use crate::context::Context;
use crate::doubts::Trouble;
use crate::effect::{Effects, FUNCTIONS, Kind, Value, integer, move_into};
use crate::election::Election;
use crate::entry::Entry;
use crate::marker::{Executed, Lineage, Marker, Place};
use crate::merge::may_have_expired;
use crate::position::Origin;
use crate::record::{Record, Recovered, State};
use crate::recorder;
use crate::rules::Rule;

/// The first commands of a connection, without the two for each served database.
const QUESTIONS: usize = 8;

impl Replica {
    pub fn open(recovered: Recovered, cx: &mut Context) -> Replica {
        let is_first = *recovered.tokens() != cx.tokens;
        let Recovered { state, entries, proposed, mut doubts, applied, delivered, is_closed, mut is_damaged, .. } =
            recovered;
        doubts.retain(|key, _| !is_first || key == FUNCTIONS || cx.is_in_range(key));
        let is_new = state.is_none();
        let lineage = Lineage { log: cx.random.u64(..), copies: 0 };
        let state = state.unwrap_or(State { lineage, has_own_keys: true, ..State::default() });
        let mut replica = Replica {
            election: Election::new(state.origin, state.granted, state.base.clone()),
            applied,
            delivered,
            place: Place::of(&cx.tokens),
            lineage: state.lineage,
            is_whole: state.is_whole,
            has_own_keys: state.has_own_keys,
            founders: state.founders.clone(),
            ..Replica::default()
        };
        replica.store.drop_to(&state.floor);
        for entry in entries {
            cx.see(entry.micros);
            if replica.store.accepts(&entry) {
                // The process may have ended between a commit and the record of the state behind it.
                replica.election.note_recovered(&entry);
                replica.store.append(entry, cx.now);
            } else {
                is_damaged |= !entry.is_within(replica.store.logged());
            }
        }
        let (stream, committed) = (replica.election.base.stream, replica.election.committed(&replica.store));
        let is_next =
            |(entry, number): &(std::sync::Arc<Entry>, u64)| (entry.origin, entry.number) == (stream, *number);
        let count = proposed.len();
        replica.election.proposed =
            proposed.into_iter().zip(committed + 1..).take_while(is_next).map(|(entry, _)| entry).collect();
        replica.election.proposed.iter().for_each(|entry| cx.see(entry.micros));
        is_damaged |= replica.election.proposed.len() < count;
        for (key, (trouble, extended_to, is_refused)) in &doubts {
            replica.doubts.raise(key, *trouble, true, cx.now);
            replica.doubts.note_extension(key, *extended_to, true);
            if *is_refused {
                replica.doubts.set_refused(key);
            }
            // The files do not say whether the key was written.
            replica.doubts.note_write(key);
            replica.doubts.note_effect(key);
        }
        replica.applied.meet(replica.store.logged());
        replica.applied.join(replica.store.floor());
        replica.streams.known = replica.store.logged().clone();
        if is_damaged {
            replica.lose_wholeness("a file of its log is damaged", cx);
        }
        if is_new || (is_damaged || !is_closed && state.boot != cx.settings.boot) && Rule::Incarnation.holds() {
            replica.election.origin = Origin(cx.random.u64(1..));
        }
        replica.begin_segment(is_first, cx);
        replica
    }

    /// From now on this replica is another origin and another voter.
    pub(super) fn renew_incarnation(&mut self, cx: &mut Context) {
        self.election.step_down("it has a new incarnation");
        self.election.origin = Origin(cx.random.u64(1..));
        if matches!(self.connection, Connection::Busy(_)) {
            cx.out.closes_datastore = true;
        }
    }

    pub fn close(&mut self, is_synced: bool, cx: &mut Context) {
        self.save(cx);
        if is_synced && cx.out.segment.is_none() {
            cx.record(&Record::Closed);
        }
    }

    /// Begins to use the connection. The last marker of this shard is that of `marked`. `has_markers`: any shard has one.
    pub fn connect(&mut self, marked: &TokenSet, has_markers: bool, cx: &mut Context) {
        (self.connection, self.found_at, self.has_markers) = (Connection::Greeting, Place::of(marked), has_markers);
        let (settings, Place { field, written, recorded }) = (&cx.settings, &self.found_at);
        let own = settings.own_database().to_string();
        let [positions, recorded] = ["positions", recorded].map(|name| settings.own_key(name));
        let questions: [&[&[u8]]; QUESTIONS] = [
            &[b"MULTI"],
            &[b"DISCARD"],
            &[b"SELECT", own.as_bytes()],
            &[b"HGET", positions.as_bytes(), field],
            &[b"HGET", positions.as_bytes(), written],
            &[b"LRANGE", recorded.as_bytes(), b"1", b"-1"],
            &[b"PEXPIRETIME", positions.as_bytes()],
            &[b"INFO", b"memory"],
        ];
        questions.iter().for_each(|words| encode::command(words, &mut cx.out.to_datastore));
        // The first database stays selected.
        for database in settings.databases.iter().rev() {
            cx.out.to_datastore.extend(settings.databases.select(database));
            encode::command(&[b"DBSIZE"], &mut cx.out.to_datastore);
        }
    }

    /// `need` says what the datastore lacks.
    pub fn refuse_connection(&mut self, need: &str, error: &[u8], cx: &Context) {
        let error = error[1..].trim_ascii_end().escape_ascii();
        self.refuse(format!("the datastore refuses the log's connection{need}: {error}"), cx);
    }

    pub(super) fn on_greeting(&mut self, inbox: &[u8], cx: &mut Context) -> usize {
        let count = QUESTIONS + 2 * usize::from(cx.settings.databases.count);
        let replies: Vec<&[u8]> = Frames(inbox).take(count).collect();
        // The datastore may deny INFO.
        if let Some(at) = (0..replies.len()).find(|at| *at != QUESTIONS - 1 && replies[*at].starts_with(b"-")) {
            self.refuse_connection(if at == 6 { " (the log needs Redis 7.0 or later)" } else { "" }, replies[at], cx);
            cx.out.closes_datastore = true;
            return inbox.len();
        }
        let Some(&[_, _, _, position, written, recorded, _, memory, ref sizes @ ..]) = replies.get(..count) else {
            return 0;
        };
        self.marker = Value::of(position).text().map(<[u8]>::to_vec);
        self.eviction.read_policy(memory);
        (self.connection, self.refusal, self.session) = (Connection::Idle, None, cx.random.u64(1..));
        self.checks_libraries = true;
        (self.unanswered, self.suspects) = (Vec::new(), None);
        self.listed = None;
        self.restart_deletion();
        self.window.clear();
        cx.recorder.loaded.clear();
        cx.watches.touch_all();
        cx.waiters.touch_all();
        self.streams.known.join(&self.applied);
        let marker = self.marker.as_deref().and_then(Marker::decode);
        if let Some(sealed) = marker.as_ref().filter(|marker| marker.is_sealed && self.may_adopt(marker)) {
            (self.lineage, self.is_whole, self.has_own_keys) = (sealed.lineage, true, false);
            self.skip_to(&sealed.applied, cx);
            (self.applied, self.was_sealed) = (sealed.applied.clone(), true);
        }
        self.locate(marker.as_ref(), Value::of(written).text().unwrap_or_default(), Value::of(recorded).list(), cx);
        let keys = sizes.iter().copied().filter_map(integer).sum::<i64>() as u64;
        self.has_own_keys &= marker.as_ref().is_none_or(|marker| marker.lineage.log == self.lineage.log) && keys > 0;
        let is_newcomer = marker.is_none() && self.has_markers;
        self.has_own_keys &= !is_newcomer;
        self.rebuild = Rebuild::new(marker, keys, cx.now);
        self.rebuild.is_newcomer = is_newcomer;
        self.streams.begin_catch_up(cx.now);
        replies.iter().map(|reply| reply.len()).sum()
    }

    /// Returns true if this log is new, and has dropped nothing that the datastore lacks.
    fn may_adopt(&self, marker: &Marker) -> bool {
        let is_new = !self.is_whole && self.lineage.copies == 0 && self.lineage.log != marker.lineage.log;
        is_new && marker.applied.includes(self.store.floor())
    }

    /// Sets the position from the marker. `written` and `recorded` name the keys of the last batch that made an entry.
    fn locate(&mut self, marker: Option<&Marker>, written: &[u8], recorded: &[Value<'_>], cx: &mut Context) {
        let nothing = Marker::default();
        let Marker { lineage, applied, executed, .. } = marker.unwrap_or(&nothing);
        let (origin, checked) = (self.election.origin, self.applied.clone());
        let mut before = applied.clone();
        let is_unlogged = applied.get(origin) == self.store.logged().get(origin) + 1;
        if is_unlogged {
            before.set(origin, applied.get(origin) - 1);
        }
        if lineage.log != self.lineage.log || lineage.copies < self.lineage.copies {
            self.lose_wholeness("its datastore has lost data", cx);
        } else if !self.store.logged().includes(&before) {
            self.lose_wholeness("its datastore has writes that the log has lost", cx);
            self.renew_incarnation(cx);
        } else if !before.includes(self.store.floor()) {
            self.lose_wholeness("its datastore has lost more writes than the log holds", cx);
        }
        if lineage.log == self.lineage.log {
            self.lineage.copies = self.lineage.copies.max(lineage.copies);
        }
        if Rule::Marker.holds() || !self.is_whole {
            self.applied = before.clone();
        }
        self.applied.meet(self.store.logged());
        self.applied.join(self.store.floor());
        self.stored = self.applied.clone();
        let is_logged = |last: &Executed| {
            let entry = Replica::entry(&self.store, &self.election, last.stream, last.number);
            last.number <= self.applied.get(last.stream) || entry.is_some_and(|entry| last.includes(entry))
        };
        let mut earlier =
            executed.iter().flat_map(|last| (0..=last.number).rev().map(|number| Executed { number, ..*last }));
        self.executed = earlier.find(is_logged);
        // The datastore names only the keys of its last decision, and an earlier incarnation may have lost the others.
        if executed
            .zip(self.executed)
            .is_some_and(|(last, logged)| last.term.1 != origin && last.number > logged.number + 1)
        {
            self.lose_wholeness("its datastore has writes that the log has lost", cx);
        }
        if !self.is_whole {
            return;
        }
        // The replies to these effects were not checked.
        let author = |entry: &Entry| entry.term().map_or(entry.origin, |term| term.1);
        let unchecked = self.store.beyond(&checked).filter(|entry| entry.is_within(&before) && author(entry) != origin);
        let mut unchecked: Vec<_> = unchecked.cloned().collect();
        unchecked.sort_by_key(|entry| entry.stamp());
        for effect in unchecked.iter().flat_map(|entry| entry.effects()) {
            match effect.head.kind {
                Kind::Message => {}
                Kind::Overwrite | Kind::Flush => self.note_replacement(&effect, cx),
                _ => self.raise(&effect.key, Trouble::Unchecked, cx),
            }
            if let Some(deadline) = effect.extension() {
                let is_late = may_have_expired(effect.head.probe, cx.wall_micros / 1000);
                self.note_extension(&effect.key, deadline, is_late, cx);
            }
        }
        if is_unlogged {
            let (number, micros, shard) = (applied.get(origin), cx.next_stamp(), cx.tokens.id());
            // The entry follows all own ones, which the datastore has.
            self.append_own(
                Entry { origin, number, micros, shard, seen: before, decision: None, effects: Bytes::new() },
                cx,
            );
            self.doubt_last_batch(Trouble::Differs, written, recorded, cx);
        }
        if self.executed != *executed {
            self.doubt_last_batch(Trouble::Tainted, written, recorded, cx);
        }
    }

    /// The datastore has executed a batch whose effects are in no log.
    fn doubt_last_batch(&mut self, trouble: Trouble, written: &[u8], recorded: &[Value<'_>], cx: &mut Context) {
        let Some((scripts, written)) = written.split_first().filter(|_| Rule::LostReply.holds()) else { return };
        let (scripts, mut effects) = (scripts.checked_sub(b'1').and_then(Database::new), Vec::new());
        let unknown = recorder::write_effects(if scripts.is_some() { recorded } else { &[] }, &mut effects);
        let database = scripts.unwrap_or_default();
        let unknown: Vec<_> = unknown.iter().map(|key| database.name(key)).collect();
        move_into(database, &mut effects, 0);
        let effects: Vec<_> = Effects::of(&effects.into()).filter(|effect| effect.head.kind != Kind::Message).collect();
        let of_scripts = effects.iter().map(|effect| effect.has_key().then_some(&effect.key[..]));
        for key in written_keys(written).chain(unknown.iter().map(|key| Some(&key[..]))).chain(of_scripts) {
            match key {
                Some(key) => self.raise(key, trouble, cx),
                None => self.lose_wholeness("a flush of its datastore was not logged", cx),
            }
        }
    }
}
