//! Repairs dirty keys. A replica logs an image of a key that differs, and asks another replica for a key that it lacks.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;
use dynomite_protocol::resp::encode;

use super::Replica;
use super::apply::Copy;
use super::flight::Flight;
use super::observe::push_dump;
use super::steps::Step;
use crate::batch::{Batch, Frames};
use crate::context::Context;
use crate::dirty::{ANSWER_TIMEOUT, DirtyKey};
use crate::effect::{Effect, FUNCTIONS, Head, Kind, Value, integer, move_into};
use crate::message::{Content, Fitness, Image, Message, Trouble};
use crate::peers::HEARD_FOR;
use crate::position::{NodeId, Vector};
use crate::scan::{START, STEP, Scan};
use crate::view::View;

/// A replica logs an image this long after its key has become dirty, and a turn later for each replica before it. Usually only one does.
const IMAGE_DELAY: Duration = Duration::from_millis(150);
const IMAGE_TURN: Duration = Duration::from_millis(120);
/// The dirty keys are searched for due images so often.
const IMAGE_PERIOD: Duration = Duration::from_millis(20);
/// The number of keys in one batch adapts, so that their values have about this size.
const BYTES_WANTED: usize = 2 << 20;
const KEYS_MAX: usize = 500;
/// The source of a comparison is binding for longer than the comparison waits. After that it keeps its hint, and tries again.
const SOURCE_TIME: Duration = Duration::from_secs(4);
/// The dump of a large key may take so long.
const DUMP_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Default)]
pub struct Copying {
    /// The `Want` and `Scan` messages of other replicas.
    questions: VecDeque<(NodeId, Message, Moment)>,
    /// The `Want` that is not answered yet: its id and receiver, and when it was sent.
    asked: Option<(u64, NodeId, Moment)>,
    /// The `Want` that has given way to it, because its receiver was unable. Its answer still counts.
    overtaken: Option<u64>,
    /// Its answer waits until the datastore has the entries that the images contain.
    answer: Option<(Vec<Image>, Vector, Moment)>,
    /// The time that is added to `ANSWER_TIMEOUT`, because answers have come too late.
    grace: Duration,
    /// A `Want` has timed out since the last answer and the last withdrawal.
    has_timed_out: bool,
    /// The last replica that has answered, and when. Its next report may still be on its way.
    answered: Option<(NodeId, Moment)>,
    asks_at: Moment,
    turn: usize,
    keys: usize,
    images_at: Moment,
    forgets_at: Moment,
    refusal: Vec<u8>,
    refuses_until: Moment,
}

/// The commands of a batch that read for another purpose than a call.
#[derive(Clone)]
pub enum Reading {
    Images { to: NodeId, id: u64, keys: Vec<Bytes> },
    Keys { to: NodeId, id: u64, scan: Scan },
    OwnKeys(Scan),
    DoomedKeys(Scan),
    Listing(Scan),
    Touched(BTreeSet<Bytes>),
    Policy,
    Libraries,
    Ignored,
}

impl Copying {
    pub fn serve(&mut self, from: NodeId, question: Message, now: Moment) {
        let is_replaced = |other: &Message| std::mem::discriminant(other) == std::mem::discriminant(&question);
        self.questions.retain(|(asker, other, _)| *asker != from || !is_replaced(other));
        self.questions.push_back((from, question, now));
    }

    pub fn forget_question(&mut self, to: NodeId) {
        self.has_timed_out &= self.asked.take_if(|(_, asked, _)| *asked == to).is_none();
    }

    pub fn pending(&self) -> impl Iterator<Item = &Vector> {
        self.answer.iter().map(|(_, taken, _)| taken)
    }

    fn keys_max(&self) -> usize {
        self.keys.max(8)
    }

    fn adapt(&mut self, keys: usize, bytes: usize) {
        self.keys = (BYTES_WANTED * keys / bytes.max(1)).min(2 * self.keys_max()).clamp(1, KEYS_MAX);
    }

    /// The datastore has refused a value. Another replica may have it in another format.
    pub fn on_refused(&mut self, now: Moment) {
        // Further refusals within the pause must not prolong it.
        if self.refuses_until <= now {
            self.refuses_until = now + ANSWER_TIMEOUT;
            (self.asks_at, self.turn) = (now + ANSWER_TIMEOUT, self.turn + 1);
        }
    }

    pub fn report_refusal(&mut self, key: &[u8], error: &[u8]) {
        // The error of an unknown command ends with its arguments.
        let kind = error.split(|byte| *byte == b',').next().unwrap_or_default();
        if self.refusal != kind {
            let (key, why) = (key[..key.len().min(200)].escape_ascii(), kind[1..].trim_ascii_end().escape_ascii());
            tracing::warn!("the datastore refuses the copy or a write of a key, first of \"{key}\": {why}");
            self.refusal = kind.to_vec();
        }
    }
}

impl Replica {
    /// A comparison has found that another replica has the right value of this key.
    pub fn copy_from(&mut self, source: NodeId, key: &[u8], cx: &mut Context) {
        self.mark_dirty(key, Trouble::Lacks, cx);
        self.dirty.set_source(key, source, cx.now + SOURCE_TIME);
    }

    pub fn wants(&self, key: &[u8]) -> bool {
        self.dirty.is_wanted(key)
    }

    pub fn wants_keys(&self) -> bool {
        self.dirty.wants_any()
    }

    /// Asks one replica at a time for the keys that this one lacks.
    pub(super) fn ask_for_keys(&mut self, cx: &mut Context) {
        let copying = &mut self.copying;
        if !self.dirty.wants_any() {
            (copying.grace, copying.turn) = Default::default();
        }
        if !self.dirty.wants_any() || cx.now < copying.asks_at || !self.phase.follows_log() {
            return;
        }
        let is_pending = |(_, to, at): &(u64, NodeId, Moment)| {
            // A source that dumps a large key reports that it is unable. A rebuild has time, and spares the next source.
            let may_dump = !self.phase.is_whole() && cx.peers.fitness(*to, cx.now) == Fitness::Unable;
            let limit = if may_dump { DUMP_TIMEOUT } else { ANSWER_TIMEOUT + copying.grace };
            let is_source = cx.peers.report(*to, cx.now).is_some_and(|report| report.content == Content::Whole);
            cx.now.since(*at) < limit && is_source
        };
        if copying.asked.take_if(|asked| !is_pending(asked)).is_some() {
            (copying.turn, copying.has_timed_out) = (copying.turn + 1, true);
        }
        copying.answer.take_if(|(_, _, at)| cx.now.since(*at) >= ANSWER_TIMEOUT);
        // Clients may wait for the keys of a whole replica.
        let gives_way = |to: NodeId| self.phase.is_whole() && cx.peers.fitness(to, cx.now) == Fitness::Unable;
        if copying.asked.is_some_and(|(_, to, _)| !gives_way(to))
            || copying.answer.is_some()
            || self.session.flight().is_some_and(|flight| flight.has_copies)
        {
            return;
        }
        // The dump of a large key holds up its datastore, and at the leader that would stall the clients of all nodes.
        let (mut sources, leader): (Vec<_>, _) = (cx.sources().collect(), self.election.leader(cx));
        // A new leader's first proposal precedes its next report.
        sources.sort_by_key(|(member, report)| {
            (member.datacenter != cx.members.datacenter, report.is_leader || leader == Some(member.id))
        });
        let mut sources: Vec<NodeId> = sources.into_iter().map(|(member, _)| member.id).collect();
        let turn = copying.turn % sources.len().max(1);
        sources.rotate_left(turn);
        // A replica whose datastore is down would not answer.
        let has_answered = |id| copying.answered.is_some_and(|(last, at)| last == id && cx.now.since(at) < HEARD_FOR);
        let mut sources: Vec<(bool, NodeId)> = sources
            .into_iter()
            .map(|id| (cx.peers.fitness(id, cx.now) == Fitness::Unable && !has_answered(id), id))
            .collect();
        sources.sort_by_key(|(is_unable, _)| *is_unable);
        sources.retain(|(is_unable, id)| copying.asked.is_none_or(|(_, to, _)| !is_unable && to != *id));
        copying.asks_at = cx.now + IMAGE_PERIOD;
        let rate = (cx.settings.keys_per_second / cx.copiers.max(1)).max(1);
        let count = copying.keys_max().min(rate as usize);
        for (_, source) in sources {
            let wanted = self.dirty.iter().filter(|(_, dirty)| dirty.may_ask(source, cx.now));
            let keys: Vec<Bytes> = wanted.map(|(key, _)| key.clone()).take(count).collect();
            if !keys.is_empty() {
                let id = cx.random.u64(..);
                copying.overtaken = copying.asked.replace((id, source, cx.now)).map(|(id, ..)| id);
                copying.asks_at = cx.now + Duration::from_secs(1) * keys.len() as u32 / rate;
                return cx.send(source, Message::Want { id, keys, after: self.applied.clone() });
            }
        }
    }

    pub(super) fn on_images(&mut self, from: NodeId, id: u64, mut images: Vec<Image>, taken: Vector, cx: &mut Context) {
        if self.copying.overtaken != Some(id) && self.copying.asked.is_none_or(|(asked, ..)| asked != id) {
            // The answer to a withdrawn question does not show that its sender is slow.
            if self.copying.has_timed_out {
                self.copying.grace = (2 * self.copying.grace + ANSWER_TIMEOUT).min(DUMP_TIMEOUT);
            }
            return;
        }
        (self.copying.asked, self.copying.overtaken) = (None, None);
        (self.copying.has_timed_out, self.copying.answered) = (false, Some((from, cx.now)));
        self.copying.adapt(images.len(), images.iter().flat_map(|image| &image.dump).map(Bytes::len).sum());
        images.retain(|image| {
            let own = self.dirty.trouble(&image.key);
            // A value that has got an extension in time is better than one that has expired before it. So is any value that ends
            // by itself, if this replica has none.
            let is_in_time = image.extended_to == 0 && self.dirty.extended_to(&image.key) != 0;
            let is_only = image.deadline.is_some() && self.dirty.get(&image.key).is_some_and(DirtyKey::is_absent);
            let has_survived = image.dump.is_some() && (is_in_time || is_only);
            // The sender may have evicted a key that has got such an extension, and a third replica may have kept it.
            let is_extended = own == Some(Trouble::Lacks) && cx.wall_micros / 1000 < self.dirty.extended_to(&image.key);
            let may_be_evicted = image.dump.is_none() && is_extended && self.eviction.may_have_evicted();
            let is_better = image.trouble < own && !may_be_evicted
                || has_survived && [image.trouble, own] == [Some(Trouble::Lacks); 2];
            if !is_better && self.dirty.on_no_better_value(&image.key, from, image.trouble) {
                // The answers stay until every key has had its turn.
                self.copying.forgets_at = cx.now + ANSWER_TIMEOUT;
            }
            is_better
        });
        self.copying.answer = Some((images, taken, cx.now)).filter(|(images, ..)| !images.is_empty());
    }

    pub(super) fn plan_copies(&mut self, flight: &mut Flight, cx: &mut Context) {
        let Some((images, taken, _)) = self.copying.answer.take_if(|(_, taken, _)| flight.applied.includes(taken))
        else {
            return;
        };
        // Otherwise effects that the images lack were dropped, and the keys are asked for again.
        if !taken.includes(self.store.floor()) {
            return;
        }
        let (mut copies, mut has_survivors) = (Vec::new(), false);
        for Image { key, dump, deadline, trouble, extended_to } in images {
            match self.dirty.get(&key).filter(|dirty| dirty.is_wanted()) {
                // The node has got another shard since it asked.
                Some(_) if !cx.holds(&key) => self.dirty.clear(&key, &mut cx.out.records),
                // The key was not evicted: it does not exist.
                Some(dirty) if dump.is_none() && dirty.may_be_evicted() => {
                    self.dirty.clear(&key, &mut cx.out.records);
                }
                Some(dirty) if self.identity.may_have_newer(&key) && !dirty.is_examined() => {
                    push_image(&key, &mut flight.batch, cx);
                    flight.steps.push(Step::Compared(Image { key, dump, deadline, trouble, extended_to }));
                    has_survivors = true;
                }
                // This datastore may be the only one that got the extension in time.
                Some(dirty) if dirty.trouble() == Trouble::Tainted && !dirty.is_examined() && extended_to != 0 => {
                    let bare = flight.batch.select_for(&key);
                    flight.batch.push_words(&[b"PEXPIRETIME", bare]);
                    flight.steps.push(Step::Survivor { key, extended_to });
                    has_survivors = true;
                }
                // The key was there before the log, and the other replica does not have it.
                Some(dirty)
                    if self.identity.has_own_keys()
                        && dump.is_none()
                        && self.checks_own_keys()
                        && !dirty.is_recorded() =>
                {
                    self.dirty.clear(&key, &mut cx.out.records);
                    self.mark_dirty(&key, Trouble::Differs, cx);
                }
                Some(_) => copies.push(Copy {
                    restore: Effect::restoring(&key, dump.as_deref()),
                    deadline,
                    trouble,
                    extended_to,
                }),
                None => {}
            }
        }
        cx.counts.keys_copied += copies.len() as u64;
        flight.has_copies = !copies.is_empty() || has_survivors;
        self.plan_restores(copies, &taken, None, flight, cx);
    }

    /// Keeps the datastore's value of a key that an unlogged write may have changed, if it differs from the source's.
    pub(super) fn on_compared(&mut self, theirs: &Image, own: Option<Dump<'_>>, cx: &mut Context) {
        // A key that is missing here may only have expired too early, or have been evicted.
        let may_be_lost = theirs.dump.is_some() && (theirs.deadline.is_some() || self.eviction.may_have_evicted());
        match own.filter(|(dump, _)| dump.is_some() || !may_be_lost) {
            Some(own) => {
                self.dirty.clear(&theirs.key, &mut cx.out.records);
                if own != (theirs.dump.as_deref(), theirs.deadline) {
                    self.mark_dirty(&theirs.key, Trouble::Differs, cx);
                }
            }
            None => self.dirty.set_examined(&theirs.key),
        }
    }

    /// If no replica has a better value for a key, this one's value is as good as any.
    pub(super) fn settle_unanswerable(&mut self, cx: &mut Context) {
        if !self.dirty.wants_any() || !self.phase.is_whole() {
            return;
        }
        let keys = self.dirty.without_better_value(self.streams.is_catching_up(), cx);
        self.report_expired(&keys, cx);
        for key in keys {
            if self.dirty.trouble(&key) == Some(Trouble::Tainted) {
                cx.calls.on_void_kept(cx.now);
            }
            self.dirty.clear(&key, &mut cx.out.records);
            self.mark_dirty(&key, Trouble::Differs, cx);
            self.dirty.set_agreed(&key);
        }
    }

    /// A replica that had no better value may have got one since.
    pub(super) fn forget_answers(&mut self, view: &View) {
        let expects_answer = self.copying.asked.is_some() && !self.copying.has_timed_out;
        if self.wants_keys() && self.copying.forgets_at <= view.now && !expects_answer {
            self.copying.forgets_at = view.now + ANSWER_TIMEOUT;
            self.dirty.forget_answers();
        }
    }

    /// Returns the position of the first question that the datastore can answer behind these entries.
    fn next_question(&self, applied: &Vector) -> Option<usize> {
        let reached = (!self.copying.questions.is_empty() && self.phase.is_whole()).then(|| self.reached(applied))?;
        self.copying.questions.iter().position(|(_, question, _)| match question {
            Message::Want { after, .. } => reached.includes(after) && !self.audit.doubts_absence(),
            // A datastore that has restarted lacks keys of the entries that this replica has reported.
            _ => reached.includes(self.streams.known()),
        })
    }

    /// Returns true if a batch is about to read values for other replicas. `may_write`: it can make an entry of images.
    pub(super) fn gives_keys(&self, flight: &Flight, may_write: bool, view: &View) -> bool {
        self.next_question(&flight.applied).is_some() || may_write && self.due_images(view).next().is_some()
    }

    pub(super) fn plan_readings(&mut self, flight: &mut Flight, cx: &mut Context) {
        self.copying.questions.retain(|(.., at)| cx.now.since(*at) < ANSWER_TIMEOUT);
        while let Some(at) = self.next_question(&flight.applied) {
            match self.copying.questions.remove(at) {
                Some((to, Message::Want { id, keys, .. }, _)) => {
                    self.eviction.without_touching(flight, |flight| {
                        keys.iter().for_each(|key| push_image(key, &mut flight.batch, cx));
                        flight.readings.push(Reading::Images { to, id, keys });
                    });
                }
                Some((to, Message::Scan { id, cursor }, _)) => {
                    let scan = Scan::push(&cursor, STEP, cx.settings.databases, &mut flight.batch);
                    flight.readings.push(Reading::Keys { to, id, scan });
                }
                _ => {}
            }
        }
        if let Some(cursor) = self.own_cursor().filter(|_| cx.may_scan) {
            flight.readings.push(Reading::OwnKeys(Scan::push(cursor, STEP, cx.settings.databases, &mut flight.batch)));
        }
    }

    pub(super) fn complete_reading(
        &mut self,
        reading: Reading,
        flight: &Flight,
        replies: &mut Frames<'_>,
        cx: &mut Context,
    ) {
        match reading {
            Reading::Images { to, id, keys } => {
                let image = |key: Bytes| {
                    let (value, trouble) = (read_dump(&key, replies), self.dirty.trouble(&key));
                    // The key belongs to another shard of this node.
                    let value = if cx.holds(&key) { value } else { Some((None, None)) };
                    let may_be_expired = cx.defers_to_clock() || cx.clocks.was_ahead(cx.wall_micros);
                    let is_right = value.is_some_and(|(dump, _)| dump.is_some() || !may_be_expired);
                    let trouble = if is_right { trouble } else { Some(Trouble::Tainted) };
                    let (dump, deadline) = value.filter(|_| trouble != Some(Trouble::Tainted)).unwrap_or_default();
                    let extended_to = self.dirty.extended_to(&key);
                    Image { key, dump: dump.map(Bytes::copy_from_slice), deadline, trouble, extended_to }
                };
                let images: Vec<Image> = keys.into_iter().map(image).collect();
                if self.audit.doubts_absence() {
                    let (keys, after) = (images.into_iter().map(|image| image.key).collect(), Vector::default());
                    self.copying.questions.push_front((to, Message::Want { id, keys, after }, cx.now));
                } else if self.phase.is_whole() && !flight.is_overtaken {
                    let taken = self.reached(&flight.applied);
                    self.send_when_committed(to, Message::Images { id, images, taken }, cx.now + ANSWER_TIMEOUT, cx);
                }
            }
            Reading::Keys { to, id, scan } => {
                let Some((cursor, mut keys)) = scan.read(replies) else { return };
                keys.retain(|key| cx.holds(key));
                // The datastore may lack these keys, although they exist.
                if cursor == START {
                    let wanted = self.dirty.iter().filter(|(_, dirty)| dirty.is_wanted());
                    keys.extend(wanted.map(|(key, _)| key.clone()));
                }
                cx.send(to, Message::Keys { id, keys, cursor, session: self.session.id() });
            }
            Reading::OwnKeys(scan) => {
                if let Some((cursor, keys)) = scan.read(replies) {
                    self.on_own_keys(&keys, cursor, cx);
                }
            }
            Reading::DoomedKeys(scan) => {
                if let Some((cursor, keys)) = scan.read(replies) {
                    self.on_doomed_keys(keys, cursor, cx);
                }
            }
            Reading::Listing(scan) => self.listing.set(scan.read(replies).map(|(_, keys)| keys), cx),
            Reading::Touched(keys) => self.on_touched(keys, replies, cx),
            Reading::Policy => self.eviction.read_policy(replies.take_one()),
            Reading::Libraries => self.libraries.on_list(replies.take_one(), &cx.recorder),
            Reading::Ignored => _ = replies.next(),
        }
    }

    /// The previous leader cannot tell whether its datastore has void writes of these keys.
    pub(super) fn on_suspects(&mut self, keys: &[Bytes], cx: &mut Context) {
        for key in keys {
            self.mark_dirty(key, Trouble::Differs, cx);
            self.dirty.set_urgent(key);
        }
        self.copying.images_at = cx.now;
    }

    /// Returns the keys whose images this replica is to log now.
    fn due_images<'a>(&'a self, view: &'a View) -> impl Iterator<Item = &'a Bytes> {
        let is_due = self.dirty.count(Trouble::Differs) > 0 && self.copying.images_at <= view.now;
        let delay = if is_due { IMAGE_DELAY + IMAGE_TURN * view.rank() } else { Duration::ZERO };
        let due = self.dirty.iter().take_while(move |_| is_due).filter(move |(_, dirty)| {
            dirty.trouble() == Trouble::Differs && (dirty.is_urgent() || view.now.since(dirty.since()) >= delay)
        });
        due.map(|(key, _)| key)
    }

    /// Returns true if the batch makes an entry of images.
    pub(super) fn plan_images(&mut self, flight: &mut Flight, cx: &mut Context) -> bool {
        if self.dirty.count(Trouble::Differs) == 0 || cx.now < self.copying.images_at {
            return false;
        }
        let due: Vec<Bytes> = self.due_images(cx).take(self.copying.keys_max()).cloned().collect();
        self.copying.images_at = cx.now + IMAGE_PERIOD;
        // An image that contains an open decision shares its fate, so it is a decision itself.
        let is_decision = self.reached(&flight.applied) != flight.applied;
        let has_backlog = self.streams.is_fetching() || self.store.next(&flight.applied).is_some();
        let must_wait = has_backlog || self.is_full(cx) || flight.has_copies || self.audit.doubts_absence();
        if due.is_empty() || must_wait || is_decision && !self.may_decide(flight) {
            return false;
        }
        flight.imaged = due;
        for key in &flight.imaged {
            push_image(key, &mut flight.batch, cx);
            encode::bulk(key, &mut flight.written);
        }
        (flight.has_writes, flight.term) = (true, self.election.led_term().filter(|_| is_decision));
        true
    }

    pub(super) fn complete_images(
        &mut self,
        flight: &Flight,
        replies: &mut Frames<'_>,
        effects: &mut Vec<u8>,
        cx: &mut Context,
    ) {
        for key in &flight.imaged {
            let value = read_dump(key, replies).filter(|_| self.dirty.trouble(key) == Some(Trouble::Differs));
            let Some((dump, deadline)) = value.filter(|_| !self.audit.doubts_absence()) else { continue };
            // The image of an evicted key would delete it everywhere.
            let is_unchecked = self.dirty.get(key).is_some_and(|dirty| !dirty.is_agreed() && !dirty.is_urgent());
            if dump.is_none() && is_unchecked && self.eviction.may_have_evicted() {
                self.mark_dirty(key, Trouble::Lacks, cx);
                continue;
            }
            let (restore, start) = (Effect::restoring(key, dump), effects.len());
            Head { kind: Kind::Image, deadline, ..restore.head }.write(&restore.command, effects);
            move_into(restore.database, effects, start);
            cx.counts.images_logged += 1;
            // Further urgent images precede the calls, too.
            if self.dirty.get(key).is_some_and(|dirty| dirty.is_urgent()) {
                self.copying.images_at = cx.now;
            }
            self.dirty.clear(key, &mut cx.out.records);
        }
        if !flight.imaged.is_empty() {
            self.copying.adapt(flight.imaged.len(), effects.len());
        }
    }
}

/// Adds the two commands that read the deadline and the value of a key, or of the functions.
fn push_image(key: &[u8], batch: &mut Batch, view: &View) {
    if key == FUNCTIONS {
        batch.push_words(&[b"PEXPIRETIME", key]);
        batch.push_words(&[b"FUNCTION", b"DUMP"]);
    } else {
        // The datastore may lack a database that this node does not serve.
        push_dump(if view.holds(key) { batch.select_for(key) } else { key }, batch);
    }
}

/// The value of a key, and its deadline.
pub type Dump<'a> = (Option<&'a [u8]>, Option<u64>);

fn read_dump<'a>(key: &[u8], replies: &mut Frames<'a>) -> Option<Dump<'a>> {
    dump_of(key, replies.take_one(), replies.take_one())
}

/// Reads the replies to `push_image`. `None`: the datastore has refused one.
pub fn dump_of<'a>(key: &[u8], deadline: &[u8], dump: &'a [u8]) -> Option<Dump<'a>> {
    let (deadline, dump) = (integer(deadline), Value::of(dump));
    let deadline = u64::try_from(deadline?).ok().filter(|_| key != FUNCTIONS);
    (!matches!(dump, Value::Line(_))).then(|| (dump.text(), deadline))
}
