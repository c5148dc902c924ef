//! A request of a memcached client with its reply, and their bytes.

use std::fmt;

use dynomite_protocol::Expect;

use crate::memcached::{Item, NO_FLUSH, NO_MEMORY, TOO_LARGE};

/// Values are filled with this character, which the checks leave out.
const PADDING: &str = "_";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verb {
    #[default]
    Get,
    Gets,
    Set,
    Add,
    Replace,
    Cas(u64),
    Append,
    Incr,
    Touch,
    Delete,
    Flush,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Value {
    pub data: String,
    /// The number of the request that has stored the item.
    pub flags: u32,
    pub token: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Reply {
    /// The request has failed or has no reply, so it may take effect at any time.
    #[default]
    Unknown,
    Done,
    Missing,
    Exists,
    /// memcached has no room for the item, or forbids flushes.
    Refused,
    Number(String),
    Value(Value),
}

#[derive(Clone, Default)]
pub struct Request {
    pub number: u32,
    pub verb: Verb,
    pub is_meta: bool,
    pub data: String,
    pub padding: usize,
    /// The time to live, or 0.
    pub seconds: u64,
    /// `None`: the final check reads the node's memcached itself.
    pub client: Option<usize>,
    pub node: usize,
    pub began: u64,
    /// `u64::MAX` with `Reply::Unknown`.
    pub ended: u64,
    pub reply: Reply,
}

impl Verb {
    pub fn is_read(self) -> bool {
        matches!(self, Verb::Get | Verb::Gets)
    }

    pub fn stores(self) -> bool {
        matches!(self, Verb::Set | Verb::Add | Verb::Replace | Verb::Cas(_))
    }

    pub fn needs_value(self) -> bool {
        matches!(self, Verb::Add | Verb::Replace | Verb::Cas(_) | Verb::Append | Verb::Incr)
    }

    pub fn needs_leader(self) -> bool {
        self.needs_value() || self == Verb::Gets
    }
}

impl Value {
    pub fn of(item: &Item) -> Value {
        let data = String::from_utf8_lossy(&item.data).replace(PADDING, "");
        Value { data, flags: item.flags, token: Some(item.token) }
    }
}

impl Request {
    pub fn has_written(&self) -> bool {
        matches!(self.reply, Reply::Done | Reply::Number(_))
    }

    pub fn may_have_written(&self) -> bool {
        self.has_written() || self.reply == Reply::Unknown && !self.verb.is_read()
    }

    pub fn value(&self) -> Option<&Value> {
        if let Reply::Value(value) = &self.reply { Some(value) } else { None }
    }

    /// Returns the bytes, and the form of their reply.
    pub fn encode(&self, key: &str) -> (String, Expect) {
        let (Request { number, seconds, .. }, data) = (self, self.data.clone() + &PADDING.repeat(self.padding));
        let store = |name: &str, end: &str, mode: &str| {
            let classic = format!("{name} {key} {number} {seconds} {}{end}\r\n{data}", data.len());
            (classic, Some(format!("ms {key} {} F{number} T{seconds} {mode}\r\n{data}", data.len())))
        };
        let (classic, meta) = match self.verb {
            Verb::Get => (format!("get {key}"), Some(format!("mg {key} v f"))),
            Verb::Gets => (format!("gets {key}"), Some(format!("mg {key} v f c"))),
            Verb::Set => store("set", "", "MS"),
            Verb::Add => store("add", "", "ME"),
            Verb::Replace => store("replace", "", "MR"),
            Verb::Append => store("append", "", "MA"),
            Verb::Cas(token) => store("cas", &format!(" {token}"), &format!("C{token}")),
            Verb::Incr => (format!("incr {key} 1"), Some(format!("ma {key} v"))),
            Verb::Touch => (format!("touch {key} {seconds}"), None),
            Verb::Delete => (format!("delete {key}"), Some(format!("md {key}"))),
            Verb::Flush => ("flush_all".to_owned(), None),
        };
        match meta.filter(|_| self.is_meta) {
            Some(meta) => (meta + "\r\n", Expect::Meta),
            None => (classic + "\r\n", if self.verb.is_read() { Expect::Values } else { Expect::Line }),
        }
    }

    /// `None`: the reply has no meaning for this request.
    pub fn decode(&self, frame: &str) -> Option<Reply> {
        let mut lines = frame.lines();
        let (head, data) = (lines.next()?, lines.next().unwrap_or_default().replace(PADDING, ""));
        let number = |word: &str| word.trim_start_matches(['f', 'c']).parse::<u64>().ok();
        Some(match (&head.split(' ').collect::<Vec<_>>()[..], self.verb) {
            _ if [TOO_LARGE, NO_MEMORY, NO_FLUSH].contains(&head) => Reply::Refused,
            (["SERVER_ERROR", ..], _) => Reply::Unknown,
            (["STORED" | "DELETED" | "TOUCHED" | "OK" | "HD"], _) => Reply::Done,
            (["NOT_STORED" | "NS"], Verb::Add) | (["EXISTS" | "EX"], Verb::Cas(_)) => Reply::Exists,
            (["NOT_STORED" | "NS" | "NOT_FOUND" | "NF" | "END" | "EN"], _) => Reply::Missing,
            (["VA", _], Verb::Incr) => Reply::Number(data),
            ([sum], Verb::Incr) => Reply::Number(number(sum)?.to_string()),
            (["VALUE", _, flags, _, token @ ..] | ["VA", _, flags, token @ ..], Verb::Get | Verb::Gets) => {
                let token = if self.verb == Verb::Gets { Some(number(token.first()?)?) } else { None };
                Reply::Value(Value { data, flags: number(flags)? as u32, token })
            }
            _ => return None,
        })
    }
}

impl fmt::Display for Request {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Request { number, verb, data, seconds, node, began, ended, reply, .. } = self;
        if self.client.is_none() {
            return write!(out, "{began} ms: node {node} ends with {reply:?}");
        }
        let ended = if *reply == Reply::Unknown { String::new() } else { ended.to_string() };
        let life = if *seconds > 0 { format!(" for {seconds} s") } else { String::new() };
        write!(out, "{began}..{ended} ms at node {node}: #{number} {verb:?} {data}{life} -> {reply:?}")
    }
}
