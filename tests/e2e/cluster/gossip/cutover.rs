//! A node joins while one member serves clients and refuses the new node. Ownership must not change without that
//! member.

use std::fs;

use dynomite_tests::address::PEER_PORT;
use dynomite_tests::certificates::Authority;
use dynomite_tests::cluster::{Member, Placement, places, settings};
use dynomite_tests::{Cluster, Datastore, Host, Node, Shape, Value, until};
use tempfile::TempDir;

/// The member that does not trust the certificate of the new node at first.
const LATE: usize = 2;
const KEYS: i64 = 8;

/// Three racks with TLS. The certificate of the fourth node comes from a second CA.
struct Growing {
    cluster: Cluster,
    place: Placement,
    authorities: [Authority; 2],
    files: TempDir,
    rounds: i64,
}

impl Growing {
    /// `has_seed`: whether the member with this number has the new node in `dyn_seeds` from its start.
    fn start(rack: usize, token: u32, has_seed: impl Fn(usize) -> bool) -> Option<Growing> {
        // No round of gossip begins by itself.
        let shape = Shape::plain(1, 3, 1).line("enable_gossip: true").line("gos_interval: 600000");
        let shape = shape.line("secure_server_option: all").line("write_consistency: dc_quorum");
        let (known, place) = (places(&shape), Placement { host: Host::fresh(), datacenter: 0, rack, token });
        let mut growing = Growing {
            cluster: Cluster { shape, members: Vec::new() },
            place,
            authorities: [Authority::create(), Authority::create()],
            files: tempfile::tempdir().expect("a directory"),
            rounds: 0,
        };
        for (number, place) in known.iter().enumerate() {
            let seeds: Vec<Placement> =
                known.iter().chain(has_seed(number).then_some(&growing.place)).cloned().collect();
            growing.trust(number, if number == LATE { 1 } else { 2 });
            growing.add(place.clone(), &seeds, "")?;
        }
        for Member { node, .. } in &growing.cluster.members {
            until("a member reaches the others", || node.try_stat("peers_up") == Some(2));
            until("a member is read", || node.get("/readyz") == "OK\r\n");
            until("a member knows the releases", || node.get("/v1/ring").matches("peer_tls").count() == 3);
        }
        for Member { node, .. } in &growing.cluster.members {
            until("a member reads the others", || !node.get("/cluster_describe").contains("RESUMING"));
        }
        growing.count();
        Some(growing)
    }

    /// Lets a member trust the first `count` authorities. A running node reads the file again.
    fn trust(&self, number: usize, count: usize) {
        let bundle: String = self.authorities[..count].iter().map(|one| one.certificate.as_str()).collect();
        fs::write(self.files.path().join(format!("{number}.ca")), bundle).expect("written");
    }

    fn add(&mut self, place: Placement, seeds: &[Placement], line: &str) -> Option<()> {
        let number = self.cluster.members.len();
        let path = |end: &str| self.files.path().join(format!("{number}.{end}")).display().to_string();
        let issued = self.authorities[usize::from(place == self.place)].issue(&[&place.host.0.to_string()]);
        fs::write(path("crt"), &issued.certificate).expect("written");
        fs::write(path("key"), &issued.key).expect("written");
        let tls = format!("peer_tls: {{certificate: {}, key: {}, ca: {}}}", path("crt"), path("key"), path("ca"));
        let datastore = Datastore::redis()?;
        let node =
            Node::start_unchecked(settings(&self.cluster.shape, &place, seeds, Some(&datastore)).line(&tls).line(line));
        self.cluster.members.push(Member { place, node, datastore: Some(datastore) });
        Some(())
    }

    /// Starts the new node, and waits until it has joined or says that it waits for the late member.
    fn join(&mut self) {
        self.trust(3, 2);
        let seeds = [self.place.clone(), self.cluster.members[0].place.clone()];
        self.add(self.place.clone(), &seeds, "fill_empty_datastore: true").expect("Redis is installed");
        let late = format!("other members reach {}:{PEER_PORT}, and", self.cluster.members[LATE].place.host.0);
        let new = &self.cluster.members[3].node;
        until("the new node has joined or waits", || new.try_stat("fills") == Some(1) || new.log().contains(&late));
        assert_eq!(new.get("/state/get_state"), "State: JOINING\n", "it has joined without a member\n{}", new.log());
    }

    /// Increments every counter through each of the first members, and checks the replies.
    #[track_caller]
    fn count(&mut self) {
        for number in 0..3 {
            self.rounds += 1;
            let mut client = self.cluster.client(number);
            for key in 0..KEYS {
                assert_eq!(
                    client.ask(&format!("INCR n{key}")),
                    Value::Integer(self.rounds),
                    "n{key} at member {number}"
                );
            }
        }
    }

    /// Lets the late member accept the new node, which then joins with every increment.
    fn finish(mut self) {
        self.trust(LATE, 2);
        let new = &self.cluster.members[3].node;
        until("the new node has joined", || new.stat("fills") == 1 && new.get("/state/get_state") == "State: NORMAL\n");
        self.cluster.until_connected();
        self.count();
        let owned: Vec<String> = (0..KEYS).map(|key| format!("n{key}")).filter(|key| self.is_owner(key)).collect();
        assert_ne!(owned, [] as [String; 0]);
        let mut datastore = self.cluster.datastores().remove(3);
        for key in owned {
            until("it has every increment", || datastore.ask(&format!("GET {key}")).text() == self.rounds.to_string());
        }
    }

    fn is_owner(&self, key: &str) -> bool {
        let owners = self.cluster.members[0].node.get(&format!("/v1/owners?key={key}"));
        owners.contains(&format!("\"{}:{PEER_PORT}\"", self.place.host.0))
    }
}

/// Only the first member is told of the new node. The second one must hear of it before it lets it connect.
#[test]
fn a_new_node_gets_no_range_before_it_reaches_every_working_member() {
    let Some(mut growing) = Growing::start(1, 1 << 31, |_| false) else { return };
    let (seed, first) = (format!("- {}", growing.place.seed()), &mut growing.cluster.members[0].node);
    let seeds = first.settings.lines.iter().position(|line| line == "dyn_seeds:").expect("it has seeds");
    first.settings.lines.insert(seeds + 1, seed);
    first.write_configuration();
    assert!(first.post("/v1/reload").contains("dyn_seeds"));
    growing.join();
    until("it reaches the others", || growing.cluster.members[3].node.stat("peers_up") == 2);
    for Member { node, .. } in &growing.cluster.members[..3] {
        assert!(!node.get("/v1/ring").contains(&format!("{}:", growing.place.host.0)), "{}", node.get("/v1/ring"));
    }
    growing.count();
    growing.finish();
}

/// All members have the new node in their rings. The late one would miss the pause, and write to the source alone.
#[test]
fn a_fill_does_not_end_without_a_member_that_others_reach() {
    let Some(mut growing) = Growing::start(1, 1 << 31, |_| true) else { return };
    growing.join();
    growing.count();
    growing.finish();
}
