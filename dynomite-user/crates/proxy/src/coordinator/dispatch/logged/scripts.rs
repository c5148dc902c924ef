//! The scripts that clients name by their digests. The datastores know them only in their wrapped form, so the nodes keep the texts.
//! A node that lacks a text asks the other nodes with `DYNO_SCRIPTS <digest>…`, whose reply has a text or an empty string for each digest.

use std::sync::Arc;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::script_digest::Sha;
use dynomite_protocol::{Across, Kind, Merge, Reply, Request, ScriptUse};
use dynomite_ring::{ConsistencyLevel, PeerId};

use crate::coordinator::clients::client_mut;
use crate::coordinator::dispatch::RequestContext;
use crate::coordinator::plan::route;
use crate::coordinator::run::deadlines::CLASS_SCRIPTS;
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::{ReplyTo, ReplyTransform, RequestState, Work, request_of};
use crate::coordinator::split::fragments::{Fragments, Join};
use crate::coordinator::{ClientId, Coordinator, Effects};

/// A silent node delays NOSCRIPT by no more than this.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(500);
/// The reply to a search, which no client gets.
const OK: &[u8] = b"+OK\r\n";

/// Returns true for EVALSHA, EVALSHA_RO and SCRIPT EXISTS.
#[inline]
pub(crate) fn names_digests(request: &Request<'_>) -> bool {
    request.command.script == ScriptUse::Digest || request.command.across == Across::Flags
}

impl Coordinator {
    /// Returns true if the request must wait, because the other nodes are asked for its scripts.
    pub(crate) fn seeks_scripts(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> bool {
        let Some(state) = client_mut(&mut self.clients, client) else { return false };
        if std::mem::take(&mut state.logged.has_sought) {
            return false;
        }
        let (first, count) = if request.command.script == ScriptUse::Digest { (1, 1) } else { (2, usize::MAX) };
        let is_unknown =
            |digest: &&[u8]| digest.len() == size_of::<Sha>() && self.control.requests.scripts().get(digest).is_none();
        let unknown: Vec<&[u8]> = request.arguments().skip(first).take(count).filter(is_unknown).collect();
        if unknown.is_empty() {
            return false;
        }
        let (mut frame, mut targets) = (Vec::new(), route::every_node(&self.topology).targets);
        encode::command(&[&[&b"DYNO_SCRIPTS"[..]], &unknown[..]].concat(), &mut frame);
        targets.retain(|target| {
            target.peer != PeerId::SELF && (effects.is_up(target.peer) || effects.reaches(target.peer))
        });
        let Some(call) = request_of(&frame).filter(|_| !targets.is_empty()) else { return false };
        let (join, missing) = (Join::Merge(Merge::whole(Across::Ok)), targets.len());
        let work = Work::Fragments(Box::new(Fragments { join, replies: vec![OK.to_vec(); missing], missing }));
        let reply_to = ReplyTo::Client(state.reply_queue.take_silent(client));
        let entry = RequestState { reply_to, transform: ReplyTransform::AsIs, kind: Kind::Read, started: now, work };
        let search = self.flight.open(entry, CLASS_SCRIPTS, now + SEARCH_TIMEOUT, &mut self.clients);
        for target in targets {
            let context = self.fragment_context(None, 0, client, ConsistencyLevel::DcOne);
            let context = RequestContext { reply_to: ReplyTo::Scripts(search), ..context };
            self.ask_one(&call, target, context, call.expect(), now, effects);
        }
        let Some(state) = client_mut(&mut self.clients, client).filter(|state| !state.reply_queue.is_empty()) else {
            return false;
        };
        state.phase.await_replies();
        state.logged.has_sought = true;
        true
    }

    /// Handles the reply of one node. The search ends with the first node that has all texts, or with the last one.
    pub(crate) fn on_scripts(&mut self, search: Ticket, reply: Reply<'_>, now: Moment, effects: &mut impl Effects) {
        let ok = Reply { frame: OK, is_error: false };
        let value = dynomite_log::Value::of(reply.frame);
        let texts = value.texts();
        texts.iter().filter(|text| !text.is_empty()).for_each(|text| self.control.requests.add_script(text, true));
        match texts.is_empty() || texts.iter().any(|text| text.is_empty()) {
            true => self.on_fragment(search, 0, ok, now, effects),
            false => self.close(search, ok, now, effects),
        }
    }

    /// Answers another node's `DYNO_SCRIPTS`.
    pub(crate) fn answer_with_scripts(&mut self, peer: ClientId, request: &Request<'_>, effects: &mut impl Effects) {
        let mut reply = Vec::new();
        encode::array_head(request.args as usize - 1, &mut reply);
        for digest in request.arguments().skip(1) {
            encode::bulk(self.control.requests.scripts().get(digest).as_deref().unwrap_or_default(), &mut reply);
        }
        self.answer(peer, &reply, effects);
    }

    pub(super) fn answer_script_exists(&mut self, client: ClientId, request: &Request<'_>, effects: &mut impl Effects) {
        let mut reply = Vec::new();
        encode::array_head(request.args as usize - 2, &mut reply);
        for digest in request.arguments().skip(2) {
            encode::integer(self.control.requests.scripts().get(digest).is_some().into(), &mut reply);
        }
        self.answer(client, &reply, effects);
    }

    /// Remembers the text of EVAL, and returns that of EVALSHA.
    pub(super) fn script_text(&mut self, request: &Request<'_>) -> Option<Arc<[u8]>> {
        self.remember_script(request);
        let digest = request.argument(1).filter(|_| request.command.script == ScriptUse::Digest)?;
        self.control.requests.scripts().get(digest)
    }
}
