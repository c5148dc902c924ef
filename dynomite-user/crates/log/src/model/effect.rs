//! An effect: a deterministic command that writes one key, with what the merge must know about it.
//! Owns: the encoding of effects in an entry. `forms` derives them from requests.

pub mod deadlines;
pub mod derived;
pub mod elements;
pub mod fields;
pub mod forms;
pub mod members;
pub mod misses;
pub mod removals;
mod reply;
pub mod streams;
pub mod unchanged;

use std::borrow::Cow;

use bytes::Bytes;
use dynomite_protocol::Database;
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::commands::find;
use dynomite_protocol::resp::{dump, encode, learned};
use serde::{Deserialize, Serialize};

pub use reply::{Value, integer, is_rounded};
pub use streams::consumers;

/// The results of a probe, which is the reply to PEXPIRETIME. -1 is a key without a deadline, and other values are deadlines.
pub const UNPROBED: i64 = -3;
pub const ABSENT: i64 = -2;

/// The function libraries are merged and copied as if they were the value of this key. With memcached it has the time of
/// the last delayed flush.
pub const FUNCTIONS: &[u8] = b"\0dyn_o_mite:functions";
/// The first byte of the value of a memcached item. No dump of Redis begins with it, so no conversion changes such a value.
pub const ITEM_FORMAT: u8 = 0xe1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// SET, DEL and RESTORE.
    Overwrite,
    /// PEXPIREAT and PERSIST.
    Deadline,
    /// Integer increments of a string.
    Add,
    HashPut,
    HashDelete,
    HashAdd,
    /// SADD and SREM.
    SetMember,
    SortedPut,
    SortedDelete,
    /// XADD with an id.
    StreamAdd,
    /// The result depends on the order.
    Other,
    /// RESTORE or DEL, with the value that the origin had after the entry's `seen`.
    Image,
    /// FLUSHDB. It has no key.
    Flush,
    /// PUBLISH. It has no key.
    Message,
    /// HPEXPIRETIME of one field. It writes nothing, and its probe is the origin's reply.
    FieldProbe,
    /// The next effects belong to the database whose number is the probe. It has no command, and `Effects` does not return it.
    Select,
    /// HSET or `ZADD XX` of one element, with the value that the origin had after the entry's `seen`.
    ElementImage,
    /// PEXPIRETIME of a key that the next `Derived` reads, with the origin's reply as its probe.
    Source,
    /// A command that overwrites its key with a value that it computes from other keys.
    Derived,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    pub kind: Kind,
    /// The position of the key among the command's words; 0: `FUNCTIONS`.
    pub key_at: u8,
    /// The state of the key at the origin before the effect.
    pub probe: i64,
    /// The deadline that the effect sets. Except in an image it is the command's last word.
    pub deadline: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effect {
    pub head: Head,
    pub database: Database,
    pub key: Bytes,
    pub command: Bytes,
}

impl Head {
    pub fn of(kind: Kind) -> Head {
        Head { kind, key_at: 1, probe: UNPROBED, deadline: None }
    }

    pub fn write(self, command: &[u8], out: &mut Vec<u8>) {
        let mut head = [0; 40];
        let head = postcard::to_slice(&(self, command.len()), &mut head).expect("a head has at most 34 bytes");
        out.extend_from_slice(head);
        out.extend_from_slice(command);
    }

    pub fn write_words(self, words: &[&[u8]], out: &mut Vec<u8>) {
        let mut command = Vec::new();
        encode::command(words, &mut command);
        self.write(&command, out);
    }
}

pub fn write_flush(out: &mut Vec<u8>) {
    Head { key_at: 0, ..Head::of(Kind::Flush) }.write_words(&[b"FLUSHDB", b"ASYNC"], out);
}

/// `deadline` is a result of a probe.
pub fn write_deadline(head: Head, key: &[u8], deadline: i64, out: &mut Vec<u8>) {
    let head = Head { deadline: u64::try_from(deadline).ok(), ..head };
    match deadline {
        ABSENT => Head::of(Kind::Overwrite).write_words(&[b"DEL", key], out),
        ..0 => head.write_words(&[b"PERSIST", key], out),
        _ => head.write_words(&[b"PEXPIREAT", key, deadline.to_string().as_bytes()], out),
    }
}

/// Puts the effects from this position on into a database. Other effects belong to the first one.
#[inline]
pub fn move_into(database: Database, effects: &mut Vec<u8>, start: usize) {
    if !database.is_first() && effects.len() > start {
        let select = |database: Database| Head { probe: database.number().into(), ..Head::of(Kind::Select) };
        let moved = effects.split_off(start);
        select(database).write(b"", effects);
        effects.extend_from_slice(&moved);
        select(Database::FIRST).write(b"", effects);
    }
}

/// Returns the name of a key that is a part of `whole`.
#[inline]
pub fn name_in(whole: &Bytes, database: Database, key: &[u8]) -> Bytes {
    match database.name(key) {
        Cow::Borrowed(key) => whole.slice_ref(key),
        Cow::Owned(name) => name.into(),
    }
}

impl Effect {
    pub fn new(head: Head, database: Database, command: Bytes) -> Option<Effect> {
        let key = match head.key_at {
            0 => Bytes::from_static(FUNCTIONS),
            at => name_in(&command, database, Arguments::of(&command).nth(at.into())?),
        };
        Some(Effect { head, database, key, command })
    }

    /// Returns the effect that gives a key this value and no deadline.
    pub fn restoring(name: &[u8], dump: Option<&[u8]>) -> Effect {
        let (database, key) = Database::of_name(name);
        let (mut command, mut head) = (Vec::new(), Head::of(Kind::Overwrite));
        match dump {
            _ if name == FUNCTIONS => {
                head.key_at = 0;
                let dump = dump::portable(dump.unwrap_or_default());
                encode::command(&[b"FUNCTION", &b"RESTORE"[..], &dump, b"FLUSH"], &mut command);
            }
            Some(dump) => {
                encode::command(&[b"RESTORE", key, b"0", dump, b"REPLACE"], &mut command);
                let end = command.len() - b"\r\n$7\r\nREPLACE\r\n".len();
                dump::make_portable(&mut command[end - dump.len()..end]);
            }
            None => encode::command(&[b"DEL", key], &mut command),
        }
        Effect { head, database, key: Bytes::copy_from_slice(name), command: command.into() }
    }

    /// Returns the command in a form that this node's datastore reads.
    #[inline]
    pub fn command_for_datastore(&self) -> Cow<'_, [u8]> {
        // The origin may have got UNLINK, which frees a large value in the background.
        if let Some(key) = self.command.strip_prefix(b"*2\r\n$3\r\nDEL\r\n") {
            return [b"*2\r\n$6\r\nUNLINK\r\n", key].concat().into();
        }
        if !self.command.starts_with(b"*5\r\n$7\r\nRESTORE\r\n") {
            return self.command[..].into();
        }
        let (words, mut command): (Vec<&[u8]>, _) = (Arguments::of(&self.command).collect(), Vec::new());
        let [_, key, time, dump, b"REPLACE"] = words[..] else { return self.command[..].into() };
        dump::replace(key, dump, &[time], learned::format(), |sent| {
            // A long dump that needs no change is not copied.
            if sent.len() == words.len() && std::ptr::eq(sent[3], dump) {
                return self.command[..].into();
            }
            encode::command(sent, &mut command);
            command.into()
        })
    }

    pub fn has_key(&self) -> bool {
        !matches!(self.head.kind, Kind::Flush | Kind::Message)
    }

    pub fn is_image(&self) -> bool {
        matches!(self.head.kind, Kind::Image | Kind::ElementImage)
    }

    /// Returns true for an update that may create its key.
    #[inline]
    pub fn may_create(&self) -> bool {
        use Kind::{Add, HashAdd, HashPut, Other, SetMember, SortedPut, StreamAdd};
        matches!(self.head.kind, Add | HashPut | HashAdd | SetMember | SortedPut | StreamAdd | Other)
    }

    /// Returns true for an update that has found no key at its origin, and so has created it.
    pub fn is_creation(&self) -> bool {
        self.head.probe == ABSENT && self.may_create()
    }

    /// Returns true for an effect that sets or removes a key's deadline.
    pub fn changes_deadline(&self) -> bool {
        self.overwrites() || matches!(self.head.kind, Kind::Deadline | Kind::Flush)
    }

    /// Returns true for an effect that replaces the value and the deadline of its key.
    pub fn overwrites(&self) -> bool {
        matches!(self.head.kind, Kind::Overwrite | Kind::Derived)
    }

    pub fn is_named(&self, name: &str) -> bool {
        Arguments::of(&self.command).next().is_some_and(|own| own.eq_ignore_ascii_case(name.as_bytes()))
    }

    pub fn is_deletion(&self) -> bool {
        self.command.starts_with(b"*2\r\n$3\r\nDEL\r\n")
    }

    /// Returns the deadline that the effect sets, if it changes nothing else. `u64::MAX` stands for none.
    pub fn extension(&self) -> Option<u64> {
        (self.head.kind == Kind::Deadline).then(|| self.head.deadline.unwrap_or(u64::MAX))
    }

    /// Returns the number of words before the elements, how many words each takes, and which of them names it.
    /// `None`: the effect has no elements.
    fn layout(&self) -> Option<(usize, usize, usize)> {
        match self.head.kind {
            Kind::HashPut | Kind::HashAdd => Some((2, 2, 0)),
            Kind::SortedPut => Some((2, 2, 1)),
            Kind::HashDelete | Kind::SetMember | Kind::SortedDelete => Some((2, 1, 0)),
            Kind::Other | Kind::ElementImage => match Arguments::of(&self.command).next().and_then(find)?.name {
                "hincrbyfloat" | "hset" | "setbit" => Some((2, 2, 0)),
                "zincrby" | "zadd" => Some((2 + forms::score_options(&self.command), 2, 1)),
                "geoadd" => Some((2 + forms::score_options(&self.command), 3, 2)),
                _ => None,
            },
            _ => None,
        }
    }

    /// Returns the fields or members that the effect writes.
    pub fn elements(&self) -> impl Iterator<Item = &[u8]> {
        let words = |(head, width, at)| Arguments::of(&self.command).skip(head + at).step_by(width);
        self.layout().into_iter().flat_map(words)
    }

    /// Returns the effect on some of its elements. `None`: none is left.
    pub fn keeping(&self, keeps: impl Fn(&[u8]) -> bool) -> Option<Effect> {
        let Some((head, width, at)) = self.layout().filter(|_| !self.elements().all(&keeps)) else {
            return Some(self.clone());
        };
        let words: Vec<&[u8]> = Arguments::of(&self.command).collect();
        let kept = words[head..].chunks_exact(width).filter(|element| keeps(element[at])).flatten();
        let words: Vec<&[u8]> = words[..head].iter().chain(kept).copied().collect();
        let mut command = Vec::new();
        encode::command(&words, &mut command);
        Effect::new(self.head, self.database, command.into()).filter(|_| words.len() > head)
    }

    /// Returns the deadlines that the effect has found or sets, also that of a field.
    pub fn deadlines(&self) -> impl Iterator<Item = u64> {
        let of_field = (self.head.kind == Kind::Other).then(|| fields::deadline_in(&self.command)).flatten();
        u64::try_from(self.head.probe).ok().into_iter().chain(self.head.deadline).chain(of_field)
    }
}

/// Iterates over encoded effects. An invalid encoding ends the iteration.
pub struct Effects<'a> {
    all: &'a Bytes,
    rest: &'a [u8],
    database: Database,
    has_sources: bool,
}

impl<'a> Effects<'a> {
    pub fn of(all: &'a Bytes) -> Effects<'a> {
        Effects { all, rest: all, database: Database::FIRST, has_sources: false }
    }

    /// Includes the effects of the kind `Source`, which write nothing.
    pub fn with_sources(self) -> Effects<'a> {
        Effects { has_sources: true, ..self }
    }
}

impl Iterator for Effects<'_> {
    type Item = Effect;

    fn next(&mut self) -> Option<Effect> {
        loop {
            let ((head, len), rest) = postcard::take_from_bytes::<(Head, usize)>(self.rest).ok()?;
            let (command, rest) = rest.split_at_checked(len)?;
            self.rest = rest;
            match head.kind {
                Kind::Select => self.database = Database::new(head.probe)?,
                Kind::Source if !self.has_sources => {}
                _ => return Effect::new(head, self.database, self.all.slice_ref(command)),
            }
        }
    }
}
