//! Transactions whose keys have several owners, with `split_transactions`. Each owner executes its part as a transaction.
//!
//! After WATCH the parts go one after the other. The watched keys have one owner, which checks them and executes its part in the
//! first step. So nothing is executed if a watched key has changed.

use std::collections::VecDeque;

use dynomite_base::{Moment, Stat};
use dynomite_log::call::Guard;
use dynomite_protocol::resp::encode::Version;
use dynomite_protocol::resp::parts::{Part, Places};
use dynomite_protocol::resp::state::Transaction;
use dynomite_protocol::resp::{parts, transaction};
use dynomite_protocol::{Kind, Reply};
use dynomite_ring::{Reach, Token, together};

use crate::coordinator::Coordinator;
use crate::coordinator::clients::client_mut;
use crate::coordinator::dispatch::logged::Prepared;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::run::in_flight::{NO_DEADLINE, Ticket};
use crate::coordinator::run::{ReplyTo, ReplyTransform, RequestState, Work};
use crate::coordinator::split::fragments::{Fragments, Join, join_mut};

/// The calls of a transaction with watched keys that are not answered yet.
pub(crate) struct Guarded {
    places: Places,
    /// Each call with the number of its part.
    steps: VecDeque<(usize, Prepared)>,
    /// The part of the call in progress.
    current: usize,
    /// The part whose call has the guards.
    guarded: usize,
}

impl Coordinator {
    pub(crate) fn execute_in_parts(
        &mut self,
        client: ClientId,
        transaction: Transaction,
        guards: Vec<Guard>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let (frames, mut shapes) = transaction.into_frames();
        let frames = if self.has_log() { frames } else { self.exact_transaction(frames, now, effects) };
        let watched = guards.first().map(|guard| self.token(guard.key()));
        let (groups, _) = together(&self.topology, self.tokens_of(&frames).into_iter().chain(watched), Reach::All);
        let (parts, places) = parts::divide(&frames, &groups);
        // Plain replication refuses some transactions, so all parts are checked before the first one is sent.
        let mut planned = Vec::new();
        for part in if self.has_log() { &[] } else { &parts[..] } {
            let Some(frame) = transaction::pack(&part.frames, part.replies) else { return };
            let Some(plan) = self.plan_transaction(client, &frame, effects) else { return };
            planned.push((frame, plan));
        }
        self.stats.bump(Stat::split_requests);
        self.stats.add(Stat::fragments, parts.len() as u64);

        let count = parts.len();
        let (join, parts) = match watched.zip(groups.last()) {
            None => (Join::Parts(places), parts),
            Some((token, group)) => {
                let guarded = self.plan_guarded(client, (parts, places), (*group as usize, token, guards));
                (Join::Guarded(Box::new(guarded)), Vec::new())
            }
        };
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        shapes.retain(|_| state.session.version() == Version::Resp3);
        let position = state.reply_queue.take(client);
        let mut open = |reply_to, work| {
            let entry =
                RequestState { reply_to, transform: ReplyTransform::AsIs, kind: Kind::Write, started: now, work };
            self.flight.open(entry, NO_DEADLINE, now, &mut self.clients)
        };
        let whole = open(ReplyTo::Client(position), Work::Transaction(shapes));
        let fragments = Fragments { join, replies: vec![Vec::new(); count], missing: count };
        let parent = open(ReplyTo::Fragment { parent: whole, number: 0 }, Work::Fragments(Box::new(fragments)));
        self.take_guarded_step(parent, now);
        let mut planned = planned.into_iter();
        for (part, number) in parts.into_iter().zip(0..) {
            let reply_to = ReplyTo::Fragment { parent, number };
            match planned.next() {
                Some((frame, plan)) => {
                    self.send_transaction(client, (frame, plan), (reply_to, Vec::new()), now, effects);
                }
                None => {
                    let token = self.tokens_of(&part.frames).first().copied();
                    if let Some(prepared) = self.prepare_transaction(client, token, part.frames, Vec::new()) {
                        self.submit(prepared, (reply_to, Work::Transaction(Vec::new()), ReplyTransform::AsIs), now);
                    }
                }
            }
        }
    }

    /// `guarded`: the number of the part whose owner has the watched keys. `token` is that of one of them.
    fn plan_guarded(
        &mut self,
        client: ClientId,
        (mut parts, places): (Vec<Part>, Places),
        (guarded, token, guards): (usize, Token, Vec<Guard>),
    ) -> Guarded {
        let first = self.prepare_transaction(client, Some(token), std::mem::take(&mut parts[guarded].frames), guards);
        let mut steps: VecDeque<_> = first.into_iter().map(|prepared| (guarded, prepared)).collect();
        for (number, part) in parts.into_iter().enumerate().filter(|(number, _)| *number != guarded) {
            let token = self.tokens_of(&part.frames).first().copied();
            let prepared = self.prepare_transaction(client, token, part.frames, Vec::new());
            steps.extend(prepared.map(|prepared| (number, prepared)));
        }
        Guarded { places, steps, current: guarded, guarded }
    }

    fn take_guarded_step(&mut self, parent: Ticket, now: Moment) {
        let Some(Join::Guarded(guarded)) = join_mut(&mut self.flight.tickets, parent) else { return };
        let Some((part, prepared)) = guarded.steps.pop_front() else { return };
        guarded.current = part;
        self.submit(
            prepared,
            (ReplyTo::Fragment { parent, number: 0 }, Work::Transaction(Vec::new()), ReplyTransform::AsIs),
            now,
        );
    }

    pub(super) fn on_guarded_step(
        &mut self,
        parent: Ticket,
        reply: Reply<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let Some(Work::Fragments(fragments)) = self.flight.tickets.get_mut(parent).map(|entry| &mut entry.work) else {
            return;
        };
        let Fragments { join: Join::Guarded(guarded), replies, .. } = &mut **fragments else { return };
        if guarded.current == guarded.guarded && !transaction::is_executed(reply.frame) {
            return self.close(parent, reply, now, effects);
        }
        replies[guarded.current] = reply.frame.to_vec();
        if !guarded.steps.is_empty() {
            return self.take_guarded_step(parent, now);
        }
        let mut whole = Vec::new();
        guarded.places.join(&replies.iter().map(Vec::as_slice).collect::<Vec<_>>(), &mut whole);
        self.close(parent, Reply { frame: &whole, is_error: whole.starts_with(b"-") }, now, effects);
    }

    fn tokens_of(&self, frames: &[u8]) -> Vec<Token> {
        let mut tokens = Vec::new();
        transaction::each(frames, |request| tokens.extend(request.keys().map(|key| self.token(key))));
        tokens
    }
}
