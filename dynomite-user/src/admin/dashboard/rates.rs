//! One look at a node (`/v1/overview`), and what happened between two looks.
//! Owns: rates and percentiles, for `history` and `dynomite top`. Knows nothing of: terminals, sockets.

use serde_json::Value;

use crate::admin::api::{Counters, Overview, OverviewPeer};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Percentiles {
    pub name: &'static str,
    /// 50, 99 and 99.9 %, in seconds; `None`: there was no request.
    pub values: Option<[f64; 3]>,
}

/// The state of a node at one time.
pub type Snapshot = Overview;

impl Snapshot {
    pub fn of(document: Value) -> Option<Snapshot> {
        document.get("counters")?;
        serde_json::from_value(document).ok()
    }

    /// Returns how much a counter grew per second. A node that was restarted begins at 0.
    pub fn rate(&self, before: &Snapshot, counter: fn(&Counters) -> f64) -> f64 {
        let seconds = self.since(before);
        if seconds <= 0.0 { 0.0 } else { (counter(&self.counters) - counter(&before.counters)).max(0.0) / seconds }
    }

    pub fn request_rate(&self, before: &Snapshot) -> f64 {
        self.rate(before, |counters| counters.requests as f64)
    }

    /// Returns the seconds from another sample to this one.
    pub fn since(&self, before: &Snapshot) -> f64 {
        (self.at as f64 - before.at as f64) / 1e6
    }

    /// Returns the part of the requests that the kernel answered.
    pub fn kernel_share(&self, before: &Snapshot) -> Option<f64> {
        let requests = self.request_rate(before);
        (requests > 0.0).then(|| (self.rate(before, |counters| counters.kernel as f64) / requests).min(1.0))
    }

    pub fn latencies(&self, before: &Snapshot) -> [Percentiles; 3] {
        let (now, old) = (&self.latency, &before.latency);
        [
            ("read", &now.read, &old.read),
            ("write", &now.write, &old.write),
            ("datastore", &now.datastore, &old.datastore),
        ]
        .map(|(name, now, old)| Percentiles { name, values: self.percentiles_since(now, before, old) })
    }

    /// Returns the part of the requests' time that each stage of the log has taken, the largest first. It is empty without requests.
    pub fn stage_shares(&self, before: &Snapshot) -> Vec<(&str, f64)> {
        let earlier = |at: usize| before.latency.stages.get(at).map_or(0.0, |old| old.seconds);
        let added =
            self.latency.stages.iter().enumerate().map(|(at, now)| (now.stage.as_str(), now.seconds - earlier(at)));
        let mut shares: Vec<(&str, f64)> = added.filter(|(_, seconds)| *seconds > 0.0).collect();
        let all: f64 = shares.iter().map(|(_, seconds)| seconds).sum();
        shares.iter_mut().for_each(|(_, seconds)| *seconds /= all);
        shares.sort_by(|one, other| other.1.total_cmp(&one.1));
        shares
    }

    /// Returns the 99th percentile of a peer's latency in seconds, or `None` if it sent no reply since `before`.
    pub fn peer_latency(&self, peer: &OverviewPeer, before: &Snapshot) -> Option<f64> {
        let old = before.peers.iter().find(|old| old.address == peer.address).and_then(|old| old.latency.as_deref());
        self.percentiles_since(peer.latency.as_deref()?, before, old.unwrap_or_default()).map(|[_, p99, _]| p99)
    }

    /// Returns the percentiles of what was counted since the sample `before`. Empty buckets at the end may be left out.
    fn percentiles_since(&self, now: &[u64], before: &Snapshot, old: &[u64]) -> Option<[f64; 3]> {
        // The node empties its buckets from time to time.
        let old = if self.latency.epoch == before.latency.epoch { old } else { &[] };
        let added =
            now.iter().zip(old.iter().chain(std::iter::repeat(&0))).map(|(now, old)| now.saturating_sub(*old) as f64);
        percentiles(&added.collect::<Vec<_>>(), &self.latency.limits)
    }
}

/// A value lies between the start of its bucket and that of the next one: the middle is taken.
fn percentiles(buckets: &[f64], limits: &[u64]) -> Option<[f64; 3]> {
    let all: f64 = buckets.iter().sum();
    if all == 0.0 {
        return None;
    }
    let start = |index: usize| limits.get(index).map(|limit| *limit as f64);
    Some([0.5, 0.99, 0.999].map(|part| {
        let mut seen = 0.0;
        let found = buckets.iter().position(|count| {
            seen += count;
            seen >= all * part
        });
        let index = found.unwrap_or(buckets.len().saturating_sub(1));
        let low = start(index).unwrap_or(0.0);
        (low + start(index + 1).unwrap_or(low)) / 2.0 / 1e6
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn sample(at: u64, requests: u64, epoch: u64, read: [u64; 4]) -> Snapshot {
        let document = json!({
            "at": at * 1_000_000,
            "counters": { "requests": requests, "kernel": requests / 4 },
            "latency": { "epoch": epoch, "limits": [100, 200, 400, 800], "read": read, "write": [], "datastore": [0, 0, 0, 0] },
        });
        Snapshot::of(document).expect("a document")
    }

    #[test]
    fn rates_are_per_second_and_never_below_zero() {
        let (first, second) = (sample(10, 100, 0, [0; 4]), sample(12, 500, 0, [0; 4]));
        assert_eq!((second.request_rate(&first), second.kernel_share(&first)), (200.0, Some(0.25)));
        assert_eq!(sample(14, 7, 0, [0; 4]).request_rate(&second), 0.0, "it was started anew");
        assert_eq!((first.request_rate(&first), first.kernel_share(&first)), (0.0, None));
    }

    #[test]
    fn percentiles_cover_the_interval_between_samples() {
        let before = sample(1, 0, 0, [1000, 0, 0, 0]);
        let read = |sample: &Snapshot| sample.latencies(&before)[0].values;
        assert_eq!(read(&sample(2, 0, 0, [1000, 98, 2, 0])), Some([0.0003, 0.0006, 0.0006]));
        assert_eq!(read(&sample(2, 0, 0, [1000, 0, 0, 0])), None);
        assert_eq!(read(&sample(2, 0, 1, [0, 0, 0, 5])), Some([0.0008, 0.0008, 0.0008]), "emptied in between");
        assert_eq!(sample(2, 0, 0, [0; 4]).latencies(&before)[1].values, None);
    }

    #[test]
    fn peer_latency_covers_the_interval_between_samples() {
        let with_peer = |latency: &[u64]| {
            let mut sample = sample(1, 0, 0, [0; 4]);
            let peers = json!([{ "address": "a", "latency": latency, "datastore_up": latency.len() < 2 }]);
            sample.peers = serde_json::from_value(peers).expect("peers");
            sample
        };
        let since = |now: Snapshot, before: Snapshot| now.peer_latency(&now.peers[0], &before);
        let of = |now: &[u64], before: &[u64]| since(with_peer(now), with_peer(before));
        assert_eq!(of(&[5, 0, 7], &[5]), Some(0.0006), "the longer list is the newer one");
        assert_eq!((of(&[5, 7], &[5, 7]), of(&[], &[])), (None, None));
        assert_eq!(since(with_peer(&[1]), Snapshot::default()), Some(0.00015), "it is a new peer");
        assert_eq!(
            [with_peer(&[1]), with_peer(&[1, 2])].map(|sample| sample.peers[0].datastore_up),
            [Some(true), Some(false)]
        );
    }

    #[test]
    fn an_invalid_overview_is_refused() {
        assert!(Snapshot::of(json!({ "service": "dynomite" })).is_none());
    }
}
