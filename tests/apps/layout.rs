//! The servers against which an application runs, and the comparison of their replicas.

use anyhow::{Context, Result};
use dynomite_tests::{Client, Cluster, Datastore, Node, Shape, Value, until};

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
    pub fn start(layout: Layout, level: &str, needs_hash_tag: bool) -> Result<Servers> {
        const MISSING: &str = "redis-server is missing";
        let shape = match layout {
            Layout::Direct => return Datastore::redis().map(Servers::Direct).context(MISSING),
            Layout::Racks => Shape::log(1, 3, 1),
            Layout::Sharded => {
                let shape = Shape::log(1, 2, 2).line("split_transactions: true");
                if needs_hash_tag { shape.line("hash_tag: '{}'") } else { shape }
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

    /// Ends the nodes, and panics unless all racks have equal data. Returns the databases that have keys.
    pub fn compare_replicas(&mut self) -> Vec<u8> {
        let cluster = match self {
            Servers::Direct(datastore) => return used_databases(&mut [datastore.client()]),
            Servers::Cluster(cluster) => cluster,
        };
        until("every replica has applied the log", || cluster.members.iter().all(|member| is_applied(&member.node)));
        // `until_equal` reads database 0, so each database takes that place in turn. No node may write meanwhile.
        cluster.members.iter_mut().for_each(|member| member.node.kill());
        let mut datastores = cluster.datastores();
        let databases = used_databases(&mut datastores);
        for database in &databases {
            for datastore in &mut datastores {
                assert_eq!(datastore.ask(&format!("SWAPDB 0 {database}")), Value::ok());
            }
            cluster.until_equal();
        }
        databases
    }
}

/// Returns true if the other replicas have applied all entries of this node's log.
fn is_applied(node: &Node) -> bool {
    let metrics = node.get("/metrics");
    let lags: Vec<_> = metrics.lines().filter(|line| line.starts_with("dynomite_log_lag_entries{")).collect();
    !lags.is_empty() && lags.iter().all(|line| line.ends_with(" 0"))
}

/// Returns the databases that have keys in any of the datastores.
fn used_databases(datastores: &mut [Client]) -> Vec<u8> {
    let keyspaces: String = datastores.iter_mut().map(|datastore| datastore.ask("INFO keyspace").text()).collect();
    (0..LOG_DATABASE).filter(|database| keyspaces.contains(&format!("db{database}:"))).collect()
}
