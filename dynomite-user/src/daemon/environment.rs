//! The sockets, threads and clocks of the healer and of those that ask all members.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::moment::{Moment, epoch_millis};
use dynomite_base::stats::Stats;
use dynomite_common::token::Token;
use dynomite_replication::conversation::Conversation;
use dynomite_replication::environment::{Environment, HealingSettings};
use dynomite_ring::topology::Node;
use dynomite_ring::{NodeState, PeerId, Place, Topology};
use dynomite_state::ReplicationState;
use dynomite_state::calls::HintsCall;
use dynomite_state::peer_status::PeerView;

use super::cluster::Cluster;
use super::peer_call::Callee;
use crate::admin::Ring;
use crate::daemon::conversation;

/// Nodes that are called at the same time.
const CALLS_MAX: usize = 64;

/// Asks a node a harmless question about hints. Release 091a0e6 does not know the command. `None`: the node did not answer.
fn knows_hints(node: &mut Conversation) -> Option<bool> {
    let nowhere = Place { datacenter: "-".to_owned(), rack: "-".to_owned(), token: Token(0) };
    node.send_bytes(&HintsCall::Confirmed.encode(&nowhere)).ok()?;
    Some(!node.receive_frame().ok()?.starts_with(b"-ERR unknown command"))
}

impl Environment for Cluster {
    fn shared(&self) -> &ReplicationState {
        &self.control.replication
    }

    fn stats(&self) -> &Stats {
        &self.stats
    }

    fn settings(&self) -> HealingSettings {
        HealingSettings {
            protocol: self.config.protocol,
            has_times: self.config.read_repairs_enabled,
            keys_per_second: self.config.heal_keys_per_second,
            compare_percent: self.config.compare_percent,
        }
    }

    fn topology(&self) -> Arc<Topology> {
        self.shown().clone()
    }

    fn token(&self, key: &[u8]) -> Token {
        Ring::token(self, key)
    }

    fn peer(&self, node: &Node) -> PeerView {
        let peer = self.peer_registry.find(&node.host, node.port);
        peer.map_or_else(PeerView::default, |peer| peer.view())
    }

    fn is_resuming(&self, node: &Node) -> bool {
        let peer = self.peer_registry.find(&node.host, node.port);
        peer.is_some_and(|peer| peer.is_up() && peer.is_ours() && peer.state() == NodeState::Resuming)
    }

    fn datastore(&self) -> io::Result<Conversation> {
        let own = conversation::with_datastore(&self.config, &self.config.datastore.address)?;
        Ok(own.counting(self.control.requests.versions()))
    }

    fn nodes(&self, nodes: &[(PeerId, &Node)]) -> Vec<io::Result<Conversation>> {
        let topology = self.shown().clone();
        let call_some = |some: &[(PeerId, &Node)]| {
            std::thread::scope(|scope| {
                let call = |(id, node): &(PeerId, &Node)| {
                    let (callee, is_near) = (Callee::new(self, Node::clone(node)), topology.is_near(*id));
                    let peer = self.peer_registry.find(&node.host, node.port).filter(|_| self.has_redis);
                    scope.spawn(move || {
                        let mut conversation = conversation::with_node(&callee, is_near)?;
                        if let Some(peer) = peer.filter(|_| !conversation.is_c()) {
                            peer.learn_knows_hints(|| knows_hints(&mut conversation));
                        }
                        Ok(conversation)
                    })
                };
                let calls: Vec<_> = some.iter().map(call).collect();
                let join = |call: std::thread::ScopedJoinHandle<'_, _>| {
                    call.join().unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
                };
                calls.into_iter().map(join).collect::<Vec<_>>()
            })
        };
        nodes.chunks(CALLS_MAX).flat_map(call_some).collect()
    }

    fn now(&self) -> Moment {
        self.clock.now()
    }

    fn wall_millis(&self) -> u64 {
        epoch_millis()
    }

    fn sleep(&self, time: Duration) {
        std::thread::sleep(time);
    }

    fn random(&self) -> u64 {
        RandomState::new().hash_one(0)
    }
}
