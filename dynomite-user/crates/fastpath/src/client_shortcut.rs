//! The shortcut between a local client and the daemon, from the worker's point of view. `dynomite_common::client_pair` has the rules.
//! Owns: the connection's slot, and the entry of the node's end in the map. Knows nothing of: requests, buffers.
//! Dropping it discards requests that were not read, so that is done after `is_drained` or when the connection is closed.

use std::os::fd::BorrowedFd;
use std::sync::Arc;

use dynomite_common::client_pair::{ClientMode, ClientPair, Reader};
use dynomite_common::limits::LOCAL_CLIENTS_MAX;
use dynomite_common::local::Queue;

use super::local::LocalRoute;
use super::{AdoptError, ClientEnd, FastPath, LocalUse, RetiredSlot, lock, sys};

pub struct ClientShortcut {
    path: Arc<FastPath>,
    slot: u32,
    reader: Reader,
    reads: u32,
}

/// A client that has not written through the program after so many reads is not in the map. What it wrote earlier takes fewer.
const UNSEEN_READS_MAX: u32 = 256;

impl ClientShortcut {
    /// Puts the node's end of a connection into the map. The client must not be adopted. Bytes skip TCP once both ends have written.
    pub fn open(
        path: &Arc<FastPath>,
        node_end: BorrowedFd<'_>,
        ClientEnd(client): ClientEnd,
    ) -> Result<ClientShortcut, AdoptError> {
        let local = path.loaded.local.as_ref().filter(|_| path.is_local_on()).ok_or(AdoptError::Off)?;
        let node = sys::cookie(node_end).map_err(AdoptError::System)?;
        let (slot, _) = lock(&local.pair_slots).take(LOCAL_CLIENTS_MAX).ok_or(AdoptError::Full)?;
        let shortcut = ClientShortcut { path: Arc::clone(path), slot, reader: Reader::default(), reads: 0 };
        let pair = shortcut.pair();
        pair.client.receiver.set(node);
        pair.node.receiver.set(client);
        lock(&local.ends).insert(&node, node_end, 0).map_err(AdoptError::map)?;
        for (cookie, is_node) in [(node, true), (client, false)] {
            lock(&local.pair_ends).insert(&cookie, &ClientPair::end(slot, is_node), 0).map_err(AdoptError::map)?;
        }
        pair.client.is_open.set(1);
        Ok(shortcut)
    }

    /// Call it after each read that returns bytes. Returns true if the socket may have more.
    pub fn on_read(&mut self, has_filled_buffer: bool) -> bool {
        self.reads = self.reads.saturating_add(1);
        self.reader.on_read(&local_route(&self.path).pairs[self.slot as usize].client, has_filled_buffer)
    }

    /// Chooses the way of the next write, which has so many bytes. Returns false if it must wait until the client has read. No event
    /// reports that.
    pub fn may_send(&self, bytes: usize) -> bool {
        let pair = self.pair();
        let skips_tcp =
            self.is_open() && pair.client.mode.get() == ClientMode::LocalReplies as u64 && pair.has_room(bytes as u64);
        if pair.node.is_open.get() != u64::from(skips_tcp) {
            pair.node.is_open.set(skips_tcp.into());
        }
        skips_tcp || !self.has_unread_replies()
    }

    pub fn local_use(&self) -> LocalUse {
        match self.pair().client.mode.get() {
            0 if self.reads > UNSEEN_READS_MAX => LocalUse::Removed,
            mode if mode == ClientMode::Blocking as u64 => LocalUse::Blocking,
            _ => LocalUse::Usable,
        }
    }

    pub fn is_open(&self) -> bool {
        self.pair().client.is_open.get() != 0
    }

    /// Lets all further bytes go over TCP.
    pub fn shut(&self) {
        self.pair().client.is_open.set(0);
    }

    /// Returns true if it is shut, and both ends have read all that skipped TCP. The daemon has read `read` bytes in all.
    pub fn is_drained(&self, node_end: BorrowedFd<'_>, read: u64) -> bool {
        !self.is_open()
            && self.pair().client.running.get() == 0
            && sys::traffic(node_end).is_ok_and(|traffic| traffic.received + self.request_bytes() == read)
            && !self.has_unread_replies()
    }

    /// Returns the number of the client's bytes that skipped TCP.
    pub fn request_bytes(&self) -> u64 {
        self.pair().client.given.get()
    }

    fn has_unread_replies(&self) -> bool {
        let ClientPair { client, node } = self.pair();
        node.queued.get() != 0 && self.path.local_queue(client.socket.get(), node.receiver.get()) == Queue::Unread
    }

    fn pair(&self) -> &ClientPair {
        &local_route(&self.path).pairs[self.slot as usize]
    }
}

impl Drop for ClientShortcut {
    fn drop(&mut self) {
        self.shut();
        let (local, pair) = (local_route(&self.path), self.pair());
        let (client, node) = (pair.node.receiver.get(), pair.client.receiver.get());
        for cookie in [client, node] {
            let _ = lock(&local.pair_ends).remove(&cookie);
        }
        let _ = lock(&local.ends).remove(&node);
        self.path.retire(RetiredSlot::ClientPair(self.slot));
    }
}

pub(super) fn local_route(path: &FastPath) -> &LocalRoute {
    path.loaded.local.as_ref().expect("a client shortcut exists only with the local route")
}

#[cfg(test)]
mod tests;
