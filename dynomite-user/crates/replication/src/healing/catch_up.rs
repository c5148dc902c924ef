//! Copies some keys to a datastore, usually this node's, from replicas that have not missed their writes. The head of `healing` says why the steps are
//! right.
//! Owns: the order of the steps, and the choice of the source. Knows nothing of: connections; the simulation runs it as well.

use std::collections::BTreeMap;

use dynomite_protocol::Key;
use dynomite_ring::PeerId;
use dynomite_state::{MissedAt, PauseStatus, PauseStep};

use super::compare::is_missing;
use crate::quiescence::{FillDecision, Quiet};

/// In the form of `compare::SCRIPT`.
pub type Digest = Vec<u8>;

/// A replica has missed writes of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StaleKey {
    /// The key's number in the batch.
    pub key: usize,
    pub replica: PeerId,
    pub at: MissedAt,
}

/// A replica of a key. This node is one, too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replica {
    pub peer: PeerId,
    /// It can be read now.
    pub is_there: bool,
    /// The same number at every node.
    pub rank: usize,
}

/// The cluster, as far as a batch needs it.
pub trait BatchContext {
    /// Asks all members, this node too, for one step of the pause.
    fn pause(&mut self, step: PauseStep) -> Result<Vec<PauseStatus>, String>;
    /// Waits a moment between two rounds. Returns false if the writes under way take too long.
    fn wait(&mut self) -> bool;
    /// Asks all members for the replicas that have missed writes of these keys.
    fn behind(&mut self, keys: &[Key]) -> Result<Vec<StaleKey>, String>;
    /// Returns true if a member that may have more hints is away, and the target can wait for it.
    fn awaits_hints(&self) -> bool {
        false
    }
    /// Returns true if `behind` has the answers of all members.
    fn has_all_hints(&self) -> bool {
        true
    }
    /// Returns all replicas of a key, the preferred source first.
    fn replicas(&self, key: &[u8]) -> Vec<Replica>;
    /// Asks all these replicas at once. Returns for each of them a digest of each of its keys.
    fn digests(&mut self, asked: &BTreeMap<PeerId, Vec<&[u8]>>) -> Result<Vec<Vec<Digest>>, String>;
    /// All replicas of a key have missed writes, and these do not have the state that was chosen. They get a hint, since that for unknown keys
    /// may be their only one.
    fn overrule(&mut self, key: &Key, replicas: &[PeerId]);
    /// Gives the target the keys as the source has them. Keys that are missing there are deleted.
    fn copy(&mut self, source: PeerId, keys: &[&Key]) -> Result<(), CatchUpError>;
    /// Lets all members remove their hints for these keys and the target.
    fn remove_hints(&mut self, keys: &[&Key]) -> Result<(), String>;
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Healed {
    pub copied: usize,
    /// The target has the newest state, or the only one.
    pub kept: usize,
    /// The replicas with the newest state of these keys cannot be reached.
    pub postponed: Vec<Key>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatchUpError {
    /// Writes are paused for another node, or the source has just been started: try again soon.
    Busy,
    Failed(String),
}

impl From<String> for CatchUpError {
    fn from(why: String) -> CatchUpError {
        CatchUpError::Failed(why)
    }
}

/// The source of a key's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeySource {
    Copy(PeerId),
    Keep,
    /// The best source cannot be read now.
    Postpone,
    /// No replica is complete.
    Unclear,
}

/// Copies a batch of keys. If that fails, the hints are still there.
///
/// `target`: the replica that has missed writes. C nodes cannot do this themselves, so another node does it for them. It cannot be exact then:
/// see `daemon::healing`.
pub(crate) fn catch_up(keys: &[Key], target: PeerId, around: &mut impl BatchContext) -> Result<Healed, CatchUpError> {
    let healed = under_pause(keys, target, around);
    let ended = around.pause(if healed.is_ok() { PauseStep::End } else { PauseStep::Cancel });
    let healed = healed?;
    // The copy is right in any case. Only a hint may have been kept.
    ended?;
    Ok(healed)
}

fn under_pause(keys: &[Key], target: PeerId, around: &mut impl BatchContext) -> Result<Healed, CatchUpError> {
    let mut quiet = Quiet::default();
    loop {
        let answers = around.pause(PauseStep::Wait)?;
        match quiet.on_round(&answers) {
            FillDecision::Done => break,
            // The end of the previous pause may not have reached that member yet.
            FillDecision::Failed(number) if answers[number] == PauseStatus::Busy => match around.wait() {
                true => quiet = Quiet::default(),
                false => return Err(CatchUpError::Busy),
            },
            FillDecision::Failed(_) => return Err("a member did not pause writes long enough".to_owned().into()),
            FillDecision::Wait if around.wait() => {}
            FillDecision::Wait => return Err("writes of these keys are under way for too long".to_owned().into()),
        }
    }
    let (mut healed, mut sources, mut done) = (Healed::default(), BTreeMap::<PeerId, Vec<&Key>>::new(), Vec::new());
    for (key, origin) in keys.iter().zip(origins(keys, target, around)?) {
        match origin {
            KeySource::Copy(source) => sources.entry(source).or_default().push(key),
            KeySource::Keep => {
                healed.kept += 1;
                done.push(key);
            }
            KeySource::Postpone | KeySource::Unclear => healed.postponed.push(key.clone()),
        }
    }
    for (source, keys) in &sources {
        around.copy(*source, keys)?;
        healed.copied += keys.len();
        done.extend(keys);
    }
    // If a member has gone on too early, the source and this node may have got a write in different moments.
    // No write of these keys has begun at a member that still pauses. What it counts now are late requests whose keys it does not know.
    if !around.pause(PauseStep::Wait)?.iter().all(|status| matches!(status, PauseStatus::Waits(_))) {
        return Err("copying took longer than a member paused writes".to_owned().into());
    }
    around.remove_hints(&done)?;
    Ok(healed)
}

/// Returns the keys that cannot be copied now. This needs no pause, so their writes do not wait in vain.
pub fn postponed(keys: &[Key], target: PeerId, around: &mut impl BatchContext) -> Result<Vec<Key>, String> {
    let (keys, awaits_hints) = (keys.iter().zip(behind_by_key(keys, around)?), around.awaits_hints());
    let postponed =
        keys.filter(|(key, behind)| origin(target, &around.replicas(key), behind, awaits_hints) == KeySource::Postpone);
    Ok(postponed.map(|(key, _)| key.clone()).collect())
}

/// Returns for each key the replicas that have missed writes, and when.
fn behind_by_key(keys: &[Key], around: &mut impl BatchContext) -> Result<Vec<Vec<(PeerId, MissedAt)>>, String> {
    let mut behind = vec![Vec::new(); keys.len()];
    for StaleKey { key, replica, at } in around.behind(keys)? {
        behind.get_mut(key).ok_or("a member sent an invalid reply")?.push((replica, at));
    }
    Ok(behind)
}

/// Chooses the source of each key. The number of questions does not depend on that of the keys, since writes wait meanwhile.
fn origins(keys: &[Key], target: PeerId, around: &mut impl BatchContext) -> Result<Vec<KeySource>, String> {
    let (behind, awaits_hints) = (behind_by_key(keys, around)?, around.awaits_hints());
    let has_all_hints = around.has_all_hints();
    let (mut origins, mut unclear, mut asked) = (Vec::new(), Vec::new(), BTreeMap::<PeerId, Vec<&[u8]>>::new());
    for (number, key) in keys.iter().enumerate() {
        // A rebuild after dropped hints also finds keys of which the target has missed nothing. The source may lack their writes
        // without a hint, if their coordinator has crashed. Only a comparison of all replicas may decide that.
        if has_all_hints && behind[number].iter().all(|(peer, _)| *peer != target) {
            origins.push(KeySource::Keep);
            continue;
        }
        let replicas = around.replicas(key);
        origins.push(origin(target, &replicas, &behind[number], awaits_hints));
        if origins[number] == KeySource::Unclear {
            replicas.iter().for_each(|replica| asked.entry(replica.peer).or_default().push(key));
            unclear.push((number, replicas));
        }
    }
    if unclear.is_empty() {
        return Ok(origins);
    }
    let mut digests: BTreeMap<_, _> =
        asked.keys().zip(around.digests(&asked)?.into_iter().map(Vec::into_iter)).collect();
    for (number, replicas) in unclear {
        let held: Vec<Digest> = replicas.iter().filter_map(|replica| digests.get_mut(&replica.peer)?.next()).collect();
        let (best, wrong) = most_complete(&replicas, &behind[number], &held);
        origins[number] = if wrong.contains(&target) { KeySource::Copy(best) } else { KeySource::Keep };
        // Equal states prove nothing then: each side may have incremented a counter once.
        let is_conflict = replicas.iter().all(|replica| missed_at(replica, &behind[number]).certainly != 0);
        if is_conflict || !wrong.is_empty() {
            around.overrule(&keys[number], &wrong);
        }
    }
    Ok(origins)
}

fn missed_at(replica: &Replica, behind: &[(PeerId, MissedAt)]) -> MissedAt {
    let of_replica = behind.iter().filter(|(peer, _)| *peer == replica.peer);
    of_replica.fold(MissedAt::default(), |all, (_, at)| all.or(*at))
}

/// `behind`: the replicas that have missed writes, and when; this node may be among them.
fn origin(target: PeerId, replicas: &[Replica], behind: &[(PeerId, MissedAt)], awaits_hints: bool) -> KeySource {
    // The source may have missed writes of which only the absent member knows. It must not replace a majority that may have missed none.
    let in_doubt = || {
        replicas.iter().filter(|replica| matches!(missed_at(replica, behind), MissedAt { certainly: 0, perhaps: 1.. }))
    };
    if awaits_hints && in_doubt().any(|replica| replica.peer == target) && in_doubt().count() * 2 > replicas.len() {
        return KeySource::Postpone;
    }
    let others = || replicas.iter().filter(|replica| replica.peer != target);
    let mut complete = others().filter(|replica| missed_at(replica, behind) == MissedAt::default()).peekable();
    if complete.peek().is_some() {
        return complete
            .find(|replica| replica.is_there)
            .map_or(KeySource::Postpone, |source| KeySource::Copy(source.peer));
    }
    match others().all(|replica| replica.is_there) {
        _ if others().next().is_none() || behind.iter().all(|(peer, _)| *peer != target) => KeySource::Keep,
        true => KeySource::Unclear,
        false => KeySource::Postpone,
    }
}

/// All replicas have missed writes, or did not answer. Then the state that most of them have is taken, or else that of the replica whose
/// last missed write is the oldest: it has got all later ones. A replica that may lack any key does not vote for a deletion, and
/// does not lose its key in a tie. `held`: the digest of each.
/// Returns that replica, and those with another state.
fn most_complete(replicas: &[Replica], behind: &[(PeerId, MissedAt)], held: &[Digest]) -> (PeerId, Vec<PeerId>) {
    let all = || replicas.iter().zip(held);
    let is_exact = |replica: &Replica| !missed_at(replica, behind).is_of_any_key();
    let votes = |digest: &Digest| match is_missing(digest) {
        true => (
            all().filter(|(replica, held)| is_missing(held) && is_exact(replica)).count(),
            replicas.iter().all(is_exact),
        ),
        false => (held.iter().filter(|other| *other == digest).count(), true),
    };
    let (best, right) = all()
        .min_by_key(|(replica, digest)| (std::cmp::Reverse(votes(digest)), missed_at(replica, behind), replica.rank))
        .expect("a key without other replicas is kept");
    (best.peer, all().filter(|(_, digest)| *digest != right).map(|(replica, _)| replica.peer).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANY_KEY: u64 = 0;

    /// `replicas`: the others with their ranks; `!`: it cannot be read. This node has the rank 5. `behind`: node and time. `held`: what
    /// each has, this node first.
    #[track_caller]
    fn check(replicas: &[&str], behind: &[(u32, u64)], held: &str, expected: KeySource) {
        let other = |(number, text): (usize, &&str)| Replica {
            peer: PeerId(number as u32 + 1),
            is_there: !text.ends_with('!'),
            rank: text.trim_end_matches('!').parse().unwrap(),
        };
        let own = Replica { peer: PeerId::SELF, is_there: true, rank: 5 };
        let replicas: Vec<Replica> = [own].into_iter().chain(replicas.iter().enumerate().map(other)).collect();
        let missed = |at| if at == ANY_KEY { MissedAt::of_any_key(1) } else { MissedAt::new(at, true) };
        let behind: Vec<_> = behind.iter().map(|(peer, at)| (PeerId(*peer), missed(*at))).collect();
        let found = match origin(PeerId::SELF, &replicas, &behind, false) {
            KeySource::Unclear => {
                let held: Vec<Digest> =
                    held.bytes().map(|byte| if byte == b'@' { b"no".to_vec() } else { vec![byte] }).collect();
                let (best, wrong) = most_complete(&replicas, &behind, &held);
                if wrong.contains(&PeerId::SELF) { KeySource::Copy(best) } else { KeySource::Keep }
            }
            origin => origin,
        };
        assert_eq!(found, expected, "{replicas:?} {behind:?}");
    }

    #[test]
    fn the_source_has_missed_nothing() {
        let copy = |source| KeySource::Copy(PeerId(source));
        check(&["1", "2"], &[(0, 5)], "", copy(1));
        check(&["1", "2"], &[(0, 5), (1, 1)], "", copy(2));
        check(&["1!", "2"], &[(0, 5)], "", copy(2));
        // Only node 2 has everything.
        check(&["1", "2!"], &[(0, 5), (1, 9)], "", KeySource::Postpone);
        check(&[], &[(0, 5)], "", KeySource::Keep);
        // Only this node has everything.
        check(&["1", "2!"], &[(1, 5), (2, 5)], "", KeySource::Keep);
    }

    #[test]
    fn a_majority_in_doubt_waits_for_the_hints_of_an_absent_member() {
        let replicas = [0, 1, 2].map(|rank| Replica { peer: PeerId(rank as u32), is_there: true, rank });
        for (is_certain, awaits_hints, waits) in [(false, true, true), (false, false, false), (true, true, false)] {
            let behind = [(PeerId::SELF, MissedAt::new(5, false)), (PeerId(1), MissedAt::new(5, is_certain))];
            let expected = if waits { KeySource::Postpone } else { KeySource::Copy(PeerId(2)) };
            assert_eq!(origin(PeerId::SELF, &replicas, &behind, awaits_hints), expected);
        }
    }

    /// The first replica was cut off, and its clients' writes were refused. Just before, the second one did not answer one of them.
    #[test]
    fn a_replica_that_lacks_only_refused_writes_wins() {
        let replicas = [0, 1, 2].map(|rank| Replica { peer: PeerId(rank as u32), is_there: true, rank });
        let behind = [(0, MissedAt::new(7, false)), (1, MissedAt::new(5, false))];
        let behind = [behind, [1, 2].map(|peer| (peer, MissedAt::REFUSED))].concat();
        let behind: Vec<_> = behind.into_iter().map(|(peer, at)| (PeerId(peer), at)).collect();
        assert_eq!(most_complete(&replicas, &behind, &[b"a", b"b", b"c"].map(Vec::from)).0, PeerId(2));
    }

    #[test]
    fn if_all_have_missed_writes_most_of_them_decide_or_the_last_write() {
        let copy = |source| KeySource::Copy(PeerId(source));
        check(&["1", "2"], &[(0, 5), (1, 9), (2, 7)], "abb", copy(2));
        check(&["1", "2"], &[(0, 5), (1, 9), (2, 7)], "aba", KeySource::Keep);
        check(&["1", "2"], &[(0, 9), (1, 5), (2, 7)], "aab", KeySource::Keep);
        check(&["1", "2"], &[(0, 5), (1, 9), (2, 7)], "abc", KeySource::Keep);
        check(&["1", "2"], &[(0, 5), (1, 3), (2, 7), (1, 6)], "abc", KeySource::Keep);
        check(&["1", "2"], &[(0, 5), (1, 3), (2, 7)], "abc", copy(1));
        check(&["1!", "2"], &[(0, 5), (1, 3), (2, 7)], "", KeySource::Postpone);
        // A deletion is a state like any other.
        check(&["1", "2"], &[(0, 5), (1, 5), (2, 3)], "@@a", KeySource::Keep);
        check(&["1", "2", "3"], &[(0, 5), (1, 5), (2, 3), (3, 3)], "aa@@", copy(2));
        check(&["1", "2", "3"], &[(0, 3), (1, 3), (2, 5), (3, 5)], "aa@@", KeySource::Keep);
        // A loss of data is not.
        check(&["1", "2"], &[(0, ANY_KEY), (1, ANY_KEY), (2, ANY_KEY)], "@@a", copy(2));
        check(&["1", "2"], &[(0, ANY_KEY), (1, 3), (2, 5)], "@@a", copy(2));
        // All nodes must choose the same one.
        check(&["6", "7"], &[(0, 5), (1, 5), (2, 5)], "abc", KeySource::Keep);
        check(&["6", "4"], &[(0, 5), (1, 5), (2, 5)], "abc", copy(2));
    }
}
