//! Power failures of all hosts, on a disk that drops the blocks which were not synced. The datastores have no persistence. These
//! tests need root.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use dynomite_tests::boot::daemon_in;
use dynomite_tests::need::{need, skip};
use dynomite_tests::resp::words;
use dynomite_tests::{Client, Cluster, Node, Random, Shape, random, until};
use tempfile::TempDir;

use super::log_rings::at_quorum;

/// A file system in an image file. The image has only the blocks that the file system has written, so its copy is the disk
/// after a power failure.
struct Disk {
    directory: TempDir,
    boots: usize,
}

impl Disk {
    fn new() -> Option<Disk> {
        need("mkfs.ext4")?;
        if fs::File::open("/dev/loop-control").is_err() {
            skip("needs root and loop devices");
            return None;
        }
        let disk = Disk { directory: tempfile::tempdir().unwrap(), boots: 0 };
        disk.run("mkdir state && truncate -s 400M image && mkfs.ext4 -q image");
        disk.boot();
        Some(disk)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn run(&self, line: &str) {
        let status = Command::new("sh").args(["-c", line]).current_dir(self.directory.path()).status();
        assert!(status.unwrap().success(), "{line}");
    }

    /// The file system writes nothing by itself, so the image stands still while it is copied.
    fn boot(&self) {
        fs::write(self.path("boot"), self.boots.to_string()).unwrap();
        self.run("mount -n -o loop,commit=600,noinit_itable image state");
    }

    fn cut_power(&mut self) {
        self.run("cp --sparse=always image next && umount -n -l state && mv next image");
        self.boots += 1;
        self.boot();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-nl").arg(self.path("state")).status();
    }
}

/// Increments a counter until the node dies. Returns the greatest number that the node has acknowledged.
fn count(mut client: Client) -> i64 {
    let mut greatest = 0;
    while let Ok(reply) = client.try_send(&words("INCR n")).and_then(|()| client.try_reply()) {
        greatest = reply.integer().unwrap_or(greatest);
    }
    greatest
}

/// Cuts the power so often while clients count at every node. Returns the number of acknowledged increments that are lost.
/// With `has_absent`, one host returns only after the check.
fn lost_in_cuts(durability: &str, cuts: usize, has_absent: impl Fn(usize) -> bool) -> Option<i64> {
    let mut disk = Disk::new()?;
    let shape = at_quorum(Shape::log(1, 3, 1)).line(&format!("durability: {durability}"));
    // Small files let many cuts meet the start of a file, or a checkpoint.
    let shape = shape.line("log_bytes_max: 1mb").line("log_disk_bytes_max: 1mb");
    let mut cluster = Cluster::start(shape.line(&format!("state_directory: {}", disk.path("state").display())))?;
    let (mut lost, mut random) = (0, Random::from_seed(random::seed()));
    let program = daemon_in(&disk.path("boot"));
    for member in &mut cluster.members {
        member.node.settings.program.clone_from(&program);
    }
    for cut in 0..cuts {
        cluster.until_led();
        let clients = [0, 1, 2].map(|at| cluster.client(at));
        let acknowledged = std::thread::scope(|scope| {
            let counters = clients.map(|client| scope.spawn(|| count(client)));
            std::thread::sleep(Duration::from_millis(200 + random.below(1300) as u64));
            cluster.members.iter().for_each(|member| member.node.process().pause());
            cluster.members.iter_mut().for_each(|member| member.node.kill());
            counters.into_iter().map(|counter| counter.join().unwrap()).max().unwrap()
        });
        cluster.members.iter_mut().for_each(|member| member.datastore.as_mut().unwrap().restart_empty());
        disk.cut_power();
        // Every third time the power fails again, while the datastores are reloaded.
        if cut % 3 == 2 {
            cluster.members.iter_mut().for_each(|member| member.node.launch());
            let has_begun = |node: &Node| ["reloading", "reloads"].iter().any(|name| node.try_stat(name) > Some(0));
            until("a reload has begun", || cluster.members.iter().any(|member| has_begun(&member.node)));
            cluster.members.iter_mut().for_each(|member| member.node.kill());
            cluster.members.iter_mut().for_each(|member| member.datastore.as_mut().unwrap().restart());
            disk.cut_power();
        }
        let absent = has_absent(cut).then_some(1 + cut / 2 % 2);
        (0..3).filter(|at| Some(*at) != absent).for_each(|at| cluster.members[at].node.launch());
        let (node, mut found) = (&cluster.members[0].node, None);
        until("a quorum read succeeds", || {
            found = node.serves().then(|| node.client().ask("GET n")).filter(|reply| !reply.is_error());
            found.is_some()
        });
        let found: i64 = found.unwrap().text().parse().unwrap_or(0);
        println!("cut {cut}: {acknowledged} acknowledged, {found} found");
        lost += (acknowledged - found).max(0);
        absent.into_iter().for_each(|at| cluster.members[at].node.launch());
        cluster.until_connected();
    }
    cluster.until_equal();
    Some(lost)
}

/// `DYNOMITE_CUTS` sets the number of cuts.
#[test]
fn no_acknowledged_write_is_lost_and_two_hosts_suffice_afterwards() {
    let cuts = std::env::var("DYNOMITE_CUTS").map_or(6, |cuts| cuts.parse().unwrap());
    assert_eq!(lost_in_cuts("sync", cuts, |cut| cut % 2 == 1).unwrap_or(0), 0);
}

#[test]
fn the_same_cuts_take_writes_from_relaxed_nodes() {
    assert_ne!(lost_in_cuts("relaxed", 4, |_| false), Some(0));
}
