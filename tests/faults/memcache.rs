//! A blocking client of memcached's text protocol with a timeout. It never repeats a request.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::resp::connect;

pub struct Item {
    pub key: String,
    pub value: String,
    /// Only `gets` returns it.
    pub token: Option<u64>,
}

pub struct Connection(BufReader<TcpStream>);

impl Connection {
    pub fn open(address: SocketAddr, timeout: Duration) -> io::Result<Connection> {
        connect(address, timeout).map(BufReader::new).map(Connection)
    }

    /// Returns the first line of the reply. An error reply is an error.
    pub fn call(&mut self, request: &str) -> io::Result<String> {
        self.0.get_mut().write_all(format!("{request}\r\n").as_bytes())?;
        self.line()
    }

    /// Returns false if the reply says that the request's condition did not hold.
    pub fn change(&mut self, request: &str) -> io::Result<bool> {
        match self.call(request)?.as_str() {
            "STORED" | "DELETED" | "HD" => Ok(true),
            "NOT_STORED" | "NOT_FOUND" | "EXISTS" | "NF" | "EX" => Ok(false),
            other => Err(unexpected(other)),
        }
    }

    /// Sends `add`, `append` or one of their relatives.
    pub fn store(&mut self, verb: &str, key: &str, value: &str) -> io::Result<bool> {
        self.change(&format!("{verb} {key} 0 0 {}\r\n{value}", value.len()))
    }

    /// Sets keys to values in one pipeline.
    pub fn set(&mut self, pairs: &[(String, String)]) -> io::Result<()> {
        let requests = pairs.iter().map(|(key, value)| format!("set {key} 0 0 {}\r\n{value}\r\n", value.len()));
        self.0.get_mut().write_all(requests.collect::<String>().as_bytes())?;
        pairs.iter().try_for_each(|_| match self.line()?.as_str() {
            "STORED" => Ok(()),
            other => Err(unexpected(other)),
        })
    }

    /// Sends `get` or `gets` with keys that are separated by spaces.
    pub fn retrieve(&mut self, verb: &str, keys: &str) -> io::Result<Vec<Item>> {
        let (mut line, mut items) = (self.call(&format!("{verb} {keys}"))?, Vec::new());
        while line != "END" {
            let words: Vec<&str> = line.split(' ').collect();
            let ["VALUE", key, _, length, token @ ..] = &words[..] else { return Err(unexpected(&line)) };
            let number = |text: &&str| text.parse::<u64>().map_err(|_| unexpected(&line));
            let mut value = String::new();
            self.0.by_ref().take(number(length)?).read_to_string(&mut value)?;
            self.0.read_exact(&mut [0; 2])?;
            items.push(Item { key: (*key).into(), value, token: token.first().map(number).transpose()? });
            line = self.line()?;
        }
        Ok(items)
    }

    /// Lists the keys of a datastore. That fails while another client lists them.
    pub fn keys(&mut self) -> io::Result<Vec<String>> {
        let (mut line, mut keys) = (self.call("lru_crawler mgdump hash")?, Vec::new());
        while line != "EN" {
            keys.push(line.strip_prefix("mg ").ok_or_else(|| unexpected(&line))?.to_owned());
            line = self.line()?;
        }
        Ok(keys)
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        let line = line.strip_suffix("\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        if line.contains("ERROR") { Err(io::Error::other(line)) } else { Ok(line.into()) }
    }
}

fn unexpected(line: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("an unexpected reply: {line:?}"))
}
