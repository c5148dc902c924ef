//! Connections to all members and to the own datastore, for as long as there are keys to copy.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::{Moment, Stat};
use dynomite_protocol::Key;
use dynomite_ring::{PeerId, Place};
use dynomite_state::hints::written::FUNCTIONS_HINT;
use dynomite_state::{HintsCall, Missed, MissingData, PauseCall, PauseScope};

use super::catch_up::{CatchUpError, Healed};
use super::compare::shown;
use super::copy::{Batch, CopyTarget};
use super::functions;
use super::restarts::checked_datastore;
use crate::conversation::Conversation;
use crate::environment::Environment;
use crate::member_calls::{CalledMember, call_members, list_hints, pause_limit, tell};

/// Keys that are copied at once. Their writes wait meanwhile, so there are fewer if copying takes long.
const BATCH_MAX: usize = 2000;
/// With so few keys a batch takes as long as the questions to all members, whatever the keys hold.
const BATCH_SMALL: usize = 100;
/// After a delay the rate may exceed its limit until this much time is made up.
const BURST: Duration = Duration::from_millis(200);
/// Two nodes that copy the same keys take turns. The time between two attempts grows with the time that a node has waited.
const BUSY_PAUSE_MIN: Duration = Duration::from_millis(2);
const BUSY_PAUSE_MAX: Duration = Duration::from_millis(200);
/// If so many keys in a row fail alone, the cause is not in the keys.
const FAILURES_MAX: usize = 3;
/// The log names a key when it has failed so often.
const FAILURES_REPORTED: u32 = 2;
/// Healing ends after so many lists with all hints: a slow replica gets new ones all the time.
const SHORT_LISTS_MAX: usize = 8;

pub struct HealingSession<'a> {
    pub environment: &'a dyn Environment,
    /// That of the replica that has missed writes.
    pub place: Place,
    /// The replica, if it is a C node.
    c_node: Option<(PeerId, Conversation)>,
    pub members: Vec<CalledMember>,
    /// C nodes that are read during a rebuild. They answer no question about hints or pauses.
    pub(super) c_sources: Vec<CalledMember>,
    pub own: Conversation,
    /// Members from which keys can be copied although clients do not read them.
    unread_sources: Vec<PeerId>,
    /// The last choices as sources, the worst one last.
    doubtful: Vec<PeerId>,
    /// To the farthest member.
    pub round_trip: Duration,
    size: usize,
    /// When the limit of the rate allows the next batch.
    next_at: Moment,
    /// Keys whose newest state cannot be reached now.
    pub postponed: BTreeSet<Key>,
    /// Keys that cannot be copied even alone. They keep a hint.
    pub(super) skipped: BTreeSet<Key>,
    /// During a merge: the keys that were found to differ from an earlier rack.
    pub merged: Option<BTreeSet<Key>>,
}

impl<'a> HealingSession<'a> {
    pub fn open(environment: &'a dyn Environment) -> Result<HealingSession<'a>, String> {
        let (mut members, place) = (call_members(environment)?, Place::of(environment.topology().own()));
        let asked = environment.now();
        let mut answering = |question, expected: &str| -> Result<Vec<PeerId>, String> {
            let answers = tell(&mut members, &place, question)?.into_iter().zip(&members);
            Ok(answers.filter(|(answer, _)| answer == expected).map(|(_, member)| member.peer).collect())
        };
        let unread_sources = answering(&HintsCall::Source, "1")?;
        let round_trip = environment.now().since(asked);
        // These may not know yet what they have missed.
        let (unconfirmed, topology) = (answering(&HintsCall::Confirmed, "0")?, environment.topology());
        // If this node has hints for a member, the member's other keys may be derived from those.
        let hints = &environment.shared().hints;
        let is_behind = |peer| topology.node(peer).is_some_and(|node| !hints.backlog(&Place::of(node)).is_empty());
        let doubts = |peer: &PeerId| (unconfirmed.contains(peer), is_behind(*peer));
        let mut doubtful: Vec<PeerId> = members.iter().map(|member| member.peer).collect();
        doubtful.retain(|peer| doubts(peer) != (false, false));
        doubtful.sort_by_cached_key(doubts);
        Ok(HealingSession {
            environment,
            place,
            c_node: None,
            c_sources: Vec::new(),
            round_trip,
            unread_sources,
            doubtful,
            members,
            own: checked_datastore(environment).map_err(|error| format!("this node's datastore: {error}"))?,
            size: BATCH_SMALL,
            next_at: environment.now(),
            postponed: BTreeSet::new(),
            skipped: BTreeSet::new(),
            merged: None,
        })
    }

    /// Copies keys to a C node instead.
    pub fn with_target(self, peer: PeerId, place: Place, node: Conversation) -> HealingSession<'a> {
        HealingSession { place, c_node: Some((peer, node)), ..self }
    }

    /// Makes all other nodes the last choices as sources.
    pub(super) fn prefer(&mut self, source: PeerId) {
        self.doubtful =
            self.environment.topology().nodes().map(|(peer, _)| peer).filter(|peer| *peer != source).collect();
    }

    /// Copies keys until no member has hints for this node. Returns how many.
    pub fn heal(&mut self) -> Result<usize, String> {
        let (mut copied, mut short_lists) = (0, 0);
        while short_lists < SHORT_LISTS_MAX {
            let mut keys = self.listed()?;
            if keys.is_empty() || !self.may_go_on() {
                break;
            }
            short_lists += usize::from(keys.len() < BATCH_SMALL);
            if self.c_node.is_none() && keys.iter().any(|key| **key == *FUNCTIONS_HINT) {
                functions::copy(self.environment, &mut self.members, true)?;
            }
            let postponed = self.batch(&[]).postponed(&keys)?;
            self.postponed.extend(postponed);
            keys.retain(|key| !self.postponed.contains(key));
            copied += self.copy(&keys)?;
        }
        Ok(copied)
    }

    /// The error says which keys were not copied. Skipped keys count only while the node waits for them: they must not stop comparisons for ever.
    pub(crate) fn check_complete(&self) -> Result<(), String> {
        if !self.skipped.is_empty() && self.environment.shared().lacks(MissingData::Writes) {
            return Err(format!("{} keys cannot be copied", self.skipped.len()));
        }
        match self.postponed.len() {
            0 => Ok(()),
            count => Err(format!("{count} keys are complete only at replicas that cannot be read now")),
        }
    }

    pub fn reconnect(&mut self) -> Result<(), String> {
        HealingSession {
            members: self.members,
            own: self.own,
            unread_sources: self.unread_sources,
            doubtful: self.doubtful,
            ..
        } = HealingSession::open(self.environment)?;
        if !self.c_sources.is_empty() {
            self.call_c_sources();
        }
        Ok(())
    }

    fn lacks_a_member(&self) -> bool {
        let topology = self.environment.topology();
        let missing = topology.nodes().skip(1).filter(|(peer, _)| !self.reaches(*peer));
        missing.map(|(_, node)| self.environment.peer(node)).any(|peer| peer.has_links && !peer.is_c)
    }

    /// Returns true if this node can be asked.
    pub fn reaches(&self, peer: PeerId) -> bool {
        self.members.iter().chain(&self.c_sources).any(|member| member.peer == peer)
    }

    /// Returns true if every other node can be asked.
    pub fn has_all(&self) -> bool {
        let topology = self.environment.topology();
        topology.nodes().skip(1).all(|(peer, node)| self.reaches(peer) && self.environment.peer(node).is_normal)
    }

    pub(crate) fn may_go_on(&self) -> bool {
        self.environment.shared().may_heal()
    }

    /// Gives this node's datastore these keys as other replicas have them. Returns how many were copied. A key that cannot be copied does not
    /// keep the others from it.
    pub fn copy(&mut self, keys: &[Key]) -> Result<usize, String> {
        let failed_keys = &self.environment.shared().failed_keys;
        let (failed, others): (Vec<Key>, _) = keys.iter().cloned().partition(|key| failed_keys.retry_at(key).is_some());
        let mut copied = self.copy_or_skip(&others)?;
        for key in failed {
            if failed_keys.retry_at(&key) > Some(self.environment.now()) {
                self.skip(key);
                continue;
            }
            copied += self.copy_or_skip(std::slice::from_ref(&key))?;
            if !self.skipped.contains(&key) {
                failed_keys.remove(&key);
            }
        }
        Ok(copied)
    }

    fn copy_or_skip(&mut self, mut keys: &[Key]) -> Result<usize, String> {
        let (mut copied, mut failures) = (0, 0);
        loop {
            let left = keys.len();
            let Err((why, started)) = self.copy_until_failure(&mut keys, &mut copied) else { return Ok(copied) };
            failures = if keys.len() == left { failures + 1 } else { 1 };
            let ended = self.environment.now();
            let Some(key) = keys.split_off_first().filter(|_| failures < FAILURES_MAX && self.c_node.is_none()) else {
                return Err(why);
            };
            self.reconnect()?;
            self.environment.stats().bump(Stat::heal_failures);
            if self.environment.shared().failed_keys.add(key, started, ended) == FAILURES_REPORTED {
                tracing::warn!(
                    "the key \"{}\" cannot be copied from other replicas: {why}; it is tried again",
                    shown(key)
                );
            }
            self.skip(key.clone());
        }
    }

    fn skip(&mut self, key: Key) {
        let missed = (Arc::new(self.place.clone()), Missed::Key { key: key.clone(), is_certain: false });
        self.environment.shared().hints.add([missed], self.environment.wall_millis());
        self.skipped.insert(key);
    }

    /// Removes the keys from the list as they are copied, and counts them. The error has the reason why the first of the others has failed,
    /// and the time at which that attempt began.
    pub(crate) fn copy_until_failure(&mut self, keys: &mut &[Key], copied: &mut usize) -> Result<(), (String, Moment)> {
        let mut busy_since = self.environment.now();
        while !keys.is_empty() && self.may_go_on() {
            let started = self.environment.now();
            // A member that has come back writes to the replica again, so it must pause as well.
            if self.lacks_a_member() {
                self.reconnect().map_err(|why| (why, started))?;
            }
            let (some, rest) = keys.split_at(self.size.min(keys.len()));
            let mut batch = self.batch(some);
            let result = batch.run(some);
            let is_quick = batch.was_quick() || self.size < BATCH_SMALL;
            match result {
                Ok(Healed { copied: number, postponed, .. }) => {
                    self.postponed.extend(postponed);
                    *copied += number;
                    self.environment.stats().add(Stat::keys_healed, number as u64);
                    self.size = if is_quick { self.size.max(some.len() * 2) } else { (self.size / 2).max(BATCH_SMALL) };
                    self.pace(number);
                    (*keys, busy_since) = (rest, self.environment.now());
                }
                Err(CatchUpError::Busy) => {
                    // The wait may be long, and nothing else would show that the datastore has ended.
                    if self.own.key_count().is_none() {
                        self.reconnect().map_err(|why| (why, started))?;
                    }
                    let longest = BUSY_PAUSE_MAX.min(self.environment.now().since(busy_since) + BUSY_PAUSE_MIN);
                    self.environment.sleep(longest.mul_f64(self.environment.part()));
                }
                // One of them may be large, or written all the time.
                Err(CatchUpError::Failed(why)) if some.len() > 1 && self.c_node.is_none() => {
                    tracing::debug!("{} keys were not copied at once: {why}", some.len());
                    self.size = some.len() / 4;
                    // Replies may still be on their way on the old connections.
                    self.reconnect().map_err(|why| (why, started))?;
                }
                Err(CatchUpError::Failed(why)) => return Err((why, started)),
            }
            self.size = self.size.clamp(1, BATCH_MAX);
        }
        Ok(())
    }

    /// Waits as long as the limit of the rate requires after so many keys.
    fn pace(&mut self, keys: usize) {
        let (now, rate) = (self.environment.now(), f64::from(self.environment.settings().keys_per_second));
        let unused = now.since(self.next_at).saturating_sub(BURST);
        self.next_at = self.next_at + unused + Duration::from_secs_f64(keys as f64 / rate);
        self.environment.sleep(self.next_at.since(now));
    }

    /// Returns true if keys can be copied from this member.
    pub(crate) fn is_source(&self, peer: PeerId) -> bool {
        let view = self.environment.topology().node(peer).map_or_default(|node| self.environment.peer(node));
        view.is_up && view.is_normal || self.unread_sources.contains(&peer)
    }

    pub(super) fn batch(&mut self, keys: &[Key]) -> Batch<'_> {
        let environment = self.environment;
        let reached = self.members.iter().chain(&self.c_sources).map(|member| member.peer);
        let mut readable: Vec<_> = reached.filter(|peer| self.is_source(*peer)).collect();
        let target = match &mut self.c_node {
            Some((peer, node)) => CopyTarget::Other(*peer, node),
            None => CopyTarget::Own,
        };
        readable.extend([PeerId::SELF, target.peer()]);
        let scope = PauseScope::of(keys.iter().map(|key| environment.token(key)).collect());
        let pause = PauseCall {
            id: environment.random().max(1),
            place: self.place.clone(),
            scope,
            limit: pause_limit(self.round_trip),
        };
        let nodes = [&mut self.members[..], &mut self.c_sources[..]];
        Batch::new(environment, pause, readable, &self.doubtful, nodes, &mut self.own, target)
    }

    /// Returns some keys for which there are hints, here or at another node.
    fn listed(&mut self) -> Result<Vec<Key>, String> {
        // Members list the postponed and skipped keys again.
        let left = self.postponed.len() + self.skipped.len();
        let max = (2 * self.size.max(BATCH_SMALL) + left).min(BATCH_MAX) + left;
        let mut keys: BTreeSet<Key> = self.environment.shared().hints.some(&self.place, max).into_iter().collect();
        for (_, listed) in list_hints(&mut self.members, &self.place, max)? {
            keys.extend(listed);
        }
        keys.retain(|key| !self.postponed.contains(key) && !self.skipped.contains(key));
        Ok(keys.into_iter().take(BATCH_MAX).collect())
    }
}
