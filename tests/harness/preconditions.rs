//! Waits for the states that tests take for granted, and that a busy machine reaches late.

use crate::peer::{EXECUTE, message};
use crate::resp::words;
use crate::{Client, Cluster, Kind, Node, Value, until};

impl Node {
    /// Returns true if `/readyz` succeeds. The node's ports need not be open yet.
    pub fn is_ready(&self) -> bool {
        self.try_stat("uptime").is_some() && self.get("/readyz").starts_with("OK")
    }

    #[track_caller]
    pub fn until_ready(&self) {
        until("the node is ready", || self.is_ready());
    }

    /// Waits until a plain node has checked its datastore, and has asked all members for their hints. A write during that
    /// check can make the node copy keys.
    #[track_caller]
    pub fn until_confirmed(&self) {
        let mut peer = self.connect(self.peer_address());
        until("the node has asked all members", || {
            peer.send(&message(EXECUTE, 1, true, &words("DYNO_HINTS dc rack 0 confirmed")));
            peer.message().payload == Value::Integer(1)
        });
    }

    /// Returns a new client that is blocked in this command.
    #[track_caller]
    pub fn blocked_client(&self, line: &str) -> Client {
        let (mut client, mut other) = (self.client(), self.client());
        let before = info(&mut other, "blocked_clients");
        client.send(&words(line));
        until("the client is blocked", || info(&mut other, "blocked_clients") > before);
        client
    }
}

impl Cluster {
    /// Waits until a connected cluster has finished its start. All nodes have joined then, a log has its leaders,
    /// and plain nodes have checked their datastores.
    #[track_caller]
    pub fn until_settled(&self) {
        let has_redis = self.shape.kind == Kind::Redis && !self.shape.embedded;
        for node in self.members.iter().map(|member| &member.node) {
            until("a node has joined", || !node.get("/state/get_state").contains("JOINING"));
            until("a node's log has its leaders", || {
                let log = node.log_figures();
                log["enabled"] != 1 || log["ready"] == 1 && log["has_leader"] == 1
            });
            if has_redis && self.members.len() > 1 && has_open_plain_peer_port(node) {
                node.until_confirmed();
            }
        }
    }

    /// Waits until the first member leads, as one shard prefers. A fault of a leader may fail the requests that it has, so
    /// a test that allows no error needs to know which members are followers.
    #[track_caller]
    pub fn until_first_leads(&self) {
        if self.members[0].node.has_log() {
            until("the first member leads", || self.until_led() == 0);
        }
    }
}

/// Returns true if the node has plain replication, and a test may talk to its peer port.
fn has_open_plain_peer_port(node: &Node) -> bool {
    let yaml = node.settings.yaml();
    let is_restricted =
        ["secure_server_option:", "peer_allow:", "requirepass:"].iter().any(|option| yaml.contains(option));
    node.settings.init.is_none() && !is_restricted && !node.has_log()
}

/// Returns a number from the reply to INFO.
#[track_caller]
pub fn info(client: &mut Client, field: &str) -> i64 {
    let info = client.ask("INFO").text();
    let value = info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok());
    value.unwrap_or_else(|| panic!("no {field} in {info}"))
}
