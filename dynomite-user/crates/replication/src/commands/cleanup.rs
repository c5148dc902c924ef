//! Deletes keys that the datastore has but this node does not own: the rest of a copy, or what another node of the rack owns now.
//! Owns: which keys may go. A key stays until its owner is there, and has that key.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use dynomite_base::Stat;
use dynomite_protocol::Database;
use dynomite_ring::{Node, NodeState, PeerId, Topology};
use dynomite_state::{JobKind, LinkDirection};

use crate::{Conversation, Environment, MemberJobs};

/// Keys that are looked at before clients of the datastore have their turn again, and for how long.
const STEP: &str = "500";
const HOLD_PAUSE: Duration = Duration::from_millis(100);
const STEP_PAUSE: Duration = Duration::from_millis(2);

/// The keys of other owners that a cleanup deletes. `Moved` first gives the owners those that they lack, through the log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CleanupScope {
    /// Those that their owner has. A script may have written the others, or the owner has deleted them since they moved.
    Copies,
    Moved,
    All,
}

struct Cleanup {
    scope: CleanupScope,
    own: Conversation,
    owners: BTreeMap<PeerId, Conversation>,
    deleted: u64,
    kept: u64,
}

impl MemberJobs {
    /// Returns true if all keys were looked at.
    pub(crate) fn report_clean_up(&self, scope: CleanupScope) -> bool {
        let done = self.clean_up_now(scope);
        match &done {
            Ok(Cleanup { deleted, kept, .. }) => {
                tracing::info!("{deleted} keys that other nodes of this rack own were deleted, and {kept} were kept");
                self.cluster.stats().set(Stat::foreign_keys_kept, *kept);
            }
            Err(why) => tracing::warn!("not all keys of other nodes are deleted: {why}; see dynomite admin cleanup"),
        }
        done.is_ok()
    }

    fn clean_up_now(&self, scope: CleanupScope) -> Result<Cleanup, String> {
        let mut own = self.cluster.datastore().map_err(|error| error.to_string())?;
        // A plain cluster with several racks serves only the first database. The others may belong to another program.
        let is_served = self.cluster.shared().mode.has_log() || self.cluster.topology().has_one_copy();
        let used = own.used_databases().map_err(|error| error.to_string())?;
        let mut cleanup = Cleanup { scope, own, owners: BTreeMap::new(), deleted: 0, kept: 0 };
        let mut served = used.into_iter().filter(|database| is_served || database.is_first());
        served.try_for_each(|database| self.clean_up_in(database, &mut cleanup)).map(|()| cleanup)
    }

    fn clean_up_in(&self, database: Database, cleanup: &mut Cleanup) -> Result<(), String> {
        let (mut cursor, kept_before, own) = (b"0".to_vec(), cleanup.kept, &mut cleanup.own);
        let (all, mut seen) = (own.within(database, |own| Ok(own.key_count())).ok().flatten().unwrap_or(0), 0);
        loop {
            if self.is_cancelled() {
                return Err("the job was cancelled".to_owned());
            }
            if self.cluster.shared().node.is_draining() || self.cluster.shared().node.state() != NodeState::Normal {
                return Err("the node's state is not NORMAL any more".to_owned());
            }
            let (next, keys) = cleanup.own.scan_in(database, &cursor, STEP).map_err(|error| error.to_string())?;
            if self.cluster.shared().fence.has_transfer() || !self.cluster.shared().fence.knows_ring() {
                return Err("keys are being moved between nodes, or the ring is not known yet".to_owned());
            }
            self.check_agreement()?;
            seen += keys.len() as u64;
            self.cluster.shared().jobs.set_percent(JobKind::Cleanup, seen * 100 / all.max(1));
            let topology = self.cluster.topology();
            // Until the log has deleted its keys, other replicas may need them.
            if self.cluster.shared().mode.handover().holds_shards {
                (cursor, seen, cleanup.kept) = (b"0".to_vec(), 0, kept_before);
                self.cluster.sleep(HOLD_PAUSE);
                continue;
            }
            let (others, mut foreign) =
                (self.neighbours_in(&[NodeState::Normal], &topology), BTreeMap::<_, Vec<_>>::new());
            for (key, token) in keys.iter().map(|key| (key, self.cluster.token(key))) {
                if let Some((.., owner)) = topology.owners(token).find(|(.., owner)| others.contains(owner)) {
                    foreign.entry(owner).or_default().push(&key[..]);
                }
            }
            for (owner, names) in foreign.iter().filter_map(|(id, names)| Some(((*id, topology.node(*id)?), names))) {
                self.delete(cleanup, owner, names).map_err(|error| error.to_string())?;
            }
            if next == b"0" {
                return Ok(());
            }
            cursor = next;
            self.cluster.sleep(STEP_PAUSE);
        }
    }

    /// Returns an error while this node and a member disagree. It may then be wrong about the owners of keys.
    pub(super) fn check_agreement(&self) -> Result<(), String> {
        let is_excluded = self.cluster.shared().fence.is_excluded();
        let mut refusals = self.cluster.verifier().refusals(self.cluster.now()).into_iter();
        match refusals.find(|refusal| is_excluded || refusal.direction == LinkDirection::Outgoing) {
            Some(refusal) => Err(format!("a link is refused, so no key is deleted: {}", refusal.mismatch)),
            None => Ok(()),
        }
    }

    /// The nodes of a new rack are filled together, and a key stays until its owner is complete.
    pub(crate) fn await_neighbours(&self) {
        let filling = [NodeState::Joining, NodeState::WritesOnly, NodeState::Resuming];
        let goes_on = || !self.is_cancelled() && !self.cluster.shared().node.is_draining();
        while goes_on() && !self.neighbours_in(&filling, &self.cluster.topology()).is_empty() {
            self.cluster.sleep(HOLD_PAUSE);
        }
    }

    /// Returns the other nodes of this rack that are up, and in one of these states.
    fn neighbours_in(&self, states: &[NodeState], topology: &Topology) -> BTreeSet<PeerId> {
        let fits =
            |node: &Node| self.cluster.status(node).is_some_and(|peer| peer.is_up() && states.contains(&peer.state()));
        topology.own_rack().filter(|peer| *peer != PeerId::SELF && topology.node(*peer).is_some_and(fits)).collect()
    }

    fn delete(&self, cleanup: &mut Cleanup, (peer, node): (PeerId, &Node), names: &[&[u8]]) -> io::Result<()> {
        let moves = cleanup.scope == CleanupScope::Moved;
        let names = if moves { &self.cluster.move_by_log(&mut cleanup.own, names)? } else { names };
        let mut spare = names.to_vec();
        if cleanup.scope != CleanupScope::All {
            let environment: &dyn Environment = &*self.cluster;
            let mut owner = cleanup.owners.remove(&peer).map_or_else(|| environment.node(peer, node), Ok)?;
            spare = existing(&mut owner, names)?;
            // The log deletes moved keys itself. So a different value is rather one that a script has written here.
            if environment.shared().mode.has_log() {
                spare = equal(&mut cleanup.own, &mut owner, spare)?;
            }
            cleanup.owners.insert(peer, owner);
        }
        let deleted = cleanup.own.unlink(&spare)?;
        self.cluster.stats().add(Stat::foreign_keys_deleted, deleted);
        cleanup.deleted += deleted;
        cleanup.kept += (names.len() - spare.len()) as u64;
        Ok(())
    }
}

fn existing<'a>(owner: &mut Conversation, names: &[&'a [u8]]) -> io::Result<Vec<&'a [u8]>> {
    let mut replies = Vec::new();
    for (database, keys) in Database::runs(names) {
        let commands: Vec<Vec<&[u8]>> = keys.iter().map(|key| vec![&b"EXISTS"[..], key]).collect();
        replies.extend(owner.within(database, |owner| owner.ask_many(&commands))?);
    }
    if let Some(error) = replies.iter().find(|reply| !reply.starts_with(b":")) {
        return Err(io::Error::other(format!("their owner replies {}", error.trim_ascii().escape_ascii())));
    }
    Ok(names.iter().zip(replies).filter(|(_, reply)| reply == b":1\r\n").map(|(name, _)| *name).collect())
}

/// Compares the value and the deadline of one key at a time, because each may be large.
fn equal<'a>(own: &mut Conversation, owner: &mut Conversation, names: Vec<&'a [u8]>) -> io::Result<Vec<&'a [u8]>> {
    let mut equal = Vec::new();
    for name in names {
        let (database, key) = Database::of_name(name);
        let dump = |at: &mut Conversation| at.ask_many(&[vec![&b"DUMP"[..], key], vec![b"PEXPIRETIME", key]]);
        let ours = own.within(database, dump)?;
        if ours[0].starts_with(b"$") && ours == owner.within(database, dump)? {
            equal.push(name);
        }
    }
    Ok(equal)
}
