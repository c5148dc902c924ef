//! Reads memcached's replies to a round, and makes those of its batches.

use bytes::Bytes;
use dynomite_base::Moment;
use dynomite_protocol::memcache::Words;
use dynomite_protocol::memcache::line::unsigned;
use dynomite_protocol::resp::encode;
use dynomite_protocol::{Expect, Scanned};

use super::{Awaited, Connection, MarkerLoss, NULL, Round, Slot};
use crate::datastore::batch::{DROPPED_REPLY, room_for_reply};
use crate::datastore::memcached::item::{self, Fetched, Item, Tokens};
use crate::datastore::memcached::key_lists::KeyLists;
use crate::datastore::memcached::operation::Wanted;
use crate::datastore::memcached::positions::POSITIONS;
use crate::datastore::memcached::requests::{Sent, Sequel, write_deletion};
use crate::datastore::memcached::server::{SERVER_QUESTIONS, Server};

impl Awaited {
    fn expect(&self) -> Expect {
        match self {
            Awaited::Request(_, sent) => sent.expect,
            Awaited::Touch(_) | Awaited::Flush(_) => Expect::Line,
            Awaited::Count(_) | Awaited::Clock(_) | Awaited::Flushes => Expect::Stats,
            _ => Expect::Meta,
        }
    }
}

impl Round {
    pub fn is_complete(&self) -> bool {
        self.awaited.is_empty()
    }

    /// Reads replies, and appends the next exchange when it is due. Returns how many bytes it has used. `None`: the replies do
    /// not match the commands, or an item may have kept an old value.
    pub fn receive(
        &mut self,
        inbox: &[u8],
        connection: &mut Connection,
        (tokens, now): (&mut Tokens, u64),
        out: &mut Vec<u8>,
    ) -> Option<usize> {
        let mut used = 0;
        while let Some(awaited) = self.awaited.front() {
            let room = match awaited {
                Awaited::Request(_, sent) if sent.may_drop_reply() => {
                    room_for_reply(connection.reply_bytes_max, self.reply_bytes)
                }
                _ => usize::MAX,
            };
            let (len, is_error) = match awaited {
                Awaited::Refusal(..) => (0, false),
                _ => match self.scanner.scan(awaited.expect(), &inbox[used..]) {
                    Scanned::Reply { len, is_error } => (len, is_error),
                    Scanned::Incomplete { need } if self.is_dropping || need > room => {
                        self.is_dropping = true;
                        return Some(used + self.scanner.pass_over(&inbox[used..]));
                    }
                    Scanned::Incomplete { .. } => break,
                    Scanned::Broken => return None,
                },
            };
            let is_dropped = std::mem::take(&mut self.is_dropping) || len > room;
            let reply = if is_dropped { DROPPED_REPLY } else { &inbox[used..used + len] };
            used += len;
            match self.awaited.pop_front()? {
                Awaited::End if reply == b"MN\r\n" => self.plan_next_exchange(connection, (tokens, now), out),
                Awaited::End => return None,
                _ if reply == b"MN\r\n" => return None,
                Awaited::Deletion | Awaited::Touch(_) | Awaited::Count(_) | Awaited::Clock(_) if is_error => {
                    return None;
                }
                Awaited::Write(key) | Awaited::MetaTouch(_, key) if is_error => self.next.delete(&key),
                Awaited::Touch(slot) | Awaited::MetaTouch(slot, _) if matches!(reply, b"NOT_FOUND\r\n" | b"EN\r\n") => {
                    self.slots[slot] = Slot::Fixed(b":0\r\n");
                }
                Awaited::Write(_) | Awaited::Deletion | Awaited::Touch(_) => {}
                Awaited::MetaTouch(_, key) => _ = self.fetched(&key, reply),
                Awaited::Flush(slot) => {
                    (self.has_flushed, self.counts_flushes) = (true, true);
                    if is_error {
                        self.slots[slot] = Slot::Made([b"-ERR ", reply].concat());
                    }
                }
                Awaited::Read { slot, key, wanted } => self.on_read(slot, &key, wanted, reply, now),
                Awaited::Exists(slot) if !reply.starts_with(b"EX") => self.slots[slot] = Slot::Fixed(b":0\r\n"),
                Awaited::Exists(_) => {}
                Awaited::Count(slot) => {
                    let own = u64::from(connection.positions.token.is_some());
                    let items = Server::of(reply, &[]).items.saturating_sub(own);
                    self.slots[slot] = Slot::Made(format!(":{items}\r\n").into());
                }
                Awaited::Clock(slot) => {
                    self.slots[slot] = Slot::Made(format!(":{}\r\n", Server::of(reply, &[]).uptime_secs).into());
                }
                Awaited::Backup(key) => self.backup = self.fetched(&key, reply).map(|_| reply.to_vec()),
                Awaited::Request(slot, sent) => self.on_request(slot, sent, reply, connection, now),
                Awaited::Refusal(slot, reply) => {
                    self.backup = None;
                    encode::bulk(reply, self.call(slot).0);
                }
                Awaited::ReadBack { slot, key, token } => self.on_read_back(slot, &key, token, reply, now),
                Awaited::Positions => self.on_positions(reply, connection),
                Awaited::Flushes => self.on_flushes(reply, connection, tokens.next(now)),
            }
        }
        Some(used)
    }

    fn plan_next_exchange(&mut self, connection: &Connection, clock: (&mut Tokens, u64), out: &mut Vec<u8>) {
        let serves_calls = !self.changed.is_empty() || !self.calls.is_empty();
        if self.changed.is_empty() && !self.counts_flushes {
            self.plan_calls(connection, clock);
        }
        for (key, (slot, token)) in std::mem::take(&mut self.changed) {
            item::write_fetch(&key, self.next.add(Awaited::ReadBack { slot, key: key.clone(), token }));
        }
        if std::mem::take(&mut self.counts_flushes) {
            self.next.add(Awaited::Flushes).extend(SERVER_QUESTIONS[0]);
        } else if serves_calls {
            self.next.check(&connection.positions);
        }
        if !self.next.awaited.is_empty() {
            self.send(out);
        }
    }

    /// Returns the replies and the effects of a call.
    fn call(&mut self, slot: usize) -> (&mut Vec<u8>, &mut Vec<u8>) {
        let Slot::Call { replies, effects } = &mut self.slots[slot] else {
            unreachable!("a request belongs to a call")
        };
        (replies, effects)
    }

    /// Parses a read of the log. If that has won the right to compute the item again, the next client gets it.
    fn fetched<'a>(&mut self, key: &Bytes, reply: &'a [u8]) -> Option<Fetched<'a>> {
        let fetched = Fetched::of(reply)?;
        if fetched.has_won {
            item::write_invalidation(key, fetched.item.token, self.next.add(Awaited::Write(key.clone())));
        }
        Some(fetched)
    }

    /// A copy loses the item's last second. Otherwise two replicas, whose seconds begin at different times, could keep an item
    /// alive by copying it from each other.
    fn on_read(&mut self, slot: usize, key: &Bytes, wanted: Wanted, reply: &[u8], now: u64) {
        let alive = self.fetched(key, reply).filter(|one| one.seconds.is_none_or(|seconds| seconds > 1));
        let Some(Fetched { item, seconds, .. }) = alive else { return };
        let mut made = Vec::new();
        encode::integer(seconds.map_or(-1, |seconds| (now + 1000 * (seconds - 1)).cast_signed()), &mut made);
        match wanted {
            Wanted::Nothing => {}
            Wanted::ValueIfRoom if self.room_for_values == 0 => encode::integer(0, &mut made),
            Wanted::Value | Wanted::ValueIfRoom => {
                self.room_for_values = self.room_for_values.saturating_sub(item.data.len());
                item.write_value(&mut made);
            }
        }
        self.slots[slot] = Slot::Made(made);
    }

    fn on_request(&mut self, slot: usize, sent: Sent, reply: &[u8], connection: &mut Connection, now: u64) {
        if let Some(backup) = self.backup.take()
            && reply.starts_with(b"SERVER_ERROR")
            && let Some(Fetched { item, seconds, .. }) = Fetched::of(&backup)
        {
            self.next.put(&sent.key, Some(item), seconds.map(|seconds| now + 1000 * seconds), now);
        }
        self.reply_bytes += reply.len();
        let (replies, effects) = self.call(slot);
        if reply == DROPPED_REPLY {
            replies.extend_from_slice(reply);
        } else {
            encode::bulk(&sent.reply(reply), replies);
        }
        match sent.write_effects(reply, now, effects) {
            Sequel::Nothing => {}
            Sequel::Replaced => _ = self.changed.remove(&sent.key),
            Sequel::ReadBack(token) => {
                let last = self.changed.entry(sent.key).or_default();
                *last = (slot, token.or(last.1));
            }
            Sequel::Flush(at) => {
                (self.has_flushed, self.counts_flushes) = (true, true);
                at.into_iter().for_each(|at| _ = connection.positions.schedule_flush(at, now, self.next.times));
            }
        }
    }

    fn on_read_back(&mut self, slot: usize, key: &Bytes, token: Option<u64>, reply: &[u8], now: u64) {
        let Some(Fetched { item: found, seconds, .. }) = self.fetched(key, reply) else {
            if !reply.starts_with(b"EN") {
                self.next.delete(key);
            }
            return write_deletion(key, self.call(slot).1);
        };
        let item = Item { token: token.unwrap_or(found.token), ..found };
        let deadline = seconds.map(|seconds| now + 1000 * seconds);
        // `ma` stores a token of its own when the number gets longer.
        if item.token != found.token {
            self.next.put(key, Some(item), deadline, now);
        }
        item.write_effect(key, deadline, self.call(slot).1);
    }

    /// Takes the reply to the write or to the check of the markers.
    fn on_positions(&mut self, reply: &[u8], Connection { positions, .. }: &mut Connection) {
        let found = || Words::of(reply).find_map(|word| unsigned(word.strip_prefix(b"cas=")?));
        match reply.get(..2).unwrap_or_default() {
            // The write before this check has failed.
            _ if positions.token.is_none() => return,
            b"HD" => return,
            b"ME" if found() == positions.token => return,
            b"NF" | b"EN" => self.counts_flushes = true,
            code => {
                // A memcached without room for the markers serves on, and is rebuilt if its connection ends before it has room.
                if code != b"SE" {
                    self.marker_loss = Some(MarkerLoss::Replaced);
                }
                self.next.delete(POSITIONS.as_bytes());
            }
        }
        positions.token = None;
    }

    fn on_flushes(
        &mut self,
        reply: &[u8],
        Connection { server, positions, may_be_flushing, .. }: &mut Connection,
        token: u64,
    ) {
        let before = std::mem::replace(&mut server.flushes, Server::of(reply, &[]).flushes);
        // `stats reset` makes the count 0.
        let is_flushed = !self.has_flushed && (*may_be_flushing || ![before, 0].contains(&server.flushes));
        self.marker_loss = self.marker_loss.or(is_flushed.then_some(MarkerLoss::Flushed));
        if self.marker_loss.is_none() {
            self.next.delete(POSITIONS.as_bytes());
            positions.token = None;
            positions.write(token, server.item_bytes_max, self.next.add(Awaited::Positions));
        }
    }

    /// Returns the replies of each batch, and true if a batch only polls: for a list, or for memcached's next second.
    pub fn finish(self, lists: &mut KeyLists, now: Moment) -> (Vec<Vec<u8>>, bool) {
        let (mut batches, mut out, mut awaits_list) =
            (Vec::new(), Vec::with_capacity(256 + 16 * self.slots.len()), false);
        for slot in self.slots {
            match slot {
                Slot::Fixed(reply) => out.extend_from_slice(reply),
                Slot::Made(reply) => out.extend_from_slice(&reply),
                Slot::Field(Some(value)) if self.marker_loss.is_none() => encode::bulk(&value, &mut out),
                Slot::Field(_) => out.extend_from_slice(NULL),
                Slot::Scan(cursor, count) => {
                    let (cursor, keys) = lists.scan(&cursor, count, now);
                    awaits_list |= keys.is_none();
                    encode::array_head(2, &mut out);
                    encode::bulk(cursor.as_bytes(), &mut out);
                    encode::command(&keys.unwrap_or_default(), &mut out);
                }
                Slot::Call { replies, effects } => encode::command(&[replies, effects], &mut out),
                Slot::EndOfBatch => batches.push(std::mem::take(&mut out)),
            }
        }
        (batches, awaits_list || self.reads_clock)
    }
}
