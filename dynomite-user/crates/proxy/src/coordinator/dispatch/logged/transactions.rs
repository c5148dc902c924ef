//! Turns transactions into calls. Those of one pipeline share a call with their neighbours, and so one quorum round.

use dynomite_base::Moment;
use dynomite_log::call::{Call, Guard, Level};
use dynomite_protocol::resp::encode::Version;
use dynomite_protocol::resp::state::Transaction;
use dynomite_protocol::resp::transaction;
use dynomite_protocol::{Flags, Kind, Routing};
use dynomite_ring::Token;

use super::{Prepared, level_of};
use crate::coordinator::clients::client_mut;
use crate::coordinator::run::{ReplyTo, ReplyTransform, Work};
use crate::coordinator::{ClientId, Coordinator};

impl Coordinator {
    pub(crate) fn log_transaction(
        &mut self,
        client: ClientId,
        transaction: Transaction,
        is_watched: bool,
        now: Moment,
    ) {
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let guards = std::mem::take(&mut state.logged.guards);
        let guards = if is_watched { guards } else { Default::default() };
        let token = transaction.token.or(is_watched.then_some(state.watched));
        let (frames, mut shapes) = transaction.into_frames();
        shapes.retain(|_| state.session.version() == Version::Resp3);
        let reply = (ReplyTo::Client(state.reply_queue.take(client)), Work::Transaction(shapes), ReplyTransform::AsIs);
        if let Some(prepared) = self.prepare_transaction(client, token, frames, guards) {
            self.submit(prepared, reply, now);
        }
    }

    /// Returns the call for the frames from MULTI to EXEC.
    pub(crate) fn prepare_transaction(
        &mut self,
        client: ClientId,
        token: Option<Token>,
        frames: Vec<u8>,
        guards: Vec<Guard>,
    ) -> Option<Prepared> {
        let state = client_mut(&mut self.clients, client)?;
        let (levels, is_resp3) = (state.levels.clone(), state.session.version() == Version::Resp3);
        let mut read_level = Level::One;
        let (mut has_writes, mut has_flush, mut has_scripts, mut scripts) = (false, false, false, Vec::new());
        let mut has_messages = false;
        // A failed guard aborts its whole call.
        let mut is_alone = !guards.is_empty();
        transaction::each(&frames, |request| {
            has_messages |= transaction::is_message(request);
            // A transfer may divide the call's shard, and a pop must leave an earlier push to its waiter.
            is_alone |= has_messages && self.control.fence.has_transfer()
                || request.command.has(Flags::CHANGES_FUNCTIONS)
                || self.pops_waited_key(request);
            has_writes |= request.command.kind == Kind::Write;
            if !matches!(request.command.routing, Routing::Stateful(_)) {
                read_level = read_level.max(level_of(levels.of(request), Kind::Read));
            }
            has_flush |= request.command.has(Flags::WRITES_ALL_KEYS);
            has_scripts |= request.command.runs_script();
            scripts.extend(request.command.runs_script().then(|| self.script_text(request)).flatten());
        });
        let mut prepared = self.run_alone(client, token, frames)?;
        let call = &mut prepared.run.call;
        let level = if has_writes { call.level } else { call.level.max(read_level) };
        *call = Call { level, has_writes, has_flush, has_scripts, is_resp3, scripts, guards, ..std::mem::take(call) };
        prepared.run.is_closed = is_alone || has_flush || prepared.run.call.is_cached;
        prepared.run.has_messages = has_messages;
        prepared.run.may_push = has_writes;
        Some(prepared)
    }
}
