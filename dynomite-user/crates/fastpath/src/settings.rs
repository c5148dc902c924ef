//! Settings of the fast path: those of its start, and those that follow the topology.

use std::net::SocketAddr;
use std::path::PathBuf;

use dynomite_common::abi::{CommandRow, KernelHash, Name, TokenRange};

/// The protocol of the datastore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatastoreProtocol {
    Resp,
    Memcache,
}

/// Settings of the fast path.
#[derive(Clone, Debug)]
pub struct FastPathSettings {
    /// The local datastore.
    pub datastore: SocketAddr,
    pub language: DatastoreProtocol,
    pub flows_max: u32,
    /// A cgroup (version 2) that contains the datastore's process. The sock_ops program sees the sockets in it.
    pub cgroup: PathBuf,
    /// The programs of the local route are loaded, too.
    pub local_clients: bool,
}

/// The requests that the kernel may answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KernelRouting {
    /// `None`: all keys of the rack belong to this node.
    pub keys: Option<OwnedKeys>,
    pub commands: Vec<(Name, CommandRow)>,
}

/// The keys that belong to this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedKeys {
    pub hash: KernelHash,
    pub tag: Option<(u8, u8)>,
    /// At most `RANGES_MAX`.
    pub ranges: Vec<TokenRange>,
}
