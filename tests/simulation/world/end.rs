//! The end of a run: all faults are over. Replicas get what they have missed; clients read; then every replica is checked.

use std::collections::BTreeSet;
use std::time::Duration;

use dynomite_tests::resp::Value;
use dynomite_user::control::NodeState;
use dynomite_user::coordinator::ConsistencyLevel;
use dynomite_user::healing::compare::is_compared;
use dynomite_user::healing::healer::ComparisonJob;
use dynomite_user::moment::Moment;
use dynomite_user::ring::PeerId;
use dynomite_user::stats::Stat;

use super::{Member, Phase, World};
use crate::faults::Canary;
use crate::oracle::{Replica, Stand};
use crate::transactions::{Members, SETS, set_name};
use crate::workload::Client;

/// Number of reads of each key, and the time between them. The first ones repair; some repairs are delayed.
const LOOKS: usize = 2;
const BETWEEN_LOOKS: Duration = Duration::from_secs(4);
/// Replicas must be equal after so long.
const HEAL_MAX: Duration = Duration::from_secs(90);
const STEP: Duration = Duration::from_millis(500);

impl World {
    /// Ends all faults. There are no more requests.
    pub(super) fn rest(&mut self) {
        self.tell(|_| "rest".to_owned());
        self.phase = Phase::Rest;
        self.clients.iter_mut().for_each(Client::settle);
        self.faults.clear();
        for (_, fault) in std::mem::take(&mut self.ends) {
            self.end(fault);
        }
    }

    /// Waits until no replica lacks writes, as far as the nodes know.
    pub(super) fn heal(&mut self) -> Result<(), String> {
        self.tell(|_| "heal".to_owned());
        if !self.heals() {
            return Ok(());
        }
        self.wait_for_healers()?;
        // There are no hints for writes that were under way when a node was killed.
        if self.has_lost_hints {
            for number in 0..self.members.len() {
                if let Some(healer) = &self.members[number].healer {
                    healer.repair(ComparisonJob::LostHints);
                }
                self.members[number].look_ahead();
                self.wait_for_healers()?;
            }
        }
        Ok(())
    }

    /// Healers would repair the damage of a late write, so this bug is looked for without them.
    pub(super) fn heals(&self) -> bool {
        self.canary != Some(Canary::LateWrite)
    }

    fn wait_for_healers(&mut self) -> Result<(), String> {
        let until = self.now + HEAL_MAX;
        loop {
            self.run_until(self.now + STEP)?;
            let open: Vec<String> = (0..self.members.len()).filter_map(|number| self.unhealed(number)).collect();
            if open.is_empty() {
                return Ok(());
            }
            if self.now > until {
                return Err(format!("replicas still lack writes after {HEAL_MAX:?}: {}", open.join("; ")));
            }
        }
    }

    fn unhealed(&self, number: usize) -> Option<String> {
        let Member { node: Some(node), healer: Some(healer), .. } = &self.members[number] else {
            return Some(format!("node {number} is away"));
        };
        let (state, places) = (node.control.state(), node.control.hints().places(0));
        let hints: Vec<String> = places
            .iter()
            .map(|(place, backlog)| {
                format!("{}/{} {}+{}", place.datacenter, place.rack, backlog.keys, backlog.unknown_at)
            })
            .collect();
        let is_done = healer.is_idle() && hints.is_empty() && state == NodeState::Normal;
        let failures = healer.stat(Stat::heal_failures);
        let what = || {
            format!(
                "node {number} is {state}, has hints [{}], failed {failures} times: {}",
                hints.join(", "),
                healer.failure()
            )
        };
        (!is_done).then(what)
    }

    pub(super) fn expect_quiet(&self) -> Result<(), String> {
        for (number, member) in self.members.iter().enumerate() {
            let node = member.node.as_ref().ok_or(format!("node {number} did not come back"))?;
            let left = node.leftovers();
            if !left.is_empty() {
                return Err(format!("node {number} is not quiet: {}", left.join(", ")));
            }
            if !node.is_connected() {
                return Err(format!("node {number} has not found all its links again"));
            }
        }
        match self.clients.iter().find(|client| client.outstanding() > 0) {
            Some(client) => Err(format!("client {} still waits for {} answers", client.number, client.outstanding())),
            None => Ok(()),
        }
    }

    /// Every client reads the latest keys. These reads must succeed.
    pub(super) fn look(&mut self) -> Result<(), String> {
        self.tell(|_| "look".to_owned());
        for number in 0..self.clients.len() {
            if self.clients[number].conn.is_none() {
                self.client_dials(number);
            }
        }
        self.run_until(self.now + Duration::from_secs(1))?;
        for _ in 0..LOOKS {
            for number in 0..self.clients.len() {
                let latest = self.latest_keys();
                let client = &mut self.clients[number];
                let Some(conn) = client.conn.filter(|_| client.is_connected) else {
                    return Err(format!("client {number} cannot connect to node {}", client.node));
                };
                let mut bytes = Vec::new();
                for key in latest {
                    bytes.extend(client.ask_for(key, 0, &self.oracle, self.now));
                }
                self.network.send(conn, 0, bytes, self.now);
            }
            self.run_until(self.now + BETWEEN_LOOKS)?;
        }
        Ok(())
    }

    fn latest_keys(&self) -> std::ops::Range<usize> {
        let keys = self.oracle.keys();
        keys.saturating_sub(100)..keys
    }

    fn replicas(&self, key: &[u8]) -> Vec<usize> {
        self.topology.owners(self.settings.hash.token(key)).map(|(_, _, owner)| owner.0 as usize).collect()
    }

    /// Checks that all replicas of every key are equal.
    pub(super) fn expect_equal(&mut self) -> Result<(), String> {
        if !self.heals() {
            return Ok(());
        }
        let now = self.now;
        let keys: BTreeSet<Vec<u8>> = self.members.iter_mut().flat_map(|member| member.store.keys(now)).collect();
        let mut undecided = 0;
        for key in keys.iter().filter(|key| is_compared(key)) {
            let name = String::from_utf8_lossy(key);
            let mut held: Vec<(Stand, Vec<String>)> = Vec::new();
            for owner in self.replicas(key) {
                let Member { stand, store, .. } = &mut self.members[owner];
                held.push((*stand, words(&store.content(key, now).unwrap_or_default())));
            }
            self.compared += held.len() as u64;
            if held.iter().any(|(_, content)| *content != held[0].1) {
                // A copy of the key may be as good as another one if writes were lost with a node. That must be reported.
                let reported = self.members.iter().filter_map(|member| member.healer.as_ref());
                if self.has_lost_hints && reported.map(|healer| healer.stat(Stat::keys_undecided)).sum::<u64>() > 0 {
                    undecided += 1;
                    continue;
                }
                return Err(format!("the replicas of {name} differ: {held:?}"));
            }
            let content = held.first().map_or(&[][..], |(_, content)| content.get(1..).unwrap_or_default());
            self.oracle.tallies.judge(&name, content, self.oracle.is_lossy)?;
            if !self.oracle.is_lossy && !self.has_lost_hints && !self.has_two_sides {
                self.oracle.tallies.judge_kept(&name, content)?;
            }
        }
        self.undecided += undecided;
        Ok(())
    }

    /// Checks that the replicas hold every acknowledged write.
    pub(super) fn expect_kept(&mut self) -> Result<(), String> {
        let looked: Vec<usize> = self.clients.iter().map(|client| self.members[client.node].stand.datacenter).collect();
        let all = self.levels.read == ConsistencyLevel::DcEachSafeQuorum;
        for key in 0..self.oracle.keys() {
            let writer = self.oracle.acknowledged_by(key);
            let is_looked_at = self.levels.repairs && self.latest_keys().contains(&key);
            let mut replicas = Vec::new();
            for owner in self.replicas(self.oracle.name(key).as_bytes()) {
                let was_reached = self.was_reached(writer, owner, self.oracle.has_moved(key));
                let Member { stand, store, .. } = &mut self.members[owner];
                let was_read = is_looked_at && (all || looked.contains(&stand.datacenter));
                let reply = store.ask(&self.oracle.read(key), self.now);
                replicas.push(Replica { stand: *stand, reply, was_reached, was_read });
            }
            self.oracle.judge_replicas(key, &replicas)?;
        }
        for set in 0..SETS {
            let name = set_name(set);
            let ask = |owner: usize| {
                let Member { stand, store, .. } = &mut self.members[owner];
                Members { stand: *stand, reply: store.ask(&[b"SMEMBERS", name.as_bytes()], self.now) }
            };
            let owners = self.topology.owners(self.settings.hash.token(name.as_bytes()));
            let owners: Vec<usize> = owners.map(|(_, _, PeerId(owner))| owner as usize).collect();
            let replicas = owners.into_iter().map(ask).collect();
            self.oracle.judge_transactions(set, replicas)?;
        }
        Ok(())
    }

    /// Returns true if no fault has ever affected the path from a node to a replica.
    fn was_reached(&self, writer: usize, owner: usize, has_moved: bool) -> bool {
        let (here, there) = (self.members[writer].stand.datacenter, self.members[owner].stand.datacenter);
        if here == there || self.levels.write == ConsistencyLevel::DcEachSafeQuorum {
            return !self.troubled[writer][owner] && !self.troubled[writer][writer] && !self.troubled[owner][owner];
        }
        if has_moved {
            return false;
        }
        // Any node of that datacenter may have forwarded the write.
        let all = || (0..self.members.len()).filter(|other| self.members[*other].stand.datacenter == there);
        let all: Vec<usize> = all().chain([writer]).collect();
        all.iter().all(|one| all.iter().all(|other| !self.troubled[*one][*other]))
    }

    /// Distributes the states that nodes report to the others, as far as these can be reached.
    pub(super) fn spread_states(&mut self, now: Moment) {
        self.spread_at = now + STEP;
        let state = |member: &Member| member.node.as_ref().map(|node| node.control.state());
        self.states = self.members.iter().map(state).collect();
        for number in 0..self.members.len() {
            for (other, state) in self.states.iter().enumerate().filter(|(other, _)| *other != number) {
                let is_cut = self.network.is_cut(super::place(number), super::place(other));
                if let (Some(node), Some(state), false) = (&mut self.members[number].node, state, is_cut) {
                    // A node numbers itself first, then the others in order.
                    node.learn(PeerId(if other < number { other + 1 } else { other } as u32), *state);
                }
            }
        }
    }
}

/// Returns the words of a dump.
fn words(dump: &[u8]) -> Vec<String> {
    let (mut words, mut at) = (Vec::new(), 0);
    while let Some((word, len)) = Value::parse(&dump[at..]) {
        words.push(word.text());
        at += len;
    }
    words
}
