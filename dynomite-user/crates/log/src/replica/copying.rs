//! Ends doubts. A replica logs an image of a key that differs, and asks another replica for a key that it lacks.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;
use dynomite_protocol::resp::encode;

use super::Replica;
use super::apply::{Copy, Step};
use super::batches::Flight;
use super::observe::push_dump;
use crate::batch::{Batch, Frames};
use crate::context::Context;
use crate::doubts::Trouble;
use crate::effect::{Effect, FUNCTIONS, Head, Kind, Value, integer, move_into};
use crate::message::{Content, Fitness, Image, Message};
use crate::position::{NodeId, Vector};
use crate::scan::{START, STEP, Scan};

/// A replica logs an image this long after its doubt, and a turn later for each replica before it. Usually only one does.
const IMAGE_DELAY: Duration = Duration::from_millis(150);
const IMAGE_TURN: Duration = Duration::from_millis(120);
/// The doubts are searched for due images so often.
const IMAGE_PERIOD: Duration = Duration::from_millis(20);
/// The number of keys in one batch adapts, so that their values have about this size.
const BYTES_WANTED: usize = 2 << 20;
const KEYS_MAX: usize = 500;
const GIVE_WAY: Duration = Duration::from_secs(1);
/// A question to another replica is given up after this time.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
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
    /// Its answer waits until the datastore has the entries that the images contain.
    answer: Option<(Vec<Image>, Vector, Moment)>,
    /// The time that is added to `ANSWER_TIMEOUT`, because answers have come too late.
    grace: Duration,
    /// A `Want` has timed out since the last answer and the last withdrawal.
    has_timed_out: bool,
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
        self.raise(key, Trouble::Lacks, cx);
        self.doubts.set_source(key, source, cx.now + SOURCE_TIME);
    }

    pub fn wants(&self, key: &[u8]) -> bool {
        self.doubts.is_wanted(key)
    }

    pub fn wants_keys(&self) -> bool {
        self.doubts.wanted() > 0
    }

    /// Asks one replica at a time for the keys that this one lacks.
    pub(super) fn ask_for_keys(&mut self, cx: &mut Context) {
        let copying = &mut self.copying;
        if self.doubts.wanted() == 0 {
            (copying.grace, copying.turn) = Default::default();
        }
        if self.doubts.wanted() == 0 || cx.now < copying.asks_at || !self.is_whole && !self.rebuild.has_source() {
            return;
        }
        let is_pending = |(_, to, at): &(u64, NodeId, Moment)| {
            // A source that dumps a large key reports that it is unable. A rebuild has time, and spares the next source.
            let may_dump = !self.is_whole && cx.peers.fitness(*to, cx.now) == Fitness::Unable;
            let limit = if may_dump { DUMP_TIMEOUT } else { ANSWER_TIMEOUT + copying.grace };
            let is_source = cx.peers.report(*to, cx.now).is_some_and(|report| report.content == Content::Whole);
            cx.now.since(*at) < limit && is_source
        };
        if copying.asked.take_if(|asked| !is_pending(asked)).is_some() {
            (copying.turn, copying.has_timed_out) = (copying.turn + 1, true);
        }
        copying.answer.take_if(|(_, _, at)| cx.now.since(*at) >= ANSWER_TIMEOUT);
        if copying.asked.is_some()
            || copying.answer.is_some()
            || matches!(&self.connection, super::Connection::Busy(flight) if flight.has_copies)
        {
            return;
        }
        let sources = cx.reachable().filter(|(_, report)| report.content == Content::Whole);
        // The dump of a large key holds up its datastore, and at the leader that would stall the clients of all nodes.
        let (mut sources, leader): (Vec<_>, _) = (sources.collect(), self.election.leader(cx));
        // A new leader's first proposal precedes its next report.
        sources.sort_by_key(|(member, report)| {
            (member.datacenter != cx.members.datacenter, report.is_leader || leader == Some(member.id))
        });
        let mut sources: Vec<NodeId> = sources.into_iter().map(|(member, _)| member.id).collect();
        let turn = copying.turn % sources.len().max(1);
        sources.rotate_left(turn);
        // A replica whose datastore is down would not answer.
        sources.sort_by_key(|id| cx.peers.fitness(*id, cx.now) == Fitness::Unable);
        copying.asks_at = cx.now + IMAGE_PERIOD;
        let rate = (cx.settings.keys_per_second / cx.copiers.max(1)).max(1);
        let count = copying.keys_max().min(rate as usize);
        for source in sources {
            let wanted = self
                .doubts
                .iter()
                .filter(|(_, doubt)| doubt.trouble != Trouble::Differs && doubt.may_ask(source, cx.now));
            let keys: Vec<Bytes> = wanted.map(|(key, _)| key.clone()).take(count).collect();
            if !keys.is_empty() {
                let id = cx.random.u64(..);
                copying.asked = Some((id, source, cx.now));
                copying.asks_at = cx.now + Duration::from_secs(1) * keys.len() as u32 / rate;
                return cx.send(source, Message::Want { id, keys, after: self.applied.clone() });
            }
        }
    }

    pub(super) fn on_images(&mut self, from: NodeId, id: u64, mut images: Vec<Image>, taken: Vector, cx: &mut Context) {
        if self.copying.asked.take_if(|(asked, ..)| *asked == id).is_none() {
            // The answer to a withdrawn question does not show that its sender is slow.
            if self.copying.has_timed_out {
                self.copying.grace = (2 * self.copying.grace + ANSWER_TIMEOUT).min(DUMP_TIMEOUT);
            }
            return;
        }
        self.copying.has_timed_out = false;
        self.copying.adapt(images.len(), images.iter().flat_map(|image| &image.dump).map(Bytes::len).sum());
        images.retain(|image| {
            let is_better = image.trouble < self.doubts.trouble(&image.key);
            if !is_better && self.doubts.note_lacking(&image.key, from, image.trouble) {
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
            match self.doubts.get(&key).filter(|doubt| doubt.trouble != Trouble::Differs) {
                // The node has got another shard since it asked.
                Some(_) if !cx.holds(&key) => self.settle(&key, cx),
                // The key was not evicted: it does not exist.
                Some(doubt)
                    if dump.is_none() && doubt.trouble == Trouble::Lacks && self.eviction.missing.contains(&key) =>
                {
                    self.settle(&key, cx);
                }
                // This datastore may be the only one that got the extension in time.
                Some(doubt) if doubt.trouble == Trouble::Tainted && !doubt.is_examined && extended_to != 0 => {
                    let bare = flight.batch.select_for(&key);
                    flight.batch.push_words(&[b"PEXPIRETIME", bare]);
                    flight.steps.push(Step::Survivor { key, extended_to });
                    has_survivors = true;
                }
                // The key was there before the log, and the other replica does not have it.
                Some(doubt)
                    if self.has_own_keys && dump.is_none() && self.rebuild.checks_own_keys() && !doubt.is_recorded =>
                {
                    self.settle(&key, cx);
                    self.raise(&key, Trouble::Differs, cx);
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

    /// If no replica has a better value for a key, this one's value is as good as any. A value in which the void write
    /// is the last one is better than a spoiled one, so a replica with a spoiled one lets the others go first.
    pub(super) fn settle_unanswerable(&mut self, cx: &mut Context) {
        if self.doubts.wanted() == 0 || !self.is_whole {
            return;
        }
        let is_partial =
            |id| cx.peers.report(id, cx.now).is_some_and(|report| matches!(report.content, Content::Partial { .. }));
        let all: Vec<NodeId> = cx.others().map(|member| member.id).collect();
        let complete: Vec<NodeId> = all.iter().copied().filter(|id| !is_partial(*id)).collect();
        let (is_behind, mut unanswerable) = (self.streams.is_catching_up(), Vec::new());
        for (key, doubt) in self.doubts.iter_mut().filter(|(_, doubt)| doubt.trouble != Trouble::Differs) {
            // A replica that is rebuilt or tainted keeps a key that has expired too early elsewhere.
            let is_extended = cx.wall_micros / 1000 < doubt.extended_to;
            let others = if is_extended { &all } else { &complete };
            if is_extended && doubt.awaits_examination || !others.iter().all(|id| doubt.lacking.contains(id)) {
                continue;
            }
            let gives_way = doubt.trouble == Trouble::Tainted && (doubt.is_spoiled || is_behind) && !others.is_empty();
            if gives_way && cx.now.since(*doubt.unanswered_since.get_or_insert(cx.now)) < GIVE_WAY {
                doubt.lacking.clear();
            } else {
                unanswerable.push(key.clone());
            }
        }
        for key in unanswerable {
            if self.doubts.trouble(&key) == Some(Trouble::Tainted) {
                self.kept_void_at = Some(cx.now);
            }
            self.settle(&key, cx);
            self.raise(&key, Trouble::Differs, cx);
        }
    }

    /// A replica that had no better value may have got one since.
    pub(super) fn forget_answers(&mut self, cx: &Context) {
        let expects_answer = self.copying.asked.is_some() && !self.copying.has_timed_out;
        if self.wants_keys() && self.copying.forgets_at <= cx.now && !expects_answer {
            self.copying.forgets_at = cx.now + ANSWER_TIMEOUT;
            self.doubts.forget_answers();
        }
    }

    pub(super) fn plan_readings(&mut self, flight: &mut Flight, cx: &mut Context) {
        self.copying.questions.retain(|(.., at)| cx.now.since(*at) < ANSWER_TIMEOUT);
        let reached = self.reached(&flight.applied);
        let is_ready = |(_, question, _): &(NodeId, Message, Moment)| match question {
            Message::Want { after, .. } => reached.includes(after),
            // A datastore that has restarted lacks keys of the entries that this replica has reported.
            _ => reached.includes(&self.streams.known),
        };
        while let Some(at) = self.copying.questions.iter().position(is_ready).filter(|_| self.is_whole) {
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
        if let Some(cursor) = self.rebuild.own_cursor(self.doubts.count(Trouble::Tainted)).filter(|_| cx.may_scan) {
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
                    let (value, trouble) = (read_dump(&key, replies), self.doubts.trouble(&key));
                    // The key belongs to another shard of this node.
                    let value = if cx.holds(&key) { value } else { Some((None, None)) };
                    let trouble = if value.is_some() { trouble } else { Some(Trouble::Tainted) };
                    let (dump, deadline) = value.filter(|_| trouble != Some(Trouble::Tainted)).unwrap_or_default();
                    let extended_to = self.doubts.extended_to(&key);
                    Image { key, dump: dump.map(Bytes::copy_from_slice), deadline, trouble, extended_to }
                };
                let images = keys.into_iter().map(image).collect();
                if self.is_whole && !flight.is_overtaken {
                    let taken = self.reached(&flight.applied);
                    self.send_when_committed(to, Message::Images { id, images, taken }, cx.now + ANSWER_TIMEOUT, cx);
                }
            }
            Reading::Keys { to, id, scan } => {
                let Some((cursor, mut keys)) = scan.read(replies) else { return };
                keys.retain(|key| cx.holds(key));
                // The datastore may lack these keys, although they exist.
                if cursor == START {
                    let wanted = self.doubts.iter().filter(|(_, doubt)| doubt.trouble != Trouble::Differs);
                    keys.extend(wanted.map(|(key, _)| key.clone()));
                }
                cx.send(to, Message::Keys { id, keys, cursor, session: self.session });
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
            Reading::Listing(scan) => {
                self.listed = scan.read(replies).map(|(_, keys)| keys);
                self.listed.iter_mut().for_each(|keys| keys.retain(|key| cx.is_in_range(key)));
            }
            Reading::Touched(keys) => self.on_touched(keys, replies, cx),
            Reading::Policy => self.eviction.read_policy(replies.take_one()),
            Reading::Libraries => self.on_libraries(replies.take_one(), cx),
            Reading::Ignored => _ = replies.next(),
        }
    }

    /// The previous leader cannot tell whether its datastore has void writes of these keys.
    pub(super) fn on_suspects(&mut self, keys: &[Bytes], cx: &mut Context) {
        for key in keys {
            self.raise(key, Trouble::Differs, cx);
            self.doubts.hurry(key);
        }
        self.copying.images_at = cx.now;
    }

    /// Returns true if the batch makes an entry of images.
    pub(super) fn plan_images(&mut self, flight: &mut Flight, cx: &mut Context) -> bool {
        if self.doubts.count(Trouble::Differs) == 0 || cx.now < self.copying.images_at {
            return false;
        }
        self.copying.images_at = cx.now + IMAGE_PERIOD;
        // An image that contains an open decision shares its fate, so it is a decision itself.
        let is_decision = self.reached(&flight.applied) != flight.applied;
        let has_backlog = self.streams.is_fetching() || self.store.next(&flight.applied).is_some();
        if is_decision && !self.may_decide(flight) || has_backlog || self.is_full(cx) || flight.has_copies {
            return false;
        }
        let delay = IMAGE_DELAY + IMAGE_TURN * cx.rank();
        let due = self.doubts.iter().filter(|(_, doubt)| {
            doubt.trouble == Trouble::Differs && (doubt.is_urgent || cx.now.since(doubt.since) >= delay)
        });
        flight.imaged = due.map(|(key, _)| key.clone()).take(self.copying.keys_max()).collect();
        if flight.imaged.is_empty() {
            return false;
        }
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
            let value = read_dump(key, replies).filter(|_| self.doubts.trouble(key) == Some(Trouble::Differs));
            let Some((dump, deadline)) = value else { continue };
            let (restore, start) = (Effect::restoring(key, dump), effects.len());
            Head { kind: Kind::Image, deadline, ..restore.head }.write(&restore.command, effects);
            move_into(restore.database, effects, start);
            cx.counts.images_logged += 1;
            // Further urgent images precede the calls, too.
            if self.doubts.get(key).is_some_and(|doubt| doubt.is_urgent) {
                self.copying.images_at = cx.now;
            }
            self.settle(key, cx);
        }
        if !flight.imaged.is_empty() {
            self.copying.adapt(flight.imaged.len(), effects.len());
        }
    }
}

/// Adds the two commands that read the deadline and the value of a key, or of the functions.
fn push_image(key: &[u8], batch: &mut Batch, cx: &Context) {
    if key == FUNCTIONS {
        batch.push_words(&[b"PEXPIRETIME", key]);
        batch.push_words(&[b"FUNCTION", b"DUMP"]);
    } else {
        // The datastore may lack a database that this node does not serve.
        push_dump(if cx.holds(key) { batch.select_for(key) } else { key }, batch);
    }
}

/// Reads the replies to `push_image`. `None`: the datastore has refused one.
fn read_dump<'a>(key: &[u8], replies: &mut Frames<'a>) -> Option<(Option<&'a [u8]>, Option<u64>)> {
    let (deadline, dump) = (integer(replies.take_one()), Value::of(replies.take_one()));
    let deadline = u64::try_from(deadline?).ok().filter(|_| key != FUNCTIONS);
    (!matches!(dump, Value::Line(_))).then(|| (dump.text(), deadline))
}
