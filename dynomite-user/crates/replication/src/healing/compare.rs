//! Compares what replicas hold under a key.
//! Owns: which of them are behind. Knows nothing of: connections.

use dynomite_protocol::Database;

/// Returns for each key a digest, whose form the script describes.
pub const SCRIPT: &str = concat!("local more = {}\n", include_str!("digest.lua"));
const SCRIPT_WITH_LOG: &str = concat!(include_str!("digest_more.lua"), include_str!("digest.lua"));
/// Of longer collections, and of strings that are 64 times as long, only the length and the ends are compared.
const LENGTH_MAX: &str = "5000";

/// The prefix of the nodes' own keys, which are not the same on all replicas.
const OWN_KEYS: &[u8] = b"dyn_o_mite:";

pub fn is_compared(name: &[u8]) -> bool {
    !Database::of_name(name).1.starts_with(OWN_KEYS)
}

/// Returns true if there is no such key.
pub fn is_missing(digest: &[u8]) -> bool {
    digest == b"no"
}

/// Returns true if equal digests do not prove equal content.
pub(crate) fn is_partial(digest: &[u8]) -> bool {
    digest.starts_with(b"~")
}

/// Returns true if the key has a time to live. The digest does not say which.
pub fn expires(digest: &[u8]) -> bool {
    digest.starts_with(b"e") || digest.starts_with(b"~e")
}

/// Returns the words of the command whose reply has a digest for each key, or for the first ones if they are large.
/// To a node with the log, EVAL from another node is a plain write.
pub fn command<'a>(keys: &[&'a [u8]], count: &'a str, has_log: bool) -> Vec<&'a [u8]> {
    let (name, script) = if has_log { ("EVAL_RO", SCRIPT_WITH_LOG) } else { ("EVAL", SCRIPT) };
    let head = [name, script, count].map(str::as_bytes);
    head.into_iter().chain(keys.iter().copied()).chain([LENGTH_MAX.as_bytes()]).collect()
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyComparison {
    Equal,
    /// These replicas, by their numbers, must get the state of the others.
    Behind(Vec<usize>),
    /// No state is that of most replicas.
    Undecided,
}

/// The state of a key at a replica.
struct KeyState {
    datacenter: usize,
    digest: Vec<u8>,
}

/// `held_at`: the datacenter of each replica, and what it holds in the form of the script; `None`: it could not be asked. `right`: this replica
/// is right, whatever the others hold.
pub fn compare<D: PartialEq>(held_at: &[(D, Option<&[u8]>)], right: Option<usize>) -> KeyComparison {
    let parse = |(datacenter, held): &(D, Option<&[u8]>)| -> Option<KeyState> {
        let datacenter = held_at.iter().position(|(other, _)| other == datacenter)?;
        Some(KeyState { datacenter, digest: (*held)?.to_vec() })
    };
    let all: Vec<Option<KeyState>> = held_at.iter().map(parse).collect();
    let known = || all.iter().flatten();
    let Some(first) = known().next() else { return KeyComparison::Equal };
    if known().all(|held| held.digest == first.digest) {
        return KeyComparison::Equal;
    }
    let right = match right {
        Some(right) => all[right].as_ref().map(|held| &held.digest),
        None => most(&all),
    };
    let Some(right) = right else { return KeyComparison::Undecided };
    let is_behind = |held: &Option<KeyState>| held.as_ref().is_some_and(|held| held.digest != *right);
    KeyComparison::Behind((0..all.len()).filter(|number| is_behind(&all[*number])).collect())
}

/// Returns a replica that lacks the key, if that is right: most replicas lack it, and no datacenter's majority has one value.
/// `has_had_keys`: the replica is neither new nor emptied, so it lacks a key because that was deleted.
pub(crate) fn deleted_at<D: PartialEq>(
    held_at: &[(D, Option<&[u8]>)],
    has_had_keys: impl Fn(usize) -> bool,
) -> Option<usize> {
    let lacks = |number: &usize| held_at[*number].1.is_some_and(is_missing) && has_had_keys(*number);
    let is_of_quorum = |(datacenter, held): &(D, Option<&[u8]>)| {
        let near = held_at.iter().filter(|(other, _)| other == datacenter);
        held.is_none_or(|held| !is_missing(held))
            && 2 * near.clone().filter(|(_, other)| other == held).count() > near.count()
    };
    let mut lacking = (0..held_at.len()).filter(lacks);
    let has_most = 2 * lacking.clone().count() > held_at.len() && !held_at.iter().any(is_of_quorum);
    lacking.next().filter(|_| has_most)
}

/// Returns true if a replica has the right state and no hint for the key. `behind`: the result of `compare` for `held_at`.
pub(crate) fn has_source<D>(
    held_at: &[(D, Option<&[u8]>)],
    behind: &[usize],
    has_hint: impl Fn(usize) -> bool,
) -> bool {
    // A replica that could not be asked is not among those behind, but it may have any state.
    let is_right = |number: usize| held_at[number].1.is_some() && !behind.contains(&number);
    (0..held_at.len()).any(|number| is_right(number) && !has_hint(number))
}

/// Returns the state that most replicas have, unless most of another datacenter have something else: a quorum may have acknowledged that.
/// That a key is missing is never right: a datastore that has lost its data must not make the others delete theirs.
fn most(all: &[Option<KeyState>]) -> Option<&Vec<u8>> {
    let has_most = |digest: &Vec<u8>, some: &dyn Fn(&KeyState) -> bool, count: usize| {
        all.iter().flatten().filter(|held| some(held) && held.digest == *digest).count() * 2 > count
    };
    let known = || all.iter().flatten();
    let right = known().find(|held| !is_missing(&held.digest) && has_most(&held.digest, &|_| true, all.len()))?;
    let is_other = |held: &KeyState| {
        let here = |other: &KeyState| other.datacenter == held.datacenter;
        let count = known().filter(|other| here(other)).count();
        held.digest != right.digest && !is_missing(&held.digest) && has_most(&held.digest, &here, count)
    };
    (!known().any(is_other)).then_some(&right.digest)
}

/// Returns a key as it can be shown in a log.
pub fn shown(key: &[u8]) -> String {
    const CHARS_MAX: usize = 100;
    String::from_utf8_lossy(key).chars().take(CHARS_MAX).flat_map(char::escape_debug).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replicas are separated by spaces, datacenters by bars. `!`: this one is right.
    #[track_caller]
    fn check(held: &str, expected: KeyComparison) {
        let replicas = held.split(" | ").enumerate();
        let replicas = replicas.flat_map(|(number, replicas)| replicas.split(' ').map(move |held| (number, held)));
        let replicas: Vec<_> = replicas.collect();
        let right = replicas.iter().position(|(_, held)| held.starts_with('!'));
        let replicas = replicas
            .into_iter()
            .map(|(datacenter, held)| (datacenter, (held != "-").then(|| held.trim_start_matches('!').as_bytes())));
        assert_eq!(compare(&replicas.collect::<Vec<_>>(), right), expected, "{held:?}");
    }

    #[test]
    fn a_replica_that_was_not_asked_is_no_source() {
        let held = [Some("a"), Some("a"), Some("a"), Some("b"), None].map(|held| (0, held.map(str::as_bytes)));
        assert_eq!(compare(&held, None), KeyComparison::Behind(vec![3]));
        for (hinted, expected) in [(&[0, 1][..], true), (&[0, 1, 2], false)] {
            assert_eq!(has_source(&held, &[3], |number| hinted.contains(&number)), expected, "{hinted:?}");
        }
    }

    #[test]
    fn the_absence_of_a_majority_counts_unless_its_replicas_are_new() {
        let deleted = |held: &[(u8, &'static str)], new: &[usize]| {
            let held: Vec<_> = held.iter().map(|(datacenter, held)| (datacenter, Some(held.as_bytes()))).collect();
            deleted_at(&held, |number| !new.contains(&number))
        };
        let three = [(0, "a"), (0, "no"), (0, "no")];
        assert_eq!([deleted(&three, &[]), deleted(&three, &[2]), deleted(&three[..2], &[])], [Some(1), None, None]);
        assert_eq!(deleted(&[(1, "a"), (0, "no"), (0, "no")], &[]), None);
    }

    #[test]
    fn nodes_take_the_script_for_a_read() {
        assert!(dynomite_protocol::resp::script_text::only_reads(SCRIPT.as_bytes()));
    }

    #[test]
    fn most_replicas_are_right() {
        check("a a a", KeyComparison::Equal);
        check("a - a", KeyComparison::Equal);
        check("a b a", KeyComparison::Behind(vec![1]));
        check("no b b", KeyComparison::Behind(vec![0]));
        check("a no no", KeyComparison::Undecided);
        check("a b", KeyComparison::Undecided);
        check("a b c", KeyComparison::Undecided);
        // The replica that cannot be asked may agree with either.
        check("a b - a", KeyComparison::Undecided);
        check("a b - a a", KeyComparison::Behind(vec![1]));
        check("- -", KeyComparison::Equal);
        // A quorum may have acknowledged what is only in one datacenter.
        check("a a a | b b b | b b b", KeyComparison::Undecided);
        check("a a b | a a a", KeyComparison::Behind(vec![2]));
        check("a a a | no", KeyComparison::Behind(vec![3]));
        // An operator decides.
        check("a !b", KeyComparison::Behind(vec![0]));
        check("a !no a", KeyComparison::Behind(vec![0, 2]));
    }
}
