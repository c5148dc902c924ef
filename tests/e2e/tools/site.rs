//! A cluster with TLS that runs by the files of `dynomite init`, and a checked load for it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use dynomite_tests::address::{CLIENT_PORT, DATASTORE_PORT, Host, STATS_PORT};
use dynomite_tests::node::dynomite;
use dynomite_tests::process::Process;
use dynomite_tests::{Client, Datastore, Kind, Value};

use super::run;

pub struct Site {
    directory: PathBuf,
    pub running: Vec<(Process, Datastore)>,
}

impl Site {
    pub fn new(directory: PathBuf) -> Site {
        Site { directory, running: Vec::new() }
    }

    /// Adds so many nodes to each of three racks.
    pub fn init(&self, nodes: usize) -> Vec<Host> {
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

    pub fn file(&self, host: Host) -> PathBuf {
        self.directory.join(host.0.to_string()).join("dynomite.yml")
    }

    fn password(&self) -> String {
        fs::read_to_string(self.directory.join("password")).unwrap().trim().to_owned()
    }

    /// Starts nodes together, each with an empty datastore. `None`: Redis is not installed.
    pub fn start(&mut self, hosts: &[Host]) -> Option<()> {
        for host in hosts {
            let options = ["--requirepass", &self.password(), "--repl-diskless-sync-delay", "0"];
            let datastore = Datastore::start_at(Kind::Redis, &options, *host, None)?;
            self.running.push((self.start_node(*host), datastore));
        }
        Some(())
    }

    pub fn start_node(&self, host: Host) -> Process {
        let file = self.file(host);
        Process::start(Command::new(dynomite()).arg("-c").arg(&file), &file.with_extension("log")).unwrap()
    }

    /// Returns the members in `admin status --json`.
    pub fn status(&self, host: Host) -> Vec<serde_json::Value> {
        serde_json::from_str(&run(&self.file(host), "admin status --json", 0)).unwrap()
    }

    pub fn client(&self, host: Host) -> Client {
        let mut client = Client::connect(host.port(CLIENT_PORT));
        assert_eq!(client.call(["AUTH", &self.password()]), Value::ok());
        client
    }
}

#[track_caller]
pub fn assert_has(client: &mut Client, count: usize) {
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

/// Runs `work` while a client writes one key after the other. `work` sees how many are acknowledged, and the final number is returned.
pub fn under_load(mut client: Client, work: impl FnOnce(&AtomicUsize)) -> usize {
    let (acknowledged, is_over) = (AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _stop = Stop(&is_over);
        scope.spawn(|| {
            for number in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                assert_eq!(client.ask(&format!("INCRBY key{number} {number}")), Value::Integer(number));
                acknowledged.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(2));
            }
        });
        work(&acknowledged);
    });
    acknowledged.into_inner()
}

/// Checks that the nodes of each of three racks own equal parts, and together have so many keys.
#[track_caller]
pub fn assert_balanced(status: &[serde_json::Value], keys: usize) {
    let is_even =
        |member: &serde_json::Value| (member["owns"].as_f64().unwrap() * status.len() as f64 - 3.0).abs() < 0.003;
    assert!(status.iter().all(is_even), "{status:?}");
    let sums =
        status.chunks(status.len() / 3).map(|rack| rack.iter().map(|member| member["keys"].as_u64().unwrap()).sum());
    assert_eq!(sums.collect::<Vec<u64>>(), [keys as u64; 3]);
}
