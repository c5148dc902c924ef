//! Connects the steps of `connection::worker` to the fast path and the listeners.

use dynomite_base::Address;
use dynomite_fastpath::{Corked, push};
use dynomite_log::call::Submission;
use dynomite_proxy::connection::buffer::Pool;
use dynomite_proxy::connection::worker::{HandledRead, Host};
use mio::Registry;

use super::{Client, ClientAdoption, EventLoop, Listeners, PendingConfirmation, Worker, WorkerFastPath};
use crate::event_loop::accept::Accept as _;
use crate::event_loop::adoption::Adopt as _;
use crate::event_loop::adoption::actions::FlowActions as _;
use crate::event_loop::adoption::checks::FlowChecks as _;
use crate::event_loop::adoption::local::LocalRoute as _;
use crate::event_loop::adoption::reads::ClientReads as _;
use crate::log_writer;
use crate::net::low_memory::PieceFallback;
use crate::net::relay;
use crate::net::stream::Stream;

impl Host for EventLoop {
    type Listeners = Listeners;
    type FastPath = WorkerFastPath;
    type Unconfirmed = PendingConfirmation;

    fn on_housekeeping(worker: &mut Worker) {
        worker.drop_unproven();
        worker.watch_flows();
        worker.confirm_topology();
    }

    fn before_replies(worker: &mut Worker) {
        worker.publish_lag();
    }

    fn serve_replication(stream: Stream, datastore: Address) {
        relay::serve(stream, datastore);
    }

    fn serve_log(worker: &mut Worker, stream: Stream) {
        if let Some(log) = &worker.host.log {
            log.send(log_writer::Command::Link(stream));
        }
    }

    fn submit(worker: &mut Worker, submissions: Vec<Submission>) {
        if let Some(log) = &worker.host.log {
            log.submit(submissions);
        }
    }

    fn is_adopted(adoption: &ClientAdoption) -> bool {
        adoption.is_adopted()
    }

    fn serve_adopted(worker: &mut Worker, index: usize) {
        worker.serve_adopted(index);
    }

    fn note_read(worker: &mut Worker, index: usize, read: &HandledRead<'_>) {
        worker.note_read(index, read);
    }

    fn output_must_wait(worker: &mut Worker, index: usize) -> bool {
        worker.output_must_wait(index)
    }

    fn before_flush(worker: &mut Worker, index: usize) -> bool {
        worker.before_flush(index)
    }

    fn note_written(worker: &mut Worker, index: usize, bytes: usize) -> bool {
        worker.note_answered(index);
        worker.note_written(index, bytes)
    }

    fn confirm_replies(worker: &mut Worker, index: usize) {
        worker.confirm_replies(index);
    }

    fn after_flush(worker: &mut Worker, index: usize) {
        worker.after_flush(index);
    }

    fn forget_adoption(worker: &mut Worker, index: usize) {
        worker.forget_adoption(index);
    }

    fn flush_held(client: &mut Client, registry: &Registry, pool: &mut Pool) -> std::io::Result<bool> {
        let all = client.outbox.flush(&mut PieceFallback(Corked(&client.stream)), pool)?;
        if !all {
            push(&client.stream)?;
        }
        client.wait_to_write(!all, registry)?;
        Ok(all)
    }
}
