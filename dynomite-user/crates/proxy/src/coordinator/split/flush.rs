//! A write to every node (FLUSHALL). It succeeds if the consistency level is reached for every set of owners, as if
//! each key were written separately.
//! Owns: the votes of these sets. A node votes in each set that it belongs to.
//!
//! If it succeeds, the nodes that have missed it get a hint. If it fails, those that have executed it get one, and their keys back from
//! the others: a node that is cut off must not empty the cluster when it returns.

use dynomite_base::{Moment, Stat, Stats};
use dynomite_protocol::{Fault, Protocol, Reply, Request};
use dynomite_ring::ConsistencyLevel;
use smallvec::SmallVec;

use crate::coordinator::clients::client_mut;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::plain::missed;
use crate::coordinator::plan::route::{self, Need};
use crate::coordinator::plan::suspects::Standing;
use crate::coordinator::run::gather::{Comparison, Gather, Outcome};
use crate::coordinator::run::in_flight::{InFlight, Ticket};
use crate::coordinator::run::{Delivery, RequestState};
use crate::coordinator::split::fragments::{Join, join_mut};
use crate::coordinator::{Coordinator, Requester};

pub(crate) struct Flush {
    sets: Vec<Gather>,
    /// The nodes that are asked.
    fragments: SmallVec<route::Target, 8>,
    /// For each fragment: the sets in which its node votes, and the node's number there.
    votes: Vec<SmallVec<(u32, u8), 2>>,
    /// The fragments that have ended and were not looked at for hints yet. `None`: the node has executed it.
    results: Vec<(u32, Option<Fault>)>,
    /// The client has its reply.
    is_answered: bool,
    /// Number of nodes that have not answered yet.
    waiting: usize,
    /// Number of sets that have not reached the level yet.
    open: usize,
    /// The first set that cannot reach the level.
    lost: Option<usize>,
    /// True until all nodes were asked. Only then it is known which of them cannot be.
    is_asking: bool,
    /// The reply for the client: an error if a set agreed on one, otherwise the reply of the first set.
    answer: Vec<u8>,
    is_error: bool,
    level: ConsistencyLevel,
}

impl Flush {
    /// `fragments` are the nodes that are asked. Each plan is a set of some of them.
    fn new(fragments: SmallVec<route::Target, 8>, plans: Vec<route::Plan>, level: ConsistencyLevel) -> Flush {
        let mut votes = vec![SmallVec::new(); fragments.len()];
        for (set, plan) in plans.iter().enumerate() {
            for (at, target) in plan.targets.iter().enumerate() {
                if let Some(fragment) = fragments.iter().position(|fragment| fragment.peer == target.peer) {
                    votes[fragment].push((set as u32, at as u8));
                }
            }
        }
        let sets: Vec<Gather> =
            plans.into_iter().map(|plan| Gather::new(plan, Comparison::Whole, Vec::new())).collect();
        let (open, waiting) = (sets.len(), fragments.len());
        Flush {
            sets,
            fragments,
            votes,
            results: Vec::new(),
            is_answered: false,
            waiting,
            open,
            lost: None,
            is_asking: true,
            answer: Vec::new(),
            is_error: false,
            level,
        }
    }

    fn on_reply(&mut self, fragment: u32, reply: Reply<'_>) {
        self.waiting = self.waiting.saturating_sub(1);
        let fault = Fault::of_reply(&reply);
        if fault.is_some() || !reply.is_error {
            self.results.push((fragment, fault));
        }
        let votes = self.votes.get(fragment as usize).map_or(&[][..], |votes| votes);
        for &(set, at) in votes {
            let gather = &mut self.sets[set as usize];
            match gather.on_reply(at, reply) {
                Outcome::Won { .. } => {
                    let winner = gather.winner().unwrap_or(reply);
                    if self.answer.is_empty() || winner.is_error && !self.is_error {
                        self.answer.clear();
                        self.answer.extend_from_slice(winner.frame);
                        self.is_error = winner.is_error;
                    }
                    self.open -= 1;
                }
                Outcome::Lost => self.lost = self.lost.or(Some(set as usize)),
                Outcome::Pending | Outcome::Ask(_) | Outcome::Settled | Outcome::Straggler { .. } => {}
            }
        }
    }

    /// It is said to have failed when nothing of it is under way any more (see `deadlines`).
    fn is_decided(&self) -> bool {
        !self.is_asking && (self.open == 0 || self.lost.is_some() && self.waiting == 0)
    }

    /// Keeps hints for the nodes that differ from the outcome.
    fn keep_hints(&mut self, protocol: Protocol, stats: &Stats, effects: &mut impl Effects) {
        // A memcached with `-F` has refused it. A hint would replace the hints for single keys, and cannot be carried
        // out.
        if protocol == Protocol::Memcache && self.is_error {
            return self.results.clear();
        }
        let frame: &[u8] = if protocol == Protocol::Resp { b"*1\r\n$8\r\nFLUSHALL\r\n" } else { b"flush_all\r\n" };
        for (fragment, fault) in self.results.drain(..) {
            let Some(target) = self.fragments.get(fragment as usize) else { continue };
            match (self.lost, fault) {
                (None, Some(fault)) => {
                    missed::count(target, missed::reason(fault), frame, stats, effects);
                    // In a datacenter that does not vote, no other node executes it instead.
                    stats.add(Stat::remote_peer_dropped_requests, self.votes[fragment as usize].is_empty().into());
                }
                // The items of memcached cannot be listed, so they do not come back.
                (Some(_), None) if protocol == Protocol::Resp => effects.in_doubt(target.peer, frame),
                _ => {}
            }
        }
    }
}

impl Coordinator {
    /// Writes a line to the node's log, so that an operator can find out who has emptied the cluster.
    #[cold]
    pub(crate) fn report_flush(&self, client: ClientId, request: &Request<'_>, effects: &impl Effects) {
        if let Some(Some(state)) = self.clients.get(client.0 as usize)
            && state.requester == Requester::Client
            && state.session.refusal(request).is_none()
        {
            tracing::info!(
                "the client at {} (user {:?}) has sent {} in database {}",
                effects.addresses(client).0,
                state.session.user().name(),
                request.command.name,
                state.session.database().number()
            );
        }
    }

    pub(crate) fn on_flush(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let level = state.levels.of(request);
        let health = |peer| self.answers(peer, request.command.kind, Standing::Prompt, effects);
        let plans = route::owner_sets(&self.topology, level, self.settings.route, &health);
        let mut all = route::every_node(&self.topology);
        if let Err(why) = self.adapt(request, &mut all, client.0, effects) {
            self.refuse(client, request, &why, effects);
            return;
        }
        let join = Join::Flush(Box::new(Flush::new(all.targets.clone(), plans, level)));
        let parent = self.open_fragments(client, request, join, 0, now);
        for (number, target) in all.targets.iter().enumerate() {
            let context = self.fragment_context(parent, number, client, level);
            self.dispatch(request, route::Plan::of(*target), context, now, effects);
        }
        let Some(parent) = parent else { return };
        if let Some(flush) = flush_mut(&mut self.flight.tickets, parent) {
            flush.is_asking = false;
        }
        self.end_flush(parent, now, effects);
    }

    /// Handles a node's reply, or its failure.
    pub(crate) fn on_flush_reply(
        &mut self,
        parent: Ticket,
        fragment: u32,
        reply: Reply<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let Some(flush) = flush_mut(&mut self.flight.tickets, parent) else { return };
        flush.on_reply(fragment, reply);
        self.end_flush(parent, now, effects);
    }

    /// Replies to the client if the outcome is known. The ticket stays open until every node has answered or failed.
    fn end_flush(&mut self, parent: Ticket, now: Moment, effects: &mut impl Effects) {
        let Some(flush) = flush_mut(&mut self.flight.tickets, parent).filter(|flush| flush.is_decided()) else {
            return;
        };
        flush.keep_hints(self.settings.protocol, &self.stats, effects);
        let is_over = flush.waiting == 0;
        if !std::mem::replace(&mut flush.is_answered, true) {
            self.answer_flush(parent, now, effects);
        }
        if is_over {
            self.flight.tickets.close(parent);
        }
    }

    fn answer_flush(&mut self, parent: Ticket, now: Moment, effects: &mut impl Effects) {
        let Some(entry) = self.flight.tickets.get_mut(parent) else { return };
        let Delivery { reply_to, transform, started } = entry.take_delivery();
        let Some(flush) = flush_mut(&mut self.flight.tickets, parent) else { return };
        if let Some(set) = flush.lost {
            flush.answer.clear();
            flush.is_error = true;
            let (level, protocol) = (flush.level, self.settings.protocol);
            flush.sets[set].explain(level, &self.topology, protocol, &mut flush.answer);
            self.stats.bump(Stat::quorum_lost);
            self.stats.bump(Stat::forward_error);
        } else {
            let is_quorum = flush.sets.iter().any(|set| set.plan().need != Need::One);
            self.stats.add(Stat::quorum_agreed, u64::from(is_quorum));
        }
        let reply = Reply { frame: &std::mem::take(&mut flush.answer), is_error: flush.is_error };
        self.deliver(reply_to, transform, started, reply, now, effects);
    }
}

fn flush_mut(in_flight: &mut InFlight<RequestState>, parent: Ticket) -> Option<&mut Flush> {
    match join_mut(in_flight, parent)? {
        Join::Flush(flush) => Some(flush),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::coordinator::Requester;
    use crate::coordinator::plan::route::RouteSettings;
    use crate::coordinator::testing::{Recorder, ask_in, coordinator};

    /// Checks the reply to FLUSHALL. The nodes answer one after the other: `0` is node 0's OK, `1!` a failure of node
    /// 1. Nodes in `down` cannot be asked. Returns the hints.
    #[track_caller]
    fn check(topology: &str, level: &str, down: &[u32], answers: &str, client_output: &str) -> Vec<String> {
        let mut coordinator = coordinator(topology, RouteSettings::default());
        coordinator.control.switches.set_write_consistency(level.parse().unwrap());
        coordinator.connect(ClientId(0), Requester::Client, Moment(0));
        let recorder = Recorder { down: down.to_vec(), ..Recorder::default() };
        let mut recorder = ask_in(&mut coordinator, recorder, "flushall", |coordinator, request, recorder| {
            coordinator.on_request(ClientId(0), request, Moment(0), recorder);
        });
        let is_told = |line: &String| line.starts_with('=');
        let asked: Vec<String> = recorder.said.iter().filter(|line| !is_told(line)).cloned().collect();
        let position = |number: &str| {
            let by_name =
                |line: &String| line.split(':').next().filter(|name| *name != "flushall").unwrap_or("0") == number;
            asked.iter().position(by_name).unwrap_or_else(|| panic!("{number} was not asked: {asked:?}"))
        };
        for answer in answers.split_whitespace() {
            let leg = recorder.legs[position(answer.trim_end_matches('!'))];
            match answer.ends_with('!') {
                true => coordinator.on_lost(leg, Fault::PeerLost, Moment(0), &mut recorder),
                false => {
                    let reply = Reply { frame: b"+OK\r\n", is_error: false };
                    coordinator.on_reply(leg, reply, Moment(0), &mut recorder);
                }
            }
        }
        let said: Vec<&str> = recorder.said.iter().filter(|line| is_told(line)).map(|line| &line[1..]).collect();
        assert_eq!(said.join(" "), client_output, "{level} {answers}");
        coordinator.on_wake(Moment(0) + Duration::from_secs(60), &mut recorder);
        assert_eq!(coordinator.in_flight(), 0);
        assert_eq!(recorder.said.iter().filter(|line| is_told(line)).count(), 1);
        recorder.counted.into_iter().filter(|line| line.contains("missed") || line.contains("in doubt")).collect()
    }

    #[test]
    fn nodes_that_differ_from_the_outcome_get_hints() {
        let hints = |down, answers, reply: &str| check("a/r1:0 a/r2:0 a/r3:0", "dc_quorum", down, answers, reply);
        assert_eq!(hints(&[], "0 1 2", "+OK"), [""; 0]);
        assert_eq!(hints(&[2], "0 1", "+OK"), ["2 missed: peer_down"]);
        // Node 2 times out after the reply.
        assert_eq!(hints(&[], "0 1", "+OK"), ["2 missed: link_lost"]);
        let refusal = lost(AWAY, "dc_quorum", 1, "r2 127.0.0.2:8101, r3 127.0.0.3:8101");
        assert_eq!(hints(&[1, 2], "0", &refusal), ["0 in doubt"]);
    }

    const THREE_RACKS: &str = "a/r1:9 a/r1:99 a/r2:9 a/r2:99 a/r3:9 a/r3:99";
    const GONE: &str = "-ERR Peer: Peer Node refused connection";
    const AWAY: &str = "-ERR Peer: Peer Node is not connected";

    #[test]
    fn the_level_must_be_reached_for_every_set_of_owners() {
        check(THREE_RACKS, "dc_one", &[], "0", "");
        check(THREE_RACKS, "dc_one", &[], "2 3 0 1", "+OK");
        check(THREE_RACKS, "dc_one", &[], "0 3 1! 5", "+OK");
        check(THREE_RACKS, "dc_quorum", &[], "0 1 2", "");
        check(THREE_RACKS, "dc_quorum", &[], "0 1 2 3", "+OK");
        check(THREE_RACKS, "dc_quorum", &[], "0 1! 2 3 5", "+OK");
        check(
            THREE_RACKS,
            "dc_safe_quorum",
            &[],
            "0 1! 2 3! 5 4",
            &lost(GONE, "dc_safe_quorum", 1, "r1 127.0.0.2:8101, r2 127.0.0.4:8101"),
        );
        check(
            THREE_RACKS,
            "dc_quorum",
            &[],
            "0 1 2 3! 5! 4",
            &lost(GONE, "dc_quorum", 1, "r2 127.0.0.4:8101, r3 127.0.0.6:8101"),
        );
    }

    fn lost(words: &str, level: &str, answered: usize, missing: &str) -> String {
        let level = level.to_ascii_uppercase();
        format!("{words} ({level} needs 2 of 3 racks of a, {answered} answered; missing: {missing})")
    }

    #[test]
    fn an_unreachable_node_counts_as_missing() {
        check(THREE_RACKS, "dc_one", &[1, 3], "0 5", "+OK");
        check(
            THREE_RACKS,
            "dc_quorum",
            &[1, 3],
            "0 2 4 5",
            &lost(AWAY, "dc_quorum", 1, "r1 127.0.0.2:8101, r2 127.0.0.4:8101"),
        );
        let none = "(DC_ONE needs 1 of 3 racks of a, 0 answered; missing: r1 127.0.0.2:8101, r2 127.0.0.4:8101, r3 127.0.0.6:8101)";
        check(THREE_RACKS, "dc_one", &[1, 3, 5], "0 2 4", &format!("{AWAY} {none}"));
    }

    #[test]
    fn a_single_replica_has_a_name_too() {
        let missing = "(DC_ONE needs 1 of 1 racks of a, 0 answered; missing: r1 127.0.0.2:8101)";
        check("a/r1:9 a/r1:99", "dc_one", &[], "0 1!", &format!("{GONE} {missing}"));
    }

    #[test]
    fn racks_may_cut_the_ring_at_different_places() {
        let topology = "a/r1:9 a/r1:99 a/r2:50 a/r2:0 a/r3:7";
        // Keys with tokens between 9 and 50 belong to the nodes 1, 2 and 4.
        check(topology, "dc_quorum", &[], "0 3 2 1", "+OK");
        check(topology, "dc_quorum", &[], "0 3 4", "");
        check(topology, "dc_quorum", &[], "0 3 4 2 1", "+OK");
    }

    #[test]
    fn other_datacenters_count_where_the_level_says_so() {
        let topology = "a/r1:9 a/r2:9 b/x:9 b/x:99 b/y:9";
        check(topology, "dc_quorum", &[2, 3, 4], "0 1", "+OK");
        check(topology, "dc_each_safe_quorum", &[], "0 1 2 3", "");
        check(topology, "dc_each_safe_quorum", &[], "0 1 2 3 4", "+OK");
        let missing = "(DC_EACH_SAFE_QUORUM needs 2 of 2 racks of b, 1 answered; missing: x 127.0.0.4:8101)";
        check(topology, "dc_each_safe_quorum", &[], "0 1 4 3! 2", &format!("{GONE} {missing}"));
    }
}
