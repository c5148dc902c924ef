//! The kernel's activity, for the stats port and for the node's own counters.
//! Owns: the last counts. Makes no decisions.

use std::array;

use dynomite_base::stats::render::{Section, Sections};
use dynomite_base::{Histogram, Stat, Stats};
use dynomite_common::reason::{Answers, Reason, Tally};
use dynomite_fastpath::{FastPath, probe};
use dynomite_protocol::resp::lookups::Lookups;
use dynomite_protocol::{Command, Kind, Protocol, kernel_commands};
use serde_json::json;

use super::Kernel;

/// Adds what the kernel answered to what the workers count of requests.
pub(super) struct Counting {
    protocol: Protocol,
    stats: std::sync::Arc<Stats>,
    /// The number of writes and their bytes at the last call, by the command's number.
    writes: Vec<(u64, u64)>,
}

impl Counting {
    pub fn new(protocol: Protocol, stats: std::sync::Arc<Stats>) -> Counting {
        Counting { protocol, stats, writes: Vec::new() }
    }

    pub fn count(&mut self, path: &FastPath) {
        let mut sums: [u64; Stat::COUNT] = array::from_fn(|_| 0);
        // The datastore has no part in these, which are all GETs.
        let hot = path.tally(Reason::LocalHot);
        for stat in [Stat::client_requests, Stat::client_read_requests, Stat::client_replies, Stat::hot_key_hits] {
            sums[stat as usize] = hot.times;
        }
        (sums[Stat::read_hits as usize], sums[Stat::client_bytes_out as usize]) = (hot.times, hot.bytes);
        for (number, command) in kernel_commands(self.protocol) {
            let answers = path.answers(number);
            self.stats
                .set_command(command.verb.0, answers.requests + if command.name == "get" { hot.times } else { 0 });
            for (stat, count) in counted(command, self.protocol, answers) {
                sums[stat as usize] += count;
            }
            if command.kind == Kind::Write {
                self.count_payloads(number as usize, answers);
            }
        }
        for (stat, sum) in Stat::ALL.iter().zip(sums) {
            self.stats.set(*stat, sum);
        }
    }

    /// The kernel only sums the sizes of a command's requests, so all requests since the last call are counted with
    /// their average size.
    fn count_payloads(&mut self, number: usize, answers: Answers) {
        if self.writes.len() <= number {
            self.writes.resize(number + 1, (0, 0));
        }
        let now = (answers.requests, answers.request_bytes);
        let (requests, bytes) = std::mem::replace(&mut self.writes[number], now);
        let (requests, bytes) = (now.0.saturating_sub(requests), now.1.saturating_sub(bytes));
        if requests > 0 {
            let times = u32::try_from(requests).unwrap_or(u32::MAX);
            self.stats.record_times(Histogram::payload_size, bytes / requests, times);
        }
    }
}

/// Returns the stats that a worker would have counted for the same answers.
fn counted(command: &Command, protocol: Protocol, answers: Answers) -> impl Iterator<Item = (Stat, u64)> {
    let Answers { requests, request_bytes, replies, reply_bytes, nils } = answers;
    let of_kind = match command.kind {
        Kind::Read => [
            (Stat::client_read_requests, requests),
            (Stat::read_requests, requests),
            (Stat::read_request_bytes, request_bytes),
            (Stat::read_responses, replies),
            (Stat::read_response_bytes, reply_bytes),
        ],
        Kind::Write => [
            (Stat::client_write_requests, requests),
            (Stat::write_requests, requests),
            (Stat::write_request_bytes, request_bytes),
            (Stat::write_responses, replies),
            (Stat::write_response_bytes, reply_bytes),
        ],
    };
    let of_any = [
        (Stat::client_requests, requests),
        (Stat::client_bytes_in, request_bytes),
        (Stat::client_replies, replies),
        (Stat::client_bytes_out, reply_bytes),
        (Stat::datastore_bytes_out, request_bytes),
        (Stat::datastore_bytes_in, reply_bytes),
    ];
    let Lookups { hits, misses } = Lookups::of_kernel(command, replies, nils);
    let of_redis = [(command.tally.stat(), requests), (Stat::read_hits, hits), (Stat::read_misses, misses)];
    of_any.into_iter().chain(of_kind).chain(of_redis.into_iter().filter(move |_| protocol == Protocol::Resp))
}

/// Rounds to two decimal places.
fn rounded(number: f64) -> f64 {
    (number * 100.0).round() / 100.0
}

impl Kernel {
    fn describe_choice(&self, path: &FastPath) -> serde_json::Value {
        json!({
            "by": "busy_clients_max",
            "busy_clients_max": self.config.kernel.busy_clients_max,
            "answered_by": if path.serves(self.clock.now()) { "kernel" } else { "daemon" },
        })
    }

    /// Returns the document at `/v1/kernel`.
    pub(super) fn document(&self) -> String {
        let state = self.state();
        let route = self.why_off(&state);
        let path = state.path();
        let guarded = self.guard_monitor.as_ref().map_or(&[][..], |guard_monitor| guard_monitor.trials());
        let trials = [("route", probe::route(&state.proven))]
            .into_iter()
            .chain(probe::local_parts(&state.proven))
            .filter_map(|(_, proven)| proven.ok())
            .flatten()
            .chain(guarded);
        let document = json!({
            "mode": self.config.kernel.mode.name(),
            "route": {
                "on": route.is_none(),
                "why": route,
                "flows": path.as_ref().map(|path| path.flows_now()),
                "flows_max": state.flow_budget.flows,
                "flows_max_why": state.flow_budget.why,
                "clients_waiting": path.as_ref().map(|path| path.clients_waiting()),
                "choice": path.as_ref().map(|path| self.describe_choice(path)),
                "testing": matches!(state.proven, Err(probe::Off::Unproven)),
            },
            "local": self.describe_local(&state),
            "guard": self.guard_monitor.as_ref().map(|guard_monitor| guard_monitor.describe()),
            "self_test": trials.map(|trial| json!({
                "name": trial.name,
                "milliseconds": rounded(trial.took.as_secs_f64() * 1e3),
                "fault": trial.fault,
            })).collect::<Vec<_>>(),
            "usage": self.usage_in(&state),
        });
        format!("{document:#}\n")
    }
}

impl Sections for Kernel {
    fn sections(&self) -> Vec<Section> {
        let mut section = Section::new("kernel");
        let state = self.state();
        let route = self.why_off(&state);
        section.gauge("route_on", "1 when the fast path is on", route.is_none().into());
        section.text("route_why", "why the fast path is off", route.unwrap_or_default());
        section.rare();
        if self.config.kernel.wants_local_clients() {
            section.gauge(
                "local_on",
                "1 when requests of local clients skip TCP",
                self.local_settings(&state).is_ok().into(),
            );
            section.gauge(
                "local_flows_now",
                "local clients in the kernel",
                state.path().map_or(0, |path| path.local_flows_now()),
            );
            section.gauge(
                "client_shortcuts_now",
                "local clients that reach the daemon without TCP",
                state.path().map_or(0, |path| path.client_shortcuts_now()),
            );
        }
        if let Some(guard_monitor) = &self.guard_monitor {
            guard_monitor.show(&mut section);
        }
        self.show_usage(&state, &mut section);
        let Ok(proven) = &state.proven else { return vec![section] };
        self.counting().count(&proven.path);
        section.gauge("flows_now", "clients that are adopted or being adopted", proven.path.flows_now().into());
        section.gauge("flows_max", "maximum number of adopted clients", state.flow_budget.flows.into());
        let now = self.clock.now();
        section.gauge(
            "serves",
            "1 if the kernel has answered a request in the last second",
            proven.path.serves(now).into(),
        );
        for (name, value, help) in proven.path.counts().all() {
            section.event(name, help, value);
        }
        let tallies = proven.path.tallies();
        let mut show = |name, help, value: fn(&Tally) -> u64| {
            for (reason, tally) in &tallies {
                section.counter(name, help, value(tally));
                section.labelled("reason", reason.name());
            }
        };
        show("verdicts", "verdicts of the kernel's programs on segments and replies", |tally| tally.times);
        show("verdict_bytes", "bytes of the segments and replies with this verdict", |tally| tally.bytes);
        vec![section]
    }
}
