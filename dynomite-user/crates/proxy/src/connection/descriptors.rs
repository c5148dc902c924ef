//! Distributes the file descriptors of this process. Clients could use all of them, so some are reserved: without
//! connections to its datastore and its peers, its stats port and its log, a node serves no client and cannot report
//! why.
//! Owns: how many are reserved, and how many of the others are in use.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The descriptors that a node needs regardless of its clients.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReservedDescriptors {
    pub workers: usize,
    /// Shared connections to the datastore, for each worker. There are as many again for clients that speak RESP3.
    pub datastore_connections: usize,
    pub peers: usize,
    /// The maximum number of links to all peers that one worker may have. One to each peer is permanent, the others
    /// depend on traffic.
    pub links: usize,
    /// Connections to the stats port.
    pub visitors: usize,
    /// True if programs and maps may be loaded into the kernel.
    pub has_kernel: bool,
}

/// Standard streams, log, signals, timers, and files that a resolver opens.
const PROCESS: usize = 32;
/// Programs, maps and attachments, and the connections of the self-test.
const KERNEL: usize = 64;
/// Event queue, waker, listeners, and the connections to the datastore for urgent requests, for scripts and for hot keys.
const EACH_WORKER: usize = 8;
/// A node that can serve fewer clients does not start.
const CLIENTS_MIN: usize = 8;

impl ReservedDescriptors {
    /// Returns the number of reserved descriptors.
    fn kept(&self) -> usize {
        let kernel = if self.has_kernel { KERNEL } else { 0 };
        let workers = self.workers * (EACH_WORKER + 2 * self.datastore_connections);
        PROCESS + kernel + workers + self.visitors + self.peers
    }

    /// Returns advice for the operator if this process may open `limit` descriptors. Returns an error if the node
    /// cannot start.
    pub fn advice(&self, limit: usize) -> Result<Option<String>, String> {
        let (kept, links) = (self.kept(), self.workers * self.links);
        let raise = "raise the limit on open files (LimitNOFILE= of systemd, ulimit -n)";
        if kept + CLIENTS_MIN > limit {
            let ReservedDescriptors { workers, peers, .. } = self;
            return Err(format!(
                "{workers} workers and {peers} peers need {kept} descriptors and clients some more, but this process may have \
                 {limit}: {raise}"
            ));
        }
        let is_tight = links > (limit - kept) / 2;
        Ok(is_tight.then(|| {
            format!(
                "links to {} peers may take {links} descriptors, and this process may have {limit} for them and all clients: {raise}",
                self.peers
            )
        }))
    }
}

/// The purpose of a descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DescriptorUse {
    Client,
    /// An accepted peer, an additional link to one, or a datastore connection for one client: clients leave some
    /// descriptors for these.
    Other,
}

/// The descriptors that are not reserved. One instance for each process.
#[derive(Debug)]
pub struct Descriptors {
    free_max: usize,
    taken: AtomicUsize,
}

/// A descriptor in use. It is released when this value is dropped.
#[derive(Debug)]
pub struct Lease(Arc<Descriptors>);

impl Drop for Lease {
    fn drop(&mut self) {
        self.0.taken.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Descriptors {
    pub fn new(limit: usize, needs: &ReservedDescriptors) -> Arc<Descriptors> {
        Arc::new(Descriptors { free_max: limit.saturating_sub(needs.kept()), taken: AtomicUsize::new(0) })
    }

    pub fn clients_max(&self) -> usize {
        self.free_max - self.free_max / 8
    }

    /// Returns `None` if no descriptor is left for this purpose.
    pub fn take(self: &Arc<Self>, purpose: DescriptorUse) -> Option<Lease> {
        let max = match purpose {
            DescriptorUse::Client => self.clients_max(),
            DescriptorUse::Other => self.free_max,
        };
        let more = |taken| (taken < max).then_some(taken + 1);
        self.taken.try_update(Ordering::Relaxed, Ordering::Relaxed, more).ok().map(|_| Lease(self.clone()))
    }

    /// Returns true if none is left for any purpose.
    pub(crate) fn are_gone(&self) -> bool {
        self.taken.load(Ordering::Relaxed) >= self.free_max
    }

    /// Returns true if few descriptors are left, so that unused connections should be closed.
    pub fn are_few(&self) -> bool {
        self.taken.load(Ordering::Relaxed) >= self.free_max / 4 * 3
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALONE: ReservedDescriptors = ReservedDescriptors {
        workers: 2,
        datastore_connections: 1,
        peers: 0,
        links: 0,
        visitors: 32,
        has_kernel: false,
    };

    #[test]
    fn clients_cannot_take_all_descriptors() {
        let descriptors = Descriptors::new(ALONE.kept() + 80, &ALONE);
        let take = |purpose| std::iter::from_fn(|| descriptors.take(purpose)).collect::<Vec<Lease>>();
        let clients = take(DescriptorUse::Client);
        assert_eq!((clients.len(), descriptors.clients_max(), descriptors.are_few()), (70, 70, true));
        let others = take(DescriptorUse::Other);
        assert_eq!(others.len(), 10);
        drop(clients);
        assert!(!descriptors.are_few());
        assert_eq!(take(DescriptorUse::Client).len(), 60);
        drop(others);
        assert_eq!(take(DescriptorUse::Client).len(), 70);
    }

    #[test]
    fn an_operator_learns_what_a_topology_needs() {
        let large = ReservedDescriptors { workers: 15, peers: 1000, links: 1000, ..ALONE };
        assert_eq!(ALONE.advice(1024), Ok(None));
        assert_eq!(large.advice(1 << 20), Ok(None));
        let tight = large.advice(4096).expect("it starts").expect("with advice");
        assert!(
            tight.starts_with("links to 1000 peers may take 15000 descriptors, and this process may have 4096"),
            "{tight}"
        );
        let refused = large.advice(1024).expect_err("it cannot start");
        assert!(refused.starts_with("15 workers and 1000 peers need 1"), "{refused}");
        assert!(ALONE.advice(20).is_err());
    }

    #[test]
    fn no_limit_equals_an_unreachable_limit() {
        let descriptors = Descriptors::new(usize::MAX, &ALONE);
        assert!(descriptors.take(DescriptorUse::Client).is_some() && !descriptors.are_few());
        assert_eq!(ALONE.advice(usize::MAX), Ok(None));
    }
}
