//! PUBLISH in a cluster. A client subscribes at the datastore of its node, so every datastore gets every message once.

use dynomite_base::{Moment, PeerStat};
use dynomite_ring::{ConsistencyLevel, PeerId, Token};

use crate::coordinator::Coordinator;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::plan::route::{Origin, Plan, TargetRole};
use crate::coordinator::run::request_of;

impl Coordinator {
    /// Removes C nodes from the plan for a message. They have no subscribers, and would close the link.
    pub(crate) fn skip_c_nodes(&self, client: ClientId, plan: &mut Plan, effects: &mut impl Effects) {
        plan.targets.retain(|target| {
            let is_c = self.is_c(target.peer, client.0, effects);
            if is_c {
                effects.count(target.peer, PeerStat::skipped_messages);
            }
            !is_c
        });
    }

    /// Sends a message of a transaction to the nodes that do not execute the transaction. The `leader` has executed it, and the owners of
    /// what it has `written` get it with its messages.
    pub(crate) fn publish_elsewhere(
        &mut self,
        client: ClientId,
        message: &[u8],
        (leader, written): (PeerId, Option<Token>),
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let Some(request) = request_of(message) else { return };
        let mut plan = self.plan(&request, None, ConsistencyLevel::DcOne, Origin::Client, effects);
        let owns = |peer| written.is_some_and(|token| self.topology.owners(token).any(|(_, _, owner)| owner == peer));
        plan.targets.retain(|target| target.peer != leader && !owns(target.peer));
        self.skip_c_nodes(client, &mut plan, effects);
        let Some(first) = plan.targets.first_mut() else { return };
        first.role = TargetRole::Vote;
        let context = self.fragment_context(None, 0, client, ConsistencyLevel::DcOne);
        self.dispatch(&request, plan, context, now, effects);
    }
}

#[cfg(test)]
mod tests {
    use dynomite_state::MissingData;

    use super::*;
    use crate::coordinator::testing::Dialogue;

    /// Nodes 0 and 2 have `bar`, and 0 is its leader.
    fn dialogue() -> Dialogue {
        Dialogue::new("a/r1:2147483648 a/r1:4294967295 a/r2:0", ConsistencyLevel::DcOne)
    }

    #[test]
    fn the_message_of_a_transaction_reaches_every_node_once() {
        for (other, reply, expected) in [
            ("incr bar", "*2\r\n:1\r\n:0", &["2:dyno_transaction", "1:publish"][..]),
            ("llen bar", "*2\r\n:1\r\n:0", &["1:publish", "2:publish"]),
            ("ping", "*2\r\n+PONG\r\n:0", &["1:publish", "2:publish"]),
            ("ping", "-EXECABORT", &[]),
        ] {
            let mut client = dialogue();
            let asked = ["multi", other, "publish c m", "exec"].map(|line| client.ask(line));
            assert_eq!(asked[3], format!("MULTI {other} publish c m EXEC"));
            let said = client.answer(0, reply);
            let sent = said.split(" | ").filter(|said| said.contains("publish"));
            assert_eq!(sent.filter_map(|sent| sent.split(' ').next()).collect::<Vec<_>>(), expected, "{other}");
        }
    }

    #[test]
    fn c_nodes_are_counted() {
        let mut client = dialogue();
        client.recorder.c_nodes = vec![1];
        assert_eq!(client.ask("publish c m"), "publish c m | 2:publish c m");
        assert_eq!(client.recorder.counted, ["1 skipped_messages"]);
    }

    /// Clients connect again as soon as a node is back.
    #[test]
    fn a_node_that_catches_up_serves_what_reads_no_key() {
        for (line, expected) in [("subscribe c", "private subscribe c"), ("info keyspace", "info keyspace")] {
            let mut client = dialogue();
            client.coordinator.control.replication.lack(MissingData::Writes);
            assert_eq!(client.ask(line), expected);
        }
    }
}
