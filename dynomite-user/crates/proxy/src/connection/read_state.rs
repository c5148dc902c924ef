//! Whether an accepted connection is read, and how far it is from being closed.

use dynomite_base::Moment;

use super::backpressure::Backpressure;

#[derive(Debug, Default)]
pub struct ReadState {
    phase: ClientPhase,
    hold: Hold,
    backpressure: Backpressure,
    /// The result of the last `check_limits`.
    limit: Option<ReadLimit>,
}

/// A connection only moves down this list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum ClientPhase {
    #[default]
    Open,
    /// Further input is ignored. Earlier requests are answered.
    Draining,
    /// It is closed when its replies are written.
    Closing,
    /// Everything was written. A client that has disconnected resets the connection by this time.
    AwaitingReceipt(Moment),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Hold {
    #[default]
    None,
    /// The coordinator accepts no further requests until earlier ones are answered.
    Held,
    /// The same, and at this time the datastore was asked to end the blocking command.
    Unblocking(Moment),
}

/// The reason why a client is not read for now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadLimit {
    OutstandingRequests,
    UnreadReplies,
}

/// The input that a socket may still hold. The poll reports changes only, so no event will come for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SocketInput {
    Empty,
    Data,
    /// The other end has closed its sending direction or the connection. Reading on shows which.
    DataAndEnd,
    /// The same, and nothing is left to read.
    Ended,
}

impl SocketInput {
    pub fn is_readable(self) -> bool {
        matches!(self, SocketInput::Data | SocketInput::DataAndEnd)
    }

    pub fn has_end(self) -> bool {
        matches!(self, SocketInput::DataAndEnd | SocketInput::Ended)
    }

    pub fn expect_data(&mut self) {
        self.on_read(true);
    }

    /// A read has returned data. Unless it has filled the buffer, only the end can be left.
    pub fn on_read(&mut self, filled: bool) {
        *self = match (self.has_end(), filled) {
            (true, _) => SocketInput::DataAndEnd,
            (false, true) => SocketInput::Data,
            (false, false) => SocketInput::Empty,
        };
    }

    pub fn on_drained(&mut self) {
        *self = if self.has_end() { SocketInput::Ended } else { SocketInput::Empty };
    }
}

impl ReadState {
    /// Returns the limit that the client has reached with this many bytes of unread replies.
    pub(crate) fn check_limits(
        &mut self,
        unread_bytes: usize,
        has_too_many_requests: bool,
        now: Moment,
    ) -> Option<ReadLimit> {
        self.limit = match self.backpressure.admits(unread_bytes, now) {
            true => has_too_many_requests.then_some(ReadLimit::OutstandingRequests),
            false => Some(ReadLimit::UnreadReplies),
        };
        self.limit
    }

    pub(crate) fn is_over_limit(&self) -> bool {
        self.limit.is_some()
    }

    /// Some of its replies were written.
    pub fn on_written(&mut self, now: Moment) {
        self.backpressure.on_written(now);
    }

    pub fn hold(&mut self) {
        if self.hold == Hold::None {
            self.hold = Hold::Held;
        }
    }

    pub(crate) fn start_unblocking(&mut self, now: Moment) {
        self.hold = Hold::Unblocking(now);
    }

    pub fn resume(&mut self) {
        self.hold = Hold::None;
    }

    pub fn is_held(&self) -> bool {
        self.hold != Hold::None
    }

    pub(crate) fn unblocked_at(&self) -> Option<Moment> {
        if let Hold::Unblocking(at) = self.hold { Some(at) } else { None }
    }

    pub fn ignore_input(&mut self) {
        self.phase = self.phase.max(ClientPhase::Draining);
    }

    pub fn close(&mut self) {
        self.phase = self.phase.max(ClientPhase::Closing);
    }

    pub(crate) fn await_receipt(&mut self, until: Moment) {
        self.phase = ClientPhase::AwaitingReceipt(until);
    }

    pub(crate) fn ignores_input(&self) -> bool {
        self.phase != ClientPhase::Open
    }

    pub fn is_closing(&self) -> bool {
        self.phase >= ClientPhase::Closing
    }

    pub(crate) fn receipt_until(&self) -> Option<Moment> {
        if let ClientPhase::AwaitingReceipt(until) = self.phase { Some(until) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_read_empties_the_socket_except_for_its_end() {
        use SocketInput::{Data, DataAndEnd, Empty};
        for (mut input, filled, expected) in [(Data, true, Data), (Data, false, Empty), (DataAndEnd, false, DataAndEnd)]
        {
            input.on_read(filled);
            assert_eq!(input, expected);
        }
    }

    #[test]
    fn a_connection_never_returns_to_an_earlier_phase() {
        let mut state = ReadState::default();
        state.ignore_input();
        state.resume();
        assert!(state.ignores_input() && !state.is_closing());
        state.await_receipt(Moment(7));
        state.close();
        state.ignore_input();
        assert_eq!((state.is_closing(), state.receipt_until()), (true, Some(Moment(7))));
    }

    #[test]
    fn a_blocked_client_stays_held_after_the_end_of_its_input() {
        let mut state = ReadState::default();
        state.hold();
        state.ignore_input();
        state.start_unblocking(Moment(7));
        assert_eq!((state.is_held(), state.unblocked_at()), (true, Some(Moment(7))));
        state.resume();
        assert_eq!((state.is_held(), state.unblocked_at()), (false, None));
    }
}
