//! Finds out whether a warning of the kernel would stop the machine. The fast path can cause one warning per boot, in
//! `inet_sock_destruct`.
//!
//! The kernel warns when it frees a socket whose `sk_forward_alloc` is not zero. The likely cause is a race at the
//! datastore's socket. The datastore's `write` returns the reply's bytes to that account after it has released the
//! socket (`tcp_bpf_send_verdict`). A kernel worker charges the next request to the same account without the lock
//! (`sk_psock_backlog`). Every sk_skb redirect uses that worker, and no socket option changes either step.

use std::fs;

/// Returns the sysctl that turns the kernel's next warning into a panic, if one does.
pub fn panic_setting() -> Option<&'static str> {
    setting_of(|path| fs::read_to_string(path).ok())
}

/// A file that cannot be read counts as 0. Older kernels have no limit of warnings.
fn setting_of(read: impl Fn(&str) -> Option<String>) -> Option<&'static str> {
    let number = |path| read(path).and_then(|text| text.trim().parse::<u64>().ok()).unwrap_or(0);
    if number("/proc/sys/kernel/panic_on_warn") != 0 {
        return Some("kernel.panic_on_warn");
    }
    let limit = number("/proc/sys/kernel/warn_limit");
    (limit != 0 && number("/sys/kernel/warn_count") >= limit - 1).then_some("kernel.warn_limit")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_warning_decides() {
        let check = |files: &[(&str, u64)], expected: Option<&str>| {
            let read =
                |path: &str| files.iter().find(|file| path.ends_with(file.0)).map(|file| format!("{}\n", file.1));
            assert_eq!(setting_of(read), expected, "{files:?}");
        };
        check(&[], None);
        check(&[("panic_on_warn", 0), ("warn_limit", 0), ("warn_count", 7)], None);
        check(&[("panic_on_warn", 1)], Some("kernel.panic_on_warn"));
        check(&[("warn_limit", 1), ("warn_count", 0)], Some("kernel.warn_limit"));
        check(&[("warn_limit", 10), ("warn_count", 8)], None);
        check(&[("warn_limit", 10), ("warn_count", 9)], Some("kernel.warn_limit"));
    }
}
