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

use super::{Prepared, Step, Thread};

/// The watchdog counts its own looks, so a pause of the whole process is not taken for a slow disk.
const PERIOD: Duration = Duration::from_millis(250);
const LOOKS: usize = 6;
/// A write gets one more look for so many bytes.
const BYTES_A_LOOK: usize = 8 << 20;

struct State {
    thread: Thread,
    /// While the files are written: the output that waits for them, and the looks that are left.
    writing: Option<(Output, usize)>,
    /// Counts the threads that were given up.
    shift: u64,
}

type Shared = Arc<Mutex<Option<State>>>;

/// A node whose writer has broken an invariant must not go on to serve reads, also in a build that unwinds.
pub fn or_abort<T>(work: impl FnOnce() -> T) -> T {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| std::process::abort())
}

/// Runs the writer until it ends.
pub fn run(thread: Thread) -> Option<Prepared> {
    let period = if thread.options.directory.is_some() { PERIOD } else { Duration::MAX };
    let shared = Arc::new(Mutex::new(Some(State { thread, writing: None, shift: 0 })));
    let (sender, ended) = channel();
    spawn(&shared, 0, &sender);
    loop {
        match ended.recv_timeout(period) {
            Err(RecvTimeoutError::Timeout) => {
                look(&shared).into_iter().for_each(|shift| spawn(&shared, shift, &sender))
            }
            result => return result.ok().flatten(),
        }
    }
}

fn spawn(shared: &Shared, shift: u64, ended: &Sender<Option<Prepared>>) {
    let (shared, ended) = (shared.clone(), ended.clone());
    let work = move || or_abort(|| serve(&shared, shift, &ended));
    std::thread::Builder::new().name("log".to_owned()).spawn(work).expect("the thread of the log can be started");
}

/// Returns the number of the next thread if the present one is given up.
fn look(shared: &Shared) -> Option<u64> {
    let mut guard = shared.try_lock().ok()?;
    let State { thread, writing, shift } = guard.as_mut()?;
    writing.as_mut()?.1 -= 1;
    let (output, _) = writing.take_if(|(_, looks)| *looks == 0)?;
    thread.look_at_clock();
    thread.fail(&io::Error::other("its disk does not answer"), output);
    *shift += 1;
    Some(*shift)
}

fn size_of_change((_, change): &(u64, FileChange)) -> usize {
    if let FileChange::Append(records) = change { records.len() } else { 0 }
}

fn serve(shared: &Shared, shift: u64, ended: &Sender<Option<Prepared>>) {
    let (mut guard, mut events, mut has_more) = (lock(shared), mio::Events::with_capacity(256), true);
    while let Some(state) = guard.as_mut() {
        let mut output = state.thread.advance(&mut events, has_more);
        let mut written = Ok(());
        if let Some(mut files) = state.thread.files.take_if(|_| !output.files.is_empty()) {
            let changes = std::mem::take(&mut output.files);
            state.writing = Some((output, LOOKS + changes.iter().map(size_of_change).sum::<usize>() / BYTES_A_LOOK));
            drop(guard);
            written = files.apply(changes);
            guard = lock(shared);
            let Some(state) = guard.as_mut().filter(|state| state.shift == shift) else { return drop(guard) };
            (state.thread.files, output) =
                (Some(files), state.writing.take().map(|(output, _)| output).unwrap_or_default());
        }
        match guard.as_mut().map(|state| state.thread.finish_step(written, output)) {
            Some(Step::Next { has_more: more }) => has_more = more,
            step => {
                let thread = guard.take().map(|state| state.thread);
                let _ = ended.send(thread.filter(|_| matches!(step, Some(Step::LogEnds))).and_then(Thread::end));
            }
        }
    }
}
