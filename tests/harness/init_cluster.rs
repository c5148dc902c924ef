//! The cluster of the manual as a `Cluster`: three racks of two nodes, from the files of `init`.

use std::path::PathBuf;
use std::sync::Arc;

use tempfile::TempDir;

use crate::cluster::{Member, Placement};
use crate::site::{Site, run};
use crate::{Cluster, Datastore, Kind, Node, NodeOptions, Shape};

/// The port that `init` gives to `dyn_listen`.
pub const INIT_PEER_PORT: u16 = 8101;

/// The files that `init` has written for one node.
#[derive(Clone, Debug)]
pub struct InitFiles {
    pub configuration: PathBuf,
    pub password: String,
    _root: Arc<TempDir>,
}

impl Cluster {
    /// Starts the cluster, and waits until it has settled. The clients of its nodes and datastores log in by themselves.
    /// Returns `None` if Redis is not installed, which is reported.
    pub fn from_init() -> Option<Cluster> {
        let shape = Shape::log(1, 3, 2);
        let root = Arc::new(tempfile::tempdir().expect("a temporary directory"));
        let site = Site::new(root.path().join("cluster"));
        let hosts = site.init(shape.nodes);
        let password = site.read("password");
        let plan: serde_json::Value = serde_json::from_str(&site.read("cluster.json")).expect("the plan is JSON");
        let mut members = Vec::new();
        for (at, &host) in hosts.iter().enumerate() {
            let options = ["--requirepass", &password, "--repl-diskless-sync-delay", "0"];
            let mut datastore = Datastore::start_at(Kind::Redis, &options, host, None)?;
            datastore.password = Some(password.clone());
            let files = InitFiles { configuration: site.file(host), password: password.clone(), _root: root.clone() };
            let node =
                Node::start_unchecked(NodeOptions { host, init: Some(files), ..NodeOptions::before(&datastore) });
            let token = plan["nodes"][at]["tokens"][0].as_u64().expect("a token") as u32;
            let place = Placement { host, datacenter: 0, rack: at / shape.nodes, token };
            members.push(Member { place, node, datastore: Some(datastore) });
        }
        run(&site.file(hosts[0]), "admin check --wait", 0);
        let cluster = Cluster { shape, members };
        cluster.until_settled();
        Some(cluster)
    }
}
