//! Copies some keys to a datastore, usually this node's, from replicas that have not missed their writes. The head of `healing` says why the steps are
//! right.
//! Owns: the order of the steps, and the choice of the source. Knows nothing of: connections; the simulation runs it as well.

use std::collections::BTreeMap;
use std::time::Duration;

use super::hints::MissedAt;
use crate::cluster::fill::{FillDecision, Quiet, all_are};
use crate::control::write_pause::{PAUSE_MAX, PauseStatus, PauseStep};
use crate::ring::PeerId;

pub type Key = Box<[u8]>;

/// Writes of the keys wait no longer than this. Usually it is some milliseconds; between continents, each of about eight questions takes a
/// fifth of a second.
pub const LIMIT: Duration = PAUSE_MAX;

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
    /// Returns all replicas of a key, the nearest first.
    fn replicas(&self, key: &[u8]) -> Vec<Replica>;
    /// Returns a digest of what this replica has under the key.
    fn digest(&mut self, replica: PeerId, key: &Key) -> Result<Vec<u8>, String>;
    /// Gives the target the keys as the source has them. Keys that are missing there are deleted.
    fn copy(&mut self, source: PeerId, keys: &[&Key]) -> Result<(), String>;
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
    /// Writes are paused for another node: try again soon.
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
pub fn catch_up(keys: &[Key], target: PeerId, around: &mut impl BatchContext) -> Result<Healed, CatchUpError> {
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
            FillDecision::Failed(number) if answers[number] == PauseStatus::Busy => return Err(CatchUpError::Busy),
            FillDecision::Failed(_) => return Err("a member did not pause writes long enough".to_owned().into()),
            FillDecision::Wait if around.wait() => {}
            FillDecision::Wait => return Err("writes of these keys are under way for too long".to_owned().into()),
        }
    }
    let behind = around.behind(keys)?;
    let (mut healed, mut sources, mut done) = (Healed::default(), BTreeMap::<PeerId, Vec<&Key>>::new(), Vec::new());
    for (number, key) in keys.iter().enumerate() {
        let behind = behind.iter().filter(|behind| behind.key == number);
        let behind: Vec<(PeerId, MissedAt)> = behind.map(|behind| (behind.replica, behind.at)).collect();
        let replicas = around.replicas(key);
        let origin = match origin(target, &replicas, &behind) {
            KeySource::Unclear => {
                let held: Result<Vec<_>, _> = replicas.iter().map(|replica| around.digest(replica.peer, key)).collect();
                most_complete(target, &replicas, &behind, &held?)
            }
            origin => origin,
        };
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
    match all_are(PauseStatus::Waits(0), &around.pause(PauseStep::Wait)?) {
        FillDecision::Done => {}
        _ => return Err("copying took longer than a member paused writes".to_owned().into()),
    }
    around.remove_hints(&done)?;
    Ok(healed)
}

fn missed_at(replica: &Replica, behind: &[(PeerId, MissedAt)]) -> MissedAt {
    let of_replica = behind.iter().filter(|(peer, _)| *peer == replica.peer);
    of_replica.fold(MissedAt::default(), |all, (_, at)| all.or(*at))
}

/// `behind`: the replicas that have missed writes, and when; this node may be among them.
fn origin(target: PeerId, replicas: &[Replica], behind: &[(PeerId, MissedAt)]) -> KeySource {
    let others = || replicas.iter().filter(|replica| replica.peer != target);
    let mut complete = others().filter(|replica| missed_at(replica, behind) == MissedAt::default()).peekable();
    if complete.peek().is_some() {
        return complete
            .find(|replica| replica.is_there)
            .map_or(KeySource::Postpone, |source| KeySource::Copy(source.peer));
    }
    match others().all(|replica| replica.is_there) {
        _ if others().next().is_none() => KeySource::Keep,
        true => KeySource::Unclear,
        false => KeySource::Postpone,
    }
}

/// All replicas have missed writes, or did not answer. Then the state that most of them have is taken, or else that of the replica whose
/// last missed write is the oldest: it has got all later ones. `held`: the digest of each.
fn most_complete(target: PeerId, replicas: &[Replica], behind: &[(PeerId, MissedAt)], held: &[Vec<u8>]) -> KeySource {
    let votes = |digest: &Vec<u8>| held.iter().filter(|other| *other == digest).count();
    let best = replicas
        .iter()
        .zip(held)
        .min_by_key(|(replica, digest)| (std::cmp::Reverse(votes(digest)), missed_at(replica, behind), replica.rank));
    match best {
        Some((best, digest)) if held.iter().zip(replicas).all(|(other, own)| own.peer != target || other != digest) => {
            KeySource::Copy(best.peer)
        }
        _ => KeySource::Keep,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let behind: Vec<_> = behind.iter().map(|(peer, at)| (PeerId(*peer), MissedAt::new(*at, true))).collect();
        let found = match origin(PeerId::SELF, &replicas, &behind) {
            KeySource::Unclear => most_complete(
                PeerId::SELF,
                &replicas,
                &behind,
                &held.bytes().map(|byte| vec![byte]).collect::<Vec<_>>(),
            ),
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
        // All nodes must choose the same one.
        check(&["6", "7"], &[(0, 5), (1, 5), (2, 5)], "abc", KeySource::Keep);
        check(&["6", "4"], &[(0, 5), (1, 5), (2, 5)], "abc", copy(2));
    }
}
