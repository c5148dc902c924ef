//! The worker's side of the client shortcut: when a local client gets it, and when it ends.
//! A client has a shortcut or is adopted, never both.

use std::collections::HashSet;
use std::os::fd::AsFd;

use dynomite_fastpath::{ClientShortcut, LocalUse};
use easy_ext::ext;

use super::Worker;
use super::local::Locality;
use crate::event_loop::Client;
use crate::net::stream::Stream;

/// Reads before a client gets a shortcut: opening one takes system calls that a short connection would not earn back. A client
/// that can be adopted needs fewer.
const READS_FIRST: u32 = 32;
/// That number doubles so often for a client that has had to wait on its shortcut.
const DELAYS_MAX: u8 = 12;

/// The clients of a worker that have a shortcut.
#[derive(Default)]
pub(super) struct Shortcuts {
    open: HashSet<usize>,
    /// These are checked regularly until they are drained.
    shut: HashSet<usize>,
}

/// A client's part.
#[derive(Default)]
pub(super) struct ShortcutUse {
    pub current: Option<Box<ClientShortcut>>,
    reads: u32,
    delays: u8,
}

impl Shortcuts {
    pub(super) fn need_checks(&self) -> bool {
        !self.shut.is_empty()
    }
}

#[ext(ClientShortcuts)]
pub(in crate::event_loop) impl Worker {
    /// A read from a local client was handled.
    fn consider_shortcut(&mut self, index: usize) {
        let (Some(fast), Some(client)) = (&mut self.fast_path, self.io.clients.get_mut(index)) else { return };
        let adoption = &mut client.adoption;
        match (&adoption.shortcut.current, adoption.locality) {
            (Some(shortcut), Locality::Local(_)) if shortcut.local_use() == LocalUse::Usable => {}
            (Some(shortcut), locality) => {
                if let Locality::Local(end) = locality {
                    adoption.locality = Locality::Leaving(end);
                }
                if shortcut.is_open() {
                    self.close_shortcut(index);
                }
            }
            (None, Locality::Local(end)) if !adoption.is_adopted() && matches!(client.stream, Stream::Tcp(_)) => {
                let shortcut = &mut adoption.shortcut;
                shortcut.reads += 1;
                if shortcut.reads < READS_FIRST << shortcut.delays {
                    return;
                }
                shortcut.reads = 0;
                match ClientShortcut::open(&fast.handle.share(), client.stream.as_fd(), end) {
                    Ok(opened) => {
                        shortcut.current = Some(Box::new(opened));
                        fast.shortcuts.open.insert(index);
                    }
                    Err(error) => {
                        tracing::debug!(%error, "a local client takes no shortcut");
                        shortcut.delays = (shortcut.delays + 1).min(DELAYS_MAX);
                    }
                }
            }
            (None, _) => {}
        }
    }

    /// Output could not be written to a shortcut. TCP is better for such a client: it reports when there is room.
    fn give_up_shortcut(&mut self, index: usize) {
        let (Some(fast), Some(client)) = (&self.fast_path, self.io.clients.get_mut(index)) else { return };
        let shortcut = &mut client.adoption.shortcut;
        if shortcut.current.as_ref().is_some_and(|shortcut| shortcut.is_open()) {
            fast.handle.path().counts().client_shortcut_full();
            shortcut.delays = (shortcut.delays + 1).min(DELAYS_MAX);
            self.close_shortcut(index);
        }
    }

    /// Ends a client's shortcut now, or at a regular check once it is drained. Returns true if the client has none any more.
    fn close_shortcut(&mut self, index: usize) -> bool {
        let (Some(fast), Some(client)) = (&mut self.fast_path, self.io.clients.get_mut(index)) else { return false };
        let Some(shortcut) = &client.adoption.shortcut.current else { return true };
        shortcut.shut();
        fast.shortcuts.open.remove(&index);
        if !shortcut.is_drained(client.stream.as_fd(), client.received) {
            fast.shortcuts.shut.insert(index);
            return false;
        }
        fast.shortcuts.shut.remove(&index);
        // TCP has not counted these.
        client.received -= shortcut.request_bytes();
        client.adoption.shortcut.current = None;
        client.adoption.finish_leaving(fast.handle.path());
        client.adoption.output_waits = false;
        if !client.outbox.is_empty() {
            self.io.mark_client(index);
        }
        true
    }

    /// The client is about to be dropped.
    fn drop_shortcut(&mut self, index: usize) {
        let (Some(fast), Some(client)) = (&mut self.fast_path, self.io.clients.get_mut(index)) else { return };
        if client.adoption.shortcut.current.take().is_some() {
            fast.shortcuts.open.remove(&index);
            fast.shortcuts.shut.remove(&index);
        }
    }

    /// The local route may have been switched off.
    fn refresh_client_shortcuts(&mut self) {
        let Some(fast) = self.fast_path.as_mut().filter(|fast| !fast.handle.path().is_local_on()) else { return };
        for index in std::mem::take(&mut fast.shortcuts.open) {
            self.close_shortcut(index);
        }
    }

    fn check_shortcuts(&mut self) {
        let Some(fast) = &mut self.fast_path else { return };
        for index in std::mem::take(&mut fast.shortcuts.shut) {
            let has_output = |client: &Client| !client.outbox.is_empty();
            if !self.close_shortcut(index) && self.io.clients.get(index).is_some_and(has_output) {
                self.io.mark_client(index);
            }
        }
    }
}
