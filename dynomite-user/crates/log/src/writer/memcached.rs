//! Puts the driver between the shards and a connection to memcached.

use super::Writer;
use super::shard::Shard;
use crate::datastore::memcached::{End, Received};

impl Writer {
    #[inline]
    pub(super) fn send_to_memcached(&mut self) {
        if let Some(driver) = self.memcached.as_mut().filter(|_| !self.out.closes_datastore) {
            driver.send(&self.cx, self.out.to_datastore.tail());
            self.out.lists_keys |= driver.lists.begin_if_due(self.cx.now);
        }
    }

    /// Passes bytes from the datastore on, through the driver if there is one. Returns how many it has used.
    #[inline]
    pub(super) fn receive_replies(&mut self, inbox: &[u8]) -> usize {
        let Some(driver) = self.memcached.as_mut().filter(|_| !self.out.closes_datastore && !inbox.is_empty()) else {
            return self.on_batch_replies(inbox);
        };
        let Received { used, batches, end } = driver.receive(inbox, &self.cx, self.out.to_datastore.tail());
        let forbids_flush = driver.forbids_flush();
        if self.cx.forbids_flush != forbids_flush {
            self.set_all(|view| view.forbids_flush = forbids_flush);
        }
        if matches!(end, Some(End::Flushed)) {
            let now = self.cx.now;
            self.set_all(|view| view.flushed_directly_at = Some(now));
        }
        batches.iter().for_each(|replies| _ = self.on_batch_replies(replies));
        if let Some(End::Refusal(why)) = &end {
            let error = format!("-{why}");
            self.each(|Shard { replica, cx, .. }| {
                replica.iter_mut().for_each(|replica| replica.refuse_connection("", error.as_bytes(), cx));
            });
        }
        self.out.closes_datastore |= end.is_some();
        if self.out.closes_datastore { inbox.len() } else { used }
    }

    /// Handles bytes of the connection that `Output::lists_keys` has asked for. Returns how many it has used. `None`: the caller
    /// closes that connection.
    pub fn on_listing(&mut self, inbox: &[u8]) -> Option<usize> {
        self.memcached.as_mut()?.lists.receive(inbox, self.cx.now)
    }

    /// That connection has failed.
    pub fn on_listing_lost(&mut self) {
        self.memcached.iter_mut().for_each(|driver| driver.lists.on_lost(self.cx.now));
    }
}
