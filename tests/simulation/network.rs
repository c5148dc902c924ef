//! The network of a simulated cluster: connections between machines, on virtual time.
//! Owns: what is in transit and when it arrives. Knows nothing of: the meaning of the bytes.
//!
//! The bytes of a connection arrive in order, in pieces of any size. Different connections between the same machines
//! may have different delays. A reset connection loses everything in transit. A cut between machines delays everything
//! until it heals, like a network that loses packets and TCP that resends them. Data of connections that were closed
//! meanwhile is not resent, and the other end is not notified.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_tests::random::Random;

/// A machine. A node and its datastore share one. So do the clients of a node, which are never cut off from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MachineId(pub u16);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnId(pub u32);

/// The ports to which connections are made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Port {
    Clients(usize),
    Peers(usize),
    Datastore(usize),
}

/// The holder of one end of a connection. `number` is chosen by the holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    Client(usize),
    /// A node, and the number of its restarts.
    Node(usize, u32),
    /// The healer of a node.
    Healer(usize, u32),
    Datastore(usize),
    /// A sender of invalid data.
    Stranger,
}

#[derive(Debug)]
pub enum Notice {
    /// A connection request to this port.
    Knock(Port),
    Connected,
    Refused,
    Bytes(Vec<u8>),
    Closed,
}

/// An event at one end of a connection.
#[derive(Debug)]
pub struct Arrival {
    pub conn: ConnId,
    /// The end concerned: 0 has connected, 1 has accepted.
    pub side: usize,
    pub notice: Notice,
}

struct Conn {
    ends: [End; 2],
    /// Data sent to this end from now on is lost.
    cut: [bool; 2],
    /// One end was closed by `abort`.
    is_aborted: bool,
    /// Data in transit to each end, in order. There are at least as many entries as scheduled arrivals.
    queues: [VecDeque<Notice>; 2],
    /// Arrival time of the latest data for each end.
    last_at: [Moment; 2],
}

#[derive(Clone, Copy)]
struct End {
    place: MachineId,
    holder: Option<Holder>,
    open: bool,
}

/// One direction between two machines.
#[derive(Default)]
struct Path {
    /// Number of active cuts.
    cuts: u32,
    /// Arrivals that are delayed by a cut.
    held: VecDeque<Due>,
    slow: Duration,
}

/// The next entry of the queue arrives at this end of a connection.
type Due = (ConnId, usize);

struct Scheduled {
    at: Moment,
    order: u64,
    due: Due,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    /// Reversed, so that the heap returns the earliest entry first.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.order).cmp(&(self.at, self.order))
    }
}

pub struct Network {
    random: Random,
    conns: Vec<Conn>,
    paths: BTreeMap<(MachineId, MachineId), Path>,
    /// The machines whose node is paused, each with the arrivals that wait for it.
    paused: BTreeMap<MachineId, Vec<Due>>,
    queue: BinaryHeap<Scheduled>,
    order: u64,
    /// Minimum delay in one direction.
    latency: Box<dyn Fn(MachineId, MachineId) -> Duration>,
}

impl Network {
    pub fn new(seed: u64, latency: impl Fn(MachineId, MachineId) -> Duration + 'static) -> Network {
        Network {
            random: Random::from_seed(seed),
            conns: Vec::new(),
            paths: BTreeMap::new(),
            paused: BTreeMap::new(),
            queue: BinaryHeap::new(),
            order: 0,
            latency: Box::new(latency),
        }
    }

    pub fn dial(&mut self, from: MachineId, holder: Holder, to: MachineId, port: Port, now: Moment) -> ConnId {
        let conn = ConnId(self.conns.len() as u32);
        let ends = [End { place: from, holder: Some(holder), open: true }, End { place: to, holder: None, open: true }];
        self.conns.push(Conn {
            ends,
            cut: [false; 2],
            is_aborted: false,
            queues: Default::default(),
            last_at: [Moment(0); 2],
        });
        self.post(conn, 1, Notice::Knock(port), now);
        conn
    }

    /// Accepts a connection request.
    pub fn accept(&mut self, conn: ConnId, holder: Holder, now: Moment) {
        self.conns[conn.0 as usize].ends[1].holder = Some(holder);
        self.post(conn, 0, Notice::Connected, now);
    }

    pub fn refuse(&mut self, conn: ConnId, now: Moment) {
        self.conns[conn.0 as usize].ends[1].open = false;
        self.post(conn, 0, Notice::Refused, now);
    }

    /// Sends from `side` to the other end, possibly in pieces.
    pub fn send(&mut self, conn: ConnId, side: usize, bytes: Vec<u8>, now: Moment) {
        debug_assert!(self.conns[conn.0 as usize].ends[side].open, "nobody sends on what it closed");
        let mut rest = bytes;
        while rest.len() > 1 && self.random.one_in(8) {
            let behind = rest.split_off(1 + self.random.below(rest.len() - 1));
            self.post(conn, 1 - side, Notice::Bytes(rest), now);
            rest = behind;
        }
        if !rest.is_empty() {
            self.post(conn, 1 - side, Notice::Bytes(rest), now);
        }
    }

    /// Closes an end after everything sent has arrived.
    pub fn close(&mut self, conn: ConnId, side: usize, now: Moment) {
        let end = &mut self.conns[conn.0 as usize].ends[side];
        if std::mem::take(&mut end.open) {
            self.post(conn, 1 - side, Notice::Closed, now);
        }
    }

    /// Closes an end immediately. Sent data may be lost, and is lost if a cut delays it.
    pub fn abort(&mut self, conn: ConnId, side: usize, now: Moment) {
        let ends = &self.conns[conn.0 as usize].ends;
        if !ends[side].open {
            return;
        }
        let is_cut = self.paths.get(&(ends[side].place, ends[1 - side].place)).is_some_and(|path| path.cuts > 0);
        self.conns[conn.0 as usize].ends[side].open = false;
        self.conns[conn.0 as usize].is_aborted = true;
        if is_cut || self.random.one_in(2) {
            self.lose(conn, 1 - side);
        }
        if !is_cut {
            self.post_anyway(conn, 1 - side, Notice::Closed, now);
        }
    }

    /// Resets a connection at both ends. Data in transit is lost.
    pub fn reset(&mut self, conn: ConnId, now: Moment) {
        for side in [0, 1] {
            self.lose(conn, side);
            self.post_anyway(conn, side, Notice::Closed, now);
        }
    }

    /// Closes every connection of a holder, like a process that dies. Its last data may be lost.
    pub fn close_all(&mut self, holder: Holder, now: Moment) {
        for number in 0..self.conns.len() {
            for side in [0, 1] {
                let end = self.conns[number].ends[side];
                if end.holder == Some(holder) && end.open {
                    let conn = ConnId(number as u32);
                    if self.random.one_in(2) {
                        self.lose(conn, 1 - side);
                    }
                    self.conns[number].ends[side].open = false;
                    self.post_anyway(conn, 1 - side, Notice::Closed, now);
                }
            }
        }
    }

    /// Drops everything in transit to this end, except the end of the connection.
    fn lose(&mut self, conn: ConnId, side: usize) {
        let conn = &mut self.conns[conn.0 as usize];
        conn.cut[side] = true;
        conn.queues[side].retain(|notice| matches!(notice, Notice::Knock(_) | Notice::Refused | Notice::Closed));
    }

    pub fn holder(&self, conn: ConnId, side: usize) -> Option<Holder> {
        self.conns[conn.0 as usize].ends[side].holder
    }

    pub fn places(&self, conn: ConnId) -> [MachineId; 2] {
        self.conns[conn.0 as usize].ends.map(|end| end.place)
    }

    /// Returns the connections that are open at both ends.
    pub fn open(&self) -> Vec<ConnId> {
        let is_open = |conn: &Conn| conn.ends.iter().all(|end| end.open && end.holder.is_some());
        (0..self.conns.len()).filter(|n| is_open(&self.conns[*n])).map(|n| ConnId(n as u32)).collect()
    }

    /// Delays everything between two machines, in both directions, until `heal` was called equally often.
    pub fn cut(&mut self, one: MachineId, other: MachineId) {
        for pair in [(one, other), (other, one)] {
            self.paths.entry(pair).or_default().cuts += 1;
        }
    }

    pub fn is_cut(&self, one: MachineId, other: MachineId) -> bool {
        self.paths.get(&(one, other)).is_some_and(|path| path.cuts > 0)
    }

    pub fn heal(&mut self, one: MachineId, other: MachineId, now: Moment) {
        for pair in [(one, other), (other, one)] {
            let path = self.paths.entry(pair).or_default();
            path.cuts = path.cuts.saturating_sub(1);
            if path.cuts > 0 {
                continue;
            }
            // Resent data keeps the order of each connection.
            for due in std::mem::take(&mut path.held) {
                self.schedule(pair, due, now);
            }
        }
    }

    /// Delays everything for the node of this machine until `resume`.
    pub fn pause(&mut self, machine: MachineId) {
        self.paused.entry(machine).or_default();
    }

    /// `heeds_reset` returns true for the connections that the node does not read once they are reset.
    pub fn resume(&mut self, machine: MachineId, now: Moment, heeds_reset: impl Fn(ConnId) -> bool) {
        let held = self.paused.remove(&machine).unwrap_or_default();
        for &due in &held {
            let (id, side) = due;
            let conn = &self.conns[id.0 as usize];
            // The kernel has taken everything during the pause, so the first poll reports the reset together with the data.
            let has_arrived = || held.iter().filter(|other| **other == due).count() >= conn.queues[side].len();
            if conn.is_aborted && heeds_reset(id) && has_arrived() {
                self.lose(id, side);
            }
            self.schedule((machine, machine), due, now);
        }
    }

    /// Adds a delay to one direction.
    pub fn slow(&mut self, from: MachineId, to: MachineId, by: Duration) {
        self.paths.entry((from, to)).or_default().slow = by;
    }

    pub fn next_at(&self) -> Option<Moment> {
        self.queue.peek().map(|scheduled| scheduled.at)
    }

    /// Returns the next event that happens until `now`.
    pub fn pop(&mut self, now: Moment) -> Option<Arrival> {
        loop {
            self.queue.peek().filter(|scheduled| scheduled.at <= now)?;
            let due = self.queue.pop()?.due;
            let (id, side) = due;
            let conn = &mut self.conns[id.0 as usize];
            let pair = (conn.ends[1 - side].place, conn.ends[side].place);
            if let Some(path) = self.paths.get_mut(&pair).filter(|path| path.cuts > 0) {
                path.held.push_back(due);
                continue;
            }
            if let (Some(held), Some(Holder::Node(..) | Holder::Healer(..))) =
                (self.paused.get_mut(&pair.1), conn.ends[side].holder)
            {
                held.push(due);
                continue;
            }
            let Some(notice) = conn.queues[side].pop_front() else { continue };
            if !conn.ends[side].open {
                // Sending to a closed end causes a reset.
                if conn.ends[1 - side].open && matches!(notice, Notice::Bytes(_)) {
                    self.post_anyway(id, 1 - side, Notice::Closed, now);
                }
                continue;
            }
            if matches!(notice, Notice::Closed | Notice::Refused) {
                conn.ends[side].open = false;
            }
            return Some(Arrival { conn: id, side, notice });
        }
    }

    fn post(&mut self, conn: ConnId, side: usize, notice: Notice, now: Moment) {
        if !self.conns[conn.0 as usize].cut[side] {
            self.post_anyway(conn, side, notice, now);
        }
    }

    fn post_anyway(&mut self, conn: ConnId, side: usize, notice: Notice, now: Moment) {
        let Conn { ends, queues, .. } = &mut self.conns[conn.0 as usize];
        queues[side].push_back(notice);
        let pair = (ends[1 - side].place, ends[side].place);
        self.schedule(pair, (conn, side), now);
    }

    fn schedule(&mut self, pair: (MachineId, MachineId), due: Due, now: Moment) {
        let least = (self.latency)(pair.0, pair.1);
        let jitter = match self.random.below(100) {
            0 => least * 20,
            1..20 => least * self.random.below(4) as u32,
            _ => least / (1 + self.random.below(8) as u32),
        };
        let slow = self.paths.get(&pair).map_or(Duration::ZERO, |path| path.slow);
        let last_at = &mut self.conns[due.0.0 as usize].last_at[due.1];
        let at = (now + least + jitter + slow).max(Moment(last_at.0 + 1));
        *last_at = at;
        self.order += 1;
        self.queue.push(Scheduled { at, order: self.order, due });
    }
}
