//! The subscriptions of one connection: counts the datastore's confirmations, and answers what a subscribed client may not send.

use std::collections::VecDeque;

use super::{NextStep, say};
use crate::commands::Topic;
use crate::request::Request;
use crate::resp::encode::{self, Version};
use crate::resp::head::canonical;

/// The meaning of a frame that is not a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Push {
    /// A message, or one of several confirmations. It is sent to the client.
    More,
    /// It answers the oldest unconfirmed command.
    Answer,
}

#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    /// Confirmed subscriptions, indexed by `Topic`.
    counts: [u32; 3],
    unconfirmed: VecDeque<Unconfirmed>,
}

/// A command that is not completely confirmed.
#[derive(Clone, Copy, Debug)]
struct Unconfirmed {
    topic: Topic,
    /// Outstanding confirmations. `None`: one for each existing subscription, or one if there is none.
    left: Option<u32>,
}

impl Subscriptions {
    /// Returns the confirmed channels, patterns and shard channels.
    pub(super) fn counts(&self) -> [u32; 3] {
        self.counts
    }

    pub(super) fn has_unconfirmed(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    /// Records a command that was sent. `names` is the number of its channels or patterns, if it has any.
    pub(super) fn begin(&mut self, topic: Topic, names: Option<u32>) {
        self.unconfirmed.push_back(Unconfirmed { topic, left: names });
    }

    pub(super) fn is_any(&self) -> bool {
        self.counts != [0; 3]
    }

    pub(super) fn are_begun(&self) -> bool {
        self.is_any() || self.has_unconfirmed()
    }

    pub(super) fn on_push(&mut self, frame: &[u8]) -> Push {
        if frame.starts_with(b"-") {
            // The datastore refuses the oldest unconfirmed command.
            return if self.unconfirmed.pop_front().is_some() { Push::Answer } else { Push::More };
        }
        let Some((topic, count)) = confirmation(frame) else { return Push::More };
        // Redis counts channels and patterns together, shard channels separately.
        let others = match topic {
            Topic::Channel => self.counts[Topic::Pattern as usize],
            Topic::Pattern => self.counts[Topic::Channel as usize],
            Topic::ShardChannel => 0,
        };
        self.counts[topic as usize] = count.saturating_sub(others);
        let Some(oldest) = self.unconfirmed.front_mut().filter(|oldest| oldest.topic == topic) else {
            return Push::More;
        };
        let is_last = match &mut oldest.left {
            Some(left) => {
                *left -= 1;
                *left == 0
            }
            None => self.counts[topic as usize] == 0,
        };
        if !is_last {
            return Push::More;
        }
        self.unconfirmed.pop_front();
        Push::Answer
    }
}

/// Returns the kind and the new count of subscriptions in a confirmation. `None` if the frame is a message.
fn confirmation(frame: &[u8]) -> Option<(Topic, u32)> {
    let kind = frame.split(|byte| *byte == b'\n').nth(2)?.strip_suffix(b"\r")?;
    let topic = match kind {
        b"subscribe" | b"unsubscribe" => Topic::Channel,
        b"psubscribe" | b"punsubscribe" => Topic::Pattern,
        b"ssubscribe" | b"sunsubscribe" => Topic::ShardChannel,
        _ => return None,
    };
    // The count is the last element and contains no colon.
    let count = &frame[memchr::memrchr(b':', frame)? + 1..];
    Some((topic, u32::try_from(canonical(count.strip_suffix(b"\r\n")?)?).ok()?))
}

/// Handles a request of a subscribed RESP2 client, which could not distinguish other replies from messages.
pub(super) fn while_subscribed(request: &Request<'_>, reply: &mut Vec<u8>) -> NextStep {
    match request.command.name {
        "quit" | "reset" => NextStep::Serve,
        "ping" if request.args > 2 => say("ERR wrong number of arguments for 'ping' command", reply),
        "ping" => {
            encode::array_head(2, reply);
            encode::bulk(b"pong", reply);
            encode::bulk(request.argument(1).unwrap_or_default(), reply);
            NextStep::Reply
        }
        _ => {
            let name = request.command.full_name();
            let code = if name == "exec" { "EXECABORT Transaction discarded because of:" } else { "ERR" };
            let allowed = "(P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET";
            say(&format!("{code} Can't execute '{name}': only {allowed} are allowed in this context"), reply)
        }
    }
}

/// Confirms UNSUBSCRIBE for a client without subscriptions.
pub(super) fn confirm_nothing(request: &Request<'_>, version: Version, reply: &mut Vec<u8>) {
    let mut confirm = |name: Option<&[u8]>| {
        encode::push_head(3, version, reply);
        encode::bulk(request.command.name.as_bytes(), reply);
        match name {
            Some(name) => encode::bulk(name, reply),
            None => encode::null(version, reply),
        }
        encode::integer(0, reply);
    };
    match request.args {
        1 => confirm(None),
        _ => request.arguments().skip(1).for_each(|name| confirm(Some(name))),
    }
}
