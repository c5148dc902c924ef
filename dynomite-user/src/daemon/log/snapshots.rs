//! Makes a datastore that restarts from its RDB file save after a rebuild, if its node keeps no checkpoint. The log does not have
//! the copied keys, and after a move no other replica may have them in its own file.
//! Owns: the thread that sends BGSAVE, and waits for its end.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynomite_base::lock;
use dynomite_log::{Counts, Status};
use dynomite_protocol::resp::info_fields::value_of;
use dynomite_replication::{ClusterEnvironment as _, Conversation};

use crate::daemon::cluster::Cluster;

/// The thread asks so often whether a save has ended.
const PERIOD: Duration = Duration::from_millis(500);

pub struct Snapshots {
    /// The counts of the last status without a rebuild in progress.
    counts: Mutex<Counts>,
    /// The saves that are requested and have not ended.
    pending: Arc<AtomicUsize>,
    requests: Sender<()>,
}

impl Snapshots {
    pub fn start(cluster: Arc<Cluster>) -> io::Result<Snapshots> {
        let (pending, (requests, received)) = (Arc::new(AtomicUsize::new(0)), channel());
        let snapshots = Snapshots { counts: Mutex::default(), pending: pending.clone(), requests };
        let run = move || {
            while received.recv().is_ok() {
                // One save serves all rebuilds that have ended before it begins.
                let served = 1 + received.try_iter().count();
                take(&cluster);
                pending.fetch_sub(served, Ordering::SeqCst);
            }
        };
        std::thread::Builder::new().name("snapshots".to_owned()).spawn(run)?;
        Ok(snapshots)
    }

    /// Requests a save if a rebuild that has copied keys has ended. Call it before the status is shown, so that a command
    /// sees no gap between the rebuild and the save.
    pub fn on_status(&self, status: &Status) {
        if status.is_rebuilding {
            return;
        }
        let (now, before) = (&status.counts, std::mem::replace(&mut *lock(&self.counts), status.counts.clone()));
        if now.rebuilds != before.rebuilds && now.keys_copied != before.keys_copied && status.restarts_from_save {
            self.pending.fetch_add(1, Ordering::SeqCst);
            _ = self.requests.send(());
        }
    }

    /// Returns true from the end of such a rebuild until the datastore has saved its keys, or has failed to.
    pub fn is_saving(&self) -> bool {
        self.pending.load(Ordering::SeqCst) > 0
    }
}

fn take(cluster: &Cluster) {
    match cluster.untracked_datastore().and_then(save) {
        Ok(()) => tracing::info!("the datastore has saved the keys that it has copied"),
        Err(error) => tracing::warn!(
            "the datastore has not saved the keys that it has copied: {error}; until it saves, a power failure of all \
             hosts can lose them"
        ),
    }
}

fn save(mut datastore: Conversation) -> io::Result<()> {
    // A save in progress may have begun before the last key arrived.
    await_save(&mut datastore)?;
    datastore.ask(&["BGSAVE"])?;
    let info = await_save(&mut datastore)?;
    match value_of(&info, "rdb_last_bgsave_status").as_deref() {
        Some("ok") => Ok(()),
        _ => Err(io::Error::other("its BGSAVE has failed")),
    }
}

/// Returns the reply to `INFO persistence` when no save is in progress.
fn await_save(datastore: &mut Conversation) -> io::Result<String> {
    loop {
        let info = datastore.ask(&["INFO", "persistence"])?;
        if value_of(&info, "rdb_bgsave_in_progress").as_deref() != Some("1") {
            return Ok(info);
        }
        std::thread::sleep(PERIOD);
    }
}
