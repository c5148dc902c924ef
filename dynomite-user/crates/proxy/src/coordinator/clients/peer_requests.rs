//! Requests from peers, for the local datastore or for our whole datacenter, and deletions in admin mode.
//! Owns: which commands a peer may send.

use dynomite_base::{Moment, Stat};
use dynomite_protocol::resp::encode::Version;
use dynomite_protocol::resp::transaction;
use dynomite_protocol::{CommandFamily, Fault, Handler, Needs, PeerCall, Request, Routing, memcache, write_error};
use dynomite_ring::PeerId;
use dynomite_state::{HintsCall, Phase};

use crate::coordinator::clients::client_mut;
use crate::coordinator::clients::request_info::RequestInfo;
use crate::coordinator::dispatch::logged;
use crate::coordinator::effects::{ClientId, Effects, Leg};
use crate::coordinator::plan::route::Origin;
use crate::coordinator::plan::scripts;
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::{Admission, Coordinator};

/// The replies to a greeting. The second one says that this node was away, and copies what it has missed.
pub const PONG: &[u8] = b"+PONG\r\n";
pub(crate) const PONG_BEHIND: &[u8] = b"+PONG behind\r\n";

fn hands_hints_over(request: &Request<'_>) -> bool {
    matches!(HintsCall::parse(request.arguments().skip(1)), Some((_, HintsCall::Keep(_))))
}

impl Coordinator {
    /// Handles a request from a peer's connection. `origin` is its scope. It gets exactly one reply, in order.
    pub(crate) fn on_peer_request(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        origin: Origin,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        // The sender asks another rack to forward it.
        let cannot_route = origin == Origin::Forward && !self.control.fence.knows_ring();
        if cannot_route || self.flight.len() >= self.settings.outstanding_max {
            self.stats.bump(Stat::client_shed);
            return self.refuse_peer(client, Fault::Busy.text(), effects);
        }
        if let Some(state) = client_mut(&mut self.clients, client) {
            match effects.trace() {
                0 => state.reply_queue.next = RequestInfo::default(),
                trace => state.reply_queue.next.set(request, trace),
            }
        }
        match request.command.handler {
            Handler::Peer(call) => {
                // Such hints stand for plain writes, and only a node without the log delivers them.
                if call == PeerCall::Hints && self.control.replication.mode.has_log() && hands_hints_over(request) {
                    self.on_plain_write(now);
                }
                return self.on_peer_call(client, request, call, now, effects);
            }
            Handler::Scripts => return self.answer_with_scripts(client, request, effects),
            Handler::Select => return self.on_peer_select(client, request, origin, now, effects),
            Handler::Unblock => return self.unblock_delegated(client, request, now, effects),
            _ => {}
        }
        if request.command.needs == Needs::AnotherNode && !transaction::is_valid(request.frame) {
            return self.refuse_peer(client, "Dynomite: the transaction is invalid", effects);
        }
        let is_plain = self.control.replication.mode.phase() == Phase::Plain;
        if !is_plain && request.frame == memcache::GREETING {
            return self.answer(client, b"NOT_FOUND\r\n", effects);
        }
        if !is_plain && logged::changes_data(request) && self.on_plain_write(now) {
            return self.refuse_peer(client, logged::NOT_FROM_PEERS, effects);
        }
        match request.command.routing {
            Routing::Normal | Routing::OwnRack
                if origin == Origin::Forward && request.key.is_some() && !self.topology.is_alone() =>
            {
                self.ask_replicas(client, request, Origin::Forward, now, effects);
            }
            Routing::Normal if self.is_misdirected(request) => self.on_logged(client, request, now, effects),
            // The sender has already routed it.
            Routing::Normal
            | Routing::OwnRack
            | Routing::Local
            | Routing::AllNodes
            | Routing::EveryOwner
            | Routing::EveryNode => {
                if scripts::concerns(request) && !self.topology.is_alone() {
                    self.remember_script(request);
                }
                self.ask_datastore(client, request, now, effects);
            }
            // Peers use PING as a greeting, so the node answers it, not its datastore.
            Routing::Node if request.command.tally == CommandFamily::Ping => {
                self.answer(client, if self.control.replication.catches_up() { PONG_BEHIND } else { PONG }, effects);
            }
            Routing::Refused(why) => {
                self.refuse_peer(client, &format!("'{}' {why}", request.command.name), effects);
            }
            Routing::Node | Routing::Operator | Routing::Stateful(_) => {
                let text = format!("'{}' is for the node that a client is connected to", request.command.name);
                self.refuse_peer(client, &text, effects);
            }
        }
    }

    /// Sets the version of RESP in which a peer wants the reply to its next request.
    pub(crate) fn set_peer_version(&mut self, client: ClientId, wants_resp3: bool) {
        if let Some(state) = client_mut(&mut self.clients, client) {
            state.session.set_version(if wants_resp3 { Version::Resp3 } else { Version::Resp2 });
        }
    }

    /// Returns true if a request is waiting for this reply.
    pub fn awaits(&self, leg: Leg) -> bool {
        self.flight.tickets.get(Ticket::of_leg(leg).0).is_some()
    }

    /// Replies to a peer with an error, in order.
    pub(crate) fn refuse_peer(&mut self, client: ClientId, text: &str, effects: &mut impl Effects) {
        let mut error = self.buffers.empty();
        write_error(self.settings.protocol, text, &mut error);
        self.stats.bump(Stat::peer_refused_requests);
        self.stats.bump(Stat::peer_forward_error);
        self.answer(client, &error, effects);
        self.buffers.keep(error);
    }

    /// Admin mode: deletes a key only if this node owns it, and only here.
    pub(crate) fn on_admin_delete(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Admission {
        let owns = |key: &[u8]| {
            let token = self.settings.token(key);
            let own = self.topology.own();
            self.topology
                .owners(token)
                .find(|(datacenter, rack, _)| *datacenter.name == *own.datacenter && rack.name == own.rack)
                .is_some_and(|(_, _, owner)| owner == PeerId::SELF)
        };
        if !request.keys().all(owns) {
            return self.refuse(client, request, Fault::AdminMode.text(), effects);
        }
        self.count(request);
        self.ask_datastore(client, request, now, effects);
        Admission::Accepted
    }
}

#[cfg(test)]
mod tests {
    use dynomite_state::MissingData;

    use super::*;
    use crate::coordinator::Requester;
    use crate::coordinator::plan::route::RouteSettings;
    use crate::coordinator::testing::{ask, coordinator};

    const PEER: ClientId = ClientId(3);

    fn check(origin: Origin, line: &str, expected: &str) {
        let mut coordinator = coordinator("a/r1:2147483648 a/r1:4294967295 a/r2:0 b/x:0", RouteSettings::default());
        coordinator.connect(PEER, Requester::Peer, Moment(0));
        let said = ask(&mut coordinator, &[], line, |coordinator, request, recorder| {
            coordinator.on_peer_request(PEER, request, origin, Moment(0), recorder);
        });
        assert_eq!(said, expected, "{line}");
    }

    #[test]
    fn an_execute_request_runs_locally_regardless_of_the_owner() {
        check(Origin::Execute, "set foo 1", "set foo 1");
        check(Origin::Execute, "get bar", "get bar");
        check(Origin::Execute, "mset foo 1 bar 2", "mset foo 1 bar 2");
        check(Origin::Execute, "flushall", "flushall");
        check(Origin::Execute, "script load x", "script load x");
        check(Origin::Execute, "info", "info");
    }

    #[test]
    fn a_forwarded_request_goes_to_the_owners_in_our_datacenter() {
        check(Origin::Forward, "set foo 1", "1:set foo 1 | 2:set foo 1");
        check(Origin::Forward, "set bar 1", "set bar 1 | 2:set bar 1");
        check(Origin::Forward, "get foo", "1:get foo");
        check(Origin::Forward, "mset foo 1 bar 2", "1:mset foo 1 bar 2 | 2:mset foo 1 bar 2");
        check(Origin::Forward, "script load x", "script load x");
    }

    #[test]
    fn requests_that_never_reach_the_datastore() {
        for origin in [Origin::Execute, Origin::Forward] {
            check(origin, "ping", "=+PONG");
            check(origin, "quit", "=-ERR 'quit' is for the node that a client is connected to");
            check(
                origin,
                "dyno_config:conn_consistency dc_one",
                "=-ERR 'dyno_config:conn_consistency' is for the node that a client is connected to",
            );
            check(origin, "multi", "=-ERR 'multi' is for the node that a client is connected to");
        }
    }

    #[test]
    fn a_node_that_has_missed_writes_says_so_in_its_greeting() {
        let mut coordinator = coordinator("a/r1:0 a/r2:0", RouteSettings::default());
        coordinator.connect(PEER, Requester::Peer, Moment(0));
        let mut check = |expected: &str| {
            let said = ask(&mut coordinator, &[], "ping", |coordinator, request, recorder| {
                coordinator.on_peer_request(PEER, request, Origin::Execute, Moment(0), recorder);
            });
            assert_eq!(said, expected);
            coordinator.control.replication.clone()
        };
        check("=+PONG").lack(MissingData::Writes);
        check("=+PONG behind").has(MissingData::Writes);
        check("=+PONG");
    }

    #[test]
    fn admin_mode_deletes_what_this_node_owns() {
        let route = RouteSettings { deletes_own_keys: true, ..RouteSettings::default() };
        let mut coordinator = coordinator("a/r1:2147483648 a/r1:4294967295 a/r2:0", route);
        let client = ClientId(0);
        coordinator.connect(client, Requester::Client, Moment(0));
        let mut check = |line, expected: &str| {
            let said = ask(&mut coordinator, &[], line, |coordinator, request, recorder| {
                coordinator.on_request(client, request, Moment(0), recorder);
            });
            assert_eq!(said, expected, "{line}");
        };
        check("del foo", "=-ERR Dynomite: Invalid request in Dynomite's admin mode");
        check("del bar foo", "=-ERR Dynomite: Invalid request in Dynomite's admin mode");
        check("del bar", "del bar");
        check("set bar 1", "set bar 1 | 2:set bar 1");
    }
}
