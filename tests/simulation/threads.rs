//! The blocking threads of a simulated node, as coroutines. They run only while the world waits for them, so a seed always gives the same
//! run.
//! Owns: the exchange between these coroutines and the world.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynomite_base::{Moment, lock};
use dynomite_replication::healing::healer::{PendingTasks, Tasks};
use generator::{Generator, Gn};

use crate::network::{ConnId, Notice};
use crate::node::{NetworkRequest, Target};

/// As in the daemon: for each read, and to connect.
const TIMEOUT: Duration = Duration::from_secs(2);
const STACK_WORDS: usize = 32 << 10;

/// The call in which a coroutine waits.
pub enum Call {
    Dial(Vec<Target>),
    Read(ConnId),
    Sleep(Duration),
    /// The healer waits until it has a task, or for this time.
    Rest(Duration),
    /// Waits until the condition holds, or for this time.
    Await(Condition, Duration),
}

type Condition = Box<dyn Fn() -> bool + Send>;

pub enum Answer {
    Done,
    /// `None`: refused, or not in time.
    Connected(Vec<Option<ConnId>>),
    /// Empty: closed. `None`: nothing has come in time.
    Bytes(Option<Vec<u8>>),
}

/// The payload with which the stack of a coroutine unwinds when its process ends.
struct Killed;

/// The parts that the world and the coroutines use. Only one of them runs at any time.
#[derive(Default)]
pub struct Exchange {
    now: AtomicU64,
    pub tasks: Tasks,
    /// The requests of the running coroutine since its last call.
    wishes: Mutex<Vec<NetworkRequest>>,
    answer: Mutex<Option<Answer>>,
    spawned: Mutex<Vec<Box<dyn FnOnce() + Send>>>,
}

impl Exchange {
    pub fn now(&self) -> Moment {
        Moment(self.now.load(Ordering::Relaxed))
    }

    /// Sets the time for code that uses the environment outside of a coroutine.
    pub fn set_now(&self, now: Moment) {
        self.now.store(now.0, Ordering::Relaxed);
    }

    /// Suspends the coroutine that calls it.
    pub fn call(&self, call: Call) -> Answer {
        #[expect(deprecated, reason = "the other way needs a reference to the coroutine, which a stream cannot keep")]
        generator::yield_with(Some(call));
        let answer = lock(&self.answer).take();
        answer.unwrap_or_else(|| resume_unwind(Box::new(Killed)))
    }

    pub fn spawn(&self, work: Box<dyn FnOnce() + Send>) {
        lock(&self.spawned).push(work);
    }

    /// Connects to all targets at the same time.
    pub fn dial(self: &Arc<Self>, targets: Vec<Target>) -> Vec<io::Result<Stream>> {
        let Answer::Connected(conns) = self.call(Call::Dial(targets)) else { unreachable!("a dial has this answer") };
        let stream = |conn| Stream { conn, exchange: self.clone(), inbox: Vec::new() };
        conns.into_iter().map(|conn| conn.map(stream).ok_or(io::ErrorKind::ConnectionRefused.into())).collect()
    }
}

enum Waits {
    Until(Moment),
    ForTask(Moment),
    For(Condition, Moment),
    /// Each connection, and whether it was established once that is known.
    ToConnect(Vec<(ConnId, Option<bool>)>, Moment),
    ToRead(ConnId, Moment),
}

struct Thread {
    waits: Waits,
    coroutine: Generator<'static, (), Option<Call>>,
}

pub struct Threads {
    exchange: Arc<Exchange>,
    threads: Vec<Thread>,
    /// The position of the thread that ran last.
    current: usize,
    /// Bytes that have arrived and were not read. `true`: the connection is closed behind them.
    inboxes: BTreeMap<ConnId, (Vec<u8>, bool)>,
}

impl Threads {
    pub fn new(exchange: Arc<Exchange>, now: Moment) -> Threads {
        exchange.set_now(now);
        Threads { exchange, threads: Vec::new(), current: 0, inboxes: BTreeMap::new() }
    }

    /// Adds a thread that begins at this time.
    pub fn start(&mut self, work: Box<dyn FnOnce() + Send>, at: Moment) {
        let exchange = self.exchange.clone();
        let mut coroutine = Gn::new_opt(STACK_WORDS, move || {
            let run = AssertUnwindSafe(|| {
                exchange.call(Call::Sleep(Duration::ZERO));
                work();
            });
            match catch_unwind(run) {
                Err(panic) if !panic.is::<Killed>() => resume_unwind(panic),
                _ => None,
            }
        });
        coroutine.resume();
        self.threads.push(Thread { waits: Waits::Until(at), coroutine });
    }

    fn due(&self, thread: &Thread) -> Moment {
        match thread.waits {
            Waits::ForTask(_) if *self.exchange.tasks.lock() != PendingTasks::default() => Moment(0),
            Waits::For(ref holds, _) if holds() => Moment(0),
            Waits::For(_, at) => at,
            Waits::Until(at) | Waits::ForTask(at) | Waits::ToConnect(_, at) | Waits::ToRead(_, at) => at,
        }
    }

    /// Returns the time at which `wake` must be called.
    pub fn wakes_at(&self) -> Moment {
        let spawned = (!lock(&self.exchange.spawned).is_empty()).then_some(Moment(0));
        self.threads.iter().map(|thread| self.due(thread)).chain(spawned).min().unwrap_or(Moment(u64::MAX))
    }

    /// Runs the first thread that is due.
    pub fn wake(&mut self, now: Moment) -> Vec<NetworkRequest> {
        let spawned = std::mem::take(&mut *lock(&self.exchange.spawned));
        spawned.into_iter().for_each(|work| self.start(work, now));
        let due = self.threads.iter().position(|thread| self.due(thread) <= now);
        due.map_or_else(Vec::new, |at| self.end_wait(at, now))
    }

    fn end_wait(&mut self, at: usize, now: Moment) -> Vec<NetworkRequest> {
        let answer = match &self.threads[at].waits {
            Waits::Until(_) | Waits::ForTask(_) | Waits::For(..) => Answer::Done,
            Waits::ToConnect(dialled, _) => {
                Answer::Connected(dialled.iter().map(|(conn, is_up)| (*is_up)?.then_some(*conn)).collect())
            }
            Waits::ToRead(..) => Answer::Bytes(None),
        };
        self.go_on(at, answer, now)
    }

    /// The connection for `NetworkRequest::Dial` is being established.
    pub fn dialled(&mut self, conn: ConnId) {
        if let Waits::ToConnect(dialled, _) = &mut self.threads[self.current].waits {
            dialled.push((conn, None));
        }
    }

    pub fn on_notice(&mut self, conn: ConnId, notice: Notice, now: Moment) -> Vec<NetworkRequest> {
        for (at, thread) in self.threads.iter_mut().enumerate() {
            if let Waits::ToConnect(dialled, _) = &mut thread.waits
                && let Some((_, is_up)) = dialled.iter_mut().find(|dialled| **dialled == (conn, None))
            {
                *is_up = Some(matches!(notice, Notice::Connected));
                return if dialled.iter().all(|(_, is_up)| is_up.is_some()) {
                    self.end_wait(at, now)
                } else {
                    Vec::new()
                };
            }
        }
        let (inbox, is_closed) = self.inboxes.entry(conn).or_default();
        match notice {
            Notice::Connected => return vec![NetworkRequest::Close(conn)],
            Notice::Bytes(bytes) => inbox.extend(bytes),
            _ => *is_closed = true,
        }
        let reads = |thread: &Thread| matches!(thread.waits, Waits::ToRead(awaited, _) if awaited == conn);
        let Some(at) = self.threads.iter().position(reads) else { return Vec::new() };
        let bytes = std::mem::take(inbox);
        self.go_on(at, Answer::Bytes(Some(bytes)), now)
    }

    /// Lets a coroutine run until it waits again, or ends.
    fn go_on(&mut self, at: usize, mut answer: Answer, now: Moment) -> Vec<NetworkRequest> {
        self.exchange.set_now(now);
        self.current = at;
        let mut wishes = Vec::new();
        loop {
            *lock(&self.exchange.answer) = Some(answer);
            let call = self.threads[at].coroutine.resume().flatten();
            for wish in lock(&self.exchange.wishes).drain(..) {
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
            self.threads[at].waits = match call {
                None => {
                    self.threads.remove(at);
                    return wishes;
                }
                Some(Call::Sleep(time)) => Waits::Until(now + time),
                Some(Call::Rest(time)) => Waits::ForTask(now + time),
                Some(Call::Await(condition, time)) => Waits::For(condition, now + time),
                Some(Call::Dial(targets)) => {
                    let until = if targets.is_empty() { now } else { now + TIMEOUT };
                    wishes.extend(targets.into_iter().map(NetworkRequest::Dial));
                    Waits::ToConnect(Vec::new(), until)
                }
                Some(Call::Read(conn)) => match self.inboxes.get_mut(&conn) {
                    Some((bytes, is_closed)) if !bytes.is_empty() || *is_closed => {
                        answer = Answer::Bytes(Some(std::mem::take(bytes)));
                        continue;
                    }
                    _ => Waits::ToRead(conn, now + TIMEOUT),
                },
            };
            return wishes;
        }
    }

    /// Returns true if only the healer runs, and has nothing to do.
    pub fn is_idle(&self) -> bool {
        matches!(self.threads[..], [Thread { waits: Waits::ForTask(_), .. }]) && self.wakes_at() != Moment(0)
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        lock(&self.exchange.spawned).clear();
        // A coroutine that gets no answer unwinds.
        self.threads.iter_mut().for_each(|thread| _ = thread.coroutine.resume());
    }
}

pub struct Stream {
    conn: ConnId,
    exchange: Arc<Exchange>,
    /// Bytes that were received and not read.
    inbox: Vec<u8>,
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.inbox.is_empty() {
            match self.exchange.call(Call::Read(self.conn)) {
                Answer::Bytes(Some(bytes)) => self.inbox = bytes,
                _ => return Err(io::ErrorKind::TimedOut.into()),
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
        lock(&self.exchange.wishes).push(NetworkRequest::Send(self.conn, bytes.to_vec()));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        lock(&self.exchange.wishes).push(NetworkRequest::Close(self.conn));
    }
}
