//! The allocations and the datastore commands of a quorum request at a follower, over all three nodes.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use dynomite_tests::address::STATS_PORT;
use dynomite_tests::resp::words;
use dynomite_tests::{Client, Datastore, Kind, Shape, TIMEOUT, cluster, node, until};
use nix::sched::{CpuSet, sched_getcpu, sched_setaffinity};
use nix::unistd::Pid;

use crate::{allocated, start};

/// The command, its clients, and its budgets of allocations and of datastore commands.
type Budget = (&'static str, usize, f64, f64);

const RELAXED: [Budget; 4] =
    [("GET", 1, 12.0, 2.0), ("SET", 1, 25.0, 8.0), ("GET", 50, 0.8, 1.1), ("SET", 50, 1.4, 0.3)];
/// With syncs, both followers get each decision at once, and a further message when the leader's disk has it.
/// These budgets are for instant syncs, because slow ones let `PERIODIC` take more off the counts.
const SYNCED: [Budget; 4] = [RELAXED[0], ("SET", 1, 42.0, 8.0), RELAXED[2], ("SET", 50, 1.5, 0.3)];
/// The marker's checks, the followers' batches and the reports cost so many allocations and commands a second.
const PERIODIC: f64 = 2000.0;
/// Other tasks and a busy machine only add to the counts, so the cheapest of so many parts counts.
const PARTS: usize = 30;
const ROUNDS: usize = 100;

fn count(datastore: &mut Client, field: &str) -> usize {
    let info = datastore.ask("INFO stats").text();
    info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok()).expect("INFO has the field")
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).expect("connects");
    stream.set_nodelay(true).expect("nodelay");
    stream.set_read_timeout(Some(TIMEOUT)).expect("timeout");
    stream
}

/// Keeps this thread, and the threads and processes that it starts, on one core. The requests of one wake-up share a call, and on
/// several cores their number depends on where the scheduler puts the client.
fn use_one_core() {
    let mut cores = CpuSet::new();
    cores.set(sched_getcpu().expect("the thread has a core")).expect("the set has room");
    sched_setaffinity(Pid::from_raw(0), &cores).expect("the thread may stay on its core");
}

pub fn check() {
    use_one_core();
    let Some(datastores) = (0..6).map(|_| Datastore::redis()).collect::<Option<Vec<_>>>() else { return };
    check_cluster(&datastores[..3], "durability: relaxed", RELAXED);
    check_cluster(&datastores[3..], "durability: sync", SYNCED);
}

fn check_cluster(datastores: &[Datastore], durability: &str, budgets: [Budget; 4]) {
    let lines = ["replication: log", "workers: 1", "read_consistency: dc_quorum", "write_consistency: dc_quorum"];
    let shape = lines.into_iter().fold(Shape::redis(1, 3, 1), Shape::line).line(durability);
    let places = cluster::places(&shape);
    let settings = [0, 1, 2].map(|at| cluster::settings(&shape, &places[at], &places, Some(&datastores[at])));
    let follower = settings.each_ref().map(start)[2];
    until("the follower serves", || node::serves(follower, Kind::Redis));
    until("each log is ready", || settings.iter().all(|one| node::has_ready_log(one.host.port(STATS_PORT))));
    let mut direct: Vec<Client> = datastores.iter().map(Datastore::client).collect();
    let value = "v".repeat(100);
    let mut client = Client::connect(follower);
    until("the first node leads", || {
        let before = count(&mut direct[0], "keyspace_hits");
        client.ask(&format!("SET key {value}"));
        client.ask(&format!("MGET{}", " key".repeat(100)));
        count(&mut direct[0], "keyspace_hits") >= before + 100
    });
    // For about a second after its start a follower assumes that clients read it, and applies writes five times as often.
    until("the followers collect writes", || {
        let mut executed = || direct[1..].iter_mut().map(|one| count(one, "total_commands_processed")).sum::<usize>();
        let mut write = |times: usize| {
            for _ in 0..times {
                client.ask(&format!("SET key {value}"));
            }
        };
        // A follower applies the first writes after a pause one by one.
        write(ROUNDS);
        let (start, before) = (Instant::now(), executed());
        write(10 * ROUNDS);
        ((executed() - before) as f64) < PERIODIC * start.elapsed().as_secs_f64()
    });

    let mut measured = budgets;
    for (command, clients, allocations, commands) in &mut measured {
        let (request, expected) = match *command {
            "GET" => (words("GET key"), format!("$100\r\n{value}\r\n")),
            _ => (words(&format!("SET key {value}")), "+OK\r\n".to_owned()),
        };
        let mut streams: Vec<TcpStream> = (0..*clients).map(|_| connect(follower)).collect();
        let mut reply = vec![0; expected.len()];
        let mut executed = || direct.iter_mut().map(|one| count(one, "total_commands_processed")).sum::<usize>();
        (*allocations, *commands) = (f64::MAX, f64::MAX);
        for _ in 0..PARTS {
            let start = Instant::now();
            let before = (executed(), allocated());
            for _ in 0..ROUNDS {
                for stream in &mut streams {
                    stream.write_all(&request).expect("written");
                }
                for stream in &mut streams {
                    stream.read_exact(&mut reply).expect("answered");
                    assert_eq!(reply, expected.as_bytes());
                }
            }
            let requests = (ROUNDS * *clients) as f64;
            let periodic = PERIODIC * start.elapsed().as_secs_f64();
            *allocations = allocations.min(((allocated() - before.1) as f64 - periodic) / requests);
            *commands = commands.min(((executed() - before.0) as f64 - periodic) / requests);
        }
    }
    println!("{measured:.1?}");
    assert!(measured.iter().zip(budgets).all(|(one, budget)| one.2 <= budget.2 && one.3 <= budget.3), "{measured:.1?}");
}
