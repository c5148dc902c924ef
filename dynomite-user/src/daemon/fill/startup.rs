//! Decides at the start of a node whether its datastore is filled.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dynomite_base::moment::epoch_millis;
use dynomite_protocol::Protocol;
use dynomite_protocol::resp::info_fields::keys_in;
use dynomite_replication::bootstrap::Replication;
use dynomite_replication::environment::Environment;
use dynomite_replication::healing::pass::other_racks;
use dynomite_ring::topology::Node;
use dynomite_ring::{NodeState, PeerId};
use dynomite_state::hints::{Missed, UnknownCause};

use super::commands::ONE_RACK;
use super::transfer::{JOINING, member};
use super::{Filler, PERIOD, RETRY_FIRST};
use crate::admin::MembershipActions as _;
use crate::config::Config;
use crate::daemon::RunOptions;

/// How long a node with an empty datastore looks for replicas before it serves all the same.
const SOURCES_TIMEOUT: Duration = Duration::from_secs(5);

/// Where the keys of this node's range are.
enum KeyLocation {
    Nowhere,
    /// Not all replicas have answered in time.
    Unknown,
    AtReplicas,
    /// Other nodes of the only rack own the range, and may have keys in it.
    AtNeighbours,
}

impl Filler {
    /// Returns true if the node must not be read before it is known whether its datastore is empty.
    pub fn fills_at_start(config: &Config, options: &RunOptions) -> bool {
        config.fill_empty_datastore
            && config.enable_gossip
            && config.protocol == Protocol::Resp
            && !options.embedded_datastore
    }

    /// Looks at the datastore after a start, and fills it if it is empty or was being filled when the node was stopped.
    pub fn begin(self: &Arc<Self>, fills_empty: bool) {
        if self.is_embedded || self.cluster.config.protocol != Protocol::Resp || self.cluster.inbox.is_none() {
            return;
        }
        member::listen(&self.cluster);
        let filler = self.clone();
        let look = move || {
            // A datastore that is not there yet is not read either.
            let (is_unfinished, is_empty) = loop {
                match filler.look_at_datastore() {
                    Ok(found) => break found,
                    Err(_) if filler.cluster.control.node.is_draining() => return,
                    Err(_) => std::thread::sleep(PERIOD),
                }
            };
            let control = &filler.cluster.control;
            if is_unfinished {
                tracing::warn!("the datastore was being filled when this node was stopped: continuing");
                control.node.set_state(NodeState::Joining);
            } else if !fills_empty || control.node.state() != NodeState::Joining {
                return;
            } else {
                match if is_empty { filler.find_keys() } else { KeyLocation::Nowhere } {
                    _ if control.node.state() != NodeState::Joining => return,
                    KeyLocation::AtReplicas => {}
                    location @ (KeyLocation::Nowhere | KeyLocation::Unknown) => {
                        filler.cluster.skip_fill();
                        if matches!(location, KeyLocation::Unknown) {
                            filler.await_replicas();
                        }
                        return;
                    }
                    KeyLocation::AtNeighbours if filler.cluster.can_transfer(&filler.cluster.topology()) => {}
                    KeyLocation::AtNeighbours => {
                        tracing::error!(
                            "this node cannot join and stops; the ring is unchanged: {ONE_RACK}. Without fill_empty_datastore it takes its range without the keys"
                        );
                        return filler.cluster.refuse();
                    }
                }
            }
            while control.node.state() == NodeState::Joining
                && let Err(why) = filler.clone().start()
            {
                tracing::debug!("filling cannot begin yet: {why}");
                std::thread::sleep(RETRY_FIRST);
            }
        };
        let _ = std::thread::Builder::new().name("fill".to_owned()).spawn(look);
    }

    /// Returns whether the datastore was being filled, and whether it is empty.
    fn look_at_datastore(&self) -> io::Result<(bool, bool)> {
        let mut own = self.own_datastore()?;
        let is_replica = Replication::parse(&own.ask(&["INFO", "replication"])?).is_replica;
        let is_unfinished = is_replica || own.ask(&["EXISTS", &self.unfinished(), JOINING])? != "0";
        Ok((is_unfinished, own.ask(&["DBSIZE"])? == "0"))
    }

    /// Has the datastore compared with the replicas if one that answers late has more keys. Clients may have written meanwhile, so it
    /// must not be replaced as a whole.
    fn await_replicas(&self) {
        let (control, environment): (_, &dyn Environment) = (&self.cluster.control, &*self.cluster);
        let mut answered = BTreeSet::new();
        while !control.node.is_draining() {
            std::thread::sleep(PERIOD);
            let topology = environment.topology();
            let has_more = |peer| {
                let is_read = |node: &&Node| {
                    let view = environment.peer(node);
                    view.is_up && view.is_normal && !view.is_c
                };
                let theirs = environment.node(peer, topology.node(peer).filter(is_read)?).ok()?.key_count()?;
                Some(theirs > self.own_datastore().ok()?.key_count()?)
            };
            let replicas: BTreeSet<PeerId> = other_racks(&topology).into_iter().flatten().collect();
            for peer in &replicas - &answered {
                match has_more(peer) {
                    Some(true) => {
                        tracing::warn!("a replica has keys that this datastore lacks: they are copied");
                        let missed = (Arc::new(self.place()), Missed::Unknown(UnknownCause::LostData));
                        control.replication.hints.add([missed], epoch_millis());
                        return control.replication.offer_hints();
                    }
                    Some(false) => answered.extend([peer]),
                    None => {}
                }
            }
            if !replicas.is_empty() && replicas.is_subset(&answered) {
                return;
            }
        }
    }

    /// Looks for nodes that have data. In a new cluster none has.
    fn find_keys(&self) -> KeyLocation {
        while !self.cluster.control.fence.knows_ring() && !self.cluster.control.node.is_draining() {
            std::thread::sleep(PERIOD / 10);
        }
        let (started, environment): (_, &dyn Environment) = (Instant::now(), &*self.cluster);
        loop {
            let (knows_members, topology) = (self.cluster.has_place(), environment.topology());
            let divides_rack = topology.has_one_copy() && !self.cluster.is_listed();
            let peers: Vec<PeerId> = match divides_rack {
                true => topology.nodes().skip(1).map(|(peer, _)| peer).collect(),
                false => other_racks(&topology).into_iter().flatten().collect(),
            };
            let is_empty = |peer| {
                let mut node = environment.node(peer, topology.node(peer)?).ok()?;
                // C nodes do not know DBSIZE. Ours refuse it while they lack data, unlike INFO.
                Some(if node.is_c() {
                    keys_in(&node.ask(&["INFO", "keyspace"]).ok()?) == 0
                } else {
                    node.ask(&["DBSIZE"]).ok()? == "0"
                })
            };
            let answers: Vec<Option<bool>> = peers.into_iter().map(is_empty).collect();
            // A member that is away may have keys in this node's range. A transfer waits for it, and also works if there are none.
            let is_away = |(_, node)| !environment.peer(node).has_links;
            let may_have_keys = self.cluster.had_left()
                || started.elapsed() >= SOURCES_TIMEOUT && topology.nodes().skip(1).any(is_away);
            if divides_rack && may_have_keys && self.cluster.can_transfer(&topology) {
                return KeyLocation::AtNeighbours;
            }
            let (has_keys, is_late) = (answers.contains(&Some(false)), started.elapsed() >= SOURCES_TIMEOUT);
            match has_keys {
                true if !divides_rack => return KeyLocation::AtReplicas,
                // C nodes may name another rack until then.
                true if is_late || self.cluster.can_transfer(&topology) => return KeyLocation::AtNeighbours,
                false if knows_members && !answers.is_empty() && !answers.contains(&None) => {
                    return KeyLocation::Nowhere;
                }
                false if is_late => {
                    tracing::warn!(
                        "no replica of this datastore was found within {SOURCES_TIMEOUT:?}: it stays empty until one answers"
                    );
                    return KeyLocation::Unknown;
                }
                _ => std::thread::sleep(PERIOD),
            }
        }
    }
}
