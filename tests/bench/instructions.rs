//! Counts the user-space instructions of one node for each request, with callgrind. The count hardly depends on the machine or its load.
//! `events` counts what a request costs outside user space.

mod events;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use dynomite_tests::need::{find, target};
use dynomite_tests::resp::words;
use dynomite_tests::{Client, Cluster, Shape, until};

use crate::Args;

const CONNECTIONS: usize = 4;
const DEPTH: usize = 16;
const VALUE_BYTES: usize = 100;
const WARM_ROUNDS: usize = 50;
const ROUNDS: usize = 500;

type NewShape = fn(usize, usize, usize) -> Shape;

/// The name of a row, the replication, the racks, the nodes in each, the consistency level, and the command.
const CASES: [(&str, NewShape, usize, usize, &str, &str); 6] = [
    ("GET, one node", Shape::redis, 1, 1, "dc_one", "GET"),
    ("GET, forwarded", Shape::redis, 1, 2, "dc_one", "GET"),
    ("the log: SET, three racks", Shape::log, 3, 1, "dc_one", "SET"),
    ("the log: GET at `dc_quorum`", Shape::log, 3, 1, "dc_quorum", "GET"),
    ("plain replication: SET, three racks", Shape::plain, 3, 1, "dc_one", "SET"),
    ("plain replication: GET at `dc_quorum`", Shape::plain, 3, 1, "dc_quorum", "GET"),
];

pub fn run(args: &Args) -> Result<()> {
    ensure!(find("valgrind").is_some(), "this benchmark needs valgrind");
    let cases: Vec<_> = CASES.into_iter().filter(|(name, ..)| args.wants(name)).collect();
    println!(
        "{CONNECTIONS} connections, pipeline depth {DEPTH}, values of {VALUE_BYTES} bytes, one worker, slow log off\n"
    );
    println!("| request | instructions |\n|---|---|");
    for (name, shape, racks, nodes, level, command) in cases {
        let levels = ["read_consistency", "write_consistency"].map(|option| format!("{option}: {level}"));
        let fixed =
            ["workers: 1", "slow_request_time: 0", "large_request_bytes: 0", "compare_percent: 0", "timeout: 10000"];
        let lines = levels.into_iter().chain(fixed.map(String::from)).chain(args.conf.clone());
        let shape = lines.fold(shape(1, racks, nodes), |shape, line| shape.line(&line));
        println!("| {name} | {} |", count(args, shape, command)?);
    }
    events::run(args)
}

/// Restarts a node under a tool of valgrind, which writes to the file `$COUNTS`. The node is a follower afterwards.
fn restart_under(tool: &str, output: &Path, cluster: &mut Cluster, args: &Args) -> Result<()> {
    let (node, script) = (&mut cluster.members[0].node, output.with_extension("sh"));
    fs::write(&script, format!("#!/bin/sh\nexec valgrind {tool} \"$DAEMON\" \"$@\"\n"))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    let built = std::mem::replace(&mut node.settings.program, script);
    let daemon = std::path::absolute(args.dynomite.as_ref().unwrap_or(&built))?;
    let paths = [("COUNTS", output), ("DAEMON", &daemon)];
    node.settings.variables.extend(paths.map(|(name, path)| (name.to_owned(), path.display().to_string())));
    node.restart();
    cluster.until_connected();
    until("the node is ready", || cluster.members[0].node.get("/readyz").starts_with("OK"));
    cluster.members[0].node.post("/v1/leadership?mode=off");
    Ok(())
}

fn count(args: &Args, shape: Shape, command: &str) -> Result<u64> {
    let (directory, last) = (tempfile::tempdir()?, shape.nodes - 1);
    let mut cluster = Cluster::start(shape).context("this benchmark needs redis-server")?;
    let output = directory.path().join("counts");
    restart_under("--tool=callgrind --callgrind-out-file=\"$COUNTS\"", &output, &mut cluster, args)?;

    // With two nodes in a rack, the second one owns all of these keys.
    let keys: Vec<String> =
        (0..).map(|key| format!("key:{key}")).filter(|key| cluster.owners(key)[0] == last).take(DEPTH).collect();
    let value = "v".repeat(VALUE_BYTES);
    let pipeline = |command: &str| -> Vec<u8> {
        keys.iter()
            .flat_map(|key| words(&if command == "SET" { format!("SET {key} {value}") } else { format!("GET {key}") }))
            .collect()
    };
    let mut clients: Vec<Client> = (0..CONNECTIONS).map(|_| cluster.client(0)).collect();
    load(&mut clients, &pipeline("SET"), 1)?;
    load(&mut clients, &pipeline(command), WARM_ROUNDS)?;
    let tell = |order: &str| -> Result<()> {
        let done = Command::new("vgdb")
            .arg(format!("--pid={}", cluster.members[0].node.process().pid()))
            .arg(order)
            .output()?;
        ensure!(done.status.success(), "vgdb {order}: {}", String::from_utf8_lossy(&done.stderr));
        Ok(())
    };
    tell("zero")?;
    load(&mut clients, &pipeline(command), ROUNDS)?;
    tell("dump")?;
    let counts = fs::read_to_string(output.with_extension("1"))?;
    // `callgrind_annotate` shows the profile of the last row.
    fs::write(target().join("callgrind.out"), &counts)?;
    let total: u64 = counts
        .lines()
        .find_map(|line| line.strip_prefix("totals: ")?.parse().ok())
        .context("callgrind has written no total")?;
    Ok(total / (ROUNDS * CONNECTIONS * DEPTH) as u64)
}

fn load(clients: &mut [Client], pipeline: &[u8], rounds: usize) -> Result<()> {
    for _ in 0..rounds {
        clients.iter_mut().for_each(|client| client.send(pipeline));
        for client in &mut *clients {
            let error = (0..DEPTH).map(|_| client.reply()).find(|reply| reply.is_error());
            ensure!(error.is_none(), "a request has failed: {error:?}");
        }
    }
    Ok(())
}
