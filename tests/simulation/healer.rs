//! The healer of a simulated node: the code of the daemon, in a coroutine. It runs only while the world waits for it, so a seed always gives
//! the same run.
//! Owns: the exchange between that coroutine and the world.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynomite_base::lock;
use dynomite_base::moment::Moment;
use dynomite_base::stats::{Stat, Stats};
use dynomite_common::token::Token;
use dynomite_protocol::Protocol;
use dynomite_replication::conversation::{Conversation, send_greeting};
use dynomite_replication::environment::{Environment, HealingSettings};
use dynomite_replication::healing::absence;
use dynomite_replication::healing::healer::{self, ComparisonJob, PERIOD, PendingTasks, Tasks};
use dynomite_ring::topology::Node;
use dynomite_ring::{HashKind, PeerId, Topology};
use dynomite_state::identity::{Handshake, LinkPurpose};
use dynomite_state::peer_status::PeerView;
use dynomite_state::{Change, Control, ReplicationState};
use generator::{Generator, Gn};

use crate::network::{ConnId, Notice};
use crate::node::{self, NetworkRequest, Target, epoch_micros};

/// As in the daemon: for each read, and to connect.
const PATIENCE: Duration = Duration::from_secs(2);
const STACK_WORDS: usize = 32 << 10;

/// The call in which the coroutine waits.
enum Call {
    Dial(Vec<Target>),
    Read(ConnId),
    Sleep(Duration),
    /// Until there is a task, or for this time.
    Rest(Duration),
}

enum Answer {
    Done,
    /// `None`: refused, or not in time.
    Connected(Vec<Option<ConnId>>),
    /// Empty: closed. `None`: nothing has come in time.
    Bytes(Option<Vec<u8>>),
}

/// The parts that both sides use. Only one of them runs at any time.
struct Shared {
    now: AtomicU64,
    skew: AtomicI64,
    views: Mutex<Vec<PeerView>>,
    tasks: Tasks,
    stats: Arc<Stats>,
    /// Why it had to try again the last time.
    failure: Mutex<String>,
    /// Those of the coroutine since its last call.
    wishes: Mutex<Vec<NetworkRequest>>,
    answer: Mutex<Option<Answer>>,
}

impl Shared {
    /// Suspends the coroutine. Returns `None` if the node's process has ended.
    fn call(&self, call: Call) -> Option<Answer> {
        #[expect(deprecated, reason = "the other way needs a reference to the coroutine, which a stream cannot keep")]
        generator::yield_with(Some(call));
        lock(&self.answer).take()
    }
}

enum Waits {
    Until(Moment),
    ForTask(Moment),
    /// Each connection, and whether it was established once that is known.
    ToConnect(Vec<(ConnId, Option<bool>)>, Moment),
    ToRead(ConnId, Moment),
}

pub struct Healer {
    /// Of the node's process.
    pub life: u32,
    control: Arc<Control>,
    shared: Arc<Shared>,
    waits: Waits,
    /// Bytes that have arrived and were not read. `true`: the connection is closed behind them.
    inboxes: BTreeMap<ConnId, (Vec<u8>, bool)>,
    coroutine: Generator<'static, (), Option<Call>>,
}

/// Settings that all healers of a cluster share.
#[derive(Clone, Copy)]
pub struct HealerSettings {
    pub hash: HashKind,
    pub has_times: bool,
}

impl Healer {
    pub fn start(
        (life, seed, skew): (u32, u64, i64),
        topology: Arc<Topology>,
        control: Arc<Control>,
        habits: HealerSettings,
        now: Moment,
    ) -> Healer {
        let shared = Arc::new(Shared {
            now: AtomicU64::new(now.0),
            skew: AtomicI64::new(skew),
            views: Mutex::new(vec![PeerView::default(); topology.ids()]),
            tasks: Tasks::default(),
            stats: Stats::alone(),
            failure: Mutex::default(),
            wishes: Mutex::default(),
            answer: Mutex::default(),
        });
        shared.tasks.lock().heals = true;
        let weak = Arc::downgrade(&shared);
        control.changes.listen(move |change| {
            if let Some(shared) = weak.upgrade() {
                match change {
                    Change::Hints => shared.tasks.lock().heals = true,
                    Change::Gained => shared.tasks.lock().repair = Some(ComparisonJob::Rebuild),
                    _ => {}
                }
            }
        });
        let site =
            Site { shared: shared.clone(), control: control.clone(), topology, habits, random: AtomicU64::new(seed) };
        let mut coroutine = Gn::new_opt(STACK_WORDS, move || {
            run(&site);
            None
        });
        let waits = match coroutine.resume().flatten() {
            Some(Call::Sleep(time)) => Waits::Until(now + time),
            _ => unreachable!("it begins with a pause"),
        };
        Healer { life, control, shared, waits, inboxes: BTreeMap::new(), coroutine }
    }

    /// Returns the time at which `wake` must be called.
    pub fn wakes_at(&self) -> Moment {
        match self.waits {
            Waits::ForTask(_) if *self.shared.tasks.lock() != PendingTasks::default() => Moment(0),
            Waits::Until(at) | Waits::ForTask(at) | Waits::ToConnect(_, at) | Waits::ToRead(_, at) => at,
        }
    }

    pub fn wake(&mut self, node: &node::Node, now: Moment) -> Vec<NetworkRequest> {
        let answer = match &self.waits {
            Waits::Until(_) | Waits::ForTask(_) => Answer::Done,
            Waits::ToConnect(dialled, _) => {
                Answer::Connected(dialled.iter().map(|(conn, is_up)| (*is_up)?.then_some(*conn)).collect())
            }
            Waits::ToRead(..) => Answer::Bytes(None),
        };
        self.go_on(answer, node, now)
    }

    /// The connection for `NetworkRequest::Dial` is being established.
    pub fn dialled(&mut self, conn: ConnId) {
        if let Waits::ToConnect(dialled, _) = &mut self.waits {
            dialled.push((conn, None));
        }
    }

    pub fn on_notice(&mut self, conn: ConnId, notice: Notice, node: &node::Node, now: Moment) -> Vec<NetworkRequest> {
        if let Waits::ToConnect(dialled, _) = &mut self.waits
            && let Some((_, is_up)) = dialled.iter_mut().find(|dialled| **dialled == (conn, None))
        {
            *is_up = Some(matches!(notice, Notice::Connected));
            return if dialled.iter().all(|(_, is_up)| is_up.is_some()) { self.wake(node, now) } else { Vec::new() };
        }
        let (inbox, is_closed) = self.inboxes.entry(conn).or_default();
        match notice {
            Notice::Connected => return vec![NetworkRequest::Close(conn)],
            Notice::Bytes(bytes) => inbox.extend(bytes),
            _ => *is_closed = true,
        }
        if !matches!(self.waits, Waits::ToRead(awaited, _) if awaited == conn) {
            return Vec::new();
        }
        let bytes = std::mem::take(inbox);
        self.go_on(Answer::Bytes(Some(bytes)), node, now)
    }

    /// Lets the coroutine run until it waits again.
    fn go_on(&mut self, mut answer: Answer, node: &node::Node, now: Moment) -> Vec<NetworkRequest> {
        self.shared.now.store(now.0, Ordering::Relaxed);
        *lock(&self.shared.views) = node.views();
        let mut wishes = Vec::new();
        loop {
            *lock(&self.shared.answer) = Some(answer);
            let call = self.coroutine.resume().flatten().expect("a healer runs as long as its node");
            for wish in lock(&self.shared.wishes).drain(..) {
                match wish {
                    // It is lost if the other end has closed the connection.
                    NetworkRequest::Send(conn, _)
                        if self.inboxes.get(&conn).is_some_and(|(_, is_closed)| *is_closed) =>
                    {
                        continue;
                    }
                    NetworkRequest::Close(conn) => _ = self.inboxes.remove(&conn),
                    _ => {}
                }
                wishes.push(wish);
            }
            self.waits = match call {
                Call::Sleep(time) => Waits::Until(now + time),
                Call::Rest(time) => Waits::ForTask(now + time),
                Call::Dial(targets) => {
                    let until = if targets.is_empty() { now } else { now + PATIENCE };
                    wishes.extend(targets.into_iter().map(NetworkRequest::Dial));
                    Waits::ToConnect(Vec::new(), until)
                }
                Call::Read(conn) => match self.inboxes.get_mut(&conn) {
                    Some((bytes, is_closed)) if !bytes.is_empty() || *is_closed => {
                        answer = Answer::Bytes(Some(std::mem::take(bytes)));
                        continue;
                    }
                    _ => Waits::ToRead(conn, now + PATIENCE),
                },
            };
            return wishes;
        }
    }

    pub fn skew(&self, skew: i64) {
        self.shared.skew.store(skew, Ordering::Relaxed);
    }

    pub fn repair(&self, repair: ComparisonJob) {
        self.shared.tasks.lock().repair = Some(repair);
    }

    /// Returns true if it has nothing to do.
    pub fn is_idle(&self) -> bool {
        matches!(self.waits, Waits::ForTask(_)) && *self.shared.tasks.lock() == PendingTasks::default()
    }

    /// Returns true if it has met a key of which all replicas had missed writes, and differed.
    pub fn has_conflict(&self) -> bool {
        self.stat(Stat::heal_conflicts) > 0
    }

    pub fn failure(&self) -> String {
        lock(&self.shared.failure).clone()
    }

    pub fn stat(&self, stat: Stat) -> u64 {
        self.shared.stats.get(stat)
    }
}

impl Drop for Healer {
    fn drop(&mut self) {
        // From now on every call fails, and the coroutine ends.
        self.control.node.drain();
        while self.coroutine.resume().is_some() {}
    }
}

// The coroutine ------------------------------------------------------------------------------------------------------

fn run(site: &Site) {
    // As in the daemon, the links to other nodes come first.
    site.sleep(PERIOD * 2);
    let mut healer = healer::Healer::new(site.now());
    let mut was_cut_off = false;
    while !site.control.node.is_leaving() {
        site.shared.call(Call::Rest(PERIOD));
        let is_cut_off = absence::is_cut_off(site);
        site.shared.tasks.lock().is_back |= std::mem::replace(&mut was_cut_off, is_cut_off) && !is_cut_off;
        if let Err(why) = healer.round(site, &site.shared.tasks) {
            *lock(&site.shared.failure) = why;
            site.sleep(PERIOD);
        }
    }
}

struct Site {
    shared: Arc<Shared>,
    control: Arc<Control>,
    topology: Arc<Topology>,
    habits: HealerSettings,
    random: AtomicU64,
}

struct Stream {
    conn: ConnId,
    shared: Arc<Shared>,
    /// Bytes that were received and not read.
    inbox: Vec<u8>,
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.inbox.is_empty() {
            match self.shared.call(Call::Read(self.conn)) {
                Some(Answer::Bytes(Some(bytes))) => self.inbox = bytes,
                Some(_) => return Err(io::ErrorKind::TimedOut.into()),
                None => return Err(io::ErrorKind::ConnectionAborted.into()),
            }
        }
        let count = buffer.len().min(self.inbox.len());
        buffer[..count].copy_from_slice(&self.inbox[..count]);
        self.inbox.drain(..count);
        Ok(count)
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        lock(&self.shared.wishes).push(NetworkRequest::Send(self.conn, bytes.to_vec()));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        lock(&self.shared.wishes).push(NetworkRequest::Close(self.conn));
    }
}

impl Site {
    /// Connects to all targets at the same time.
    fn dial(&self, targets: Vec<Target>) -> Vec<io::Result<Stream>> {
        let count = targets.len();
        let conns = match self.shared.call(Call::Dial(targets)) {
            Some(Answer::Connected(conns)) => conns,
            _ => vec![None; count],
        };
        let stream = |conn| Stream { conn, shared: self.shared.clone(), inbox: Vec::new() };
        conns.into_iter().map(|conn| conn.map(stream).ok_or(io::ErrorKind::ConnectionRefused.into())).collect()
    }
}

impl Environment for Site {
    fn shared(&self) -> &ReplicationState {
        &self.control.replication
    }

    fn stats(&self) -> &Stats {
        &self.shared.stats
    }

    fn settings(&self) -> HealingSettings {
        let HealerSettings { has_times, .. } = self.habits;
        HealingSettings { protocol: Protocol::Resp, has_times, keys_per_second: 50_000, compare_percent: 2 }
    }

    fn topology(&self) -> Arc<Topology> {
        self.topology.clone()
    }

    fn token(&self, key: &[u8]) -> Token {
        self.habits.hash.token(key)
    }

    fn peer(&self, node: &Node) -> PeerView {
        let id = self.topology.nodes().find(|(_, known)| known.host == node.host).map(|(id, _)| id);
        let views = lock(&self.shared.views);
        id.and_then(|id| views.get(id.0 as usize).copied()).unwrap_or_default()
    }

    fn datastore(&self) -> io::Result<Conversation> {
        let stream = self.dial(vec![Target::Datastore]).remove(0)?;
        Ok(Conversation::of_datastore(Box::new(stream), Protocol::Resp).counting(self.control.requests.versions()))
    }

    fn nodes(&self, nodes: &[(PeerId, &Node)]) -> Vec<io::Result<Conversation>> {
        let streams = self.dial(nodes.iter().map(|(id, _)| Target::Peer(*id)).collect());
        let greet = |(stream, (id, node)): (io::Result<Stream>, &(PeerId, &Node))| {
            let mut stream = stream?;
            let handshake = Handshake {
                verifier: self.control.members.verifier.clone(),
                topology: self.topology.clone(),
                callee: Node::clone(node),
                purpose: LinkPurpose::Requests,
                now: self.now(),
            };
            Ok((send_greeting(&mut stream, Protocol::Resp, self.topology.is_near(*id))?, stream, handshake))
        };
        let greeted: Vec<io::Result<_>> = streams.into_iter().zip(nodes).map(greet).collect();
        let conversations = greeted.into_iter().map(|greeted| {
            let (codec, mut stream, handshake) = greeted?;
            let codec = codec.receive_greeting(&mut stream, &handshake)?;
            Ok(Conversation::of_node(Box::new(stream), codec))
        });
        conversations.collect()
    }

    fn now(&self) -> Moment {
        Moment(self.shared.now.load(Ordering::Relaxed))
    }

    fn wall_millis(&self) -> u64 {
        epoch_micros(self.now(), self.shared.skew.load(Ordering::Relaxed)) / 1000
    }

    fn sleep(&self, time: Duration) {
        // After the end of its process the healer runs to its own end, and its time limits must still pass.
        if self.shared.call(Call::Sleep(time)).is_none() {
            self.shared.now.store((self.now() + time).0, Ordering::Relaxed);
        }
    }

    fn random(&self) -> u64 {
        // splitmix64
        let mut number = self.random.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        number ^ (number >> 31)
    }
}
