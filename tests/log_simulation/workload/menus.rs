//! The commands that a key gets. Each key has a few of those of one type, so that they meet often.

use super::wire::Form;
use crate::features::{Feature, Features};
use crate::model::{Rules, Words};

/// `N` is a unique number, `I` a unique bit, `A` a unique text, `B` a long value, `E` one of two elements, `T` a time to live, and
/// `S` a short one. Each type has its read, and then its writes.
type Commands = (&'static str, &'static [&'static str]);

const TEXT: Commands = ("GET", &["SET N", "SET N NX", "SET N GET", "SET N PX T", "SET N NX PX T", "APPEND A", "DEL"]);
#[rustfmt::skip]
const COUNTER: Commands = ("GET", &[
    "INCRBY I", "INCRBY I", "INCRBY I", "SET N", "SET N PX T", "DEL", "INCRBY I;PEXPIRE T", "INCRBY I;PEXPIRE T NX", "SET N;INCRBY I",
]);
#[rustfmt::skip]
const HASH: Commands = ("HGETALL", &[
    "HSET E N", "HSET E N", "HINCRBY E I", "HINCRBY E I", "HDEL E", "DEL", "HSET a N;HSET b N", "HSET E N;PEXPIRE T", "RENAME HSET E N",
]);
const SET: Commands = ("SMEMBERS", &["SADD E", "SADD N", "SREM E", "SPOP", "DEL", "SADD N;PEXPIRE T", "RENAME SADD N"]);
#[rustfmt::skip]
const SORTED: Commands = ("ZRANGE 0 -1 WITHSCORES", &[
    "ZADD N E", "ZADD N E", "ZINCRBY I E", "ZREM E", "ZPOPMIN", "DEL", "ZADD N E;PEXPIRE T", "RENAME ZADD N E",
]);
#[rustfmt::skip]
const LIST: Commands = ("LRANGE 0 -1", &[
    "RPUSH N", "RPUSH N", "LPUSH N", "LPOP", "LPOP", "DEL", "RPUSH N;LTRIM -2 -1", "RPUSH N;PEXPIRE T", "DEL;RPUSH N", "RENAME RPUSH N",
]);
const STREAM: Commands = ("XLEN", &["XADD * f N", "XADD * f N", "XADD * f N", "XADD * f N;PEXPIRE T", "DEL"]);
const LONG: Commands = ("GET", &["SET B", "SET B", "SET B NX"]);
const SEVERAL_TYPES: Commands = ("", &["SET N", "INCRBY I", "HSET E N", "SADD N", "ZADD N E", "RPUSH N", "DEL"]);
/// The commands of a connection's own keys. Their final value does not depend on the replica that executes them.
const OWN: Commands = ("GET", &["SET N", "SET N", "SET N NX", "SET N NX", "SET N GET", "INCRBY I", "DEL"]);

pub struct Menu {
    read: &'static str,
    /// The requests from which each one is chosen.
    requests: Vec<&'static str>,
    features: Features,
}

impl Menu {
    pub fn random(rules: Rules, features: Features, random: &mut fastrand::Rng) -> Menu {
        let has = |feature| features.has(feature);
        let mut types = vec![TEXT, COUNTER, COUNTER, HASH, SET, SORTED, LIST];
        types.extend([STREAM; 2].iter().filter(|_| has(Feature::Streams)));
        types.extend([LONG].iter().filter(|_| has(Feature::LargeValues)));
        types.extend([LONG; 4].iter().filter(|_| has(Feature::Overflow)));
        types.extend([SEVERAL_TYPES].iter().filter(|_| rules == Rules::Conflicts));
        let chosen = if rules == Rules::OwnWrites { OWN } else { types[random.usize(..types.len())] };
        let (read, writes) = chosen;
        let mut requests: Vec<&str> = (0..random.usize(2..6)).map(|_| writes[random.usize(..writes.len())]).collect();
        if chosen == COUNTER && has(Feature::ShortDeadlines) && random.bool() {
            requests = vec![if has(Feature::Scripts) { "LIMIT I S" } else { "INCRBY I;PEXPIRE S NX" }];
        } else if ![OWN, SEVERAL_TYPES].contains(&chosen) && random.u8(..3) == 0 {
            requests.extend(["PEXPIRE T", ["PEXPIRE T", "PERSIST"][random.usize(..2)]]);
        }
        // A trim may miss concurrent entries, and the model does not know their ids.
        requests.extend(["XADD MAXLEN 2 * f N"].iter().filter(|_| chosen == STREAM && rules == Rules::OneHolder));
        requests.extend([read].iter().filter(|_| rules != Rules::Conflicts));
        Menu { read, requests, features }
    }

    pub fn has_several_types(&self) -> bool {
        self.read == SEVERAL_TYPES.0
    }

    /// Returns the request with this number on the key with this number.
    pub fn choose(
        &self,
        (key, request): (usize, usize),
        only_reads: bool,
        large_values: &mut usize,
        random: &mut fastrand::Rng,
    ) -> (Vec<Words>, Form) {
        let text = if only_reads { self.read } else { self.requests[random.usize(..self.requests.len())] };
        let unique = (16 * key + request) << 16;
        let mut fill = |word: &str| match word {
            "N" => unique.to_string(),
            "I" => (1 << request).to_string(),
            "A" => format!("x{request}"),
            "B" => format!("{unique}~{}", self.length(large_values, random)),
            "E" => random.char('a'..='b').to_string(),
            "T" if !self.features.has(Feature::ShortDeadlines) || random.u8(..3) == 0 => {
                (600_000 + 200_000 * request).to_string()
            }
            "T" | "S" => [10, 40, 150, 1000][random.usize(..4)].to_string(),
            word => word.to_owned(),
        };
        let commands: Vec<Words> = text.split(';').map(|command| command.split(' ').map(&mut fill).collect()).collect();
        let is_scripted = self.features.has(Feature::Scripts) && !self.has_several_types();
        let form = match commands[0][0].as_str() {
            "LIMIT" => Form::Limiter,
            "RENAME" => Form::Rename,
            _ if is_scripted && !only_reads && random.usize(..6) < 2 * commands.len() - 1 => Form::Script,
            _ if commands.len() > 1 => Form::Transaction,
            _ => Form::Plain,
        };
        (commands, form)
    }

    /// Returns a length of which each order of magnitude is equally likely.
    fn length(&self, large_values: &mut usize, random: &mut fastrand::Rng) -> usize {
        let bits = if *large_values > 0 && random.u8(..8) == 0 {
            *large_values -= 1;
            random.u32(17..21)
        } else if self.features.has(Feature::Overflow) {
            12
        } else {
            random.u32(..16)
        };
        random.usize(1 << bits..2 << bits)
    }
}
