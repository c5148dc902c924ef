//! The ends of the writer's thread: the node stops, another process takes over, or a provisional log ends.

use dynomite_log::{EndsLog, Output, Remainder, Writer};

use super::{CLOSE_TIMEOUT, MAINTENANCE, Prepared, Stage, Thread};

impl Thread {
    /// The log was provisional, and the cluster is plain. The datastore may have newer plain writes, so no entry is applied.
    pub(super) fn end_at_start(mut self) -> Option<Prepared> {
        self.surroundings.changed_ring(None).into_iter().for_each(|(_, ring)| self.writer.set_ring(ring));
        let until = self.options.clock.now() + 2 * CLOSE_TIMEOUT;
        self.open();
        // A process that this one replaces still has the files.
        while self.claim.is_none() && self.options.clock.now() < until {
            std::thread::sleep(MAINTENANCE);
            self.open();
        }
        self.end()
    }

    #[cold]
    pub(super) fn end(mut self) -> Option<Prepared> {
        self.end_log();
        self.abandon_open_batches();
        (!self.is_stopping).then_some(Prepared {
            poll: self.poll?,
            registry: self.registry,
            station: self.station,
            commands: self.commands,
            inbox: self.inbox,
            parents: self.writer.histories(),
        })
    }

    fn delete_files(&mut self) {
        let directory = &self.options.directory;
        if let Err(error) = std::fs::remove_dir_all(directory) {
            tracing::warn!("the log in {} is not deleted: {error}", directory.display());
        }
        self.files = None;
    }

    /// Ends the replica when the node stops, or another process takes over. Returns true if the stage has changed.
    pub(super) fn close_if_due(&mut self) -> bool {
        match self.stage {
            Stage::Serving if self.is_stopping || self.is_replaced => {
                self.stage = Stage::Closing(self.now + CLOSE_TIMEOUT);
                self.writer.begin_to_close(true);
            }
            Stage::Closing(until) if self.writer.may_close() || until <= self.now => {
                // A power failure must not leave the last record without those before it.
                let is_synced = self.is_stopping && self.files.as_ref().is_some_and(|files| files.sync().is_ok());
                self.abandon_open_batches();
                self.writer.close(is_synced);
                let output = self.writer.advance();
                self.perform(output);
                // The next process must not meet a file that this one is about to rename.
                self.files.take().into_iter().for_each(|files| _ = files.sync());
                self.checkpointer = None;
                self.lose_datastore();
                self.links.close_all(&mut self.writer);
                self.writer.take_place(None);
                (self.claim, self.stage) = (None, Stage::Closed);
            }
            _ => return false,
        }
        true
    }
}

impl EndsLog for Thread {
    fn writer(&mut self) -> &mut Writer {
        &mut self.writer
    }

    fn disconnect(&mut self, mut last: Output) {
        self.links.send(&last.messages, &mut self.writer, self.now);
        self.surroundings.answer(&mut last.answers);
        self.lose_datastore();
        self.links.close_all(&mut self.writer);
    }

    fn hand_over(&mut self, remainder: Option<Remainder>) {
        self.surroundings.on_end(remainder);
    }

    fn delete_own_files(&mut self) {
        if self.claim.take().is_some() {
            self.delete_files();
        }
    }
}
