//! Connections to all members and to the own datastore, for as long as there are keys to copy.

use std::collections::BTreeSet;
use std::time::Duration;

use super::catch_up::{CatchUpError, Healed, Key};
use super::copy::{Batch, CopyTarget};
use super::functions;
use crate::cluster::environment::Environment;
use crate::cluster::member_calls::{CalledMember, Pause, are_all, call_members, list_hints, pause_limit, tell};
use crate::connection::conversation::Conversation;
use crate::control::write_pause::{PauseScope, Place};
use crate::moment::Moment;
use crate::ring::PeerId;
use crate::stats::Stat;

/// Keys that are copied at once. Their writes wait meanwhile, so there are fewer if copying takes long.
const BATCH_MAX: usize = 2000;
/// With so few keys a batch takes as long as the questions to all members, whatever the keys hold.
const BATCH_SMALL: usize = 100;
/// After a delay the rate may exceed its limit until this much time is made up.
const BURST: Duration = Duration::from_millis(200);
/// Two nodes that copy the same keys take turns. The time between two attempts grows with the time that a node has waited.
const BUSY_PAUSE_MIN: Duration = Duration::from_millis(2);
const BUSY_PAUSE_MAX: Duration = Duration::from_millis(200);

pub struct HealingSession<'a> {
    pub environment: &'a dyn Environment,
    /// That of the replica that has missed writes.
    pub place: Place,
    /// The replica, if it is a C node.
    c_node: Option<(PeerId, Conversation)>,
    pub members: Vec<CalledMember>,
    pub own: Conversation,
    /// Members from which keys can be copied although clients do not read them.
    unread_sources: Vec<PeerId>,
    /// Members for which an absent one may have hints.
    unconfirmed: Vec<PeerId>,
    /// To the farthest member.
    pub round_trip: Duration,
    size: usize,
    /// When the limit of the rate allows the next batch.
    next_at: Moment,
    /// Keys whose newest state cannot be reached now.
    pub postponed: BTreeSet<Key>,
}

impl<'a> HealingSession<'a> {
    pub fn open(environment: &'a dyn Environment) -> Result<HealingSession<'a>, String> {
        let (mut members, place) = (call_members(environment)?, Place::of(environment.topology().own()));
        let asked = environment.now();
        let has_all = are_all(environment, &members);
        let mut answering = |question, expected: &str| -> Result<Vec<PeerId>, String> {
            let answers = tell(&mut members, &place, question)?.into_iter().zip(&members);
            Ok(answers.filter(|(answer, _)| answer == expected).map(|(_, member)| member.peer).collect())
        };
        let unread_sources = answering("source", "1")?;
        let round_trip = environment.now().since(asked);
        let unconfirmed = if has_all { Vec::new() } else { answering("confirmed", "0")? };
        Ok(HealingSession {
            environment,
            place,
            c_node: None,
            round_trip,
            unread_sources,
            unconfirmed,
            members,
            own: environment.datastore().map_err(|error| format!("this node's datastore: {error}"))?,
            size: BATCH_SMALL,
            next_at: environment.now(),
            postponed: BTreeSet::new(),
        })
    }

    /// Copies keys to a C node instead.
    pub fn with_target(self, peer: PeerId, place: Place, node: Conversation) -> HealingSession<'a> {
        HealingSession { place, c_node: Some((peer, node)), ..self }
    }

    /// Copies keys until no member has hints for this node. Returns how many.
    pub fn heal(&mut self) -> Result<usize, String> {
        let mut copied = 0;
        loop {
            let mut keys = self.listed()?;
            if keys.is_empty() || !self.may_go_on() {
                return Ok(copied);
            }
            if self.c_node.is_none() && keys.iter().any(|key| **key == *functions::HINT) {
                functions::copy(self.environment, &mut self.members, true)?;
            }
            let postponed = self.batch(&[]).postponed(&keys)?;
            self.postponed.extend(postponed);
            keys.retain(|key| !self.postponed.contains(key));
            copied += self.copy(&keys)?;
        }
    }

    pub fn reconnect(&mut self) -> Result<(), String> {
        HealingSession {
            members: self.members,
            own: self.own,
            unread_sources: self.unread_sources,
            unconfirmed: self.unconfirmed,
            ..
        } = HealingSession::open(self.environment)?;
        Ok(())
    }

    fn lacks_a_member(&self) -> bool {
        let topology = self.environment.topology();
        let missing = topology.nodes().skip(1).filter(|(peer, _)| !self.reaches(*peer));
        missing.map(|(_, node)| self.environment.peer(node)).any(|peer| peer.has_links && !peer.is_c)
    }

    /// Returns true if this node can be asked.
    pub fn reaches(&self, peer: PeerId) -> bool {
        self.members.iter().any(|member| member.peer == peer)
    }

    /// Returns true if every other node can be asked.
    pub fn has_all(&self) -> bool {
        let topology = self.environment.topology();
        topology.nodes().skip(1).all(|(peer, node)| self.reaches(peer) && self.environment.peer(node).is_normal)
    }

    pub fn may_go_on(&self) -> bool {
        self.environment.control().may_heal()
    }

    /// Gives this node's datastore these keys as other replicas have them. Returns how many were copied.
    pub fn copy(&mut self, mut keys: &[Key]) -> Result<usize, String> {
        let (mut copied, mut busy_since) = (0, self.environment.now());
        while !keys.is_empty() && self.may_go_on() {
            // A member that has come back writes to the replica again, so it must pause as well.
            if self.lacks_a_member() {
                self.reconnect()?;
            }
            let (some, rest) = keys.split_at(self.size.min(keys.len()));
            let mut batch = self.batch(some);
            let result = batch.run(some);
            let is_quick = batch.was_quick() || self.size < BATCH_SMALL;
            match result {
                Ok(Healed { copied: number, postponed, .. }) => {
                    self.postponed.extend(postponed);
                    copied += number;
                    self.environment.stats().add(Stat::keys_healed, number as u64);
                    self.size = if is_quick { self.size.max(some.len() * 2) } else { (self.size / 2).max(BATCH_SMALL) };
                    self.pace(number);
                    (keys, busy_since) = (rest, self.environment.now());
                }
                Err(CatchUpError::Busy) => {
                    let longest = BUSY_PAUSE_MAX.min(self.environment.now().since(busy_since) + BUSY_PAUSE_MIN);
                    self.environment.sleep(longest.mul_f64(self.environment.part()));
                }
                // One of them may be large, or written all the time.
                Err(CatchUpError::Failed(why)) if some.len() > 1 && self.c_node.is_none() => {
                    tracing::debug!("{} keys were not copied at once: {why}", some.len());
                    self.size = some.len() / 4;
                    // Replies may still be on their way on the old connections.
                    self.reconnect()?;
                }
                Err(CatchUpError::Failed(why)) => return Err(why),
            }
            self.size = self.size.clamp(1, BATCH_MAX);
        }
        Ok(copied)
    }

    /// Waits as long as the limit of the rate requires after so many keys.
    fn pace(&mut self, keys: usize) {
        let (now, rate) = (self.environment.now(), f64::from(self.environment.settings().keys_per_second));
        let unused = now.since(self.next_at).saturating_sub(BURST);
        self.next_at = self.next_at + unused + Duration::from_secs_f64(keys as f64 / rate);
        self.environment.sleep(self.next_at.since(now));
    }

    /// Returns true if keys can be copied from this member.
    pub fn is_source(&self, peer: PeerId) -> bool {
        let view = self.environment.topology().node(peer).map(|node| self.environment.peer(node)).unwrap_or_default();
        view.is_up && view.is_normal || self.unread_sources.contains(&peer)
    }

    fn batch(&mut self, keys: &[Key]) -> Batch<'_> {
        let environment = self.environment;
        let mut readable: Vec<_> =
            self.members.iter().map(|member| member.peer).filter(|peer| self.is_source(*peer)).collect();
        let target = match &mut self.c_node {
            Some((peer, node)) => CopyTarget::Other(*peer, node),
            None => CopyTarget::Own,
        };
        readable.extend([PeerId::SELF, target.peer()]);
        let scope = PauseScope::of(keys.iter().map(|key| environment.token(key)).collect());
        let pause = Pause {
            id: environment.random().max(1),
            place: self.place.clone(),
            scope,
            limit: pause_limit(self.round_trip),
        };
        Batch::new(environment, pause, readable, &self.unconfirmed, &mut self.members, &mut self.own, target)
    }

    /// Returns some keys for which there are hints, here or at another node.
    fn listed(&mut self) -> Result<Vec<Key>, String> {
        // Members list the postponed keys again.
        let max = (2 * self.size.max(BATCH_SMALL) + self.postponed.len()).min(BATCH_MAX) + self.postponed.len();
        let mut keys: BTreeSet<Key> = self.environment.control().hints().some(&self.place, max).into_iter().collect();
        for (_, listed) in list_hints(&mut self.members, &self.place, max)? {
            keys.extend(listed);
        }
        Ok(keys.into_iter().filter(|key| !self.postponed.contains(key)).take(BATCH_MAX).collect())
    }
}
