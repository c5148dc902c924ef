//! Lets another topology take effect in the running node.
//! Owns: the order in which its parts learn of it. Knows nothing of: how they use it.
//!
//! The kernel answers reads of local keys without asking a worker. It must never answer a key that the workers of this node
//! send elsewhere, in either direction:
//!
//! - The node *loses* a key. A worker that knows this writes the key to its new owner. If the kernel still has the old tables, the
//!   client's next read finds the old value in our datastore. So the kernel must learn of it before the workers do.
//! - The node *gains* a key. A worker that does not know this yet writes the key to its old owner. If the kernel already has the new
//!   tables, the client's next read misses the write. So the kernel must learn of it after the workers do.
//!
//! One change may do both, so neither order of two steps is right. Therefore the kernel answers nothing while the workers
//! change: `hold_kernel` returns when no program uses the old tables any more, and `open_kernel` is called when every worker has
//! confirmed the new topology. A worker confirms it after it has taken back those clients whose reads need more than one replica
//! now. If a worker does not confirm in time, the kernel stays closed, and the caller publishes again later.
//!
//! The other parts follow because they only describe or admit: links to nodes that have left are closed by the workers, so
//! only then their counters are dropped; the guard admits a new member's packets last, and the member tries again until then.
//!
//! Other nodes learn of a change at other times. Until then they may answer with what they have, as without the fast path.

use std::sync::Arc;

use dynomite_ring::Topology;

/// The parts of the node that use the topology.
pub trait Consumers {
    /// The kernel answers nothing from now on.
    fn hold_kernel(&self);
    /// Returns true when every worker uses the topology, false if one did not confirm it in time.
    fn change_workers(&self, topology: &Arc<Topology>) -> impl Future<Output = bool> + Send;
    /// Ends `hold_kernel`.
    fn open_kernel(&self, topology: &Arc<Topology>);
    /// Drops what was known of nodes that have left.
    fn change_peers(&self, topology: &Arc<Topology>);
    fn change_view(&self, topology: &Arc<Topology>);
    fn change_guard(&self, topology: &Arc<Topology>);
}

/// Returns false if it must be called again, because a worker did not confirm the topology in time.
pub async fn publish(consumers: &impl Consumers, topology: &Arc<Topology>) -> bool {
    consumers.hold_kernel();
    let is_confirmed = consumers.change_workers(topology).await;
    if is_confirmed {
        consumers.open_kernel(topology);
    }
    consumers.change_peers(topology);
    consumers.change_view(topology);
    consumers.change_guard(topology);
    is_confirmed
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use dynomite_ring::topology::sketch;

    use super::*;

    struct Recorder {
        steps: Mutex<Vec<&'static str>>,
        confirms: bool,
    }

    impl Recorder {
        fn note(&self, step: &'static str) {
            self.steps.lock().unwrap().push(step);
        }
    }

    impl Consumers for Recorder {
        fn hold_kernel(&self) {
            self.note("hold kernel");
        }
        async fn change_workers(&self, _: &Arc<Topology>) -> bool {
            self.note("workers begin");
            tokio::task::yield_now().await;
            self.note("workers end");
            self.confirms
        }
        fn open_kernel(&self, _: &Arc<Topology>) {
            self.note("open kernel");
        }
        fn change_peers(&self, _: &Arc<Topology>) {
            self.note("peers");
        }
        fn change_view(&self, _: &Arc<Topology>) {
            self.note("view");
        }
        fn change_guard(&self, _: &Arc<Topology>) {
            self.note("guard");
        }
    }

    fn check(confirms: bool, expected: &[&str]) {
        let recorder = Recorder { steps: Mutex::default(), confirms };
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("runtime");
        assert_eq!(runtime.block_on(publish(&recorder, &Arc::new(sketch("a/r:1")))), confirms);
        assert_eq!(*recorder.steps.lock().unwrap(), expected);
    }

    #[test]
    fn the_kernel_answers_nothing_while_the_workers_change() {
        check(true, &["hold kernel", "workers begin", "workers end", "open kernel", "peers", "view", "guard"]);
    }

    #[test]
    fn the_kernel_stays_closed_until_every_worker_has_confirmed() {
        check(false, &["hold kernel", "workers begin", "workers end", "peers", "view", "guard"]);
    }
}
