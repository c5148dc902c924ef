//! Passes the answers of the log's writer to the requests of each call.

use dynomite_base::{Moment, StageTimes, Stat};
use dynomite_log::Frames;
use dynomite_log::call::{self, Failure, Level, Outcome, Replies};
use dynomite_log::memcached::reply_for_client;
use dynomite_protocol::resp::scan::ReplyScanner;
use dynomite_protocol::resp::{give_back, transaction};
use dynomite_protocol::{Protocol, Reply, Routing, Scanned, Stateful, memcache, reply_too_large, write_error};
use dynomite_ring::Token;

use crate::coordinator::Coordinator;
use crate::coordinator::clients::client_mut;
use crate::coordinator::clients::series_replies::Collected;
use crate::coordinator::dispatch::lanes::Run;
use crate::coordinator::effects::Effects;
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::{Work, request_of};

fn within(bytes_max: usize, reply: Reply<'_>, protocol: Protocol) -> Reply<'_> {
    if reply.frame.len() > bytes_max { reply_too_large(protocol) } else { reply }
}

/// Returns the PUBLISH commands of the executed transactions among these requests.
fn executed_messages(requests: &[u8], replies: &[u8]) -> Vec<u8> {
    let (mut replies, mut messages) = (Frames(replies), Vec::new());
    let mut transaction_start = None;
    transaction::each(requests, |request| match (request.command.routing, transaction_start) {
        (Routing::Stateful(Stateful::Multi), _) => transaction_start = Some(messages.len()),
        (Routing::Stateful(Stateful::Exec), Some(start)) => {
            transaction_start = None;
            if !replies.next().is_some_and(transaction::is_executed) {
                messages.truncate(start);
            }
        }
        (_, Some(_)) if transaction::is_message(request) => messages.extend_from_slice(request.frame),
        (_, Some(_)) => {}
        (_, None) => _ = replies.next(),
    });
    messages
}

/// The answer to a call, as far as it concerns one run.
struct Answer<'a> {
    replies: &'a Replies,
    /// The replies to the run's own requests.
    frames: &'a [u8],
    /// The reply to each request if the call has failed. It is empty otherwise.
    error: &'a [u8],
}

impl Coordinator {
    /// The writer has answered a call.
    pub fn on_call_answered(
        &mut self,
        number: u64,
        outcome: Outcome,
        reply_bytes_max: usize,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let Some(group) = self.lanes.end(number, &outcome, now) else { return };
        let (mut error, failure) = (Vec::new(), outcome.as_ref().err().copied());
        let mut replies = outcome.unwrap_or_else(|failure| {
            write_error(Protocol::Resp, failure.text(), &mut error);
            Replies::default()
        });
        if group.runs[0].call.is_cached {
            self.take_probes(group.runs[0].tickets[0], &mut replies, now, effects);
        }
        self.stats.set_stages(replies.stages);
        let is_shared = group.runs.len() > 1;
        let mut rest = Frames(&replies.frames);
        for run in group.runs {
            let mut frames = rest.0;
            if is_shared {
                frames = &frames[..rest.by_ref().take(run.tickets.len()).map(<[u8]>::len).sum()];
            }
            if failure == Some(Failure::DatastoreUnfit) {
                self.close_if_write_is_lost(&run, effects);
            }
            self.answer_run(&run, Answer { replies: &replies, frames, error: &error }, reply_bytes_max, now, effects);
            self.lanes.recycle(run);
        }
        self.stats.set_stages(StageTimes::default());
    }

    fn answer_run(
        &mut self,
        run: &Run,
        Answer { replies, frames, error }: Answer<'_>,
        reply_bytes_max: usize,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let requests = run.tickets.len();
        if run.call.level != Level::One && run.call.wait.is_none() {
            self.stats.add(if error.is_empty() { Stat::quorum_agreed } else { Stat::quorum_lost }, requests as u64);
        }
        if !error.is_empty() {
            self.stats.add(Stat::forward_error, requests as u64);
        }
        let mut state = client_mut(&mut self.clients, run.client).filter(|state| state.session.id() == run.lane.0);
        if let Some(state) = &mut state {
            state.logged.outstanding -= requests;
            state.logged.is_unapplied |= replies.is_unapplied;
            state.logged.wait.take_if(|_| run.call.wait.is_some());
            state.logged.on_writes(run.call.level, &replies.last_writes);
            let is_watch = run.is_closed
                && request_of(&run.call.frames)
                    .is_some_and(|one| one.command.routing == Routing::Stateful(Stateful::Watch));
            if is_watch && replies.guards.is_empty() {
                state.begun.lose_watch();
            }
            state.logged.guards.extend_from_slice(&replies.guards);
        }
        let has_client = state.is_some();
        let turns = state.filter(|_| run.call.wait.is_some()).and_then(|state| state.logged.turns.take());
        if run.has_messages {
            self.publish_to_other_shards(&executed_messages(&run.call.frames, frames), run, now, effects);
        }
        let mut rest = frames;
        let mut next_reply = || match ReplyScanner::default().scan(rest) {
            Scanned::Reply { len, is_error } => Reply { frame: rest.split_off(..len).unwrap_or_default(), is_error },
            _ => Reply { frame: error, is_error: true },
        };
        // The requests of a series repeat their ticket.
        for ticket in run.tickets.chunk_by(Ticket::eq).map(|same| same[0]) {
            if self.unanswered(ticket).len() > 0 {
                let mut collected = Collected::default();
                for at in self.unanswered(ticket) {
                    let reply = within(reply_bytes_max, next_reply(), Protocol::Resp);
                    if !self.collect(&mut collected, ticket.leg(at), reply, now, effects) {
                        self.answer_in_series(ticket, at, reply, now, effects);
                    }
                }
                self.deliver_collected(&mut collected, now, effects);
                continue;
            }
            let reply = next_reply();
            if self.settings.protocol == Protocol::Memcache {
                let frame = &*reply_for_client(reply.frame);
                let reply = Reply { frame, is_error: memcache::reply::is_error(frame) };
                self.close(ticket, within(reply_bytes_max, reply, Protocol::Memcache), now, effects);
                continue;
            }
            if run.call.wait.is_some() && reply.frame == call::ENDED {
                self.take_back(ticket, turns.as_ref().map_or(&run.call.frames[..], |turns| &turns.whole), now, effects);
                continue;
            }
            if let Some(turns) =
                turns.as_ref().filter(|turns| turns.go_on(reply.frame, now.since(run.started))).cloned()
            {
                let whole = turns.whole.clone();
                client_mut(&mut self.clients, run.client)
                    .into_iter()
                    .zip([turns])
                    .for_each(|(state, turns)| state.logged.turns = Some(turns));
                self.take_back(ticket, &whole, now, effects);
                continue;
            }
            if run.call.wait.is_some() && !self.end_logged_wait(run, has_client, ticket, reply, now, effects) {
                continue;
            }
            let reply = within(reply_bytes_max, reply, Protocol::Resp);
            match self.flight.tickets.get(ticket).map(|entry| &entry.work) {
                Some(Work::Transaction(_)) => self.on_stateful_reply(ticket, reply, now, effects),
                _ => self.close(ticket, reply, now, effects),
            }
        }
        if !rest.is_empty() {
            self.publish_to_other_shards(rest, run, now, effects);
        }
    }

    /// Returns false if the ticket is closed already.
    fn end_logged_wait(
        &mut self,
        run: &Run,
        has_client: bool,
        ticket: Ticket,
        reply: Reply<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> bool {
        if has_client {
            return self.end_wait(run.client, ticket, &run.call.frames, reply, now, effects);
        }
        let mut undo = Vec::new();
        if request_of(&run.call.frames).is_some_and(|request| give_back::write(&request, reply.frame, &mut undo)) {
            self.stats.bump(Stat::elements_given_back);
            request_of(&undo)
                .into_iter()
                .for_each(|request| self.log_unasked(&request, ticket.database(), run.call.level, now));
        }
        true
    }

    /// Sends the messages among `frames` to the nodes outside the run's shard. Its replicas find them in the log.
    fn publish_to_other_shards(&mut self, frames: &[u8], run: &Run, now: Moment, effects: &mut impl Effects) {
        if self.shards().count() == 1 {
            return;
        }
        let token = run.tokens.ranges().first().map(|(first, _)| Token(*first));
        let Some((.., peer)) = token.and_then(|token| self.topology.owners(token).next()) else { return };
        transaction::each(frames, |request| {
            if transaction::is_message(request) {
                self.publish_elsewhere(run.client, request.frame, (peer, token), now, effects);
            }
        });
    }
}
