//! Makes a datastore that restarts from its RDB file save after a rebuild. The log does not have the copied keys, and after a
//! move no other replica may have them in its own file.
//! Owns: the thread that sends BGSAVE, and waits for its end.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynomite_base::lock;
use dynomite_log::{Counts, Status};
use dynomite_protocol::resp::info_fields::value_of;
use dynomite_replication::{ClusterEnvironment as _, Conversation};

use crate::daemon::cluster::Cluster;

/// The thread looks at the log, and at a save in progress, so often.
const PERIOD: Duration = Duration::from_millis(500);

/// The log's counts at the last look that has left no rebuild in progress, and no save to make.
#[derive(Default)]
pub struct Snapshots(Mutex<Counts>);

impl Snapshots {
    pub fn start(cluster: Arc<Cluster>, status: Arc<Mutex<Status>>) -> io::Result<Arc<Snapshots>> {
        let snapshots = Arc::new(Snapshots::default());
        let own = snapshots.clone();
        let run = move || {
            loop {
                std::thread::sleep(PERIOD);
                let status = lock(&status).clone();
                if own.is_due(&status) {
                    take(&cluster);
                }
                if !status.is_rebuilding {
                    *lock(&own.0) = status.counts;
                }
            }
        };
        std::thread::Builder::new().name("snapshots".to_owned()).spawn(run)?;
        Ok(snapshots)
    }

    /// Returns true from the end of a rebuild that has copied keys until the datastore has saved them, or has failed to.
    pub fn is_due(&self, status: &Status) -> bool {
        let (now, saved) = (&status.counts, lock(&self.0));
        let has_copied = now.rebuilds != saved.rebuilds && now.keys_copied != saved.keys_copied;
        has_copied && status.restarts_from_save && !status.is_rebuilding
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
