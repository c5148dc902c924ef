//! WATCH, WAIT and blocking commands while the node has the log. The writer keeps their state.

use std::time::Duration;

use dynomite_base::{Moment, Stat};
use dynomite_log::call::{Census, LastWrite, Level, Submission, Wait};
use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::head::canonical;
use dynomite_protocol::{Across, Merge, Request, Routing, Stateful};
use dynomite_ring::TokenSet;

use super::new_run;
use crate::coordinator::clients::withdrawn::wait_of;
use crate::coordinator::clients::{client_mut, transform_of};
use crate::coordinator::dispatch::lanes::Run;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::run::{ReplyTo, ReplyTransform, Work};
use crate::coordinator::split::fragments::Join;
use crate::coordinator::split::turns::Turns;
use crate::coordinator::{Admission, Coordinator};

impl Coordinator {
    /// Divides keys into runs of one shard.
    fn runs_of<'a>(&self, request: &Request<'a>) -> Vec<Vec<&'a [u8]>> {
        let (keys, shard): (Vec<_>, _) =
            (request.keys().collect(), |key: &[u8]| self.shards().of_token(self.token(key)));
        keys.chunk_by(|one, next| shard(one) == shard(next)).map(<[_]>::to_vec).collect()
    }

    /// Handles WATCH, and a blocking command that takes something. The client is not read until the reply.
    pub(crate) fn log_stateful(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Admission {
        let is_watch = request.command.routing == Routing::Stateful(Stateful::Watch);
        let watched =
            client_mut(&mut self.clients, client).and_then(|state| state.watched_token()).filter(|_| is_watch);
        let is_split = self.are_in_several_shards(request.keys().map(|key| self.token(key)).chain(watched));
        // No owner can check the keys of another one atomically with its writes.
        if is_split && (is_watch || !self.settings.route.splits_transactions || !Turns::suit(request)) {
            client_mut(&mut self.clients, client)
                .filter(|_| is_watch)
                .into_iter()
                .for_each(|state| state.begun.lose_watch());
            self.stats.bump(Stat::client_refused_commands);
            return self.refuse(client, request, &self.unsplittable(request), effects);
        }
        if is_watch {
            self.log_watch(client, request, now);
        } else {
            self.log_wait(client, request, is_split, now);
        }
        Admission::Hold
    }

    fn log_watch(&mut self, client: ClientId, request: &Request<'_>, now: Moment) {
        let (runs, first) = (self.runs_of(request), request.key.map(|key| self.token(key)));
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        if state.begun.is_first_watch() {
            (state.logged.guards, state.watched) = (Vec::new(), first.unwrap_or_default());
        }
        state.begun.begin(request);
        state.phase.await_replies();
        let join = Join::Merge(Merge::whole(Across::Ok));
        let Some(parent) = self.open_fragments(client, request, join, runs.len(), now) else { return };
        for (keys, number) in runs.iter().zip(0..) {
            let mut frame = Vec::new();
            encode::command(&[&[&b"WATCH"[..]], &keys[..]].concat(), &mut frame);
            if let Some(prepared) = self.run_alone(client, Some(self.token(keys[0])), frame) {
                self.submit(prepared, (ReplyTo::Fragment { parent, number }, Work::Logged, ReplyTransform::AsIs), now);
            }
        }
    }

    fn log_wait(&mut self, client: ClientId, request: &Request<'_>, is_split: bool, now: Moment) {
        let runs = if is_split { self.runs_of(request) } else { Vec::new() };
        let waited =
            self.control.clients.waited_keys.begin(dynomite_log::sources(request).map(|key| self.token(key)).collect());
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let millis = if state.has_ended { Some(0) } else { wait_of(request) };
        let (frame, key, millis) = match is_split {
            true => state.logged.turns.get_or_insert_default().next(request, &runs, millis),
            false => (request.frame.to_vec(), request.key, millis),
        };
        state.logged.turns.take_if(|_| !is_split);
        // A pop with keys of several owners begins many short waits, and counts as blocked throughout.
        let has_turn = (!is_split).then(Default::default);
        state.block_in_log(has_turn.clone());
        state.logged.wait = Some(Box::new(waited));
        let wait = Wait { client: state.session.id(), millis };
        let reply =
            (ReplyTo::Client(state.reply_queue.take(client)), Work::Logged, transform_of(request, &state.session));
        if let Some(mut prepared) = self.run_alone(client, key.map(|key| self.token(key)), frame) {
            (prepared.run.call.wait, prepared.run.call.has_writes) = (Some(wait), true);
            prepared.run.call.has_turn = has_turn;
            self.submit(prepared, reply, now);
        }
    }

    /// Returns true for a pop of a key for which a client of this node may be blocked. That client must get its turn between
    /// this request and the pushes before it, so they are different calls.
    #[inline]
    pub(crate) fn pops_waited_key(&self, request: &Request<'_>) -> bool {
        dynomite_log::is_pop(request.command)
            && dynomite_log::sources(request).any(|key| self.control.clients.waited_keys.has(self.token(key)))
    }

    /// Handles WAIT. The client's earlier requests are answered.
    pub(crate) fn log_census(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Admission {
        let (wanted, millis) = match [1, 2].map(|at| request.argument(at).and_then(canonical)) {
            [None, _] => return self.refuse(client, request, "value is not an integer or out of range", effects),
            [_, None] => return self.refuse(client, request, "timeout is not an integer or out of range", effects),
            [_, Some(..0)] => return self.refuse(client, request, "timeout is negative", effects),
            // No wait ends after more than a century.
            [Some(wanted), Some(millis)] => {
                (wanted.max(0) as usize, Some(millis as u64).filter(|millis| (1..1 << 42).contains(millis)))
            }
        };
        let (tokens, waited) = (self.tokens_of_shard(None), self.control.clients.waited_keys.begin(Vec::new()));
        let Some(state) = client_mut(&mut self.clients, client) else { return Admission::Accepted };
        let mut writes = state.logged.last_writes.clone();
        if writes.is_empty() {
            writes.push(LastWrite { tokens, entries: Default::default() });
        }
        state.block();
        state.logged.wait = Some(Box::new(waited));
        let wait = Wait { client: state.session.id(), millis: if state.has_ended { Some(0) } else { millis } };
        let reply = (ReplyTo::Client(state.reply_queue.take(client)), Work::Logged, ReplyTransform::AsIs);
        if let Some(mut prepared) = self.run_alone(client, None, request.frame.to_vec()) {
            (prepared.run.call.wait, prepared.run.call.census) =
                (Some(wait), Some(Box::new(Census { wanted, writes })));
            self.submit(prepared, reply, now);
        }
        Admission::Hold
    }

    /// Ends the wait of a client that waits in the writer. Returns false if it does not.
    pub(crate) fn unblock_logged(&mut self, client: ClientId) -> bool {
        let Some(state) = client_mut(&mut self.clients, client).filter(|state| state.logged.wait.is_some()) else {
            return false;
        };
        let id = state.session.id();
        self.lanes.send(None, |caller| Submission::Unblock { caller, client: id, with_error: false });
        true
    }

    /// CLIENT UNBLOCK, for a client of any worker.
    pub(crate) fn ask_writer_to_unblock(&mut self, client: ClientId, id: u64, with_error: bool, now: Moment) {
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let reply_to = ReplyTo::Client(state.reply_queue.take(client));
        let tickets = vec![self.open_logged(reply_to, ReplyTransform::AsIs, Work::Logged, now)];
        let run = Run { tickets, ..new_run(client, &TokenSet::default(), Level::One, Duration::ZERO, now) };
        self.lanes.send(Some(run), |caller| Submission::Unblock { caller, client: id, with_error });
    }
}
