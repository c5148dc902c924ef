//! The keys of other shards that scripts use without declaring them. Such a key is read and written at the wrong datastore.
//! KEYS, SCAN, DBSIZE and FLUSHDB count as uses of such keys, because they cover only one datastore. So do the
//! patterns of SORT.
//! Owns: the rule for `owners.lua`, and the count of what that has found.
//!
//! The rule is a letter, the shard's ranges, a semicolon, and then the hash tag and the prefixes, each behind its length and a
//! colon. The letter `c` only counts. The others refuse: `m` and `s` name a hash that the recorder computes, and `x` stands
//! for any other one, with which a key needs the tag or the prefix of a declared key.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use dynomite_protocol::Keys;
use dynomite_protocol::resp::commands::COMMANDS;
use dynomite_protocol::resp::facts;
use dynomite_ring::{HashKind, TokenSet, common_prefix};

use crate::model::effect::Value;
use crate::transport::view::View;

/// A last argument of a script, which follows the rule. It precedes `DATACENTER`.
pub const OWNERS: &str = "dyn_o_mite:owners";
/// It begins with the error of Redis Cluster.
const NOT_LOCAL: &str = "Script attempted to access a non local key in a cluster node. Dynomite:";
const SOME_KEYS: &str = "The keys of a script need a common hash_tag or one of hash_prefixes";
const ALL_KEYS: &str = "A script sees the keys of only one node. Send KEYS, SCAN, DBSIZE or FLUSHDB from the client, or \
                        begin the pattern with a hash_tag or one of hash_prefixes";
/// A suspect with this prefix stands for all keys that begin with its rest.
const LISTING: &str = "dyn_o_mite:listing:";
/// So many keys of one run of a script are reported.
const SUSPECTS_MAX: usize = 256;
/// The first byte of a script's last element in the list of records, if that has such keys. MessagePack never uses it.
const SUSPECTS_MARK: u8 = 0xc1;
const PREFIXES_MAX: usize = 8;

/// The uses of keys of other shards since the start of the process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForeignKeys {
    pub count: u64,
    /// Values for `hash_prefixes` that would have kept these keys with the declared ones.
    pub prefixes: BTreeSet<String>,
}

/// Returns the text of `owners.lua`.
pub(super) fn function() -> String {
    // For each name: whether it has keys, and whether these are ever elsewhere than in its first argument.
    let mut names = BTreeMap::<&str, (bool, bool)>::new();
    for command in COMMANDS.iter().filter(|command| facts::flags(command).all(|flag| flag != "noscript")) {
        let known = names.entry(command.name.split(' ').next().unwrap_or_default()).or_default();
        known.0 |= command.keys != Keys::None;
        known.1 |= !matches!(command.keys, Keys::None | Keys::At(1));
    }
    let list = |wanted| {
        let chosen = names.iter().filter(|(_, kind)| **kind == wanted);
        chosen.fold(" ".to_owned(), |list, (name, _)| list + name + " ")
    };
    include_str!("owners.lua")
        .replace("@KEYLESS@", &list((false, false)))
        .replace("@SEVERAL_KEYS@", &list((true, true)))
        .replace("@SUSPECTS_MAX@", &SUSPECTS_MAX.to_string())
        .replace("@NOT_LOCAL@", NOT_LOCAL)
        .replace("@SOME_KEYS@", SOME_KEYS)
        .replace("@ALL_KEYS@", ALL_KEYS)
        .replace("@LISTING@", LISTING)
}

/// `None`: the shard has every key.
pub fn rule(view: &View) -> Option<Vec<u8>> {
    if view.tokens.size() == TokenSet::all().size() {
        return None;
    }
    let partitioner = &view.settings.partitioner;
    let mut head = String::from(match partitioner.hash {
        _ if !view.settings.refuses_foreign_keys => "c",
        HashKind::Murmur => "m",
        HashKind::RedisCluster => "s",
        _ => "x",
    });
    for (first, last) in view.tokens.ranges().iter().filter(|_| view.settings.refuses_foreign_keys) {
        let _ = write!(head, "{first}-{last},");
    }
    let (mut rule, tag) = ((head + ";").into_bytes(), partitioner.tag.map(|tag| [tag.open, tag.close]));
    let prefixes = partitioner.prefixes.iter().map(String::as_bytes);
    for text in [tag.as_ref().map_or(&[][..], |tag| tag)].into_iter().chain(prefixes) {
        rule.extend([format!("{}:", text.len()).as_bytes(), text].concat());
    }
    Some(rule)
}

impl ForeignKeys {
    /// Takes the elements that one script has added to the list of records.
    pub(crate) fn record(&mut self, records: &[Value<'_>], view: &View) {
        let Some([SUSPECTS_MARK, list @ ..]) = records.last().and_then(Value::text) else { return };
        let mut rest = list;
        let mut keys = std::iter::from_fn(|| {
            let (length, tail) = rest.split_at(rest.iter().position(|byte| *byte == b':')?);
            let key;
            (key, rest) = tail[1..].split_at_checked(str::from_utf8(length).ok()?.parse().ok()?)?;
            Some(key)
        });
        let declared = keys.next().unwrap_or_default();
        for key in keys {
            let listed = key.strip_prefix(LISTING.as_bytes());
            if listed.is_some() || !view.tokens.contains(view.settings.token(key)) {
                self.count += 1;
                self.add_prefix(common_prefix(declared, listed.unwrap_or(key)));
            }
        }
    }

    pub(crate) fn add(&mut self, other: &ForeignKeys) {
        self.count += other.count;
        other.prefixes.iter().for_each(|prefix| self.add_prefix(prefix.clone()));
    }

    /// No value of `hash_prefixes` may begin with another one, so prefixes of one namespace are joined.
    fn add_prefix(&mut self, mut prefix: String) {
        self.prefixes.retain(|known| {
            let common = common_prefix(known.as_bytes(), prefix.as_bytes());
            let is_other = common.is_empty();
            prefix = if is_other { std::mem::take(&mut prefix) } else { common };
            is_other
        });
        if !prefix.is_empty() && self.prefixes.len() < PREFIXES_MAX {
            self.prefixes.insert(prefix);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each pair has a declared key and an undeclared one.
    #[track_caller]
    fn check(pairs: &[(&str, &str)], prefixes: &[&str]) {
        let mut found = ForeignKeys::default();
        pairs.iter().for_each(|(one, other)| found.add_prefix(common_prefix(one.as_bytes(), other.as_bytes())));
        assert_eq!(found.prefixes.iter().collect::<Vec<_>>(), prefixes);
    }

    #[test]
    fn the_prefixes_cover_all_keys_and_none_begins_with_another() {
        check(&[("dramatiq", "dramatiq:default.msgs")], &["dramatiq"]);
        check(&[("app:\u{1}tags\u{1}news", "app:item1")], &["app:"]);
        check(&[("job:17", "job:17:lock")], &["job:"]);
        check(&[("bull:mail:wait", "bull:mail:1")], &["bull:mail:"]);
        check(&[("bull:mail:wait", "bull:mail:1"), ("bull:sms:wait", "bull:sms:1")], &["bull:"]);
        check(&[("rq:a", "rq:b"), ("rate:a", "rate:b"), ("apple", "april"), ("", "x")], &["rate:", "rq:"]);
    }
}
