//! One look at a node (`/v1/overview`), and what happened between two looks.
//! Owns: rates and percentiles. Knows nothing of: terminals, sockets.

use serde_json::Value;

/// A peer or node as the asked node sees it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PeerRow {
    pub address: String,
    pub datacenter: String,
    pub rack: String,
    pub state: String,
    pub is_up: bool,
    pub is_datastore_up: bool,
    /// 99 % of its replies took no longer, in seconds; `None`: there were none.
    pub latency: Option<f64>,
    pub missed_writes: u64,
    pub waiting: u64,
    /// `None`: the node keeps no hints.
    pub hints: Option<u64>,
    pub hints_oldest_seconds: u64,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Percentiles {
    pub name: &'static str,
    /// 50, 99 and 99.9 %, in seconds; `None`: there was no request.
    pub values: Option<[f64; 3]>,
}

/// The displayed data: the newest document, and rates since the one before.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    document: Value,
}

impl Snapshot {
    pub fn of(document: Value) -> Option<Snapshot> {
        document.get("counters")?;
        Some(Snapshot { document })
    }

    fn at(&self, path: &str) -> &Value {
        self.document.pointer(path).unwrap_or(&Value::Null)
    }

    pub fn text(&self, path: &str) -> &str {
        self.at(path).as_str().unwrap_or("-")
    }

    pub fn number(&self, path: &str) -> f64 {
        self.at(path).as_f64().unwrap_or(0.0)
    }

    pub fn flag(&self, path: &str) -> Option<bool> {
        self.at(path).as_bool()
    }

    pub fn list(&self, path: &str) -> &[Value] {
        self.at(path).as_array().map_or(&[], Vec::as_slice)
    }

    /// Returns how much a counter grew per second. A node that was restarted begins at 0.
    pub fn rate(&self, before: &Snapshot, counter: &str) -> f64 {
        let path = format!("/counters/{counter}");
        let seconds = self.since(before);
        if seconds <= 0.0 {
            return 0.0;
        }
        (self.number(&path) - before.number(&path)).max(0.0) / seconds
    }

    /// Returns the seconds from another sample to this one.
    pub fn since(&self, before: &Snapshot) -> f64 {
        (self.number("/at") - before.number("/at")) / 1e6
    }

    /// Returns the part of the requests that the kernel answered.
    pub fn kernel_share(&self, before: &Snapshot) -> Option<f64> {
        let requests = self.rate(before, "requests");
        (requests > 0.0).then(|| (self.rate(before, "kernel") / requests).min(1.0))
    }

    pub fn latencies(&self, before: &Snapshot) -> [Percentiles; 3] {
        ["read", "write", "datastore"].map(|name| Percentiles {
            name,
            values: {
                let path = format!("/latency/{name}");
                percentiles(&self.buckets(self.list(&path), before, before.list(&path)), self.list("/latency/limits"))
            },
        })
    }

    /// Returns what came into the buckets since the sample `before`. Empty buckets at the end may be left out.
    fn buckets(&self, now: &[Value], before: &Snapshot, earlier: &[Value]) -> Vec<f64> {
        let number = |value: &Value| value.as_f64().unwrap_or(0.0);
        // The node empties its buckets from time to time.
        let is_comparable = self.at("/latency/epoch") == before.at("/latency/epoch");
        let earlier = earlier.iter().map(|count| if is_comparable { number(count) } else { 0.0 });
        now.iter()
            .zip(earlier.chain(std::iter::repeat(0.0)))
            .map(|(now, before)| (number(now) - before).max(0.0))
            .collect()
    }

    pub fn peers(&self, before: &Snapshot) -> Vec<PeerRow> {
        let text = |peer: &Value, name: &str| peer[name].as_str().unwrap_or("-").to_owned();
        let buckets = |peer: &Value| {
            let earlier = before.list("/peers").iter().find(|earlier| earlier["address"] == peer["address"]);
            let list =
                |peer: Option<&Value>| peer.and_then(|peer| peer["latency"].as_array()).cloned().unwrap_or_default();
            self.buckets(&list(Some(peer)), before, &list(earlier))
        };
        let peers = self.list("/peers").iter().map(|peer| PeerRow {
            address: text(peer, "address"),
            datacenter: text(peer, "datacenter"),
            rack: text(peer, "rack"),
            state: text(peer, "state"),
            is_up: peer["up"].as_bool().unwrap_or(false),
            is_datastore_up: peer["datastore_up"].as_bool().unwrap_or(true),
            latency: percentiles(&buckets(peer), self.list("/latency/limits")).map(|[_, most, _]| most),
            missed_writes: peer["missed_writes"].as_u64().unwrap_or(0),
            waiting: peer["waiting"].as_u64().unwrap_or(0),
            hints: peer["hints_pending"].as_u64(),
            hints_oldest_seconds: peer["hints_oldest_seconds"].as_u64().unwrap_or(0),
        });
        peers.collect()
    }
}

/// A value lies between the start of its bucket and that of the next one: the middle is taken.
fn percentiles(buckets: &[f64], limits: &[Value]) -> Option<[f64; 3]> {
    let all: f64 = buckets.iter().sum();
    if all == 0.0 {
        return None;
    }
    let start = |index: usize| limits.get(index).and_then(Value::as_f64);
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
        assert_eq!((second.rate(&first, "requests"), second.kernel_share(&first)), (200.0, Some(0.25)));
        assert_eq!(sample(14, 7, 0, [0; 4]).rate(&second, "requests"), 0.0, "it was started anew");
        assert_eq!((first.rate(&first, "requests"), first.kernel_share(&first)), (0.0, None));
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
            sample.document["peers"] =
                json!([{ "address": "a", "latency": latency, "datastore_up": latency.len() < 2 }]);
            sample
        };
        let of = |now: &[u64], before: &[u64]| with_peer(now).peers(&with_peer(before))[0].latency;
        assert_eq!(of(&[5, 0, 7], &[5]), Some(0.0006), "the longer list is the newer one");
        assert_eq!((of(&[5, 7], &[5, 7]), of(&[], &[])), (None, None));
        assert_eq!(with_peer(&[1]).peers(&Snapshot::default())[0].latency, Some(0.00015), "it is a new peer");
        assert_eq!(
            [with_peer(&[1]), with_peer(&[1, 2])].map(|sample| sample.peers(&sample)[0].is_datastore_up),
            [true, false]
        );
    }

    #[test]
    fn an_invalid_overview_is_refused() {
        assert!(Snapshot::of(json!({ "service": "dynomite" })).is_none());
    }
}
