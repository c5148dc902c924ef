//! PUBLISH in a pipeline of logged requests. A message must follow the writes before it, but the writes after it need not wait.
//! The messages of one wake-up form a group, which is published when the writer has answered all requests of their client.
//! They do not enter the log, because a later message that is sent directly would overtake them there.

use dynomite_base::Moment;
use dynomite_protocol::resp::script_text;
use dynomite_protocol::resp::transaction::is_message;
use dynomite_protocol::{Request, Routing, ScriptUse, Stateful};
use dynomite_ring::ConsistencyLevel;
use dynomite_state::Control;

use crate::coordinator::clients::reply_queue::ReplyPosition;
use crate::coordinator::clients::{ClientState, Requester, client_mut};
use crate::coordinator::plan::route::Origin;
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::{ReplyTo, request_of};
use crate::coordinator::{ClientId, Coordinator, Effects};

/// A group is sent at once, and must not fill a link.
const MESSAGES_MAX: usize = 256;

/// The state of a client's group.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum GroupState {
    #[default]
    None,
    Open,
    /// The client's next requests wait, so that an endless pipeline does not keep the messages back.
    Closed,
}

pub(crate) struct MessageGroup {
    client: ClientId,
    messages: Vec<(ReplyPosition, Vec<u8>)>,
    /// `Some`: the client has disconnected while these requests were unanswered.
    abandoned: Option<Vec<Ticket>>,
}

impl ClientState {
    #[inline]
    pub(crate) fn defers_message(&self, request: &Request<'_>) -> bool {
        is_message(request)
            && (self.logged.outstanding > 0 || self.logged.messages == GroupState::Open)
            && self.requester == Requester::Client
            && self.begun.is_idle()
    }

    /// Returns true if a request must follow the deferred messages: it may publish, block, or change the connection.
    #[inline]
    pub(crate) fn waits_for_messages(&self, request: &Request<'_>, control: &Control) -> bool {
        match self.logged.messages {
            GroupState::None => false,
            GroupState::Open if request.command.routing == Routing::Normal => may_publish(request, control),
            GroupState::Open if is_message(request) => !self.begun.is_idle(),
            GroupState::Open => !matches!(request.command.routing, Routing::Stateful(Stateful::Multi | Stateful::Exec)),
            GroupState::Closed => true,
        }
    }
}

/// Returns true for a script, unless its text shows that it publishes nothing.
fn may_publish(request: &Request<'_>, control: &Control) -> bool {
    match (request.command.script, request.argument(1)) {
        (ScriptUse::Text, Some(text)) => script_text::may_publish(text),
        (ScriptUse::Digest, Some(digest)) => {
            let text = control.requests.scripts().get(digest);
            text.is_none_or(|text| script_text::may_publish(&text))
        }
        _ => request.command.runs_script(),
    }
}

fn group_of(groups: &[MessageGroup], client: ClientId) -> Option<usize> {
    groups.iter().rposition(|group| group.client == client && group.abandoned.is_none())
}

impl Coordinator {
    pub(crate) fn defer_message(&mut self, client: ClientId, request: &Request<'_>) {
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let groups = &mut self.message_groups;
        let at = group_of(groups, client).unwrap_or(groups.len());
        if at == groups.len() {
            groups.push(MessageGroup { client, messages: Vec::new(), abandoned: None });
        }
        let messages = &mut groups[at].messages;
        messages.push((state.reply_queue.take(client), request.frame.to_vec()));
        state.logged.messages = if messages.len() < MESSAGES_MAX { GroupState::Open } else { GroupState::Closed };
    }

    /// The client has disconnected. Its messages follow these requests all the same.
    pub(crate) fn abandon_messages(&mut self, client: ClientId, unanswered: Vec<Ticket>) {
        if let Some(at) = group_of(&self.message_groups, client) {
            self.message_groups[at].abandoned = Some(unanswered);
        }
    }

    #[inline]
    pub(crate) fn has_due_messages(&self) -> bool {
        self.message_groups.iter().any(|group| self.is_group_due(group))
    }

    fn is_group_due(&self, group: &MessageGroup) -> bool {
        match &group.abandoned {
            Some(tickets) => tickets.iter().all(|ticket| self.flight.tickets.get(*ticket).is_none()),
            None => self.clients[group.client.0 as usize].as_ref().is_some_and(|state| state.logged.outstanding == 0),
        }
    }

    /// Closes all groups, and publishes those that are due. To be called at the end of a wake-up.
    #[inline]
    pub(crate) fn publish_due_messages(&mut self, now: Moment, effects: &mut impl Effects) {
        for at in (0..self.message_groups.len()).rev() {
            let group = &self.message_groups[at];
            let (client, is_due) = (group.client, self.is_group_due(group));
            // A log that ends takes no further call.
            let may_call = is_due && self.has_log() && self.control.fence.state().mode_since.is_none();
            if group.abandoned.is_none()
                && let Some(state) = client_mut(&mut self.clients, client)
            {
                state.logged.messages = GroupState::Closed;
                if may_call && state.logged.is_unapplied {
                    // A subscriber of this node may react with a read of its datastore.
                    self.log_own_barrier(client, ReplyTo::Nobody, now);
                    continue;
                }
                if is_due {
                    state.logged.messages = GroupState::None;
                }
            }
            if is_due {
                let group = self.message_groups.swap_remove(at);
                self.publish_group(&group, now, effects);
            }
        }
    }

    fn publish_group(&mut self, group: &MessageGroup, now: Moment, effects: &mut impl Effects) {
        for (position, frame) in &group.messages {
            let request = request_of(frame).expect("the frame was a request before");
            let mut plan = self.plan(&request, None, ConsistencyLevel::DcOne, Origin::Client, effects);
            self.skip_c_nodes(group.client, &mut plan, effects);
            let mut context = self.fragment_context(None, 0, group.client, ConsistencyLevel::DcOne);
            if group.abandoned.is_none() {
                context.reply_to = ReplyTo::Client(*position);
            }
            self.dispatch(&request, plan, context, now, effects);
        }
    }
}
