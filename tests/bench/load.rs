//! The load generator: one thread with epoll and prepared requests, so that the measured server is the bottleneck.
//! Owns: connections and their outstanding requests. All reply bytes are counted, the first byte of each reply is
//! checked, and occasionally the whole reply.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use dynomite_tests::Random;
use dynomite_tests::resp::request;
use rustix::event::Timespec;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustls::{ClientConnection, StreamOwned};

use crate::places::Server;

/// Number of keys. All of them are written before a measurement.
pub const KEYS: usize = 10_000;
const BATCHES: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Get,
    Set,
}

/// A kind of load.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    pub verb: Verb,
    pub value_bytes: usize,
    pub connections: usize,
    pub pipeline: usize,
    pub keys: KeyFilter,
    /// Number of prepared batches of `pipeline` random keys; no other keys are asked for. Each connection starts at a different one.
    pub batches: usize,
}

/// Selects the keys to use.
pub type KeyFilter = fn(&str) -> bool;

/// Selects every key.
pub fn any_key(_: &str) -> bool {
    true
}

/// The result of a measurement.
#[derive(Clone, Copy, Debug)]
pub struct Done {
    pub requests: u64,
    pub seconds: f64,
}

impl Done {
    pub fn per_second(&self) -> f64 {
        self.requests as f64 / self.seconds
    }
}

impl Load {
    pub fn new(verb: Verb, value_bytes: usize, connections: usize, pipeline: usize) -> Load {
        Load { verb, value_bytes, connections, pipeline, keys: any_key, batches: BATCHES }
    }

    pub fn name(&self) -> String {
        let size = match self.value_bytes {
            bytes @ 0..1024 => format!("{bytes} B"),
            bytes => format!("{} KB", bytes / 1024),
        };
        let verb = if self.verb == Verb::Get { "GET" } else { "SET" };
        let many = if self.connections == 1 { "" } else { "s" };
        let deep = if self.pipeline > 1 { format!(" × {} deep", self.pipeline) } else { String::new() };
        format!("{verb} {size}, {} connection{many}{deep}", self.connections)
    }

    fn value(&self) -> Vec<u8> {
        vec![b'x'; self.value_bytes]
    }

    /// Returns the expected reply to one request.
    fn reply(&self) -> Vec<u8> {
        match self.verb {
            Verb::Set => b"+OK\r\n".to_vec(),
            Verb::Get => [format!("${}\r\n", self.value_bytes).into_bytes(), self.value(), b"\r\n".to_vec()].concat(),
        }
    }

    fn keys(&self) -> Vec<String> {
        (0..KEYS).map(|key| format!("key:{:08}:{key:06}", self.value_bytes)).filter(|key| (self.keys)(key)).collect()
    }

    fn request(&self, key: &str) -> Vec<u8> {
        match self.verb {
            Verb::Get => request([b"GET", key.as_bytes()]),
            Verb::Set => request([b"SET", key.as_bytes(), &self.value()]),
        }
    }

    /// Writes every key that a GET may read.
    pub fn fill(&self, at: SocketAddr) -> Result<()> {
        self.fill_through(connect(at)?)
    }

    /// The same for a server that may ask for a password.
    pub fn fill_server(&self, place: &Server) -> Result<()> {
        self.fill_through(log_in(place, place.address)?)
    }

    fn fill_through(&self, mut stream: TcpStream) -> Result<()> {
        let set = Load { verb: Verb::Set, ..*self };
        for keys in self.keys().chunks(50) {
            let requests: Vec<u8> = keys.iter().flat_map(|key| set.request(key)).collect();
            stream.write_all(&requests)?;
            let mut replies = vec![0; keys.len() * set.reply().len()];
            stream.read_exact(&mut replies)?;
            if replies != set.reply().repeat(keys.len()) {
                bail!("cannot fill: {}", replies[..replies.len().min(200)].escape_ascii());
            }
        }
        Ok(())
    }
}

fn log_in(place: &Server, address: SocketAddr) -> Result<TcpStream> {
    let mut stream = connect(address)?;
    if let Some(password) = &place.password {
        let mut reply = [0; 5];
        stream.write_all(&request(["AUTH", password]))?;
        stream.read_exact(&mut reply)?;
        ensure!(reply == *b"+OK\r\n", "{} refuses the password", place.name);
    }
    Ok(stream)
}

struct Connection {
    stream: Wire,
    /// The first of its batches, and the number of the current one among them.
    batches: usize,
    batch: usize,
    /// Bytes of the batch that were written.
    written: usize,
    /// Bytes of the replies to the batch that were read.
    read: usize,
    /// Check the replies of this batch completely.
    watched: bool,
    wants_to_write: bool,
}

/// A connection in plaintext or with TLS.
enum Wire {
    Plain(TcpStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Wire {
    /// Connects, and completes the handshake.
    fn connect(place: &Server, address: SocketAddr) -> Result<Wire> {
        let mut stream = log_in(place, address)?;
        let Some(config) = &place.tls else {
            stream.set_nonblocking(true)?;
            return Ok(Wire::Plain(stream));
        };
        let mut connection = ClientConnection::new(config.clone(), address.ip().into())?;
        while connection.is_handshaking() {
            connection.complete_io(&mut stream)?;
        }
        stream.set_nonblocking(true)?;
        Ok(Wire::Tls(Box::new(StreamOwned::new(connection, stream))))
    }
}

/// Returns how many connections a second are made and closed, with their handshakes.
pub fn connections_per_second(place: &Server, time: Duration) -> Result<f64> {
    const THREADS: usize = 4;
    let start = Instant::now();
    let count = || -> Result<u64> {
        let mut count = 0;
        while start.elapsed() < time {
            Wire::connect(place, place.address)?;
            count += 1;
        }
        Ok(count)
    };
    let counts = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(count)).collect();
        threads.into_iter().map(|thread| thread.join().expect("no panic")).collect::<Result<Vec<u64>>>()
    })?;
    Ok(counts.iter().sum::<u64>() as f64 / start.elapsed().as_secs_f64())
}

impl AsFd for Wire {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Wire::Plain(stream) => stream.as_fd(),
            Wire::Tls(stream) => stream.sock.as_fd(),
        }
    }
}

impl Read for Wire {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        match self {
            Wire::Plain(stream) => stream.read(buffer),
            Wire::Tls(stream) => stream.read(buffer),
        }
    }
}

impl Write for Wire {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        match self {
            Wire::Plain(stream) => stream.write(bytes),
            Wire::Tls(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// The connections of one load to one server.
pub struct Generator {
    load: Load,
    epoll: OwnedFd,
    connections: Vec<Connection>,
    batches: Vec<Vec<u8>>,
    replies: Vec<u8>,
    buffer: Vec<u8>,
    random: Random,
}

fn connect(to: SocketAddr) -> Result<TcpStream> {
    let stream =
        TcpStream::connect_timeout(&to, Duration::from_secs(10)).with_context(|| format!("cannot connect to {to}"))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(Duration::from_secs(20)))?;
    Ok(stream)
}

impl Generator {
    pub fn connect(load: Load, to: &Server) -> Result<Generator> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let mut random = Random::from_seed(1);
        let owners = match to.owners[..] {
            [] => vec![(to.address, load.keys)],
            ref owners => owners.to_vec(),
        };
        let mut batches: Vec<Vec<u8>> = Vec::with_capacity(owners.len() * load.batches);
        for (_, keys) in &owners {
            let keys = Load { keys: *keys, ..load }.keys();
            let batch = |_| {
                let requests = (0..load.pipeline).flat_map(|_| load.request(&keys[random.below(keys.len())]));
                requests.collect::<Vec<u8>>()
            };
            batches.extend((0..load.batches).map(batch));
        }
        let mut connections = Vec::with_capacity(load.connections);
        for number in 0..load.connections {
            let owner = number % owners.len();
            let stream = Wire::connect(to, owners[owner].0)?;
            epoll::add(&epoll, &stream, EventData::new_u64(number as u64), EventFlags::IN)?;
            let (batches, batch) = (owner * load.batches, random.below(load.batches));
            let connection =
                Connection { stream, batches, batch, written: 0, read: 0, watched: false, wants_to_write: false };
            connections.push(connection);
        }
        let replies = load.reply().repeat(load.pipeline);
        Ok(Generator { load, epoll, connections, batches, replies, buffer: vec![0; 1 << 18], random })
    }

    /// Sends as many requests as possible during this time.
    pub fn run(&mut self, time: Duration) -> Result<Done> {
        let end = Instant::now() + time;
        self.run_while(|_| Instant::now() < end)
    }

    /// Sends so many requests as fast as possible, and a few more: each connection ends with a whole batch.
    pub fn run_requests(&mut self, requests: u64) -> Result<Done> {
        let outstanding = (self.load.connections * self.load.pipeline) as u64;
        self.run_while(|answered| answered + outstanding < requests)
    }

    fn run_while(&mut self, goes_on: impl Fn(u64) -> bool) -> Result<Done> {
        let start = Instant::now();
        let mut requests = 0;
        for number in 0..self.connections.len() {
            self.begin(number)?;
        }
        let mut outstanding = self.connections.len();
        let mut events = Vec::with_capacity(256);
        while outstanding > 0 {
            self.wait(&mut events, None)?;
            let goes_on = goes_on(requests);
            for (number, flags) in events.drain(..) {
                if flags.contains(EventFlags::OUT) {
                    self.write(number)?;
                }
                if flags.intersects(EventFlags::IN | EventFlags::HUP | EventFlags::ERR) && self.read(number)? {
                    requests += self.load.pipeline as u64;
                    match goes_on {
                        true => self.begin(number)?,
                        false => outstanding -= 1,
                    }
                }
            }
        }
        Ok(Done { requests, seconds: start.elapsed().as_secs_f64() })
    }

    /// Sends requests one at a time at a fixed rate, using the connections in turn. Latency is measured from the time a
    /// request was due, so a stall counts for every request that it delays.
    pub fn paced(&mut self, rate: f64, time: Duration) -> Result<(Done, Latencies)> {
        // By default timers may fire 50 µs late.
        let _ = rustix::thread::set_current_timer_slack(std::num::NonZero::new(1));
        let gap = Duration::from_secs_f64(1.0 / rate);
        let total = (time.as_secs_f64() * rate) as u32;
        let start = Instant::now();
        let mut due = vec![None::<Instant>; self.connections.len()];
        let mut late = std::collections::VecDeque::new();
        let (mut sent, mut answered, mut turn) = (0, 0, 0);
        let mut latencies = Latencies(Vec::with_capacity(total as usize));
        let mut events = Vec::with_capacity(256);
        while answered < total {
            let now = Instant::now();
            while sent < total && start + gap * sent <= now {
                late.push_back(start + gap * sent);
                sent += 1;
            }
            // A request that finds all connections busy waits, and this time counts.
            for _ in 0..self.connections.len() {
                if late.is_empty() {
                    break;
                }
                turn = (turn + 1) % self.connections.len();
                if due[turn].is_none() {
                    due[turn] = late.pop_front();
                    self.begin(turn)?;
                }
            }
            let next = (sent < total).then(|| (start + gap * sent).saturating_duration_since(Instant::now()));
            self.wait(&mut events, next)?;
            for (number, flags) in events.drain(..) {
                if flags.contains(EventFlags::OUT) {
                    self.write(number)?;
                }
                if flags.intersects(EventFlags::IN | EventFlags::HUP | EventFlags::ERR) && self.read(number)? {
                    answered += 1;
                    latencies.0.push(due[number].take().context("a reply that nobody asked for")?.elapsed());
                }
            }
        }
        let done = Done { requests: u64::from(total), seconds: start.elapsed().as_secs_f64() };
        Ok((done, latencies))
    }

    fn wait(&self, events: &mut Vec<(usize, EventFlags)>, timeout: Option<Duration>) -> Result<()> {
        let limit = timeout.unwrap_or(Duration::from_secs(20));
        let limit = Timespec { tv_sec: limit.as_secs() as i64, tv_nsec: i64::from(limit.subsec_nanos()) };
        let mut found: Vec<epoll::Event> = Vec::with_capacity(256);
        match epoll::wait(&self.epoll, rustix::buffer::spare_capacity(&mut found), Some(&limit)) {
            Ok(0) if timeout.is_none() => bail!("no reply for 20 seconds"),
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        events.extend(found.iter().map(|event| (event.data.u64() as usize, event.flags)));
        Ok(())
    }

    /// Sends the connection's next batch.
    fn begin(&mut self, number: usize) -> Result<()> {
        let watched = self.random.one_in(32);
        let connection = &mut self.connections[number];
        connection.batch = (connection.batch + 1) % self.load.batches;
        (connection.written, connection.read, connection.watched) = (0, 0, watched);
        self.write(number)
    }

    fn write(&mut self, number: usize) -> Result<()> {
        let connection = &mut self.connections[number];
        let batch = &self.batches[connection.batches + connection.batch];
        while connection.written < batch.len() {
            match connection.stream.write(&batch[connection.written..]) {
                Ok(len) => connection.written += len,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.into()),
            }
        }
        let wants_to_write = connection.written < batch.len();
        if wants_to_write != connection.wants_to_write {
            connection.wants_to_write = wants_to_write;
            let flags = if wants_to_write { EventFlags::IN | EventFlags::OUT } else { EventFlags::IN };
            epoll::modify(&self.epoll, &connection.stream, EventData::new_u64(number as u64), flags)?;
        }
        Ok(())
    }

    /// Reads what is available. Returns true when the batch is answered.
    fn read(&mut self, number: usize) -> Result<bool> {
        let connection = &mut self.connections[number];
        let len = match connection.stream.read(&mut self.buffer) {
            Ok(0) => bail!("the other side hung up"),
            Ok(len) => len,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error.into()),
        };
        let from = connection.read;
        connection.read += len;
        let expected = self.replies.get(from..connection.read).context("more was answered than asked")?;
        let looked_at = if connection.watched { len } else { 1 };
        if expected[..looked_at] != self.buffer[..looked_at] {
            bail!("a wrong reply: {}", self.buffer[..len.min(200)].escape_ascii());
        }
        Ok(connection.read == self.replies.len())
    }
}

#[derive(Clone)]
pub struct Latencies(Vec<Duration>);

impl Latencies {
    pub fn median(self) -> Duration {
        self.percentile(0.5)
    }

    /// Returns the latency that this share of the requests keeps.
    pub fn percentile(mut self, share: f64) -> Duration {
        self.0.sort_unstable();
        self.0.get((self.0.len() as f64 * share) as usize).copied().unwrap_or_default()
    }
}
