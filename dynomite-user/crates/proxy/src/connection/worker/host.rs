//! The interface between a worker and the event loop that runs it.

use std::io;

use dynomite_base::Address;
use dynomite_log::call::Submission;
use dynomite_protocol::Command;

use super::Worker;
use crate::connection::buffer::Pool;
use crate::connection::client::Client;
use crate::connection::transport::Transport;

/// Data of a client that the worker has just decoded and passed to the coordinator.
pub struct HandledRead<'a> {
    pub bytes: &'a [u8],
    /// The requests in it that were accepted or refused.
    pub taken: u64,
    /// Its decoded requests, and the earlier ones that were unanswered.
    pub depth: usize,
    /// The command of its last request, unless skipped bytes follow that request.
    pub last: Option<&'static Command>,
    /// No partial or delayed request is left.
    pub is_whole: bool,
}

/// The points at which the fast path and the listeners take part in a wake-up. The defaults are those of a worker without either.
pub trait Host: Transport {
    type Listeners;
    /// The worker's state in the fast path.
    type FastPath;
    /// Dropped to confirm a message of the control thread.
    type Unconfirmed;

    fn on_housekeeping(_worker: &mut Worker<Self>) {}
    /// Replies are about to be written to clients and peers.
    fn before_replies(_worker: &mut Worker<Self>) {}
    /// Takes over the connection of a peer whose datastore replicates the one at this address.
    fn serve_replication(_stream: Self::Stream, _datastore: Address) {}

    /// Passes the connection of another node's writer to this node's.
    fn serve_log(_worker: &mut Worker<Self>, _stream: Self::Stream) {}
    /// Passes calls to the log's writer.
    fn submit(_worker: &mut Worker<Self>, _submissions: Vec<Submission>) {}

    fn is_adopted(_adoption: &Self::Adoption) -> bool {
        false
    }
    /// Reads an adopted client, in place of the worker.
    fn serve_adopted(_worker: &mut Worker<Self>, _index: usize) {}
    fn note_read(_worker: &mut Worker<Self>, _index: usize, _read: &HandledRead<'_>) {}
    /// Returns true if nothing may be sent to a client yet. The host has it flushed again later.
    fn output_must_wait(_worker: &mut Worker<Self>, _index: usize) -> bool {
        false
    }
    /// Returns true if the kernel answers the client again after these replies. `flush_held` writes them in that case.
    fn before_flush(_worker: &mut Worker<Self>, _index: usize) -> bool {
        false
    }
    /// Replies were written to a client. Returns true if the host will flush the rest later, even without an event.
    fn note_written(_worker: &mut Worker<Self>, _index: usize, _bytes: usize) -> bool {
        false
    }
    /// `flush_held` has written everything.
    fn confirm_replies(_worker: &mut Worker<Self>, _index: usize) {}
    /// An ordinary flush has written everything to a client that has a flow.
    fn after_flush(_worker: &mut Worker<Self>, _index: usize) {}
    /// A client is about to be closed.
    fn forget_adoption(_worker: &mut Worker<Self>, _index: usize) {}
    /// Like `Client::flush`, but the last bytes stay in the socket until `confirm_replies`.
    fn flush_held(client: &mut Client<Self>, registry: &Self::Registry, pool: &mut Pool) -> io::Result<bool> {
        client.flush(registry, pool)
    }
}
