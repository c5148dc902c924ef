//! Finds out on each new connection which entries the datastore has.
//!
//! | what the replica finds | what the replica does |
//! |---|---|
//! | the marker is behind the log | applies the entries again from there |
//! | lost replies to the effects of other replicas | asks for those keys; keeps its values if all others lack them |
//! | the marker is one own entry ahead | marks the keys of that unlogged batch as dirty; the datastore has their names |
//! | the marker is one decision ahead | taints its keys; the only replica of a datacenter logs their images instead |
//! | the marker is from before a merge of shards | applies the entries of the log's ancestors first |
//! | no files, and a sealed marker | continues from the marker |
//! | the marker is missing, open, too old, or older than a copied key | replaces the datastore |
//! | the marker is from a rebuild whose start the files have lost | replaces the datastore |
//! | the marker has several decisions that the log has lost | replaces the datastore |
//! | the marker is further ahead after a power failure | waits for the entries that other replicas have; or else replaces it |
//! | a damaged record, or a marker further ahead otherwise | rebuilds the datastore, and becomes a new incarnation |
//!
//! `model::recovery` decides whether a `reload` or a `rebuild` replaces the datastore. `start` opens the files.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use dynomite_protocol::Database;
use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::info_fields::value_of;
use dynomite_ring::TokenSet;

use super::reload::Reload;
use super::search::Occasion;
use crate::base::coverage::Branch;
use crate::base::rules::Rule;
use crate::context::Context;
use crate::datastore::batch::Frames;
use crate::datastore::redis::recorder;
use crate::model::checkpoint::Reloads;
use crate::model::effect::{Effects, Kind, Value, integer};
use crate::model::entry::Entry;
use crate::model::marker::{Author, Executed, Marker, Place};
use crate::model::position::Vector;
use crate::repair::key::Cause;
use crate::repair::resync::ResyncCause;
use crate::replica::Replica;
use crate::replica::execute::written_keys;
use crate::replica::redis::limits;
use crate::state::phase::{Stage, Survey};
use crate::storage::recall::Recall;
use crate::transport::message::ReplicaReport;
use crate::transport::view::View;

/// The first commands of a connection, without the two for each served database.
const QUESTIONS: usize = 10;
const AHEAD_OF_LOG: &str = "the datastore has writes that the log has lost in a power failure, so the log first gets them from the other replicas";

impl Replica {
    /// Lets a new log go on from the marker of a replica that has stopped in order.
    pub fn continue_from(&mut self, sealed: &Marker, cx: &mut Context) {
        self.state.identity.continue_from(sealed);
        // The next entry follows all that the datastore has, and their stamps may be ahead of this node's clock.
        cx.see(sealed.last_stamp.unwrap_or(0));
        self.skip_to(&sealed.applied, cx);
        self.state.phase.enter(Stage::Whole);
        self.state.applied = sealed.applied.clone();
        self.state.log.archive.on_skip(&sealed.applied);
        self.state.log.archive.ancestors.continue_from(sealed);
        self.files.begin_soon();
    }

    /// Begins to use the connection. The last marker of this shard is that of `marked`. `has_markers`: any shard has one.
    pub fn connect(&mut self, marked: &TokenSet, has_markers: bool, cx: &mut Context) {
        self.session.begin_greeting();
        let (settings, Place { field, written, recorded }) =
            (&cx.view.settings, self.markers.begin_reading(marked, has_markers));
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
            &[b"INFO", b"memory", b"keyspace", b"persistence", b"stats", b"commandstats", b"replication"],
            &[b"CONFIG", b"GET", b"save"],
            &limits::QUESTION,
        ];
        for (at, words) in questions.into_iter().enumerate() {
            match at {
                4 | 5 => self.session.first_reads.write(words, cx.out.to_datastore.tail()),
                _ => encode::command(words, cx.out.to_datastore.tail()),
            }
        }
        // The first database stays selected.
        for database in settings.databases.iter().rev() {
            cx.out.to_datastore.tail().extend(settings.databases.select(database));
            encode::command(&[b"DBSIZE"], cx.out.to_datastore.tail());
        }
    }

    /// Returns true while the datastore is ahead of files that have lost their end, and the log may yet catch up with it.
    ///
    /// The records of the last commits are among the first that a power failure takes. Only an election says which proposals
    /// count, and a datastore that became the source before that would void the later ones.
    pub fn awaits_lost_tail(&self, view: &View) -> bool {
        let (log, election) = (&self.state.log, &self.state.election);
        // A log with a gap gets past it only together with its datastore.
        let is_meant = self.is_interrupted() && self.repair.bridge.is_idle() && Rule::LostTail.holds();
        let marker = self.markers.last().filter(|one| is_meant && self.state.identity.has_written(one));
        let Some(reached) = marker.map(Marker::reached) else { return false };
        let has_more = |report: &ReplicaReport| {
            let is_lacked = |(origin, last): (_, u64)| last.min(report.logged.get(origin)) > log.logged().get(origin);
            log.logged().includes(&report.floor) && reached.iter().any(is_lacked)
        };
        !self.state.has_current_leader(view) && reached.get(election.base().stream) > election.committed(log)
            || view.reachable().any(|(_, report)| has_more(report))
    }

    /// Returns true if a power failure may have left the datastore ahead of the files of a replica that syncs.
    fn is_interrupted(&self) -> bool {
        self.syncs.is_on() && self.markers.may_be_ahead_of_log()
    }

    /// Returns true if the log may lack several decisions that the datastore has executed up to this one.
    fn may_have_lost(&self, last: &Executed) -> bool {
        last.term.1 != self.state.election.origin() || self.syncs.may_have_lost(last.term)
    }

    /// `need` says what the datastore lacks.
    pub fn refuse_connection(&mut self, need: &str, error: &[u8], view: &View) {
        let error = error[1..].trim_ascii_end().escape_ascii();
        self.session.first_reads = Default::default();
        self.session.refuse(format!("the datastore refuses the log's connection{need}: {error}"), view.now);
    }

    pub fn on_greeting(&mut self, inbox: &[u8], cx: &mut Context) -> usize {
        let count = QUESTIONS + 2 * usize::from(cx.settings.databases.count);
        let replies: Vec<&[u8]> = Frames(inbox).take(count).collect();
        // The datastore may deny INFO and CONFIG.
        let is_optional = |at: usize| (QUESTIONS - 3..QUESTIONS).contains(&at);
        if let Some(at) = (0..replies.len()).find(|at| !is_optional(*at) && replies[*at].starts_with(b"-")) {
            self.refuse_connection(if at == 6 { " (the log needs Redis 7.0 or later)" } else { "" }, replies[at], cx);
            cx.out.closes_datastore = true;
            return inbox.len();
        }
        let Some(&[_, _, _, position, written, recorded, _, info, config, limits, ref sizes @ ..]) =
            replies.get(..count)
        else {
            return 0;
        };
        let is_first_answer = !self.session.has_answered();
        self.markers.on_read(Value::of(position).text());
        if self.awaits_lost_tail(cx) {
            self.session.lose();
            self.session.refuse(AHEAD_OF_LOG.to_owned(), cx.now);
            return replies.iter().map(|reply| reply.len()).sum();
        }
        // A Redis that has restarted since it has loaded the checkpoint is a master again.
        let is_replica = value_of(&String::from_utf8_lossy(info), "role").is_some_and(|role| role == "slave");
        if cx.reloads == Reloads::InProgress && is_replica && self.checkpoints.has_one() {
            self.reload = Reload::Done;
        }
        self.state.eviction.read_policy(info, &mut cx.view);
        self.executor.limits.on_configuration(limits);
        if self.reload == Reload::Done {
            self.on_reloaded(cx);
        } else if let Some(author) = self.markers.last().and_then(|marker| marker.author).filter(|_| is_first_answer) {
            self.flushes.recall(author.flushes);
        }
        self.flushes.on_greeting(info, cx);
        self.session.on_greeted(cx.random.u64(1..));
        self.executor.libraries.invalidate();
        self.listing = None;
        self.replay = Default::default();
        self.repair.losses.forget_extensions();
        self.window.clear();
        self.recall = Recall::default();
        self.end_rewind();
        cx.recorder.loaded.clear();
        cx.watches.touch_all();
        cx.waiters.touch_all();
        self.streams.add_known(&self.state.applied);
        let keys = sizes.iter().copied().filter_map(integer).fold(0, i64::saturating_add) as u64;
        let is_newcomer = self.markers.has_only_others();
        let mut marker = self.translate_marker(keys == 0 && !is_newcomer, cx);
        marker
            .iter_mut()
            .filter(|one| self.state.identity.has_written(one))
            .for_each(|one| self.repair.bridge.correct(one));
        if let Some(author) = marker.as_ref().and_then(|marker| marker.author) {
            cx.stamps.see_era(author.era);
            cx.view.clocks.see_ahead_until(author.ahead_until);
        }
        let sealed = marker.as_ref().filter(|marker| marker.is_sealed && self.state.may_continue_from(marker));
        if let Some(sealed) = sealed {
            self.continue_from(sealed, cx);
        }
        // Only the marker names the stream of the previous process. A replica that has lost state needs a new one.
        let author =
            marker.as_ref().filter(|one| self.state.identity.has_written(one)).and_then(|marker| marker.author);
        let may_inherit = is_first_answer && (sealed.is_some() || self.state.stream.is_inherited());
        if let Some(Author { stream, .. }) = author.filter(|author| may_inherit && author.node == cx.id) {
            self.state.stream.inherit(stream, self.streams.known().get(stream).max(self.state.applied.get(stream)));
        }
        marker.iter().for_each(|marker| self.repair.losses.on_found_in_datastore(&marker.reached()));
        let last_keys = last_batch(Value::of(written).text().unwrap_or_default(), &Value::of(recorded));
        let executed = self.state.speculation.executed();
        let (checked, was_whole) = (self.state.applied.clone(), self.state.phase.is_whole());
        self.locate(marker.as_ref(), last_keys.as_ref(), cx);
        if self.wants_reload() {
            return replies.iter().map(|reply| reply.len()).sum();
        }
        if self.state.phase.is_whole() {
            self.begin_search(match self.reload {
                Reload::Done => Occasion::Reloaded,
                _ if self.state.applied.includes(&checked) && self.state.rewind.is_none() => Occasion::Reconnected,
                _ => Occasion::WentBack,
            });
        }
        if was_whole && !self.state.phase.is_whole() || !self.state.applied.includes(&checked) {
            self.executor.limits.on_restart();
        }
        // The next save may come before the end of a rewind.
        let mut saved = self.state.log.floor().clone();
        saved.meet(&self.state.applied);
        self.state.log.archive.on_greeting(info, config, &saved);
        // A marker that another shard has written since the first answer does not explain the keys that were there before.
        self.state.identity.on_survey(marker.as_ref(), keys > 0 && !(is_newcomer && is_first_answer));
        if keys > 0
            && !cx.settings.has_memcached()
            && self.reload != Reload::Done
            && let Some(marker) = &marker
            && repeats_flush(self.state.log.beyond(&marker.reached()), marker, self.streams.known())
        {
            report_repeated_flush(cx);
        }
        // A replay onto keys that have only lost their marker would repeat writes. But without a flush, a datastore with only
        // the markers of other shards has restarted from a save from before this shard's keys arrived.
        let has_lost_marker = marker.is_none() && keys > 0 && (!is_newcomer || self.flushes.is_found());
        if has_lost_marker {
            // The keys still contain the uncommitted decisions, which their commit must not execute again.
            let own_proposal = self.state.election.last_own_proposal().filter(|_| is_first_answer);
            Branch::OwnProposalWithoutMarker.record_if(|| executed.is_none() && own_proposal.is_some());
            self.state.speculation.on_located(executed.or(own_proposal));
        }
        self.state.phase.set_survey(Survey {
            marker,
            last_keys,
            keys,
            is_newcomer,
            unmarked: has_lost_marker.then(|| self.streams.known().clone()),
            checked,
            since: cx.now,
        });
        self.streams.begin_catch_up(cx.now);
        replies.iter().map(|reply| reply.len()).sum()
    }

    /// Returns why no replay can bring a datastore with this marker up to date. `before` leaves out an unlogged own entry.
    fn diagnose(&self, marker: Option<&Marker>, before: &Vector, view: &View) -> Option<ResyncCause> {
        let (log, identity) = (&self.state.log, &self.state.identity);
        let Some(found) = marker.filter(|marker| identity.can_replay_from(marker)) else {
            let is_foreign = marker.is_some_and(|marker| self.state.is_of_another_cluster(marker, view));
            return Some(if is_foreign { ResyncCause::ForeignMarker } else { ResyncCause::DataLost });
        };
        // Only the lost records may have said which keys are wrong. The files of a checkpoint have them.
        let hides_wrong_keys = self.is_interrupted() && self.reload != Reload::Done;
        if !log.logged().includes(before) || hides_wrong_keys && found.author.is_some_and(|one| one.has_wrong_keys) {
            Some(self.unlogged_writes())
        } else if identity.has_forgotten_rebuild(found) || self.reload == Reload::Done && !found.is_whole {
            // After a power failure, the files can still say that the datastore is whole.
            Some(ResyncCause::UnfinishedRebuild)
        } else if !before.includes(log.floor()) && !log.archive.reaches(before) {
            Some(ResyncCause::OldSnapshot)
        } else {
            found.author.is_some_and(|author| author.is_open).then_some(ResyncCause::BrokenBatch)
        }
    }

    /// Files that are synced have every acknowledged decision, so the further writes of a datastore are not worth keeping.
    fn unlogged_writes(&self) -> ResyncCause {
        if self.is_interrupted() { ResyncCause::LostTail } else { ResyncCause::UnloggedWrites }
    }

    /// Sets the position from the marker. `last_keys` are those of `last_batch`.
    fn locate(&mut self, marker: Option<&Marker>, last_keys: Option<&BTreeSet<Bytes>>, cx: &mut Context) {
        let nothing = Marker::default();
        let Marker { applied, executed, .. } = marker.unwrap_or(&nothing);
        let (stream, checked) = (self.state.stream.origin(), self.state.applied.clone());
        let mut before = applied.clone();
        let is_unlogged = applied.get(stream) == self.state.log.logged().get(stream) + 1;
        if is_unlogged {
            before.set(stream, applied.get(stream) - 1);
        }
        let trouble = self.diagnose(marker, &before, cx);
        if trouble.is_some() && self.reload == Reload::Done {
            self.forget_checkpoint();
        }
        self.recover(trouble, cx);
        if trouble == Some(ResyncCause::UnloggedWrites) {
            self.renew_incarnation(cx);
        }
        if self.wants_reload() {
            return;
        }
        if Rule::Marker.holds() || !self.state.phase.is_whole() {
            self.state.applied = before.clone();
        }
        self.state.applied.meet(self.state.log.logged());
        self.rewind_if_behind(cx);
        if self.state.rewind.is_none() {
            self.state.applied.join(self.state.log.floor());
        }
        self.markers.on_located(&self.state.applied);
        let is_logged = |last: &Executed| {
            let entry = self.state.entry(last.stream, last.number);
            // `check_last_batch` looks at a decision that only the files have.
            let passed = self.state.applied.get(last.stream).max(self.state.log.floor().get(last.stream));
            last.number <= passed || entry.is_some_and(|entry| last.includes(entry))
        };
        let mut earlier =
            executed.iter().flat_map(|last| (0..=last.number).rev().map(|number| Executed { number, ..*last }));
        let logged = earlier.find(is_logged);
        self.state.speculation.on_located(logged);
        // A checkpoint has no open decision, and its replies were read.
        if self.reload == Reload::Done {
            return;
        }
        // The datastore names only the keys of its last decision, and the log may have lost the others.
        if executed
            .zip(logged)
            .is_some_and(|(last, logged)| self.may_have_lost(&last) && last.number > logged.number + 1)
        {
            self.require_full_resync(self.unlogged_writes(), cx);
        }
        if !self.state.phase.is_whole() || self.wants_reload() {
            return;
        }
        let unchecked = self.state.log.beyond(&checked).filter(|entry| entry.is_within(&before));
        self.repair.on_lost_replies(&self.state, unchecked.cloned().collect(), cx);
        if is_unlogged {
            let (number, micros, shard) = (applied.get(stream), cx.next_stamp(), cx.tokens.id());
            // The entry follows all own ones, which the datastore has.
            let entry =
                Entry { origin: stream, number, micros, shard, seen: before, decision: None, effects: Bytes::new() };
            self.state.stream.on_recovered(number);
            self.state.append_own(entry, cx);
            self.mark_last_batch(Cause::Unlogged, last_keys, cx);
        }
        if logged == *executed {
            return;
        }
        match (executed, last_keys) {
            // A copy could only come from another datacenter, and this one would decide nothing while that is away.
            (Some(last), Some(keys)) if self.state.election.has_decided_alone(last, cx) && Rule::LostReply.holds() => {
                cx.calls.on_void_kept(None, cx.now);
                self.repair.publish_now(&keys.iter().cloned().collect::<Vec<_>>(), cx);
            }
            _ => self.mark_last_batch(Cause::WrongValue, last_keys, cx),
        }
    }

    /// Does for entries that a rewind has read what `locate` does for those in memory.
    pub fn check_last_batch(&mut self, entries: &[Arc<Entry>], cx: &mut Context) {
        let Survey { marker: Some(marker), checked, keys, .. } = self.state.phase.survey() else { return };
        if *keys > 0 && repeats_flush(entries.iter(), marker, checked) {
            report_repeated_flush(cx);
        }
        let unchecked = entries.iter().filter(|entry| entry.is_within(&marker.applied) && !entry.is_within(checked));
        self.repair.on_lost_replies(&self.state, unchecked.cloned().collect(), cx);
        let Some(last) = self.state.speculation.executed() else { return };
        let uncommitted = self.state.applied.get(last.stream) + 1..=last.number;
        let replaces =
            |one: &&Arc<Entry>| one.origin == last.stream && uncommitted.contains(&one.number) && !last.includes(one);
        let Some(first) = entries.iter().find(replaces) else { return };
        self.state.speculation.on_located(Some(Executed { number: first.number - 1, ..last }));
        if self.may_have_lost(&last) && last.number > first.number {
            return self.require_full_resync(self.unlogged_writes(), cx);
        }
        self.mark_last_batch(Cause::WrongValue, self.state.phase.survey().last_keys.clone().as_ref(), cx);
    }

    /// The datastore has executed a batch whose effects are in no log.
    fn mark_last_batch(&mut self, cause: Cause, keys: Option<&BTreeSet<Bytes>>, cx: &mut Context) {
        match keys {
            _ if !Rule::LostReply.holds() => {}
            Some(keys) => keys.iter().for_each(|key| self.repair.queue.suspect(key, cause, cx)),
            None => self.require_full_resync(ResyncCause::UnloggedFlush, cx),
        }
    }
}

/// Returns true if a datastore that once had the entries of `had` has gone back to before a flush among these entries.
fn repeats_flush<'a>(entries: impl Iterator<Item = &'a Arc<Entry>>, marker: &Marker, had: &Vector) -> bool {
    let reached = marker.reached();
    let repeated = entries.filter(|entry| entry.is_within(had) && !entry.is_within(&reached));
    repeated.flat_map(|entry| entry.effects()).any(|effect| effect.head.kind == Kind::Flush)
}

/// A file that an operator has put back looks like the last save before a crash, so its keys must not return by themselves.
pub(super) fn report_repeated_flush(cx: &mut Context) {
    tracing::warn!(
        "the datastore has started with keys that the cluster had flushed or deleted, so they are deleted again; to get them \
         back, copy its RDB file before the next save, and run `dynomite restore --missing` with that copy"
    );
    cx.counts.flushes_repeated += 1;
}

/// Returns the keys of the last batch that made an entry, from what the datastore keeps of it.
/// `None`: it had a flush, another client has flushed that record, or `FirstReads` has left it out.
fn last_batch(written: &[u8], recorded: &Value<'_>) -> Option<BTreeSet<Bytes>> {
    let (scripts, written) = written.split_first()?;
    let (scripts, mut effects) = (scripts.checked_sub(b'1').and_then(Database::new), Vec::new());
    let recorded = if scripts.is_some() { Some(recorded).filter(|all| **all != Value::Null)?.list() } else { &[] };
    let unknown = recorder::write_effects(recorded, scripts.unwrap_or_default(), None, &mut effects).unknown;
    let effects = effects.into();
    let of_scripts = Effects::of(&effects).filter(|effect| effect.head.kind != Kind::Message);
    let declared = written_keys(written).map(|key| key.map(Bytes::copy_from_slice));
    let unknown = unknown.into_iter().map(|name| Some(name.into()));
    declared.chain(unknown).chain(of_scripts.map(|effect| effect.has_key().then_some(effect.key))).collect()
}
