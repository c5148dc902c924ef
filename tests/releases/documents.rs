//! Nodes whose JSON documents and metrics are as full as a test can make them.

use dynomite_tests::address::PEER_PORT;
use dynomite_tests::cluster::{Member, Placement, places, settings};
use dynomite_tests::need::skip;
use dynomite_tests::resp::request;
use dynomite_tests::{Cluster, Datastore, Kind, Lan, Node, NodeOptions, Shape, Value, until};

use super::facts::Facts;
use super::probes::portable;

pub struct Scene {
    /// The first one is observed.
    members: Vec<Member>,
    pub is_new: bool,
    _lan: Option<Lan>,
}

impl Scene {
    /// Three racks, of which one is down and misses writes. `None`: Redis is missing, which is reported.
    /// Without `is_new` the datastores have a key, as in a cluster that is upgraded.
    pub fn cluster(is_new: bool) -> Option<Scene> {
        let shape = Shape::redis(1, 3, 1);
        let places = places(&shape);
        let start = |place: &Placement| {
            let datastore = Datastore::redis()?;
            datastore.client().ask(if is_new { "PING" } else { "SET k v" });
            let settings = portable(settings(&shape, place, &places, Some(&datastore)), "mode: off");
            Some(Member { place: place.clone(), node: Node::start_unchecked(settings), datastore: Some(datastore) })
        };
        let members: Vec<Member> = places.iter().map(start).collect::<Option<_>>()?;
        for Member { node, .. } in &members {
            until("a node reaches the others", || node.try_stat("peers_up") == Some(2));
            until("a node is read", || node.get("/state/get_state") == "State: NORMAL\n");
        }
        let cluster = Cluster { shape, members };
        if is_new {
            // The first election and the newest version need every member.
            until("the first node leads", || cluster.until_led() == 0);
            cluster.until_settled();
        }
        let mut members = cluster.members;
        members[2].node.kill();
        let node = &members[0].node;
        until("a peer is down", || node.stat("peers_up") == 1);
        // An entry in the slow log, and one in the list of jobs.
        assert_eq!(node.client().call([b"SET".as_slice(), b"large", &vec![b'x'; 1 << 20]]), Value::ok());
        node.post("/v1/repair?mode=dry_run");
        Some(Scene { members, is_new, _lan: None })
    }

    /// One node with the fast path and the guard. `None`: this machine cannot run them, which is reported.
    pub fn kernel() -> Option<Scene> {
        let lan = Lan::new(1)?;
        let (host, netns) = lan.machines()[0].clone();
        let datastore = Datastore::start_at(Kind::Redis, &[], host, Some(netns))?;
        let settings = NodeOptions { host, ..NodeOptions::before(&datastore) };
        let node = Node::start(portable(settings, "mode: auto, shortcut: true, interface: [eth0]"));
        if node.stat("route_on") == 0 {
            skip("the fast path is not available");
            return None;
        }
        let place = Placement { host, datacenter: 0, rack: 0, token: 0 };
        Some(Scene {
            members: vec![Member { place, node, datastore: Some(datastore) }],
            is_new: false,
            _lan: Some(lan),
        })
    }

    pub fn node(&self) -> &Node {
        &self.members[0].node
    }

    pub fn end_legacy_metrics(&self) {
        assert_eq!(self.node().http("POST", "/v1/config?option=legacy_metrics&value=false", "").0, 200);
    }

    /// Sends requests, which also make a hot key.
    pub fn load(&self) {
        let mut client = self.node().client();
        assert_eq!(client.ask("SET k v"), Value::ok());
        client.send(&request(["GET", "k"]).repeat(2000));
        (0..2000).for_each(|_| assert_eq!(client.reply().text(), "v"));
    }

    /// Returns a document in which names stand for the addresses of this run.
    fn get(&self, path: &str) -> String {
        let mut text = self.node().get(path);
        for (number, Member { place, datastore, .. }) in self.members.iter().enumerate() {
            text = text.replace(&place.host.port(PEER_PORT).to_string(), &format!("node{number}"));
            text = text.replace(&datastore.as_ref().expect("it has one").address().to_string(), "datastore");
        }
        text
    }

    pub fn fields(&self, paths: &[String]) -> Facts {
        let mut facts = Facts::default();
        for path in paths {
            if let Ok(json) = serde_json::from_str(&self.get(path)) {
                facts.add_fields(&format!("{path} |"), &json);
            }
        }
        facts
    }

    /// Returns the fields of a node that is not ready.
    pub fn fields_in_standby(&self) -> Facts {
        self.node().get("/state/standby");
        let facts = self.fields(&["/v1/server".to_owned(), "/v1/overview".to_owned()]);
        self.node().get("/state/normal");
        until("the node serves again", || self.node().client().ask("SET k v") == Value::ok());
        facts
    }

    pub fn metrics(&self) -> Facts {
        let mut facts = Facts::default();
        facts.add_metrics(&self.get("/metrics"));
        facts
    }
}
