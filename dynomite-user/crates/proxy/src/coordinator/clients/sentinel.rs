//! The discovery commands of Redis Sentinel on the port for clients. The daemon serves `sentinel_listen`.
//!
//! Every node is a sentinel, and every node takes writes. A node names itself as the master while it is ready, and else another one.
//! It shows the other nodes of its datacenter as replicas and as sentinels.

use std::collections::{BTreeMap, BTreeSet};

use dynomite_base::lock;
use dynomite_protocol::resp::encode::{self, Version};
use dynomite_protocol::resp::glob;
use dynomite_protocol::{Request, Routing, Stateful, Topic};
use dynomite_ring::{NodeState, PeerId};

use super::cluster_commands::{Endpoint, id_of};
use crate::coordinator::{Admission, ClientId, Coordinator, Effects};

const DOWN: &str = "+sdown";
const SWITCH: &str = "+switch-master";

const HELP: [&str; 7] = [
    "SENTINEL <subcommand> [<name>]. Every node answers these, and takes writes:",
    "GET-MASTER-ADDR-BY-NAME <name>, MASTER <name>, MASTERS",
    "    Show this node while it is ready, and else another one.",
    "REPLICAS <name>, SENTINELS <name>",
    "    Show the other nodes of the datacenter.",
    "CKQUORUM <name>, MYID",
    "    Show whether a node is ready, and the id of this one.",
];

/// A subscription that gets an event of Sentinel: whether it is a pattern, and its name.
type Subscription = (bool, Vec<u8>);

/// The clients of one worker that wait for the events of Sentinel.
#[derive(Default)]
pub(crate) struct Listeners {
    clients: BTreeMap<ClientId, BTreeSet<Subscription>>,
    /// The node was ready when they last had a reason to ask.
    was_ready: bool,
    /// A stop is announced even if `was_ready` is false, because a node can become ready without waking its workers.
    was_stopping: bool,
}

impl Listeners {
    pub fn forget(&mut self, client: ClientId) {
        self.clients.remove(&client);
    }
}

/// An application that subscribes to all channels does not expect these events, so a pattern must not begin with a star.
fn selects((is_pattern, name): &Subscription, event: &str) -> bool {
    match is_pattern {
        true => !name.starts_with(b"*") && glob::matches(name, event.as_bytes()),
        false => name == event.as_bytes(),
    }
}

impl Coordinator {
    pub(super) fn on_sentinel_command(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        effects: &mut impl Effects,
    ) -> Admission {
        let Some(Some(state)) = self.clients.get(client.0 as usize) else { return Admission::Accepted };
        let (version, names, mut reply) = (state.session.version(), &self.settings.sentinel_names, Vec::new());
        let name = names.iter().find(|name| Some(name.as_bytes()) == request.argument(2));
        let (others, master) = (self.other_nodes(client, effects), self.master(client, effects));
        let node = master.unwrap_or(PeerId::SELF);
        let shown = Shown { client, version, master: node, others: others.len() };
        let mut list = |nodes: &[(PeerId, &str, &str)]| {
            encode::array_head(nodes.len(), &mut reply);
            nodes.iter().for_each(|node| self.describe_node(*node, &shown, effects, &mut reply));
        };
        match (request.command.name.trim_start_matches("sentinel "), name) {
            ("help", _) => {
                encode::array_head(HELP.len(), &mut reply);
                HELP.iter().for_each(|line| encode::status(line, &mut reply));
            }
            ("myid", _) => encode::bulk(&id_of(self.topology.own()), &mut reply),
            _ if self.endpoint(client, PeerId::SELF, effects).port == 0 => {
                encode::error("ERR Dynomite: SENTINEL names TCP addresses, so it needs a TCP connection", &mut reply);
            }
            ("masters", _) => list(&names.iter().map(|name| (node, "master", &name[..])).collect::<Vec<_>>()),
            ("get-master-addr-by-name", None) if version == Version::Resp2 => reply.extend_from_slice(b"*-1\r\n"),
            ("get-master-addr-by-name", None) => encode::null(version, &mut reply),
            (_, None) => encode::error("ERR No such master with that name", &mut reply),
            ("get-master-addr-by-name", _) => {
                let Endpoint { host, port } = self.endpoint(client, node, effects);
                encode::command(&[host, port.to_string()], &mut reply);
            }
            ("master", Some(name)) => self.describe_node((node, "master", name), &shown, effects, &mut reply),
            ("ckquorum", _) if master.is_some() => encode::status("OK A node is ready", &mut reply),
            ("ckquorum", _) => encode::error("NOQUORUM No node is ready", &mut reply),
            ("sentinels", _) => list(&others.iter().map(|other| (*other, "sentinel", "")).collect::<Vec<_>>()),
            _ => list(
                &others.iter().filter(|other| **other != node).map(|other| (*other, "slave", "")).collect::<Vec<_>>(),
            ),
        }
        self.answer(client, &reply, effects);
        Admission::Accepted
    }

    fn is_serving(&self, peer: PeerId, effects: &impl Effects) -> bool {
        effects.reaches(peer) && effects.state_of(peer) == NodeState::Normal
    }

    /// Returns the nodes that the client can tell from this one. Those of this datacenter come first, beginning behind this node
    /// in the order of their addresses, so the clients of different nodes move to different ones.
    fn reachable_nodes(&self, client: ClientId, effects: &impl Effects) -> Vec<PeerId> {
        let (own, here) = (self.topology.own(), self.endpoint(client, PeerId::SELF, effects));
        let mut nodes: Vec<_> = self.topology.nodes().filter(|(peer, _)| *peer != PeerId::SELF).collect();
        nodes.sort_by_key(|(peer, node)| {
            (!self.topology.is_near(*peer), (&node.host, node.port) < (&own.host, own.port), &node.host, node.port)
        });
        nodes.into_iter().map(|(peer, _)| peer).filter(|peer| self.endpoint(client, *peer, effects) != here).collect()
    }

    fn other_nodes(&self, client: ClientId, effects: &impl Effects) -> Vec<PeerId> {
        self.reachable_nodes(client, effects).into_iter().filter(|peer| self.topology.is_near(*peer)).collect()
    }

    /// Returns `None` if no node is ready. Clients then stay with this one, which may still serve some requests.
    fn master(&self, client: ClientId, effects: &impl Effects) -> Option<PeerId> {
        if self.control.console.is_ready() {
            return Some(PeerId::SELF);
        }
        // With `sentinel_listen`, a node that is cut off knows which others were ready until then.
        let sentinels = lock(&self.control.sentinels);
        let best = sentinels
            .best_other()
            .and_then(|best| self.topology.holder(&self.topology.own().datacenter, &best.rack, best.token));
        self.reachable_nodes(client, effects).into_iter().find(|peer| self.is_serving(*peer, effects)).or(best)
    }

    /// Writes the fields that clients read of a master, a replica or a sentinel. Only a master has a `name` of its own.
    fn describe_node(
        &self,
        (peer, role, name): (PeerId, &str, &str),
        shown: &Shown,
        effects: &impl Effects,
        out: &mut Vec<u8>,
    ) {
        let Endpoint { host, port } = self.endpoint(shown.client, peer, effects);
        let id = String::from_utf8_lossy(&self.topology.node(peer).map_or_default(id_of)).into_owned();
        let is_up =
            role == "master" || if role == "slave" { self.is_serving(peer, effects) } else { effects.reaches(peer) };
        let name = match role {
            "master" => name.to_owned(),
            "slave" => format!("{host}:{port}"),
            _ => id.clone(),
        };
        let flags = if is_up { role.to_owned() } else { format!("s_down,{role},disconnected") };
        let mut fields =
            vec![("name", name), ("ip", host), ("port", port.to_string()), ("runid", id), ("flags", flags)];
        match role {
            "master" => fields.extend([
                ("role-reported", role.to_owned()),
                ("config-epoch", "0".to_owned()),
                ("num-slaves", shown.others.saturating_sub(usize::from(peer != PeerId::SELF)).to_string()),
                ("num-other-sentinels", shown.others.to_string()),
                ("quorum", "1".to_owned()),
            ]),
            "slave" => {
                let Endpoint { host, port } = self.endpoint(shown.client, shown.master, effects);
                fields.extend([
                    ("role-reported", role.to_owned()),
                    ("master-link-status", if is_up { "ok" } else { "err" }.to_owned()),
                    ("master-host", host),
                    ("master-port", port.to_string()),
                    ("slave-priority", "100".to_owned()),
                    ("slave-repl-offset", "0".to_owned()),
                ]);
            }
            _ => {}
        }
        encode::map_head(fields.len(), shown.version, out);
        fields.iter().flat_map(|(name, value)| [*name, value]).for_each(|word| encode::bulk(word.as_bytes(), out));
    }

    /// The datastore keeps a client's subscriptions, but the node sends the events.
    pub(super) fn note_sentinel_topics(&mut self, client: ClientId, request: &Request<'_>) {
        let (is_added, is_pattern) = match request.command.routing {
            Routing::Stateful(Stateful::Subscribe(topic)) if topic != Topic::ShardChannel => {
                (true, topic == Topic::Pattern)
            }
            Routing::Stateful(Stateful::Unsubscribe(topic)) if topic != Topic::ShardChannel => {
                (false, topic == Topic::Pattern)
            }
            _ => return,
        };
        let (listeners, names) = (&mut self.sentinel, || request.arguments().skip(1));
        let was_empty = listeners.clients.is_empty();
        let mut own = listeners.clients.remove(&client).unwrap_or_default();
        if is_added {
            let named = names().map(|name| (is_pattern, name.to_vec()));
            own.extend(named.filter(|one| selects(one, DOWN) || selects(one, SWITCH)));
        } else {
            own.retain(|one| one.0 != is_pattern || request.args > 1 && names().all(|name| name != one.1));
        }
        if !own.is_empty() {
            listeners.clients.insert(client, own);
            listeners.was_ready = if was_empty { self.control.console.is_ready() } else { listeners.was_ready };
        }
    }

    /// Tells the listeners to change to another node, if this one has ceased to be ready.
    pub(crate) fn announce_switch(&mut self, effects: &mut impl Effects) {
        if self.sentinel.clients.is_empty() {
            return;
        }
        let is_ready = self.control.console.is_ready();
        let is_stopping = self.control.node.is_stopping();
        let was_ready = std::mem::replace(&mut self.sentinel.was_ready, is_ready);
        let was_stopping = std::mem::replace(&mut self.sentinel.was_stopping, is_stopping);
        if is_ready || !was_ready && was_stopping == is_stopping {
            return;
        }
        for (client, subscriptions) in &self.sentinel.clients {
            let (Some(Some(state)), Some(master)) =
                (self.clients.get(client.0 as usize), self.master(*client, effects))
            else {
                continue;
            };
            let [old, new] = [PeerId::SELF, master].map(|node| self.endpoint(*client, node, effects));
            let (old, new) = (format!("{} {}", old.host, old.port), format!("{} {}", new.host, new.port));
            let events =
                |name: &String| [(DOWN, format!("master {name} {old}")), (SWITCH, format!("{name} {old} {new}"))];
            for (event, text) in self.settings.sentinel_names.iter().flat_map(events) {
                for (is_pattern, name) in subscriptions.iter().filter(|one| selects(one, event)) {
                    let head: &[&[u8]] = if *is_pattern { &[b"pmessage", name] } else { &[b"message"] };
                    let mut frame = Vec::new();
                    encode::command(&[head, &[event.as_bytes(), text.as_bytes()]].concat(), &mut frame);
                    frame[0] = if state.session.version() == Version::Resp3 { b'>' } else { b'*' };
                    effects.push(*client, &frame);
                }
            }
        }
    }
}

/// The facts that all descriptions in one reply share.
struct Shown {
    client: ClientId,
    version: Version,
    master: PeerId,
    /// The number of other nodes in the datacenter.
    others: usize,
}
