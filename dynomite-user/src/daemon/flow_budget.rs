//! Limits the number of flows. Each one uses a file descriptor of this process and a connection of the datastore, which
//! are also needed for other purposes.
//! Owns: the limit and the reason for it. Knows nothing of: flows.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use dynomite_base::always;
use dynomite_fastpath::DescriptorLimit;
use dynomite_protocol::Protocol;

use crate::config::Config;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlowBudget {
    pub flows: u32,
    /// Why the limit is lower than configured.
    pub why: Option<String>,
    pub connection_limit: ConnectionLimit,
}

/// How many connections the datastore accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionLimit {
    Known(u32),
    /// The datastore does not say.
    Unstated,
    /// The datastore does not answer yet.
    Unanswered,
}

/// Limit for flows if the datastore does not say how many connections it accepts: a quarter of memcached's default.
const FLOWS_UNTOLD: u32 = 256;
/// The datastore is on this host, so it answers quickly or not at all.
const TIMEOUT: Duration = Duration::from_secs(1);

impl FlowBudget {
    /// `shared`: number of other connections to the datastore.
    pub fn find(config: &Config, connection_limit: ConnectionLimit, shared: usize) -> FlowBudget {
        FlowBudget::within(
            config.kernel.flows_max as u32,
            DescriptorLimit::of_this_process(),
            connection_limit,
            shared as u32,
        )
    }

    fn within(wanted: u32, descriptors: DescriptorLimit, connection_limit: ConnectionLimit, shared: u32) -> FlowBudget {
        let mut flow_budget = FlowBudget { flows: wanted, why: None, connection_limit };
        let share = descriptors.flows_max();
        flow_budget
            .limit(share, || format!("a quarter of the {} descriptors that this process may have", descriptors.max()));
        match connection_limit {
            ConnectionLimit::Known(all) => flow_budget.limit((all / 2).saturating_sub(shared), || {
                format!("half of the {all} connections that the datastore takes, less {shared} that clients share")
            }),
            ConnectionLimit::Unstated => {
                flow_budget.limit(FLOWS_UNTOLD, || "the datastore does not say how many connections it takes".into());
            }
            ConnectionLimit::Unanswered => {
                flow_budget.limit(FLOWS_UNTOLD, || "the datastore has yet to say how many connections it takes".into());
            }
        }
        flow_budget
    }

    fn limit(&mut self, flows: u32, why: impl FnOnce() -> String) {
        if flows < self.flows {
            (self.flows, self.why) = (flows, Some(why()));
        }
    }

    /// Logs the limit if it is lower than configured.
    pub fn log(&self, wanted: usize) {
        if let Some(why) = &self.why {
            always!("fast path: at most {} flows, not {wanted}: {why}", self.flows);
        }
    }
}

/// Asks the datastore, after sending `greeting`.
pub fn ask(datastore: SocketAddr, protocol: Protocol, greeting: &[Vec<u8>]) -> ConnectionLimit {
    asked(datastore, protocol, greeting).unwrap_or(ConnectionLimit::Unanswered)
}

fn asked(datastore: SocketAddr, protocol: Protocol, greeting: &[Vec<u8>]) -> io::Result<ConnectionLimit> {
    let give_up_at = Instant::now() + TIMEOUT;
    let mut stream = TcpStream::connect_timeout(&datastore, TIMEOUT)?;
    let question: &[u8] = match protocol {
        Protocol::Resp => b"*3\r\n$6\r\nCONFIG\r\n$3\r\nGET\r\n$10\r\nmaxclients\r\n",
        Protocol::Memcache => b"stats\r\n",
    };
    stream.set_write_timeout(Some(TIMEOUT))?;
    stream.write_all(&[&greeting.concat(), question].concat())?;
    let mut answer = Vec::new();
    let mut space = [0; 4096];
    loop {
        let left = give_up_at.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        stream.set_read_timeout(Some(left))?;
        let count = stream.read(&mut space)?;
        answer.extend_from_slice(&space[..count]);
        if let Some(connection_limit) = understood(protocol, greeting.len(), &String::from_utf8_lossy(&answer)) {
            return Ok(connection_limit);
        }
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// Parses the reply, which follows one line for each greeting. `None`: it is incomplete.
fn understood(protocol: Protocol, greetings: usize, answer: &str) -> Option<ConnectionLimit> {
    let whole = answer.rfind("\r\n").map_or("", |end| &answer[..end]);
    let lines: Vec<&str> = whole.split("\r\n").skip(greetings).filter(|line| !line.is_empty()).collect();
    let number = |word: &str| word.parse().map_or(ConnectionLimit::Unstated, ConnectionLimit::Known);
    match (protocol, lines.as_slice()) {
        (Protocol::Resp, ["*2", _, "maxclients", _, count, ..]) => Some(number(count)),
        (Protocol::Resp, ["*2", rest @ ..]) if rest.len() < 4 => None,
        // The datastore has no connection left for this question.
        (Protocol::Resp, [line, ..]) if line.starts_with("-ERR max number of clients") => {
            Some(ConnectionLimit::Unanswered)
        }
        (Protocol::Resp, [_, ..]) => Some(ConnectionLimit::Unstated),
        (Protocol::Memcache, lines) => {
            let is_over = lines.last().is_some_and(|line| !line.starts_with("STAT "));
            let number = |name| lines.iter().find_map(|line| line.strip_prefix(name)?.parse::<u32>().ok());
            is_over.then(|| match number("STAT max_connections ") {
                // memcached reserves some connections for its own threads.
                Some(all) => ConnectionLimit::Known(all.saturating_sub(number("STAT reserved_fds ").unwrap_or(0))),
                None => ConnectionLimit::Unstated,
            })
        }
        (Protocol::Resp, []) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flows_take_a_minority_of_the_descriptors() {
        let check = |(wanted, descriptors, connection_limit), flows, why: &str| {
            let flow_budget = FlowBudget::within(wanted, DescriptorLimit::of(descriptors), connection_limit, 2);
            assert_eq!((flow_budget.flows, flow_budget.why.unwrap_or_default().as_str()), (flows, why));
        };
        let (many, quarter) = (1 << 20, "a quarter of the 1000 descriptors that this process may have");
        let half = "half of the 40 connections that the datastore takes, less 2 that clients share";
        check((1024, many, ConnectionLimit::Known(10_000)), 1024, "");
        check((1024, 1000, ConnectionLimit::Known(10_000)), 250, quarter);
        check((1024, 1000, ConnectionLimit::Known(40)), 18, half);
        check((18, many, ConnectionLimit::Known(40)), 18, "");
        check(
            (1024, many, ConnectionLimit::Known(3)),
            0,
            "half of the 3 connections that the datastore takes, less 2 that clients share",
        );
        check((1024, many, ConnectionLimit::Unstated), 256, "the datastore does not say how many connections it takes");
        check(
            (1024, many, ConnectionLimit::Unanswered),
            256,
            "the datastore has yet to say how many connections it takes",
        );
        check((200, many, ConnectionLimit::Unanswered), 200, "");
    }

    #[test]
    fn datastores_are_understood() {
        let check = |protocol, greetings, answer: &str, connection_limit: ConnectionLimit| {
            assert_eq!(understood(protocol, greetings, answer), Some(connection_limit), "{answer:?}");
            // A truncated reply is either incomplete or gives the same result.
            for cut in 0..answer.len() {
                let part = understood(protocol, greetings, &answer[..cut]);
                assert!(part.is_none() || part == Some(connection_limit), "{part:?} of {:?}", &answer[..cut]);
            }
        };
        check(Protocol::Resp, 0, "*2\r\n$10\r\nmaxclients\r\n$5\r\n10000\r\n", ConnectionLimit::Known(10_000));
        check(Protocol::Resp, 1, "+OK\r\n*2\r\n$10\r\nmaxclients\r\n$2\r\n40\r\n", ConnectionLimit::Known(40));
        check(Protocol::Resp, 0, "-ERR unknown command 'CONFIG'\r\n", ConnectionLimit::Unstated);
        check(Protocol::Resp, 0, "-ERR max number of clients reached\r\n", ConnectionLimit::Unanswered);
        check(Protocol::Resp, 1, "-WRONGPASS\r\n-NOAUTH Authentication required.\r\n", ConnectionLimit::Unstated);
        check(Protocol::Resp, 0, "*0\r\n", ConnectionLimit::Unstated);
        let stats = "STAT pid 7\r\nSTAT max_connections 1024\r\nSTAT reserved_fds 20\r\nSTAT threads 4\r\nEND\r\n";
        check(Protocol::Memcache, 0, stats, ConnectionLimit::Known(1004));
        check(Protocol::Memcache, 0, "STAT maxbytes 67108864\r\nEND\r\n", ConnectionLimit::Unstated);
        check(Protocol::Memcache, 0, "ERROR\r\n", ConnectionLimit::Unstated);
    }
}
