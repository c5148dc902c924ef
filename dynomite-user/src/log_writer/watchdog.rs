//! Keeps the writer alive when its disk hangs.
//!
//! The writer's thread writes the files itself, because a hand-over to another thread would add to each write's latency. It
//! leaves its state unlocked meanwhile. If a write takes too long, the watchdog treats the disk as failed, and a new thread goes on
//! with that state. The old thread ends when its write returns.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynomite_base::lock;
use dynomite_log::{FileChange, Output};

use super::station::Station;
use super::{Prepared, Step, Thread};

/// The watchdog counts its own looks, so a pause of the whole process is not taken for a slow disk.
const PERIOD: Duration = Duration::from_millis(250);
const LOOKS: usize = 6;
/// A write gets one more look for so many bytes.
const BYTES_A_LOOK: usize = 8 << 20;
/// The rare sync for which the writer waits gets so many further looks.
const LOOKS_OF_SYNC: usize = 34;

/// While a thread writes the files: the output that waits for them, and the looks that are left. Whoever takes it goes on.
type Writing = Arc<Mutex<Option<(Output, usize)>>>;

/// A node whose writer has broken an invariant must not go on to serve reads, also in a build that unwinds.
pub fn or_abort<T>(work: impl FnOnce() -> T) -> T {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| std::process::abort())
}

/// Runs the writer until it ends.
pub fn run(thread: Thread) -> Option<Prepared> {
    let (shared, (sender, ended)) = (thread.station.clone(), channel());
    *lock(&shared.thread) = Some(thread);
    let mut writing = spawn(&shared, &sender);
    loop {
        match ended.recv_timeout(PERIOD) {
            Err(RecvTimeoutError::Timeout) => {}
            result => return result.ok().flatten(),
        }
        let overdue = lock(&writing).take_if(|(_, looks)| std::mem::replace(looks, looks.saturating_sub(1)) <= 1);
        if let Some((output, _)) = overdue {
            lock(&shared.thread).as_mut()?.fail(&io::Error::other("its disk does not answer"), output);
            writing = spawn(&shared, &sender);
        }
    }
}

fn spawn(shared: &Arc<Station>, ended: &Sender<Option<Prepared>>) -> Writing {
    let (shared, ended, writing) = (shared.clone(), ended.clone(), Writing::default());
    let own = writing.clone();
    let work = move || or_abort(|| serve(&shared, &own, &ended));
    std::thread::Builder::new().name("log".to_owned()).spawn(work).expect("the thread of the log can be started");
    writing
}

fn size_of_change((_, change): &(u64, FileChange)) -> usize {
    match change {
        FileChange::Append(records) => records.len(),
        FileChange::Sync => LOOKS_OF_SYNC * BYTES_A_LOOK,
        _ => 0,
    }
}

/// Returns when the writer has ended, or when this thread is given up.
fn serve(shared: &Arc<Station>, writing: &Writing, ended: &Sender<Option<Prepared>>) -> Option<()> {
    let (mut guard, mut events, mut has_more) = (lock(&shared.thread), mio::Events::with_capacity(256), true);
    loop {
        let (timeout, mut poll) = (guard.as_mut()?.begin_to_wait(has_more), guard.as_mut()?.poll.take()?);
        drop(guard);
        if let Err(error) = poll.poll(&mut events, Some(timeout)) {
            assert!(error.kind() == io::ErrorKind::Interrupted, "poll has failed: {error}");
        }
        guard = lock(&shared.thread);
        guard.as_mut()?.poll = Some(poll);
        let (mut output, mut written) = (guard.as_mut()?.advance(&events, has_more), Ok(()));
        if let Some(mut files) = guard.as_mut()?.files.take_if(|_| !output.files.is_empty()) {
            let mut changes = std::mem::take(&mut output.files);
            *lock(writing) = Some((output, LOOKS + changes.iter().map(size_of_change).sum::<usize>() / BYTES_A_LOOK));
            let clock = guard.as_ref()?.options.clock;
            drop(guard);
            let began = clock.now();
            written = files.apply(&mut changes);
            let took = clock.now().since(began);
            output = lock(writing).take()?.0;
            output.files = changes;
            guard = lock(&shared.thread);
            guard.as_mut()?.files = Some(files);
            guard.as_mut()?.writer.on_files_written(took, &mut output);
        }
        has_more = match guard.as_mut()?.finish_step(written, output) {
            Step::Next { has_more } => has_more,
            Step::LogEnds => return ended.send(guard.take()?.end()).ok(),
            Step::NodeStops => return ended.send(guard.take().and(None)).ok(),
        };
    }
}
