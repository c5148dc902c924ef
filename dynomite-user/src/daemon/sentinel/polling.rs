//! Pulls the tables of some other nodes of the datacenter, with one thread for each.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dynomite_base::lock;
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_replication::{Conversation, Environment as _};
use dynomite_ring::{Node, PeerId, Topology};
use dynomite_state::SentinelsCall;
use dynomite_state::sentinels::Record;

use crate::daemon::cluster::Cluster;
use crate::daemon::conversation::with_node;

const POLL_PERIOD: Duration = Duration::from_millis(250);
/// A node that has never sent a table is asked less often. It may be a C node, or have no sentinel port.
const IDLE_PERIOD: Duration = Duration::from_secs(1);
/// A starting node waits so long for the first replies.
const START_TIMEOUT: Duration = Duration::from_secs(1);
const NEIGHBORS: usize = 5;

/// A thread runs as long as its flag is in the map. The flag says that its first request has ended.
pub struct Pollers(HashMap<(String, u16), Arc<AtomicBool>>);

/// Returns the next nodes in the order of addresses, and those whose distance is a power of two. So news reaches `n` nodes
/// within `log n` rounds.
fn sources(topology: &Topology) -> Vec<&Node> {
    let own = topology.own();
    let others = topology.nodes().filter(|(peer, _)| *peer != PeerId::SELF && topology.is_near(*peer));
    let mut others: Vec<&Node> = others.map(|(_, node)| node).collect();
    others.sort_by_key(|&node| ((&node.host, node.port) < (&own.host, own.port), &node.host, node.port));
    let is_source = |distance: usize| distance <= NEIGHBORS || distance.is_power_of_two();
    others.into_iter().zip(1..).filter(|(_, distance)| is_source(*distance)).map(|(node, _)| node).collect()
}

impl Pollers {
    /// Returns when the other nodes have been asked once. Until then this node would name itself to every client.
    pub async fn start(cluster: &Arc<Cluster>) -> Pollers {
        let (mut pollers, started) = (Pollers(HashMap::new()), Instant::now());
        loop {
            pollers.follow_ring(cluster);
            let has_asked = pollers.0.values().all(|has_asked| has_asked.load(Ordering::Relaxed));
            if has_asked && cluster.control.fence.knows_ring() || started.elapsed() > START_TIMEOUT {
                return pollers;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub fn follow_ring(&mut self, cluster: &Arc<Cluster>) {
        let mut before = std::mem::take(&mut self.0);
        for node in sources(&cluster.topology()) {
            let address = (node.host.clone(), node.port);
            // Without a thread the next call tries again.
            if let Some(flag) = before.remove(&address).or_else(|| spawn(cluster.clone(), address.clone()).ok()) {
                self.0.insert(address, flag);
            }
        }
    }
}

fn spawn(cluster: Arc<Cluster>, address: (String, u16)) -> io::Result<Arc<AtomicBool>> {
    let flag = Arc::new(AtomicBool::new(false));
    let weak_flag = Arc::downgrade(&flag);
    let mut poller = Poller { cluster, address, conversation: None, last: None };
    std::thread::Builder::new().name("sentinel".to_owned()).spawn(move || {
        while let Some(has_asked) = weak_flag.upgrade() {
            poller.poll();
            has_asked.store(true, Ordering::Relaxed);
            std::thread::sleep(if poller.last.is_some() { POLL_PERIOD } else { IDLE_PERIOD });
        }
    })?;
    Ok(flag)
}

struct Poller {
    cluster: Arc<Cluster>,
    address: (String, u16),
    conversation: Option<Conversation>,
    /// The other node's own record in its last reply.
    last: Option<Record>,
}

impl Poller {
    fn poll(&mut self) {
        // After a lost connection, a new one shows at once whether the process has ended.
        if self.conversation.is_some() && self.pull().is_ok() {
            return;
        }
        if let (Err(error), Some(last)) = (self.pull(), &self.last)
            && error.kind() == io::ErrorKind::ConnectionRefused
        {
            lock(&self.cluster.control.sentinels).on_ended(last);
        }
    }

    fn connect(&self) -> io::Result<Conversation> {
        let topology = self.cluster.topology();
        let node = topology.find(&self.address.0, self.address.1).and_then(|peer| topology.node(peer));
        with_node(&self.cluster.callee(node.ok_or(io::ErrorKind::NotFound)?.clone()), true)
    }

    fn pull(&mut self) -> io::Result<()> {
        let mut conversation = self.conversation.take().map_or_else(|| self.connect(), Ok)?;
        let (clock, table) = (self.cluster.clock, &self.cluster.control.sentinels);
        let asked_at = clock.now();
        conversation.send(&[if conversation.is_c() { "PING" } else { SentinelsCall::NAME }])?;
        let reply = conversation.receive_frame()?;
        if reply.starts_with(b"*") {
            let records = SentinelsCall::parse_reply(Arguments::of(&reply)).ok_or(io::ErrorKind::InvalidData)?;
            self.last = records.first().cloned().or(self.last.take());
            lock(table).merge(records, asked_at, clock.now());
        }
        self.conversation = Some(conversation);
        Ok(())
    }
}
