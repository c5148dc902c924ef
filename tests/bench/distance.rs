//! `bench distance`: two datacenters of three racks of two nodes, with a round trip of 150 ms between them. Clients in both write at
//! a fixed rate. Measures how far the other datacenter is behind.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use dynomite_tests::address::PEER_PORT;
use dynomite_tests::cluster::{self, Member, Placement, Shape};
use dynomite_tests::resp::request;
use dynomite_tests::{Client, Cluster, Datastore, Host, Node, Random, SetOnDrop, Value, until};
use serde_json::json;

use crate::places::absolute;
use crate::{Args, machine, node, report};

const ONE_WAY: Duration = Duration::from_millis(75);
const WRITES_PER_SECOND: u32 = 52_000;
const PIPELINE: u32 = 250;
const KEYS: usize = 20_000;
/// The members that have a writing client: two in each datacenter.
const WRITERS: [usize; 4] = [0, 3, 6, 9];

/// Passes the bytes of one direction on, each after `ONE_WAY`.
fn delay(mut from: TcpStream, mut to: TcpStream) {
    let (sender, chunks) = channel::<(Instant, Vec<u8>)>();
    thread::spawn(move || {
        let mut buffer = vec![0; 256 << 10];
        while let Ok(len @ 1..) = from.read(&mut buffer) {
            let _ = sender.send((Instant::now() + ONE_WAY, buffer[..len].to_vec()));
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

/// Returns the place at which the other datacenter reaches this node.
fn relay(place: &Placement) -> Result<Placement> {
    let (host, target) = (Host::fresh(), SocketAddr::from((place.host.0, PEER_PORT)));
    let listener = TcpListener::bind((host.0, PEER_PORT))?;
    let pass = move |caller: TcpStream| -> std::io::Result<()> {
        let callee = TcpStream::connect(target)?;
        delay(caller.try_clone()?, callee.try_clone()?);
        delay(callee, caller);
        Ok(())
    };
    thread::spawn(move || listener.incoming().flatten().for_each(|caller| _ = pass(caller)));
    Ok(Placement { host, ..place.clone() })
}

fn start(args: &Args, shape: Shape) -> Result<Cluster> {
    let places = cluster::places(&shape);
    let relays = places.iter().map(relay).collect::<Result<Vec<_>>>()?;
    let member = |place: &Placement| {
        let datastore = Datastore::redis().context("redis-server is needed")?;
        let seed = |(near, far): (&Placement, &Placement)| {
            if near.datacenter == place.datacenter { near } else { far }.clone()
        };
        let seeds: Vec<Placement> = places.iter().zip(&relays).map(seed).collect();
        let mut settings = cluster::settings(&shape, place, &seeds, Some(&datastore));
        if let Some(program) = &args.dynomite {
            (settings.program, settings.has_default_replication) = (absolute(program), true);
        }
        let node = Node::start_unchecked(node::configured(args, settings));
        Ok(Member { place: place.clone(), node, datastore: Some(datastore) })
    };
    let members = places.iter().map(member).collect::<Result<_>>()?;
    let cluster = Cluster { shape, members };
    cluster.until_connected();
    cluster.until_led();
    Ok(cluster)
}

/// Returns the number of acknowledged writes.
fn write(mut client: Client, seed: u64, is_over: &AtomicBool) -> u64 {
    let (mut random, mut count, mut next) = (Random::from_seed(seed), 0, Instant::now());
    let set = |number| {
        request(["SET".to_owned(), format!("k{seed}:{}", random.below(KEYS / WRITERS.len())), format!("{number:0100}")])
    };
    let requests: Vec<Vec<u8>> = (0..64 * PIPELINE).map(set).collect();
    let batches: Vec<Vec<u8>> = requests.chunks(PIPELINE as usize).map(<[_]>::concat).collect();
    for batch in batches.iter().cycle().take_while(|_| !is_over.load(Ordering::Relaxed)) {
        thread::sleep(next.saturating_duration_since(Instant::now()));
        next += Duration::from_secs(1) * PIPELINE * WRITERS.len() as u32 / WRITES_PER_SECOND;
        client.send(batch);
        (0..PIPELINE).for_each(|_| assert_eq!(client.reply(), Value::ok()));
        count += u64::from(PIPELINE);
    }
    count
}

/// Returns the greatest value of a metric of the log at any node, for any peer.
fn greatest(cluster: &Cluster, name: &str) -> u64 {
    let of_node = |member: &Member| {
        let metrics = member.node.get("/metrics");
        let lines = metrics
            .lines()
            .filter(|line| line.strip_prefix("dynomite_log_").is_some_and(|rest| rest.starts_with(name)));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).max()
    };
    cluster.members.iter().filter_map(of_node).max().unwrap_or(0)
}

/// Returns the keys of a datastore, and their values.
fn content(datastore: &mut Client) -> (Vec<String>, Value) {
    let mut keys: Vec<String> = datastore.ask("KEYS *").elements().iter().map(Value::text).collect();
    keys.sort_unstable();
    let values = datastore.call(["MGET"].into_iter().chain(keys.iter().map(String::as_str)));
    (keys, values)
}

pub fn run(args: &Args) -> Result<()> {
    machine::raise_open_files()?;
    let length = Duration::from_secs_f64(args.seconds.unwrap_or(if args.quick { 5.0 } else { 30.0 }));
    let directory = tempfile::tempdir()?;
    let cluster = start(args, Shape::log(2, 3, 2).line(&format!("hints_directory: {}", directory.path().display())))?;
    let (is_over, mut delays, mut lag, started) = (&AtomicBool::new(false), Vec::new(), (0, 0), Instant::now());
    let writes = thread::scope(|scope| {
        let end = SetOnDrop(is_over);
        let writers = WRITERS
            .map(|at| (cluster.client(at), at as u64))
            .map(|(client, seed)| scope.spawn(move || write(client, seed, is_over)));
        let (mut near, mut far) = (cluster.client(1), cluster.client(11));
        while started.elapsed() < length {
            let (sent, value) = (Instant::now(), delays.len().to_string());
            near.call(["SET", "probe", &value]);
            while far.ask("GET probe").text() != value {
                thread::sleep(Duration::from_millis(2));
            }
            delays.push(sent.elapsed().as_millis());
            if delays.len() % 50 == 0 {
                lag = (greatest(&cluster, "lag_entries").max(lag.0), greatest(&cluster, "lag_seconds").max(lag.1));
            }
        }
        drop(end);
        writers.into_iter().map(|writer| writer.join().map_err(|_| anyhow!("a writer has failed"))).sum::<Result<u64>>()
    })?;
    let rate = writes as f64 / started.elapsed().as_secs_f64();
    until("every replica has applied the log", || greatest(&cluster, "lag_entries") == 0);
    ensure!(greatest(&cluster, "entries_overflowed") == 0, "a log has overflowed");
    let contents: Vec<_> = cluster.datastores().iter_mut().map(content).collect();
    ensure!(contents.chunks(2).all(|rack| *rack == contents[..2]), "the replicas differ");

    delays.sort_unstable();
    let (median, longest) = (delays[delays.len() / 2], delays[delays.len() - 1]);
    let text = format!(
        "12 nodes have replicated {rate:.0} SETs a second to 6 replicas each. A write was visible in the other datacenter after \
         {median} ms (median of {}), and after {longest} ms at most; the way takes {} ms. The nodes have reported a lag of at most \
         {} entries and {} s. All replicas are equal.\n",
        delays.len(),
        ONE_WAY.as_millis(),
        lag.0,
        lag.1,
    );
    let numbers =
        json!({ "per_second": rate, "median_millis": median, "longest_millis": longest, "lag_entries": lag.0 });
    let directory = dynomite_tests::need::target().join("bench");
    report::write("Two datacenters", &text, &numbers, &directory, args.save.as_deref())
}
