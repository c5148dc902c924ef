//! The settings of a writer, and the names of its own keys in the datastore.

use std::time::Duration;

use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::info_fields::keyspace;
use dynomite_protocol::resp::notifications::OWN_KEYS;
use dynomite_protocol::{Database, Databases, Protocol};
use dynomite_ring::{Partitioner, Token, TokenSet};

use crate::model::position::Vector;
use crate::model::version::Version;

/// The bytes that the logs of all shards may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The limit of the entries and the reduced keys. The files have the same in any case.
    pub memory: usize,
    /// The limit of the files while they keep further entries for another replica.
    pub disk: u64,
    /// The disk has room for so many bytes of files. Writes fail while the checkpoint needs more.
    pub room: u64,
    /// Beyond this size of a batch's replies, errors replace the long ones that no effect needs.
    pub replies: usize,
    /// The large calls that a shard takes from other nodes at a time. A single call may be larger.
    pub calls: usize,
}

#[derive(Clone, Debug)]
pub struct Settings {
    /// A checksum of the cluster's name.
    pub cluster: u32,
    pub protocol: Protocol,
    pub databases: Databases,
    /// The configuration does not say how many databases are served, so `ONLY_FIRST_DATABASE` counts.
    pub has_default_databases: bool,
    pub partitioner: Partitioner,
    /// A script gets an error for an undeclared key of another shard.
    pub refuses_foreign_keys: bool,
    /// The first commands of a connection to the datastore. Each has one reply.
    pub greeting: Vec<Vec<u8>>,
    /// `Writer::set_limits` changes them.
    pub limits: Limits,
    /// How many keys a second a replica may copy from others.
    pub keys_per_second: u32,
    /// How long a stable entry is kept, for a datastore that restarts without its last writes.
    pub retention: Duration,
    /// A new replica with an empty datastore that hears of no data for this long begins a cluster.
    pub alone_time: Duration,
    /// The keys that datastores had before the log may become the data of a new cluster.
    pub adopts_keys: bool,
    /// The log begins in a plain cluster in which only the rack of this node has data.
    pub has_only_copy: bool,
    /// Votes and commits wait for the disk, unless the datastore is a cache.
    pub syncs: bool,
    /// The caller performs `Output::checkpoint`.
    pub takes_checkpoints: bool,
    /// Identifies the boot of the host. Records that were not synced may be lost after another boot.
    pub boot: String,
    /// The histories of the log that this process had before a time of plain replication, from `Writer::histories`.
    pub parents: Vec<(TokenSet, Vector)>,
    /// The newest version that the writer reads. Only tests change it.
    pub version_max: Version,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            cluster: 0,
            protocol: Protocol::Resp,
            databases: Databases::default(),
            has_default_databases: false,
            partitioner: Partitioner::default(),
            refuses_foreign_keys: false,
            greeting: Vec::new(),
            limits: Limits { memory: 256 << 20, disk: 0, room: u64::MAX, replies: usize::MAX, calls: usize::MAX },
            keys_per_second: 100_000,
            retention: Duration::from_secs(3),
            alone_time: Duration::from_secs(2),
            adopts_keys: true,
            has_only_copy: false,
            syncs: true,
            takes_checkpoints: false,
            boot: String::new(),
            parents: Vec::new(),
            version_max: Version::NEWEST,
        }
    }
}

impl Settings {
    #[inline]
    pub fn has_memcached(&self) -> bool {
        self.protocol == Protocol::Memcache
    }

    /// Returns the database of the writer's own keys. Clients see none of them, because it is not served.
    pub fn own_database(&self) -> u32 {
        if self.databases.first == 15 { 14 } else { 15 }
    }

    /// Returns a database that has keys by this reply to `INFO keyspace`, and that the node does not use.
    pub fn foreign_database(&self, info: &str) -> Option<u32> {
        let is_foreign = |number| number != self.own_database() && self.databases.of_datastore(number).is_none();
        keyspace(info).find(|(number, keys)| *keys > 0 && is_foreign(*number)).map(|(number, _)| number)
    }

    /// Returns the key with the markers of all shards, and the key that exists from a change to the log until the replicas are
    /// compared.
    pub fn own_keys(&self) -> [String; 2] {
        ["positions", "uncompared"].map(|name| self.own_key(name))
    }

    /// Returns the further key that belongs to a field of the markers' key.
    pub fn own_key_of(&self, field: &[u8]) -> Option<String> {
        crate::model::marker::tokens_of_field(field)
            .map(|tokens| self.own_key(&crate::model::marker::Place::of(&tokens).recorded))
    }

    #[inline]
    pub fn token(&self, key: &[u8]) -> Token {
        self.partitioner.token(key)
    }

    pub fn own_key(&self, name: &str) -> String {
        format!("{OWN_KEYS}{}:{name}", self.databases.first)
    }
}

/// The parts of the settings that every batch has, ready to be sent.
pub struct Names {
    pub positions: String,
    pub recording: String,
    pub select_own: Vec<u8>,
    pub select_first: Vec<u8>,
}

impl Names {
    pub fn of(settings: &Settings) -> Names {
        let [positions, recording] = ["positions", "recording"].map(|name| settings.own_key(name));
        let mut select_own = Vec::new();
        encode::command(&["SELECT", &settings.own_database().to_string()], &mut select_own);
        Names { positions, recording, select_own, select_first: settings.databases.select(Database::FIRST) }
    }
}
