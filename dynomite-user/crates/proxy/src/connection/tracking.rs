//! The connection on which the local datastore reports changed keys (`CLIENT TRACKING`), for the values that a worker keeps in memory.
//! It is connected when there is a hot key.

use dynomite_protocol::{Expect, Reply};

use super::perform::Io;
use super::transport::Transport;
use super::worker::{Host, Worker};

impl<T: Transport> Io<T> {
    /// The index of the connection among the datastore's.
    pub(super) fn tracking(&self) -> usize {
        self.all_shared()
    }

    pub(super) fn ask_tracking(&mut self, frame: &[u8]) -> bool {
        let index = self.tracking();
        let datastore = &mut self.datastores[index];
        let was_down = datastore.link.life().is_down();
        if !datastore.ready(&self.registry, &self.settings.greeting, self.now, &mut self.pool) {
            self.note_failure(index);
            return false;
        }
        if datastore.sent.is_empty() {
            datastore.heard_at = self.now;
        }
        if was_down {
            self.ask_run_id(index);
        }
        self.datastores[index].offer(frame, Expect::Resp, self.now, &mut self.pool);
        self.mark_datastore(index);
        true
    }
}

impl<H: Host> Worker<H> {
    /// Handles a reply on this connection, except those to the login.
    pub(super) fn on_tracking_reply(&mut self, reply: Reply<'_>) {
        if !self.coordinator.on_tracking_reply(reply, self.io.now) {
            self.io.limited_log.refuses_tracking(reply.frame);
        }
    }
}
