//! A rebuild in a ring with C nodes. They are sources, but they do not pause their clients' writes, so a copy may lose or repeat one.
//! The node therefore compares each copied key again at a moment without writes, and repeats the copy until the key is equal.

use std::time::Duration;

use dynomite_protocol::Key;
use dynomite_ring::PeerId;

use super::catch_up::Digest;
use super::compare::shown;
use super::pass::other_racks;
use super::session::HealingSession;
use crate::member_calls::CalledMember;

/// A key that has changed at neither replica for so long counts as having no write in progress.
const QUIET: Duration = Duration::from_millis(2);
/// A write can be later than that, so a key must be equal at several such moments in a row.
const CONFIRMATIONS: u32 = 3;
const LOOKS_MAX: usize = 1000;

struct Copied {
    key: Key,
    /// This node's digest and the source's, at the last look.
    digests: Option<(Digest, Digest)>,
    confirmations: u32,
}

impl HealingSession<'_> {
    /// Connects to the C nodes that have keys of this node. One of another datacenter would pass the requests on to other nodes.
    pub(super) fn call_c_sources(&mut self) {
        let (environment, topology) = (self.environment, self.environment.topology());
        let call = |peer| {
            let node = topology.node(peer).filter(|node| topology.is_near(peer) && environment.peer(node).is_c)?;
            Some(CalledMember { peer, name: node.name.clone(), node: environment.node(peer, node).ok()? })
        };
        self.c_sources = other_racks(&topology).into_iter().flatten().filter_map(call).collect();
    }

    /// Returns when these copied keys are equal to the source's. Those that are never seen to be are skipped.
    pub(super) fn confirm_copies(&mut self, source: PeerId, keys: Vec<Key>) -> Result<(), String> {
        let mut open: Vec<Copied> =
            keys.into_iter().map(|key| Copied { key, digests: None, confirmations: 0 }).collect();
        for _ in 0..LOOKS_MAX {
            let has_failed = |key: &Key| self.skipped.contains(key) || self.postponed.contains(key);
            open.retain(|one| one.confirmations < CONFIRMATIONS && !has_failed(&one.key));
            if open.is_empty() || !self.may_go_on() {
                return Ok(());
            }
            let keys: Vec<Key> = open.iter().map(|one| one.key.clone()).collect();
            let digests = self.digests(PeerId::SELF, &keys)?.into_iter().zip(self.digests(source, &keys)?);
            let mut wrong = Vec::new();
            for (one, digests) in open.iter_mut().zip(digests) {
                if one.digests.as_ref() != Some(&digests) {
                    one.digests = Some(digests);
                } else if digests.0 != digests.1 {
                    (one.digests, one.confirmations) = (None, 0);
                    wrong.push(one.key.clone());
                } else {
                    one.confirmations += 1;
                }
            }
            self.prefer(source);
            self.copy(&wrong)?;
            self.environment.sleep(QUIET);
        }
        for Copied { key, .. } in open {
            tracing::warn!(
                "the key \"{}\" is written without a break, so its copy may be wrong: slow its clients down, and rebuild again",
                shown(&key)
            );
            self.skipped.insert(key);
        }
        Ok(())
    }
}
