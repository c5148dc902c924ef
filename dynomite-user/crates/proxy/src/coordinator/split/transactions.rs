//! Transactions whose keys have several owners, with `split_transactions`. Each owner executes its part as a transaction.

use dynomite_base::{Moment, Stat};
use dynomite_protocol::Kind;
use dynomite_protocol::resp::encode::Version;
use dynomite_protocol::resp::state::Transaction;
use dynomite_protocol::resp::{parts, transaction};
use dynomite_ring::{Reach, Token, together};

use crate::coordinator::Coordinator;
use crate::coordinator::clients::client_mut;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::run::in_flight::NO_DEADLINE;
use crate::coordinator::run::{ReplyTo, ReplyTransform, RequestState, Work};
use crate::coordinator::split::fragments::{Fragments, Join};

impl Coordinator {
    pub(crate) fn execute_in_parts(
        &mut self,
        client: ClientId,
        transaction: Transaction,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let (frames, mut shapes) = transaction.into_frames();
        let frames = if self.has_log() { frames } else { self.exact_transaction(frames, now, effects) };
        let (groups, _) = together(&self.topology, self.tokens_of(&frames).into_iter(), Reach::All);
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

        let Some(state) = client_mut(&mut self.clients, client) else { return };
        shapes.retain(|_| state.session.version() == Version::Resp3);
        let position = state.reply_queue.take(client);
        let mut open = |reply_to, work| {
            let entry =
                RequestState { reply_to, transform: ReplyTransform::AsIs, kind: Kind::Write, started: now, work };
            self.flight.open(entry, NO_DEADLINE, now, &mut self.clients)
        };
        let whole = open(ReplyTo::Client(position), Work::Transaction(shapes));
        let fragments =
            Fragments { join: Join::Parts(places), replies: vec![Vec::new(); parts.len()], missing: parts.len() };
        let parent = open(ReplyTo::Fragment { parent: whole, number: 0 }, Work::Fragments(Box::new(fragments)));
        let mut planned = planned.into_iter();
        for (part, number) in parts.into_iter().zip(0..) {
            let reply = (ReplyTo::Fragment { parent, number }, Vec::new());
            match planned.next() {
                Some((frame, plan)) => self.send_transaction(client, (frame, plan), reply, now, effects),
                None => {
                    let token = self.tokens_of(&part.frames).first().copied();
                    self.log_frames(client, (token, part.frames), Vec::new(), reply, now);
                }
            }
        }
    }

    fn tokens_of(&self, frames: &[u8]) -> Vec<Token> {
        let mut tokens = Vec::new();
        transaction::each(frames, |request| tokens.extend(request.keys().map(|key| self.token(key))));
        tokens
    }
}
