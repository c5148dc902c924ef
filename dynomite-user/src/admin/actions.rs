//! The handlers of the legacy paths.
//! Owns: the bodies, which operators' tools match on. Knows nothing of: HTTP, and which path leads here.

use dynomite_base::stats::render;
use dynomite_ring::{ConsistencyLevel, NodeState};
use dynomite_state::{ClusterView, NodeView, PeerVerb, Switches};

use super::Admin;
use super::key_names::sections_for;
use super::request::HttpRequest;
use super::routes::{self, AccessDenial, HttpReply, JSON, TEXT};

const OK: &str = "OK\r\n";

/// The number of peers that are listed when a name matches no peer.
const PEERS_LISTED_MAX: usize = 100;

fn text(body: impl Into<String>) -> Result<HttpReply, AccessDenial> {
    Ok(HttpReply::new(TEXT, body.into()))
}

fn json(body: String) -> Result<HttpReply, AccessDenial> {
    Ok(HttpReply::new(JSON, body))
}

// Documents ------------------------------------------------------------------------------------------------------

pub fn info(admin: &Admin, request: &HttpRequest) -> Result<HttpReply, AccessDenial> {
    json(render::info(&admin.registry, &admin.identity, &admin.process(), &sections_for(admin, request)))
}

pub fn help(_: &Admin, _: &str) -> Result<HttpReply, AccessDenial> {
    text(routes::help())
}

pub fn ping(_: &Admin, _: &str) -> Result<HttpReply, AccessDenial> {
    text(OK)
}

/// For load balancers: a node that is not ready still answers, but others answer better.
pub fn ready(admin: &Admin, _: &str) -> Result<HttpReply, AccessDenial> {
    let reasons = admin.not_ready();
    match admin.control.replication.mode.limitation() {
        _ if !reasons.is_empty() => Err(AccessDenial::NotReady(reasons.join(", "))),
        Some(limitation) => text(format!("{OK}{limitation}\r\n")),
        None => text(OK),
    }
}

pub fn consistency(admin: &Admin, _: &str) -> Result<HttpReply, AccessDenial> {
    let (read, write) = (admin.control.switches.read_consistency(), admin.control.switches.write_consistency());
    text(format!("Read Consistency: {read}\r\nWrite Consistency: {write}\r\n"))
}

pub fn timeout_factor(admin: &Admin, _: &str) -> Result<HttpReply, AccessDenial> {
    text(format!("Timeout factor: {}\n", admin.control.switches.timeout_factor()))
}

pub fn state(admin: &Admin, _: &str) -> Result<HttpReply, AccessDenial> {
    text(format!("State: {}\n", admin.control.node.state()))
}

pub fn cluster(admin: &Admin, _: &str) -> Result<HttpReply, AccessDenial> {
    json(describe(&admin.control.members.cluster(), |node| state_of(admin, node)))
}

/// C Dynomite takes a line end for a part of the last token.
pub fn seeds(admin: &Admin, _: &str) -> Result<HttpReply, AccessDenial> {
    text(admin.control.members.cluster().entries.join("|"))
}

/// For a peer: whether it is connected, and its state if it is not NORMAL. For this node: its state.
fn state_of(admin: &Admin, node: &NodeView) -> &'static str {
    match admin.peer_registry.as_ref().and_then(|peer_registry| peer_registry.find(&node.host, node.port)) {
        Some(peer) if peer.is_up() && peer.effective_state() == NodeState::Normal => "UP",
        Some(peer) if peer.is_up() => peer.effective_state().name(),
        Some(_) => "DOWN",
        None => admin.control.node.state().name(),
    }
}

/// Blanks and line ends are those of C Dynomite's document, which has no states.
fn describe(cluster: &ClusterView, state_of: impl Fn(&NodeView) -> &'static str) -> String {
    fn list<T>(items: &[T], show: impl Fn(&T) -> String) -> String {
        items.iter().map(show).collect::<Vec<_>>().join(",")
    }
    // Cannot fail: a string has no keys and no floats.
    let quoted = |text: &str| serde_json::to_string(text).unwrap_or_default();
    let datacenters = list(&cluster.datacenters, |datacenter| {
        let racks = list(&datacenter.racks, |rack| {
            let nodes = list(&rack.nodes, |node| {
                let (name, host) = (quoted(&node.name), quoted(&node.host));
                let (port, token, state) = (node.port, node.token, state_of(node));
                format!(
                    "{{\"name\":{name},\"host\":{host},\"port\":{port},\n\"token\":{token}\n,\"state\":\"{state}\"}}"
                )
            });
            format!("{{\"name\":{},\"servers\": [{nodes}]}}", quoted(&rack.name))
        });
        format!("{{\"name\":{},\"racks\": [{racks}]}}", quoted(&datacenter.name))
    });
    format!("{{\"dcs\": [{datacenters}]}}\n")
}

// Switches -------------------------------------------------------------------------------------------------------

pub fn set_log_level(admin: &Admin, argument: &str) -> Result<HttpReply, AccessDenial> {
    admin.log.set_level(number(argument)?);
    text(OK)
}

pub fn log_level_up(admin: &Admin, _: &str) -> Result<HttpReply, AccessDenial> {
    admin.log.level_up();
    text(OK)
}

pub fn log_level_down(admin: &Admin, _: &str) -> Result<HttpReply, AccessDenial> {
    admin.log.level_down();
    text(OK)
}

pub fn reset_histograms(admin: &Admin, _: &str) -> Result<HttpReply, AccessDenial> {
    admin.registry.reset_histograms();
    text(OK)
}

pub fn set_consistency(admin: &Admin, argument: &str) -> Result<HttpReply, AccessDenial> {
    let (kind, level) = argument.split_once('/').ok_or(AccessDenial::Argument)?;
    let set: fn(&Switches, ConsistencyLevel) = match kind {
        "read" => Switches::set_read_consistency,
        "write" => Switches::set_write_consistency,
        _ => return Err(AccessDenial::Argument),
    };
    set(&admin.control.switches, level.parse().map_err(|_| AccessDenial::Argument)?);
    text(OK)
}

pub fn set_timeout_factor(admin: &Admin, argument: &str) -> Result<HttpReply, AccessDenial> {
    admin.control.switches.set_timeout_factor(number(argument)?);
    text(OK)
}

pub fn set_state(admin: &Admin, argument: &str) -> Result<HttpReply, AccessDenial> {
    let state = match argument {
        "standby" => NodeState::Standby,
        "writes_only" => NodeState::WritesOnly,
        "resuming" => NodeState::Resuming,
        "normal" => NodeState::Normal,
        _ => return Err(AccessDenial::Argument),
    };
    admin.control.replication.order_state(state).map_err(AccessDenial::Impossible)?;
    text(OK)
}

/// C Dynomite's switch for read repair, which this node does not have. As there, `disabled` will do.
pub fn read_repairs(_: &Admin, argument: &str) -> Result<HttpReply, AccessDenial> {
    match argument {
        switch if switch.starts_with("disable") => text("Read Repairs: DISABLED\r\n"),
        switch if switch.starts_with("enable") => {
            Err(AccessDenial::Impossible("this node has no read repair: see docs/c-dynomite.md".to_owned()))
        }
        _ => Err(AccessDenial::Argument),
    }
}

pub fn peer(admin: &Admin, argument: &str) -> Result<HttpReply, AccessDenial> {
    // A unix path may be a peer's name, so the rest of the slashes belong to it.
    let (verb, name) = argument.split_once('/').ok_or(AccessDenial::Argument)?;
    let verb: PeerVerb = verb.parse().map_err(|()| AccessDenial::Argument)?;
    match name {
        "" => return Err(AccessDenial::Argument),
        "all" => admin.control.switches.command_peers(verb, None),
        name => {
            find_peers(admin, name)?
                .into_iter()
                .for_each(|address| admin.control.switches.command_peers(verb, Some(address)));
        }
    }
    text(OK)
}

/// The addresses of the peers with this name.
pub fn find_peers(admin: &Admin, name: &str) -> Result<Vec<String>, AccessDenial> {
    let Some(peer_registry) = &admin.peer_registry else { return Ok(vec![name.to_owned()]) };
    let found = peer_registry.called(name);
    if !found.is_empty() {
        return Ok(found);
    }
    let (all, mut known) = (peer_registry.addresses(), String::new());
    all.iter().take(PEERS_LISTED_MAX).for_each(|address| known = format!("{known} {address}"));
    let more = if all.len() > PEERS_LISTED_MAX { " and others: see /cluster_describe" } else { "" };
    Err(AccessDenial::Unknown(format!("{} is none of the {} peers:{known}{more}", routes::shown(name), all.len())))
}

pub fn number(text: &str) -> Result<u64, AccessDenial> {
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    // A number with too many digits is above every limit.
    if digits { Ok(text.parse().unwrap_or(u64::MAX)) } else { Err(AccessDenial::Argument) }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use dynomite_base::Stats;
    use dynomite_cluster::PeerRegistry;
    use dynomite_ring::Node;
    use dynomite_state::{Change, PeerDirectory};

    use super::*;
    use crate::admin::admin;
    use crate::admin::routes::tests::ask;

    fn get(admin: &Arc<Admin>, path: &str) -> HttpReply {
        ask(admin, "GET", path)
    }

    /// Requests each path in turn from the same node.
    fn check(steps: &[(&str, &str)]) {
        let admin = Arc::new(admin());
        for (path, body) in steps {
            assert_eq!(get(&admin, path).text(), *body, "{path}");
        }
    }

    #[test]
    fn consistency_is_read_and_set() {
        let refused = |path: &str| {
            format!(
                "refused: '{path}' is not /set_consistency/<read|write>/<dc_one|dc_quorum|dc_safe_quorum|dc_each_safe_quorum>\r\n"
            )
        };
        check(&[
            ("/get_consistency", "Read Consistency: DC_ONE\r\nWrite Consistency: DC_ONE\r\n"),
            ("/set_consistency/read/dc_safe_quorum", OK),
            ("/set_consistency/write/DC_EACH_SAFE_QUORUM", OK),
            ("/get_consistency", "Read Consistency: DC_SAFE_QUORUM\r\nWrite Consistency: DC_EACH_SAFE_QUORUM\r\n"),
            ("/set_consistency/read/dc_onefoo", &refused("/set_consistency/read/dc_onefoo")),
            ("/set_consistency/both/dc_one", &refused("/set_consistency/both/dc_one")),
            ("/set_consistency", &refused("/set_consistency")),
            ("/set_consistency/read", &refused("/set_consistency/read")),
            ("/get_consistency", "Read Consistency: DC_SAFE_QUORUM\r\nWrite Consistency: DC_EACH_SAFE_QUORUM\r\n"),
        ]);
    }

    #[test]
    fn a_node_is_ready_while_clients_should_come() {
        use dynomite_state::DatastoreFault;
        let admin = Arc::new(admin());
        let check = |path: &str, status: u16, body: &str| {
            let answer = get(&admin, path);
            assert_eq!((answer.status.as_u16(), answer.text()), (status, body), "{path}");
        };
        check("/readyz", 200, OK);
        get(&admin, "/state/standby");
        check("/readyz", 503, "not ready: the node's state is not NORMAL\r\n");
        check("/healthz", 200, OK);
        get(&admin, "/state/normal");
        let (unreachable, silent) = (Some(DatastoreFault::Unreachable), Some(DatastoreFault::Silent));
        admin.control.datastore.report_datastore(None, unreachable);
        check("/readyz", 503, "not ready: the datastore is unreachable\r\n");
        admin.control.datastore.report_datastore(unreachable, None);
        check("/readyz", 200, OK);
        admin.control.datastore.report_datastore(None, silent);
        check("/readyz", 503, "not ready: the datastore does not answer\r\n");
        admin.control.datastore.report_datastore(silent, None);
        admin.control.node.announce_stop();
        check("/readyz", 503, "not ready: the node is about to stop\r\n");
        get(&admin, "/state/standby");
        check("/readyz", 503, "not ready: the node is about to stop, the node's state is not NORMAL\r\n");
    }

    fn peer(host: &str, port: u16) -> Node {
        Node {
            name: format!("name-of-{host}"),
            host: host.to_owned(),
            port,
            datacenter: "a".to_owned(),
            rack: "r".to_owned(),
            tokens: Vec::new(),
            secured: false,
            clients: None,
        }
    }

    #[test]
    fn a_node_that_was_just_started_waits_for_its_peers() {
        let peer_registry = PeerRegistry::new(&Arc::default(), Stats::alone());
        let peer = peer_registry.status_of(&peer("127.0.0.9", 8101));
        let admin = |started| Arc::new(Admin { peer_registry: Some(peer_registry.clone()), started, ..admin() });
        let is_ready = |admin: &Arc<Admin>| get(admin, "/readyz").status.as_u16() == 200;
        let new = admin(std::time::Instant::now() + std::time::Duration::from_secs(60));
        assert!(!is_ready(&new));
        assert!(is_ready(&admin(std::time::Instant::now().checked_sub(std::time::Duration::from_secs(3)).unwrap())));
        peer.came_up(true);
        assert!(is_ready(&new));
    }

    #[test]
    fn timeout_factor_is_clamped() {
        check(&[
            ("/get_timeout_factor", "Timeout factor: 1\n"),
            ("/set_timeout_factor/200", OK),
            ("/get_timeout_factor", "Timeout factor: 10\n"),
            ("/set_timeout_factor/99999999999999999999999", OK),
            ("/get_timeout_factor", "Timeout factor: 10\n"),
            ("/set_timeout_factor/0", OK),
            ("/get_timeout_factor", "Timeout factor: 1\n"),
            ("/set_timeout_factor/x", "refused: '/set_timeout_factor/x' is not /set_timeout_factor/<1-10>\r\n"),
            ("/set_timeout_factor/1/2", "refused: '/set_timeout_factor/1/2' is not /set_timeout_factor/<1-10>\r\n"),
            ("/set_timeout_factor/", "refused: '/set_timeout_factor/' is not /set_timeout_factor/<1-10>\r\n"),
        ]);
    }

    #[test]
    fn state_and_repairs() {
        check(&[
            ("/state/get_state", "State: NORMAL\n"),
            ("/state/writes_only", OK),
            ("/state/get_state", "State: WRITES_ONLY\n"),
            ("/state/sleep", "refused: '/state/sleep' is not /state/<standby|writes_only|resuming|normal>\r\n"),
            ("/state/get_state", "State: WRITES_ONLY\n"),
            ("/read_repairs/enable", "refused: this node has no read repair: see docs/c-dynomite.md\r\n"),
            ("/read_repairs/disabled", "Read Repairs: DISABLED\r\n"),
            ("/read_repairs", "refused: '/read_repairs' is not /read_repairs/<enable|disable>\r\n"),
        ]);
    }

    #[test]
    fn the_log_level_is_clamped() {
        let admin = Arc::new(admin());
        for (path, level) in [
            ("/setloglevel/300", 11),
            ("/loglevelup", 11),
            ("/logleveldown", 10),
            ("/setloglevel/0", 0),
            ("/logleveldown", 0),
        ] {
            assert_eq!(get(&admin, path).text(), OK, "{path}");
            assert_eq!(admin.log.level(), level, "{path}");
        }
        assert_eq!(
            get(&admin, "/setloglevel/loud").text(),
            "refused: '/setloglevel/loud' is not /setloglevel/<0-11>\r\n"
        );
    }

    /// Returns the orders for peers that the control thread received while `act` ran.
    fn commanded(admin: &Arc<Admin>, act: impl FnOnce()) -> Vec<(PeerVerb, Option<String>)> {
        let incoming = Arc::new(Mutex::new(Vec::new()));
        let log = incoming.clone();
        admin.control.changes.listen(move |change| {
            let Change::Peer { verb, name } = change else { panic!("{change:?}") };
            log.lock().unwrap().push((*verb, name.clone()));
        });
        act();
        std::mem::take(&mut incoming.lock().unwrap())
    }

    #[test]
    fn peers_are_commanded_by_name_or_all() {
        let admin = Arc::new(admin());
        let incoming = commanded(&admin, || {
            for path in ["/peer/down/127.0.0.2", "/peer/reset/all", "/peer/up/a/b"] {
                assert_eq!(get(&admin, path).text(), OK);
            }
            for path in ["/peer", "/peer/", "/peer/up", "/peer/up/", "/peer/sideways/a", "/peer/all"] {
                assert!(get(&admin, path).text().ends_with(" is not /peer/<up|down|reset>/<name|all>\r\n"), "{path}");
            }
        });
        let name = |name: &str| Some(name.to_owned());
        assert_eq!(
            incoming,
            [(PeerVerb::Down, name("127.0.0.2")), (PeerVerb::Reset, None), (PeerVerb::Up, name("a/b"))]
        );
    }

    #[test]
    fn a_peer_that_does_not_exist_is_not_commanded() {
        let peer_registry = PeerRegistry::new(&Arc::default(), Stats::alone());
        let admin = Arc::new(Admin { peer_registry: Some(peer_registry.clone()), ..admin() });
        let refused = |body: &str| {
            let answer = get(&admin, "/peer/reset/nobody");
            assert_eq!((answer.status.as_u16(), answer.text()), (404, body));
        };
        let incoming = commanded(&admin, || {
            refused("refused: 'nobody' is none of the 0 peers:\r\n");
            for (host, port) in [("127.0.0.2", 8101), ("127.0.0.2", 8201), ("b", 8101)] {
                peer_registry.status_of(&peer(host, port));
            }
            refused("refused: 'nobody' is none of the 3 peers: 127.0.0.2:8101 127.0.0.2:8201 b:8101\r\n");
            for path in ["/peer/down/127.0.0.2", "/peer/down/127.0.0.2:8201", "/peer/down/name-of-b"] {
                assert_eq!(get(&admin, path).text(), OK, "{path}");
            }
        });
        let down = |name: &str| (PeerVerb::Down, Some(name.to_owned()));
        assert_eq!(incoming, ["127.0.0.2:8101", "127.0.0.2:8201", "127.0.0.2:8201", "b:8101"].map(down));
    }

    #[test]
    fn the_root_is_the_info_document() {
        let admin = Arc::new(admin());
        let info: serde_json::Value = serde_json::from_str(get(&admin, "/").text()).expect("JSON");
        assert!(info["dyn_memory"].as_u64().expect("a number") > 0);
        assert!(info["timestamp"].as_u64().expect("a number") > 1_700_000_000);
    }

    #[test]
    fn the_cluster_is_described_with_its_blanks() {
        let admin = Arc::new(admin());
        let node =
            |name: &str, host: &str, token| NodeView { name: name.into(), host: host.into(), port: 29101, token };
        let mut view = ClusterView::default();
        view.add("dc1", "rackA", node("127.77.0.1", "ec2-1-2-3-4.example.com", 100));
        view.add("dc1", "rackA", node("127.77.0.2", "127.77.0.2", u32::MAX));
        admin.control.members.set_cluster(view);
        assert_eq!(
            get(&admin, "/cluster_describe").text(),
            "{\"dcs\": [{\"name\":\"dc1\",\"racks\": [{\"name\":\"rackA\",\"servers\": [{\"name\":\"127.77.0.1\",\
             \"host\":\"ec2-1-2-3-4.example.com\",\"port\":29101,\n\"token\":100\n,\"state\":\"NORMAL\"},{\"name\":\"127.77.0.2\",\
             \"host\":\"127.77.0.2\",\"port\":29101,\n\"token\":4294967295\n,\"state\":\"NORMAL\"}]}]}]}\n"
        );
    }
}
