//! Information about the machine: processor time and a description.

use std::collections::HashMap;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::places::Server;
use crate::report::median;

/// A reading of the processor time used by the whole machine.
pub struct Cpu {
    busy: u64,
    /// The part of `busy` in which the host of a virtual machine ran something else.
    stolen: u64,
}

impl Cpu {
    pub fn now() -> Result<Cpu> {
        let stat = fs::read_to_string("/proc/stat")?;
        let line = stat.lines().next().context("/proc/stat has no first line")?;
        // Columns: user nice system idle iowait irq softirq steal. Time of guests is included in user.
        let numbers: Vec<u64> =
            line.split_whitespace().skip(1).take(8).filter_map(|number| number.parse().ok()).collect();
        let idle = numbers.get(3).context("no idle time")? + numbers.get(4).context("no waiting time")?;
        Ok(Cpu { busy: numbers.iter().sum::<u64>() - idle, stolen: numbers.get(7).copied().unwrap_or(0) })
    }

    /// Returns the seconds used since the reading.
    pub fn since(&self) -> Result<f64> {
        Ok((Cpu::now()?.busy - self.busy) as f64 / 100.0)
    }

    /// Returns the part of the busy time until a later reading that was stolen, from 0 to 1. High percentiles of latency follow it.
    pub fn stolen_until(&self, later: &Cpu) -> f64 {
        (later.stolen - self.stolen) as f64 / (later.busy - self.busy).max(1) as f64
    }
}

/// Processor time of the client, the proxy that it asks, other nodes, the datastores, and the kernel's threads that move data between
/// sockets. Interrupts count for the process that they interrupt: on loopback that is the sender.
#[derive(Clone, Copy, Debug, Default)]
pub struct CpuParts(pub [f64; 5]);

impl CpuParts {
    pub const LEGEND: &str = "\n\nIn brackets, µs of: client + proxy + other nodes + datastores + kernel threads. A median of ratios is not the ratio of two medians.";
    pub const CLIENT: usize = 0;
    const PROXY: usize = 1;
    const OTHER_NODES: usize = 2;
    const DATASTORES: usize = 3;
    const KERNEL: usize = 4;

    pub fn total(self) -> f64 {
        self.0.iter().sum()
    }

    /// Converts seconds for all requests to microseconds for one.
    pub fn per_request(self, requests: u64) -> CpuParts {
        CpuParts(self.0.map(|seconds| seconds * 1e6 / requests as f64))
    }

    /// Formats the median of each part.
    pub fn show_medians(rounds: &[CpuParts]) -> String {
        let part = |part: usize| format!("{:.1}", median(rounds.iter().map(|round| round.0[part]).collect()));
        format!("[{}]", (0..5).map(part).collect::<Vec<_>>().join(" + "))
    }
}

/// A reading of the processor time of all that works on a server's requests. Other programs on the machine hardly change it.
pub struct CpuOf {
    /// Each with its index in `CpuParts`.
    processes: Vec<(i32, usize)>,
    /// Nanoseconds, by thread.
    threads: HashMap<i32, u64>,
}

impl CpuOf {
    pub fn now(server: &Server) -> CpuOf {
        let part = |process| match server.pid() {
            _ if is_datastore(process) => CpuParts::DATASTORES,
            Some(proxy) if proxy != process => CpuParts::OTHER_NODES,
            _ => CpuParts::PROXY,
        };
        let processes: Vec<_> = server.processes().into_iter().map(|process| (process, part(process))).collect();
        // This process is read last here and first in `since`, because looking for the others takes time itself.
        let threads = other_threads(&processes).into_iter().map(|(thread, _)| thread).chain(threads_of(own()));
        CpuOf { threads: threads.filter_map(spent).collect(), processes }
    }

    /// Returns the seconds used since the reading.
    pub fn since(&self) -> CpuParts {
        let mut parts = CpuParts::default();
        let mut add = |(thread, part): (i32, usize)| {
            let before = self.threads.get(&thread).copied().unwrap_or_default();
            parts.0[part] += spent(thread).map_or(0, |(_, spent)| spent.saturating_sub(before)) as f64 / 1e9;
        };
        threads_of(own()).into_iter().for_each(|thread| add((thread, CpuParts::CLIENT)));
        other_threads(&self.processes).into_iter().for_each(add);
        parts
    }
}

/// Returns the threads of these processes and of the kernel, each with its index in `CpuParts`.
fn other_threads(processes: &[(i32, usize)]) -> Vec<(i32, usize)> {
    let threads = |&(process, part): &(i32, usize)| threads_of(process).into_iter().map(move |thread| (thread, part));
    let kernel = numbers("/proc").into_iter().filter(|&thread| moves_data(thread));
    processes.iter().flat_map(threads).chain(kernel.map(|thread| (thread, CpuParts::KERNEL))).collect()
}

pub fn is_datastore(process: i32) -> bool {
    matches!(name_of(process).trim(), "redis-server" | "memcached")
}

pub fn resident_bytes(process: i32) -> Result<u64> {
    Ok(field_of(process, "status", "VmRSS:")? * 1024)
}

/// Returns the bytes that a process has written to disks, in whole pages.
pub fn disk_bytes(process: i32) -> Result<u64> {
    field_of(process, "io", "write_bytes:")
}

fn field_of(process: i32, file: &str, name: &str) -> Result<u64> {
    let text = fs::read_to_string(format!("/proc/{process}/{file}"))?;
    let number = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok());
    number.with_context(|| format!("/proc/{process}/{file} has no {name}"))
}

fn name_of(thread: i32) -> String {
    fs::read_to_string(format!("/proc/{thread}/comm")).unwrap_or_default()
}

fn own() -> i32 {
    std::process::id().cast_signed()
}

fn threads_of(process: i32) -> Vec<i32> {
    numbers(&format!("/proc/{process}/task"))
}

/// The processor time of a thread, in nanoseconds.
fn spent(thread: i32) -> Option<(i32, u64)> {
    let text = fs::read_to_string(format!("/proc/{thread}/schedstat")).ok()?;
    Some((thread, text.split(' ').next()?.parse().ok()?))
}

/// Returns the processor time of the threads of a process that have this name.
pub fn time_of_threads(process: i32, name: &str) -> Duration {
    let named = threads_of(process).into_iter().filter(|thread| name_of(*thread).trim() == name);
    Duration::from_nanos(named.filter_map(spent).map(|(_, nanos)| nanos).sum())
}

/// Returns how often the threads of a process have gone to sleep.
pub fn wake_ups(process: i32) -> u64 {
    let of_thread = |thread: i32| {
        let status = fs::read_to_string(format!("/proc/{thread}/status")).ok()?;
        status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse::<u64>().ok())
    };
    threads_of(process).into_iter().filter_map(of_thread).sum()
}

/// Returns the TCP segments that the machine has sent.
pub fn packets() -> Result<u64> {
    let text = fs::read_to_string("/proc/net/snmp")?;
    let mut lines = text.lines().filter(|line| line.starts_with("Tcp:")).map(str::split_whitespace);
    let mut pairs = lines.next().into_iter().flatten().zip(lines.next().into_iter().flatten());
    pairs.find(|(name, _)| *name == "OutSegs").and_then(|(_, count)| count.parse().ok()).context("no count of segments")
}

/// The files in a directory whose names are numbers.
fn numbers(directory: &str) -> Vec<i32> {
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    files.filter_map(|file| file.file_name().to_str()?.parse().ok()).collect()
}

/// Returns true for the threads that process packets, and for the workers that pass data to another socket. Each belongs
/// to one processor; those that do not belong to one (`kworker/u`) write to disks.
fn moves_data(thread: i32) -> bool {
    let name = name_of(thread);
    let worker =
        name.strip_prefix("kworker/").is_some_and(|rest| rest.starts_with(|first: char| first.is_ascii_digit()));
    worker || name.starts_with("ksoftirqd/")
}

/// Returns the load of the machine before the benchmark, from 0 to 1. Measurements on a busy machine are unreliable.
pub fn busy() -> Result<f64> {
    let (cpu, time) = (Cpu::now()?, Duration::from_secs(1));
    std::thread::sleep(time);
    Ok(cpu.since()? / cores() as f64 / time.as_secs_f64())
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Returns how many threads have wanted to run at one time, on average over the last minute.
pub fn load_average() -> String {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split(' ').next().unwrap_or("?").to_owned()
}

/// Describes the machine in one line.
pub fn describe() -> String {
    let info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = info
        .lines()
        .find_map(|line| line.strip_prefix("model name"))
        .and_then(|line| line.split(':').nth(1))
        .unwrap_or("?");
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    format!("{} cores ({}), Linux {}", cores(), model.trim(), kernel.trim())
}

/// Raises the limit of open files to its maximum, for this program and its children.
pub fn raise_open_files() -> Result<u64> {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
    Ok(hard)
}
