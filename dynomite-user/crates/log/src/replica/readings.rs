//! The reads of a batch that serve no call: keys and values for other replicas, and the scans of this one.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use dynomite_base::Moment;

use super::Replica;
use super::flight::Flight;
use super::observe::push_dump;
use crate::batch::{Batch, Frames};
use crate::context::Context;
use crate::dirty::ANSWER_TIMEOUT;
use crate::effect::{FUNCTIONS, Value, integer};
use crate::message::{Image, Message, Trouble};
use crate::position::{NodeId, Vector};
use crate::scan::{START, STEP, Scan};
use crate::view::View;

/// The `Want` and `Scan` messages of other replicas.
#[derive(Clone, Default)]
pub struct Questions(VecDeque<(NodeId, Message, Moment)>);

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

impl Questions {
    pub fn serve(&mut self, from: NodeId, question: Message, now: Moment) {
        let is_replaced = |other: &Message| std::mem::discriminant(other) == std::mem::discriminant(&question);
        self.0.retain(|(asker, other, _)| *asker != from || !is_replaced(other));
        self.0.push_back((from, question, now));
    }
}

impl Replica {
    /// Returns the position of the first question that the datastore can answer behind these entries.
    fn next_question(&self, applied: &Vector) -> Option<usize> {
        let reached = (!self.questions.0.is_empty() && self.phase.is_whole()).then(|| self.reached(applied))?;
        self.questions.0.iter().position(|(_, question, _)| match question {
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
        self.questions.0.retain(|(.., at)| cx.now.since(*at) < ANSWER_TIMEOUT);
        while let Some(at) = self.next_question(&flight.applied) {
            match self.questions.0.remove(at) {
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
                    self.questions.0.push_front((to, Message::Want { id, keys, after }, cx.now));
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
}

/// Adds the two commands that read the deadline and the value of a key, or of the functions.
pub fn push_image(key: &[u8], batch: &mut Batch, view: &View) {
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

pub fn read_dump<'a>(key: &[u8], replies: &mut Frames<'a>) -> Option<Dump<'a>> {
    dump_of(key, replies.take_one(), replies.take_one())
}

/// Reads the replies to `push_image`. `None`: the datastore has refused one.
pub fn dump_of<'a>(key: &[u8], deadline: &[u8], dump: &'a [u8]) -> Option<Dump<'a>> {
    let (deadline, dump) = (integer(deadline), Value::of(dump));
    let deadline = u64::try_from(deadline?).ok().filter(|_| key != FUNCTIONS);
    (!matches!(dump, Value::Line(_))).then(|| (dump.text(), deadline))
}
