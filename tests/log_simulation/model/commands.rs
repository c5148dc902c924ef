//! The commands of the model, written without their key: the replies that Redis gives, and the changes that a reply stands for.
//!
//! Two of them are not Redis commands. `LIMIT AMOUNT MILLIS` is the script of a rate limiter: INCRBY, and PEXPIRE if that has
//! created the key. `RENAME COMMAND…` makes another key with that command, and renames it to this one.

use super::value::{Change, Type, Update, Value};
use super::{Key, Words};

/// Stands for a reply that the client has not got.
const UNKNOWN: &str = "?";
/// The amounts of increments are distinct bits of this mask, and the values that requests write have none of its bits.
const AMOUNTS: i64 = 0xffff;

fn strs(words: &[String]) -> Vec<&str> {
    words.iter().map(String::as_str).collect()
}

fn one(word: impl ToString) -> Words {
    vec![word.to_string()]
}

fn number(word: &str) -> i64 {
    word.parse().unwrap_or(0)
}

fn read_type(words: &[String]) -> Option<Type> {
    Some(match words[0].as_str() {
        "GET" => Type::Text,
        "HGETALL" => Type::Hash,
        "SMEMBERS" => Type::Set,
        "ZRANGE" => Type::Sorted,
        "LRANGE" => Type::List,
        "XLEN" => Type::Stream,
        _ => return None,
    })
}

pub fn is_read(words: &[String]) -> bool {
    read_type(words).is_some()
}

/// Returns true for the writes that need no leader at `dc_one`.
pub fn is_simple(words: &[String]) -> bool {
    match strs(words)[..] {
        ["SET" | "PEXPIRE", _] | ["SET", _, "PX", _] => true,
        [name, ..] => ["DEL", "INCRBY", "HSET", "HDEL", "HINCRBY", "SADD", "SREM", "ZADD", "ZREM"].contains(&name),
        [] => false,
    }
}

pub fn time_to_live(words: &[String]) -> Option<u64> {
    match strs(words)[..] {
        ["SET", .., "PX", millis] | ["PEXPIRE", millis, ..] | ["LIMIT", _, millis] => millis.parse().ok(),
        _ => None,
    }
}

/// Returns the changes of a command that has got this reply.
pub fn changes(words: &[String], reply: &[String]) -> Vec<Change> {
    let update = |kind, update| vec![Change::Update(kind, update)];
    let (own, millis) = (str::to_owned, time_to_live(words));
    let pop = |kind| match reply.first().map(String::as_str) {
        None => Vec::new(),
        Some(UNKNOWN) => update(kind, Update::RemoveAny),
        Some(name) => update(kind, Update::Remove(own(name))),
    };
    match strs(words)[..] {
        ["SET", _, "NX", ..] if reply.is_empty() => Vec::new(),
        ["SET", ..] => vec![Change::Overwrite(Value::read(Type::Text, &words[1..2]), millis)],
        ["DEL"] => vec![Change::Overwrite(None, None)],
        ["RENAME", ..] => {
            let mut other = Key::default();
            changes(&words[1..], reply).iter().for_each(|change| other.apply(change, 0));
            vec![Change::Overwrite(other.value, None)]
        }
        ["PEXPIRE" | "PERSIST", ..] if reply == ["0"] => Vec::new(),
        ["PEXPIRE" | "PERSIST", ..] => vec![Change::Deadline(millis)],
        ["LIMIT", amount, _] if reply == [amount] => {
            vec![Change::Update(Type::Text, Update::Add(String::new(), number(amount))), Change::Deadline(millis)]
        }
        ["INCRBY" | "LIMIT", amount, ..] => update(Type::Text, Update::Add(String::new(), number(amount))),
        ["APPEND", text] => update(Type::Text, Update::Append(own(text))),
        ["HSET", field, value] => update(Type::Hash, Update::Put(own(field), own(value))),
        ["HDEL", field] => update(Type::Hash, Update::Remove(own(field))),
        ["HINCRBY", field, amount] => update(Type::Hash, Update::Add(own(field), number(amount))),
        ["SADD", member] => update(Type::Set, Update::Put(own(member), String::new())),
        ["SREM", member] => update(Type::Set, Update::Remove(own(member))),
        ["SPOP"] => pop(Type::Set),
        ["ZADD", score, member] => update(Type::Sorted, Update::Put(own(member), own(score))),
        ["ZINCRBY", amount, member] => update(Type::Sorted, Update::Add(own(member), number(amount))),
        ["ZREM", member] => update(Type::Sorted, Update::Remove(own(member))),
        ["ZPOPMIN"] => pop(Type::Sorted),
        ["RPUSH", element] => update(Type::List, Update::PushBack(own(element))),
        ["LPUSH", element] => update(Type::List, Update::PushFront(own(element))),
        ["LPOP"] => pop(Type::List),
        ["LTRIM", first, "-1"] => update(Type::List, Update::KeepLast(-number(first) as usize)),
        ["XADD", "*", _, value] => update(Type::Stream, Update::PushBack(own(value))),
        ["XADD", "MAXLEN", count, "*", _, value] => {
            [Update::PushBack(own(value)), Update::KeepLast(number(count) as usize)]
                .map(|update| Change::Update(Type::Stream, update))
                .into()
        }
        _ if is_read(words) => Vec::new(),
        _ => panic!("the model lacks {words:?}"),
    }
}

/// Returns a reply for each set of changes that a command without a reply may have made.
pub fn guesses(words: &[String]) -> Vec<Words> {
    match strs(words)[..] {
        ["SET", _, "NX", ..] => vec![one("OK"), Vec::new()],
        ["PEXPIRE" | "PERSIST", ..] => vec![one(1), one(0)],
        ["LIMIT", amount, _] => vec![one(amount), one(0)],
        _ => vec![one(UNKNOWN)],
    }
}

/// Returns the replies that one Redis may give, in the form of `normalized`.
pub(super) fn replies(key: &Key, words: &[String]) -> Vec<Words> {
    let value = key.value.as_ref();
    let items = value.map_or(&[][..], |value| &value.items);
    let get = |name| value.and_then(|value| value.get(name));
    let (flag, sum) = (|is: bool| one(u8::from(is)), |name, amount| one(get(name).map_or(0, number) + number(amount)));
    let reply = match strs(words)[..] {
        ["SET", _, "NX", ..] if value.is_some() => Vec::new(),
        ["SET", _, "GET"] => value.map_or_default(Value::words),
        ["SET" | "RENAME" | "LTRIM", ..] => one("OK"),
        ["DEL"] | ["PEXPIRE", _] => flag(value.is_some()),
        ["PEXPIRE", _, "NX"] => flag(value.is_some() && key.deadline.is_none()),
        ["PERSIST"] => flag(key.deadline.is_some()),
        ["INCRBY" | "LIMIT", amount, ..] => sum("", amount),
        ["HINCRBY", name, amount] | ["ZINCRBY", amount, name] => sum(name, amount),
        ["APPEND", text] => one(get("").map_or(0, str::len) + text.len()),
        ["HSET" | "SADD", name, ..] | ["ZADD", _, name] => flag(get(name).is_none()),
        ["HDEL" | "SREM" | "ZREM", name] => flag(get(name).is_some()),
        ["SPOP"] if value.is_some() => return items.iter().map(|(name, _)| one(name)).collect(),
        ["ZPOPMIN"] => {
            let lowest = items.iter().min_by_key(|(_, score)| number(score));
            lowest.map_or_default(|(name, score)| vec![name.clone(), score.clone()])
        }
        ["LPOP" | "SPOP"] => items.first().map_or_default(|(name, _)| one(name)),
        ["RPUSH" | "LPUSH", _] => one(items.len() + 1),
        ["XADD", ..] => one(UNKNOWN),
        ["XLEN"] => one(items.len()),
        _ if is_read(words) => value.map_or_default(Value::words),
        _ => panic!("the model lacks {words:?}"),
    };
    vec![reply]
}

/// Removes from a reply what the model leaves open: the order of fields and members, and the id of an entry.
pub fn normalized(words: &[String], reply: &[String]) -> Words {
    match read_type(words) {
        Some(kind) => Value::read(kind, reply).as_ref().map_or_default(Value::words),
        None if words[0] == "XADD" => one(UNKNOWN),
        None => reply.to_vec(),
    }
}

/// Returns whether the key existed before an update, if its reply tells that.
pub fn has_found_key(words: &[String], reply: &[String]) -> Option<bool> {
    match (&strs(words)[..], reply.first()?.as_str()) {
        (_, UNKNOWN) => None,
        (["INCRBY" | "LIMIT", amount, ..], sum) => Some(sum != *amount),
        (["APPEND", text], length) => Some(number(length) != text.len() as i64),
        (["RPUSH" | "LPUSH", _], length) => Some(length != "1"),
        (["HINCRBY", _, amount] | ["ZINCRBY", amount, _], sum) if sum != *amount => Some(true),
        (["HSET" | "SADD" | "ZADD", ..], "0") | (["HDEL" | "SREM" | "ZREM", _], "1") => Some(true),
        (["SPOP" | "LPOP" | "ZPOPMIN"], _) => Some(true),
        _ => None,
    }
}

/// Returns true if a reply contains what another command has written.
pub fn reveals(words: &[String], reply: &[String], other: &[String]) -> bool {
    let Some(shown) = reply.first().and_then(|word| word.parse::<i64>().ok()) else { return false };
    match (&strs(words)[..], &strs(other)[..]) {
        (["LPOP"], ["RPUSH" | "LPUSH", value]) | (["SET", _, "GET"], ["SET", value, ..]) => number(value) == shown,
        (["INCRBY" | "LIMIT", ..], ["SET", value, ..]) | (["HINCRBY", ..], ["HSET", _, value]) => {
            number(value) == shown & !AMOUNTS
        }
        (["INCRBY" | "LIMIT", ..], ["INCRBY" | "LIMIT", amount, ..]) | (["HINCRBY", ..], ["HINCRBY", _, amount]) => {
            number(amount) & shown & AMOUNTS != 0
        }
        _ => false,
    }
}

/// Returns true if increments or appends can turn the first value into the second one.
pub fn is_part(value: &str, whole: &str) -> bool {
    match (value.parse::<i64>(), whole.parse::<i64>()) {
        (Ok(value), Ok(whole)) => value & !whole == 0,
        _ => whole.starts_with(value),
    }
}

/// Returns true if the words of a value seem to contain what a command writes.
pub fn is_shown_in(words: &[String], value: &[String]) -> bool {
    words.iter().skip(1).any(|word| value.iter().any(|whole| is_part(word, whole) || whole.contains(word.as_str())))
}
