//! Transactions and scripts that the clients of different nodes execute on the same keys at almost the same time.
//! Owns: noticing them, at the replica that executes them first, the leader.
//!
//! The leader's datastore executes them one after the other. But each is sent to the other replicas by the node that began it, so these may get two
//! of them in the other order, and differ permanently:
//!
//! | | leader | another replica |
//! |---|---|---|
//! | P sends `MULTI, SET k 1, EXEC` to the leader | 1 | |
//! | Q sends `MULTI, SET k 2, EXEC` to the leader | 2 | |
//! | Q has its reply, and sends the effect to the other replica | 2 | 2 |
//! | P does the same | 2 | **1** |
//!
//! So the leader's node remembers for each key which sender executed something last, and when. The effect of a request reaches the other replicas within its
//! time limit, or its node keeps a hint. Only if another node's request follows within that time can the order be another one. Then the leader's node
//! itself keeps hints for the other replicas, and they copy the key from the leader (`healing`): that waits until all writes of the key have arrived,
//! so they are equal then. Requests on one connection arrive everywhere in their order, and need nothing of this.

use std::sync::Arc;

use dynomite_base::{Moment, Stat};
use dynomite_protocol::resp::repair::{Script, holds_times};
use dynomite_protocol::{Flags, Request};
use dynomite_ring::{PeerId, Token, snitch};
use smallvec::SmallVec;

use crate::coordinator::Coordinator;
use crate::coordinator::clients::Requester;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::plan::route::Target;

impl Coordinator {
    /// This node's datastore is about to execute a request. `is_apart`: on a connection of the client's own.
    pub(crate) fn note_order(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        is_apart: bool,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        // The comparison of replicas reads with a script, too.
        if self.topology.is_alone() || !request.command.has(Flags::ORDERED) || self.only_reads(request) {
            return;
        }
        let of_repair =
            request.argument(1).and_then(|script| Script::of_sha(script).or_else(|| Script::of_text(script)));
        if of_repair.is_some_and(|script| script.is_read() || script == Script::Clean) {
            return;
        }
        let Some(token) = request.key.map(|key| self.token(key)) else { return };
        let near = snitch::near(&self.topology, token).map(|peer| Target::vote(peer, 0)).collect();
        // The others get the effects of what the leader has executed, and do not decide the order.
        if self.candidates(near, token, effects).first().is_none_or(|leader| leader.peer != PeerId::SELF) {
            return;
        }
        let state = self.clients.get(client.0 as usize).and_then(Option::as_ref);
        let sender = match state {
            Some(state) if is_apart || state.requester != Requester::Client => state.session.id(),
            // A worker sends the requests of all its clients on the same connections. Each worker has its own stats.
            _ => Arc::as_ptr(&self.stats) as u64,
        };
        let window = self.datastore_timeout() * 2;
        let tokens: SmallVec<[Token; 4]> =
            request.keys().filter(|key| !holds_times(key)).map(|key| self.token(key)).collect();
        let contention = &self.control.requests.contention;
        let is_contended = tokens.iter().fold(false, |any, token| contention.note(*token, sender, window, now) | any);
        if is_contended {
            self.stats.bump(Stat::orders_in_doubt);
            let others = snitch::near(&self.topology, token).chain(snitch::far(&self.topology, token).flatten());
            others.filter(|peer| *peer != PeerId::SELF).for_each(|peer| effects.in_doubt(peer, request.frame));
        }
    }
}

#[cfg(test)]
mod tests {
    use dynomite_replication::healing::compare;

    use super::*;
    use crate::coordinator::plan::route::{Origin, RouteSettings};
    use crate::coordinator::testing::{Recorder, ask_in, coordinator};

    /// The key `foo` is led by the third rack.
    #[test]
    fn the_leader_keeps_hints_for_the_others_if_two_nodes_execute_at_once() {
        let check = |topology: &str, lines: &[(u32, &str)]| {
            let mut coordinator = coordinator(topology, RouteSettings::default());
            let mut recorder = Recorder::default();
            for (peer, line) in lines {
                coordinator.connect(ClientId(*peer), Requester::Peer, Moment(0));
                recorder = ask_in(&mut coordinator, recorder, line, |coordinator, request, recorder| {
                    coordinator.on_peer_request(ClientId(*peer), request, Origin::Execute, Moment(0), recorder);
                });
            }
            recorder.counted.join(", ")
        };
        let (leader, follower) = ("a/r3:2 a/r1:2 a/r2:2", "a/r1:2 a/r2:2 a/r3:2");
        assert_eq!(check(leader, &[(1, "eval redis 1 foo"), (2, "eval redis 1 foo")]), "1 in doubt, 2 in doubt");
        assert_eq!(check(leader, &[(1, "eval redis 1 foo"), (2, "lpop foo"), (2, "set foo 1")]), "");
        assert_eq!(check(follower, &[(1, "eval redis 1 foo"), (2, "eval redis 1 foo")]), "");
        // Read repair: its reads, and writes that have only the set of times in common.
        let call = |script: Script, key: &str| format!("evalsha {} 2 {key} ._add-set", script.sha().escape_ascii());
        assert_eq!(check(leader, &[(1, &call(Script::Get, "foo")), (2, &call(Script::Get, "foo"))]), "");
        for other in 0..10 {
            assert_eq!(
                check(leader, &[(1, &call(Script::Set, "foo")), (2, &call(Script::Set, &other.to_string()))]),
                ""
            );
        }
        let words = compare::command(&[b"foo"], "1", false, false).into_iter().map(String::from_utf8_lossy);
        let words: String = words.map(|word| format!("\r\n${}\r\n{word}", word.len())).collect();
        let comparison = format!("*6{words}");
        assert_eq!(check(leader, &[(1, &comparison), (2, &comparison)]), "");
    }
}
