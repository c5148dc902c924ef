//! Tries the commands that only the log uses. A version and its settings do not show that the log understands their replies.

use std::io::{self, BufRead as _, BufReader, Write as _};

use dynomite_log::memcached::{LIST_KEYS, ListLine};
use dynomite_protocol::Expect;

use crate::environment::ModeEnvironment;

const KEY: &str = "dyn_o_mite:log:trial";
const TOKEN: u64 = 1 << 60;

/// Remembers a success, because a list occupies memcached's only crawler.
#[derive(Default)]
pub struct Trial {
    /// The start time of the memcached that has passed.
    passed: Option<u64>,
}

impl Trial {
    /// Returns why memcached cannot have the log. An error means that a later attempt must decide.
    pub fn run(&mut self, cluster: &dyn ModeEnvironment) -> io::Result<Option<String>> {
        let started_at = super::server(cluster)?.started_at;
        if self.passed == Some(started_at) {
            return Ok(None);
        }
        let refusal = try_token(cluster)?.or(try_listing(cluster)?);
        self.passed = refusal.is_none().then_some(started_at);
        Ok(refusal)
    }
}

fn describe(command: &str, reply: &[u8]) -> String {
    format!("memcached answers `{command}` with `{}`", reply.trim_ascii_end().escape_ascii())
}

fn try_token(cluster: &dyn ModeEnvironment) -> io::Result<Option<String>> {
    let requests = [format!("ms {KEY} 0 T1 E{TOKEN} c\r\n\r\n"), format!("md {KEY}\r\n")].map(Vec::from);
    let replies = cluster.datastore()?.ask_memcached(&requests, Expect::Meta)?;
    Ok((replies[0] != format!("HD c{TOKEN}\r\n").as_bytes()).then(|| describe("ms", &replies[0])))
}

/// Reads a list up to its first key.
fn try_listing(cluster: &dyn ModeEnvironment) -> io::Result<Option<String>> {
    let mut stream = cluster.datastore_stream()?;
    stream.write_all(LIST_KEYS)?;
    stream.flush()?;
    let mut reader = BufReader::new(stream);
    let mut line = Vec::new();
    while reader.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
        match ListLine::read(&line, &mut Vec::new()) {
            ListLine::Start => line.clear(),
            ListLine::Key | ListLine::End => return Ok(None),
            ListLine::Busy => return Err(io::Error::other(describe("lru_crawler metadump", &line))),
            ListLine::Unknown => return Ok(Some(describe("lru_crawler metadump", &line))),
        }
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}
