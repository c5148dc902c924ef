//! Passes events from the kernel to the worker that owns the flow, and recycles retired slots.
//! Owns: two threads that end with their `FastPath`. Knows nothing of: how a worker handles an event.

use std::os::fd::AsRawFd;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use std::{io, thread};

use aya::maps::{MapData, RingBuf};
use dynomite_base::lock;
use dynomite_common::event::Event;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};

use super::{FastPath, RetiredSlot};

/// Collects the slots of a worker's flows that have events.
pub struct PendingSlots {
    slots: Mutex<Vec<u32>>,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl PendingSlots {
    pub fn new(wake: Box<dyn Fn() + Send + Sync>) -> PendingSlots {
        PendingSlots { slots: Mutex::default(), wake }
    }

    pub fn put(&self, slot: u32) {
        let mut slots = lock(&self.slots);
        slots.push(slot);
        let is_first = slots.len() == 1;
        drop(slots);
        if is_first {
            (self.wake)();
        }
    }

    /// Wakes the worker for another reason.
    pub fn wake(&self) {
        (self.wake)();
    }

    /// Moves the collected slots into `slots`.
    pub fn take(&self, slots: &mut Vec<u32>) {
        slots.append(&mut lock(&self.slots));
    }
}

const RECORDS: Token = Token(0);
const END: Token = Token(1);

/// Starts the thread that distributes events. The returned waker ends it once `path` is gone.
pub fn listen(path: &Arc<FastPath>, mut records: RingBuf<MapData>) -> io::Result<Waker> {
    let mut poll = Poll::new()?;
    poll.registry().register(&mut SourceFd(&records.as_raw_fd()), RECORDS, Interest::READABLE)?;
    let waker = Waker::new(poll.registry(), END)?;
    let path = Arc::downgrade(path);
    let run = move || {
        let mut events = Events::with_capacity(4);
        loop {
            if let Err(error) = poll.poll(&mut events, None)
                && error.kind() != io::ErrorKind::Interrupted
            {
                tracing::error!(%error, "no more events from the kernel");
                return;
            }
            let Some(path) = path.upgrade() else { return };
            while let Some(record) = records.next() {
                if let Some(event) = Event::read(&record) {
                    path.deliver(event);
                }
            }
        }
    };
    thread::Builder::new().name("kernel-events".into()).spawn(run)?;
    Ok(waker)
}

/// Time after which a retired slot is reused. Programs run for microseconds, but the processor of a virtual machine may
/// pause in between. (An RCU grace period would be exact. But waiting for it cannot be interrupted and takes seconds on
/// a busy machine, and a killed daemon would go on answering clients until then.)
const REST: Duration = Duration::from_millis(250);

/// Starts the thread that recycles retired slots.
pub(crate) fn retire(path: &Arc<FastPath>, used: Receiver<RetiredSlot>) -> io::Result<()> {
    let path: Weak<FastPath> = Arc::downgrade(path);
    let run = move || {
        while let Ok(first) = used.recv() {
            let slots: Vec<RetiredSlot> = std::iter::once(first).chain(used.try_iter()).collect();
            thread::sleep(REST);
            let Some(path) = path.upgrade() else { return };
            path.recycle(slots);
        }
    };
    thread::Builder::new().name("kernel-slots".into()).spawn(run)?;
    Ok(())
}
