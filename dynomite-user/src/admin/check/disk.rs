//! The findings about a node's disk: its syncs, its checkpoints, and the room for the entries that other replicas lack.

use super::{Findings, Reports};
use crate::admin::api::LogStatus;
use crate::admin::status::{MemberRow, duration};

const REDUCED_PERCENT: u64 = 50;
const BACKLOG_PERCENT: u64 = 80;
const FOR_DATACENTER: &str = "bring back or remove the missing datacenter, or enlarge the disk of state_directory";

pub(super) fn judge(member: &MemberRow, log: &LogStatus, reports: &Reports<'_>, found: &mut Findings) {
    let address = &member.address();
    if log.disk_slow {
        let finding = "a sync of its log takes over half a second, so quorum writes may wait for that disk";
        found.warning(address, finding, "look for other load on the disk of state_directory, or replace that disk");
    }
    if let Some(why) = &log.checkpoint_trouble {
        if log.reloading {
            let action =
                "remove the cause; if no node can reload, `dynomite admin resolve` at each one gives up its checkpoint";
            found.problem(address, why, action);
        } else if log.checkpoint_bytes > 0 {
            found.warning(address, why, "remove the cause, before the files of the log fill half of their disk");
        } else {
            let finding =
                format!("{why}; so its keys survive a restart of all datastores only as far as those save them");
            found.warning(address, finding, "remove the cause, or give the datastore an AOF");
        }
    }
    if log.full {
        let action = match log.full_in_seconds {
            0 if log.checkpoint_trouble.is_some() => {
                "its files wait for a checkpoint: remove the cause that its warning names"
            }
            0 => "bring back any missing replica; if none is missing, lower the load or raise log_bytes_max",
            _ => FOR_DATACENTER,
        };
        found.problem(address, "its log is full, so writes wait, and fail after their timeout", action);
    } else if is_awaited_only_by_copies(member, reports) && log.overflowed {
        // The replicas are back, and their progress has its own lines.
    } else if log.overflowed {
        let finding = "its log has overflowed, so a replica that lacks its entries must copy keys instead";
        found.problem(
            address,
            finding,
            "bring back or replace the missing replicas, and wait until they have caught up",
        );
    } else if log.full_in_seconds > 0 && !is_awaited_only_by_copies(member, reports) {
        let time = duration(log.full_in_seconds);
        let finding = format!(
            "the writes that another datacenter lacks will fill its disk in about {time}, and then writes fail"
        );
        match log.backlog_percent >= BACKLOG_PERCENT {
            true => found.problem(address, finding, FOR_DATACENTER),
            false => found.warning(address, finding, FOR_DATACENTER),
        }
    } else if log.backlog_percent >= BACKLOG_PERCENT {
        let finding = format!("the entries that another replica lacks fill {} % of its log", log.backlog_percent);
        if is_awaited_only_by_copies(member, reports) {
            found.warning(address, finding, "wait until it has caught up, or raise log_disk_bytes_max and reload");
        } else {
            let action = "bring back the missing replicas, or raise log_disk_bytes_max and reload";
            found.problem(address, finding, action);
        }
    }
    if log.reduced_percent >= REDUCED_PERCENT && !log.full {
        let finding = format!("the keys that another replica lacks take {} % of their memory", log.reduced_percent);
        found.warning(address, finding, "bring back the missing replicas, or raise log_bytes_max and reload");
    }
}

/// Returns true if some replicas lack entries of this member, and all of them are starting or copying.
fn is_awaited_only_by_copies(member: &MemberRow, reports: &Reports<'_>) -> bool {
    let is_busy = |address: &String| reports.iter().any(|(other, _)| other.is_busy() && other.address() == *address);
    member
        .report
        .as_ref()
        .is_some_and(|report| !report.figures.behind.is_empty() && report.figures.behind.keys().all(is_busy))
}
