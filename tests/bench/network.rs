//! A cluster with the log whose sides reach each other through relays, which delay, count and drop the bytes.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use dynomite_tests::address::PEER_PORT;
use dynomite_tests::cluster::{self, Member, Placement, Shape};
use dynomite_tests::{Cluster, Datastore, Host, Node, until};
use tempfile::TempDir;

use crate::places::absolute;
use crate::{Args, node};

/// The links between the sides.
#[derive(Default)]
pub struct Network {
    one_way_micros: AtomicU64,
    is_cut: AtomicBool,
    bytes: AtomicU64,
}

impl Network {
    pub fn set_delay(&self, one_way: Duration) {
        self.one_way_micros.store(one_way.as_micros() as u64, Ordering::Relaxed);
    }

    /// While the network is cut, bytes are lost without an error.
    pub fn set_cut(&self, is_cut: bool) {
        self.is_cut.store(is_cut, Ordering::Relaxed);
    }

    /// Returns the bytes that have passed in both directions.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Passes the bytes of one direction on. A connection that has lost bytes is closed when the network works again.
    fn pass(self: Arc<Self>, mut from: TcpStream, mut to: TcpStream) {
        let (sender, chunks) = channel::<(Instant, Vec<u8>)>();
        thread::spawn(move || {
            let (mut buffer, mut has_lost) = (vec![0; 256 << 10], false);
            while let Ok(len @ 1..) = from.read(&mut buffer) {
                if self.is_cut.load(Ordering::Relaxed) {
                    has_lost = true;
                } else if has_lost {
                    break;
                } else {
                    self.bytes.fetch_add(len as u64, Ordering::Relaxed);
                    let one_way = Duration::from_micros(self.one_way_micros.load(Ordering::Relaxed));
                    let _ = sender.send((Instant::now() + one_way, buffer[..len].to_vec()));
                }
            }
        });
        thread::spawn(move || {
            let _ = to.set_nodelay(true);
            let _ = chunks.into_iter().try_for_each(|(due, chunk)| {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                to.write_all(&chunk)
            });
            let _ = to.shutdown(Shutdown::Both);
        });
    }

    /// Returns the place at which the other sides reach this node.
    pub fn relay(self: Arc<Self>, place: &Placement) -> Result<Placement> {
        Ok(Placement { host: self.relay_to(place.host.port(PEER_PORT))?, ..place.clone() })
    }

    /// Returns a host that passes the connections at the same port on to this address.
    pub fn relay_to(self: Arc<Self>, target: SocketAddr) -> Result<Host> {
        let host = Host::fresh();
        let listener = TcpListener::bind((host.0, target.port()))?;
        let pass = move |caller: TcpStream| -> std::io::Result<()> {
            let callee = TcpStream::connect(target)?;
            self.clone().pass(caller.try_clone()?, callee.try_clone()?);
            self.clone().pass(callee, caller);
            Ok(())
        };
        thread::spawn(move || listener.incoming().flatten().for_each(|caller| _ = pass(caller)));
        Ok(host)
    }
}

pub struct Sides {
    pub cluster: Cluster,
    pub network: Arc<Network>,
    _directory: TempDir,
}

impl Sides {
    /// Starts the nodes with their logs on disk. Two nodes reach each other directly if `side` is the same for both.
    pub fn start(args: &Args, shape: Shape, one_way: Duration, side: fn(&Placement) -> usize) -> Result<Sides> {
        let (directory, network) = (tempfile::tempdir()?, Arc::new(Network::default()));
        network.set_delay(one_way);
        let shape = shape.line(&format!("state_directory: {}", directory.path().display()));
        let places = cluster::places(&shape);
        let relays = places.iter().map(|place| network.clone().relay(place)).collect::<Result<Vec<_>>>()?;
        let member = |place: &Placement| {
            let datastore = Datastore::redis().context("redis-server is needed")?;
            let seed =
                |(near, far): (&Placement, &Placement)| if side(near) == side(place) { near } else { far }.clone();
            let seeds: Vec<Placement> = places.iter().zip(&relays).map(seed).collect();
            let mut settings = cluster::settings(&shape, place, &seeds, Some(&datastore));
            if let Some(program) = &args.dynomite {
                settings.program = absolute(program);
            }
            let node = Node::start_unchecked(node::configured(args, settings));
            Ok(Member { place: place.clone(), node, datastore: Some(datastore) })
        };
        let members = places.iter().map(member).collect::<Result<_>>()?;
        let sides = Sides { cluster: Cluster { shape, members }, network, _directory: directory };
        sides.cluster.until_connected();
        let is_ready = |node: &Node| figures(node, ["ready", "has_leader"]) == [1, 1];
        until("every node is ready and has a leader", || sides.nodes().all(is_ready));
        Ok(sides)
    }

    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.cluster.members.iter().map(|member| &member.node)
    }

    pub fn datastores(&self) -> impl Iterator<Item = &Datastore> {
        self.cluster.members.iter().filter_map(|member| member.datastore.as_ref())
    }

    /// Returns the greatest value of a metric of the log at any node, for any peer.
    pub fn greatest(&self, name: &str) -> u64 {
        let of_node = |node: &Node| {
            let metrics = node.get("/metrics");
            let lines = metrics
                .lines()
                .filter(|line| line.strip_prefix("dynomite_log_").is_some_and(|rest| rest.starts_with(name)));
            lines.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).max()
        };
        self.nodes().filter_map(of_node).max().unwrap_or(0)
    }

    /// Returns the sums over all nodes of numbers in the log's section.
    pub fn sums<const N: usize>(&self, names: [&str; N]) -> [u64; N] {
        self.nodes()
            .map(|node| figures(node, names))
            .fold([0; N], |sum, one| std::array::from_fn(|at| sum[at] + one[at]))
    }
}

/// Returns numbers of the log's section in `/info`, or 0 while the node has no log.
pub fn figures<const N: usize>(node: &Node, names: [&str; N]) -> [u64; N] {
    let info: serde_json::Value = serde_json::from_str(&node.get("/info")).unwrap_or_default();
    names.map(|name| info["log"][name].as_u64().unwrap_or(0))
}

/// Returns a shape whose clients read and write at `dc_quorum`.
pub fn at_quorum(shape: Shape) -> Shape {
    shape.line("read_consistency: dc_quorum").line("write_consistency: dc_quorum")
}
