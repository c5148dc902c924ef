//! Gives a new topology to each part of the node that uses it. `dynomite_cluster::publish` has the order.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::{Stat, lock};
use dynomite_cluster::Consumers;
use dynomite_ring::Topology;
use tokio::sync::mpsc;

use super::Cluster;
use crate::event_loop::ControlMessage;

/// How long workers may take to change to another topology, until it is published again.
const WORKERS_TIMEOUT: Duration = Duration::from_secs(5);

impl Consumers for Cluster {
    fn hold_kernel(&self) {
        self.kernel.hold();
    }

    async fn change_workers(&self, topology: &Arc<Topology>) -> bool {
        self.control.switches.follow_ring(topology);
        let (unconfirmed, mut confirmed) = mpsc::channel(1);
        for worker in &self.workers {
            worker.send(ControlMessage::Topology(topology.clone(), unconfirmed.clone()));
        }
        drop(unconfirmed);
        // Nothing is ever sent: it ends when all senders are dropped.
        let is_confirmed = tokio::time::timeout(WORKERS_TIMEOUT, confirmed.recv()).await.is_ok();
        if !is_confirmed {
            tracing::warn!("not all workers use the new members yet: the fast path waits for them");
        }
        self.stats.set(Stat::topology_epoch, topology.epoch());
        is_confirmed
    }

    fn open_kernel(&self, topology: &Arc<Topology>) {
        self.kernel.set_topology(topology.clone());
    }

    fn change_peers(&self, topology: &Arc<Topology>) {
        self.peer_registry.set_topology(topology);
        let hosts: BTreeSet<&str> = topology.nodes().map(|(_, node)| node.host.as_str()).collect();
        self.resolver.keep_only(&hosts);
    }

    fn change_view(&self, topology: &Arc<Topology>) {
        let before = self.shown().clone();
        lock(&self.former).note(&before, topology);
        if let Some(file) = self.members_file.as_ref().filter(|_| self.control.fence.knows_ring()) {
            file.save(topology, &lock(&self.former));
        }
        *self.shown() = topology.clone();
        lock(&self.moves).note(&before, topology);
        self.show();
    }

    fn change_guard(&self, topology: &Arc<Topology>) {
        self.kernel.set_members(topology);
    }
}
