//! This node's part in INFO, SLOWLOG, LATENCY HISTOGRAM and CONFIG SET.

use dynomite_base::stats::histogram::MICROSECONDS;
use dynomite_base::stats::slow_log::{SlowLogEntry, SlowLogKind};
use dynomite_base::{Histogram, Stat, epoch_millis, lock};
use dynomite_state::ClientInfo;
use dynomite_state::console::{Console, Info};

use super::Admin;

impl Console for Admin {
    fn info(&self) -> Info {
        let total = |stat| self.registry.total(stat);
        let (control, identity) = (&self.control, &self.identity);
        let not_ready = self.not_ready();
        let (requests, by_kernel) = (total(Stat::client_requests), self.registry.kernel().get(Stat::client_requests));
        let share = by_kernel as f64 * 100.0 / requests.max(1) as f64;
        // It counts the peers when it is asked.
        self.sections();
        let hints = control.replication.hints.places(epoch_millis());
        let count = |is_counted: fn(&ClientInfo) -> bool| {
            control.clients.roster().values().filter(|info| is_counted(info)).count()
        };
        let clients = vec![
            ("connected_clients", control.clients.count().to_string()),
            ("blocked_clients", count(|info| info.activity.is_blocked()).to_string()),
            ("tracking_clients", count(|info| info.session.tracking().is_some()).to_string()),
            ("pubsub_clients", count(|info| info.begun.is_subscribed()).to_string()),
            ("watching_clients", count(|info| info.begun.is_watching).to_string()),
            ("client_connections_accepted", total(Stat::client_accepted).to_string()),
            ("client_connections_refused", total(Stat::client_connections_refused).to_string()),
            ("client_connections_encrypted", total(Stat::client_connections_encrypted).to_string()),
        ];
        let node = vec![
            ("dynomite_version", identity.version.clone()),
            ("dynomite_process_id", std::process::id().to_string()),
            ("dynomite_uptime_in_seconds", self.started.elapsed().as_secs().to_string()),
            ("dynomite_datacenter", identity.datacenter.clone()),
            ("dynomite_rack", identity.rack.clone()),
            ("dynomite_state", control.node.state().name().to_owned()),
            ("dynomite_ready", if not_ready.is_empty() { "yes" } else { "no" }.to_owned()),
            ("dynomite_not_ready", not_ready.join(", ")),
            ("dynomite_peers_up", total(Stat::peers_up).to_string()),
            ("dynomite_peers_down", total(Stat::peers_down).to_string()),
            ("dynomite_read_consistency", control.switches.read_consistency().name().to_owned()),
            ("dynomite_write_consistency", control.switches.write_consistency().name().to_owned()),
            ("dynomite_requests", requests.to_string()),
            ("dynomite_requests_by_kernel", by_kernel.to_string()),
            ("dynomite_kernel_share", format!("{share:.1}%")),
            ("dynomite_writes_missed", total(Stat::writes_missed).to_string()),
            ("dynomite_hints", hints.iter().map(|(_, backlog)| backlog.keys).sum::<usize>().to_string()),
            ("dynomite_replicas_behind", hints.len().to_string()),
        ];
        // The datastore counts the log's own commands, and the writes of all nodes.
        let own = [
            ("total_connections_received", Stat::client_accepted),
            ("total_commands_processed", Stat::client_requests),
            ("keyspace_hits", Stat::read_hits),
            ("keyspace_misses", Stat::read_misses),
        ];
        let own = own.into_iter().filter(|_| control.replication.mode.has_log());
        let mut own: Vec<_> = own.map(|(name, stat)| (name, total(stat).to_string())).collect();
        // StackExchange.Redis goes on using a former master for as long as that claims the role.
        let sentinels = lock(&control.sentinels);
        if !not_ready.is_empty() && sentinels.is_isolated() && sentinels.best_other().is_some() {
            own.push(("role", "slave".to_owned()));
        }
        Info { clients, own, node }
    }

    fn is_ready(&self) -> bool {
        self.not_ready().is_empty()
    }

    fn slow_requests(&self, most: usize) -> Vec<SlowLogEntry> {
        self.registry.slow_log(SlowLogKind::Slow, most)
    }

    fn clear_slow_requests(&self) {
        self.registry.clear_slow_log(SlowLogKind::Slow);
    }

    fn latencies(&self) -> Vec<(&'static str, Vec<(u64, u64)>)> {
        let classes = [
            ("read", Histogram::latency_read),
            ("write", Histogram::latency_write),
            ("blocking", Histogram::latency_blocking),
        ];
        let latencies = classes.map(|(class, histogram)| {
            let limits = MICROSECONDS.into_iter().chain([u64::MAX]);
            let counts = self.registry.distribution(histogram).counts;
            let sums = limits.zip(counts).scan(0, |sum, (limit, count)| {
                *sum += count;
                Some((limit, *sum))
            });
            (class, sums.collect())
        });
        latencies.into()
    }

    fn set(&self, options: &[(String, String)]) -> Result<(), String> {
        self.service.as_ref().ok_or("this node has no configuration file")?.set(options)
    }
}
