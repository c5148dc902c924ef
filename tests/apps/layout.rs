//! The servers against which an application runs, and the comparison of their replicas.

use anyhow::{Context, Result};
use dynomite_tests::{Client, Cluster, Datastore, Shape};

/// The number of addresses that an application gets: one for each node of the largest layout.
const CLIENTS: usize = 4;

/// The log keeps its position in this database, which therefore differs between replicas.
const LOG_DATABASE: u8 = 15;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// One Redis without a node.
    Direct,
    /// Three racks of one node.
    Racks,
    /// Two racks of two nodes.
    Sharded,
}

impl Layout {
    pub const ALL: [Layout; 3] = [Layout::Direct, Layout::Racks, Layout::Sharded];

    pub fn name(self) -> &'static str {
        match self {
            Layout::Direct => "Redis",
            Layout::Racks => "3 x 1",
            Layout::Sharded => "2 x 2",
        }
    }
}

pub enum Servers {
    Direct(Datastore),
    Cluster(Cluster),
}

impl Servers {
    /// Starts empty servers, and waits until they serve quorum levels.
    pub fn start(layout: Layout, level: &str, hash_prefixes: &str) -> Result<Servers> {
        const MISSING: &str = "redis-server is missing";
        let shape = match layout {
            Layout::Direct => return Datastore::redis().map(Servers::Direct).context(MISSING),
            Layout::Racks => Shape::log(1, 3, 1),
            Layout::Sharded => {
                let shape = Shape::log(1, 2, 2).line("split_transactions: true");
                shape.line(&format!("hash_prefixes: [{hash_prefixes}]"))
            }
        };
        let shape = shape.line(&format!("read_consistency: {level}")).line(&format!("write_consistency: {level}"));
        let cluster = Cluster::start(shape).context(MISSING)?;
        cluster.until_led();
        Ok(Servers::Cluster(cluster))
    }

    pub fn addresses(&self) -> Vec<String> {
        let address = |client: usize| match self {
            Servers::Direct(datastore) => datastore.address(),
            Servers::Cluster(cluster) => cluster.members[client % cluster.members.len()].node.address(),
        };
        (0..CLIENTS).map(|client| address(client).to_string()).collect()
    }

    /// Panics unless all racks get equal data in every database. Returns the databases that have keys.
    pub fn compare_replicas(&self) -> Vec<u8> {
        match self {
            Servers::Direct(datastore) => used_databases(&mut [datastore.client()]),
            Servers::Cluster(cluster) => {
                cluster.until_equal();
                used_databases(&mut cluster.datastores())
            }
        }
    }
}

/// Returns the databases that have keys in any of the datastores.
fn used_databases(datastores: &mut [Client]) -> Vec<u8> {
    let keyspaces: String = datastores.iter_mut().map(|datastore| datastore.ask("INFO keyspace").text()).collect();
    (0..LOG_DATABASE).filter(|database| keyspaces.contains(&format!("db{database}:"))).collect()
}
