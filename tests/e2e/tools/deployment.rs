//! The files of `init` on real hosts: names, systemd, open ports, the admin token, and a ring that has changed.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use dynomite_tests::address::DATASTORE_PORT;
use dynomite_tests::node::dynomite;
use dynomite_tests::process::Process;
use dynomite_tests::site::Site;
use dynomite_tests::{Cluster, Datastore, Host, Kind, Lan, Node, NodeOptions, TIMEOUT, Value, until};

use super::{command, run};

#[test]
fn hosts_whose_own_names_lead_to_loopback_form_a_cluster() {
    let Some(lan) = Lan::new(3) else { return };
    let root = tempfile::tempdir().unwrap();
    let site = Site::new(root.path().join("c"));
    let options = format!("--set kernel.mode=off --set state_directory={}", root.path().display());
    let said = site.init_with(
        &format!("{options} --no-tls --no-password --set servers=store:{DATASTORE_PORT}:1 d/r0=n0 d/r1=n1 d/r2=n2"),
        0,
    );
    assert!(said.contains("Warning: any host that reaches dyn_listen") && !said.contains("stats_listen"), "{said}");
    let on_host = |at: usize, line: &str| {
        let mut command = lan.machines()[at].1.command(Path::new("unshare"));
        command.args(["--mount", "sh", "-c", r#"mount -n --bind "$0" /etc && exec "$@""#]);
        command.arg(root.path().join(format!("etc{at}"))).arg(dynomite()).args(line.split(' '));
        command
    };
    let mut running = Vec::new();
    for (at, (host, netns)) in lan.machines().iter().enumerate() {
        let etc = root.path().join(format!("etc{at}"));
        fs::create_dir(&etc).unwrap();
        fs::rename(root.path().join(format!("c/n{at}")), etc.join("dynomite")).unwrap();
        let mut names = format!("127.0.1.1 n{at}\n{} store\n", host.0);
        for other in (0..3).filter(|other| *other != at) {
            names += &format!("{} n{other}\n", lan.machines()[other].0.0);
        }
        fs::write(etc.join("hosts"), names).unwrap();
        fs::write(etc.join("nsswitch.conf"), "hosts: files\n").unwrap();
        let Some(datastore) = Datastore::start_at(Kind::Redis, &[], *host, Some(netns.clone())) else { return };
        let node = Process::start(&on_host(at, "-c /etc/dynomite/dynomite.yml"), &etc.join("log")).unwrap();
        running.push((node, datastore));
    }
    let printed = said.split("`dynomite ").last().unwrap().split('`').next().unwrap();
    let mut check = Process::start(&on_host(2, printed), &root.path().join("check")).unwrap();
    assert!(check.wait(TIMEOUT).is_some_and(|status| status.success()), "{}{}", check.log(), running[2].0.log());
    for text in ["at 3 nodes, any host that reaches dyn_listen", "3 members, 0 problems, 1 warning"] {
        assert!(check.log().contains(text), "{}", check.log());
    }
    for (line, code) in
        [("admin reload --all", 0), ("admin hot-keys", 0), ("admin -a n1 reload", 1), ("admin -a n1 hot-keys", 1)]
    {
        let output = on_host(0, line).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    }
}

#[test]
fn options_and_warnings_follow_the_arguments() {
    let root = tempfile::tempdir().unwrap();
    let site = Site::new(root.path().to_owned());
    let has = |host: &str, line: &str| site.read(&format!("{host}/dynomite.yml")).lines().any(|one| one.trim() == line);
    let said = site.init_with("--tls --set kernel.interface=[lo] d/r1=a d/r2=b d/r3=192.0.2.3", 0);
    assert!(!said.contains("Warning"), "{said}");
    for line in ["interface: [lo]", "sentinel_listen: 0.0.0.0:26379", "advertise: a"] {
        assert!(has("a", line), "{line}");
    }
    assert!(has("192.0.2.3", "listen: 192.0.2.3:8102"));
    assert!(site.init_with("--force --bind ipv6 d/r1=c", 0).contains("d/r1 gets a second node"));
    assert!(!site.init_with("--force --bind name d/r1=e", 0).contains("second node"));
    assert!(!site.init_with("--force d/r2=b2", 0).contains("second node"), "the cluster has shards already");
    assert!(has("c", "dyn_listen: '[::]:8101'") && has("e", "dyn_listen: e:8101"));
    assert_eq!(site.read("e/admin_token"), site.read("a/admin_token"));
    site.init_with("--set kernel.interface=[lo,eth0] --set admin_token=own", 0);
    assert!(has("a", "interface: [lo,eth0]") && !has("a", "admin_token_file: /etc/dynomite/admin_token"));

    // The cluster of an earlier release has no token.
    fs::write(root.path().join("cluster.json"), include_str!("samples/cluster-1.json")).unwrap();
    site.init_with("--force d/r2=f", 0);
    assert!(!site.read("f/dynomite.yml").contains("admin_token"));
}

#[test]
fn a_node_that_waits_for_its_turn_asks_systemd_for_more_time() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(TIMEOUT)).unwrap();
    let options = NodeOptions::embedded(Kind::Redis).line(&format!("join_after: {}", Host::fresh().0));
    let _node = Node::start_unchecked(options.variable("NOTIFY_SOCKET", path.to_str().unwrap()));
    let mut message = [0; 1000];
    let length = manager.recv(&mut message).unwrap();
    let message = String::from_utf8_lossy(&message[..length]);
    assert!(
        message.starts_with("EXTEND_TIMEOUT_USEC=600000000\nSTATUS=join_after: this node still waits"),
        "{message}"
    );
}

#[test]
fn only_operators_see_the_names_of_keys() {
    let Some(cluster) = Cluster::from_init() else { return };
    let (node, mut client) = (&cluster.members[0].node, cluster.client(0));
    let file = node.write_configuration();
    assert_eq!(client.call(["SET", "hush:large", &"x".repeat(2 << 20)]), Value::ok());
    let script = "for i = 1, 20 do redis.call('SET', 'hush:' .. i, 1) end";
    assert!(client.call(["EVAL", script, "1", "hush:k"]).is_error());
    until("operators see the names", || {
        let findings = command(&file, "admin check").output().unwrap().stdout;
        String::from_utf8_lossy(&findings).contains("'hush:'") && node.get("/v1/slow-log").contains("hush:large")
    });
    let help = node.get("/help");
    let reads = help.lines().filter(|line| line.starts_with("/v1")).filter_map(|line| line.split(['[', '?']).next());
    for path in reads.chain(["/", "/info", "/metrics"]) {
        for member in &cluster.members {
            let (status, body) = member.node.http("GET", path, "");
            assert_eq!(status == 401, ["/v1/hot-keys", "/v1/slow-log"].contains(&path), "{path}");
            assert!(!body.contains("hush:"), "{path}: {body}");
        }
    }
    assert!(run(&file, "admin config admin_token other", 1).contains("protects the stats port"));
    fs::write(&file, fs::read_to_string(&file).unwrap() + "  protect_key_names: false\n").unwrap();
    run(&file, "admin reload", 0);
    assert_eq!(node.http("GET", "/v1/slow-log", "").0, 401);
}

#[test]
fn new_hosts_get_the_ring_of_the_running_cluster() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site::new(root.path().join("c"));
    let hosts = site.init(1);
    let Some(()) = site.start_healthy(&hosts) else { return };
    let (file, gone) = (site.file(hosts[0]), hosts[2].0);
    until("the node may move", || command(&file, "admin move 1234567").output().unwrap().status.success());
    let has_moved = |host: &Host| site.status(*host)[0]["tokens"] == serde_json::json!([1_234_567]);
    until("the node has moved", || hosts.iter().all(has_moved));
    run(&file, "admin check --wait", 0);
    let seeds_of_new_host = |site: &Site, rack: &str| {
        let new = Host::fresh().0;
        site.init_with(&format!("dc/{rack}={new}"), 0);
        site.read(&format!("{new}/seeds"))
    };
    // The running nodes must not read the seeds of hosts that never start.
    let copy = Site::new(root.path().join("copy"));
    for name in ["cluster.json", "password", "admin_token", "ca.crt", "ca.key", &format!("{}/dynomite.yml", hosts[0].0)]
    {
        let path = root.path().join("copy").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, site.read(name) + "\n").unwrap();
    }
    assert!(seeds_of_new_host(&copy, "r3").contains(":r0:dc:1234567\n"));
    run(&file, "admin decommission dc/r2", 0);
    let seeds = seeds_of_new_host(&copy, "r4");
    assert!(!seeds.contains(":r2:") && seeds.contains(":r3:"), "{seeds}");
    fs::remove_dir_all(copy.file(hosts[2]).parent().unwrap()).unwrap();
    copy.init_with(&format!("dc/r2={gone}"), 0);
    assert!(seeds_of_new_host(&copy, "r5").contains(":r2:"), "a host that was added again must stay");
}
