//! Reports the state of a worker's connections to `state::datastore_health`.
//! Owns: the question for the `run_id` on new connections, and which fault this worker reports.

use std::time::Duration;

use dynomite_base::Stat;
use dynomite_protocol::Expect;
use dynomite_protocol::resp::info_fields::value_of;
use dynomite_ring::PeerId;
use dynomite_state::DatastoreFault;

use super::perform::Io;
use super::transport::Transport;
use super::worker::{Host, Worker};

/// After so long without an answer the datastore counts as silent.
const SILENCE_MAX: Duration = Duration::from_secs(2);
const INFO_SERVER: &[u8] = b"*2\r\n$4\r\nINFO\r\n$6\r\nserver\r\n";

impl<T: Transport> Io<T> {
    /// Returns true if a restart of the datastore must be noticed at once. The first shared connection is kept open for that.
    pub(super) fn verifies_datastore(&self) -> bool {
        self.control.as_ref().is_some_and(|control| control.datastore.needs_verification())
    }

    /// Asks on a new connection to this node's datastore to which process it leads. The reply precedes those to all requests.
    pub(super) fn ask_run_id(&mut self, index: usize) {
        if self.verifies_datastore() {
            self.datastores[index].offer(INFO_SERVER, Expect::RunId, self.now, &mut self.pool);
        }
    }

    /// Handles the reply to `ask_run_id`. Returns false if the connection must be closed: the replies behind this one come from a
    /// process that may have lost its data.
    pub(super) fn on_run_id(&self, index: usize, reply: &[u8]) -> bool {
        let run_id = value_of(&String::from_utf8_lossy(reply), "run_id");
        let is_checked =
            self.control.as_ref().zip(run_id).is_none_or(|(control, id)| control.datastore.verify_datastore(&id));
        is_checked || index < self.all_shared() && self.datastores[index].sent.iter().all(|sent| sent.leg.is_none())
    }

    /// Returns true if this connection may lead to a datastore that has lost its data unnoticed.
    pub(super) fn may_be_restarted(&self, index: usize) -> bool {
        let Some(control) = self.control.as_ref().filter(|control| control.datastore.needs_verification()) else {
            return false;
        };
        (control.datastore.has(DatastoreFault::Restarted) || self.datastores[0].link.life().has_failed())
            && self.replica_of(index).is_none_or(|peer| peer == PeerId::SELF)
    }
}

impl<H: Host> Worker<H> {
    /// Reports a change of the shared connections. Call it before clients get the replies to writes that the datastore has missed.
    pub(super) fn report_health(&mut self) {
        let (mut has_failed, mut is_refused, mut is_silent) = (false, false, false);
        for index in 0..self.io.all_shared() {
            let datastore = &self.io.datastores[index];
            has_failed |= datastore.link.life().has_failed();
            is_refused |= datastore.is_refused();
            is_silent |= datastore.is_stuck(SILENCE_MAX, self.io.now);
        }
        self.stats.set(Stat::datastore_refuses, is_refused.into());
        self.stats.set(Stat::datastore_silent, is_silent.into());
        let fault = if has_failed || is_refused {
            Some(DatastoreFault::Unreachable)
        } else if is_silent {
            Some(DatastoreFault::Silent)
        } else {
            (self.io.verifies_datastore() && !self.io.datastores[0].is_verified()).then_some(DatastoreFault::Unverified)
        };
        if fault != self.datastore_fault {
            self.control.datastore.report_datastore(std::mem::replace(&mut self.datastore_fault, fault), fault);
        }
    }
}
