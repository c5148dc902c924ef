//! CLUSTER and its like, for clients of Redis Cluster, which send each request to the owner of its keys (`hash: redis_cluster`).
//! Owns: how the ring is shown to them. Any node serves any key, so nothing goes wrong with an old view.
//!
//! The owner of a slot in this node's rack is its primary, and the owners in the other racks of the datacenter are its replicas. If
//! the first one is away, the next one takes its place. Gossip says where clients reach each node; without it all nodes must have the
//! same port for clients, which is the one that the asking client uses.

use core::net::IpAddr;
use std::fmt::Write as _;

use dynomite_base::{Moment, Stat};
use dynomite_common::token::{SLOTS, slot_of};
use dynomite_protocol::resp::encode::{self, Version};
use dynomite_protocol::resp::errors;
use dynomite_protocol::resp::script_digest::sha;
use dynomite_protocol::{Kind, Request, Routing};
use dynomite_ring::slots::ranges;
use dynomite_ring::{HashKind, Node, PeerId, SlotRange};
use smallvec::SmallVec;

use crate::coordinator::clients::client_mut;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::{Admission, Coordinator};

/// Clients recognize this text.
const DISABLED: &str = "This instance has cluster support disabled";

/// The address at which the asking client reaches a node.
#[derive(PartialEq, Eq)]
struct Endpoint {
    pub host: String,
    pub port: u16,
}

impl Coordinator {
    /// Handles a command of `Handler::Cluster`.
    pub(crate) fn on_cluster_command(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Admission {
        let name = request.command.name;
        let Some(state) = client_mut(&mut self.clients, client) else { return Admission::Accepted };
        let version = state.session.version();
        let mut reply = self.buffers.empty();
        if self.settings.partitioner.hash != HashKind::RedisCluster {
            match name.strip_prefix("cluster ") {
                None => encode::error(&format!("ERR {DISABLED}"), &mut reply),
                Some(_) => reply.extend(errors::not_served(name, &format!("{DISABLED}, see 'hash: redis_cluster'"))),
            }
            self.answer(client, &reply, effects);
            self.buffers.keep(reply);
            return Admission::Accepted;
        }
        match name {
            "cluster countkeysinslot" | "cluster getkeysinslot" => {
                self.buffers.keep(reply);
                self.on_slot_command(client, request, now, effects);
                return Admission::Accepted;
            }
            "cluster keyslot" => {
                let slot = slot_of(self.token(request.argument(2).unwrap_or_default()));
                encode::integer(slot.into(), &mut reply);
            }
            "cluster myid" | "cluster myshardid" => encode::bulk(&id_of(self.topology.own()), &mut reply),
            "cluster info" => encode::verbatim(self.cluster_info(effects).as_bytes(), version, &mut reply),
            "cluster nodes" => {
                let text = self.cluster_nodes(client, effects).concat();
                encode::verbatim(text.as_bytes(), version, &mut reply);
            }
            "cluster replicas" | "cluster slaves" => {
                let id = String::from_utf8_lossy(request.argument(2).unwrap_or_default()).into_owned();
                let mut lines = self.cluster_nodes(client, effects);
                lines.retain(|line| line.split(' ').nth(3) == Some(&id));
                encode::array_head(lines.len(), &mut reply);
                lines.iter().for_each(|line| encode::bulk(line.trim_end().as_bytes(), &mut reply));
            }
            "cluster slots" => self.cluster_slots(client, effects, &mut reply),
            "cluster shards" => self.cluster_shards(client, version, effects, &mut reply),
            _ => encode::status("OK", &mut reply),
        }
        self.answer(client, &reply, effects);
        self.buffers.keep(reply);
        Admission::Accepted
    }

    /// Returns true for KEYS, SCAN and DBSIZE with `hash: redis_cluster`. Its clients ask every primary for its own keys.
    pub(crate) fn shows_own_keys(&self, request: &Request<'_>) -> bool {
        self.settings.partitioner.hash == HashKind::RedisCluster && request.command.kind == Kind::Read
    }

    /// Sends a client of Redis Cluster the error that `moved` has returned.
    pub(crate) fn redirect(&mut self, client: ClientId, moved: &str, effects: &mut impl Effects) {
        let mut reply = self.buffers.empty();
        encode::error(moved, &mut reply);
        self.stats.bump(Stat::clients_redirected);
        self.answer(client, &reply, effects);
        self.buffers.keep(reply);
    }

    pub(crate) fn moved(&self, client: ClientId, request: &Request<'_>, effects: &impl Effects) -> Option<String> {
        let slot = slot_of(self.token(request.key?));
        let owner =
            self.topology.own_datacenter().racks_from_nearest().next()?.continuum.owner(self.token(request.key?))?;
        let is_together = request.keys().all(|key| slot_of(self.token(key)) == slot);
        if owner == PeerId::SELF || request.command.routing != Routing::Normal || !is_together || !effects.is_up(owner)
        {
            return None;
        }
        let there = self.endpoint(client, owner, effects);
        // If all nodes listen at the same loopback address, the client would come back here.
        (there != self.endpoint(client, PeerId::SELF, effects))
            .then(|| format!("MOVED {slot} {}:{}", there.host, there.port))
    }

    fn endpoint(&self, client: ClientId, node: PeerId, effects: &impl Effects) -> Endpoint {
        let here = effects.addresses(client).1;
        let (own_host, port) = here.rsplit_once(':').unwrap_or_default();
        let port = port.parse().unwrap_or_default();
        let own_host = own_host.trim_matches(['[', ']']);
        let node = self.topology.node(node).filter(|_| node != PeerId::SELF || self.settings.names_clients);
        match node.map(|node| (&node.clients, &node.host)) {
            // Clients with TLS use another port, which all nodes must have in common.
            Some((Some((host, _)), _)) if port != self.settings.client_port && self.settings.names_clients => {
                Endpoint { host: host.clone(), port }
            }
            Some((Some((host, _)), peer_host)) if port != self.settings.client_port => {
                Endpoint { host: tls_host((host, peer_host), self.topology.own(), own_host).to_owned(), port }
            }
            Some((Some((host, port)), _)) => Endpoint { host: host.clone(), port: *port },
            Some((None, host)) => Endpoint { host: host.clone(), port },
            None => Endpoint { host: own_host.to_owned(), port },
        }
    }

    /// Returns the slots with their owners, those that are up first.
    fn slots_by_state(&self, effects: &impl Effects) -> Vec<SlotRange> {
        let mut ranges = ranges(&self.topology);
        ranges.iter_mut().for_each(|range| range.owners.sort_by_key(|owner| !effects.is_up(*owner)));
        ranges
    }

    fn cluster_slots(&self, client: ClientId, effects: &impl Effects, reply: &mut Vec<u8>) {
        let ranges = self.slots_by_state(effects);
        encode::array_head(ranges.len(), reply);
        for mut range in ranges {
            // Clients connect to every replica that is named here.
            range.owners.truncate(range.owners.iter().filter(|owner| effects.is_up(**owner)).count().max(1));
            encode::array_head(2 + range.owners.len(), reply);
            encode::integer(range.first.into(), reply);
            encode::integer(range.last.into(), reply);
            for owner in range.owners {
                let Endpoint { host, port } = self.endpoint(client, owner, effects);
                encode::array_head(4, reply);
                encode::bulk(host.as_bytes(), reply);
                encode::integer(port.into(), reply);
                encode::bulk(&self.topology.node(owner).map_or_default(id_of), reply);
                encode::array_head(0, reply);
            }
        }
    }

    fn cluster_shards(&self, client: ClientId, version: Version, effects: &impl Effects, reply: &mut Vec<u8>) {
        // Ranges with the same owners are one shard.
        let mut shards: Vec<(SmallVec<PeerId, 4>, Vec<u32>)> = Vec::new();
        for SlotRange { first, last, owners } in self.slots_by_state(effects) {
            match shards.iter_mut().find(|shard| shard.0 == owners) {
                Some((_, slots)) => slots.extend([first, last]),
                None => shards.push((owners, vec![first, last])),
            }
        }
        encode::array_head(shards.len(), reply);
        for (owners, slots) in shards {
            encode::map_head(2, version, reply);
            encode::bulk(b"slots", reply);
            encode::array_head(slots.len(), reply);
            slots.iter().for_each(|slot| encode::integer((*slot).into(), reply));
            encode::bulk(b"nodes", reply);
            encode::array_head(owners.len(), reply);
            for (place, owner) in owners.into_iter().enumerate() {
                let Endpoint { host, port } = self.endpoint(client, owner, effects);
                encode::map_head(7, version, reply);
                let id = self.topology.node(owner).map_or_default(id_of);
                let role: &[u8] = if place == 0 { b"master" } else { b"replica" };
                let health: &[u8] = if effects.is_up(owner) { b"online" } else { b"fail" };
                let texts = [
                    ("id", &id[..]),
                    ("ip", host.as_bytes()),
                    ("endpoint", host.as_bytes()),
                    ("role", role),
                    ("health", health),
                ];
                for (key, value) in texts {
                    encode::bulk(key.as_bytes(), reply);
                    encode::bulk(value, reply);
                }
                for (key, value) in [("port", i64::from(port)), ("replication-offset", 0)] {
                    encode::bulk(key.as_bytes(), reply);
                    encode::integer(value, reply);
                }
            }
        }
    }

    /// Returns a line for every node of this datacenter, in the format of CLUSTER NODES.
    fn cluster_nodes(&self, client: ClientId, effects: &impl Effects) -> Vec<String> {
        let ranges = self.slots_by_state(effects);
        let mut lines = Vec::new();
        for (peer, node) in self.topology.nodes() {
            if peer != PeerId::SELF && !self.topology.is_near(peer) {
                continue;
            }
            let Endpoint { host, port } = self.endpoint(client, peer, effects);
            let is_primary = |range: &&SlotRange| range.owners.first() == Some(&peer);
            let own: Vec<&SlotRange> = ranges.iter().filter(is_primary).collect();
            let primary =
                ranges.iter().find(|range| range.owners.contains(&peer)).and_then(|range| range.owners.first());
            let primary = primary.filter(|_| own.is_empty()).and_then(|primary| self.topology.node(*primary));
            let id = |node| String::from_utf8_lossy(&id_of(node)).into_owned();
            let myself = if peer == PeerId::SELF { "myself," } else { "" };
            let role = if primary.is_some() { "slave" } else { "master" };
            let (fail, link) = if effects.is_up(peer) { ("", "connected") } else { (",fail", "disconnected") };
            let mut line = format!(
                "{} {host}:{port}@{} {myself}{role}{fail} {} 0 0 {} {link}",
                id(node),
                node.port,
                primary.map_or_else(|| "-".to_owned(), id),
                self.topology.epoch()
            );
            for range in own {
                // Writing to a String cannot fail.
                let _ = match range.first == range.last {
                    true => write!(line, " {}", range.first),
                    false => write!(line, " {}-{}", range.first, range.last),
                };
            }
            line.push('\n');
            lines.push(line);
        }
        lines
    }

    fn cluster_info(&self, effects: &impl Effects) -> String {
        let ranges = ranges(&self.topology);
        let is_served = |range: &&SlotRange| range.owners.iter().any(|owner| effects.is_up(*owner));
        let served: u32 = ranges.iter().filter(is_served).map(|range| range.last + 1 - range.first).sum();
        let state = if served == SLOTS { "ok" } else { "fail" };
        let racks = self.topology.own_datacenter();
        let nodes: usize = racks.racks.iter().map(|rack| rack.nodes.len()).sum();
        let size = racks.racks_from_nearest().next().map_or(0, |rack| rack.nodes.len());
        let epoch = self.topology.epoch();
        format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{served}\r\ncluster_slots_pfail:0\r\n\
             cluster_slots_fail:{}\r\ncluster_known_nodes:{nodes}\r\ncluster_size:{size}\r\ncluster_current_epoch:{epoch}\r\n\
             cluster_my_epoch:{epoch}\r\n",
            SLOTS - served
        )
    }
}

/// Returns the host at which a client with TLS reaches another node. That node has announced the hosts of its `listen`
/// and of its `dyn_listen`, but not that of its `tls_listen`. `reached`: the host at which the client has reached this
/// node.
fn tls_host<'a>((listen, peer): (&'a str, &'a str), own: &Node, reached: &'a str) -> &'a str {
    let is_own_listen = own.clients.as_ref().is_some_and(|(host, _)| host == reached);
    // Nodes of one cluster are configured alike.
    let hosts = if own.host == reached && !is_own_listen { [peer, listen] } else { [listen, peer] };
    // A loopback address leads to the client's own machine. Any node serves any key, so this one is the last resort.
    let last_resort = if is_loopback(reached) { hosts[0] } else { reached };
    hosts.into_iter().find(|host| !is_loopback(host)).unwrap_or(last_resort)
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}

/// Returns the 40 digits that identify a node. All nodes give the same ones.
fn id_of(node: &Node) -> Vec<u8> {
    let token = node.tokens.first().map_or(0, |token| token.0);
    sha(format!("{}/{}/{token}", node.datacenter, node.rack).as_bytes()).to_vec()
}

#[cfg(test)]
mod tests {
    use dynomite_ring::ConsistencyLevel;

    use super::*;
    use crate::coordinator::testing::Dialogue;

    /// Two nodes in this rack, one in another, one in another datacenter.
    fn dialogue() -> Dialogue {
        let mut client = Dialogue::new("a/r1:2147483647 a/r1:4294967295 a/r2:0 b/x:0", ConsistencyLevel::DcOne);
        client.coordinator.settings.partitioner.hash = HashKind::RedisCluster;
        client
    }

    #[test]
    fn slots_have_their_owners_as_seen_from_this_rack() {
        let mut client = dialogue();
        assert_eq!(client.ask("cluster keyslot foo"), "=:12182");
        client.recorder.client_output.clear();
        client.ask("cluster slots");
        let client_output = String::from_utf8_lossy(&client.recorder.client_output).replace("\r\n", " ");
        assert!(client_output.starts_with("*2 *4 :0 :8191 *4 $4 here :0 $40 "), "{client_output}");
        assert!(client_output.contains("*4 :8192 :16383 *4 $9 127.0.0.2 :0 "), "{client_output}");
        // The node of the other rack takes the place of one that is away.
        client.recorder.down = vec![1];
        client.recorder.client_output.clear();
        client.ask("cluster slots");
        let client_output = String::from_utf8_lossy(&client.recorder.client_output).replace("\r\n", " ");
        assert!(client_output.contains("*3 :8192 :16383 *4 $9 127.0.0.3 :0 "), "{client_output}");
        assert!(client.ask("cluster info").contains("cluster_state:ok"));
    }

    #[test]
    fn nodes_are_shown_where_clients_reach_them() {
        let mut client = dialogue();
        let topology = client.coordinator.topology.with_clients_at(PeerId(1), ("redis1".to_owned(), 6379));
        client.coordinator.set_topology(topology.into());
        assert!(client.ask("cluster nodes").contains(" redis1:6379@"));
        // This client has come through the port for TLS.
        client.coordinator.settings.client_port = 8102;
        assert!(client.ask("cluster nodes").contains(" redis1:0@"));
    }

    /// `own` and `other`: the hosts of `listen` and `dyn_listen`.
    #[test]
    fn clients_with_tls_are_not_sent_to_a_loopback_address() {
        for (own, reached, other, expected) in [
            (("127.0.0.1", "0.0.0.0"), "10.0.0.1", ("127.0.0.1", "10.0.0.2"), "10.0.0.2"),
            (("localhost", "n1"), "10.0.0.1", ("localhost", "n2"), "n2"),
            (("::1", "fd00::1"), "::1", ("::1", "fd00::2"), "fd00::2"),
            (("10.1.0.1", "10.0.0.1"), "10.1.0.1", ("10.1.0.2", "10.0.0.2"), "10.1.0.2"),
            (("10.1.0.1", "10.0.0.1"), "10.0.0.1", ("10.1.0.2", "10.0.0.2"), "10.0.0.2"),
            (("127.0.0.1", "127.0.0.1"), "10.0.0.1", ("127.0.0.1", "127.0.0.1"), "10.0.0.1"),
            (("127.0.0.1", "127.0.0.1"), "127.0.0.1", ("127.0.0.2", "127.0.0.1"), "127.0.0.2"),
        ] {
            let node = dialogue().coordinator.topology.own().clone();
            let node = Node { clients: Some((own.0.to_owned(), 8102)), host: own.1.to_owned(), ..node };
            assert_eq!(tls_host(other, &node, reached), expected, "{own:?} {reached} {other:?}");
        }
    }

    #[test]
    fn a_client_is_not_sent_to_the_address_that_it_has_used() {
        let mut client = dialogue();
        let topology = client.coordinator.topology.with_clients_at(PeerId(1), ("here".to_owned(), 0));
        client.coordinator.set_topology(topology.into());
        client.coordinator.settings.redirects = true;
        assert_eq!(client.ask("get foo"), "1:get foo");
    }

    #[test]
    fn nodes_identify_themselves() {
        let mut client = dialogue();
        let id = client.ask("cluster myid").split_whitespace().last().expect("an id").to_owned();
        let text = client.ask("cluster nodes");
        let lines: Vec<&str> = text.lines().filter(|line| line.contains('@')).collect();
        assert_eq!(lines.len(), 3, "{text}");
        let own = lines.iter().find(|line| line.contains("myself,master - 0 0")).expect("this node");
        assert!(own.starts_with(&id) && own.ends_with("connected 0-8191"), "{own}");
        assert!(lines.iter().any(|line| line.contains(&format!("slave {id}"))), "{text}");
        assert!(client.ask(&format!("cluster replicas {id}")).contains("slave"));
        assert!(client.ask("cluster shards").contains("replication-offset"));
    }

    #[test]
    fn other_hashes_have_no_slots() {
        let mut client = Dialogue::new("a/r1:0", ConsistencyLevel::DcOne);
        let why = "=-ERR This instance has cluster support disabled";
        assert_eq!(client.ask("cluster slots"), format!("{why}, see 'hash: redis_cluster': 'cluster|slots'"));
        assert_eq!(client.ask("readonly"), why);
        assert_eq!(["readonly", "asking"].map(|line| dialogue().ask(line)), ["=+OK", "=+OK"]);
    }

    #[test]
    fn every_primary_has_its_own_keys() {
        let mut client = dialogue();
        assert_eq!(["dbsize", "scan 0", "keys *"].map(|line| client.ask(line)), ["dbsize", "scan 0", "keys *"]);
        let mut client = dialogue();
        assert_eq!(client.ask("info cluster"), "info cluster");
        client.answer(0, "$32\r\n# Cluster\r\ncluster_enabled:0\r\n\r\n");
        assert!(String::from_utf8_lossy(&client.recorder.client_output).contains("cluster_enabled:1"));
    }

    #[test]
    fn clients_are_sent_to_the_owner_on_request() {
        let mut client = dialogue();
        assert_eq!(client.ask("get foo"), "1:get foo");
        client.answer(0, "+v");
        client.coordinator.settings.redirects = true;
        assert_eq!(client.ask("get foo"), "=-MOVED 12182 127.0.0.2:0");
        client.recorder.down = vec![1];
        assert_eq!(client.ask("get foo"), "2:get foo");
        client.recorder.down = Vec::new();
        assert_eq!(client.ask("get bar"), "get bar", "slot 5061");
        assert_eq!(client.ask("mget foo bar").matches("get").count(), 2, "each owner has its part");
    }
}
