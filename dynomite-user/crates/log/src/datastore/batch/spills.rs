//! Keeps the replies of a batch within `client-output-buffer-limit`, beyond which a datastore closes the connection.
//!
//! A command whose reply may be long runs in a script. That script *spills* a long reply: it moves the reply into a list
//! in the database of the markers, and returns a status with its place. The batch fetches the parts behind its
//! transaction, a few at a time, and ends with the replies that a datastore without the limit would have given.

use std::collections::VecDeque;
use std::ops::Range;

use dynomite_protocol::Database;
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::commands::find;
use dynomite_protocol::resp::encode;

use super::{Batch, DROPPED_REPLY, Frames, Progress, script};
use crate::model::effect::Value;

/// Every datastore takes a part of this size, and a round trip for each one costs little.
const PART_BYTES_MAX: usize = 512 << 10;
/// One exchange fetches no more than this.
const FETCHED_BYTES_MAX: usize = 4 << 20;

/// The reads of clients whose replies may be long, and have only strings, so that a script passes them on unchanged.
const READS_OF_STRINGS: &str = "get getrange substr mget lindex lrange hget hmget hgetall hkeys hvals smembers sdiff \
    sinter sunion zrange zrangebylex zrangebyscore zrevrange zrevrangebylex zrevrangebyscore xrange xrevrange sort sort_ro";

#[derive(Clone)]
pub struct Spill {
    /// The bytes that the replies to one write on the connection may have.
    pub room: usize,
    /// The reads of clients are spilled, too. A script makes each of them several times slower.
    pub covers_clients: bool,
    /// The database and the key of the list.
    pub list: (u32, String),
    /// `Limits::replies`.
    pub reply_bytes_max: usize,
}

impl Spill {
    fn part_bytes(&self) -> usize {
        self.room.min(PART_BYTES_MAX)
    }
}

/// A run of the replies of a batch.
#[derive(Clone)]
enum Run {
    Received(Range<usize>),
    Dropped,
    /// An element of the list, and its length.
    Part(usize, usize),
}

/// Replies of which some parts are still in the datastore.
#[derive(Clone)]
pub struct Spills {
    received: Vec<u8>,
    /// The start of the complete replies, and their rest.
    complete: Vec<u8>,
    runs: VecDeque<Run>,
    /// The commands of the present exchange, and their number.
    commands: Vec<u8>,
    count: usize,
}

/// Returns the position of the first part and the length of a reply that was spilled.
fn place_in(reply: &[u8]) -> Option<(usize, usize)> {
    let place = str::from_utf8(reply.strip_prefix(b"+dyn_o_mite:spilled ")?).ok()?;
    let (first, length) = place.trim_end().split_once(' ')?;
    first.parse().ok().zip(length.parse().ok())
}

impl Batch {
    /// Call it before `fit`.
    pub fn set_spill(&mut self, spill: Spill) {
        let is_long = |(at, command): &(usize, &[u8])| self.may_be_long(*at, command, spill.covers_clients);
        self.spilling = self.unrefused().filter(is_long).map(|(at, _)| at).collect();
        self.spill = Some(Box::new(spill));
    }

    /// Returns true if a spill could make the replies shorter.
    pub fn has_long_reads(&self) -> bool {
        self.unrefused().any(|(at, command)| self.may_be_long(at, command, true))
    }

    /// Returns true if replies of this size have needed the spill for the reads of clients.
    #[inline]
    pub fn has_needed_spill(&self, reply_bytes: usize) -> bool {
        self.spill.as_ref().is_some_and(|spill| spill.covers_clients && reply_bytes > spill.room)
    }

    fn may_be_long(&self, at: usize, command: &[u8], covers_clients: bool) -> bool {
        match Arguments::of(command).next().and_then(find).map_or("", |row| row.name) {
            "dump" | "scan" => true,
            // These are the records of scripts.
            "lrange" if self.is_transaction() && at >= self.marker => true,
            "eval" => script::returns_data(command),
            name => covers_clients && READS_OF_STRINGS.split(' ').any(|one| one == name) && !script::is_long(command),
        }
    }

    /// Returns the arguments of `spill.lua` for one of so many scripts, or nothing if the datastore has no limit.
    pub(super) fn spill_arguments(&self, scripts: usize) -> String {
        self.spill.as_deref().map_or_default(|spill @ Spill { room, list: (database, key), .. }| {
            format!("{} {} {database} {key}", room / scripts.max(1), spill.part_bytes())
        })
    }
}

impl Spills {
    /// Returns `None` if these replies to a batch are complete.
    pub fn of(batch: &Batch, replies: &[u8]) -> Option<Spills> {
        let spill = batch.spill.as_deref()?;
        Frames(replies).find_map(place_in)?;
        let (mut runs, mut start, mut bytes, may_drop) = (VecDeque::new(), 0, replies.len(), batch.droppable_replies());
        for (at, (reply, command)) in Frames(replies).zip(Frames(&batch.commands)).enumerate() {
            // A client's script may return any status.
            match place_in(reply).filter(|_| !script::needs_connection(command)) {
                None => runs.push_back(Run::Received(start..start + reply.len())),
                Some((_, length)) if may_drop[at] && length > super::room_for_reply(spill.reply_bytes_max, bytes) => {
                    runs.push_back(Run::Dropped);
                }
                Some((first, length)) => {
                    let sizes = (0..length).step_by(spill.part_bytes()).map(|at| spill.part_bytes().min(length - at));
                    runs.extend((first..).zip(sizes).map(|(position, size)| Run::Part(position, size)));
                    bytes += length;
                }
            }
            start += reply.len();
        }
        let (received, complete) = (replies.to_vec(), Vec::with_capacity(bytes));
        let mut spills = Spills { received, complete, runs, commands: Vec::new(), count: 0 };
        spills.plan(batch);
        Some(spills)
    }

    /// Plans the next exchange. The last one deletes the list.
    fn plan(&mut self, batch: &Batch) {
        let Some(Spill { room, list: (database, key), .. }) = batch.spill.as_deref() else { return };
        let mut parts =
            self.runs.iter().filter_map(|run| if let Run::Part(at, size) = run { Some((at, size)) } else { None });
        (self.commands, self.count) = (Vec::new(), 2);
        let mut left = FETCHED_BYTES_MAX.min(*room);
        encode::command(&["SELECT", &database.to_string()], &mut self.commands);
        loop {
            match parts.next() {
                Some((_, size)) if *size > left => break,
                Some((position, size)) => {
                    encode::command(&["LINDEX", key, &position.to_string()], &mut self.commands);
                    (self.count, left) = (self.count + 1, left - size);
                }
                None => {
                    encode::command(&["UNLINK", key], &mut self.commands);
                    self.count += 1;
                    break;
                }
            }
        }
        self.commands.extend(batch.databases.select(Database::FIRST));
    }

    pub fn commands(&self) -> &[u8] {
        &self.commands
    }

    /// Reads the replies to `commands`. Returns how many bytes it has used.
    pub fn receive(&mut self, batch: &Batch, inbox: &[u8]) -> (usize, Progress<'static>) {
        let frames: Vec<&[u8]> = Frames(inbox).take(self.count).collect();
        if frames.len() < self.count {
            return (0, Progress::Incomplete);
        }
        let used = frames.iter().map(|frame| frame.len()).sum();
        if frames.iter().any(|frame| frame.starts_with(b"-")) {
            return (used, Progress::Broken);
        }
        let mut parts = frames.iter().filter(|frame| frame.starts_with(b"$")).map(|frame| Value::of(frame).text());
        while let Some(run) = self.runs.front() {
            self.complete.extend_from_slice(match run {
                Run::Received(range) => &self.received[range.clone()],
                Run::Dropped => DROPPED_REPLY,
                Run::Part(_, size) => match parts.next() {
                    Some(Some(part)) if part.len() == *size => part,
                    // The list was evicted or flushed.
                    Some(_) => return (used, Progress::Broken),
                    None => {
                        self.plan(batch);
                        return (used, Progress::Again);
                    }
                },
            });
            self.runs.pop_front();
        }
        (used, Progress::Executed(std::mem::take(&mut self.complete).into()))
    }
}
