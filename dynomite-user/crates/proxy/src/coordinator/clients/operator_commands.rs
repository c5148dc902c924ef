//! Commands that make the datastore drop its data (REPLICAOF): for the operator, not for clients.
//! Owns: which clients may send them, and when. An operator uses them to fill a datastore from another one while the node does
//! not serve it. `REPLICAOF NO ONE` drops nothing, so it is restricted only while it could interrupt a fill.

use dynomite_base::{Moment, Stat};
use dynomite_protocol::Request;
use dynomite_ring::NodeState;

use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::{Admission, Coordinator};

/// Prefixes of the addresses of clients on this machine, as formatted by `Effects::addresses`: IPv4, IPv6, unix
/// sockets.
const THIS_MACHINE: [&str; 4] = ["127.", "[::1]", "[::ffff:127.", "/"];

/// Returns true if the client is a program on the machine of this node.
pub(crate) fn is_of_this_machine(client: ClientId, effects: &impl Effects) -> bool {
    let (address, _) = effects.addresses(client);
    THIS_MACHINE.iter().any(|here| address.starts_with(here))
}

impl Coordinator {
    pub(crate) fn on_operator_command(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Admission {
        let is_word =
            |index, word: &[u8]| request.argument(index).is_some_and(|given| given.eq_ignore_ascii_case(word));
        let is_no_one = is_word(1, b"no") && is_word(2, b"one");
        let is_allowed = match self.control.node.state() {
            NodeState::Standby | NodeState::WritesOnly => is_of_this_machine(client, effects),
            NodeState::Joining => false,
            _ => is_no_one,
        };
        if !(is_allowed || self.settings.route.allows_dangerous_commands) {
            self.stats.bump(Stat::client_refused_commands);
            let effect = if is_no_one {
                "would interrupt the filling of the datastore"
            } else {
                "makes the datastore drop its data"
            };
            let text = format!(
                "Dynomite: '{}' {effect}. It is served to loopback addresses while the node's state is STANDBY or \
                 WRITES_ONLY, and to others with allow_dangerous_commands",
                request.command.name
            );
            return self.refuse(client, request, &text, effects);
        }
        self.count(request);
        self.ask_datastore(client, request, now, effects);
        Admission::Accepted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinator::Requester;
    use crate::coordinator::plan::route::RouteSettings;
    use crate::coordinator::testing::{Recorder, ask_in, coordinator};

    /// `served`: for a command that names a source, and for `NO ONE`.
    #[track_caller]
    fn check(state: NodeState, address: &str, allows_dangerous_commands: bool, served: [bool; 2]) {
        let route = RouteSettings { allows_dangerous_commands, ..RouteSettings::default() };
        let lines = [("replicaof 10.0.0.1 6379", "makes the datastore drop"), ("slaveof No oNE", "would interrupt")];
        for ((line, why), is_served) in lines.into_iter().zip(served) {
            let mut coordinator = coordinator("a/r1:0 a/r2:0", route);
            coordinator.control.node.set_state(state);
            coordinator.connect(ClientId(0), Requester::Client, Moment(0));
            let recorder = Recorder { address: Some(address.to_owned()), ..Recorder::default() };
            let said = ask_in(&mut coordinator, recorder, line, |coordinator, request, recorder| {
                coordinator.on_request(ClientId(0), request, Moment(0), recorder);
            });
            let name = line.split(' ').next().unwrap_or_default();
            let refused = format!("=-ERR Dynomite: '{name}' {why}");
            let is_right = if is_served { said.said == [line] } else { said.said[0].starts_with(&refused) };
            assert!(is_right, "{state} {address}: {:?}", said.said);
        }
    }

    #[test]
    fn a_client_can_neither_begin_nor_interrupt_a_fill() {
        check(NodeState::Normal, "10.0.0.9:5000", false, [false, true]);
        check(NodeState::Normal, "127.0.0.1:5000", false, [false, true]);
        check(NodeState::Resuming, "127.0.0.1:5000", false, [false, true]);
        check(NodeState::Standby, "10.0.0.9:5000", false, [false, false]);
        check(NodeState::Joining, "127.0.0.1:5000", false, [false, false]);
        check(NodeState::Normal, "10.0.0.9:5000", true, [true, true]);
    }

    #[test]
    fn an_operator_fills_a_datastore_that_is_not_served() {
        for address in ["127.0.0.1:5000", "[::1]:5000", "[::ffff:127.0.0.1]:5000", "/unixsocket:0"] {
            check(NodeState::Standby, address, false, [true, true]);
            check(NodeState::WritesOnly, address, false, [true, true]);
        }
    }
}
