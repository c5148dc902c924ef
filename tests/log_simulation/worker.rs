//! The daemon's worker of one node, with its connections in memory. It has no link to another worker, so whatever its own
//! datastore cannot answer goes through the writer.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dynomite_base::{Address, Moment};
use dynomite_log::call::{Caller, Failure, Outcome, Submission};
use dynomite_protocol::Protocol;
use dynomite_proxy::connection::memory::{InMemory, Input, StreamId, StreamOutput};
use dynomite_proxy::connection::worker::Worker as RealWorker;
use dynomite_proxy::coordinator::Requester;
use dynomite_ring::{ConsistencyLevel, NodeState, Topology};
use dynomite_state::{Control, DatastoreFault};
use dynomite_user::daemon::in_memory_settings;

use crate::datastore::Work;

/// Executes commands on a connection to the datastore, which has this database. Returns the replies.
pub type Serve<'a> = &'a mut dyn FnMut(&mut usize, &[u8]) -> (Vec<u8>, Work);

pub struct Worker {
    real: RealWorker<InMemory>,
    /// The connection of each client.
    clients: BTreeMap<usize, StreamId>,
    /// The connections to the datastore, each with its database.
    datastores: Vec<(StreamId, usize)>,
    /// The commands that wait for a busy datastore.
    to_datastore: VecDeque<(StreamId, Vec<u8>)>,
    is_readable: bool,
    has_news: bool,
    /// A call has failed in the only way after which the worker may close a client.
    may_close: bool,
    /// The clients that it has closed. Their next requests make new connections.
    pub closed: Vec<usize>,
}

impl Worker {
    pub fn new(topology: Topology, protocol: Protocol, level: ConsistencyLevel, now: Moment) -> Worker {
        let datastore = if protocol == Protocol::Memcache { "data_store: 1" } else { "data_store: 0" };
        let control = Arc::new(Control::new(level, level, NodeState::Normal));
        control.datastore.report_datastore(None, Some(DatastoreFault::Log));
        control.replication.mode.choose_log(now);
        let settings = in_memory_settings(&["timeout: 3000", "hash_tag: '{}'", datastore]);
        let mut real = RealWorker::in_memory(settings, topology.into(), control);
        real.begin_wakeup(now);
        let (clients, datastores, to_datastore, closed) = Default::default();
        Worker { real, clients, datastores, to_datastore, is_readable: false, has_news: true, may_close: false, closed }
    }

    pub fn send(&mut self, client: usize, bytes: &[u8], now: Moment) {
        self.real.begin_wakeup(now);
        let stream = *self.clients.entry(client).or_insert_with(|| self.real.connect(Requester::Client));
        self.real.input(stream, Input::Bytes(bytes));
        self.has_news = true;
    }

    pub fn answer(&mut self, answers: Vec<(Caller, Outcome)>, now: Moment) {
        for (caller, outcome) in answers {
            self.may_close |= outcome == Err(Failure::DatastoreUnfit);
            self.real.begin_wakeup(now);
            self.real.coordinator.on_call_answered(caller.number, outcome, usize::MAX, now, &mut self.real.io);
            self.has_news = true;
        }
    }

    pub fn set_topology(&mut self, topology: Arc<Topology>) {
        let gone = self.real.io.peers.set_topology(&topology, &self.real.stats);
        self.real.coordinator.set_topology(topology);
        self.real.drop_peer_links(gone, true);
        self.has_news = true;
    }

    pub fn set_readable(&mut self, is_readable: bool) {
        let fault = |is_readable: bool| (!is_readable).then_some(DatastoreFault::Log);
        if is_readable != self.is_readable {
            self.real.control.datastore.report_datastore(fault(self.is_readable), fault(is_readable));
            self.is_readable = is_readable;
        }
    }

    pub fn has_work(&self) -> bool {
        self.has_news || self.waits_for_datastore()
    }

    pub fn waits_for_datastore(&self) -> bool {
        !self.to_datastore.is_empty()
    }

    /// Does what is due, and appends the bytes for each client. Returns the calls for the writer, and the datastore's work.
    /// `datastore` is `None` while it is busy.
    pub fn run(
        &mut self,
        mut datastore: Option<Serve<'_>>,
        replies: &mut Vec<(usize, Vec<u8>)>,
        now: Moment,
    ) -> (Vec<Submission>, Work) {
        let mut work = Work::default();
        if datastore.is_some() && self.waits_for_datastore() {
            self.real.begin_wakeup(now);
            work += self.ask(&mut datastore);
        }
        while std::mem::take(&mut self.has_news) {
            self.real.begin_wakeup(now);
            for (stream, output) in self.real.outputs() {
                let client = self.clients.iter().find(|(_, own)| **own == stream).map(|(client, _)| *client);
                match (output, client) {
                    (StreamOutput::Bytes(bytes), Some(client)) => replies.push((client, bytes)),
                    (StreamOutput::Shutdown | StreamOutput::Close, Some(client)) if self.may_close => {
                        self.clients.remove(&client);
                        self.closed.push(client);
                        self.input(stream, Input::Closed);
                    }
                    (output, Some(client)) => panic!("client {client} gets {output:?}"),
                    (StreamOutput::Dial(Address::Unix(_)), None) => {
                        self.datastores.push((stream, 0));
                        self.input(stream, Input::Connected);
                    }
                    (StreamOutput::Bytes(bytes), None) if self.datastores.iter().any(|(own, _)| *own == stream) => {
                        self.to_datastore.push_back((stream, bytes));
                        work += self.ask(&mut datastore);
                    }
                    _ => {}
                }
            }
        }
        (std::mem::take(&mut self.real.host.submissions), work)
    }

    fn ask(&mut self, datastore: &mut Option<Serve<'_>>) -> Work {
        let mut all = Work::default();
        while let Some(serve) = datastore
            && let Some((stream, commands)) = self.to_datastore.pop_front()
            // A stream's id may be used again.
            && let Some((_, selected)) = self.datastores.iter_mut().rfind(|(own, _)| *own == stream)
        {
            let (replies, work) = serve(selected, &commands);
            self.input(stream, Input::Bytes(&replies));
            all += work;
        }
        all
    }

    fn input(&mut self, stream: StreamId, input: Input<'_>) {
        self.real.input(stream, input);
        self.has_news = true;
    }
}
