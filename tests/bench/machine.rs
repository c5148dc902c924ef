//! Information about the machine: processor time and a description.

use std::collections::HashMap;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};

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

/// A reading of the processor time of some processes, and of the kernel threads that move data between sockets. Other
/// programs on the machine hardly change it.
pub struct CpuOf {
    processes: Vec<i32>,
    /// Nanoseconds, by thread.
    threads: HashMap<i32, u64>,
}

impl CpuOf {
    pub fn now(processes: &[i32]) -> CpuOf {
        let threads = processes.iter().flat_map(|&process| threads_of(process));
        let kernel_threads = numbers("/proc").into_iter().filter(|&thread| moves_data(thread));
        let threads: Vec<i32> = threads.chain(kernel_threads).chain(threads_of(own())).collect();
        CpuOf { processes: processes.into(), threads: threads.into_iter().filter_map(spent).collect() }
    }

    /// Returns the seconds used since the reading.
    pub fn since(&self) -> f64 {
        let before = |thread| self.threads.get(thread).copied().unwrap_or_default();
        // Before the others, because looking for them takes time itself.
        let own: Vec<(i32, u64)> = threads_of(own()).into_iter().filter_map(spent).collect();
        let mut now = CpuOf::now(&self.processes);
        now.threads.extend(own);
        now.threads.iter().map(|(thread, spent)| spent.saturating_sub(before(thread))).sum::<u64>() as f64 / 1e9
    }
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

/// The files in a directory whose names are numbers.
fn numbers(directory: &str) -> Vec<i32> {
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    files.filter_map(|file| file.file_name().to_str()?.parse().ok()).collect()
}

/// Returns true for the threads that process packets, and for the workers that pass data to another socket. Each belongs
/// to one processor; those that do not belong to one (`kworker/u`) write to disks.
fn moves_data(thread: i32) -> bool {
    let name = fs::read_to_string(format!("/proc/{thread}/comm")).unwrap_or_default();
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
