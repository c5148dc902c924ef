//! The part of the process in `admin leave`: it sends the clients away before the node refuses their keys, and notes that the node
//! has ended in the state LEFT. A node joins again whenever it is started, so that note is for a supervisor that would start it
//! unasked: see `tools::pod`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dynomite_ring::NodeState;
use dynomite_state::Control;

use super::state_file;
use crate::config::Config;
use crate::event_loop::{ControlMessage, Mailbox};

const DISMISSAL_PERIOD: Duration = Duration::from_millis(20);

/// Keeps a node that is about to be LEAVING a member for `drain_seconds`, and until its clients have their last replies.
pub(super) fn await_clients(config: &Config, control: Arc<Control>, workers: Vec<Mailbox>) {
    let (drain_time, timeout) = (config.drain_time, config.timeout);
    if drain_time.is_zero() || control.node.state() != NodeState::Normal {
        return;
    }
    control.node.set_awaits_clients(true);
    tokio::spawn(async move {
        tokio::time::sleep(drain_time).await;
        let dismiss = async {
            while control.node.state() == NodeState::Leaving && control.clients.count() > 0 {
                workers.iter().for_each(|worker| worker.send(ControlMessage::DismissClients));
                tokio::time::sleep(DISMISSAL_PERIOD).await;
            }
        };
        let _ = tokio::time::timeout(timeout, dismiss).await;
        control.node.set_awaits_clients(false);
    });
}

fn path(config: &Config) -> PathBuf {
    state_file::path_of_rack(config, "left")
}

#[cfg(feature = "tools")]
pub fn saved_note(config: &Config) -> Option<PathBuf> {
    Some(path(config)).filter(|path| path.exists())
}

/// Writes or deletes the note.
pub(super) fn record(config: &Config, has_left: bool) {
    let path = path(config);
    if let Err(error) = if has_left { state_file::save(&path, "") } else { state_file::remove(&path) } {
        tracing::warn!("{} cannot be changed: {error}", path.display());
    }
}
