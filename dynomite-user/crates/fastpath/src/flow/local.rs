//! The part of a flow whose client is local: rules 2 and 3 of `dynomite_common::local`.
//! Owns: the confirmation of local replies.

use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;

use dynomite_common::local::Queue;

use super::{DatastoreProtocol, Flow, FlowProgress, FlowSession, FlowStage};
use crate::local::ClientEnd;

/// The state of the client's end, as far as the kernel's programs have seen it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalUse {
    Usable,
    /// The client has changed its socket to blocking mode. The socket leaves the map once the flow has ended.
    Blocking,
    /// The socket is not in the map any more.
    Removed,
}

impl Flow {
    /// Lets the client's requests skip TCP. Call it right after `adopt`.
    pub fn add_client_end(&mut self, ClientEnd(cookie): ClientEnd, session: FlowSession) {
        let local = &self.slot_state().local;
        local.cookie.set(cookie);
        local.version.set(session.into());
        // Without the entry everything goes over TCP.
        let _ = self.path.loaded.maps().flows.insert(&cookie, &self.slot, 0);
    }

    pub fn local_use(&self) -> LocalUse {
        let slot = self.slot_state();
        // The first request may have been written before the adoption.
        match (slot.route.sent.get(), slot.local.socket.get(), slot.local.is_blocking.get()) {
            (_, _, 1) => LocalUse::Blocking,
            (2.., 0, _) => LocalUse::Removed,
            _ => LocalUse::Usable,
        }
    }

    /// Returns true if it is not known whether the last local reply has arrived.
    pub fn is_unconfirmed(&self) -> bool {
        self.is_confirming() || self.slot_state().local.is_unconfirmed.get() != 0
    }

    /// Returns true if the datastore owes a confirmation.
    pub fn is_confirming(&self) -> bool {
        self.slot_state().local.is_confirming.get() != 0
    }

    /// Returns true if the daemon may send bytes to the client, or without `has_bytes` the end of the connection. Otherwise ask again
    /// after `Progress::Confirmed` or a moment: no event reports that the client has read.
    pub fn may_send(&mut self, has_bytes: bool) -> bool {
        let local = &self.slot_state().local;
        let replies = local.replies.get() + local.hot_replies.get();
        if replies == self.local_replies_read {
            return true;
        }
        // In this order: an empty queue proves something only after the confirmation.
        let is_unconfirmed = self.is_unconfirmed();
        match self.path.local_queue(local.socket.get(), local.cookie.get()) {
            Queue::Closed => true,
            _ if is_unconfirmed => {
                self.confirm();
                false
            }
            Queue::Unread => !has_bytes,
            Queue::Empty => {
                self.local_replies_read = replies;
                true
            }
        }
    }

    /// Asks the datastore for a reply that confirms the last local one. The gate stays closed until the next `answered` after it.
    pub fn confirm(&mut self) {
        if !self.is_unconfirmed() || !self.is_quiet() {
            return;
        }
        self.shut();
        // Checked again behind the closed gate.
        if !matches!(&self.stage, FlowStage::Adopted(adopted) if !adopted.turns.is_given_up()) || !self.is_quiet() {
            return;
        }
        self.slot_state().local.is_confirming.set(1);
        let question: &[u8] = match self.path.language() {
            DatastoreProtocol::Resp => b"*1\r\n$4\r\nPING\r\n",
            DatastoreProtocol::Memcache => b"version\r\n",
        };
        if self.datastore.write_all(question).is_err() {
            // The next event reports the loss.
            let _ = self.datastore.shutdown(Shutdown::Both);
        }
    }

    /// Reads the confirmation. Any line is one, an error too.
    pub(super) fn read_confirmation(&mut self) -> io::Result<FlowProgress> {
        let mut line = [0; 256];
        loop {
            match self.datastore.read(&mut line) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) if line[count - 1] == b'\n' => break,
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(FlowProgress::Same),
                Err(error) => return Err(error),
            }
        }
        self.slot_state().local.is_confirming.set(0);
        // The end of the connection may have come with the same event.
        Ok(match self.on_event() {
            FlowProgress::Same => FlowProgress::Confirmed,
            other => other,
        })
    }
}
