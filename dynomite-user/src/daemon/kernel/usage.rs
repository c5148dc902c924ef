//! Tells users how many requests the kernel has served, why the daemon has served the others, and what the guard sees.

use std::cmp::Reverse;

use dynomite_base::DaemonReason;
use dynomite_base::stats::render::Section;
use dynomite_common::reason::Reason;

use super::{Kernel, KernelState};
use crate::admin::api::{DaemonRequests, KernelUsage};

fn served_requests(state: &KernelState) -> u64 {
    state.path().map_or(0, |path| path.tally(Reason::Routed).times)
}

impl Kernel {
    pub(super) fn usage_in(&self, state: &KernelState) -> KernelUsage {
        let mut by_daemon = Vec::new();
        for &reason in DaemonReason::ALL {
            if let requests @ 1.. = self.registry.daemon_requests(reason) {
                let explanation = reason.explanation().to_owned();
                by_daemon.push(DaemonRequests { reason: reason.name().to_owned(), requests, explanation });
            }
        }
        by_daemon.sort_by_key(|row| Reverse(row.requests));
        let by_kernel = served_requests(state);
        let why_off = self.why_off(state);
        let guard = match &self.guard_monitor {
            Some(guard_monitor) => guard_monitor.summary(),
            None if self.config.kernel.interfaces.is_empty() => {
                vec!["The guard is off: kernel.interface is not set.".into()]
            }
            None => vec!["The guard is off: kernel.xdp is off.".into()],
        };
        let requests = by_kernel + by_daemon.iter().map(|row| row.requests).sum::<u64>();
        KernelUsage { why_off, requests, by_kernel, by_daemon, guard }
    }

    pub(super) fn show_usage(&self, state: &KernelState, section: &mut Section) {
        section.counter("served_requests", "requests that the kernel has served", served_requests(state));
        if state.proven.is_err() {
            section.rare();
        }
        for &reason in DaemonReason::ALL {
            let requests = self.registry.daemon_requests(reason);
            section.counter("daemon_requests", "requests that the daemon has served instead of the kernel", requests);
            section.labelled("reason", reason.name());
            section.rare();
        }
    }
}
