//! Runs Sentinel clients while their node is killed, frozen, drained and cut off.
//!
//! A counter gets the sentinels in `APP_ADDRESSES`, and its name as the argument. It reads and increments the key of
//! that name until it is killed. Each round prints the new value, or a line that begins with `error:`.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dynomite_tests::process::Process;
use dynomite_tests::until::holds_within;
use dynomite_tests::{Cluster, Lan, Node, Shape, until};

/// The name and the program of each counter. The programs use the settings of docs/clients.md.
pub const COUNTERS: &[(&str, &str)] = &[
    ("sentinel-redis-py", "python/sentinel_counter.py"),
    ("sentinel-ioredis", "node/sentinel_counter.js"),
    ("sentinel-node-redis", "node/sentinel_counter.js"),
    ("sentinel-predis", "php/sentinel_counter.php"),
    ("sentinel-go-redis", "go/sentinel_counter.go"),
];

const NODES: usize = 3;
const PORT: u16 = 26379;
/// A counter has recovered after this many rounds in a row without an error.
const ROUNDS: usize = 10;
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(60);

/// Runs the counters together. Each fault hits the current master, and lasts until all counters have recovered.
pub fn run(commands: &[(&str, Command)]) -> Result<()> {
    let lan = Lan::new(NODES + 1).context("the Sentinel clients need root or user namespaces")?;
    let shape = Shape::log(1, NODES, 1).line(&format!("sentinel_listen: {{host}}:{PORT}")).line("drain_seconds: 3");
    // At dc_one a node that is cut off keeps its clients.
    let shape = shape.line("read_consistency: dc_quorum").line("write_consistency: dc_quorum");
    let mut cluster = Cluster::start_on(shape, &lan).context("redis-server is missing")?;
    let sentinels: Vec<_> = cluster.members.iter().map(|member| sentinel(&member.node).to_string()).collect();
    until_agreed(&cluster);

    let directory = tempfile::tempdir()?;
    let (_, machine) = &lan.machines()[NODES];
    let mut counters = Vec::new();
    for (name, command) in commands {
        let mut inside = machine.command(Path::new(command.get_program()));
        inside.args(command.get_args()).arg(name);
        inside.envs(command.get_envs().filter_map(|(variable, value)| Some((variable, value?))));
        inside.env("APP_ADDRESSES", sentinels.join(" ")).env("APP_DATABASE", "0");
        counters.push((*name, Process::start(&inside, &directory.path().join(name))?));
    }
    until_counting(&counters, "start")?;

    let master = until_agreed(&cluster);
    cluster.members[master].node.kill();
    until_counting(&counters, "kill")?;
    cluster.members[master].node.restart();

    let master = until_agreed(&cluster);
    cluster.members[master].node.process().pause();
    until_counting(&counters, "freeze")?;
    cluster.members[master].node.process().resume();

    let master = until_agreed(&cluster);
    ensure!(cluster.members[master].node.stop() == Some(0), "the drained node has failed");
    until_counting(&counters, "drain")?;
    cluster.members[master].node.restart();

    // The counters still reach the node that is cut off from its peers.
    let master = until_agreed(&cluster);
    for other in (0..NODES).filter(|other| *other != master) {
        lan.drop_packets(master, other);
        lan.drop_packets(other, master);
    }
    until_counting(&counters, "cut")
}

fn sentinel(node: &Node) -> SocketAddr {
    SocketAddr::new(node.address().ip(), PORT)
}

/// Waits until all nodes find each other ready and name one master, and returns that member.
fn until_agreed(cluster: &Cluster) -> usize {
    let all_name = |name: &str, expected: usize| {
        let host = cluster.members[expected].node.address().ip().to_string();
        cluster.members.iter().all(|member| {
            let mut client = member.node.connect(sentinel(&member.node));
            client.call(["SENTINEL", "MASTER", name]).at("ip").is_some_and(|named| named.text() == host)
        })
    };
    until("all nodes are ready", || (0..NODES).all(|rack| all_name(&format!("mymaster-rack{rack}"), rack)));
    let mut master = None;
    until("all nodes name one master", || {
        master = (0..NODES).find(|member| all_name("mymaster", *member));
        master.is_some()
    });
    master.expect("the wait has found it")
}

fn until_counting(counters: &[(&str, Process)], event: &str) -> Result<()> {
    let start = Instant::now();
    let marks: Vec<_> = counters.iter().map(|(_, process)| process.log().len()).collect();
    for ((name, process), mark) in counters.iter().zip(marks) {
        let is_counting = holds_within(RECOVERY_TIME_MAX, || has_recovered(&process.log()[mark..]));
        let output = process.log();
        ensure!(is_counting, "{name} does not count within {RECOVERY_TIME_MAX:?} after the {event}:\n{output}");
        ensure!(is_increasing(&output), "{name} has lost an increment after the {event}:\n{output}");
    }
    println!("All Sentinel clients count {:.1} s after the {event}.", start.elapsed().as_secs_f64());
    Ok(())
}

/// Returns the values in the complete lines of a counter's output.
fn values(output: &str) -> impl Iterator<Item = u64> {
    output.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')?.parse().ok())
}

fn has_recovered(output: &str) -> bool {
    values(output.rsplit_once("error:").map_or(output, |(_, rest)| rest)).count() >= ROUNDS
}

/// A value may be missing, because a request without a reply may have been executed.
fn is_increasing(output: &str) -> bool {
    values(output).is_sorted_by(|earlier, later| earlier < later)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_error_or_a_repeated_value_fails() {
        let rounds = "1\n".repeat(ROUNDS);
        assert!(has_recovered(&format!("error: closed\n{rounds}")));
        assert!(!has_recovered(&format!("{rounds}error: closed\n2\n")));
        assert!(is_increasing("9\nerror: closed\n11\n1"));
        assert!(!is_increasing("9\nerror: closed\n9\n"));
    }
}
