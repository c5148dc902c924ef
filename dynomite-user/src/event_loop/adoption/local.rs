//! The worker's side of the local route: which clients are local, output that must wait for them, and hot keys for the kernel.

use std::os::fd::AsFd;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_fastpath::adoption::AdoptionEvent;
use dynomite_fastpath::hot::{HotTable, SAMPLE_ONE_IN, Sample};
use dynomite_fastpath::{ClientEnd, FastPath, LocalUse};
use dynomite_protocol::resp::encode::Version;
use dynomite_protocol::{Database, Decoded, Decoder};
use easy_ext::ext;

use super::{ClientAdoption, Worker, WorkerFastPath, flow_session};
use crate::event_loop::adoption::Adopt as _;
use crate::event_loop::adoption::shortcuts::ClientShortcuts as _;

/// Output that waits for a client to read is tried again at this interval, and after `RETRY_TIME` by the regular check alone.
const RETRY: Duration = Duration::from_micros(500);
const RETRY_TIME: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct WorkerLocal {
    /// Clients whose output waits, and since when.
    waiting: Vec<(usize, Moment)>,
    retry_at: Option<Moment>,
    /// One of the workers has it.
    hot_table: Option<HotTable>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Locality {
    #[default]
    Unknown,
    /// On another machine, or with a socket that the local route leaves alone.
    Remote,
    Local(ClientEnd),
    /// Its socket is removed from the map when it is released, or when its shortcut has ended.
    Leaving(ClientEnd),
}

impl ClientAdoption {
    pub(super) fn find_locality(&mut self, path: &FastPath, socket: &impl AsFd) {
        if self.locality == Locality::Unknown {
            self.locality = path.take_client_end(socket.as_fd()).map_or(Locality::Remote, Locality::Local);
        }
    }

    /// Ends the local route for a client that waits for messages or elements. Libraries change to blocking mode for that without sending
    /// anything more (redis-py), so the kernel's programs would not notice.
    pub(super) fn leave_local_route(&mut self, path: &FastPath) {
        if let Locality::Local(end) = self.locality {
            self.locality = Locality::Leaving(end);
        }
        if !self.is_adopted() && !self.has_shortcut() {
            self.finish_leaving(path);
        }
    }

    pub(super) fn finish_leaving(&mut self, path: &FastPath) {
        if let Locality::Leaving(end) = self.locality {
            path.remove_client_end(end);
            self.locality = Locality::Remote;
        }
    }

    /// Returns true if output waits only until the client has read a local reply. With the end of the connection behind it, it cannot
    /// hide there.
    pub fn may_send_before_closing(&self) -> bool {
        self.output_waits && self.flow.as_ref().is_none_or(|flow| !flow.is_unconfirmed())
    }

    /// Returns true if requests and replies can skip TCP. That takes less processor time than the daemon for any number of clients, so
    /// such a client has no part in the choice between kernel and daemon.
    pub(super) fn skips_tcp(&self, path: &FastPath) -> bool {
        matches!(self.locality, Locality::Local(_)) && path.has_local_replies()
    }
}

impl WorkerFastPath {
    pub fn wakes_at(&self) -> Option<Moment> {
        self.local.retry_at
    }

    /// Returns true if clients of any worker may send samples to this one.
    pub(super) fn expects_samples(&self) -> bool {
        self.local.hot_table.is_some() && self.handle.path().flows_now() > 0
    }
}

#[ext(LocalRoute)]
pub(in crate::event_loop) impl Worker {
    /// Returns true if a client's output would overtake a local reply, or hide behind one. It is flushed again later.
    fn output_must_wait(&mut self, index: usize) -> bool {
        let Some(client) = self.io.clients.get_mut(index) else { return false };
        let has_bytes = !client.outbox.is_empty();
        let flow = client.adoption.flow.as_mut().filter(|_| has_bytes || client.state.is_closing());
        let shortcut = client.adoption.shortcut.current.as_ref().filter(|_| has_bytes);
        let must_wait = flow.is_some_and(|flow| !flow.may_send(has_bytes))
            || shortcut.is_some_and(|shortcut| !shortcut.may_send(client.outbox.len()));
        if must_wait {
            self.retry_output(index);
        } else {
            client.adoption.output_waits = false;
        }
        must_wait
    }

    /// Flushes a client again after a while.
    fn retry_output(&mut self, index: usize) {
        let (Some(fast), Some(client)) = (&mut self.fast_path, self.io.clients.get_mut(index)) else { return };
        if !std::mem::replace(&mut client.adoption.output_waits, true) {
            fast.local.waiting.push((index, self.io.now));
            fast.local.retry_at.get_or_insert(self.io.now + RETRY);
        }
        self.give_up_shortcut(index);
    }

    fn retry_waiting_output(&mut self) {
        let now = self.io.now;
        let Some(fast) = self.fast_path.as_mut().filter(|fast| fast.wakes_at().is_some_and(|at| at <= now)) else {
            return;
        };
        let waiting = &mut fast.local.waiting;
        waiting.retain(|&(index, since)| {
            now.since(since) < RETRY_TIME
                && self.io.clients.get(index).is_some_and(|client| client.adoption.output_waits)
        });
        waiting.iter().for_each(|&(index, _)| self.io.mark_client(index));
        fast.local.retry_at = (!waiting.is_empty()).then(|| now + RETRY);
    }

    /// The regular check of a client with a flow, before its `Event::Tick`.
    fn check_local(&mut self, index: usize, is_idle: bool) {
        // The confirmation may have come while this process was stopped.
        if self.flow(index).is_some_and(|flow| flow.is_confirming()) {
            self.on_flow(index);
        }
        let Some(client) = self.io.clients.get_mut(index) else { return };
        let ClientAdoption { flow: Some(flow), locality, output_waits, .. } = &mut client.adoption else {
            return;
        };
        // An idle client is not to be reset when the datastore closes the connection.
        if flow.is_unconfirmed() && is_idle {
            flow.confirm();
        }
        let local_use = flow.local_use();
        if matches!(locality, Locality::Local(_)) && local_use != LocalUse::Usable {
            *locality = Locality::Remote;
        }
        if *output_waits {
            self.io.mark_client(index);
        }
        if local_use == LocalUse::Blocking {
            self.step(index, AdoptionEvent::Unfit);
        }
    }

    /// The first worker that has a local client fills the kernel's table of hot keys for all.
    fn claim_hot_table(&mut self) {
        let (Some(fast), Some(versions)) = (&mut self.fast_path, self.control.requests.versions()) else { return };
        if let Some(table) = fast.handle.path().take_hot_table() {
            versions.report_changes_to(Box::new(table.invalidator()));
            fast.local.hot_table = Some(table);
        }
    }

    /// Counts the requests that the kernel has sampled, and gives it the replies that are in memory.
    fn fill_hot_table(&mut self) {
        let Some(table) = self.fast_path.as_mut().and_then(|fast| fast.local.hot_table.as_mut()) else { return };
        let Some(versions) = self.control.requests.versions() else { return };
        let samples = table.take_samples();
        let now = self.host.clock.now();
        let is_same = |one: &Sample, other: &Sample| (one.request, one.version) == (other.request, other.version);
        for same in samples.chunk_by(is_same) {
            let sample = &same[0];
            let bytes = sample.request.map(u64::to_ne_bytes);
            let mut decoder = Decoder::new(self.settings.protocol);
            let Decoded::Request { request, .. } = decoder.decode(bytes.as_flattened(), &self.settings.limits) else {
                continue;
            };
            same.iter().for_each(|_| self.coordinator.count_sample(&request, now, &self.io));
            let Some(key) = request.key.filter(|_| request.command.name == "get") else { continue };
            // The memory has only keys of the first database.
            let is_sampled = |version: &Version| sample.version == u64::from(flow_session(*version, Database::FIRST));
            let Some(version) = [Version::Resp2, Version::Resp3].into_iter().find(is_sampled) else { continue };
            let place = versions.place(versions.hash(key));
            let requests = same.len() as u32 * SAMPLE_ONE_IN;
            table
                .publish(sample, place, || self.coordinator.reply_in_memory(key, requests, version, now, &mut self.io));
        }
    }
}
