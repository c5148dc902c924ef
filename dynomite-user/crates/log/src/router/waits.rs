//! Ends the waits of blocking commands before their time.

use super::{NOTHING, Router, Sender, State, Task, UNBLOCKED, replies};
use crate::call::ENDED;
use crate::context::Context;
use crate::message::Message;
use crate::position::Vector;

/// Returns true for a reply with which a blocking command has taken nothing.
pub fn ends_a_wait(reply: &[u8]) -> bool {
    [NOTHING, UNBLOCKED, ENDED].contains(&reply)
}

impl Router {
    /// Takes back the blocking calls that wait at other nodes. They are sent again when this node is no longer closing.
    pub fn recall_waits(&mut self, cx: &mut Context) {
        for task in self.tasks.values_mut() {
            if let (State::Sent { to, id, is_home: true, .. }, Some(blocking)) = (&task.state, &mut task.blocking) {
                blocking.is_recalled = true;
                cx.send(*to, Message::Unblock { id: *id, with_error: false });
            }
        }
    }

    /// The log ends, so no client may wait in it.
    pub fn end_waits(&mut self, cx: &mut Context) {
        for number in self.numbers(|task| task.blocking.as_ref().is_some_and(|blocking| blocking.end.is_none())) {
            self.end_wait(number, ENDED, cx);
        }
    }

    /// Ends the wait of a client of this node. Returns false if it does not wait.
    pub fn unblock(&mut self, client: u64, with_error: bool, cx: &mut Context) -> bool {
        let waits = |task: &Task| {
            matches!(task.sender, Sender::Worker(_)) && task.call.wait.is_some_and(|wait| wait.client == client)
        };
        let numbers = self.numbers(waits);
        numbers.iter().for_each(|number| self.end_wait(*number, if with_error { UNBLOCKED } else { NOTHING }, cx));
        !numbers.is_empty()
    }

    pub(super) fn end_wait(&mut self, number: u64, end: &'static [u8], cx: &mut Context) {
        let Some(Task { blocking: Some(blocking), state, .. }) = self.tasks.get_mut(&number) else { return };
        blocking.end = Some(end);
        match *state {
            State::Parked | State::Waiting(_) => self.finish(number, replies(end), Vector::default(), cx),
            State::Sent { to, id, is_home: true, .. } => {
                cx.send(to, Message::Unblock { id, with_error: end == UNBLOCKED });
            }
            State::Sent { .. } | State::Here | State::Applying(..) => {}
        }
    }
}
