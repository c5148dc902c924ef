//! Counts the events that a request of a lone client causes in three racks at `dc_quorum`, at a follower.

use std::fs;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use dynomite_tests::{Client, Cluster, Shape};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::restart_under;
use crate::{Args, machine};

const REQUESTS: u64 = 5000;
const LARGE_BYTES: usize = 100_000;
const LARGE_REQUESTS: u64 = 500;

fn start(directory: &std::path::Path, args: &Args) -> Result<Cluster> {
    let lines = ["workers: 1", "read_consistency: dc_quorum", "write_consistency: dc_quorum", "timeout: 10000"];
    let lines = lines.map(String::from).into_iter().chain([format!("state_directory: {}", directory.display())]);
    let shape = lines.chain(args.conf.clone()).fold(Shape::log(1, 3, 1), |shape, line| shape.line(&line));
    Cluster::start(shape).context("this benchmark needs redis-server")
}

fn send(client: &mut Client, line: &str, count: u64) -> Result<()> {
    let error = (0..count).map(|_| client.ask(line)).find(|reply| reply.is_error());
    ensure!(error.is_none(), "a request has failed: {error:?}");
    Ok(())
}

/// Returns the system calls of these processes during some work. `None`: perf is missing, or may not count them.
fn system_calls(processes: &[i32], work: impl FnOnce() -> Result<()>) -> Result<Option<u64>> {
    let processes = processes.iter().map(i32::to_string).collect::<Vec<_>>().join(",");
    let mut perf = Command::new("perf");
    perf.args(["stat", "-x,", "-e", "raw_syscalls:sys_enter", "-p", &processes]).stderr(Stdio::piped());
    let Ok(child) = perf.spawn() else { return Ok(None) };
    std::thread::sleep(std::time::Duration::from_millis(300));
    let done = work();
    kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGINT)?;
    let text = String::from_utf8(child.wait_with_output()?.stderr)?;
    done.map(|()| text.lines().find_map(|line| line.split(',').next()?.parse().ok()))
}

pub fn run(args: &Args) -> Result<()> {
    let value = "v".repeat(100);
    let lines = [("GET", "GET k".to_owned()), ("SET", format!("SET k {value}")), ("INCR", "INCR n".to_owned())];
    let lines: Vec<_> = lines.into_iter().filter(|(name, _)| args.wants(&format!("events of {name}"))).collect();
    if !lines.is_empty() {
        println!(
            "\nOne connection to a follower of three racks at `dc_quorum`; the sums of all nodes and datastores\n"
        );
        println!(
            "| request | wake-ups | system calls of nodes | packets | datastore commands |\n|---|---|---|---|---|"
        );
        count_events(&lines, args)?;
    }
    if args.wants("copies") {
        println!("\nA follower copies the value of a SET of 100 KB {:.1} times in user space.", copies(args)?);
    }
    Ok(())
}

fn count_events(lines: &[(&str, String)], args: &Args) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let cluster = start(directory.path(), args)?;
    let nodes: Vec<i32> = cluster.members.iter().map(|member| member.node.process().pid()).collect();
    let (mut client, mut datastores) = (cluster.client(2), cluster.datastores());
    let mut totals = || -> Result<[u64; 3]> {
        let (mut wake_ups, mut commands) = (nodes.iter().copied().map(machine::wake_ups).sum(), 0);
        for datastore in &mut datastores {
            let info = datastore.ask("INFO").text();
            let field = |name| info.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok());
            wake_ups += machine::wake_ups(field("process_id:").context("no process")? as i32);
            commands += field("total_commands_processed:").context("no count of commands")?;
        }
        Ok([wake_ups, machine::packets()?, commands])
    };
    for (name, line) in lines {
        send(&mut client, line, REQUESTS / 10)?;
        let before = totals()?;
        send(&mut client, line, REQUESTS)?;
        let (after, each) = (totals()?, |count: u64| format!("{:.1}", count as f64 / REQUESTS as f64));
        let [wake_ups, packets, commands] = [0, 1, 2].map(|at| each(after[at] - before[at]));
        let calls = system_calls(&nodes, || send(&mut client, line, REQUESTS))?.map_or("needs perf".to_owned(), each);
        println!("| {name} | {wake_ups} | {calls} | {packets} | {commands} |");
    }
    Ok(())
}

/// DHAT counts the bytes that `memcpy` and its relatives move.
fn copies(args: &Args) -> Result<f64> {
    let directory = tempfile::tempdir()?;
    let (mut cluster, output) = (start(directory.path(), args)?, directory.path().join("counts"));
    restart_under(
        "--tool=dhat --mode=copy --dhat-out-file=/dev/null --log-file=\"$COUNTS\"",
        &output,
        &mut cluster,
        args,
    )?;
    send(&mut cluster.client(0), &format!("SET k {}", "v".repeat(LARGE_BYTES)), LARGE_REQUESTS)?;
    cluster.members[0].node.stop();
    let text = fs::read_to_string(&output)?;
    let total = text.lines().find_map(|line| line.split_once("Total:")?.1.split_whitespace().next());
    let bytes: u64 = total.context("DHAT has written no total")?.replace(',', "").parse()?;
    Ok(bytes as f64 / (LARGE_REQUESTS * LARGE_BYTES as u64) as f64)
}
