//! Tests of a whole worker in memory. The test plays its clients, its datastore, its peers and its clock.

mod budget;
mod clients;
mod datastore;
mod peers;
mod series;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::{Address, Stat};
use dynomite_proxy::connection::memory::{InMemory, Input, StreamId, StreamOutput};
use dynomite_proxy::connection::worker::{HOUSEKEEPING, Worker, WorkerSettings};
use dynomite_proxy::coordinator::Requester;
use dynomite_ring::topology::sketch;
use dynomite_ring::{ConsistencyLevel, NodeState};
use dynomite_state::Control;

use crate::daemon::in_memory_settings;

struct Rig {
    worker: Worker<InMemory>,
    /// Attempts to connect that the test has not taken yet.
    datastore_dials: VecDeque<StreamId>,
    peer_dials: VecDeque<StreamId>,
    written: BTreeMap<StreamId, Vec<u8>>,
    ends: BTreeMap<StreamId, StreamOutput>,
}

impl Rig {
    fn new(topology: &str, change: impl FnOnce(&mut WorkerSettings)) -> Rig {
        let mut settings = in_memory_settings(&["timeout: 1000", "preconnect: true", "auto_eject_hosts: false"]);
        settings.coordinator.compares_clocks = false;
        change(&mut settings);
        let control = Control::new(ConsistencyLevel::DcOne, ConsistencyLevel::DcOne, NodeState::Normal);
        let worker = Worker::in_memory(settings, Arc::new(sketch(topology)), Arc::new(control));
        let (datastore_dials, peer_dials, written, ends) = Default::default();
        let mut rig = Rig { worker, datastore_dials, peer_dials, written, ends };
        rig.pass(100);
        rig
    }

    /// Returns a single node, its working datastore connection, and a client.
    fn single(change: impl FnOnce(&mut WorkerSettings)) -> (Rig, StreamId, StreamId) {
        let mut rig = Rig::new("a/r:1", change);
        let (datastore, client) = (rig.accept_datastore(), rig.client());
        (rig, datastore, client)
    }

    fn client(&mut self) -> StreamId {
        self.worker.connect(Requester::Client)
    }

    /// Accepts the next connection to the datastore, and answers its greeting.
    fn accept_datastore(&mut self) -> StreamId {
        let datastore = self.datastore_dials.pop_front().expect("the datastore was dialled");
        self.input(datastore, Input::Connected);
        assert_eq!(self.words(datastore), "MULTI DISCARD PING");
        self.send(datastore, "+OK\r\n+OK\r\n+PONG\r\n");
        datastore
    }

    fn input(&mut self, stream: StreamId, input: Input<'_>) {
        self.worker.input(stream, input);
        self.collect();
    }

    fn send(&mut self, stream: StreamId, text: &str) {
        self.input(stream, Input::Bytes(text.as_bytes()));
    }

    fn pass(&mut self, millis: u64) {
        let until = self.worker.io.now + Duration::from_millis(millis);
        while self.worker.io.now < until {
            self.worker.begin_wakeup(self.worker.io.now + HOUSEKEEPING);
            self.worker.housekeeping();
            self.collect();
        }
    }

    fn collect(&mut self) {
        for (stream, output) in self.worker.outputs() {
            match output {
                StreamOutput::Dial(Address::Unix(_)) => self.datastore_dials.push_back(stream),
                StreamOutput::Dial(Address::Tcp(_)) => self.peer_dials.push_back(stream),
                StreamOutput::Bytes(bytes) => self.written.entry(stream).or_default().extend(bytes),
                end => _ = self.ends.insert(stream, end),
            }
        }
    }

    /// Takes what was written to a connection.
    fn take(&mut self, stream: StreamId) -> Vec<u8> {
        self.written.remove(&stream).unwrap_or_default()
    }

    /// The same as text, without the lengths of RESP.
    fn words(&mut self, stream: StreamId) -> String {
        words(&self.take(stream))
    }

    fn stat(&self, stat: Stat) -> u64 {
        self.worker.stats.get(stat)
    }
}

fn words(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    text.lines().filter(|line| !line.trim_start().starts_with(['*', '$'])).collect::<Vec<_>>().join(" ")
}
