//! The requests with which the recorder prepares and inspects a cluster, in the protocol of its kind of datastore.

use std::io;
use std::net::SocketAddr;

use crate::history::{Replica, Workload};
use crate::host::REPLY_TIMEOUT;
use crate::scenario::Store;
use crate::{memcache, resp, workload};

/// A connection to a node or to a datastore.
pub enum Connection {
    Redis(resp::Connection),
    Memcached(memcache::Connection),
}

impl Connection {
    pub fn open(store: Store, address: SocketAddr) -> io::Result<Connection> {
        match store {
            Store::Redis => resp::Connection::open(address, REPLY_TIMEOUT).map(Connection::Redis),
            Store::Memcached => memcache::Connection::open(address, REPLY_TIMEOUT).map(Connection::Memcached),
        }
    }

    pub fn set(&mut self, key: &str, value: &str) -> io::Result<()> {
        match self {
            Connection::Redis(redis) => redis.query(&["SET", key, value]).map(drop),
            Connection::Memcached(memcached) => memcached.set(&[(key.into(), value.into())]),
        }
    }

    pub fn set_all(&mut self, pairs: &[(String, String)]) -> io::Result<()> {
        let words = ["MSET"].into_iter().chain(pairs.iter().flat_map(|(key, value)| [key.as_str(), value]));
        match self {
            Connection::Redis(redis) => redis.query(&words.collect::<Vec<_>>()).map(drop),
            Connection::Memcached(memcached) => memcached.set(pairs),
        }
    }

    pub fn has(&mut self, key: &str) -> io::Result<bool> {
        match self {
            Connection::Redis(redis) => Ok(redis.query(&["EXISTS", key])?.texts() == ["1"]),
            Connection::Memcached(memcached) => Ok(!memcached.retrieve("get", key)?.is_empty()),
        }
    }

    pub fn flush(&mut self) -> io::Result<()> {
        match self {
            Connection::Redis(redis) => redis.query(&["FLUSHDB"]).map(drop),
            Connection::Memcached(memcached) => memcached.call("flush_all").map(drop),
        }
    }

    /// Returns all keys of these workloads that a datastore has.
    pub fn read_all(&mut self, workloads: &[Workload]) -> io::Result<Replica> {
        match self {
            Connection::Redis(redis) => {
                let keys = workloads.iter().map(|workload| workload::redis::read_all(redis, *workload));
                Ok(keys.collect::<io::Result<Vec<_>>>()?.into_iter().flatten().collect())
            }
            Connection::Memcached(memcached) => workload::memcached::read_all(memcached, workloads),
        }
    }
}
