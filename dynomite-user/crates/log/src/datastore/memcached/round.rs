//! Executes the waiting batches of all shards together. A round takes one exchange with memcached, and sometimes more:
//!
//! 1. The log's own commands, then the item with the markers, then the calls. A check of the markers follows the clients'
//!    requests in each exchange, because another client may flush memcached between any two commands.
//! 2. The items that updates have left are read back, once for each key. If the markers were missing, the count of flushes tells
//!    an eviction from a flush by another client.
//! 3. The side effects of those reads are undone, and evicted markers are written again.
//!
//! Each exchange ends with `mn`, and no reply leaves before the last one. So a missing or surplus reply reaches no client.

mod replies;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use dynomite_protocol::memcache::ReplyScanner;
use dynomite_protocol::resp::encode;

use super::item::{self, Item, Times, Tokens, is_client_key, is_text_key, write_meta};
use super::operation::{Operation, Operations, Wanted};
use super::positions::{POSITIONS, Positions};
use super::requests::{Sent, Setting, must_keep_item, uses_token};
use super::server::{SERVER_QUESTIONS, Server};
use crate::datastore::batch::{each_request, room_for_values};

/// A condition that no item meets.
const NO_TOKEN: &str = " C9223372036854775783";
const OK: &[u8] = b"+OK\r\n";
const NULL: &[u8] = b"$-1\r\n";

/// The state of a connection that outlasts a round.
pub struct Connection {
    pub server: Server,
    pub positions: Positions,
    /// A delayed flush of another client may still be deleting every new item, which it does for a second.
    pub may_be_flushing: bool,
    /// `Limits::replies`.
    pub reply_bytes_max: usize,
}

/// The reply to an operation.
enum Slot {
    Fixed(&'static [u8]),
    Made(Vec<u8>),
    /// A field that the markers had. It counts only if memcached still has them.
    Field(Option<Bytes>),
    /// A list of the keys must begin behind the round's writes.
    Scan(Bytes, usize),
    Call {
        replies: Vec<u8>,
        effects: Vec<u8>,
    },
    EndOfBatch,
}

/// The use of memcached's next reply. A number is that of a slot.
enum Awaited {
    /// The item is deleted if the command fails, so that no older value stays.
    Write(Bytes),
    Deletion,
    Touch(usize),
    /// A touch of a key that is not text. It reads the item as well.
    MetaTouch(usize, Bytes),
    Flush(usize),
    Read {
        slot: usize,
        key: Bytes,
        wanted: Wanted,
    },
    Exists(usize),
    Count(usize),
    Clock(usize),
    /// The item before the next request, which may delete it by failing.
    Backup(Bytes),
    Request(usize, Sent),
    /// The request has this reply, and no command.
    Refusal(usize, &'static [u8]),
    ReadBack {
        slot: usize,
        key: Bytes,
        token: Option<u64>,
    },
    Positions,
    Flushes,
    End,
}

/// Commands with the uses of their replies.
#[derive(Default)]
struct Exchange {
    commands: Vec<u8>,
    awaited: VecDeque<Awaited>,
    times: Times,
}

/// The way in which another client of memcached has removed the markers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum MarkerLoss {
    Flushed,
    Replaced,
}

#[derive(Default)]
pub struct Round {
    slots: Vec<Slot>,
    awaited: VecDeque<Awaited>,
    scanner: ReplyScanner,
    /// The size of the replies to clients so far.
    reply_bytes: usize,
    /// The bytes of values that the round still reads for other replicas.
    room_for_values: usize,
    /// The start of the next reply was dropped.
    is_dropping: bool,
    next: Exchange,
    /// The requests that have no commands yet, with the slots of their calls.
    calls: VecDeque<(usize, Bytes)>,
    /// For each key to read back, the last call that has changed it, and the token that it must have.
    changed: BTreeMap<Bytes, (usize, Option<u64>)>,
    /// The round has sent a flush itself.
    has_flushed: bool,
    counts_flushes: bool,
    reads_clock: bool,
    /// The reply of `Awaited::Backup`, until that of its request.
    backup: Option<Vec<u8>>,
    pub marker_loss: Option<MarkerLoss>,
    /// The round has calls or writes.
    pub has_work: bool,
}

impl Exchange {
    /// Returns the buffer for one command.
    fn add(&mut self, awaited: Awaited) -> &mut Vec<u8> {
        self.awaited.push_back(awaited);
        &mut self.commands
    }

    fn check(&mut self, positions: &Positions) {
        if positions.token.is_some() {
            // Unlike `mg`, this command counts as no hit.
            write_meta("me", POSITIONS.as_bytes(), "", self.add(Awaited::Positions));
        }
    }

    fn delete(&mut self, key: &[u8]) {
        write_meta("md", key, "", self.add(Awaited::Deletion));
    }

    fn put(&mut self, key: &Bytes, item: Option<Item<'_>>, deadline: Option<u64>, now: u64) {
        let Some((item, expiry)) = item.zip(self.times.expiry_of(deadline, now)) else { return self.delete(key) };
        let commands = item.write_put(key, expiry, &mut self.commands);
        self.awaited.extend((0..commands).map(|_| Awaited::Write(key.clone())));
    }

    fn touch(&mut self, slot: usize, key: &Bytes, deadline: Option<u64>, now: u64) {
        match self.times.expiry_of(deadline, now) {
            None => self.delete(key),
            Some(expiry) if is_text_key(key) => {
                write_meta("touch", key, &format!(" {expiry}"), self.add(Awaited::Touch(slot)));
            }
            Some(expiry) => {
                write_meta("mg", key, &format!(" c T{expiry}"), self.add(Awaited::MetaTouch(slot, key.clone())));
            }
        }
    }
}

impl Round {
    /// Plans the batches, and appends the first exchange. `now` is the wall time in milliseconds.
    pub fn begin(
        batches: &[Bytes],
        connection: &mut Connection,
        (tokens, now): (&mut Tokens, u64),
        out: &mut Vec<u8>,
    ) -> Round {
        let mut round = Round { room_for_values: room_for_values(connection.reply_bytes_max), ..Round::default() };
        round.next.times = connection.server.times;
        round.next.commands.reserve(512 + batches.iter().map(|batch| batch.len() * 5 / 4).sum::<usize>());
        connection.positions.begin_round();
        for batch in batches {
            for operation in Operations::of(batch) {
                if let Operation::Call(frames) = operation {
                    round.calls.push_back((round.slots.len(), batch.slice_ref(frames)));
                }
                let slot = round.plan(operation, batch, &mut connection.positions, now);
                round.slots.push(slot);
            }
            round.slots.push(Slot::EndOfBatch);
        }
        round.has_work =
            !round.calls.is_empty() || round.next.awaited.iter().any(|one| !matches!(one, Awaited::Clock(_)));
        let needs_check = !connection.positions.is_changed() || !round.calls.is_empty();
        if connection.positions.is_changed() {
            connection.positions.write(
                tokens.next(now),
                connection.server.item_bytes_max,
                round.next.add(Awaited::Positions),
            );
        }
        round.plan_calls(connection, (tokens, now));
        if needs_check {
            round.next.check(&connection.positions);
        }
        round.send(out);
        round
    }

    /// Adds the commands of the calls. `ma` may store a wrong token, so a request that uses that token waits for its correction.
    /// Any request waits for an item that may have to be restored.
    fn plan_calls(&mut self, connection: &Connection, (tokens, now): (&mut Tokens, u64)) {
        let (mut counted, mut rest) = (BTreeSet::<Bytes>::new(), None);
        let mut backed_up = BTreeSet::<Bytes>::new();
        while let Some((slot, frames)) = self.calls.pop_front() {
            each_request(&frames, |request| {
                let awaits_restore = !backed_up.is_empty() && request.keys().any(|key| backed_up.contains(key));
                if rest.is_some()
                    || awaits_restore
                    || uses_token(request) && request.keys().any(|key| counted.contains(key))
                {
                    rest.get_or_insert_with(|| frames.slice(request.frame.as_ptr().addr() - frames.as_ptr().addr()..));
                    return;
                }
                // A memcached that does not evict refuses writes whenever it is full.
                if !connection.server.evicts
                    && must_keep_item(request)
                    && let Some(key) = request.key.filter(|key| is_client_key(key))
                {
                    backed_up.insert(frames.slice_ref(key));
                    item::write_fetch(key, self.next.add(Awaited::Backup(frames.slice_ref(key))));
                }
                let Server { item_bytes_max, times, .. } = connection.server;
                let setting = Setting { token: tokens.next(now), now, item_bytes_max, times };
                self.next.awaited.push_back(match Sent::plan(request, &frames, setting, &mut self.next.commands) {
                    Ok(sent) => {
                        counted.extend(sent.is_arithmetic().then(|| sent.key.clone()));
                        Awaited::Request(slot, sent)
                    }
                    Err(reply) => Awaited::Refusal(slot, reply),
                });
            });
            if let Some(rest) = rest {
                return self.calls.push_front((slot, rest));
            }
        }
    }

    /// Adds the commands of an operation, except those of a call.
    fn plan(&mut self, operation: Operation<'_>, batch: &Bytes, positions: &mut Positions, now: u64) -> Slot {
        let (slot, next) = (self.slots.len(), &mut self.next);
        let valid = |key: &[u8]| is_client_key(key).then(|| batch.slice_ref(key));
        let mut made = Vec::new();
        match operation {
            Operation::Call(_) => return Slot::Call { replies: Vec::new(), effects: Vec::new() },
            Operation::Put { key, value, deadline, commands } => {
                valid(key).iter().for_each(|key| next.put(key, Item::of_value(value), deadline, now));
                return Slot::Fixed(&b"+OK\r\n+OK\r\n"[..commands * OK.len()]);
            }
            Operation::Delete(keys) => keys.filter(|key| is_client_key(key)).for_each(|key| next.delete(key)),
            Operation::SetDeadline(key, deadline) => {
                valid(key).into_iter().for_each(|key| next.touch(slot, &key, deadline, now));
            }
            Operation::Flush => next.add(Awaited::Flush(slot)).extend(b"flush_all\r\n"),
            Operation::Wipe => next.add(Awaited::Flush(slot)).extend(b"flush_all 1\r\n"),
            Operation::Clock => {
                self.reads_clock = true;
                next.add(Awaited::Clock(slot)).extend(SERVER_QUESTIONS[0]);
            }
            Operation::FlushAt(at) => {
                let command = positions.schedule_flush(at, now, next.times).map(|time| format!("flush_all {time}\r\n"));
                command.into_iter().for_each(|command| next.add(Awaited::Flush(slot)).extend(command.bytes()));
            }
            Operation::ReadFlushTime => {
                encode::bulk(positions.flush_at().map(u64::to_le_bytes).as_slice().as_flattened(), &mut made);
            }
            Operation::Read { key, wanted } => {
                if let Some(key) = valid(key) {
                    item::write_fetch(&key, next.add(Awaited::Read { slot, key: key.clone(), wanted }));
                }
                return Slot::Fixed(if wanted == Wanted::Nothing { b":-2\r\n" } else { b":-2\r\n$-1\r\n" });
            }
            Operation::Exists(key) => {
                // `mg` would count as a hit or a miss, and could win the right to compute the item again.
                valid(key).iter().for_each(|key| write_meta("md", key, NO_TOKEN, next.add(Awaited::Exists(slot))));
                return Slot::Fixed(b":1\r\n");
            }
            Operation::Count => next.add(Awaited::Count(slot)).extend(SERVER_QUESTIONS[0]),
            Operation::Scan { cursor, count } => return Slot::Scan(batch.slice_ref(cursor), count),
            Operation::ReadField(field) => return Slot::Field(positions.fields().get(field).cloned()),
            Operation::ReadFields => {
                encode::command(
                    &positions.fields().iter().flat_map(<[&Bytes; 2]>::from).collect::<Vec<_>>(),
                    &mut made,
                );
            }
            Operation::WriteFields(mut words) => {
                while let (Some(field), Some(value)) = (words.next(), words.next()) {
                    positions.set(field, value);
                }
            }
            Operation::DeleteFields(fields) => {
                for field in fields {
                    positions.remove(field);
                }
            }
            Operation::Void(reply) => return Slot::Fixed(reply),
        }
        if made.is_empty() { Slot::Fixed(OK) } else { Slot::Made(made) }
    }

    fn send(&mut self, out: &mut Vec<u8>) {
        self.next.add(Awaited::End).extend(b"mn\r\n");
        let mut commands = std::mem::take(&mut self.next.commands);
        self.awaited = std::mem::take(&mut self.next.awaited);
        if out.is_empty() { *out = commands } else { out.append(&mut commands) }
    }
}
