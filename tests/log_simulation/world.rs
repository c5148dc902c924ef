//! The nodes with their datastores and files. It does for each writer what the daemon's thread does.

mod alarms;
mod checkpointer;
mod node;
mod settled;

use std::collections::BTreeSet;
use std::time::Instant;

use dynomite_base::Moment;
use dynomite_log::{Limits, NodeFacts, Output, Settings, Version, Writer};
use dynomite_protocol::{Databases, Protocol};
use dynomite_ring::{ConsistencyLevel, HashTag, Partitioner, PeerId, TokenSet};

use self::alarms::AlarmTimers;
use crate::cache::Listing;
use crate::cost::Meter;
use crate::datastore::{Datastore, Work};
use crate::ring::Place;
use crate::worker::Worker;
pub use node::{Node, Slowness};

/// All times are milliseconds.
const EPOCH: u64 = 1_700_000_000_000;
/// A planned change of the leader, and the reports of its first decision, take at most so long.
pub const HAND_OVER: u64 = 400;

pub struct World {
    pub random: fastrand::Rng,
    pub now: u64,
    pub nodes: Vec<Node>,
    /// Nothing passes from the first node to the second one.
    pub cuts: BTreeSet<(usize, usize)>,
    /// Bytes for the clients with these numbers.
    pub replies: Vec<(usize, Vec<u8>)>,
    /// Calls that were in progress at a node when it died.
    pub deaths: Vec<usize>,
    /// The clients that a node has closed, after their `replies`.
    pub closed: Vec<usize>,
    pub bytes_max: usize,
    /// The files may take so many times as much.
    pub disk_factor: u64,
    /// See `Limits::calls`.
    pub call_bytes_max: usize,
    pub jitter: u64,
    pub meter: Meter,
    /// The level of a client that chooses none.
    pub level: ConsistencyLevel,
}

pub fn settings() -> Settings {
    Settings {
        partitioner: Partitioner { tag: Some(HashTag { open: b'{', close: b'}' }), ..Partitioner::default() },
        ..Settings::default()
    }
}

impl World {
    /// `racks` has the number of racks of each datacenter. Each rack has one node.
    #[cfg(test)]
    pub fn new(random: fastrand::Rng, racks: &[usize]) -> World {
        World::of_version(random, racks, Version::NEWEST, |_| vec![vec![0]])
    }

    /// `tokens` returns those of each node of a rack. A node without tokens may join later.
    pub fn with_tokens(
        random: fastrand::Rng,
        racks: &[usize],
        tokens: impl FnMut(&mut fastrand::Rng) -> Vec<Vec<u32>>,
    ) -> World {
        World::of_version(random, racks, Version::NEWEST, tokens)
    }

    /// The same with nodes that read no newer version of the log than this one.
    pub fn of_version(
        mut random: fastrand::Rng,
        racks: &[usize],
        version: Version,
        mut tokens: impl FnMut(&mut fastrand::Rng) -> Vec<Vec<u32>>,
    ) -> World {
        let datacenters = racks.iter().zip(0..).flat_map(|(racks, datacenter)| vec![datacenter; *racks]);
        let mut places = Vec::new();
        for (rack, datacenter) in datacenters.enumerate() {
            places.extend(tokens(&mut random).into_iter().map(|tokens| Place {
                datacenter,
                rack,
                tokens,
                ..Place::default()
            }));
        }
        let node =
            |place| Node { place, datastore: Datastore::new(random.u64(..)), is_datastore_up: true, ..Node::default() };
        let nodes = places.into_iter().map(node).map(|node| Node { version_max: Some(version), ..node }).collect();
        let (jitter, bytes_max) = ([1, 4, 30][random.usize(..3)], [64 << 20, 2 << 20][random.usize(..2)]);
        let (cuts, replies, deaths, closed, meter) = Default::default();
        let level = ConsistencyLevel::DcOne;
        let mut world = World {
            random,
            now: 0,
            nodes,
            cuts,
            replies,
            deaths,
            closed,
            bytes_max,
            disk_factor: 1,
            call_bytes_max: usize::MAX,
            jitter,
            meter,
            level,
        };
        world.run_meter();
        (0..world.nodes.len()).for_each(|node| world.start(node));
        world
    }

    pub fn wall_millis(&self, node: usize) -> u64 {
        (EPOCH + self.now).saturating_add_signed(self.nodes[node].skew + self.nodes[node].jump)
    }

    pub fn moment(&self, node: usize) -> Moment {
        Moment(self.now.saturating_sub(self.nodes[node].suspended) * 1_000_000)
    }

    /// Returns a node that believes that it leads.
    pub fn leader(&self) -> Option<usize> {
        let leads = |writer: &Writer| writer.status().leader == Some(writer.id());
        self.nodes.iter().position(|node| node.writer.as_ref().is_some_and(leads))
    }

    pub fn start(&mut self, at: usize) {
        if self.nodes[at].writer.is_some() || self.nodes[at].place.tokens.is_empty() {
            return;
        }
        let (disk, room) = (self.disk_factor * self.bytes_max as u64, self.nodes[at].room.unwrap_or(u64::MAX));
        let (protocol, databases) = match self.nodes[at].memcached {
            Some(_) => (Protocol::Memcache, Databases { first: 0, count: 1 }),
            None => (Protocol::Resp, Databases::default()),
        };
        let settings = Settings {
            protocol,
            databases,
            limits: Limits { memory: self.bytes_max, disk, room, replies: usize::MAX, calls: self.call_bytes_max },
            boot: self.nodes[at].boot.to_string(),
            takes_checkpoints: self.nodes[at].takes_checkpoints,
            syncs: !self.nodes[at].is_relaxed,
            ..settings()
        };
        let settings = Settings { version_max: self.nodes[at].version_max.unwrap_or(Version::NEWEST), ..settings };
        let mut writer = Writer::new(settings, self.id(at), self.random.u64(..));
        writer.set_time(self.moment(at), self.wall_millis(at) * 1000);
        // A replica without readers only lags longer, so that claim must be safe whatever the clients do.
        writer.set_facts(NodeFacts { has_no_readers: at.is_multiple_of(2), ..self.facts_of_cache(at) });
        let worker = Worker::new(self.topology(at), protocol, self.level, self.moment(at));
        let node = &mut self.nodes[at];
        (node.worker, node.started_at, node.alarms) = (Some(worker), self.now, AlarmTimers::default());
        (node.writer, node.is_stopping, node.forgets) = (Some(writer), false, false);
        self.learn_ring(at);
    }

    /// Ends a process. Its peers notice that at once, unless its host has failed.
    pub fn kill(&mut self, at: usize, is_noticed: bool) {
        let node = &mut self.nodes[at];
        node.had_checkpoint = node.has_checkpoint();
        (node.writer, node.worker, node.place.moves, node.place.leaves) = (None, None, None, false);
        if node.loses_files {
            self.lose_files(at, false);
        }
        self.deaths.push(at);
        self.disconnect(at);
        self.close_links(at, is_noticed);
    }

    /// Ends the connection to the datastore. Batches on their way may be executed all the same.
    pub fn disconnect(&mut self, at: usize) {
        self.meter.on_connection_lost();
        if self.nodes[at].listing.take().is_some() {
            self.nodes[at].writer.iter_mut().for_each(Writer::on_listing_lost);
        }
        self.close_connection(at);
    }

    /// The same by the writer's own decision, which allows no further cost.
    fn close_connection(&mut self, at: usize) {
        if self.nodes[at].memcached.is_some() {
            self.run_memcached(at, true);
            self.nodes[at].to_datastore.clear();
        }
        let (millis, node) = (self.wall_millis(at), &mut self.nodes[at]);
        for batch in node.to_datastore.drain(..).take_while(|_| self.random.bool()) {
            node.work += node.datastore.serve(&mut node.selected, &batch, millis).1;
        }
        node.from_datastore.clear();
        node.selected = 0;
        if std::mem::take(&mut node.is_connected) {
            node.writer.iter_mut().for_each(Writer::on_datastore_lost);
        }
    }

    pub fn send(&mut self, at: usize, client: usize, bytes: &[u8]) {
        if self.nodes[at].memcached.is_none() {
            self.meter.on_requests(at, client, bytes);
        }
        let moment = self.moment(at);
        self.nodes[at].worker.iter_mut().for_each(|worker| worker.send(client, bytes, moment));
    }

    /// Restarts the nodes in turn, so that they use the present settings. `change` prepares each one before its stop.
    #[cfg(test)]
    pub fn restart_all(&mut self, change: impl Fn(&mut Node)) {
        for at in 0..self.nodes.len() {
            change(&mut self.nodes[at]);
            self.kill(at, true);
            self.start(at);
        }
    }

    pub fn run(&mut self, millis: u64) {
        let end = self.now + millis;
        while self.now < end {
            self.step();
        }
    }

    pub fn step(&mut self) {
        self.now += 1;
        self.run_meter();
        let is_traced = tracing::enabled!(tracing::Level::ERROR);
        for at in 0..self.nodes.len() {
            let _span = is_traced.then(|| tracing::info_span!("", ms = self.now, node = at).entered());
            self.run_datastore(at);
            if self.nodes[at].paused_until <= self.now {
                self.run_writer(at);
            }
            self.drain_links(at);
        }
        if self.now.is_multiple_of(50) {
            self.connect_links();
        }
    }

    fn run_datastore(&mut self, at: usize) {
        let (millis, node) = (self.wall_millis(at), &mut self.nodes[at]);
        node.datastore.policy = node.policy;
        node.datastore.set_clock(millis);
        node.alarms.on_second(millis / 1000);
        if self.now % 1000 == 100 * at as u64 % 1000 {
            if !node.files.is_syncing() {
                node.files.sync();
            }
            node.saves.truncate(1);
            node.saves.push_front(node.datastore.save());
        }
        if let Some(memcached) = &mut node.memcached {
            memcached.is_full = node.datastore.is_refusing;
            if !node.to_datastore.is_empty() && node.datastore_paused_until <= self.now && self.random.u8(..4) > 0 {
                let is_partial = self.random.u8(..4) == 0;
                let mut replies = self.run_memcached(at, is_partial);
                self.nodes[at].from_datastore.append(&mut replies);
            }
            return;
        }
        let has_dump = |batch: &Vec<u8>| batch.windows(6).any(|word| word == b"\r\nDUMP");
        if node.dump_millis > 0 && !node.is_dumping && node.to_datastore.front().is_some_and(has_dump) {
            (node.is_dumping, node.dumps) = (true, node.dumps + 1);
            node.datastore_paused_until = self.now + node.dump_millis;
        }
        if node.to_datastore.is_empty() {
            return;
        }
        if node.to_datastore.front().is_some_and(|batch| node.datastore.limits.are_exceeded(batch)) {
            node.to_datastore.clear();
            return self.close_connection(at);
        }
        // Redis serves its connections in turn.
        let is_turn_of_worker =
            node.paused_until <= self.now && node.worker.as_ref().is_some_and(Worker::waits_for_datastore);
        if node.datastore_paused_until <= self.now
            && !node.is_datastore_busy(self.now)
            && !is_turn_of_worker
            && self.random.u8(..3) > 0
            && let Some(batch) = node.to_datastore.pop_front()
        {
            node.is_dumping = false;
            let (mut replies, work) = node.datastore.serve(&mut node.selected, &batch, millis);
            node.add_work(work, self.now);
            if node.from_datastore.len() + replies.len() > node.datastore.limits.output {
                node.to_datastore.clear();
                return self.close_connection(at);
            }
            node.from_datastore.append(&mut replies);
            node.replies_at = node.works_until / 1000;
        }
    }

    fn run_worker(&mut self, at: usize) {
        let (moment, millis, node) = (self.moment(at), self.wall_millis(at), &mut self.nodes[at]);
        let answered = self.replies.len();
        let is_free = !node.is_datastore_busy(self.now);
        let (Some(writer), Some(worker)) = (&mut node.writer, &mut node.worker) else { return };
        let mut serve = |selected: &mut usize, commands: &[u8]| match &mut node.memcached {
            Some(memcached) => (memcached.serve(commands, self.now), Work::default()),
            None => node.datastore.serve(selected, commands, millis),
        };
        let (submissions, work) = worker.run(is_free.then_some(&mut serve), &mut self.replies, moment);
        self.replies[answered..].iter().for_each(|(client, reply)| self.meter.on_reply(*client, reply.len()));
        self.closed.append(&mut worker.closed);
        node.has_news |= !submissions.is_empty();
        submissions.into_iter().for_each(|submission| writer.submit(submission));
        node.add_work(work, self.now);
    }

    fn run_writer(&mut self, at: usize) {
        let (now, moment, wall) = (self.now, self.moment(at), self.wall_millis(at) * 1000);
        let node = &mut self.nodes[at];
        let Some(writer) = &mut node.writer else { return };
        writer.set_time(moment, wall);
        if let Some(lead) = node.alarms.renew(wall / 1_000_000) {
            writer.on_clock_returned(lead);
            node.has_news = true;
        }
        if self.nodes[at].worker.as_ref().is_some_and(Worker::has_work) {
            self.run_worker(at);
        }
        let node = &mut self.nodes[at];
        let Some(writer) = &mut node.writer else { return };
        if !writer.is_open() && !node.is_disk_full {
            let files = node.files.read(node.boot);
            node.checkpointer = Default::default();
            writer.set_checkpoint(node.files.manifest.as_deref().cloned());
            writer.open(files);
            node.has_news = true;
        }
        let started = node.busy.map(|_| Instant::now());
        if !node.is_connected && node.is_datastore_up && writer.is_open() && now.is_multiple_of(20) {
            (node.is_connected, node.has_news) = (true, true);
            writer.on_datastore_connected();
        } else if !node.from_datastore.is_empty() && node.replies_at <= now && self.random.u8(..3) > 0 {
            let rest = node.from_datastore.split_off(writer.on_datastore(&node.from_datastore));
            let may_be_partial = !node.to_datastore.is_empty() || node.has_partial_reply;
            assert!(rest.is_empty() || node.memcached.is_some() && may_be_partial, "a reply is unused");
            (node.from_datastore, node.has_news) = (rest, true);
        }
        self.end_syncs(at);
        self.run_checkpointer(at);
        self.run_listing(at);
        self.receive(at);
        self.follow_ring(at);
        let node = &mut self.nodes[at];
        let (Some(writer), Some(worker)) = (&mut node.writer, &mut node.worker) else { return };
        if node.is_stopping {
            writer.begin_to_close(true);
        }
        if std::mem::take(&mut node.has_news) || writer.wakes_at() <= moment {
            let closes = node.is_stopping && writer.may_close();
            if closes {
                writer.close(false);
            }
            let output = writer.advance();
            worker.set_readable(writer.is_readable());
            node.busy = node.busy.zip(started).map(|(busy, started)| busy + started.elapsed());
            self.perform(at, output);
            if closes {
                self.kill(at, true);
                if self.nodes[at].forgets {
                    self.lose_files(at, false);
                }
            }
        }
    }

    pub fn perform(&mut self, at: usize, mut output: Output) {
        crate::digest::add(self.now, at, &output);
        if !self.write_files(at, std::mem::take(&mut output.files)) {
            self.nodes[at].writer.iter_mut().zip([output]).for_each(|(writer, output)| writer.on_disk_failed(output));
            self.disconnect(at);
            return self.drop_links(at);
        }
        let node = &mut self.nodes[at];
        for (shard, count) in output.older_files {
            node.writer.iter_mut().for_each(|writer| writer.on_older_files(shard, &node.files.read_last(shard, count)));
        }
        for (shard, piece) in output.pieces {
            let bytes = node.files.piece(shard, piece);
            node.file_bytes_read += bytes.len();
            node.writer.iter_mut().for_each(|writer| writer.on_file_piece(shard, piece, bytes));
        }
        node.checkpointer.orders.extend(output.checkpoint);
        if output.lists_keys {
            node.listing = Some(Listing::default());
        }
        if output.closes_datastore {
            self.close_connection(at);
        } else if !output.to_datastore.is_empty() && self.nodes[at].is_connected {
            self.nodes[at].to_datastore.push_back(output.to_datastore.into_vec());
        }
        self.transmit(at, output.messages);
        let moment = self.moment(at);
        self.nodes[at]
            .worker
            .iter_mut()
            .zip([output.answers])
            .for_each(|(worker, answers)| worker.answer(answers, moment));
    }

    pub fn owned_tokens(&self, at: usize) -> Option<TokenSet> {
        self.topology(at).owned_tokens(true).remove(&PeerId::SELF)
    }
}
