//! The faults of a simulated cluster and their times.
//! Owns: the plan, which is derived from the seed before the run. `world` executes it.

use std::time::Duration;

use dynomite_base::Moment;
use dynomite_tests::random::Random;

#[derive(Clone, Debug)]
pub enum Fault {
    /// A node's process dies and is restarted, perhaps without the file of its hints.
    Crash {
        node: usize,
        has_disk: bool,
        until: Moment,
    },
    /// A node's process is stopped, as by SIGSTOP. Its datastore goes on.
    Pause {
        node: usize,
        until: Moment,
    },
    /// These nodes are cut off from all others.
    Partition {
        nodes: Vec<usize>,
        until: Moment,
    },
    /// Two nodes are cut off from each other.
    Cut {
        nodes: (usize, usize),
        until: Moment,
    },
    /// One direction between two nodes is slower.
    Delay {
        from: usize,
        to: usize,
        by: Duration,
        until: Moment,
    },
    DatastoreSlow {
        node: usize,
        takes: Duration,
        until: Moment,
    },
    DatastoreHangs {
        node: usize,
        until: Moment,
    },
    /// It is restarted, perhaps without its data.
    DatastoreDies {
        node: usize,
        has_disk: bool,
        until: Moment,
    },
    /// A node's clock is set to a wrong time, and corrected later.
    Clock {
        node: usize,
        skew: i64,
        until: Moment,
    },
    /// A connection is reset; data in transit is lost. The number selects the connection.
    Reset {
        pick: usize,
    },
    /// A client disconnects.
    ClientLeaves {
        client: usize,
    },
    /// Invalid data is sent to a peer port.
    Stranger {
        node: usize,
        bytes: Vec<u8>,
    },
}

impl Fault {
    /// Returns the end of the fault.
    pub fn until(&self) -> Option<Moment> {
        match self {
            Fault::Crash { until, .. }
            | Fault::Pause { until, .. }
            | Fault::Partition { until, .. }
            | Fault::Cut { until, .. }
            | Fault::Delay { until, .. }
            | Fault::DatastoreSlow { until, .. }
            | Fault::DatastoreHangs { until, .. }
            | Fault::Clock { until, .. }
            | Fault::DatastoreDies { until, .. } => Some(*until),
            Fault::Reset { .. } | Fault::ClientLeaves { .. } | Fault::Stranger { .. } => None,
        }
    }

    pub fn postponed(mut self, by: Duration) -> Fault {
        if let Fault::Crash { until, .. }
        | Fault::Pause { until, .. }
        | Fault::Partition { until, .. }
        | Fault::Cut { until, .. }
        | Fault::Delay { until, .. }
        | Fault::DatastoreSlow { until, .. }
        | Fault::DatastoreHangs { until, .. }
        | Fault::Clock { until, .. }
        | Fault::DatastoreDies { until, .. } = &mut self
        {
            *until = *until + by;
        }
        self
    }
}

impl Fault {
    /// Returns true if the fault affects the requests that node `one` sends to the datastore of node `other`.
    pub fn troubles(&self, one: usize, other: usize) -> bool {
        match self {
            Fault::Crash { node, .. } | Fault::Pause { node, .. } => [one, other].contains(node),
            Fault::DatastoreSlow { node, .. }
            | Fault::DatastoreHangs { node, .. }
            | Fault::DatastoreDies { node, .. } => *node == other,
            Fault::Partition { nodes, .. } => nodes.contains(&one) != nodes.contains(&other),
            Fault::Cut { nodes, .. } => one != other && [(one, other), (other, one)].contains(nodes),
            // A machine's path to itself leads to its datastore.
            Fault::Delay { from, to, .. } if from == to => *to == other,
            Fault::Delay { from, to, .. } => [(one, other), (other, one)].contains(&(*from, *to)),
            // The history has a reset as a fault without duration of the path that was selected.
            Fault::Reset { .. } => false,
            Fault::Clock { .. } | Fault::ClientLeaves { .. } | Fault::Stranger { .. } => false,
        }
    }
}

/// Returns the faults in the order of their beginning. All of them end before `end`.
pub fn plan(random: &mut Random, nodes: usize, clients: usize, end: Moment) -> Vec<(Moment, Fault)> {
    let mut plan = Vec::new();
    for _ in 0..1 + random.below(10) {
        let at = Moment(random.below(end.0 as usize * 8 / 10) as u64);
        let lasts = Duration::from_millis(random.pick(&[20, 200, 800, 1000, 1300, 3000, 8000]));
        let until = (at + lasts).min(end);
        let node = random.below(nodes);
        let other = random.below(nodes);
        let has_disk = random.below(4) > 0;
        let fault = match random.below(17) {
            16 => Fault::Clock { node, skew: skew(random), until },
            0..2 => Fault::Crash { node, has_disk, until },
            2..4 => {
                let some = (0..nodes).filter(|_| random.one_in(3)).collect();
                Fault::Partition { nodes: some, until }
            }
            4..6 => Fault::Cut { nodes: (node, other), until },
            6 => Fault::Delay { from: node, to: other, by: Duration::from_millis(random.pick(&[5, 100, 700])), until },
            7 => Fault::DatastoreSlow { node, takes: Duration::from_millis(random.pick(&[1, 20, 300])), until },
            8..10 => Fault::DatastoreHangs { node, until },
            10 => Fault::DatastoreDies { node, has_disk, until },
            11..13 => Fault::Reset { pick: random.below(1 << 20) },
            13..16 if clients > 0 => Fault::ClientLeaves { client: random.below(clients) },
            _ => Fault::Stranger { node, bytes: nonsense(random) },
        };
        plan.push((at, fault));
    }
    plan.sort_by_key(|(at, _)| *at);
    plan
}

/// Returns the error of a clock in microseconds.
pub fn skew(random: &mut Random) -> i64 {
    let most = random.pick(&[0, 1_000, 50_000, 2_000_000, 100_000_000]);
    random.between(-most, most)
}

/// Returns messages that are incomplete, wrong or unexpected, and random bytes.
fn nonsense(random: &mut Random) -> Vec<u8> {
    let mut bytes = Vec::new();
    for _ in 0..1 + random.below(4) {
        match random.below(7) {
            0 => {
                let len = random.below(200);
                bytes.extend(random.bytes(len));
            }
            1 => bytes.extend_from_slice(b"   $2014$ 7 5 0 1 1 *1 d *5\r\n+OK\r\n"),
            2 => bytes.extend_from_slice(b"   $2014$ 18446744073709551615 3 0 1 1 *1 d *99\r\n*1\r\n$4\r\nPING\r\n"),
            3 => bytes.extend_from_slice(b"   $2014$ 3 3 0 1 1 *1 d *99999999999999999999\r\n*2\r\n$-1\r\n"),
            4 => bytes.extend_from_slice(b"   $2014$ 3 8 0 1 1 *1 d *9\r\nwhatever "),
            5 => bytes.extend_from_slice(b"   $2014$ 1 7 0 1 1 *1 a *37\r\n"),
            _ => bytes.extend_from_slice(b"   $2014$ 3 3 0 1 1 *1 "),
        }
    }
    bytes
}
