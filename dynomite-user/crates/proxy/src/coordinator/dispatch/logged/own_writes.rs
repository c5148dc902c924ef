//! A client's requests at quorum levels follow its writes at `dc_one`, even if only a failed replica has those.
//!
//! The leader waits for these writes. They may be lost for good, so a client that has waited in vain is closed.

use dynomite_log::call::{Call, LastWrite, Level};

use super::LoggedClient;
use crate::coordinator::clients::client_mut;
use crate::coordinator::dispatch::lanes::Run;
use crate::coordinator::{Coordinator, Effects};

fn add(known: &mut Vec<LastWrite>, write: &LastWrite) {
    match known.iter_mut().find(|known| known.tokens.id() == write.tokens.id()) {
        // The next write may be executed by a replica that lacks this one.
        Some(known) => known.entries.join(&write.entries),
        None => known.push(write.clone()),
    }
}

impl LoggedClient {
    #[inline]
    pub fn on_writes(&mut self, level: Level, writes: &[LastWrite]) {
        for write in writes {
            add(&mut self.last_writes, write);
            if level == Level::One {
                add(&mut self.plain_writes, write);
            }
        }
    }

    fn writes_before<'a>(&'a self, run: &'a Run) -> impl Iterator<Item = &'a LastWrite> {
        self.plain_writes.iter().filter(|write| run.call.level != Level::One && write.tokens.overlaps(&run.tokens))
    }

    /// Lets the call with a run of this client follow its writes.
    #[inline]
    pub fn name_writes(&self, run: &Run, call: &mut Call) {
        for write in self.writes_before(run) {
            add(&mut call.follows, write);
        }
    }
}

impl Coordinator {
    /// A run has failed with `Failure::DatastoreUnfit`, perhaps because the leader has not got a write of its client.
    #[cold]
    pub(crate) fn close_if_write_is_lost(&mut self, run: &Run, effects: &mut impl Effects) {
        if let Some(state) = client_mut(&mut self.clients, run.client)
            && state.session.id() == run.session()
            && state.logged.writes_before(run).next().is_some()
        {
            state.reply_queue.close(run.client, effects);
        }
    }
}
