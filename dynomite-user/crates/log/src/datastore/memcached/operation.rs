//! The commands of a batch that mean something for memcached. They are all that the general part of a replica needs.

use std::iter::Peekable;

use dynomite_protocol::memcache::line::unsigned;
use dynomite_protocol::resp::arguments::Arguments;

use crate::datastore::batch::Frames;

/// The command whose argument has the requests of a call. Its reply has two bulk strings: their replies, and their effects.
pub const CALL: &[u8] = b"CALL";
/// The command that deletes all items, including those that are written before `CLOCK` has changed.
pub const WIPE: &[u8] = b"WIPE";
/// The command whose reply is the second on memcached's own clock.
pub const CLOCK: &[u8] = b"CLOCK";

/// A last argument of DUMP. The reply is 0 if the values before this one have taken the room.
pub const IF_ROOM: &[u8] = b"IFROOM";

/// The part of an item that a read returns behind its deadline.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Wanted {
    Nothing,
    Value,
    ValueIfRoom,
}

pub enum Operation<'a> {
    Call(&'a [u8]),
    /// `commands` is 2 if the deadline has had a command of its own.
    Put {
        key: &'a [u8],
        value: &'a [u8],
        deadline: Option<u64>,
        commands: usize,
    },
    Delete(Arguments<'a>),
    SetDeadline(&'a [u8], Option<u64>),
    Flush,
    Wipe,
    Clock,
    /// The log keeps the time of a delayed flush where it keeps the functions of Redis, since that belongs to no key either.
    FlushAt(u64),
    ReadFlushTime,
    Read {
        key: &'a [u8],
        wanted: Wanted,
    },
    Exists(&'a [u8]),
    Count,
    Scan {
        cursor: &'a [u8],
        count: usize,
    },
    ReadField(&'a [u8]),
    ReadFields,
    /// The fields of the markers, each before its value.
    WriteFields(Arguments<'a>),
    DeleteFields(Arguments<'a>),
    /// The command has nothing to do, and has this reply.
    Void(&'static [u8]),
}

/// Iterates over the operations of a batch.
pub struct Operations<'a>(Peekable<Frames<'a>>);

impl<'a> Operations<'a> {
    pub fn of(batch: &'a [u8]) -> Operations<'a> {
        Operations(Frames(batch).peekable())
    }

    /// Takes the next command if it begins with these words.
    fn take_if(&mut self, words: [&[u8]; 2]) -> Option<Arguments<'a>> {
        self.0.next_if(|next| Arguments::of(next).take(2).eq(words)).map(Arguments::of)
    }
}

impl<'a> Iterator for Operations<'a> {
    type Item = Operation<'a>;

    fn next(&mut self) -> Option<Operation<'a>> {
        let mut words = Arguments::of(self.0.next()?);
        let name = words.next().unwrap_or_default();
        let (arguments, key) = (words.clone(), words.next().unwrap_or_default());
        let mut word = |skipped| words.nth(skipped).unwrap_or_default();
        Some(match name {
            CALL => Operation::Call(key),
            b"SET" => Operation::Put { key, value: word(0), deadline: unsigned(word(1)), commands: 1 },
            b"RESTORE" => {
                let next = self.take_if([b"PEXPIREAT", key]);
                let (commands, deadline) = (1 + next.iter().len(), next.and_then(|words| unsigned(words.last()?)));
                Operation::Put { key, value: word(1), deadline, commands }
            }
            b"UNLINK" => Operation::Delete(arguments),
            b"PEXPIREAT" | b"PERSIST" => Operation::SetDeadline(key, unsigned(word(0))),
            b"FLUSHDB" => Operation::Flush,
            WIPE => Operation::Wipe,
            CLOCK => Operation::Clock,
            b"FUNCTION" if key == b"DUMP" => Operation::ReadFlushTime,
            b"FUNCTION" if key == b"RESTORE" => match word(0).try_into() {
                Ok(time) => Operation::FlushAt(u64::from_le_bytes(time)),
                Err(_) => Operation::Void(b"+OK\r\n"),
            },
            b"PEXPIRETIME" => match self.take_if([b"DUMP", key]).map(|mut words| words.nth(2)) {
                None => Operation::Read { key, wanted: Wanted::Nothing },
                Some(None) => Operation::Read { key, wanted: Wanted::Value },
                Some(Some(_)) => Operation::Read { key, wanted: Wanted::ValueIfRoom },
            },
            b"TOUCH" => Operation::Exists(key),
            b"DBSIZE" => Operation::Count,
            b"SCAN" => Operation::Scan { cursor: key, count: unsigned(word(1)).unwrap_or(0) as usize },
            b"HGET" => Operation::ReadField(word(0)),
            b"HGETALL" => Operation::ReadFields,
            b"HSET" => Operation::WriteFields(words),
            b"HDEL" => Operation::DeleteFields(words),
            // memcached has one database, and a greeting finds no records of scripts.
            b"SELECT" | b"MULTI" | b"DISCARD" | b"PING" => Operation::Void(b"+OK\r\n"),
            b"LRANGE" => Operation::Void(b"*0\r\n"),
            // A replica does without INFO and CONFIG, which a Redis may deny as well.
            _ => Operation::Void(b"-ERR unknown command for memcached\r\n"),
        })
    }
}
