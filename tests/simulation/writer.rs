//! The thread of a simulated node's writer. The writer, its view of the node (`NodeOfLog`) and the steps that end the log are the
//! daemon's. The links, the files and the loop around them are a model of `log_writer`.

mod disk;
mod links;

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use dynomite_base::{Moment, lock};
use dynomite_log::call::{Caller, Failure, Outcome, Submission};
use dynomite_log::{EndTimer, EndsLog, FileChange, NodeId, Output, Remainder, Settings, Vector, Writer};
use dynomite_mode::NodeOfLog;
use dynomite_protocol::Key;
use dynomite_ring::{TokenSet, Topology};

pub use self::disk::Disk;
use self::links::Links;
use crate::network::{ConnId, Notice};
use crate::node::{NetworkRequest, Target};

const MAINTENANCE: Duration = Duration::from_millis(25);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// A writer without an event sleeps at least so long.
const SLEEP_MIN: Duration = Duration::from_micros(200);

/// The answer to a command.
pub type Reply = Arc<OnceLock<bool>>;

pub enum Command {
    /// The reply comes when the log has ended.
    Start(Box<(Settings, NodeOfLog, u64)>, Reply),
    /// Fail the commands that wait for a writer.
    Refuse,
    Submit(Vec<Submission>),
    Link(ConnId),
    Copy(NodeId, Vec<Key>, Reply),
    Rebuild(Reply),
    Ring(Arc<Topology>),
    Stop,
}

pub type Inbox = Arc<Mutex<Vec<Command>>>;

/// The output for the network and the worker.
#[derive(Default)]
struct Outbox {
    requests: Vec<NetworkRequest>,
    /// For each `NetworkRequest::Dial` the node and the first bytes. `None` stands for the datastore.
    dials: VecDeque<Option<(NodeId, Vec<u8>)>>,
    answers: Vec<(Caller, Outcome)>,
}

pub struct WriterThread {
    pub inbox: Inbox,
    disk: Arc<Mutex<Disk>>,
    waiting: Vec<Command>,
    running: Option<Running>,
    /// The histories and the output of a writer that has ended.
    parents: Vec<(TokenSet, Vector)>,
    out: Outbox,
}

struct Running {
    writer: Writer,
    node: NodeOfLog,
    disk: Arc<Mutex<Disk>>,
    links: Links,
    /// The connection, and the bytes that the writer has not used.
    datastore: Option<(ConnId, Vec<u8>)>,
    copying: Option<(Vec<Key>, Reply)>,
    end_timer: EndTimer,
    ended: Reply,
    /// The node stops: the replica closes when it may, or at this time.
    closes_at: Option<Moment>,
    maintains_at: Moment,
    wakes_at: Moment,
    out: Outbox,
}

impl WriterThread {
    pub fn new(disk: Arc<Mutex<Disk>>) -> WriterThread {
        WriterThread {
            inbox: Inbox::default(),
            disk,
            waiting: Vec::new(),
            running: None,
            parents: Vec::new(),
            out: Outbox::default(),
        }
    }

    pub fn send(&self, command: Command) {
        lock(&self.inbox).push(command);
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub fn wakes_at(&self) -> Moment {
        match &self.running {
            _ if !lock(&self.inbox).is_empty() => Moment(0),
            running => running.as_ref().map_or(Moment(u64::MAX), |running| running.wakes_at),
        }
    }

    /// Does what is due. Returns the answers for the worker.
    pub fn wake(&mut self, now: Moment, wall_micros: u64) -> Vec<(Caller, Outcome)> {
        let commands = std::mem::take(&mut *lock(&self.inbox));
        let mut is_over = false;
        for command in commands {
            match command {
                Command::Start(mut start, ended) => {
                    start.0.parents.clone_from(&self.parents);
                    let running = Running::start(*start, self.disk.clone(), ended, (now, wall_micros));
                    // The log was provisional and the cluster is plain, so no entry is applied.
                    is_over = running.node.is_ending(None).is_some();
                    self.running.insert(running).out = std::mem::take(&mut self.out);
                }
                Command::Refuse => self.refuse(),
                command => self.waiting.push(command),
            }
        }
        if let Some(running) = &mut self.running {
            running.writer.set_time(now, wall_micros);
            if is_over {
                running.end();
            } else {
                self.waiting.drain(..).for_each(|command| running.take(command, now));
                is_over = running.advance(now);
            }
        }
        if let Some(running) = self.running.take_if(|_| is_over) {
            (self.parents, self.out) = (running.writer.histories(), running.out);
            self.out.requests.retain(|request| !matches!(request, NetworkRequest::Dial(_)));
            self.out.dials.clear();
        }
        std::mem::take(&mut self.out().answers)
    }

    fn out(&mut self) -> &mut Outbox {
        self.running.as_mut().map_or(&mut self.out, |running| &mut running.out)
    }

    fn refuse(&mut self) {
        for command in std::mem::take(&mut self.waiting) {
            match command {
                Command::Submit(all) => {
                    let callers = all.iter().filter_map(Submission::caller);
                    self.out().answers.extend(callers.map(|caller| (caller, Err(Failure::NoReplica))));
                }
                Command::Link(conn) => self.out().requests.push(NetworkRequest::Close(conn)),
                Command::Copy(.., reply) | Command::Rebuild(reply) => _ = reply.set(false),
                _ => {}
            }
        }
    }

    pub fn take_requests(&mut self) -> Vec<NetworkRequest> {
        std::mem::take(&mut self.out().requests)
    }

    /// The connection for the oldest `NetworkRequest::Dial` is being established.
    pub fn dialled(&mut self, conn: ConnId) {
        let running = self.running.as_mut().expect("a writer that has ended does not dial");
        match running.out.dials.pop_front().expect("it has dialled") {
            Some((id, greeting)) => running.links.add_dialled(conn, id, greeting),
            None => running.datastore = Some((conn, Vec::new())),
        }
    }

    pub fn on_notice(&mut self, conn: ConnId, notice: Notice, now: Moment, wall_micros: u64) {
        // The caller of a link that waits for a writer sends nothing but its end.
        self.waiting.retain(|command| !matches!(command, Command::Link(waiting) if *waiting == conn));
        let Some(running) = &mut self.running else { return };
        running.writer.set_time(now, wall_micros);
        running.wakes_at = now;
        let Some((_, inbox)) = running.datastore.as_mut().filter(|(own, _)| *own == conn) else {
            return running.links.on_notice(conn, notice, &mut running.writer, &mut running.out.requests, now);
        };
        match notice {
            Notice::Connected => running.writer.on_datastore_connected(),
            Notice::Bytes(bytes) => {
                inbox.extend(bytes);
                let used = running.writer.on_datastore(inbox);
                inbox.drain(..used);
            }
            _ => running.lose_datastore(),
        }
    }
}

impl Running {
    fn start(
        (settings, node, seed): (Settings, NodeOfLog, u64),
        disk: Arc<Mutex<Disk>>,
        ended: Reply,
        (now, wall_micros): (Moment, u64),
    ) -> Running {
        let mut running = Running {
            writer: Writer::new(settings, node.id(), seed),
            node,
            disk,
            links: Links::default(),
            datastore: None,
            copying: None,
            end_timer: EndTimer::default(),
            ended,
            closes_at: None,
            maintains_at: now,
            wakes_at: now,
            out: Outbox::default(),
        };
        running.writer.set_time(now, wall_micros);
        running.follow_ring(None);
        running.writer.open(lock(&running.disk).open());
        running
    }

    fn follow_ring(&mut self, next: Option<Arc<Topology>>) {
        self.node.changed_ring(next).into_iter().for_each(|(_, ring)| self.writer.set_ring(ring));
    }

    fn take(&mut self, command: Command, now: Moment) {
        match command {
            Command::Submit(submissions) => submissions.into_iter().for_each(|one| self.writer.submit(one)),
            Command::Link(conn) => self.links.accept(conn, &self.writer, &mut self.out.requests, now),
            Command::Copy(source, keys, reply) => {
                self.writer.copy(source, &keys);
                self.copying = Some((keys, reply));
            }
            Command::Rebuild(reply) => _ = reply.set(self.writer.rebuild()),
            Command::Ring(next) => self.follow_ring(Some(next)),
            Command::Stop => {
                self.closes_at = Some(now + CLOSE_TIMEOUT);
                self.writer.begin_to_close(true);
            }
            Command::Start(..) | Command::Refuse => unreachable!("these do not wait"),
        }
    }

    /// Returns true if the writer has ended.
    fn advance(&mut self, now: Moment) -> bool {
        if self.maintains_at <= now {
            self.maintains_at = now + MAINTENANCE;
            self.maintain(now);
        }
        self.end_timer.follow(&mut self.writer, |peer| self.node.is_ending(peer));
        self.perform();
        if let Some((_, reply)) = self.copying.take_if(|(keys, _)| !self.writer.wants_any(keys)) {
            let _ = reply.set(true);
        }
        if self.closes_at.is_some_and(|at| at <= now || self.writer.may_close()) {
            self.writer.close(true);
            self.perform();
            self.disconnect(Output::default());
            return true;
        }
        self.wakes_at = self.writer.wakes_at().min(self.maintains_at).max(now + SLEEP_MIN);
        let ends = self.end_timer.is_due(&self.writer);
        if ends {
            self.end();
        }
        ends
    }

    fn end(&mut self) {
        self.end_log();
        let _ = self.ended.set(true);
    }

    fn maintain(&mut self, now: Moment) {
        self.follow_ring(None);
        if !self.writer.is_open() {
            self.writer.open(lock(&self.disk).open());
        }
        self.writer.set_willing(self.node.is_willing());
        for id in self.links.maintain(&mut self.writer, &mut self.out.requests, now) {
            let Some((callee, greeting)) = self.node.callee(id) else { continue };
            self.out.requests.push(NetworkRequest::Dial(Target::Peer(crate::node::member_at(&callee.host))));
            self.out.dials.push_back(Some((id, greeting)));
        }
        if self.datastore.is_none() {
            self.out.requests.push(NetworkRequest::Dial(Target::Datastore));
            self.out.dials.push_back(None);
        }
        self.node.show(self.writer.status());
    }

    fn perform(&mut self) {
        let output = self.writer.advance();
        for (shard, change) in output.files {
            if let FileChange::SyncAside(ticket) = change {
                self.writer.on_synced(shard, ticket);
            }
            lock(&self.disk).change(shard, change);
        }
        self.node.set_readable(self.writer.is_readable());
        match &self.datastore {
            _ if output.closes_datastore => self.lose_datastore(),
            Some((conn, _)) if !output.to_datastore.is_empty() => {
                self.out.requests.push(NetworkRequest::Send(*conn, output.to_datastore.into_vec()));
            }
            _ => {}
        }
        self.links.send(output.messages, &mut self.out.requests);
        self.out.answers.extend(output.answers);
    }

    fn lose_datastore(&mut self) {
        self.out.requests.extend(self.datastore.take().map(|(conn, _)| NetworkRequest::Abort(conn)));
        self.writer.on_datastore_lost();
    }
}

impl EndsLog for Running {
    fn writer(&mut self) -> &mut Writer {
        &mut self.writer
    }

    fn disconnect(&mut self, last: Output) {
        self.links.send(last.messages, &mut self.out.requests);
        self.out.answers.extend(last.answers);
        self.lose_datastore();
        self.links.close_all(&mut self.writer, &mut self.out.requests);
    }

    fn hand_over(&mut self, remainder: Option<Remainder>) {
        self.node.on_end(remainder);
    }

    fn delete_own_files(&mut self) {
        lock(&self.disk).delete();
    }
}
