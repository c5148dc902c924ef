//! The node's memory budget, and the limits whose defaults follow from it.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use super::Config;

const GIGABYTE: usize = 1 << 30;

/// It is read once, so that a reload finds no change in a file that has none.
static OF_MACHINE: LazyLock<usize> = LazyLock::new(|| available_below(Path::new("/")));

/// Returns the least of the host's memory and the limits of the cgroups that contain this process.
fn available_below(root: &Path) -> usize {
    let read = |path: &Path| fs::read_to_string(root.join(path)).unwrap_or_default();
    let kilobytes = |line: &str| line.strip_prefix("MemTotal:")?.split_whitespace().next()?.parse::<usize>().ok();
    let mut least = read(Path::new("proc/meminfo")).lines().find_map(kilobytes).map_or(8 * GIGABYTE, |all| all << 10);
    for line in read(Path::new("proc/self/cgroup")).lines() {
        let (mount, file, own) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", own] => ("sys/fs/cgroup", "memory.max", own),
            [_, "memory", own] => ("sys/fs/cgroup/memory", "memory.limit_in_bytes", own),
            _ => continue,
        };
        for group in Path::new(own.trim_start_matches('/')).ancestors() {
            if let Ok(limit) = read(&Path::new(mount).join(group).join(file)).trim().parse() {
                least = least.min(limit);
            }
        }
    }
    least
}

/// The values of the options `<field>_bytes_max`.
#[derive(Clone, Copy)]
pub struct ByteLimits {
    pub request: usize,
    pub reply: usize,
    pub client_output: usize,
    pub datastore_queue: usize,
    pub peer_queue: usize,
    pub log: usize,
}

impl ByteLimits {
    /// Returns the defaults.
    pub fn of_budget(budget: usize) -> ByteLimits {
        let share = |divisor: usize| (budget / divisor).min(GIGABYTE);
        ByteLimits {
            request: share(8),
            reply: share(8),
            client_output: share(2),
            datastore_queue: share(4),
            peer_queue: share(4),
            log: share(4).min(256 << 20),
        }
    }
}

impl Config {
    pub fn memory_budget(&self) -> usize {
        self.memory_bytes_max.unwrap_or_else(|| *OF_MACHINE)
    }

    /// Returns the value of an option that is not set, if that follows from the budget or from another option.
    pub fn derived_default(&self, option: &str) -> Option<usize> {
        let defaults = ByteLimits::of_budget(self.memory_budget());
        Some(match option {
            "memory_bytes_max" => *OF_MACHINE,
            "request_bytes_max" => defaults.request,
            "reply_bytes_max" => defaults.reply,
            "client_output_bytes_max" => defaults.client_output,
            "datastore_queue_bytes_max" => defaults.datastore_queue,
            "peer_queue_bytes_max" => defaults.peer_queue,
            "log_bytes_max" => defaults.log,
            "heal_keys_per_second" if self.replication == super::Replication::Log => {
                dynomite_log::Settings::default().keys_per_second as usize
            }
            _ => return None,
        })
    }

    /// Returns the limits in use.
    pub fn byte_limits(&self) -> ByteLimits {
        let defaults = ByteLimits::of_budget(self.memory_budget());
        ByteLimits {
            request: self.request_bytes_max.unwrap_or(defaults.request),
            reply: self.reply_bytes_max.unwrap_or(defaults.reply),
            client_output: self.client_output_bytes_max.unwrap_or(defaults.client_output),
            datastore_queue: self.datastore_queue_bytes_max.unwrap_or(defaults.datastore_queue),
            peer_queue: self.peer_queue_bytes_max.unwrap_or(defaults.peer_queue),
            log: self.log_bytes_max.unwrap_or(defaults.log),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_around_the_process_counts() {
        for (cgroups, limits, expected) in [
            ("", &[][..], 4096),
            ("0::/", &[("memory.max", "1000\n")], 1000),
            ("0::/a/b", &[("a/b/memory.max", "max\n"), ("a/memory.max", "2000\n"), ("c/memory.max", "1")], 2000),
            ("0::/a", &[("a/memory.max", "9000\n")], 4096),
            ("3:cpu:/\n2:memory:/docker/1", &[("memory/memory.limit_in_bytes", "3000\n")], 3000),
        ] {
            let root = tempfile::tempdir().unwrap();
            let write = |path: &str, text: &str| {
                let path = root.path().join(path);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            };
            write("proc/meminfo", "MemTotal:   4 kB\nMemFree:   1 kB\n");
            write("proc/self/cgroup", cgroups);
            for (path, text) in limits {
                write(&format!("sys/fs/cgroup/{path}"), text);
            }
            assert_eq!(available_below(root.path()), expected, "{cgroups}");
        }
    }
}
