//! `bench overload`: more load than three racks at `dc_quorum` can take, at a follower and at a lone Redis.
//! Each load gets new servers, so that its peak of memory is its own. A light client runs beside it.

mod loads;

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use dynomite_tests::need::target;
use dynomite_tests::process::Process;
use dynomite_tests::resp::{request, words};
use dynomite_tests::{Client, Datastore, Node};
use serde_json::json;

use crate::cluster::quorum::{FOLLOWER, start_from_init};
use crate::{Args, machine, report};
use loads::{Tally, light, pipe, repeat, together};

/// The memory limit of the chart's pods.
const LINES: [&str; 2] = ["memory_bytes_max: 1gb", "workers: 1"];
const SLOW_READ: &str = "local function now() local time = redis.call('TIME') return time[1] * 1e6 + time[2] end \
                         local start = now() while now() < start + 8000 do end return redis.call('STRLEN', KEYS[1])";

enum Load {
    /// Each client sends the requests so many times.
    Pipeline { clients: usize, requests: Vec<Vec<u8>>, times: usize },
    /// Each client waits for a reply, and repeats the request.
    Crowd { clients: usize, request: Vec<u8> },
    /// The request is due at twice the peak rate, however late the replies are.
    TwiceThePeak(Vec<u8>),
}

fn set(bytes: usize) -> Vec<u8> {
    request(["SET", "large", &"v".repeat(bytes)])
}

fn all_loads(scale: f64) -> Vec<(String, Load)> {
    let scaled = |count: u32| (f64::from(count) * scale).ceil() as usize;
    let pipeline = |count, name: &str, requests| {
        (format!("{} pipelined {name}", scaled(count)), Load::Pipeline { clients: 1, requests, times: scaled(count) })
    };
    let lines = |text: &str| text.split(';').map(words).collect::<Vec<_>>();
    let crowd = Load::Crowd { clients: scaled(250), request: request(["EVAL_RO", SLOW_READ, "1", "large"]) };
    vec![
        pipeline(15_000, "SETs of 100 KB", vec![set(100_000)]),
        pipeline(600, "GETs of 1 MiB", lines("GET large")),
        (
            format!("{} × one SET of 64 MB", scaled(1)),
            Load::Pipeline { clients: scaled(1), requests: vec![set(64_000_000)], times: 1 },
        ),
        (format!("{} clients repeat a read of 8 ms", scaled(250)), crowd),
        pipeline(3000, "transactions", lines("MULTI;INCR hits;EXPIRE hits 600;EXEC")),
        pipeline(3000, "SETs and PUBLISHes", lines("SET key value;PUBLISH news message")),
        pipeline(3000, "scripts", lines("EVAL return(redis.call('INCR',KEYS[1])) 1 hits")),
        ("SETs of 100 KB at twice the peak".to_owned(), Load::TwiceThePeak(set(100_000))),
    ]
}

/// Returns the good replies a second with the best number of clients that does not overload the server.
fn peak_rate(at: SocketAddr, request: &[u8], time: Duration) -> f64 {
    let rate = |clients| {
        let start = Instant::now();
        together(clients, || repeat(at, request, time / 2)).good as f64 / start.elapsed().as_secs_f64()
    };
    rate(4).max(rate(16)).max(1.0)
}

/// Returns the cells of a row from the errors to the light client.
fn measure(load: &Load, at: SocketAddr, time: Duration) -> Vec<String> {
    const PACED_CLIENTS: u32 = 16;
    Client::connect(at).call(["SET", "large", &"v".repeat(1 << 20)]);
    let peak = match load {
        Load::Pipeline { .. } => None,
        Load::Crowd { request, .. } | Load::TwiceThePeak(request) => Some(peak_rate(at, request, time)),
    };
    let play = || -> (Tally, f64) {
        let start = Instant::now();
        let tally = match load {
            Load::Pipeline { clients, requests, times } => {
                together(*clients, || pipe(at, requests, *times, Duration::ZERO))
            }
            Load::Crowd { clients, request } => together(*clients, || repeat(at, request, time)),
            Load::TwiceThePeak(request) => {
                let period = Duration::from_secs_f64(0.5 / peak.unwrap_or(1.0)) * PACED_CLIENTS;
                let times = time.div_duration_f64(period).ceil() as usize;
                together(PACED_CLIENTS as usize, || pipe(at, std::slice::from_ref(request), times, period))
            }
        };
        (tally, start.elapsed().as_secs_f64())
    };
    let ((of_light, longest), (tally, seconds)) = thread::scope(|scope| {
        let heavy = scope.spawn(play);
        (light(at, || heavy.is_finished()), heavy.join().expect("a load does not panic"))
    });
    for error in tally.first_error.iter().chain(&of_light.first_error) {
        eprintln!("first error: {error}");
    }
    let rate = tally.good as f64 / seconds;
    vec![
        tally.errors.to_string(),
        format!("{seconds:.2} s"),
        format!("{rate:.0}/s"),
        peak.map_or_default(|peak| format!("{:.0} %", 100.0 * rate / peak)),
        format!("{}, {} ms", of_light.errors, longest.as_millis()),
    ]
}

/// Returns the cells for the peak and the present memory of the largest process.
fn memory(processes: &[&Process]) -> [String; 2] {
    [Process::peak_rss, Process::rss]
        .map(|bytes| format!("{} MB", processes.iter().copied().map(bytes).max().unwrap_or(0) / 1_000_000))
}

pub fn run(args: &Args) -> Result<()> {
    machine::raise_open_files()?;
    let (scale, seconds, idle_seconds) = if args.quick { (0.1, 1.0, 0) } else { (1.0, 6.0, 10) };
    let (scale, time) = (args.scale.unwrap_or(scale), Duration::from_secs_f64(args.seconds.unwrap_or(seconds)));
    let mut rows = Vec::new();
    for (name, load) in all_loads(scale).into_iter().filter(|(name, _)| args.wants(name)) {
        eprintln!("{name}");
        let redis = Datastore::redis().context("redis-server is needed")?;
        let of_redis = measure(&load, redis.address(), time);
        let directory = tempfile::tempdir()?;
        let (nodes, _datastores) = start_from_init(args, directory.path(), &LINES)?;
        let elections = || nodes.iter().filter_map(|node| node.try_stat("terms_won")).sum::<u64>();
        let before = elections();
        let of_nodes = measure(&load, nodes[FOLLOWER].address(), time);
        thread::sleep(Duration::from_secs(idle_seconds));
        let processes: Vec<_> = nodes.iter().map(Node::process).collect();
        rows.push([&[name, "Redis".into()], &of_redis[..], &memory(&[redis.process()]), &[String::new()]].concat());
        rows.push(
            [
                &[String::new(), "three racks".into()],
                &of_nodes[..],
                &memory(&processes),
                &[(elections() - before).to_string()],
            ]
            .concat(),
        );
    }
    let mut table = format!(
        "| load | server | errors | time | good replies | of the peak | light client: errors, longest wait | \
         peak memory | {idle_seconds} s later | elections |\n{}|\n",
        "|---".repeat(10)
    );
    for row in &rows {
        writeln!(table, "| {} |", row.join(" | "))?;
    }
    writeln!(table, "\nThe memory of three racks is that of their largest node. {}", machine::describe())?;
    report::write(
        &format!("Overload at scale {scale}"),
        &table,
        &json!(rows),
        &target().join("bench"),
        args.save.as_deref(),
    )
}
