//! Memory, processor time and open files of this process, as reported by the kernel.

use std::fs;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use dynomite_base::stats::render::ProcessStats;

/// Figures that cannot be read are 0.
pub fn measure(started: Instant) -> ProcessStats {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let bytes = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<u64>().ok()).unwrap_or(0) * 1024
    };
    // The difference of the two is when the node was started, which must be the same at every scrape.
    let uptime = started.elapsed();
    let began = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(uptime);
    ProcessStats {
        uptime_secs: uptime.as_secs(),
        epoch_secs: began.as_secs() + uptime.as_secs(),
        memory_max_kb: bytes("VmHWM") / 1024,
        resident_bytes: bytes("VmRSS"),
        virtual_bytes: bytes("VmSize"),
        cpu_seconds: cpu_seconds(),
        // One is open for the directory itself.
        open_files: fs::read_dir("/proc/self/fd").map_or(0, |files| files.count().saturating_sub(1) as u64),
        files_max: nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE).map_or(0, |(now, _)| now),
    }
}

fn cpu_seconds() -> f64 {
    let usage = nix::sys::resource::getrusage(nix::sys::resource::UsageWho::RUSAGE_SELF);
    let seconds = |time: nix::sys::time::TimeVal| time.tv_sec() as f64 + time.tv_usec() as f64 / 1e6;
    usage.map_or(0.0, |usage| seconds(usage.user_time()) + seconds(usage.system_time()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_plausible() {
        let process = measure(Instant::now());
        assert!(process.resident_bytes > 1 << 20 && process.virtual_bytes >= process.resident_bytes, "{process:?}");
        assert!(process.memory_max_kb * 1024 >= process.resident_bytes && process.cpu_seconds > 0.0, "{process:?}");
        assert!(process.open_files >= 3 && process.files_max >= process.open_files, "{process:?}");
    }
}
