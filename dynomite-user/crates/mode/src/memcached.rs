//! The same questions and notes as in `datastore`, for memcached. Each note is an item of its own.

pub mod comparison;

use std::io;

use dynomite_log::memcached::{POSITIONS, SERVER_QUESTIONS, Server, first_positions};
use dynomite_protocol::Expect;

use crate::environment::ModeEnvironment;

/// This item exists after the node has left a log that other members may still have.
pub const LEFT: &str = "dyn_o_mite:log:left";
/// This item exists from a change to the log until this node has compared its items.
pub const UNCOMPARED: &str = "dyn_o_mite:log:uncompared";

pub fn server(cluster: &dyn ModeEnvironment) -> io::Result<Server> {
    let replies = cluster.datastore()?.ask_memcached(&SERVER_QUESTIONS.map(Vec::from), Expect::Stats)?;
    Ok(Server::of(&replies[0], &replies[1]))
}

fn ask(cluster: &dyn ModeEnvironment, request: impl Into<Vec<u8>>, expect: Expect) -> io::Result<Vec<u8>> {
    Ok(cluster.datastore()?.ask_memcached(&[request.into()], expect)?.concat())
}

fn store(cluster: &dyn ModeEnvironment, request: impl Into<Vec<u8>>) -> io::Result<()> {
    match &ask(cluster, request, Expect::Meta)?[..] {
        b"HD\r\n" => Ok(()),
        reply => Err(io::Error::other(format!("memcached replies {}", reply.trim_ascii_end().escape_ascii()))),
    }
}

pub fn has(cluster: &dyn ModeEnvironment, name: &str) -> io::Result<bool> {
    Ok(ask(cluster, format!("me {name}\r\n"), Expect::Meta)?.starts_with(b"ME"))
}

pub fn note(cluster: &dyn ModeEnvironment, name: &str) -> io::Result<()> {
    store(cluster, format!("ms {name} 0\r\n\r\n"))
}

pub fn delete(cluster: &dyn ModeEnvironment, name: &str) -> io::Result<()> {
    if has(cluster, name)? { ask(cluster, format!("md {name}\r\n"), Expect::Meta).map(drop) } else { Ok(()) }
}

pub fn remove_traces(cluster: &dyn ModeEnvironment) -> io::Result<()> {
    [POSITIONS, UNCOMPARED].into_iter().try_for_each(|name| delete(cluster, name))
}

/// Prepares the datastore for a new log. `marker` is `None` if the log must rebuild it.
pub fn enter(cluster: &dyn ModeEnvironment, marker: Option<[Vec<u8>; 2]>) -> io::Result<()> {
    if let Some(marker) = marker {
        note(cluster, UNCOMPARED)?;
        store(cluster, first_positions(marker))?;
    }
    delete(cluster, LEFT)
}
