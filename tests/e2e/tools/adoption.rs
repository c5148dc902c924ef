//! A cluster from `init` in front of a Redis that has keys already, and `dynomite detach`.

use dynomite_tests::address::{CLIENT_PORT, DATASTORE_PORT, Host, STATS_PORT};
use dynomite_tests::site::Site;
use dynomite_tests::{Client, Datastore, Kind, Value, until};

use super::{fill, read_all, run, until_said};

/// Starts all nodes but the first one, and waits until that one's replicas have begun a cluster without it.
fn begin_without_first(site: &mut Site, hosts: &[Host]) -> Option<()> {
    site.start(&hosts[1..])?;
    for replica in hosts.iter().step_by(hosts.len() / 3).skip(1) {
        until_said(&site.file(*replica), "admin state", "NORMAL");
    }
    Some(())
}

/// Starts a node in front of a full Redis. Returns a direct client of that, and the replies of `read_all`.
fn start_full(site: &mut Site, host: Host) -> (Client, Vec<Value>) {
    let password = site.read("password");
    let datastore = Datastore::start_at(Kind::Redis, &["--requirepass", &password], host, None).unwrap();
    let mut direct = datastore.client().logged_in(Some(&password));
    for line in ["SELECT 2", "MSET a 1 b 2 c 3 d 4 e 5", "SELECT 0"] {
        assert_eq!(direct.ask(line), Value::ok());
    }
    fill(&mut direct);
    let wanted = read_all(&mut direct);
    site.running.push((site.start_node(host), datastore));
    (direct, wanted)
}

#[test]
fn a_late_redis_is_adopted_its_direct_client_is_noticed_and_it_is_detached() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site::new(root.path().join("cluster"));
    let hosts = site.init(1);
    let Some(()) = begin_without_first(&mut site, &hosts) else { return };
    let ((mut direct, wanted), file) = (start_full(&mut site, hosts[0]), site.file(hosts[0]));
    let mut client = site.client(hosts[1]);
    until("a quorum read succeeds", || {
        let reply = client.ask("GET key7");
        assert_ne!(reply, Value::Null);
        !reply.is_error()
    });
    assert!(run(&file, "admin check --wait", 0).contains("0 warnings"));
    assert_eq!(read_all(&mut client), wanted);

    for key in 0..50 {
        direct.ask(&format!("SET direct{key} 1"));
    }
    until_said(&file, "admin check", "different numbers of keys (dc/r0 361, dc/r1 311, dc/r2 311)");
    run(&file, "admin repair", 0);
    until_said(&file, "admin check", "has left 50 keys in which the replicas differ");
    run(&site.file(hosts[1]), "admin repair from=r0", 0);
    until_said(&file, "admin check", "0 problems, 0 warnings");
    for key in 0..50 {
        assert_eq!(client.ask(&format!("GETDEL direct{key}")).text(), "1");
    }

    until("the deletions have arrived", || direct.ask("DBSIZE") == wanted[0]);
    assert!(run(&file, "detach", 1).contains("still runs"));
    assert_ne!(read_all(&mut direct), wanted, "the library has the recorder");
    run(&file, "admin drain --wait", 0);
    direct.ask("SELECT 15");
    direct.ask("SET unrelated 1");
    run(&file, "detach", 0);
    assert_eq!(direct.ask("KEYS *").elements(), [Value::bulk("unrelated")]);
    direct.ask("SELECT 0");
    assert_eq!(read_all(&mut direct), wanted);
}

#[test]
fn a_redis_in_a_rack_of_two_gives_its_other_keys_to_their_owner() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site::new(root.path().join("cluster"));
    let hosts = site.init(2);
    let Some(()) = begin_without_first(&mut site, &hosts) else { return };
    let ((_, wanted), file) = (start_full(&mut site, hosts[0]), site.file(hosts[0]));
    until("only the unreachable keys are left to report", || {
        let said = until_said(&file, "admin check", "NOT healthy");
        said.lines().rev().skip(1).all(|line| line.contains("run `dynomite admin cleanup move`"))
            && said.contains("1 problem, 0 warnings. No client can read about ")
    });
    run(&file, "admin cleanup move", 0);
    until_said(&file, "admin jobs", "done");
    until_said(&file, "admin check", "0 problems, 0 warnings");
    for host in hosts.iter().step_by(2) {
        let mut client = site.client(*host);
        assert_eq!(read_all(&mut client), wanted);
        client.ask("SELECT 2");
        assert_eq!(client.ask("EXISTS a b c d e"), Value::Integer(5));
    }
    super::load::assert_balanced(&site.status(hosts[0]), 311);
}

#[test]
fn a_redis_that_comes_after_a_write_is_imported() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site::new(root.path().join("cluster"));
    let hosts = site.init(1);
    let Some(()) = begin_without_first(&mut site, &hosts) else { return };
    let mut early = site.client(hosts[1]);
    early.ask("DYNO_CONFIG:CONN_CONSISTENCY dc_one");
    assert_eq!(early.ask("SET key7 newer"), Value::ok());
    let ((_, wanted), file) = (start_full(&mut site, hosts[0]), site.file(hosts[0]));
    until("the check advises an import, and does not call all keys served", || {
        !until_said(&file, "admin check", "`dynomite import --missing`").contains("All keys are served")
    });
    let import = format!("import --missing redis://:{}@{}", site.read("password"), site.running[2].1.address());
    assert!(run(&file, &import, 0).contains("305 keys are imported"));
    run(&file, "admin rebuild", 0);
    run(&file, "admin check --wait", 0);
    let mut client = site.client(hosts[0]);
    assert_eq!(client.ask("SET key7 7 GET").text(), "newer");
    assert_eq!(read_all(&mut client), wanted);
}

#[test]
fn a_redis_that_is_late_for_one_of_its_two_shards_keeps_its_keys_for_an_import() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site::new(root.path().join("cluster"));
    let hosts = [(); 5].map(|()| Host::fresh());
    let mut line = format!(
        "--tls --password --set kernel.mode=off --set listen={{host}}:{CLIENT_PORT} \
         --set stats_listen={{host}}:{STATS_PORT} --set servers={{host}}:{DATASTORE_PORT}:1"
    );
    for (host, rack) in hosts.iter().zip([0, 1, 1, 2, 2]) {
        line += &format!(" dc/r{rack}={}", host.0);
    }
    site.init_with(&line, 0);
    let Some(()) = site.start(&[hosts[1], hosts[3]]) else { return };
    for host in [hosts[1], hosts[3]] {
        until_said(&site.file(host), "admin state", "NORMAL");
    }
    let ((mut direct, wanted), file) = (start_full(&mut site, hosts[0]), site.file(hosts[0]));
    site.start(&[hosts[2], hosts[4]]);
    until("only the import is left to advise", || {
        assert_eq!(direct.ask("DBSIZE"), wanted[0]);
        let said = String::from_utf8(super::command(&file, "admin check").output().unwrap().stdout).unwrap();
        said.contains("`dynomite import --missing`") && said.lines().count() == 2
    });
    let import = format!("import --missing redis://:{}@{}", site.read("password"), site.running[2].1.address());
    assert!(run(&file, &import, 0).contains("306 keys are imported"));
    run(&file, "admin rebuild", 0);
    run(&file, "admin check --wait", 0);
    assert_eq!(read_all(&mut site.client(hosts[1])), wanted);
}
