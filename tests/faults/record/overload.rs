//! The step that sends a node more than the cluster can take. Its key belongs to no workload.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::thread;

use anyhow::Result;

use super::Recorder;
use crate::history::Event;
use crate::process::CONDITION_TIMEOUT;
use crate::scenario::Store;
use crate::{host, resp};

const VALUE_BYTES: usize = 100_000;
/// The clients share this number of writes.
const WRITES: usize = 2000;

/// Writes the whole pipeline before it reads a reply.
fn write_pipeline(mut stream: TcpStream, store: Store, writes: usize) -> io::Result<()> {
    let (head, stored) = match store {
        Store::Redis => ("*3\r\n$3\r\nSET\r\n$8\r\noverload\r\n$", "+OK"),
        Store::Memcached => ("set overload 0 0 ", "STORED"),
    };
    let request = format!("{head}{VALUE_BYTES}\r\n{}\r\n", "v".repeat(VALUE_BYTES));
    for _ in 0..writes {
        stream.write_all(request.as_bytes())?;
    }
    let mut replies = BufReader::new(stream).lines();
    for _ in 0..writes {
        let reply = replies.next().ok_or(io::ErrorKind::UnexpectedEof)??;
        if reply != stored {
            return Err(io::Error::other(reply));
        }
    }
    Ok(())
}

impl Recorder<'_> {
    pub(super) fn overload(&mut self, host: usize, clients: usize) -> Result<()> {
        let term = self.hosts[host].metric("dynomite_log_term");
        let connect_all =
            || (0..clients).map(|_| resp::connect(host::NODE, CONDITION_TIMEOUT)).collect::<io::Result<Vec<_>>>();
        let (streams, store) = (self.hosts[host].namespace.run(connect_all)?, self.scenario.store);
        let error = thread::scope(|scope| {
            let mut loaders = Vec::new();
            for stream in streams {
                loaders.push(scope.spawn(move || write_pipeline(stream, store, WRITES / clients)));
            }
            loaders.into_iter().find_map(|loader| loader.join().expect("a loader does not panic").err())
        });
        if let Some(error) = error {
            self.record(Event::Unavailable(format!("node {host} fails a write under overload: {error}")));
        }
        if self.hosts[host].metric("dynomite_log_term") != term {
            self.record(Event::Unavailable(format!("the overload of node {host} has caused an election")));
        }
        Ok(())
    }
}
