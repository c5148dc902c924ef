//! The healer of a simulated node: the code of the daemon, in a thread of its own. It runs only while the world waits for it, so a seed is
//! still a story.
//! Owns: the exchange between that thread and the world.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

use dynomite_common::token::Token;
use dynomite_user::cluster::environment::{Environment, HealingSettings, PeerView};
use dynomite_user::connection::conversation::{Conversation, greet_node};
use dynomite_user::control::{Change, Control};
use dynomite_user::healing::healer::{self, ComparisonJob, PERIOD, PendingTasks, Tasks};
use dynomite_user::moment::Moment;
use dynomite_user::protocol::Protocol;
use dynomite_user::ring::topology::Node;
use dynomite_user::ring::{HashKind, PeerId, Topology};
use dynomite_user::stats::{Stat, Stats};

use crate::network::{ConnId, Notice};
use crate::node::{NetworkRequest, Target, epoch_micros};

/// As in the daemon: for each read, and to connect.
const PATIENCE: Duration = Duration::from_secs(2);

/// The call in which the thread waits.
enum Call {
    Dial(Target),
    Read(ConnId),
    Sleep(Duration),
    /// Until there is a task, or for this time.
    Rest(Duration),
}

enum Answer {
    Done,
    /// `None`: refused, or not in time.
    Connected(Option<ConnId>),
    /// Empty: closed. `None`: nothing has come in time.
    Bytes(Option<Vec<u8>>),
}

/// The wishes of the thread since the last call, and the call in which it waits now.
type Turn = (Vec<NetworkRequest>, Call);

/// The parts that both sides use. Only one of them runs at any time.
struct Shared {
    now: AtomicU64,
    skew: AtomicI64,
    views: Mutex<Vec<PeerView>>,
    tasks: Tasks,
    stats: Arc<Stats>,
    has_conflict: AtomicBool,
    /// Why it had to try again the last time.
    failure: Mutex<String>,
}

enum Waits {
    Until(Moment),
    ForTask(Moment),
    ToConnect(Option<ConnId>, Moment),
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
    answers: Option<Sender<Answer>>,
    turns: Receiver<Turn>,
    thread: Option<JoinHandle<()>>,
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
        let (answers, receiver) = channel();
        let (sender, turns) = channel();
        let shared = Arc::new(Shared {
            now: AtomicU64::new(now.0),
            skew: AtomicI64::new(skew),
            views: Mutex::new(vec![PeerView::default(); topology.ids()]),
            tasks: Tasks::default(),
            stats: Stats::alone(),
            has_conflict: AtomicBool::new(false),
            failure: Mutex::default(),
        });
        shared.tasks.lock().heals = true;
        let weak = Arc::downgrade(&shared);
        control.listen(move |change| {
            if let Some(shared) = weak.upgrade() {
                match change {
                    Change::Hints => shared.tasks.lock().heals = true,
                    Change::Gained => shared.tasks.lock().repair = Some(ComparisonJob::Rebuild),
                    _ => {}
                }
            }
        });
        let port = Arc::new(Mutex::new(Port { calls: sender, answers: receiver, deeds: Vec::new() }));
        let site = Site {
            shared: shared.clone(),
            control: control.clone(),
            topology,
            habits,
            port,
            random: AtomicU64::new(seed),
        };
        let thread = std::thread::spawn(move || run(&site));
        let waits = match turns.recv() {
            Ok((_, Call::Sleep(time))) => Waits::Until(now + time),
            _ => unreachable!("it begins with a pause"),
        };
        Healer {
            life,
            control,
            shared,
            waits,
            inboxes: BTreeMap::new(),
            answers: Some(answers),
            turns,
            thread: Some(thread),
        }
    }

    /// Returns the time at which `wake` must be called.
    pub fn wakes_at(&self) -> Moment {
        match self.waits {
            Waits::ForTask(_) if *self.shared.tasks.lock() != PendingTasks::default() => Moment(0),
            Waits::Until(at) | Waits::ForTask(at) | Waits::ToConnect(_, at) | Waits::ToRead(_, at) => at,
        }
    }

    pub fn wake(&mut self, views: Vec<PeerView>, now: Moment) -> Vec<NetworkRequest> {
        let answer = match self.waits {
            Waits::Until(_) | Waits::ForTask(_) => Answer::Done,
            Waits::ToConnect(..) => Answer::Connected(None),
            Waits::ToRead(..) => Answer::Bytes(None),
        };
        self.go_on(answer, views, now)
    }

    /// The connection for `Wish::Dial` is being established.
    pub fn dialled(&mut self, conn: ConnId) {
        if let Waits::ToConnect(number, _) = &mut self.waits {
            *number = Some(conn);
        }
    }

    pub fn on_notice(
        &mut self,
        conn: ConnId,
        notice: Notice,
        views: Vec<PeerView>,
        now: Moment,
    ) -> Vec<NetworkRequest> {
        let is_awaited = match self.waits {
            Waits::ToConnect(awaited, _) => awaited == Some(conn),
            Waits::ToRead(awaited, _) => awaited == conn,
            _ => false,
        };
        match notice {
            Notice::Connected if is_awaited => {
                self.inboxes.insert(conn, Default::default());
                self.go_on(Answer::Connected(Some(conn)), views, now)
            }
            Notice::Connected => vec![NetworkRequest::Close(conn)],
            Notice::Refused if is_awaited => self.go_on(Answer::Connected(None), views, now),
            Notice::Bytes(bytes) if is_awaited => self.go_on(Answer::Bytes(Some(bytes)), views, now),
            Notice::Bytes(bytes) => {
                self.inboxes.entry(conn).or_default().0.extend(bytes);
                Vec::new()
            }
            _ => {
                self.inboxes.entry(conn).or_default().1 = true;
                match (is_awaited, &self.waits) {
                    (true, Waits::ToConnect(..)) => self.go_on(Answer::Connected(None), views, now),
                    (true, _) => self.go_on(Answer::Bytes(Some(Vec::new())), views, now),
                    _ => Vec::new(),
                }
            }
        }
    }

    /// Lets the thread run until it waits again.
    fn go_on(&mut self, mut answer: Answer, views: Vec<PeerView>, now: Moment) -> Vec<NetworkRequest> {
        self.shared.now.store(now.0, Ordering::Relaxed);
        *self.shared.views.lock().expect("nothing panics while it is locked") = views;
        let mut wishes = Vec::new();
        loop {
            let sent = self.answers.as_ref().map(|answers| answers.send(answer));
            let (Some(Ok(())), Ok((deeds, call))) = (sent, self.turns.recv()) else { panic!("a healer has ended") };
            for deed in deeds {
                match deed {
                    // It is lost if the other end has closed the connection.
                    NetworkRequest::Send(conn, _)
                        if self.inboxes.get(&conn).is_some_and(|(_, is_closed)| *is_closed) =>
                    {
                        continue;
                    }
                    NetworkRequest::Close(conn) => _ = self.inboxes.remove(&conn),
                    _ => {}
                }
                wishes.push(deed);
            }
            self.waits = match call {
                Call::Sleep(time) => Waits::Until(now + time),
                Call::Rest(time) => Waits::ForTask(now + time),
                Call::Dial(target) => {
                    wishes.push(NetworkRequest::Dial(target));
                    Waits::ToConnect(None, now + PATIENCE)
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

    /// Returns true if it has met a key of which all replicas had missed writes.
    pub fn has_conflict(&self) -> bool {
        self.shared.has_conflict.load(Ordering::Relaxed)
    }

    pub fn failure(&self) -> String {
        self.shared.failure.lock().expect("nothing panics while it is locked").clone()
    }

    pub fn stat(&self, stat: Stat) -> u64 {
        self.shared.stats.get(stat)
    }
}

impl Drop for Healer {
    fn drop(&mut self) {
        // From now on every call fails, and the thread ends.
        self.control.drain();
        self.answers = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

// The thread ---------------------------------------------------------------------------------------------------------

fn run(site: &Site) {
    // As in the daemon, the links to other nodes come first.
    site.sleep(PERIOD * 2);
    let mut healer = healer::Healer::new(site.now());
    while !site.control.is_leaving() {
        site.call(Call::Rest(PERIOD));
        if let Err(why) = healer.round(site, &site.shared.tasks) {
            *site.shared.failure.lock().expect("nothing panics while it is locked") = why;
            site.sleep(PERIOD);
        }
    }
}

struct Site {
    shared: Arc<Shared>,
    control: Arc<Control>,
    topology: Arc<Topology>,
    habits: HealerSettings,
    port: Arc<Mutex<Port>>,
    random: AtomicU64,
}

struct Port {
    calls: Sender<Turn>,
    answers: Receiver<Answer>,
    deeds: Vec<NetworkRequest>,
}

impl Port {
    /// Returns `None` if the node's process has ended.
    fn call(&mut self, call: Call) -> Option<Answer> {
        let deeds = std::mem::take(&mut self.deeds);
        self.calls.send((deeds, call)).ok()?;
        self.answers.recv().ok()
    }
}

struct Stream {
    conn: ConnId,
    port: Arc<Mutex<Port>>,
    /// Bytes that were received and not read.
    inbox: Vec<u8>,
}

impl Stream {
    fn port(&self) -> MutexGuard<'_, Port> {
        self.port.lock().expect("nothing panics while it is locked")
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.inbox.is_empty() {
            let answer = self.port().call(Call::Read(self.conn));
            match answer {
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
        let conn = self.conn;
        self.port().deeds.push(NetworkRequest::Send(conn, bytes.to_vec()));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let conn = self.conn;
        self.port().deeds.push(NetworkRequest::Close(conn));
    }
}

impl Site {
    fn call(&self, call: Call) -> Option<Answer> {
        self.port.lock().expect("nothing panics while it is locked").call(call)
    }

    fn dial(&self, target: Target) -> io::Result<Stream> {
        match self.call(Call::Dial(target)) {
            Some(Answer::Connected(Some(conn))) => Ok(Stream { conn, port: self.port.clone(), inbox: Vec::new() }),
            _ => Err(io::ErrorKind::ConnectionRefused.into()),
        }
    }
}

impl Environment for Site {
    fn control(&self) -> &Control {
        &self.control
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
        let views = self.shared.views.lock().expect("nothing panics while it is locked");
        id.and_then(|id| views.get(id.0 as usize).copied()).unwrap_or_default()
    }

    fn datastore(&self) -> io::Result<Conversation> {
        Ok(Conversation::of_datastore(Box::new(self.dial(Target::Datastore)?), Protocol::Resp))
    }

    fn nodes(&self, nodes: &[(PeerId, &Node)]) -> Vec<io::Result<Conversation>> {
        let connect = |(id, _): &(PeerId, &Node)| {
            let is_near = self.topology.is_near(*id);
            let mut stream = self.dial(Target::Peer(*id))?;
            let codec = greet_node(&mut stream, Protocol::Resp, is_near)?;
            Ok(Conversation::of_node(Box::new(stream), codec))
        };
        nodes.iter().map(connect).collect()
    }

    fn now(&self) -> Moment {
        Moment(self.shared.now.load(Ordering::Relaxed))
    }

    fn wall_millis(&self) -> u64 {
        epoch_micros(self.now(), self.shared.skew.load(Ordering::Relaxed)) / 1000
    }

    fn found_conflict(&self) {
        self.shared.has_conflict.store(true, Ordering::Relaxed);
    }

    fn sleep(&self, time: Duration) {
        self.call(Call::Sleep(time));
    }

    fn random(&self) -> u64 {
        // splitmix64
        let mut number = self.random.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        number ^ (number >> 31)
    }
}
