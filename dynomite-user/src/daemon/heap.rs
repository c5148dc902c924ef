//! Lets glibc keep freed memory while the node is busy, and give it back when the node is idle. By itself glibc returns and
//! faults in the pages of large buffers again and again under load, and keeps those within its heaps forever.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{env, fs};

use dynomite_fastpath::allocator;

const KEPT_BYTES_MAX: usize = 64 << 20;
const KEPT_BYTES_WHEN_IDLE: usize = 256 << 10;
/// The seconds of idleness in which memory is returned. The log and the workers free their buffers in that time.
const RETURNING_SECONDS: RangeInclusive<u64> = 2..=7;
/// A node that is never idle returns the memory of a burst at this interval.
const TRIM_SECONDS: u64 = 60;
/// An idle node uses less in a second.
const IDLE: Usage = Usage { page_faults: 256, cpu_centiseconds: 5 };

/// The allocator belongs to the whole process, and so does its limit.
static KEPT_BYTES: AtomicUsize = AtomicUsize::new(0);

#[derive(Clone, Copy, Default)]
struct Usage {
    page_faults: u64,
    cpu_centiseconds: u64,
}

fn usage() -> Option<Usage> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    let field = |number| stat.rsplit(')').next()?.split_whitespace().nth(number)?.parse::<u64>().ok();
    Some(Usage { page_faults: field(7)?, cpu_centiseconds: field(11)? + field(12)? })
}

/// Starts the task, unless the operator has set the thresholds.
pub fn manage(budget: usize) {
    let has_variable =
        ["MALLOC_TRIM_THRESHOLD_", "MALLOC_MMAP_THRESHOLD_"].iter().any(|name| env::var_os(name).is_some());
    if has_variable || env::var("GLIBC_TUNABLES").is_ok_and(|tunables| tunables.contains("_threshold")) {
        return;
    }
    set_budget(budget);
    set_thresholds(false);
    tokio::spawn(return_unused());
}

/// The task applies the new budget within a second.
pub fn set_budget(budget: usize) {
    KEPT_BYTES.store((budget / 16).min(KEPT_BYTES_MAX), Ordering::Relaxed);
}

/// Gives back the free end of the calling thread's heap, after work that the thread does only once. The task cannot reach that part.
pub fn shrink_own() {
    if KEPT_BYTES.load(Ordering::Relaxed) > 0 {
        set_thresholds(true);
        dynomite_base::heap::let_shrink();
        set_thresholds(false);
    }
}

fn set_thresholds(is_returning: bool) {
    let kept_bytes = KEPT_BYTES.load(Ordering::Relaxed);
    allocator::set_mmap_threshold(kept_bytes / 4);
    allocator::set_trim_threshold(if is_returning { KEPT_BYTES_WHEN_IDLE } else { kept_bytes });
}

async fn return_unused() {
    let mut before = Usage::default();
    let mut idle_seconds = 0;
    for second in 1..u64::MAX {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let Some(now) = usage() else { continue };
        let is_idle = now.page_faults < before.page_faults + IDLE.page_faults
            && now.cpu_centiseconds < before.cpu_centiseconds + IDLE.cpu_centiseconds;
        before = now;
        idle_seconds = if is_idle { idle_seconds + 1 } else { 0 };
        let is_returning = RETURNING_SECONDS.contains(&idle_seconds);
        set_thresholds(is_returning);
        if is_returning || second.is_multiple_of(TRIM_SECONDS) {
            allocator::trim();
        }
    }
}
