//! The threads of a node that takes part in a transfer. One collects the keys that change; one ends the transfer if the driver does not.

use std::borrow::Cow;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dynomite_protocol::resp::arguments::Arguments;
use dynomite_ring::{Node, PeerId, RingChange};
use dynomite_state::{Change, TransferCall, TransferStatus};

use crate::conversation::Conversation;
use crate::environment::ClusterEnvironment;
use crate::member_calls::{CalledMember, call_members};
use crate::range_transfer::{DriverStatus, may_open};

const POLL_PERIOD: Duration = Duration::from_millis(2);
const WATCH_PERIOD: Duration = Duration::from_millis(500);
/// A transfer without a fence ends if its driver is unreachable for so long.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(5);
/// Changed keys that wait for the driver. With more it begins again.
const CHANGED_MAX: usize = 1 << 20;
/// The begin of a report of Redis. The keys follow, or null after FLUSHALL.
const REPORT: &[u8] = b"*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n";

/// Starts the threads whenever a transfer begins.
pub fn listen(cluster: &Arc<dyn ClusterEnvironment>) {
    let (weak, last) = (Arc::downgrade(cluster), AtomicU64::new(0));
    cluster.shared().changes.listen(move |change| {
        let Some(cluster) = weak.upgrade().filter(|_| *change == Change::Fence) else { return };
        let fence = cluster.shared().fence.state();
        let Some(transfer) = fence.transfer.as_ref().filter(|new| last.swap(new.id, Ordering::Relaxed) != new.id)
        else {
            return;
        };
        let (id, change, watching, tracking) = (transfer.id, transfer.change.clone(), cluster.clone(), cluster.clone());
        let _ = cluster.spawn("transfer", Box::new(move || while watch(&*watching, id).is_ok() {}));
        if change.sources_and_targets().0.contains(&PeerId::SELF) {
            // Without the thread the driver gets no reports, and gives up.
            let _ = cluster.spawn(
                "transfer",
                Box::new(move || {
                    if let Err(error) = track(&*tracking, id, &change)
                        && let Ok(transfer) = tracking.shared().fence.state().transfer(id)
                    {
                        transfer.changed = Err(format!("the changes of its datastore are not known: {error}"));
                    }
                }),
            );
        }
    });
}

fn track(cluster: &dyn ClusterEnvironment, id: u64, change: &RingChange) -> io::Result<()> {
    let mut datastore = cluster.untracked_datastore()?;
    let client = datastore.ask(&["CLIENT", "ID"])?;
    datastore.ask(&["CLIENT", "TRACKING", "ON", "REDIRECT", &client, "BCAST"])?;
    datastore.ask(&["SUBSCRIBE", "__redis__:invalidate"])?;
    let moves = |key: &&[u8]| change.owners(cluster.token(key)).is_some_and(|(old, _)| old == PeerId::SELF);
    loop {
        let mut keys = Vec::new();
        datastore.send(&["PING"])?;
        while let Some(report) = datastore.receive_frame()?.strip_prefix(REPORT) {
            if report.get(1) == Some(&b'-') {
                return Err(io::Error::other("it was flushed"));
            }
            keys.extend(Arguments::of(report).filter(moves).map(<[u8]>::to_vec));
        }
        let mut fence = cluster.shared().fence.state();
        // After the switch nothing is copied.
        let ring = fence.ring;
        let Some(transfer) = fence.transfer(id).ok().filter(|transfer| transfer.before == ring) else { return Ok(()) };
        match &mut transfer.changed {
            Ok(changed) if changed.len() < CHANGED_MAX => changed.extend(keys),
            _ => return Err(io::Error::other("there are too many")),
        }
        transfer.polls += 1;
        drop(fence);
        cluster.sleep(POLL_PERIOD);
    }
}

/// Returns when the driver is seen at work, and fails when the transfer is over.
fn watch(cluster: &dyn ClusterEnvironment, id: u64) -> Result<(), String> {
    let (shared, started, mut is_reported) = (cluster.shared(), cluster.now(), false);
    let (driver, driver_id, before) = shared
        .fence
        .state()
        .transfer(id)
        .map(|transfer| (transfer.driver.clone(), transfer.driver_id, transfer.before))?;
    let driver = Node { secured: cluster.member_settings().secures_own_rack, ..driver };
    let ask_driver = || match status(cluster, id, (driver_id != Some(PeerId::SELF)).then_some(&driver)) {
        Some(status) if status.is_driver => DriverStatus::Drives,
        Some(status) => DriverStatus::Ended(status.ring),
        None if shared.fence.state().transfer(id).is_ok_and(|transfer| transfer.is_abandoned) => DriverStatus::Removed,
        None => DriverStatus::Unreachable,
    };
    loop {
        cluster.sleep(WATCH_PERIOD);
        let is_fenced = shared.fence.state().transfer(id)?.fenced_since.is_some();
        let is_over = match ask_driver() {
            DriverStatus::Drives => return Ok(()),
            // The driver is asked last: if it starts later, it learns the ring on which the others have agreed.
            _ if is_fenced => may_open(before, &rings(cluster, id, &driver), ask_driver()),
            DriverStatus::Unreachable => cluster.elapsed(started) > DRIVER_TIMEOUT,
            DriverStatus::Ended(_) | DriverStatus::Removed => true,
        };
        if is_over {
            // A fence may have begun meanwhile.
            shared
                .fence
                .change(|fence| fence.transfer.take_if(|now| now.id == id && now.fenced_since.is_some() == is_fenced));
        } else if is_fenced && !std::mem::replace(&mut is_reported, true) {
            tracing::error!(
                "the transfer of keys for {}:{} was interrupted: they are not served until all nodes agree on their owner; start the node that is down, or `dynomite admin remove` it",
                driver.host,
                driver.port
            );
        }
    }
}

/// Returns the rings of this node and of all other members but the driver; 0: not known.
fn rings(cluster: &dyn ClusterEnvironment, id: u64, driver: &Node) -> Vec<u64> {
    let topology = cluster.topology();
    let others = topology.nodes().skip(1).filter(|(_, node)| (&node.host, node.port) != (&driver.host, driver.port));
    let nodes = others.map(|(_, node)| Some(node)).chain([None]);
    nodes.map(|node| status(cluster, id, node).map_or(0, |status| status.ring)).collect()
}

/// `node`: `None` for this one.
fn status(cluster: &dyn ClusterEnvironment, id: u64, node: Option<&Node>) -> Option<TransferStatus> {
    let reply = match node {
        None => ask_own(cluster, id, &TransferCall::Status).ok(),
        Some(node) => ask(&mut cluster.call(node, true).ok()?, id, &TransferCall::Status).ok(),
    };
    Some(TransferStatus::parse(&reply?))
}

/// Tells all members that the driver will not come back, if it is the node that an operator means. Returns true if it is.
pub fn abandon(cluster: &Arc<dyn ClusterEnvironment>, is_meant: impl Fn(&Node) -> bool) -> bool {
    let id = cluster.shared().fence.state().transfer.as_ref().filter(|one| is_meant(&one.driver)).map(|one| one.id);
    id.is_some_and(|id| {
        let own = cluster.clone();
        let run = move || {
            _ = call_members(&*own).and_then(|mut members| tell(&*own, &mut members, id, &TransferCall::Abandon));
        };
        cluster.spawn("transfer", Box::new(run)).is_ok()
    })
}

/// Sends a request to all members and to this node, also if some of them fail.
pub(super) fn tell(
    cluster: &dyn ClusterEnvironment,
    members: &mut [CalledMember],
    id: u64,
    call: &TransferCall,
) -> Result<Vec<Vec<Vec<u8>>>, String> {
    let sent: Vec<_> = members.iter_mut().map(|member| send(&mut member.node, id, call)).collect();
    let mut replies = vec![ask_own(cluster, id, call)];
    for (CalledMember { name, node, .. }, sent) in members.iter_mut().zip(sent) {
        replies.push(sent.and_then(|()| node.receive_list()).map_err(|error| format!("{name}: {error}")));
    }
    replies.into_iter().collect()
}

pub(super) fn ask(node: &mut Conversation, id: u64, call: &TransferCall) -> io::Result<Vec<Vec<u8>>> {
    send(node, id, call)?;
    node.receive_list()
}

fn send(node: &mut Conversation, id: u64, call: &TransferCall) -> io::Result<()> {
    node.send(&call.encode(id))
}

pub(super) fn ask_own(cluster: &dyn ClusterEnvironment, id: u64, call: &TransferCall) -> Result<Vec<Vec<u8>>, String> {
    let topology = cluster.topology();
    let reaches = |peer| topology.node(peer).is_some_and(|node| cluster.peer(node).is_up);
    let reply = cluster.shared().on_transfer_call(id, call, &topology, reaches, cluster.now());
    reply.map(|words| words.into_iter().map(Cow::into_owned).collect()).map_err(|why| format!("this node: {why}"))
}
