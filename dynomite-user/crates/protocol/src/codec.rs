//! Both protocols behind one interface. Each connection holds one of these.

use super::reply::{Expect, Scanned};
use super::request::{Decoded, Limits};
use super::{Protocol, memcache, resp};
use crate::commands::Needs;
use crate::request::Request;

/// Decodes requests at the start of an inbox. Remembers how far it has looked into an incomplete one.
pub enum Decoder {
    Resp(resp::decode::Decoder),
    /// Boxed: it has room for a whole key, and most clients speak RESP.
    Memcache(Box<memcache::Decoder>),
}

impl Decoder {
    pub fn new(protocol: Protocol) -> Decoder {
        match protocol {
            Protocol::Resp => Decoder::Resp(resp::decode::Decoder::default()),
            Protocol::Memcache => Decoder::Memcache(Box::default()),
        }
    }

    #[inline]
    pub fn decode<'a>(&'a mut self, inbox: &'a [u8], limits: &Limits) -> Decoded<'a> {
        match self {
            Decoder::Resp(decoder) => decoder.decode(inbox, limits),
            Decoder::Memcache(decoder) => decoder.decode(inbox, limits),
        }
    }
}

/// Returns true if a decoder refused the request because it exceeds a limit.
pub fn is_of_a_limit(error: &[u8]) -> bool {
    resp::errors::is_of_a_limit(error) || memcache::decode::is_of_a_limit(error)
}

/// Finds replies at the start of an inbox. Remembers how far it has looked into an incomplete one.
#[derive(Debug)]
pub enum ReplyScanner {
    Resp(resp::scan::ReplyScanner),
    Memcache(memcache::ReplyScanner),
}

impl ReplyScanner {
    pub fn new(protocol: Protocol) -> ReplyScanner {
        match protocol {
            Protocol::Resp => ReplyScanner::Resp(resp::scan::ReplyScanner::default()),
            Protocol::Memcache => ReplyScanner::Memcache(memcache::ReplyScanner::default()),
        }
    }

    #[inline]
    pub fn scan(&mut self, expect: Expect, inbox: &[u8]) -> Scanned {
        match self {
            ReplyScanner::Resp(scanner) => scanner.scan(inbox),
            ReplyScanner::Memcache(scanner) => scanner.scan(expect, inbox),
        }
    }

    /// Skips the received part of an incomplete reply whose content is not needed. Returns how many bytes can be
    /// dropped.
    pub fn pass_over(&mut self, inbox: &[u8]) -> usize {
        match self {
            ReplyScanner::Resp(scanner) => scanner.pass_over(inbox),
            ReplyScanner::Memcache(scanner) => scanner.pass_over(inbox),
        }
    }
}

pub const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";
const VERSION: &[u8] = b"version\r\n";

/// A request that any usable datastore answers without an error, and the expected reply.
pub fn question(protocol: Protocol) -> (&'static [u8], Expect) {
    match protocol {
        Protocol::Resp => (PING, Expect::Resp),
        Protocol::Memcache => (VERSION, Expect::Line),
    }
}

impl Request<'_> {
    /// Returns the kind of reply that this request has.
    pub fn expect(&self) -> Expect {
        match self.protocol {
            Protocol::Resp if self.command.urgent => Expect::Urgent,
            Protocol::Resp if self.command.needs == Needs::AnotherNode => Expect::Transaction,
            Protocol::Resp => Expect::Resp,
            Protocol::Memcache => memcache::reply::expect_of(self),
        }
    }
}
