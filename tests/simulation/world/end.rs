//! The end of a run: all faults are over. Replicas get what they have missed; clients read; then every replica is checked.

use std::collections::BTreeSet;
use std::time::Duration;

use dynomite_base::{Moment, Stat};
use dynomite_replication::healing::healer::ComparisonJob;
use dynomite_ring::NodeState;
use dynomite_tests::resp::Value;

use super::{Member, Phase, World};
use crate::oracle::{Content, Replica};
use crate::workload::Client;

/// Number of reads of each key, and the time between them.
const LOOKS: usize = 2;
const BETWEEN_LOOKS: Duration = Duration::from_secs(4);
/// Replicas must be equal after so long.
const HEAL_MAX: Duration = Duration::from_secs(90);
const STEP: Duration = Duration::from_millis(500);
/// The prefix of the keys that nodes keep for themselves.
const INTERNAL_KEYS: &str = "dyn_o_mite:";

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
        if !self.levels.heals {
            return Ok(());
        }
        self.wait_for_healers()?;
        // There are no hints for writes that were under way when a node was killed.
        if self.has_crash() {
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

    fn has_crash(&self) -> bool {
        self.oracle.history.crashes().next().is_some()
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

    pub(super) fn unhealed(&self, number: usize) -> Option<String> {
        let Member { node: Some(node), healer: Some(healer), .. } = &self.members[number] else {
            return Some(format!("node {number} is away"));
        };
        let (state, places) = (node.control.node.state(), node.control.replication.hints.places(0));
        let hints: Vec<String> = places
            .iter()
            .map(|(place, backlog)| {
                format!("{}/{} {}+{}", place.datacenter, place.rack, backlog.keys, backlog.unknown_at)
            })
            .collect();
        let is_done = healer.threads.is_idle() && hints.is_empty() && state == NodeState::Normal;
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
                    bytes.extend(client.ask_for(key, 0, &mut self.oracle, self.now));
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

    /// Checks every key that a client has written or a datastore holds.
    pub(super) fn expect_contents(&mut self) -> Result<(), String> {
        if !self.levels.heals {
            return Ok(());
        }
        let now = self.now;
        let stored = self.members.iter_mut().flat_map(|member| member.store.keys(now));
        let mut names: BTreeSet<String> = stored.map(|key| String::from_utf8_lossy(&key).into_owned()).collect();
        names.retain(|name| !name.starts_with(INTERNAL_KEYS));
        names.extend(self.oracle.history.keys.keys().cloned());
        let mut differing = Vec::new();
        for name in names {
            let content = |node: &usize| {
                let dump = self.members[*node].store.content(name.as_bytes(), now).unwrap_or_default();
                Content { node: *node, words: words(&dump).into_iter().skip(1).collect() }
            };
            let replicas: Vec<_> = self.oracle.history.add_key(&name).replicas.iter().map(content).collect();
            if self.oracle.judge_content(&name, &replicas) {
                differing.push(name);
            }
        }
        // After a crash `heal` has compared all keys. An excuse allows a difference, but a node must still report it.
        let mut healers = self.members.iter().filter_map(|member| member.healer.as_ref());
        if self.has_crash() && !differing.is_empty() && healers.all(|healer| healer.stat(Stat::keys_undecided) == 0) {
            return Err(format!("no node reports that the replicas of {differing:?} differ"));
        }
        Ok(())
    }

    /// Checks that the replicas of each register hold its acknowledged version.
    pub(super) fn expect_registers(&mut self) -> Result<(), String> {
        for key in 0..self.oracle.keys() {
            let mut replicas = Vec::new();
            for &node in &self.oracle.history.keys[self.oracle.name(key)].replicas {
                let Member { stand, store, .. } = &mut self.members[node];
                let reply = store.ask(&self.oracle.read(key), self.now);
                replicas.push(Replica { node, stand: *stand, reply });
            }
            replicas.sort_by_key(|replica| replica.stand.datacenter);
            self.oracle.judge_register(key, &replicas)?;
        }
        Ok(())
    }

    /// Distributes the states that nodes report to the others, as far as these can be reached.
    pub(super) fn spread_states(&mut self, now: Moment) {
        if self.change.is_some() {
            return self.follow_change();
        }
        if self.modes.is_some() {
            return self.follow_modes();
        }
        self.spread_at = now + STEP;
        self.share_states();
    }

    pub(super) fn share_states(&mut self) {
        let state = |member: &Member| member.node.as_ref().map(|node| node.control.node.state());
        self.states = self.members.iter().map(state).collect();
        for number in 0..self.members.len() {
            for (other, state) in self.states.iter().enumerate().filter(|(other, _)| *other != number) {
                let is_cut = self.network.is_cut(super::place(number), super::place(other));
                let spec = self.members[other].spec.clone();
                if let (Some(node), Some(state), false) = (&mut self.members[number].node, state, is_cut) {
                    node.learn(&spec, *state);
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
