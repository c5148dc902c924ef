//! The server of the embedded datastore, either as a thread of the node or as the process of `dynomite datastore`.
//! Owns: connections. The data is in `redis::Sessions` or `memcache::MemcacheStore`.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use dynomite_base::{Address, always, epoch_millis};
use dynomite_embedded::memcache;
use dynomite_embedded::redis::{AfterCommand, SessionId, Sessions, Store, scripts};
use dynomite_protocol::resp::resp3::{self, Shape};
use dynomite_protocol::resp::scan::ReplyScanner;
use dynomite_protocol::{Decoded, Decoder, Limits, Protocol, Request};
use dynomite_proxy::connection::buffer::{Inbox, Outbox, Pool};
use mio::net::TcpListener;
use mio::{Events, Interest, Poll, Token};
use slab::Slab;

use crate::config::Config;
use crate::net::listener::ListenSocket;
use crate::net::stream::Stream;

const LISTENER: Token = Token(usize::MAX);
const EVENTS: usize = 256;
const BACKLOG: u32 = 1024;
/// Only this host can connect, and the node has already checked its clients' requests.
const LIMITS: Limits = Limits { request_bytes_max: usize::MAX, arguments_max: u32::MAX, line_bytes_max: 64 << 10 };

/// Starts a datastore on a free port of the loopback interface. It runs until the process ends.
pub(super) fn start(protocol: Protocol) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0)))?;
    let address = listener.local_addr()?;
    let server = Server::new(ListenSocket::Tcp(listener), protocol, None)?;
    let run = move || tracing::error!(error = %server.run(), "the embedded datastore has stopped");
    std::thread::Builder::new().name("embedded".to_owned()).spawn(run)?;
    Ok(address)
}

/// Serves as the datastore of this configuration, with its address, protocol and password. Returns only an error.
pub fn serve(config: &Config) -> anyhow::Result<Infallible> {
    let name = &config.datastore.address;
    let address = super::workers::resolve(name).with_context(|| format!("servers: cannot resolve {name}"))?;
    if let Address::Tcp(address) = address {
        ensure!(address.ip().is_loopback(), "servers: {name} is not a loopback address or a unix socket");
    }
    let listeners = ListenSocket::bind(&address, BACKLOG, 1);
    let listener = listeners.with_context(|| format!("servers: cannot listen at {name}"))?.remove(0);
    let server = Server::new(listener, config.protocol, config.passwords().map(|passwords| passwords.current))?;
    always!("a datastore for trying out listens at {name}; its data is not saved");
    Err(server.run().into())
}

enum Model {
    Redis(Box<Sessions>),
    Memcache(Box<memcache::MemcacheStore>),
}

struct EmbeddedConnection {
    stream: Stream,
    session: SessionId,
    decoder: Option<Decoder>,
    inbox: Inbox,
    outbox: Outbox,
    waits_to_write: bool,
    closing: bool,
    is_logged_in: bool,
    voice: ProtocolState,
}

/// The protocol state of a connection.
#[derive(Default)]
struct ProtocolState {
    is_resp3: bool,
    /// Shape of the next reply.
    shape: Option<Shape>,
    /// Shapes of the replies to the commands since MULTI.
    queued: Vec<Shape>,
    is_queueing: bool,
}

struct Server {
    protocol: Protocol,
    model: Model,
    poll: Poll,
    listener: ListenSocket,
    password: Option<String>,
    connections: Slab<EmbeddedConnection>,
    pool: Pool,
}

impl Server {
    fn new(mut listener: ListenSocket, protocol: Protocol, password: Option<String>) -> io::Result<Server> {
        let poll = Poll::new()?;
        listener.register(poll.registry(), LISTENER)?;
        let model = match protocol {
            Protocol::Resp => Model::Redis(Box::new(Sessions::new(Store::default().knowing(scripts())))),
            Protocol::Memcache => Model::Memcache(Box::default()),
        };
        Ok(Server { protocol, model, poll, listener, password, connections: Slab::new(), pool: Pool::default() })
    }

    /// Serves until the poll fails.
    fn run(mut self) -> io::Error {
        let mut events = Events::with_capacity(EVENTS);
        loop {
            let wakes_at = match &self.model {
                Model::Redis(sessions) => sessions.wakes_at(),
                Model::Memcache(_) => None,
            };
            let timeout = wakes_at.map(|at| Duration::from_millis(at.saturating_sub(epoch_millis()) + 1));
            if let Err(error) = self.poll.poll(&mut events, timeout) {
                if error.kind() == io::ErrorKind::Interrupted {
                    continue;
                }
                return error;
            }
            for event in &events {
                match event.token() {
                    LISTENER => self.accept(),
                    Token(index) => self.read(index),
                }
            }
            if let Model::Redis(sessions) = &mut self.model {
                let connections = &mut self.connections;
                let pool = &mut self.pool;
                sessions.wake(epoch_millis(), &mut |session, bytes| send(connections, pool, session, bytes));
            }
            self.finish();
        }
    }

    fn accept(&mut self) {
        while let Ok(Some(mut stream)) = self.listener.accept() {
            let entry = self.connections.vacant_entry();
            // The session's number is the index of its connection, so that replies can be assigned.
            let session = match &mut self.model {
                Model::Redis(sessions) => sessions.connect(),
                Model::Memcache(_) => SessionId(0),
            };
            let registered = stream.tune(None).and_then(|()| {
                self.poll.registry().register(&mut stream, Token(entry.key()), Interest::READABLE | Interest::WRITABLE)
            });
            if registered.is_ok() {
                entry.insert(EmbeddedConnection {
                    stream,
                    session,
                    decoder: Some(Decoder::new(self.protocol)),
                    inbox: Inbox::default(),
                    outbox: Outbox::default(),
                    waits_to_write: false,
                    closing: false,
                    is_logged_in: false,
                    voice: ProtocolState::default(),
                });
            }
        }
    }

    fn read(&mut self, index: usize) {
        loop {
            let Some(connection) = self.connections.get_mut(index) else { return };
            connection.waits_to_write = false;
            connection.inbox.make_room(connection.inbox.len() + 1, &mut self.pool);
            match connection.inbox.read_from(&mut connection.stream) {
                // A client that has stopped sending still reads its replies.
                Ok((0, _)) if !connection.outbox.is_empty() => return connection.closing = true,
                Ok((0, _)) => return self.drop_connection(index),
                Ok(_) => self.handle(index),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(_) => return self.drop_connection(index),
            }
        }
    }

    /// Executes all complete commands, up to one that blocks.
    fn handle(&mut self, index: usize) {
        let Some(connection) = self.connections.get_mut(index) else { return };
        let (Some(mut decoder), session) = (connection.decoder.take(), connection.session) else { return };
        let mut inbox = std::mem::take(&mut connection.inbox);
        loop {
            let is_blocked = matches!(&self.model, Model::Redis(sessions) if sessions.is_blocked(session));
            if is_blocked || inbox.is_empty() || self.connections[index].closing {
                break;
            }
            let used = match decoder.decode(inbox.bytes(), &LIMITS) {
                Decoded::Request { consumed, request } => {
                    self.execute(index, &request);
                    consumed
                }
                Decoded::Refused { consumed, error } => {
                    self.refuse(index, &error);
                    consumed
                }
                Decoded::Skip { consumed } => consumed,
                Decoded::Incomplete { .. } => break,
                Decoded::Broken { error } => {
                    let connection = &mut self.connections[index];
                    connection.outbox.push(&error, &mut self.pool);
                    connection.closing = true;
                    inbox.len()
                }
            };
            inbox.advance(used);
        }
        inbox.settle(&mut self.pool);
        let connection = &mut self.connections[index];
        (connection.decoder, connection.inbox) = (Some(decoder), inbox);
    }

    fn execute(&mut self, index: usize, request: &Request<'_>) {
        let connections = &mut self.connections;
        let pool = &mut self.pool;
        match &mut self.model {
            Model::Memcache(store) => {
                let mut out = Vec::new();
                store.execute(request, epoch_millis(), &mut out);
                connections[index].closing = request.command.name == "quit";
                connections[index].outbox.push(&out, pool);
            }
            Model::Redis(sessions) => {
                let connection = &mut connections[index];
                let session = connection.session;
                if let Some(reply) = self.password.as_ref().and_then(|password| connection.log_in(password, request)) {
                    return connection.outbox.push(reply, pool);
                }
                if request.command.name == "hello" && request.argument(1) == Some(b"3") {
                    connection.voice.is_resp3 = true;
                    return connection.outbox.push(b"%1\r\n$5\r\nproto\r\n:3\r\n", pool);
                }
                connection.voice.on_request(request);
                let arguments: Vec<&[u8]> = request.arguments().collect();
                let now = epoch_millis();
                let taken =
                    sessions.execute(session, &arguments, now, &mut |to, bytes| send(connections, pool, to, bytes));
                connections[index].closing = taken == AfterCommand::Close;
            }
        }
    }

    /// Replies with the decoder's error. A transaction that contains the command must fail.
    fn refuse(&mut self, index: usize, error: &[u8]) {
        if let Model::Redis(sessions) = &mut self.model {
            sessions.execute(self.connections[index].session, &[b"?"], epoch_millis(), &mut |_, _| {});
        }
        self.connections[index].outbox.push(error, &mut self.pool);
    }

    /// At the end of a wake-up: continues blocked sessions and writes all replies.
    fn finish(&mut self) {
        for index in 0..self.connections.capacity() {
            if self.connections.get(index).is_some_and(|connection| !connection.inbox.is_empty()) {
                self.handle(index);
            }
            let Some(connection) = self.connections.get_mut(index) else { continue };
            if connection.outbox.is_empty() || connection.waits_to_write {
                if connection.closing && connection.outbox.is_empty() {
                    self.drop_connection(index);
                }
                continue;
            }
            match connection.outbox.flush(&mut connection.stream, &mut self.pool) {
                Ok(true) if connection.closing => self.drop_connection(index),
                Ok(all) => connection.waits_to_write = !all,
                Err(_) => self.drop_connection(index),
            }
        }
    }

    fn drop_connection(&mut self, index: usize) {
        let Some(mut connection) = self.connections.try_remove(index) else { return };
        if let Model::Redis(sessions) = &mut self.model {
            sessions.disconnect(connection.session);
        }
        let _ = self.poll.registry().deregister(&mut connection.stream);
    }
}

fn send(connections: &mut Slab<EmbeddedConnection>, pool: &mut Pool, session: SessionId, bytes: &[u8]) {
    let Some((_, connection)) = connections.iter_mut().find(|(_, connection)| connection.session == session) else {
        return;
    };
    if !connection.voice.is_resp3 {
        return connection.outbox.push(bytes, pool);
    }
    let mut out = Vec::new();
    connection.voice.write(bytes, &mut out);
    connection.outbox.push(&out, pool);
}

impl EmbeddedConnection {
    /// Returns the reply to AUTH, or to another command before a successful AUTH. `None`: the command may run.
    fn log_in(&mut self, password: &str, request: &Request<'_>) -> Option<&'static [u8]> {
        if request.command.name != "auth" {
            return (!self.is_logged_in).then_some(b"-NOAUTH Authentication required.\r\n");
        }
        if request.arguments().last() != Some(password.as_bytes()) {
            return Some(b"-WRONGPASS invalid username-password pair or user is disabled.\r\n");
        }
        self.is_logged_in = true;
        Some(b"+OK\r\n")
    }
}

impl ProtocolState {
    fn on_request(&mut self, request: &Request<'_>) {
        let shape = resp3::shape_of(request);
        match request.command.name {
            "multi" => (self.is_queueing, self.shape) = (true, Some(Shape::Same)),
            "exec" | "discard" => (self.is_queueing, self.shape) = (false, None),
            _ if self.is_queueing => {
                self.queued.push(shape);
                self.shape = Some(Shape::Same);
            }
            _ => self.shape = Some(shape),
        }
    }

    fn write(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        if is_push(bytes) {
            out.push(b'>');
            return out.extend_from_slice(&bytes[1..]);
        }
        match self.shape {
            Some(shape) => resp3::convert(shape, bytes, out),
            None => self.write_transaction(bytes, out),
        }
    }

    /// Writes the reply to EXEC: each element has the shape of its command.
    fn write_transaction(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        let shapes = std::mem::take(&mut self.queued);
        let head = bytes.iter().position(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        if !bytes.starts_with(b"*") || bytes.starts_with(b"*-") {
            return resp3::convert(Shape::Same, bytes, out);
        }
        out.extend_from_slice(&bytes[..head]);
        let mut rest = &bytes[head..];
        for shape in shapes {
            let dynomite_protocol::Scanned::Reply { len, .. } = ReplyScanner::default().scan(rest) else {
                break;
            };
            resp3::convert(shape, &rest[..len], out);
            rest = &rest[len..];
        }
        out.extend_from_slice(rest);
    }
}

/// Returns true for messages and replies to subscriptions, which are push messages in RESP3.
fn is_push(bytes: &[u8]) -> bool {
    let kind = bytes.split(|byte| *byte == b'\n').nth(2).unwrap_or_default().trim_ascii_end();
    bytes.starts_with(b"*")
        && matches!(
            kind,
            b"message"
                | b"pmessage"
                | b"smessage"
                | b"subscribe"
                | b"psubscribe"
                | b"ssubscribe"
                | b"unsubscribe"
                | b"punsubscribe"
                | b"sunsubscribe"
        )
}
