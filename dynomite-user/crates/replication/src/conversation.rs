//! Commands to a datastore, directly or through its node: one at a time, several in a row, or one to several nodes at once. They block.
//! Owns: requests and replies on one connection. Knows nothing of: sockets, TLS. The simulation has a stream of its own.

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, Read, Write};
use std::sync::Arc;

use dynomite_protocol::codec::question;
use dynomite_protocol::database::NOT_SERVED;
use dynomite_protocol::peer::decode::hello;
use dynomite_protocol::peer::{DecodedReply, GossipScan, Message, MessageScan, PeerClientCodec, scan};
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::{encode, info_fields};
use dynomite_protocol::{Database, Databases, Expect, Protocol, ReplyScanner, Scanned};
use dynomite_state::{Handshake, Versions, WriteTracker};

/// No reply is longer, whatever a key holds.
const REPLY_BYTES_MAX: usize = 600 << 20;
const READ_BYTES: usize = 16 << 10;
/// More than a node sends before it closes a refused connection.
const REFUSED_BYTES_MAX: u64 = 4 << 20;

pub trait Duplex: Read + Write + Send {}

impl<T: Read + Write + Send> Duplex for T {}

pub struct Conversation {
    stream: Box<dyn Duplex>,
    inbox: ReplyBuffer,
    with: Counterpart,
    databases: Databases,
    selected: Database,
    /// Unanswered writes to this node's own datastore.
    writes: WriteTracker,
    /// For each request without a reply whether it is one of `writes`.
    counted: VecDeque<bool>,
    /// Requests that are not written yet, and their number.
    outbox: Vec<u8>,
    queued: usize,
    /// A buffer in which one request is encoded.
    request: Vec<u8>,
}

enum Counterpart {
    Datastore(ReplyScanner),
    Node(NodeCodec),
}

/// Requests to another node, which executes each command on its own datastore, and the replies.
pub struct NodeCodec {
    codec: PeerClientCodec<()>,
    /// It is in this datacenter.
    is_near: bool,
    /// It is C Dynomite.
    is_c: bool,
}

impl Conversation {
    /// A connection to a datastore.
    pub fn of_datastore(stream: Box<dyn Duplex>, protocol: Protocol) -> Conversation {
        Conversation::new(stream, Counterpart::Datastore(ReplyScanner::new(protocol)))
    }

    /// A connection to the peer port of another node, which has answered a greeting: see `greet_node`. `is_near`: it is in this datacenter.
    pub fn of_node(stream: Box<dyn Duplex>, codec: NodeCodec) -> Conversation {
        Conversation::new(stream, Counterpart::Node(codec))
    }

    /// Returns true if the other end is C Dynomite.
    pub fn is_c(&self) -> bool {
        matches!(&self.with, Counterpart::Node(codec) if codec.is_c)
    }

    fn new(stream: Box<dyn Duplex>, with: Counterpart) -> Conversation {
        Conversation {
            stream,
            inbox: ReplyBuffer::default(),
            with,
            databases: Databases { first: 0, count: 1 },
            selected: Database::FIRST,
            writes: WriteTracker::default(),
            counted: VecDeque::new(),
            outbox: Vec::new(),
            queued: 0,
            request: Vec::new(),
        }
    }

    /// The conversation is with this node's own datastore, and changes keys that workers may have in memory.
    pub fn counting(self, versions: Option<Arc<Versions>>) -> Conversation {
        Conversation { writes: WriteTracker::new(versions), ..self }
    }

    /// The conversation is with a datastore that has these databases.
    pub fn serving(self, databases: Databases) -> Conversation {
        Conversation { databases, ..self }
    }

    /// Lets the next commands work in a database. No reply may be outstanding.
    pub fn select(&mut self, database: Database) -> io::Result<()> {
        if self.selected != database && matches!(self.with, Counterpart::Datastore(_)) {
            self.ask(&["SELECT", &self.databases.at_datastore(database).to_string()])?;
        }
        self.selected = database;
        Ok(())
    }

    /// Calls `act` in a database, and returns to the first one.
    pub fn within<T>(
        &mut self,
        database: Database,
        act: impl FnOnce(&mut Conversation) -> io::Result<T>,
    ) -> io::Result<T> {
        let result = self.select(database).and_then(|()| act(self));
        let returned = self.select(Database::FIRST);
        // The next command would meet the wrong database.
        self.inbox.is_broken |= returned.is_err();
        result.and_then(|result| returned.map(|()| result))
    }

    /// Returns the first database of a datastore, and the other served ones that have keys.
    pub fn used_databases(&mut self) -> io::Result<BTreeSet<Database>> {
        self.used_of(self.databases)
    }

    /// The same for the datastore of a node that serves these databases.
    pub(crate) fn used_of(&mut self, served: Databases) -> io::Result<BTreeSet<Database>> {
        let info = if served.count > 1 && !self.is_c() { self.ask(&["INFO", "keyspace"])? } else { String::new() };
        let used = info_fields::keyspace(&info).filter_map(|(number, _)| served.of_datastore(number));
        Ok(used.chain([Database::FIRST]).collect())
    }

    /// Returns those of them that can be read. A node that serves fewer refuses the others.
    pub(crate) fn readable_of(&mut self, served: Databases) -> io::Result<BTreeSet<Database>> {
        let mut readable = BTreeSet::from([Database::FIRST]);
        for database in self.used_of(served)?.into_iter().filter(|database| !database.is_first()) {
            match self.within(database, |node| node.ask(&["DBSIZE"])) {
                Ok(_) => readable.extend([database]),
                Err(error) if error.to_string().contains(NOT_SERVED) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(readable)
    }

    pub(crate) fn databases(&self) -> Databases {
        self.databases
    }

    /// Sends a complete request, and waits for its reply.
    pub fn greet(&mut self, frame: &[u8]) -> io::Result<()> {
        self.write(frame)?;
        self.receive().map(drop)
    }

    /// Returns the reply as text. An error that the other end replies is one here.
    pub fn ask(&mut self, words: &[impl AsRef<[u8]>]) -> io::Result<String> {
        self.send(words)?;
        self.receive()
    }

    /// Returns the number of keys in the datastore; `None`: it cannot be read.
    pub(crate) fn key_count(&mut self) -> Option<u64> {
        // C nodes do not know DBSIZE. Ours refuse it while they lack data, unlike INFO.
        match self.is_c() {
            true => Some(info_fields::keys_in(&self.ask(&["INFO", "keyspace"]).ok()?)),
            false => self.ask(&["DBSIZE"]).ok()?.parse().ok(),
        }
    }

    /// Returns the next cursor and some keys.
    pub fn scan(&mut self, cursor: &[u8], count: &str) -> io::Result<(Vec<u8>, Vec<Vec<u8>>)> {
        self.send(&[&b"SCAN"[..], cursor, b"COUNT", count.as_bytes()])?;
        self.receive_as(|frame| if frame.starts_with(b"*") { scanned(frame) } else { Err(refusal(frame)) })
    }

    /// The same in a database. It returns names (`Database::name`).
    pub(crate) fn scan_in(
        &mut self,
        database: Database,
        cursor: &[u8],
        count: &str,
    ) -> io::Result<(Vec<u8>, Vec<Vec<u8>>)> {
        let (next, keys) = self.within(database, |node| node.scan(cursor, count))?;
        Ok((next, keys.iter().map(|key| database.name(key).into_owned()).collect()))
    }

    /// Deletes the keys with these names. Returns how many there were.
    pub(crate) fn unlink(&mut self, names: &[&[u8]]) -> io::Result<u64> {
        let mut deleted = 0;
        for (database, keys) in Database::runs(names) {
            let count = self.within(database, |node| node.ask(&[&[&b"UNLINK"[..]], &keys[..]].concat()))?;
            deleted += count.parse().unwrap_or(0);
        }
        Ok(deleted)
    }

    pub fn send(&mut self, words: &[impl AsRef<[u8]>]) -> io::Result<()> {
        self.queue_words(words);
        self.send_queued().map(drop)
    }

    /// Encodes a command, which is sent together with the next ones.
    pub fn queue(&mut self, words: &[&[u8]]) {
        self.queue_words(words);
    }

    fn queue_words(&mut self, words: &[impl AsRef<[u8]>]) {
        let mut request = std::mem::take(&mut self.request);
        encode::command(words, &mut request);
        self.queue_frame(&request, Expect::Resp);
        request.clear();
        request.shrink_to(READ_BYTES);
        self.request = request;
    }

    fn queue_frame(&mut self, request: &[u8], expect: Expect) {
        self.queued += 1;
        match &mut self.with {
            Counterpart::Datastore(_) => {
                self.counted.push_back(self.writes.begin(request, true));
                self.outbox.extend_from_slice(request);
            }
            Counterpart::Node(codec) => codec.write(&self.selected.for_peer(request), expect, &mut self.outbox),
        }
    }

    /// Returns how many commands were sent.
    pub fn send_queued(&mut self) -> io::Result<usize> {
        let (bytes, count) = (std::mem::take(&mut self.outbox), std::mem::take(&mut self.queued));
        self.write(&bytes).map(|()| count)
    }

    /// Sends the queued commands, and converts the frames of their replies. All replies are read, even if `read` refuses one.
    pub(crate) fn ask_queued<T>(&mut self, read: impl Fn(&[u8]) -> io::Result<T>) -> io::Result<Vec<T>> {
        let replies: Vec<_> = (0..self.send_queued()?).map(|_| self.receive_as(&read)).collect();
        replies.into_iter().collect()
    }

    /// Sends several commands of memcached, and returns the frames of their replies.
    pub fn ask_memcached(&mut self, requests: &[Vec<u8>], expect: Expect) -> io::Result<Vec<Vec<u8>>> {
        requests.iter().for_each(|request| self.queue_frame(request, expect));
        (0..self.send_queued()?).map(|_| self.receive_of(expect, |frame| Ok(frame.to_vec()))).collect()
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)?;
        self.stream.flush()
    }

    pub fn receive(&mut self) -> io::Result<String> {
        self.receive_as(text_of)
    }

    /// Sends several commands, and returns the frames of their replies. An error that the other end replies is a reply.
    pub(crate) fn ask_many(&mut self, commands: &[Vec<&[u8]>]) -> io::Result<Vec<Vec<u8>>> {
        commands.iter().for_each(|words| self.queue(words));
        self.ask_queued(|frame| Ok(frame.to_vec()))
    }

    pub fn receive_frame(&mut self) -> io::Result<Vec<u8>> {
        self.receive_as(|frame| Ok(frame.to_vec()))
    }

    /// Returns the next frame of a subscription. `None`: none has come within the time limit of the connection.
    pub fn receive_unasked(&mut self) -> io::Result<Option<Vec<u8>>> {
        match self.receive_frame() {
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                self.inbox.is_broken = false;
                Ok(None)
            }
            received => received.map(Some),
        }
    }

    pub(crate) fn receive_list(&mut self) -> io::Result<Vec<Vec<u8>>> {
        self.receive_as(|frame| match frame.first() {
            Some(b'*') => Ok(Arguments::of(frame).map(<[u8]>::to_vec).collect()),
            _ => Err(refusal(frame)),
        })
    }

    fn receive_as<T>(&mut self, read: impl Fn(&[u8]) -> io::Result<T>) -> io::Result<T> {
        self.receive_of(Expect::Resp, read)
    }

    fn receive_of<T>(&mut self, expect: Expect, read: impl Fn(&[u8]) -> io::Result<T>) -> io::Result<T> {
        let Conversation { stream, inbox, with, writes, counted, .. } = self;
        let received = inbox.receive(&mut **stream, |inbox| match with {
            Counterpart::Node(codec) => codec.scan(inbox, &read),
            Counterpart::Datastore(scanner) => match scanner.scan(expect, inbox) {
                Scanned::Reply { len, .. } => Ok(Some((len, read(&inbox[..len])))),
                Scanned::Incomplete { .. } => Ok(None),
                Scanned::Broken => Err(io::ErrorKind::InvalidData.into()),
            },
        })?;
        if counted.pop_front() == Some(true) {
            writes.end();
        }
        received
    }
}

/// Asks a node a question that any usable datastore answers. Returns the state of the connection behind it.
pub fn greet_node(
    stream: &mut dyn Duplex,
    protocol: Protocol,
    is_near: bool,
    handshake: &Handshake,
) -> io::Result<NodeCodec> {
    send_greeting(stream, protocol, is_near)?.receive_greeting(stream, handshake)
}

/// Answers the `Hello` of a node that was called. The error of a refused link has the `Mismatch`.
pub fn answer_hello(stream: &mut dyn Duplex, handshake: &Handshake, payload: &[u8]) -> io::Result<()> {
    let (hello, verdict) = handshake.answer(payload);
    let sent = stream.write_all(&hello).and_then(|()| stream.flush());
    let Err(mismatch) = verdict else { return sent };
    // Closing with unread data resets the connection, and the other node would not read why it is refused.
    let _ = io::copy(&mut stream.take(REFUSED_BYTES_MAX), &mut io::sink());
    Err(io::Error::other(mismatch))
}

/// The first half of `greet_node`.
pub fn send_greeting(stream: &mut dyn Duplex, protocol: Protocol, is_near: bool) -> io::Result<NodeCodec> {
    let mut codec = NodeCodec { codec: PeerClientCodec::new(protocol), is_near, is_c: false };
    let mut bytes = Vec::new();
    let (question, expect): (&[u8], _) = match protocol {
        Protocol::Resp => question(protocol),
        Protocol::Memcache => (dynomite_protocol::memcache::GREETING, Expect::Line),
    };
    codec.codec.write_greeting(is_near, question.len(), expect, (), &mut bytes);
    bytes.extend_from_slice(question);
    stream.write_all(&bytes)?;
    stream.flush()?;
    Ok(codec)
}

/// A reply in the inbox: the length to remove, and the reply.
type FramedReply<T> = Option<(usize, io::Result<T>)>;

#[derive(Default)]
struct ReplyBuffer {
    buffer: Vec<u8>,
    /// The part of `buffer` that was received and not taken.
    unread: std::ops::Range<usize>,
    /// A reply did not arrive. It would be taken for that of the next request.
    is_broken: bool,
}

impl ReplyBuffer {
    /// The outer error: the conversation is lost. The inner one: the other end replied with an error.
    fn receive<T>(
        &mut self,
        stream: &mut dyn Duplex,
        mut scan: impl FnMut(&[u8]) -> io::Result<FramedReply<T>>,
    ) -> io::Result<io::Result<T>> {
        let ReplyBuffer { buffer, unread, is_broken } = self;
        if std::mem::replace(is_broken, true) {
            return Err(io::Error::other("an earlier reply did not arrive"));
        }
        loop {
            if unread.start < unread.end
                && let Some((consumed, reply)) = scan(&buffer[unread.clone()])?
            {
                unread.start += consumed;
                *is_broken = false;
                return Ok(reply);
            }
            if unread.len() > REPLY_BYTES_MAX {
                return Err(io::ErrorKind::InvalidData.into());
            }
            if unread.start > 0 {
                buffer.copy_within(unread.clone(), 0);
                *unread = 0..unread.len();
            }
            buffer.resize(unread.end + READ_BYTES, 0);
            match stream.read(&mut buffer[unread.end..]) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => unread.end += count,
                // A signal interrupts the read of a socket that has a timeout, whatever its handler asks for.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // A blocking socket reports its timeout in this way.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(io::ErrorKind::TimedOut.into()),
                Err(error) => return Err(error),
            }
        }
    }
}

impl NodeCodec {
    /// The second half of `greet_node`.
    pub fn receive_greeting(mut self, stream: &mut dyn Duplex, handshake: &Handshake) -> io::Result<NodeCodec> {
        let mut buffer = ReplyBuffer::default();
        let theirs = buffer.receive(stream, |inbox| {
            Ok(match scan(inbox) {
                MessageScan::Incomplete => None,
                MessageScan::Head { header, len: head } if header.message == Message::Hello => {
                    let GossipScan::Payload { len } = hello(&inbox[head..]) else { return Ok(None) };
                    Some((head + len, Ok(Some(inbox[head..head + len].to_vec()))))
                }
                // The node knows no handshake.
                MessageScan::Head { .. } | MessageScan::Garbage { .. } => Some((0, Ok(None))),
            })
        })??;
        if let Some(payload) = theirs {
            answer_hello(stream, handshake, &payload)?;
        }
        buffer.receive(stream, |inbox| self.scan(inbox, &text_of))??;
        Ok(self)
    }

    fn write(&mut self, request: &[u8], expect: Expect, out: &mut Vec<u8>) {
        self.codec.write_request(Message::Execute, self.is_near, request.len(), expect, (), out);
        out.extend_from_slice(request);
    }

    fn scan<T>(&mut self, inbox: &[u8], read: &impl Fn(&[u8]) -> io::Result<T>) -> io::Result<FramedReply<T>> {
        match self.codec.decode(inbox, |()| ()) {
            DecodedReply::Reply { consumed, reply, is_ours, .. } => {
                self.is_c = !is_ours;
                Ok(Some((consumed, read(reply.frame))))
            }
            DecodedReply::Incomplete { .. } => Ok(None),
            DecodedReply::Farewell { .. }
            | DecodedReply::Hello { .. }
            | DecodedReply::Garbage { .. }
            | DecodedReply::Broken => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

fn refusal(frame: &[u8]) -> io::Error {
    text_of(frame).map_or_else(|error| error, |text| io::Error::other(format!("unexpected reply: {text}")))
}

/// Parses the reply to SCAN: the cursor, and an array of keys.
fn scanned(frame: &[u8]) -> io::Result<(Vec<u8>, Vec<Vec<u8>>)> {
    let cursor = Arguments::of(frame).next().ok_or(io::ErrorKind::InvalidData)?;
    // The digits of the cursor contain no star.
    let keys = frame.iter().skip(1).position(|byte| *byte == b'*').ok_or(io::ErrorKind::InvalidData)? + 1;
    Ok((cursor.to_vec(), Arguments::of(&frame[keys..]).map(<[u8]>::to_vec).collect()))
}

/// Converts the text of an error reply.
pub(crate) fn error_of(text: &str) -> io::Error {
    io::Error::new(if text.starts_with("OOM ") { io::ErrorKind::OutOfMemory } else { io::ErrorKind::Other }, text)
}

/// Returns the content of a reply. The elements of an array are lines.
fn text_of(frame: &[u8]) -> io::Result<String> {
    let text = String::from_utf8_lossy(frame);
    let (first, rest) = text.split_once("\r\n").unwrap_or((&text, ""));
    match first.as_bytes().first() {
        Some(b'-') => Err(error_of(&first[1..])),
        Some(b'+' | b':') => Ok(first[1..].to_owned()),
        Some(b'$') => Ok(rest.trim_end_matches("\r\n").to_owned()),
        _ => {
            let elements: Vec<_> = Arguments::of(frame).map(String::from_utf8_lossy).collect();
            Ok(elements.join("\n"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each read returns the next piece. `None`: it times out.
    struct Pieces(VecDeque<Option<&'static [u8]>>);

    impl Read for Pieces {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.pop_front().flatten().ok_or(io::ErrorKind::TimedOut)?.read(buffer)
        }
    }

    impl Write for Pieces {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_late_reply_is_not_taken_for_that_of_the_next_request() {
        let pieces = [Some(&b":1\r\n-no\r\n:"[..]), Some(b"2\r\n"), None, Some(b":3\r\n")];
        let mut datastore = Conversation::of_datastore(Box::new(Pieces(pieces.into())), Protocol::Resp);
        assert_eq!([(); 5].map(|()| datastore.key_count()), [Some(1), None, Some(2), None, None]);
    }

    #[test]
    fn replies_as_text() {
        let check = |frame: &str, expected: &str| assert_eq!(text_of(frame.as_bytes()).unwrap(), expected, "{frame}");
        check("+OK\r\n", "OK");
        check(":12\r\n", "12");
        check("$6\r\na:1\r\nb\r\n", "a:1\r\nb");
        check("*2\r\n$4\r\nbind\r\n$9\r\n10.0.0.1 \r\n", "bind\n10.0.0.1 ");
        check("*2\r\n$10\r\nmasterauth\r\n$0\r\n\r\n", "masterauth\n");
        check("*2\r\n$10\r\nmasterauth\r\n$2\r\n$x\r\n", "masterauth\n$x");
        check("*0\r\n", "");
        let (cursor, keys) = scanned(b"*2\r\n$2\r\n17\r\n*2\r\n$1\r\na\r\n$3\r\n*\xff\n\r\n").unwrap();
        assert_eq!((cursor, keys), (b"17".to_vec(), vec![b"a".to_vec(), b"*\xff\n".to_vec()]));
        assert_eq!(scanned(b"*2\r\n$1\r\n0\r\n*0\r\n").unwrap(), (b"0".to_vec(), Vec::new()));
        assert_eq!(text_of(b"-NOAUTH no\r\n").unwrap_err().to_string(), "NOAUTH no");
    }
}
