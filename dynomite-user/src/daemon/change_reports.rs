//! Reads the reports about changed keys for client-side caching, while a client needs them.
//!
//! One thread for each node of the rack reads a connection in broadcast mode. It leads to this node's datastore, or to the other node,
//! which passes on the reports of its own.

use std::collections::HashMap;
use std::io::{self, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use dynomite_base::HostPort;
use dynomite_protocol::peer::{Message, encode};
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::encode::Version;
use dynomite_protocol::resp::tracking;
use dynomite_protocol::{Key, Protocol};
use dynomite_replication::conversation::greet_node;
use dynomite_replication::healing::compare::is_compared;
use dynomite_replication::{Conversation, Environment as _};
use dynomite_ring::{Node, PeerId};
use dynomite_state::caching::{CacheNews, ReportScope, Reporter};
use dynomite_state::{Change, DatastoreFault};

use crate::daemon::cluster::Cluster;
use crate::daemon::conversation::with_server;

/// A silent connection gets a PING after this time, and is lost if it stays silent for as long again.
const PATIENCE: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The members of the rack are looked at so often.
const REVIEW_PERIOD: Duration = Duration::from_millis(100);
/// Reports go on for so many periods without a client, since clients that reconnect would otherwise wait for them.
const IDLE_PERIODS: u32 = 100;

struct Reader {
    is_stopped: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

pub fn follow(cluster: Arc<Cluster>) -> io::Result<()> {
    let (wake, woken) = mpsc::channel();
    cluster.control.changes.listen(move |change| {
        if *change == Change::CacheListeners {
            let _ = wake.send(());
        }
    });
    let run = move || {
        let (mut readers, mut idle) = (HashMap::new(), 0);
        loop {
            let scope = cluster.control.caching.scope();
            idle = if scope.is_some() { 0 } else { idle + 1 };
            if scope.is_some() || idle > IDLE_PERIODS {
                review(&cluster, scope, &mut readers);
            }
            let _ =
                woken.recv_timeout(if readers.is_empty() && scope.is_none() { Duration::MAX } else { REVIEW_PERIOD });
        }
    };
    std::thread::Builder::new().name("reports".to_owned()).spawn(run).map(drop)
}

/// Starts and stops readers, so that each node within the scope has one.
fn review(cluster: &Arc<Cluster>, scope: Option<ReportScope>, readers: &mut HashMap<Reporter, Reader>) {
    let topology = cluster.topology();
    let is_wanted = |peer: &PeerId| scope == Some(ReportScope::Rack) || scope.is_some() && *peer == PeerId::SELF;
    let other = |peer| topology.node(peer).filter(|_| peer != PeerId::SELF);
    let reporter = |node: Option<&Node>| node.map(|node| HostPort { host: node.host.clone(), port: node.port });
    let wanted: HashMap<_, _> =
        topology.own_rack().filter(is_wanted).map(other).map(|node| (reporter(node), node)).collect();
    readers.retain(|_, reader| !reader.thread.is_finished());
    for (reporter, reader) in &*readers {
        reader.is_stopped.fetch_or(!wanted.contains_key(reporter), Ordering::Relaxed);
    }
    for (reporter, node) in wanted {
        if readers.contains_key(&reporter) {
            continue;
        }
        let (cluster, node, is_stopped) = (cluster.clone(), node.cloned(), Arc::new(AtomicBool::new(false)));
        let (own_name, own_flag) = (reporter.clone(), is_stopped.clone());
        let run = move || keep_reading(&cluster, &own_name, node.as_ref(), &own_flag);
        // Without a thread the next review tries again.
        if let Ok(thread) = std::thread::Builder::new().name("reports".to_owned()).spawn(run) {
            readers.insert(reporter, Reader { is_stopped, thread });
        }
    }
}

fn keep_reading(cluster: &Cluster, reporter: &Reporter, node: Option<&Node>, is_stopped: &AtomicBool) {
    let tell = |are_complete| cluster.control.caching.tell(CacheNews::Reports(reporter.clone(), are_complete));
    let mut is_missed = false;
    while !is_stopped.load(Ordering::Relaxed) {
        let read =
            node.map_or_else(|| from_datastore(cluster), |node| from_node(cluster, node)).and_then(|mut reports| {
                tell(Some(true));
                is_missed = false;
                pass_on(cluster, reporter, &mut reports, is_stopped)
            });
        if let Err(error) = read {
            if !std::mem::replace(&mut is_missed, true) {
                let name = reporter.as_ref().map_or_else(|| "the datastore".to_owned(), HostPort::to_string);
                tracing::warn!("clients cannot cache the keys of {name}, because it does not report changes: {error}");
                tell(Some(false));
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }
    tell(None);
}

/// Other replicas serve the reads while this one lacks entries, and they may lack one that it has reported already.
fn check_current(cluster: &Cluster) -> io::Result<()> {
    match cluster.control.datastore.has(DatastoreFault::Log) {
        true => Err(io::Error::other(DatastoreFault::Log.text())),
        false => Ok(()),
    }
}

fn from_datastore(cluster: &Cluster) -> io::Result<Conversation> {
    check_current(cluster)?;
    let mut datastore = with_server(&cluster.config, &cluster.config.datastore.address, PATIENCE)?;
    let id = datastore.ask(&["CLIENT", "ID"])?;
    datastore.ask(&["CLIENT", "TRACKING", "ON", "BCAST", "REDIRECT", &id])?;
    datastore.ask(&[&b"SUBSCRIBE"[..], tracking::CHANNEL])?;
    Ok(datastore)
}

fn from_node(cluster: &Cluster, node: &Node) -> io::Result<Conversation> {
    let callee = cluster.callee(node.clone());
    let (mut stream, _) =
        callee.call(PATIENCE, |stream| greet_node(stream, Protocol::Resp, true, &callee.handshake))?;
    let mut delegation = Vec::new();
    encode::write(Message::Delegation, 0, true, b"*1\r\n$4\r\nPING\r\n", &mut delegation);
    stream.write_all(&delegation).and_then(|()| stream.flush())?;
    let mut node = Conversation::of_datastore(stream, Protocol::Resp);
    node.receive()?;
    node.ask(&["CLIENT", "TRACKING", "ON", "BCAST"])?;
    Ok(node)
}

fn pass_on(
    cluster: &Cluster,
    reporter: &Reporter,
    reports: &mut Conversation,
    is_stopped: &AtomicBool,
) -> io::Result<()> {
    let all_keys = tracking::invalidation(None, Version::Resp2);
    let (head, mut is_asked) = (all_keys.strip_suffix(b"$-1\r\n").unwrap_or_default(), false);
    while !is_stopped.load(Ordering::Relaxed) {
        if reporter.is_none() {
            check_current(cluster)?;
        }
        let Some(frame) = reports.receive_unasked()? else {
            if std::mem::replace(&mut is_asked, true) {
                return Err(io::ErrorKind::TimedOut.into());
            }
            reports.send(&["PING"])?;
            continue;
        };
        is_asked = false;
        let keys = match frame.strip_prefix(head) {
            Some([_, b'-', ..]) => None,
            Some(keys) => Some(Arguments::of(keys).filter(|key| is_compared(key)).map(Key::from).collect::<Arc<[_]>>()),
            None => continue,
        };
        if keys.as_ref().is_none_or(|keys| !keys.is_empty()) {
            cluster.control.caching.tell(CacheNews::Changed(reporter.clone(), keys));
        }
    }
    Ok(())
}
