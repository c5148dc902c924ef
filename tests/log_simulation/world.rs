//! The nodes, their datastores and files, and the links between them. It does for each writer what the daemon's thread does.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dynomite_base::Moment;
use dynomite_log::message::Envelope;
use dynomite_log::record::Recovered;
use dynomite_log::{Member, Members, NodeId, Output, Settings, Vector, Writer};
use dynomite_ring::topology::sketch;

use crate::datastore::Datastore;
use crate::worker::Worker;

/// All times are milliseconds.
const LINK_SILENCE: u64 = 2000;
const EPOCH: u64 = 1_700_000_000_000;

/// A file of the log: its bytes, how many of them are synced, and the entries up to its end.
struct File(Vec<u8>, usize, Vector);

pub struct Node {
    pub datacenter: u32,
    pub writer: Option<Writer>,
    worker: Option<Worker>,
    pub datastore: Datastore,
    pub is_datastore_up: bool,
    /// The states of the datastore at the last two seconds.
    pub saves: VecDeque<Datastore>,
    pub paused_until: u64,
    pub datastore_paused_until: u64,
    /// The time that a batch with DUMP takes, and the number of such batches.
    pub dump_millis: u64,
    pub dumps: u64,
    is_dumping: bool,
    pub skew: i64,
    /// The time for which its monotonic clock has stood still.
    pub suspended: u64,
    /// The next write to the log fails.
    pub is_disk_full: bool,
    pub is_stopping: bool,
    /// Its files are gone after the stop.
    pub forgets: bool,
    files: Vec<File>,
    boot: u64,
    is_connected: bool,
    /// A batch on its way to the datastore, and replies on their way back.
    to_datastore: Option<Vec<u8>>,
    from_datastore: Vec<u8>,
    has_news: bool,
}

#[derive(Default)]
struct Link {
    /// The messages to the first and to the second node, each with the time of its arrival.
    queues: [VecDeque<(u64, Vec<u8>)>; 2],
    /// When each end has last received something. `None`: that end has closed the link.
    heard: [Option<u64>; 2],
    /// The end has closed the link in a way that the other one sees.
    is_ended: bool,
}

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
    pub bytes_max: usize,
    jitter: u64,
    links: BTreeMap<(usize, usize), Link>,
}

fn id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

impl World {
    pub fn new(mut random: fastrand::Rng, racks: &[usize]) -> World {
        let datacenters = racks.iter().zip(0..).flat_map(|(racks, datacenter)| vec![datacenter; *racks]);
        let node = |datacenter| Node {
            datacenter,
            writer: None,
            worker: None,
            datastore: Datastore::new(random.u64(..)),
            is_datastore_up: true,
            saves: VecDeque::new(),
            paused_until: 0,
            datastore_paused_until: 0,
            dump_millis: 0,
            dumps: 0,
            is_dumping: false,
            skew: 0,
            suspended: 0,
            is_disk_full: false,
            is_stopping: false,
            forgets: false,
            files: Vec::new(),
            boot: 0,
            is_connected: false,
            to_datastore: None,
            from_datastore: Vec::new(),
            has_news: true,
        };
        let nodes = datacenters.map(node).collect();
        let (jitter, bytes_max) = ([1, 4, 30][random.usize(..3)], [64 << 20, 2 << 20][random.usize(..2)]);
        let (cuts, replies, deaths, links) = Default::default();
        let mut world = World { random, now: 0, nodes, cuts, replies, deaths, bytes_max, jitter, links };
        (0..world.nodes.len()).for_each(|node| world.start(node));
        world
    }

    pub fn wall_millis(&self, node: usize) -> u64 {
        (EPOCH + self.now).saturating_add_signed(self.nodes[node].skew)
    }

    fn moment(&self, node: usize) -> Moment {
        Moment(self.now.saturating_sub(self.nodes[node].suspended) * 1_000_000)
    }

    /// Returns a node that believes that it leads.
    pub fn leader(&self) -> Option<usize> {
        let leads =
            |at: &usize| self.nodes[*at].writer.as_ref().is_some_and(|one| one.status().leader == Some(id(*at)));
        (0..self.nodes.len()).find(leads)
    }

    pub fn start(&mut self, at: usize) {
        if self.nodes[at].writer.is_some() {
            return;
        }
        let settings =
            Settings { bytes_max: self.bytes_max, boot: self.nodes[at].boot.to_string(), ..Settings::default() };
        let mut writer = Writer::new(settings, id(at), self.random.u64(..));
        let member = |(node, one): (usize, &Node)| Member {
            id: id(node),
            shard: 0,
            datacenter: one.datacenter,
            is_in_own_rack: node == at,
        };
        let all = self.nodes.iter().enumerate().map(member).collect();
        writer.set_members(Members { shard: 0, datacenter: self.nodes[at].datacenter, all });
        let place = |node: usize| format!("d{}/r{node}:0", self.nodes[node].datacenter);
        let others = (0..self.nodes.len()).filter(|node| *node != at);
        let topology = sketch(&[at].into_iter().chain(others).map(place).collect::<Vec<_>>().join(" "));
        let (worker, node) = (Worker::new(topology, self.moment(at)), &mut self.nodes[at]);
        node.worker = Some(worker);
        (node.writer, node.is_stopping, node.forgets) = (Some(writer), false, false);
    }

    /// Ends a process. Its peers notice that at once, unless its host has failed.
    pub fn kill(&mut self, at: usize, is_noticed: bool) {
        (self.nodes[at].writer, self.nodes[at].worker) = (None, None);
        self.deaths.push(at);
        self.disconnect(at);
        self.close_links(at, is_noticed);
    }

    fn close_links(&mut self, at: usize, is_noticed: bool) {
        for (ends, link) in self.links.iter_mut().filter(|(ends, _)| ends.0 == at || ends.1 == at) {
            link.is_ended |= link.heard[usize::from(ends.1 == at)].take().is_some() && is_noticed;
        }
    }

    /// The host loses what was not synced, or its whole disk.
    pub fn lose_files(&mut self, at: usize, keeps_synced: bool) {
        let node = &mut self.nodes[at];
        node.boot += 1;
        node.files.iter_mut().for_each(|File(bytes, synced, _)| bytes.truncate(*synced));
        node.files.retain(|_| keeps_synced);
    }

    /// Ends the connection to the datastore. A batch on its way may be executed all the same.
    pub fn disconnect(&mut self, at: usize) {
        let (millis, node) = (self.wall_millis(at), &mut self.nodes[at]);
        if let Some(batch) = node.to_datastore.take().filter(|_| self.random.bool()) {
            node.datastore.execute(&batch, millis);
        }
        node.from_datastore.clear();
        if std::mem::take(&mut node.is_connected) {
            node.writer.iter_mut().for_each(Writer::on_datastore_lost);
        }
    }

    pub fn send(&mut self, at: usize, client: usize, bytes: &[u8]) {
        let moment = self.moment(at);
        self.nodes[at].worker.iter_mut().for_each(|worker| worker.send(client, bytes, moment));
    }

    #[cfg(test)]
    pub fn run(&mut self, millis: u64) {
        let end = self.now + millis;
        while self.now < end {
            self.step();
        }
    }

    pub fn step(&mut self) {
        self.now += 1;
        for at in 0..self.nodes.len() {
            let _span = tracing::info_span!("", ms = self.now, node = at).entered();
            self.run_datastore(at);
            if self.nodes[at].paused_until <= self.now {
                self.run_writer(at);
            }
        }
        if self.now.is_multiple_of(50) {
            self.connect_links();
        }
    }

    fn run_datastore(&mut self, at: usize) {
        let (millis, node) = (self.wall_millis(at), &mut self.nodes[at]);
        if self.now % 1000 == 100 * at as u64 {
            node.files.iter_mut().for_each(|File(bytes, synced, _)| *synced = bytes.len());
            node.saves.truncate(1);
            node.saves.push_front(node.datastore.clone());
        }
        let has_dump = |batch: &Vec<u8>| batch.windows(8).any(|word| word == b"\r\nDUMP\r\n");
        if node.dump_millis > 0 && !node.is_dumping && node.to_datastore.as_ref().is_some_and(has_dump) {
            (node.is_dumping, node.dumps) = (true, node.dumps + 1);
            node.datastore_paused_until = self.now + node.dump_millis;
        }
        if node.datastore_paused_until <= self.now
            && let Some(batch) = node.to_datastore.take_if(|_| self.random.u8(..3) > 0)
        {
            node.is_dumping = false;
            node.from_datastore.extend(node.datastore.execute(&batch, millis));
        }
    }

    fn connect_links(&mut self) {
        let runs = |node: &Node| node.writer.is_some() && node.paused_until <= self.now;
        let pairs = (0..self.nodes.len()).flat_map(|one| (0..one).map(move |other| (other, one)));
        let passes = |(one, other): &(usize, usize)| {
            !self.cuts.contains(&(*one, *other)) && !self.cuts.contains(&(*other, *one))
        };
        let pairs: Vec<_> =
            pairs.filter(|pair| runs(&self.nodes[pair.0]) && runs(&self.nodes[pair.1]) && passes(pair)).collect();
        for (one, other) in pairs {
            let link = self.links.entry((one, other)).or_default();
            if link.heard.iter().all(Option::is_some) {
                continue;
            }
            let old = std::mem::replace(link, Link { heard: [Some(self.now); 2], ..Link::default() });
            for (at, peer, heard) in [(one, other, old.heard[0]), (other, one, old.heard[1])] {
                let Some(writer) = &mut self.nodes[at].writer else { continue };
                heard.into_iter().for_each(|_| writer.on_link_lost(id(peer)));
                writer.on_link(id(peer));
                self.nodes[at].has_news = true;
            }
        }
    }

    fn run_writer(&mut self, at: usize) {
        let (now, moment, wall) = (self.now, self.moment(at), self.wall_millis(at) * 1000);
        let node = &mut self.nodes[at];
        let Some(writer) = &mut node.writer else { return };
        writer.set_time(moment, wall);
        let mut has_news = std::mem::take(&mut node.has_news);
        let Some(worker) = &mut node.worker else { return };
        for submission in worker.run((&mut node.datastore, wall / 1000), &mut self.replies, moment) {
            writer.submit(submission);
            has_news = true;
        }
        if !writer.has_replica() && !node.is_disk_full {
            let mut recovered = Recovered::default();
            node.files
                .iter_mut()
                .for_each(|File(bytes, _, logged)| *logged = recovered.read(bytes).expect("a known format"));
            writer.open(recovered);
            has_news = true;
        }
        if !node.is_connected && node.is_datastore_up && writer.has_replica() && now.is_multiple_of(20) {
            (node.is_connected, has_news) = (true, true);
            writer.on_datastore_connected();
        } else if !node.from_datastore.is_empty() && self.random.u8(..3) > 0 {
            assert_eq!(writer.on_datastore(&node.from_datastore), node.from_datastore.len());
            (node.from_datastore, has_news) = (Vec::new(), true);
        }
        for (ends, link) in self.links.iter_mut().filter(|(ends, _)| ends.0 == at || ends.1 == at) {
            let (side, peer) = if ends.0 == at { (0, ends.1) } else { (1, ends.0) };
            let is_cut = self.cuts.contains(&(peer, at));
            while link.queues[side].front().is_some_and(|(due, _)| *due <= now && !is_cut && link.heard[side].is_some())
                && let Some((_, bytes)) = link.queues[side].pop_front()
            {
                writer.on_message(id(peer), Envelope::decode(&bytes).ok().flatten().expect("a whole message").0);
                (link.heard[side], has_news) = (Some(now), true);
            }
            let is_over = link.is_ended && !is_cut && link.queues[side].is_empty();
            if link.heard[side].take_if(|heard| is_over || now - *heard > LINK_SILENCE).is_some() {
                writer.on_link_lost(id(peer));
                (link.is_ended, has_news) = (true, true);
            }
        }
        if node.is_stopping {
            writer.begin_to_close();
        }
        if has_news || writer.wakes_at() <= moment {
            let closes = node.is_stopping && writer.may_close();
            if closes {
                writer.close(false);
            }
            let output = writer.advance();
            worker.set_readable(writer.is_readable());
            self.perform(at, output);
            if closes {
                self.kill(at, true);
                if self.nodes[at].forgets {
                    self.lose_files(at, false);
                }
            }
        }
    }

    fn perform(&mut self, at: usize, mut output: Output) {
        let node = &mut self.nodes[at];
        if node.is_disk_full && (!output.records.is_empty() || output.segment.is_some()) {
            let written = &output.records[..self.random.usize(..=output.records.len())];
            node.files.last_mut().into_iter().for_each(|File(bytes, ..)| bytes.extend_from_slice(written));
            let Some(writer) = &mut node.writer else { return };
            writer.on_disk_failed(output);
            (0..self.nodes.len())
                .filter(|peer| *peer != at)
                .for_each(|peer| self.nodes[at].writer.iter_mut().for_each(|writer| writer.on_link_lost(id(peer))));
            self.disconnect(at);
            return self.close_links(at, true);
        }
        node.files.last_mut().into_iter().for_each(|File(bytes, ..)| bytes.append(&mut output.records));
        if let Some(segment) = output.segment {
            if let Some(File(bytes, synced, logged)) = node.files.last_mut() {
                (*synced, *logged) = (bytes.len(), segment.logged);
            }
            let needless = node.files.iter().take_while(|File(_, _, logged)| segment.floor.includes(logged)).count();
            node.files.drain(..needless);
            let synced = segment.start.len();
            node.files.push(File(segment.start, synced, Vector::default()));
        }
        if output.closes_datastore {
            self.disconnect(at);
        } else if !output.to_datastore.is_empty() && node.is_connected {
            assert!(node.to_datastore.replace(output.to_datastore).is_none(), "one batch is in progress at a time");
        }
        for (NodeId(to), envelope) in output.messages {
            let to = to as usize - 1;
            let Some(link) =
                self.links.get_mut(&(at.min(to), at.max(to))).filter(|link| link.heard[usize::from(at > to)].is_some())
            else {
                continue;
            };
            let distance = if self.nodes[at].datacenter == self.nodes[to].datacenter { 0 } else { 25 };
            let mut bytes = Vec::new();
            envelope.encode(&mut bytes);
            link.queues[usize::from(to > at)].push_back((self.now + distance + self.random.u64(..=self.jitter), bytes));
        }
        let moment = self.moment(at);
        self.nodes[at]
            .worker
            .iter_mut()
            .zip([output.answers])
            .for_each(|(worker, answers)| worker.answer(answers, moment));
    }

    /// Returns true if every replica is ready, has a leader and no doubt, and if `is_equal` also all entries.
    pub fn is_settled(&self, is_equal: bool) -> bool {
        self.nodes.iter().all(|node| {
            node.writer.as_ref().map(Writer::status).is_some_and(|status| {
                let is_level = status.keys_in_doubt == 0
                    && status.unapplied == 0
                    && status.peers.iter().all(|peer| peer.entries == 0);
                status.obstacle.is_none() && status.leader.is_some() && (is_level || !is_equal)
            })
        })
    }
}
