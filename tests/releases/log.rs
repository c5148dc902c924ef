//! Clusters with the log that have ended while a replica lacked writes: how a release writes their samples, and how
//! today's daemon must go on from them.
//!
//! A sample has a directory for each host, with its `state_directory` as `state`, and its datastore's keys and markers as
//! `dump.rdb`. A host of memcached has `items` instead.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dynomite_tests::cluster::{Member, places, settings};
use dynomite_tests::node::dynomite;
use dynomite_tests::resp::words;
use dynomite_tests::{Client, Cluster, Datastore, Kind, Node, NodeOptions, Shape, Value, until};
use tempfile::TempDir;

use super::facts::directory;
use super::keys::{self, words_of};
use super::{scripts, tree};

pub const STOPPED: &str = "log-stopped";
pub const KILLED: &str = "log-killed";
pub const MEMCACHED: &str = "log-memcached";
const DC_ONE: &str = "DYNO_CONFIG:CONN_CONSISTENCY dc_one";

/// Three racks, whose hosts have their files in `root`.
pub struct Site {
    pub cluster: Cluster,
    root: TempDir,
}

/// The sample of an orderly stop has two shards.
fn shape(sample: &str) -> Shape {
    let shape = match sample {
        STOPPED => Shape::redis(1, 3, 2).line("replication: auto"),
        MEMCACHED => Shape::memcached_log(1, 3, 1),
        _ => Shape::redis(1, 3, 1).line("replication: log"),
    };
    shape.line("read_consistency: dc_quorum").line("write_consistency: dc_quorum")
}

pub fn host_directory(root: &Path, host: usize) -> PathBuf {
    root.join(format!("host{host}"))
}

/// An upgrade finds a log where the release has left it. The file `original` shows that by its own inode and time of
/// creation, so a restored sample needs those of the restored file.
fn mark_logs_as_original(root: &Path) {
    for file in tree::files(root).iter().filter(|file| file.ends_with("original")) {
        let path = root.join(file);
        let metadata = fs::metadata(&path).expect("a file");
        let created = metadata.created().ok().and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
        fs::write(&path, format!("{} {}\n", metadata.ino(), created.unwrap_or_default().as_nanos())).expect("written");
    }
}

impl Site {
    /// `prepare` sees the datastores before the nodes start. `None`: the datastore is missing, which is reported.
    fn start(shape: Shape, root: TempDir, program: &Path, prepare: impl FnOnce(&mut [Client])) -> Option<Site> {
        mark_logs_as_original(root.path());
        let places = places(&shape);
        let start_datastore = |host: usize| {
            let directory = host_directory(root.path(), host);
            fs::create_dir_all(directory.join("state")).expect("a directory");
            if shape.kind == Kind::Memcached {
                return shape.start_datastore();
            }
            let datastore = Datastore::start_with(Kind::Redis, &["--dir", directory.to_str().expect("a text")])?;
            until("the datastore has loaded its file", || !datastore.client().ask("DBSIZE").is_error());
            Some(datastore)
        };
        let datastores: Vec<Datastore> = (0..places.len()).map(start_datastore).collect::<Option<_>>()?;
        prepare(&mut datastores.iter().map(Datastore::client).collect::<Vec<_>>());
        let start_node = |(host, datastore): (usize, Datastore)| {
            let state = host_directory(root.path(), host).join("state");
            let options = settings(&shape, &places[host], &places, Some(&datastore));
            let options = NodeOptions { program: program.to_owned(), ..options };
            let node = Node::start_unchecked(options.line(&format!("state_directory: {}", state.display())));
            Member { place: places[host].clone(), node, datastore: Some(datastore) }
        };
        let members = datastores.into_iter().enumerate().map(start_node).collect();
        let cluster = Cluster { shape, members };
        cluster.until_connected();
        cluster.until_led();
        Some(Site { cluster, root })
    }

    /// Starts the released daemon with a boot id of its own, so that the sample is of another boot on every machine.
    pub fn released(sample: &str) -> Site {
        let root = tempfile::tempdir().expect("a directory");
        let boot = root.path().join("boot");
        fs::write(&boot, "the boot of the sample\n").expect("written");
        let program = dynomite_tests::boot::daemon_in(&boot);
        Site::start(shape(sample), root, &program, |_| {}).expect("recording needs the datastore")
    }

    pub fn restored(release: &str, sample: &str, prepare: impl FnOnce(&mut [Client])) -> Option<Site> {
        println!("release {release}");
        let root = tempfile::tempdir().expect("a directory");
        tree::copy(&directory(release).join(sample), root.path());
        // A copy may give the files any times.
        for file in tree::files(root.path()).iter().filter(|file| file.to_string_lossy().contains("/hints-")) {
            File::open(root.path().join(file)).and_then(|hints| hints.set_modified(SystemTime::now())).expect("set");
        }
        Site::start(shape(sample), root, &dynomite(), prepare)
    }

    /// Saves the files of all hosts. No node may run.
    pub fn save(&self, release: &str, sample: &str) {
        for (host, mut datastore) in self.cluster.datastores().into_iter().enumerate() {
            if self.cluster.shape.kind == Kind::Redis {
                datastore.save();
            }
            tree::copy(
                &host_directory(self.root.path(), host),
                &host_directory(&directory(release).join(sample), host),
            );
        }
    }

    pub fn stop_rack(&mut self, rack: usize) {
        for member in self.cluster.members.iter_mut().filter(|member| member.place.rack == rack) {
            assert_eq!(member.node.stop(), Some(0));
        }
    }

    fn datastore(&self, host: usize) -> &Datastore {
        self.cluster.members[host].datastore.as_ref().expect("it has one")
    }

    /// Checks that all replicas have the writes of `keys` and these, and that the cluster goes on with its log.
    #[track_caller]
    fn assert_whole(&self, reads: &[(&str, &str)], further_keys: i64) {
        self.cluster.until_equal();
        let mut client = self.cluster.client(0);
        keys::assert_written(&mut client);
        reads.iter().for_each(|(line, wanted)| assert_eq!(words_of(&client.ask(line)), *wanted, "{line}"));
        assert_eq!(client.ask("DBSIZE"), Value::Integer(keys::COUNT + further_keys));
        for host in 0..self.cluster.members.len() {
            assert_eq!(self.cluster.client(host).ask("INCR afterwards"), Value::Integer(host as i64 + 1));
        }
        self.cluster.until_equal();
        self.assert_log_kept();
    }

    #[track_caller]
    pub fn assert_log_kept(&self) {
        for Member { node, .. } in &self.cluster.members {
            let log = node.log();
            assert_eq!(node.stat("rebuilds"), 0, "{log}");
            assert!(
                !log.contains("plain replication") && !log.contains("damaged") && !log.contains("is a copy"),
                "{log}"
            );
        }
    }
}

/// Lets the daemon under test write the samples.
pub fn record(release: &str) {
    record_stopped(release);
    record_killed(release);
}

/// The racks stop one after the other, so each has writes that those before it lack.
fn record_stopped(release: &str) {
    let mut site = Site::released(STOPPED);
    keys::write_first(&mut site.cluster.client(0));
    scripts::record(release, &site.cluster);
    site.cluster.until_equal();
    site.stop_rack(2);
    keys::write_later(&mut site.cluster.client(0));
    keys::write(&mut site.cluster.client(2), &[DC_ONE, "INCRBY simple 1"]);
    site.stop_rack(1);
    keys::write(&mut site.cluster.client(0), &[DC_ONE, "INCRBY simple 10"]);
    site.stop_rack(0);
    site.save(release, STOPPED);
}

pub fn check_stopped(release: &str) {
    let values = |datastores: &mut [Client]| {
        let of_rack = |rack: &mut [Client]| rack.iter_mut().filter_map(|it| number(it, "GET simple")).sum::<i64>();
        assert_eq!(datastores.chunks_mut(2).map(of_rack).collect::<Vec<_>>(), [11, 1, 0]);
    };
    let Some(site) = Site::restored(release, STOPPED, values) else { return };
    site.assert_whole(&[("GET simple", "11")], 1);
    scripts::check(release, &site.cluster);
    for Member { node, .. } in &site.cluster.members {
        assert_eq!(node.stat("keys_copied"), 0, "the writes must come from the entries: {}", node.log());
    }
}

/// One follower misses the later writes. The leader dies with a doubt, and with a decision that only it has logged.
fn record_killed(release: &str) {
    let mut site = Site::released(KILLED);
    keys::write_first(&mut site.cluster.client(0));
    // A replica compares a key with that of the origin only if it may have expired.
    keys::write(&mut site.cluster.client(0), &["SET doubted 10 PXAT 9999999999000", "RPUSH proposed first"]);
    site.cluster.until_equal();
    let leader = site.cluster.until_led();
    let [follower, absent] = [1, 2].map(|step| (leader + step) % 3);
    site.cluster.members[absent].node.kill();
    keys::write_later(&mut site.cluster.client(follower));
    let [mut at_leader, mut at_follower] = [leader, follower].map(|host| site.cluster.client(host));
    let mut datastore = site.datastore(leader).client();

    // The leader finds that it lacks the key when the only replica that it reaches cannot give it.
    assert_eq!(datastore.ask("DEL doubted"), Value::Integer(1));
    site.datastore(leader).pause();
    keys::write(&mut at_follower, &[DC_ONE, "INCR doubted"]);
    site.datastore(follower).pause();
    site.datastore(leader).resume();
    until("the leader has a doubt", || site.cluster.members[leader].node.stat("keys_in_doubt") == 1);

    site.cluster.members[follower].node.kill();
    at_leader.send(&words("RPUSH proposed uncommitted"));
    let state = host_directory(site.root.path(), leader).join("state");
    until("the leader has logged the decision", || {
        let has_it = |bytes: Vec<u8>| bytes.windows(11).any(|part| part == b"uncommitted");
        tree::files(&state).iter().any(|file| fs::read(state.join(file)).is_ok_and(has_it))
    });
    assert_eq!(site.cluster.members[leader].node.stat("keys_in_doubt"), 1);
    site.cluster.members[leader].node.kill();
    site.datastore(follower).resume();
    site.save(release, KILLED);
}

pub fn check_killed(release: &str) {
    let values = |datastores: &mut [Client]| {
        let of_host = |it: &mut Client| ["GET doubted", "LLEN proposed", "GET counter"].map(|line| number(it, line));
        let mut found: Vec<_> = datastores.iter_mut().map(of_host).collect();
        found.sort_unstable();
        assert_eq!(found, [[1, 2, 104], [10, 1, 100], [11, 1, 104]].map(|host| host.map(Some)));
    };
    let Some(site) = Site::restored(release, KILLED, values) else { return };
    site.assert_whole(&[("GET doubted", "11")], 2);
    // No client has got a reply to the decision, so it may count or not.
    let list = words_of(&site.cluster.client(0).ask("LRANGE proposed 0 -1"));
    assert!(["first", "first uncommitted"].contains(&list.as_str()), "{list}");
}

pub fn check_small_disk(release: &str) {
    let (root, shape) = (tempfile::tempdir().expect("a directory"), shape(KILLED));
    let (state, places) = (root.path().join("state"), places(&shape));
    tree::copy(&host_directory(&directory(release).join(KILLED), 0).join("state"), &state);
    let Some(datastore) = shape.start_datastore() else { return };
    assert!(!datastore.client().ask("SETRANGE long 20000000 x").is_error());
    let options = settings(&shape, &places[0], &places, Some(&datastore));
    let options = NodeOptions { program: dynomite_tests::boot::daemon_on_small_disk(&state), ..options };
    let mut node = Node::start_unchecked(options.line(&format!("state_directory: {}", state.display())));
    assert_eq!(node.ended(), Some(1));
    assert!(node.log().contains("MB free; nothing was changed: enlarge that disk"), "{}", node.log());
}

fn number(datastore: &mut Client, line: &str) -> Option<i64> {
    datastore.ask(line).text().parse().ok()
}
