//! The second connection to memcached, on which it lists its keys.

use dynomite_log::memcached::LIST_KEYS;

use super::pipe::Pipe;
use super::{LISTING, Thread};

impl Thread {
    pub(super) fn begin_listing(&mut self) {
        let stream = self.surroundings.dial_datastore();
        self.listing = stream.and_then(|stream| Pipe::new(stream, &self.registry, LISTING, self.now)).ok();
        match &mut self.listing {
            Some(pipe) => pipe.outbox.tail().extend_from_slice(LIST_KEYS),
            None => self.writer.on_listing_lost(),
        }
    }

    pub(super) fn read_listing(&mut self) {
        let Some(pipe) = &mut self.listing else { return };
        let read = pipe.read(true, self.now).1.and_then(|()| pipe.flush());
        match self.writer.on_listing(pipe.inbox()) {
            Some(used) if read.is_ok() => return pipe.consume(used),
            Some(_) => self.writer.on_listing_lost(),
            None => {}
        }
        self.listing = None;
    }
}
