//! Reads the figures of one member from its `/info`. Pure.

use std::collections::BTreeMap;

use serde::Deserialize as _;
use serde_json::Value;

use crate::admin::api::{Comparison, Healing, LogStatus, Progress};
use crate::admin::codes::{LinkCode, LogCode};
use crate::admin::key_names;

/// The part of `/info` that is shown.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Figures {
    pub version: String,
    pub uptime_secs: u64,
    pub clients: u64,
    pub requests: u64,
    pub writes: u64,
    /// `None`: the node does not say.
    pub is_datastore_up: Option<bool>,
    /// A copy of plain replication.
    pub filling: Option<Progress>,
    /// Requests that the kernel has answered. `None`: the fast path is off.
    pub by_kernel: Option<u64>,
    /// Peers that have missed writes, as far as this node knows, and for how many seconds they have been behind.
    pub behind: BTreeMap<String, u64>,
    pub healing: Healing,
    pub log: Option<LogStatus>,
    /// The cluster refuses this node.
    pub is_excluded: bool,
    /// The nodes that its seeds or other members name, and that have not joined.
    pub unconfirmed: u64,
    /// Why links of this node are refused, by the address of the other node.
    pub mismatches: BTreeMap<String, (LinkCode, String)>,
    /// The keys and the deletions that this node has written alone, and that the cluster has not taken.
    pub unmerged: [Option<String>; 2],
    /// The entries that only this node has, and those that only the replicas have that have diverged from it.
    pub diverged_entries: [u64; 2],
    /// The keys of other owners that the last cleanup has kept.
    pub foreign_keys_kept: u64,
    pub shards: u64,
    /// The node still has the keys of a shard that it no longer owns.
    pub holds_shards: bool,
    /// The datastore has not saved the keys that it has copied yet.
    pub is_saving: bool,
    pub flushes_repeated: u64,
    /// The undeclared keys of other owners that scripts have used, and the values for `hash_prefixes` that cover them.
    pub foreign_script_keys: (u64, String),
    /// The conflicts of streams and of lists, each with one of their keys.
    pub skipped_entries: (u64, String),
    pub double_pops: (u64, String),
}

impl Figures {
    pub fn has_hidden_key_names(&self) -> bool {
        let examples = [&self.foreign_script_keys.1, &self.skipped_entries.1, &self.double_pops.1];
        self.unmerged.iter().flatten().chain(examples).any(|names| names == key_names::HIDDEN)
    }

    pub fn of(info: &str) -> Option<Figures> {
        let info: Value = serde_json::from_str(info).ok()?;
        // The pool may have any name.
        let pool = info.as_object()?.values().find(|value| value.get("client_connections").is_some())?;
        let number = |value: &Value, name: &str| value.get(name).and_then(Value::as_u64).unwrap_or(0);
        let kernel = info.get("kernel").filter(|kernel| number(kernel, "route_on") == 1);
        let hints = info.get("hints").and_then(Value::as_object);
        let behind = hints.into_iter().flatten().filter_map(|(name, seconds)| {
            let peer = name.strip_prefix("oldest_seconds_")?;
            let is_behind =
                ["pending", "unknown"].iter().any(|name| number(&info["hints"], &format!("{name}_{peer}")) > 0);
            Some((peer.to_owned(), seconds.as_u64().filter(|_| is_behind)?))
        });
        let of_node = |name| info.get("node").map_or(0, |node| number(node, name));
        let membership = info["membership"].as_object().into_iter().flatten();
        let mismatches = membership.filter_map(|(name, why)| {
            let (peer, why) = (name.strip_prefix("mismatch_")?, why.as_str()?);
            let code = LinkCode::deserialize(&info["membership"][format!("refusal_code_{peer}")]);
            Some((peer.to_owned(), (code.unwrap_or_default(), why.to_owned())))
        });
        Some(Figures {
            version: info.get("version")?.as_str()?.to_owned(),
            uptime_secs: number(&info, "uptime"),
            clients: number(pool, "client_connections"),
            requests: number(pool, "client_read_requests") + number(pool, "client_write_requests"),
            writes: number(pool, "client_write_requests"),
            is_datastore_up: info.pointer("/datastore/up").and_then(Value::as_u64).map(|up| up > 0),
            filling: Progress::of_fill(|stat| of_node(stat.row().name)),
            by_kernel: kernel.map(|kernel| number(kernel, "verdicts_routed")),
            behind: behind.collect(),
            healing: Healing::of(&info),
            log: LogStatus::of(&info),
            is_excluded: number(&info["membership"], "excluded") > 0,
            unconfirmed: number(&info["membership"], "unconfirmed"),
            unmerged: ["unmerged_keys", "unmerged_deletions"]
                .map(|name| info["membership"][name].as_str().map(str::to_owned)),
            mismatches: mismatches.collect(),
            diverged_entries: ["diverged_own_entries", "diverged_other_entries"].map(|name| number(&info["log"], name)),
            foreign_keys_kept: of_node("foreign_keys_kept"),
            shards: number(&info["log"], "shards"),
            holds_shards: number(&info["log"], "shards_held") > 0,
            is_saving: number(&info["log"], "saving") > 0,
            flushes_repeated: number(&info["log"], "flushes_repeated"),
            skipped_entries: (
                number(&info["log"], "skipped_entries"),
                info["log"]["skipped_entries_key"].as_str().unwrap_or_default().to_owned(),
            ),
            double_pops: (
                number(&info["log"], "double_pops"),
                info["log"]["double_pops_key"].as_str().unwrap_or_default().to_owned(),
            ),
            foreign_script_keys: (
                number(&info["log"], "foreign_script_keys"),
                info["log"]["foreign_script_prefixes"].as_str().unwrap_or_default().to_owned(),
            ),
        })
    }
}

impl Healing {
    fn of(info: &Value) -> Healing {
        let of_node = |name: &str| info["node"][name].as_u64().unwrap_or(0);
        let sum = |prefix: &str| {
            let hints = info["hints"].as_object().into_iter().flatten();
            hints.filter(|(name, _)| name.starts_with(prefix)).filter_map(|(_, count)| count.as_u64()).sum()
        };
        let (keys_differing, keys_undecided) = (of_node("keys_divergent"), of_node("keys_undecided"));
        let age_seconds = info["timestamp"].as_u64().unwrap_or(0).saturating_sub(of_node("compared_at") / 1000);
        Healing {
            hints: sum("pending_"),
            hint_bytes: sum("bytes_"),
            hints_dropped: sum("dropped"),
            keys_healed: of_node("keys_healed"),
            comparison: (of_node("compared_at") > 0).then_some(Comparison {
                age_seconds,
                keys_differing,
                keys_undecided,
            }),
        }
    }
}

impl LogStatus {
    fn of(info: &Value) -> Option<LogStatus> {
        let log = info.get("log")?;
        let [state, leader, awaited, diverged_from] = ["state", "leader", "awaited", "diverged_from"]
            .map(|name| log[name].as_str().unwrap_or_default().to_owned());
        let state_code = LogCode::deserialize(&log["state_code"]).unwrap_or_default();
        let full = log["full"] == 1;
        let state = if full { format!("{state}, but the log is FULL") } else { state };
        let [bytes, conflicts, images, keys_copied, keys_refused, keys_in_doubt] =
            ["bytes", "conflicts", "images", "keys_copied", "keys_refused", "keys_in_doubt"]
                .map(|name| log[name].as_u64().unwrap_or(0));
        let [version, version_max] = ["version", "version_max"].map(|name| log[name].as_u64().unwrap_or(0));
        let clocks = log.as_object()?.iter().filter(|(name, _)| name.starts_with("clock_difference_seconds"));
        Some(LogStatus {
            clock_difference_seconds: clocks.filter_map(|(_, seconds)| seconds.as_u64()).max().unwrap_or(0),
            clock_wrong: log["clock_wrong"] == 1,
            version,
            version_max,
            diverged_from,
            lost_entries: log["lost_entries"].as_u64().unwrap_or(0),
            synced: log["synced"] == 1,
            disk_slow: log["disk_slow"] == 1,
            checkpoint_bytes: log["checkpoint_bytes"].as_u64().unwrap_or(0),
            checkpoint_trouble: log["checkpoint_trouble"].as_str().filter(|why| !why.is_empty()).map(str::to_owned),
            reloading: log["reloading"] == 1,
            lost_in_conflicts: log["lost_in"] == "conflicts",
            reduced_percent: log["reduced_percent"].as_u64().unwrap_or(0),
            backlog_percent: log["backlog_percent"].as_u64().unwrap_or(0),
            full_in_seconds: log["full_in_seconds"].as_u64().unwrap_or(0),
            overflowed: log["overflowed"] == 1,
            rebuilding: log["rebuilding"] == 1,
            keys_stale: log["keys_stale"].as_u64().unwrap_or(0),
            shortfalls: log["shortfalls"].as_u64().unwrap_or(0),
            enabled: log["enabled"] == 1,
            state,
            state_code,
            full,
            shards_held: log["shards_held"].as_u64().unwrap_or(0),
            leader,
            awaited,
            bytes,
            conflicts,
            images,
            keys_copied,
            keys_refused,
            keys_in_doubt,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_log_keeps_the_code_of_its_state() {
        let log = serde_json::json!({ "full": 1, "state": "any words", "state_code": "disk_failed" });
        let log = LogStatus::of(&serde_json::json!({ "log": log })).unwrap();
        assert_eq!((log.state_code, log.full), (LogCode::DiskFailed, true));
    }

    #[test]
    fn figures_of_any_pool() {
        let info = r#"{"service":"dynomite","version":"v0.6","uptime":9,"any name": {"client_connections":2,
            "client_read_requests":3,"client_write_requests":4,"127.0.0.1:1": {"x":1}},
            "kernel": {"route_on":1,"verdicts_routed":5}, "hints": {"pending_a:1":1,"oldest_seconds_a:1":6,
            "unknown_a:1":0,"pending_b:1":0,"oldest_seconds_b:1":9,"unknown_b:1":0}, "datastore": {"up":1},
            "membership": {"excluded":1,"mismatches":1,"mismatch_b:1":"why"}}"#;
        let wanted = Figures {
            log: None,
            version: "v0.6".into(),
            uptime_secs: 9,
            clients: 2,
            requests: 7,
            writes: 4,
            is_datastore_up: Some(true),
            filling: None,
            by_kernel: Some(5),
            behind: [("a:1".to_owned(), 6)].into(),
            healing: Healing { hints: 1, ..Healing::default() },
            is_excluded: true,
            unconfirmed: 0,
            mismatches: [("b:1".to_owned(), (LinkCode::Other, "why".to_owned()))].into(),
            ..Figures::default()
        };
        assert_eq!(Figures::of(info), Some(wanted));
        assert_eq!((Figures::of("OK"), Figures::of("{}")), (None, None));
    }
}
