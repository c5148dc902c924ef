//! The life of a cluster with TLS, by the files of `dynomite init`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use dynomite_tests::address::{CLIENT_PORT, DATASTORE_PORT, Host, STATS_PORT};
use dynomite_tests::node::dynomite;
use dynomite_tests::process::Process;
use dynomite_tests::{Client, Datastore, Kind, Value};

use super::run;

struct Site {
    directory: PathBuf,
    running: Vec<(Process, Datastore)>,
}

impl Site {
    /// Adds so many nodes to each of three racks.
    fn init(&self, nodes: usize) -> Vec<Host> {
        let hosts: Vec<Host> = (0..3 * nodes).map(|_| Host::fresh()).collect();
        let mut line = format!(
            "init {} --tls --password --set kernel.mode=off --set listen={{host}}:{CLIENT_PORT} \
             --set stats_listen={{host}}:{STATS_PORT} --set servers={{host}}:{DATASTORE_PORT}:1",
            self.directory.display()
        );
        hosts.iter().enumerate().for_each(|(at, host)| line.extend([format!(" dc/r{}={}", at / nodes, host.0)]));
        run(Path::new("unused"), &line, 0);
        hosts
    }

    fn file(&self, host: Host) -> PathBuf {
        self.directory.join(host.0.to_string()).join("dynomite.yml")
    }

    fn password(&self) -> String {
        fs::read_to_string(self.directory.join("password")).unwrap().trim().to_owned()
    }

    /// Starts nodes together, and waits until the cluster is healthy at the first one.
    fn start(&mut self, hosts: &[Host]) -> Option<String> {
        for host in hosts {
            let options = ["--requirepass", &self.password(), "--repl-diskless-sync-delay", "0"];
            let datastore = Datastore::start_at(Kind::Redis, &options, *host, None)?;
            let node = Process::start(
                Command::new(dynomite()).arg("-c").arg(self.file(*host)),
                &self.file(*host).with_extension("log"),
            );
            self.running.push((node.unwrap(), datastore));
        }
        Some(run(&self.file(hosts[0]), "admin check --wait", 0))
    }

    fn client(&self, host: Host) -> Client {
        let mut client = Client::connect(host.port(CLIENT_PORT));
        assert_eq!(client.call(["AUTH", &self.password()]), Value::ok());
        client
    }
}

#[track_caller]
fn assert_has(client: &mut Client, count: usize) {
    let values = client.call(["MGET".to_owned()].into_iter().chain((0..count).map(|number| format!("key{number}"))));
    let lost: Vec<usize> = (0..count).filter(|at| values.elements()[*at].text() != at.to_string()).collect();
    assert!(lost.is_empty(), "{} of {count} keys are lost: {lost:?}", lost.len());
}

/// Ends the load also when a check fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_cluster_is_created_grown_backed_up_destroyed_and_restored_under_load() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site { directory: root.path().join("first"), running: Vec::new() };
    let hosts = site.init(2);
    let Some(verdict) = site.start(&hosts) else { return };
    assert_eq!(verdict, "The cluster is healthy: 6 members, 0 problems, 0 warnings.\n");
    let (mut client, acknowledged, is_over) = (site.client(hosts[1]), AtomicUsize::new(0), AtomicBool::new(false));
    let backup = root.path().join("backup");
    let saved = std::thread::scope(|scope| {
        let _stop = Stop(&is_over);
        scope.spawn(|| {
            for number in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                assert_eq!(client.ask(&format!("INCRBY key{number} {number}")), Value::Integer(number));
                acknowledged.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(2));
            }
        });
        let mut new = site.init(1);
        new.reverse();
        site.start(&new);
        let saved = acknowledged.load(Ordering::Relaxed);
        run(&site.file(hosts[0]), &format!("backup {}", backup.display()), 0);
        saved
    });
    assert!(saved > 100, "the load has made only {saved} writes");
    assert_has(&mut site.client(hosts[4]), acknowledged.into_inner());
    let status: Vec<serde_json::Value> =
        serde_json::from_str(&run(&site.file(hosts[0]), "admin status --json", 0)).unwrap();
    assert!(
        status.len() == 9 && status.iter().all(|member| (member["owns"].as_f64().unwrap() * 3.0 - 1.0).abs() < 0.001)
    );

    site = Site { directory: root.path().join("second"), running: Vec::new() };
    let hosts = site.init(2);
    site.start(&hosts);
    run(&site.file(hosts[0]), &format!("restore {} --yes", backup.display()), 0);
    assert_has(&mut site.client(hosts[3]), saved);
}

#[test]
fn init_keeps_what_it_has_written_and_writes_nothing_after_an_error() {
    let root = tempfile::tempdir().unwrap();
    let init = |arguments: &str, code| {
        run(Path::new("unused"), &format!("init {}/c {arguments}", root.path().display()), code)
    };
    let (cluster, read) =
        (root.path().join("c"), |name: &str| fs::read_to_string(root.path().join("c").join(name)).unwrap());
    for (arguments, error) in [
        ("d/r=a --set colour=red", "\"colour\" is unknown"),
        ("d/r=a --set tokens=1", "chooses this"),
        ("--tls", "needs hosts"),
    ] {
        assert!(init(arguments, 1).contains(error) && !cluster.exists(), "{arguments}");
    }
    init("d/r1=a d/r2=b --password", 0);
    assert_eq!(fs::metadata(cluster.join("a/password")).unwrap().permissions().mode() & 0o777, 0o600);
    fs::write(cluster.join("a/dynomite.yml"), "edited").unwrap();
    assert!(init("d/r1=c --tls", 1).contains("cannot change the cluster"));
    assert!(init("d/r1=a d/r2=b", 0).contains("nothing was written"));
    assert!(init("d/r1=c", 0).contains("The racks have different tokens"));
    assert!(!init("d/r2=e", 0).contains("different tokens"));
    init("--remove b", 0);
    assert_eq!(read("a/seeds"), "a:8101:r1:d:0\nc:8101:r1:d:2147483648\ne:8101:r2:d:2147483648\n");
    assert_eq!((read("a/dynomite.yml"), read("e/password")), ("edited".to_owned(), read("a/password")));
}

/// A release must read what earlier ones have stored.
#[test]
fn a_cluster_file_of_format_1_gets_a_node() {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("cluster.json"), include_str!("samples/cluster-1.json")).unwrap();
    run(Path::new("unused"), &format!("init {} d/r2=c", root.path().display()), 0);
    let [file, seeds] = ["c/dynomite.yml", "c/seeds"].map(|name| fs::read_to_string(root.path().join(name)).unwrap());
    assert!(file.contains("cluster_name: sample\n") && file.contains("timeout: 900\n"), "{file}");
    assert_eq!(seeds, "a:8101:r1:d:0\nc:8101:r2:d:0\n");
}
