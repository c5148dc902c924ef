//! Waits for the end of this process, and lets its requests finish.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::always;
use dynomite_ring::NodeState;
use tokio::runtime::Runtime;

use super::handover::replaced::Replaced;
use super::log::LogThread;
use super::operators::StatsPort;
use super::process::{ExitCause, Process};
use super::start::RunningNode;
use super::workers::Workers;
use super::{Components, Ended, departure};

/// Stopping takes as long as the slowest request may take, plus this time.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// A process whose workers have ended.
pub struct Stopped {
    /// Another process serves for this node.
    replaced: Option<Arc<Replaced>>,
    /// The cluster has not refused the node, and all requests have finished.
    is_success: bool,
}

pub fn serve_and_drain(
    parts: &Components,
    runtime: &Runtime,
    node: RunningNode,
    mut process: Process,
    stats_port: StatsPort,
) -> Stopped {
    let RunningNode { mut workers, cluster, log, .. } = node;
    let cause = runtime.block_on(async {
        tokio::select! {
            cause = process.until_end(&workers) => Some(cause),
            () = cluster.refused() => None,
        }
    });
    let is_refused = cause.is_none();
    let replaced = runtime.block_on(async {
        let ExitCause::Replaced(successor) = cause? else {
            process.linger().await;
            return None;
        };
        stats_port.stop.notify_one();
        if let Some(file) = workers.socket_file.take() {
            file.leave();
        }
        workers.stop_accepting().await;
        process
            .finish(successor, parts.hint_file.take_saver())
            .await
            .inspect_err(|error| tracing::error!("{error}"))
            .ok()
    });
    let is_drained = runtime.block_on(drain(parts, workers, &mut process));
    if parts.control.node.state() == NodeState::Left {
        departure::record(&parts.config, true);
    }
    log.into_iter().for_each(LogThread::stop);
    // The reply to `restart` or `drain` may not be written yet.
    stats_port.stop.notify_one();
    let _ = runtime.block_on(stats_port.task);
    Stopped { replaced, is_success: is_drained && !is_refused }
}

/// Returns false if a second signal has stopped the node before its requests had finished.
async fn drain(parts: &Components, mut workers: Workers, process: &mut Process) -> bool {
    drop(workers.socket_file.take());
    parts.control.node.drain();
    let timeout = parts.config.timeout * u32::from(parts.control.switches.timeout_factor()) + DRAIN_TIMEOUT;
    let predecessors = parts.predecessors.clone();
    tokio::select! {
        () = async {
            let others = tokio::task::spawn_blocking(move || predecessors.end(timeout + DRAIN_TIMEOUT));
            let _ = tokio::task::spawn_blocking(move || workers.drain(timeout)).await;
            let _ = others.await;
        } => true,
        () = process.until_insisted() => false,
    }
}

impl Stopped {
    pub fn finish(self) -> Ended {
        if let Some(replaced) = self.replaced {
            replaced.settle();
            if let Some(parent) = replaced.parent() {
                always!("the clients of this process have left; it stays until the node ends");
                return Ended::Parent(parent);
            }
        }
        always!("stopped");
        Ended::Exit(if self.is_success { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}
