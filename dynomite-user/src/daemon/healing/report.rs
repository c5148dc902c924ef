//! How far other replicas are behind, as far as this node knows: for `/info` and `/metrics`. And how far the repair of an operator is.

use dynomite_base::moment::epoch_millis;
use dynomite_base::stats::Stat;
use dynomite_base::stats::render::{Section, Sections};
use dynomite_replication::environment::Environment as _;
use dynomite_replication::healing::pass::other_racks;
use dynomite_ring::Place;
use dynomite_state::MissingData;
use dynomite_state::hints::{Backlog, HintCounts};
use dynomite_state::jobs::{JobKind, JobProgress};

use super::HealerThread;
use crate::admin::ComparisonJob;

impl HealerThread {
    pub(super) fn describe(&self) -> Vec<serde_json::Value> {
        let now = epoch_millis();
        let replicas = self.cluster.control.replication.hints.places(now).into_iter().map(|(place, backlog)| {
            serde_json::json!({
                "datacenter": place.datacenter,
                "rack": place.rack,
                "token": place.token.0,
                "keys": backlog.keys,
                "bytes": backlog.bytes,
                "behind_seconds": now.saturating_sub(backlog.since) / 1000,
                "misses_unknown_keys": backlog.unknown_at != 0,
            })
        });
        replicas.collect()
    }

    /// The thread is about to do what was asked for.
    pub(super) fn begin_job(&self) {
        if self.tasks.lock().repair.is_none() {
            return;
        }
        self.cluster.control.replication.jobs.begin_round(self.progress(), || {
            let count = self.cluster.datastore().ok().and_then(|mut datastore| datastore.key_count());
            // The keys of every rack are scanned.
            count.map_or(0, |keys| keys * (1 + other_racks(&self.cluster.topology()).len() as u64))
        });
    }

    /// The thread has done what it could.
    pub(super) fn end_job(&self) {
        let control = &self.cluster.control;
        if control.replication.jobs.is_cancelled(JobKind::Compare) {
            self.tasks.lock().repair = None;
            if control.replication.lacks(MissingData::Keys) {
                tracing::warn!(
                    "copying was cancelled: this node lacks keys and is not read; `dynomite admin rebuild` continues"
                );
            }
        }
        control.replication.jobs.end_round(|| self.tasks.lock().repair.is_some(), epoch_millis(), self.progress());
    }

    /// Begins to copy the keys that this node has gained. A job that runs already goes on with that.
    pub(super) fn fetch(&self) {
        let want = || self.want(|wanted| wanted.repair = Some(ComparisonJob::Rebuild));
        let begun = self.cluster.control.replication.jobs.begin(
            JobKind::Compare,
            "fetch",
            epoch_millis(),
            self.progress(),
            || {
                want();
                Ok(())
            },
        );
        if begun.is_err() {
            want();
        }
    }

    fn progress(&self) -> JobProgress {
        let stats = &self.cluster.stats;
        JobProgress { compared: stats.get(Stat::keys_compared), differing: stats.get(Stat::keys_differing) }
    }
}

impl Sections for HealerThread {
    fn sections(&self) -> Vec<Section> {
        let (now, topology, hints) =
            (epoch_millis(), self.cluster.shown().clone(), &self.cluster.control.replication.hints);
        // Hints for a node that has left are kept in case it returns, but no replica is behind. `/v1/hints` lists them.
        let is_member = |place: &Place| topology.holder(&place.datacenter, &place.rack, place.token).is_some();
        let mut places = hints.places(now);
        places.retain(|(place, _)| is_member(place));
        let mut section = Section::new("hints");
        let counts = hints.counts();
        for (name, help, count) in [
            ("recorded", "keys of which a replica has missed a write", counts.recorded),
            ("healed", "of these, keys that the replica has got since", counts.healed),
            ("dropped", "of these, keys forgotten because of a limit: the replica is compared", counts.dropped),
        ] {
            section.counter(name, help, count);
            section.rare();
        }
        let label = |section: &mut Section, Place { datacenter, rack, token }: &Place| {
            let node = topology.holder(datacenter, rack, *token).and_then(|peer| topology.node(peer));
            section.labelled("peer", node.map_or_else(String::new, |node| format!("{}:{}", node.host, node.port)));
            section.labelled("peer_datacenter", datacenter);
            section.labelled("peer_rack", rack);
        };
        let mut show = |name, help, value: &dyn Fn(&Backlog) -> u64| {
            for (place, backlog) in &places {
                section.gauge(name, help, value(backlog));
                label(&mut section, place);
            }
        };
        show("pending", "keys of which this replica has missed writes", &|backlog| backlog.keys as u64);
        show("bytes", "memory that these hints take", &|backlog| backlog.bytes as u64);
        show("oldest_seconds", "how long the replica has been behind", &|backlog| {
            now.saturating_sub(backlog.since) / 1000
        });
        show("unknown", "1 if it has missed writes of unknown keys as well", &|backlog| {
            u64::from(backlog.unknown_at != 0)
        });
        let mut by_place = hints.counts_by_place();
        by_place.retain(|(place, _)| is_member(place));
        let mut count = |name, help, value: fn(&HintCounts) -> u64| {
            for (place, counts) in &by_place {
                section.counter(name, help, value(counts));
                label(&mut section, place);
            }
        };
        count("peer_healed", "keys with a hint that this replica has got since", |counts| counts.healed);
        count("peer_dropped", "hints for this replica that were forgotten because of a limit", |counts| counts.dropped);
        vec![section]
    }
}
