//! Transactions whose keys have several owners, with `split_transactions`. Each owner executes its part as a transaction.
//!
//! After WATCH the parts go one after the other. The owners of watched keys check them, and the last of these executes its part in the
//! same step. So nothing is executed if a watched key has changed before.

use std::collections::VecDeque;

use dynomite_base::{Moment, Stat};
use dynomite_log::call::Guard;
use dynomite_protocol::resp::encode::Version;
use dynomite_protocol::resp::parts::{Part, Places};
use dynomite_protocol::resp::state::{EXEC, MULTI, Transaction};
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
    /// Each call with the number of its part. A mere check has none.
    steps: VecDeque<(Option<usize>, Prepared)>,
    /// The part of the call in progress.
    current: Option<usize>,
    /// So many of the next replies are from calls with guards.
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
        let watched: Vec<Token> = guards.iter().map(|guard| self.token(guard.key())).collect();
        let (groups, _) =
            together(&self.topology, self.tokens_of(&frames).into_iter().chain(watched.iter().copied()), Reach::All);
        let ((parts, places), watched_count) = (parts::divide(&frames, &groups), watched.len());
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
        let guards = guards.into_iter().zip(watched).zip(&groups[groups.len() - watched_count..]);
        let (join, parts) = match watched_count {
            0 => (Join::Parts(places), parts),
            _ => {
                let guards = guards.map(|((guard, token), group)| (*group as usize, token, guard)).collect();
                (Join::Guarded(Box::new(self.plan_guarded(client, (parts, places), guards))), Vec::new())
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

    /// `guards` has each guard with the number of its part and the token of its key.
    fn plan_guarded(
        &mut self,
        client: ClientId,
        (parts, places): (Vec<Part>, Places),
        guards: Vec<(usize, Token, Guard)>,
    ) -> Guarded {
        let is_empty = |number: usize| parts[number].replies == 2;
        // Clients that watch and write the same keys choose the same owner, which lets only one of them pass.
        let decisive =
            guards.iter().min_by_key(|(number, token, _)| (is_empty(*number), *token)).map(|(number, ..)| *number);
        let (mut checks, mut writes) = (Vec::new(), VecDeque::new());
        for (number, part) in parts.iter().enumerate() {
            let own = guards.iter().filter(|(one, ..)| *one == number);
            let token = own.clone().map(|(_, token, _)| *token).chain(self.tokens_of(&part.frames)).next();
            let own: Vec<Guard> = own.map(|(.., guard)| guard.clone()).collect();
            if Some(number) == decisive {
                let prepared = self.prepare_transaction(client, token, part.frames.clone(), own);
                prepared.into_iter().for_each(|prepared| writes.push_front((Some(number), prepared)));
                continue;
            }
            if !own.is_empty() {
                checks.extend(
                    self.prepare_transaction(client, token, [MULTI, EXEC].concat(), own).map(|check| (None, check)),
                );
            }
            if !is_empty(number) {
                writes.extend(
                    self.prepare_transaction(client, token, part.frames.clone(), Vec::new())
                        .map(|write| (Some(number), write)),
                );
            }
        }
        Guarded { places, guarded: checks.len() + 1, steps: checks.into_iter().chain(writes).collect(), current: None }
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
        if guarded.guarded > 0 && !transaction::is_executed(reply.frame) {
            return self.close(parent, reply, now, effects);
        }
        guarded.guarded = guarded.guarded.saturating_sub(1);
        guarded.current.into_iter().for_each(|part| replies[part] = reply.frame.to_vec());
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
