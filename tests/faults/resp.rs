//! A blocking RESP2 client with a timeout. It never repeats a request, so a history has exactly what was sent.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Opens a connection on which every step has this timeout.
pub fn connect(address: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    Ok(stream)
}

#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    Nil,
    /// A status, an integer or a bulk string.
    Text(String),
    Error(String),
    Array(Vec<Reply>),
}

impl Reply {
    /// Returns all texts in the reply, also those of nested arrays.
    pub fn texts(&self) -> Vec<&str> {
        match self {
            Reply::Nil => Vec::new(),
            Reply::Text(text) | Reply::Error(text) => vec![text],
            Reply::Array(elements) => elements.iter().flat_map(Reply::texts).collect(),
        }
    }
}

pub struct Connection(BufReader<TcpStream>);

impl Connection {
    pub fn open(address: SocketAddr, timeout: Duration) -> io::Result<Connection> {
        connect(address, timeout).map(BufReader::new).map(Connection)
    }

    pub fn call(&mut self, arguments: &[&str]) -> io::Result<Reply> {
        let bulks: String = arguments.iter().map(|argument| format!("${}\r\n{argument}\r\n", argument.len())).collect();
        self.0.get_mut().write_all(format!("*{}\r\n{bulks}", arguments.len()).as_bytes())?;
        read_reply(&mut self.0)
    }

    /// Sends a request whose error reply is of no further interest, and turns that reply into an error.
    pub fn query(&mut self, arguments: &[&str]) -> io::Result<Reply> {
        match self.call(arguments)? {
            Reply::Error(text) => Err(io::Error::other(text)),
            reply => Ok(reply),
        }
    }
}

fn read_reply(input: &mut impl BufRead) -> io::Result<Reply> {
    let mut line = String::new();
    input.read_line(&mut line)?;
    let malformed = || io::Error::new(io::ErrorKind::InvalidData, format!("not a RESP2 reply: {line:?}"));
    let complete = line.strip_suffix("\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    let (kind, rest) = complete.split_at_checked(1).ok_or_else(malformed)?;
    let length = || rest.parse::<u64>().map_err(|_| malformed());
    match (kind, rest) {
        ("+" | ":", _) => Ok(Reply::Text(rest.into())),
        ("-", _) => Ok(Reply::Error(rest.into())),
        ("$" | "*", "-1") => Ok(Reply::Nil),
        ("*", _) => (0..length()?).map(|_| read_reply(input)).collect::<Result<_, _>>().map(Reply::Array),
        ("$", _) => {
            let mut bytes = Vec::new();
            input.by_ref().take(length()?).read_to_end(&mut bytes)?;
            input.read_exact(&mut [0; 2])?;
            Ok(Reply::Text(String::from_utf8_lossy(&bytes).into_owned()))
        }
        _ => Err(malformed()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_read_whole_or_not_at_all() {
        let bytes = b"*4\r\n:1\r\n$-1\r\n*1\r\n-ERR no\r\n$2\r\n12\r\n";
        let error = Reply::Array(vec![Reply::Error("ERR no".into())]);
        let expected = Reply::Array(vec![Reply::Text("1".into()), Reply::Nil, error, Reply::Text("12".into())]);
        assert_eq!(read_reply(&mut &bytes[..]).unwrap(), expected);
        for length in 0..bytes.len() {
            assert!(read_reply(&mut &bytes[..length]).is_err(), "{length} bytes");
        }
    }
}
