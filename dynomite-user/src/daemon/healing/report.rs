//! How far other replicas are behind, as far as this node knows: for `/info` and `/metrics`. And how far the repair of an operator is.

use dynomite_base::epoch_millis;
use dynomite_base::stats::render::{Section, Sections};
use dynomite_ring::Place;
use dynomite_state::{Backlog, HintCounts};

use super::HealerThread;

impl HealerThread {
    /// Returns the replicas that are behind. The entries of the log that one lacks count as hints, so that the same figures
    /// show a lag in every cluster.
    fn backlogs(&self, now: u64) -> Vec<(Place, Backlog)> {
        let mut places = self.cluster.control.replication.hints.places(now);
        for (place, lag) in self.log.iter().flat_map(|log| log.behind()) {
            let since = now.saturating_sub(lag.age.as_millis() as u64);
            places.retain(|(other, _)| *other != place);
            places.push((place, Backlog { keys: lag.entries as usize, since, ..Backlog::default() }));
        }
        places
    }

    pub(super) fn describe(&self) -> Vec<serde_json::Value> {
        let now = epoch_millis();
        let replicas = self.backlogs(now).into_iter().map(|(place, backlog)| {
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
}

impl Sections for HealerThread {
    fn sections(&self) -> Vec<Section> {
        let (now, topology, hints) =
            (epoch_millis(), self.cluster.shown().clone(), &self.cluster.control.replication.hints);
        // Hints for a node that has left are kept in case it returns, but no replica is behind. `/v1/hints` lists them.
        let is_member = |place: &Place| topology.holder(&place.datacenter, &place.rack, place.token).is_some();
        let mut places = self.backlogs(now);
        places.retain(|(place, _)| is_member(place));
        let mut section = Section::new("hints");
        let counts = hints.counts();
        for (name, help, count) in [
            ("recorded", "keys of which a replica has missed a write", counts.recorded),
            ("healed", "keys with a hint that the replica has got since", counts.healed),
            ("dropped", "hints that were dropped because of a limit: the replica is compared", counts.dropped),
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
        show("pending", "keys or log entries that this replica has missed for a second", &|backlog| {
            backlog.keys as u64
        });
        show("bytes", "memory of the hints for this replica", &|backlog| backlog.bytes as u64);
        show("oldest_seconds", "how long the replica has been behind", &|backlog| {
            now.saturating_sub(backlog.since) / 1000
        });
        show("unknown", "1 if this replica has missed writes of unknown keys", &|backlog| {
            u64::from(backlog.unknown_at != 0)
        });
        let mut by_place = hints.counts_by_place();
        by_place.retain(|(place, _)| is_member(place));
        for (place, _) in &places {
            if by_place.iter().all(|(other, _)| other != place) {
                by_place.push((place.clone(), HintCounts::default()));
            }
        }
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
