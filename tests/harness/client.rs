//! A test client with full control over the connection: what is written when and in which pieces, and what is read.

use std::io::{ErrorKind, Read};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use crate::edges::{self, Edges, write_all};
use crate::resp::{self, Value};
use crate::until::{TIMEOUT, until};

pub struct Client {
    stream: TcpStream,
    /// `inbox[start..]` was received but not parsed yet.
    inbox: Vec<u8>,
    start: usize,
    /// `None`: the socket is in blocking mode.
    edges: Option<Edges>,
}

pub struct Writer {
    stream: TcpStream,
    is_blocking: bool,
}

impl Writer {
    /// Sends the bytes in pieces, cut at the given positions (in ascending order). Each piece is a TCP segment of its
    /// own.
    pub fn send_cut(&mut self, bytes: &[u8], cuts: &[usize]) -> std::io::Result<()> {
        let mut from = 0;
        for cut in cuts.iter().copied().chain([bytes.len()]) {
            write_all(&self.stream, &bytes[from..cut], self.is_blocking)?;
            from = cut;
        }
        Ok(())
    }
}

impl Client {
    #[track_caller]
    pub fn connect(to: SocketAddr) -> Client {
        Client::try_connect(to).unwrap_or_else(|error| panic!("cannot connect to {to}: {error}"))
    }

    /// Logs in if there is a password.
    #[must_use]
    #[track_caller]
    pub fn logged_in(mut self, password: Option<&str>) -> Client {
        if let Some(password) = password {
            assert_eq!(self.call(["AUTH", password]), Value::ok());
        }
        self
    }

    /// Connects like an event loop with edge-triggered polling. `here` and `is_silent` are not for such a client.
    #[track_caller]
    pub fn connect_nonblocking(to: SocketAddr) -> Client {
        let stream = edges::connect(to).unwrap_or_else(|error| panic!("cannot connect to {to}: {error}"));
        let client = Client::over(stream).expect("a client");
        Client { edges: Some(Edges::of(&client.stream).expect("epoll")), ..client }
    }

    pub fn try_connect(to: SocketAddr) -> std::io::Result<Client> {
        Client::over(TcpStream::connect_timeout(&to, TIMEOUT)?)
    }

    /// Connects from this address of ours.
    #[track_caller]
    pub fn connect_from(from: Ipv4Addr, to: SocketAddr) -> Client {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        socket.bind(&SocketAddr::from((from, 0)).into()).expect("an address of ours");
        socket.connect(&to.into()).unwrap_or_else(|error| panic!("cannot connect from {from} to {to}: {error}"));
        Client::over(socket.into()).expect("a client")
    }

    fn over(stream: TcpStream) -> std::io::Result<Client> {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(Client { stream, inbox: Vec::new(), start: 0, edges: None })
    }

    /// Sends words as one request and reads one reply.
    #[track_caller]
    pub fn ask(&mut self, line: &str) -> Value {
        self.call(line.split_whitespace())
    }

    /// Sends arguments as one request and reads one reply.
    #[track_caller]
    pub fn call<A: AsRef<[u8]>>(&mut self, args: impl IntoIterator<Item = A>) -> Value {
        self.send(&resp::request(args));
        self.reply()
    }

    /// Makes a datastore write its RDB file, which it refuses while a node takes a checkpoint.
    #[track_caller]
    pub fn save(&mut self) {
        let mut reply = Value::ok();
        until("no checkpoint is under way", || {
            reply = self.ask("SAVE");
            !reply.text().contains("already in progress")
        });
        assert_eq!(reply, Value::ok());
    }

    #[track_caller]
    pub fn send(&mut self, bytes: &[u8]) {
        self.try_send(bytes).expect("send");
    }

    pub fn try_send(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        write_all(&self.stream, bytes, self.edges.is_none())
    }

    /// Sends the bytes in pieces, cut at the given positions. Each piece is a TCP segment of its own.
    #[track_caller]
    pub fn send_cut(&mut self, bytes: &[u8], cuts: &[usize]) {
        self.writer().send_cut(bytes, cuts).expect("send");
    }

    /// Reads the next reply.
    #[track_caller]
    pub fn reply(&mut self) -> Value {
        self.try_reply().unwrap_or_else(|error| {
            let left = self.left();
            panic!(
                "no reply: {error}; of one there are {} bytes: {}",
                left.len(),
                left[..left.len().min(100)].escape_ascii()
            )
        })
    }

    pub fn try_reply(&mut self) -> std::io::Result<Value> {
        loop {
            if let Some(len) = Value::measure(self.left()) {
                let (value, _) = Value::parse(self.left()).expect("measured");
                self.skip(len);
                return Ok(value);
            }
            self.fill()?;
        }
    }

    /// Reads the next value. `parse` returns the first value of the bytes and its length.
    #[track_caller]
    pub fn next_of<T>(&mut self, parse: impl Fn(&[u8]) -> Option<(T, usize)>) -> T {
        self.try_next_of(parse).expect("more bytes")
    }

    pub fn try_next_of<T>(&mut self, parse: impl Fn(&[u8]) -> Option<(T, usize)>) -> std::io::Result<T> {
        loop {
            match parse(self.left()) {
                Some((value, len)) => {
                    self.skip(len);
                    return Ok(value);
                }
                None => self.fill()?,
            }
        }
    }

    /// Reads the next reply as raw bytes.
    #[track_caller]
    pub fn frame(&mut self) -> Vec<u8> {
        loop {
            match Value::measure(self.left()) {
                Some(len) => return self.take(len),
                None => self.fill().expect("a reply"),
            }
        }
    }

    /// Reads the next line, without its line end.
    #[track_caller]
    pub fn line(&mut self) -> String {
        self.try_line().expect("a line")
    }

    pub fn try_line(&mut self) -> std::io::Result<String> {
        loop {
            if let Some(end) = self.left().windows(2).position(|pair| pair == b"\r\n") {
                let line = self.take(end + 2);
                return Ok(String::from_utf8_lossy(&line[..end]).into_owned());
            }
            self.fill()?;
        }
    }

    /// Reads exactly `len` bytes.
    #[track_caller]
    pub fn bytes(&mut self, len: usize) -> Vec<u8> {
        while self.left().len() < len {
            self.fill().expect("more bytes");
        }
        self.take(len)
    }

    /// Reads up to and including the first `end`.
    #[track_caller]
    pub fn through(&mut self, end: &[u8]) -> Vec<u8> {
        let mut searched: usize = 0;
        loop {
            let from = searched.saturating_sub(end.len());
            if let Some(at) = self.left()[from..].windows(end.len()).position(|window| window == end) {
                return self.take(from + at + end.len());
            }
            searched = self.left().len();
            self.fill().expect("more bytes");
        }
    }

    /// Reads until the other side closes the connection.
    #[track_caller]
    pub fn rest(&mut self) -> Vec<u8> {
        loop {
            match self.fill() {
                Ok(()) => {}
                Err(error)
                    if error.kind() == ErrorKind::UnexpectedEof || error.kind() == ErrorKind::ConnectionReset =>
                {
                    let len = self.left().len();
                    return self.take(len);
                }
                Err(error) => panic!("not closed: {error}"),
            }
        }
    }

    /// Returns true if the other side closes the connection without sending anything more.
    #[track_caller]
    pub fn is_closed(&mut self) -> bool {
        self.rest().is_empty()
    }

    /// Returns the bytes that have arrived so far.
    pub fn here(&mut self) -> Vec<u8> {
        self.stream.set_nonblocking(true).expect("not blocking");
        while self.fill().is_ok() {}
        self.stream.set_nonblocking(false).expect("blocking");
        self.take(self.left().len())
    }

    /// Returns true if nothing arrives for this long.
    pub fn is_silent(&mut self, time: Duration) -> bool {
        self.stream.set_read_timeout(Some(time)).expect("timeout");
        let silent = self.left().is_empty()
            && self.fill().is_err_and(|error| matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut));
        self.stream.set_read_timeout(Some(TIMEOUT)).expect("timeout");
        silent
    }

    /// Closes the sending direction and keeps reading.
    pub fn half_close(&mut self) {
        // The other side may have closed the connection already.
        let _ = self.stream.shutdown(Shutdown::Write);
    }

    /// Closes the connection with a reset.
    pub fn reset(self) {
        socket2::SockRef::from(&self.stream).set_linger(Some(Duration::ZERO)).expect("linger");
    }

    /// Returns the sending half of the connection, for use in another thread.
    pub fn writer(&self) -> Writer {
        Writer { stream: self.stream.try_clone().expect("a second handle"), is_blocking: self.edges.is_none() }
    }

    pub fn stream(&self) -> &TcpStream {
        &self.stream
    }

    fn left(&self) -> &[u8] {
        &self.inbox[self.start..]
    }

    fn take(&mut self, len: usize) -> Vec<u8> {
        let taken = self.inbox[self.start..self.start + len].to_vec();
        self.skip(len);
        taken
    }

    fn skip(&mut self, len: usize) {
        self.start += len;
        if self.start == self.inbox.len() {
            self.inbox.clear();
            self.start = 0;
        }
    }

    fn fill(&mut self) -> std::io::Result<()> {
        thread_local! {
            // An unoptimized `resize` of the inbox would take ten times as long as a request.
            static BUFFER: std::cell::RefCell<Vec<u8>> = vec![0; 1 << 20].into();
        }
        let read = BUFFER.with_borrow_mut(|buffer| {
            let buffer = &mut buffer[..(self.inbox.len() - self.start).clamp(1 << 16, 1 << 20)];
            let read = match &mut self.edges {
                Some(edges) => edges.read(&self.stream, buffer),
                None => self.stream.read(buffer),
            };
            read.inspect(|count| self.inbox.extend_from_slice(&buffer[..*count]))
        });
        match read? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}
