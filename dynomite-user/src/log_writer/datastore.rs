//! The writer's connection to the datastore.

use std::time::Duration;

use dynomite_base::Stat;
use dynomite_log::Output;

use super::pipe::{HANDSHAKE_TIMEOUT_MAX, Pipe};
use super::{DATASTORE, REOPEN, Thread};

const DATASTORE_REDIAL: Duration = Duration::from_millis(50);

impl Thread {
    #[inline]
    pub(super) fn show_open_batches(&mut self) {
        let open = self.writer.open_batches();
        if open != self.open_batches {
            let before = std::mem::replace(&mut self.open_batches, open);
            self.surroundings.show_open_batches(open, open.rollbacks != before.rollbacks);
        }
    }

    /// The replicas end, so this process will not learn the fate of their batches.
    pub(super) fn abandon_open_batches(&mut self) {
        if self.open_batches.range.take().is_some() {
            self.surroundings.show_open_batches(self.open_batches, true);
        }
    }

    pub(super) fn maintain_datastore(&mut self) {
        let timeout = |pipe: &Pipe| if pipe.is_connected() { HANDSHAKE_TIMEOUT_MAX } else { REOPEN };
        let is_stuck = |pipe: &Pipe| !pipe.is_established && self.now.since(pipe.heard_at) > timeout(pipe);
        if self.datastore.as_ref().is_some_and(is_stuck) {
            self.lose_datastore();
        }
        if self.datastore.is_none() && self.writer.is_open() && self.dials_datastore_at <= self.now {
            self.dials_datastore_at = self.now + DATASTORE_REDIAL;
            self.writer.set_greeting(self.surroundings.greeting());
            let stream = self.surroundings.dial_datastore();
            self.datastore = stream.and_then(|stream| Pipe::new(stream, &self.registry, DATASTORE, self.now)).ok();
        }
        let Some(pipe) = &mut self.datastore else { return };
        pipe.count(&self.options.stats, [Stat::datastore_bytes_in, Stat::datastore_bytes_out]);
        // Both connections lead to the same process, so the replicas need not read their positions again.
        if self.writer.is_datastore_idle()
            && let Some(stream) = self.surroundings.dial_unix_socket()
            && let Ok(next) = Pipe::new(stream, &self.registry, DATASTORE, self.now)
        {
            *pipe = next;
            self.writer.set_greeting(self.surroundings.greeting());
            self.writer.greet_datastore();
        }
    }

    pub(super) fn read_datastore(&mut self, is_closed: bool) {
        let Some(pipe) = &mut self.datastore else { return };
        let was_established = pipe.is_established;
        let (_, read) = pipe.read(is_closed, self.now);
        if pipe.is_established && !was_established {
            self.writer.on_datastore_connected();
        }
        if !pipe.inbox().is_empty() {
            let used = self.writer.on_datastore(pipe.inbox());
            pipe.consume(used);
        }
        let answered = self.tracked.partition_point(|number| *number <= self.writer.batches().1);
        self.tracked.drain(..answered).for_each(|_| self.options.writes.end());
        if read.is_err() {
            self.lose_datastore();
        }
    }

    #[cold]
    pub(super) fn lose_datastore(&mut self) {
        self.datastore.take().into_iter().for_each(Pipe::abort);
        self.options.writes.lose();
        self.tracked.clear();
        self.writer.on_datastore_lost();
    }

    /// Takes the part of an output that is for the datastore. Returns true if the connection is lost.
    pub(super) fn write_datastore(&mut self, output: &mut Output) -> bool {
        let mut is_lost = std::mem::take(&mut output.closes_datastore);
        match &mut self.datastore {
            Some(pipe) if !is_lost => {
                if !output.to_datastore.is_empty() {
                    // Each part of a batch consists of whole commands.
                    for commands in output.to_datastore.slices() {
                        if self.options.writes.begin(commands, false) {
                            self.tracked.push_back(self.writer.batches().0);
                        }
                    }
                    pipe.outbox.append(&mut output.to_datastore);
                }
                is_lost = pipe.has_unsent() && pipe.flush().is_err()
                    || pipe.follow_unsent(&self.registry, DATASTORE).is_err();
            }
            _ => output.to_datastore = Default::default(),
        }
        if is_lost {
            self.lose_datastore();
        }
        if std::mem::take(&mut output.lists_keys) {
            self.begin_listing();
        }
        is_lost
    }
}
