//! Plays one scenario in a sandbox: starts the cluster, runs the schedule under load, undoes all faults, and waits for
//! the replicas to settle. It records what happens and judges nothing.

mod changes;
mod continuity;
mod losses;
mod overload;

use std::io;
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::RwLockWriteGuard;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use self::continuity::Baseline;
use crate::history::{Event, History, Micros, Operation, Outcome, Promise, Replica, Workload};
use crate::host::{Host, Programs};
use crate::network::Network;
use crate::process::{CONDITION_TIMEOUT, Process, wait_at_most, wait_for};
use crate::ring::{self, Ring};
use crate::sandbox;
use crate::scenario::{Scenario, Step, Target};
use crate::workload::{self, Client, Load};

/// The load goes on for this time after the faults were undone, so that it meets the recovery.
const RECOVERY_LOAD: Duration = Duration::from_secs(1);
const SNAPSHOT_PERIOD: Duration = Duration::from_millis(250);
/// The longest wait for replicas that keep changing.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(180);

struct Recorder<'a> {
    scenario: &'a Scenario,
    programs: &'a Programs,
    network: Network,
    hosts: Vec<Host>,
    ring: Ring,
    /// The host that was told to leave, and how often its node had started by then.
    leaving: Option<(usize, usize)>,
    /// One for each host, if the schedule checks that the cluster keeps its log.
    baselines: Vec<Baseline>,
    /// The log's version before an upgrade.
    previous_version: Option<u64>,
    origin: Instant,
    history: History,
    performed: Vec<(Micros, Step)>,
}

/// The contents of all datastores.
#[derive(Default, PartialEq)]
struct Snapshot {
    /// One replica for each rack.
    replicas: Vec<Replica>,
    /// The keys that two hosts of one rack have.
    strays: Vec<String>,
}

impl Snapshot {
    fn is_settled(&self) -> bool {
        self.strays.is_empty() && self.replicas.iter().all(|replica| *replica == self.replicas[0])
    }
}

/// Replicas that differ and have not changed for `quiet_time` are taken to differ for good.
pub fn record(
    scenario: &Scenario,
    programs: &Programs,
    seed: u64,
    quiet_time: Duration,
    directory: &Path,
) -> Result<History> {
    let mut recorder = Recorder::start(scenario, programs, directory)?;
    recorder.run_schedule(seed)?;
    recorder.record_errors();
    recorder.settle(quiet_time)?;
    recorder.record_reported_losses()?;
    Ok(recorder.history)
}

impl<'a> Recorder<'a> {
    fn start(scenario: &'a Scenario, programs: &'a Programs, directory: &Path) -> Result<Recorder<'a>> {
        let network = Network::new(scenario.datacenters().len())?;
        let mut hosts = Vec::new();
        for (index, namespace) in network.namespaces.iter().enumerate() {
            let directory = directory.join(format!("host{index}"));
            hosts.push(Host::new(index, scenario, programs, directory, namespace.clone())?);
        }
        // libfaketime leaves files there when a process is killed.
        sandbox::mount_disk(Path::new("/dev/shm"), 1 << 20)?;
        let ring = scenario.ring();
        ring.members.iter().try_for_each(|host| hosts[*host].datastore.start())?;
        await_start(&mut hosts, ring.members.clone(), has_datastore)?;
        ring.members.iter().try_for_each(|host| hosts[*host].node.start())?;
        await_start(&mut hosts, ring.members.clone(), |host| host.connect_node().is_ok())?;

        let history = History { promise: scenario.promise(), retention: scenario.retention(), ..History::default() };
        let (origin, performed, baselines) = (Instant::now(), Vec::new(), Vec::new());
        let mut recorder = Recorder {
            scenario,
            programs,
            network,
            hosts,
            ring,
            leaving: None,
            baselines,
            previous_version: None,
            origin,
            history,
            performed,
        };
        recorder.publish_host_states();
        if !scenario.is_cold_start {
            ensure!(wait_for(|| recorder.is_connected()), "the new cluster does not replicate");
        }
        if scenario.idle_keys > 0 {
            let written = workload::write_idle_keys(&mut recorder.hosts[0].connect_node()?, scenario.idle_keys);
            recorder.history.operations = written.context("the new cluster does not take the idle keys")?;
            let is_settled = || recorder.snapshot().is_ok_and(|snapshot| snapshot.is_settled());
            ensure!(wait_for(is_settled), "the new cluster does not replicate the idle keys");
        }
        if scenario.is_upgrade && !scenario.begins_plain() {
            recorder.learn_previous_version()?;
        }
        if scenario.schedule().contains(&Step::KeptLog) {
            recorder.baselines = recorder.hosts.iter().map(Baseline::of).collect::<Result<_>>()?;
        }
        recorder.origin = Instant::now();
        Ok(recorder)
    }

    /// Returns true if every node is ready, and a write through each has reached every rack.
    fn is_connected(&self) -> bool {
        self.ring.members.iter().all(|index| {
            let key = format!("probe:{index}");
            let has_key =
                |host: &usize| self.hosts[*host].connect_datastore().and_then(|mut it| it.has(&key)).unwrap_or(false);
            serves(&self.hosts[*index], &key) && self.ring.racks().iter().all(|rack| rack.iter().any(has_key))
        })
    }

    fn run_schedule(&mut self, seed: u64) -> Result<()> {
        let (scenario, load) = (self.scenario, &Load::new(self.scenario, self.origin));
        let mut random = fastrand::Rng::with_seed(seed);
        thread::scope(|scope| {
            let mut clients = Vec::new();
            for (index, host) in self.hosts.iter().enumerate() {
                for workload in scenario.workloads {
                    let neighbour = self.hosts[scenario.neighbour(index)].namespace.clone();
                    let client = Client::new(scenario, index, neighbour, *workload, random.fork());
                    let (namespace, is_down) = (host.namespace.clone(), host.is_down.clone());
                    clients.push(scope.spawn(move || {
                        namespace.enter();
                        client.run(load, &is_down)
                    }));
                }
            }
            let result = scenario.schedule().into_iter().try_for_each(|step| self.perform(step, load));
            let result = result.and_then(|()| self.undo_faults()).map(|()| thread::sleep(RECOVERY_LOAD));
            load.is_over.store(true, Ordering::Relaxed);
            for client in clients {
                self.history.operations.extend(client.join().expect("a panic ends the process"));
            }
            result
        })
    }

    fn perform(&mut self, step: Step, load: &Load) -> Result<()> {
        self.record_crashes();
        self.record(Event::Step(format!("{step:?}")));
        self.performed.push((self.origin.elapsed().as_micros() as Micros, step));
        if let Step::Kill(target) | Step::Pause(target) = step {
            self.hosts[target.host()].is_down.store(true, Ordering::Relaxed);
        }
        if let Step::Kill(Target::Node(host)) | Step::Stop(Target::Node(host)) | Step::HotRestart(host) = step {
            self.count_last_rebuilds(host);
        }
        let datacenters = self.scenario.datacenters();
        let is_remote = |from: usize, to: usize| datacenters[from] != datacenters[to];
        let touches = |host: usize| move |from: usize, to: usize| from == host || to == host;
        match step {
            Step::Wait(ms) => thread::sleep(Duration::from_millis(ms)),
            Step::Writes(count) => {
                let acknowledged = || load.acknowledged_writes.load(Ordering::Relaxed);
                let before = acknowledged();
                // Each write has its own time limit, so a slow machine only takes longer.
                if !(before..before + count).all(|reached| wait_for(|| acknowledged() > reached)) {
                    self.record(Event::Unavailable("no write is acknowledged".into()));
                }
            }
            Step::Ready => self.await_nodes("does not become ready", CONDITION_TIMEOUT, Host::is_ready),
            Step::ReadyWithin(ms) => {
                self.await_nodes("is not ready in time", Duration::from_millis(ms), Host::is_ready);
            }
            Step::HasLog(wanted) => {
                self.await_nodes("keeps its way of replication", CONDITION_TIMEOUT, |host| {
                    host.has_log() == Some(wanted)
                });
            }
            Step::KeptLog => self.check_kept_log()?,
            Step::KeptVersion => self.check_previous_version(),
            Step::NewVersion => self.await_newest_version(),
            Step::UnreadyWithin(host, ms) => {
                if !wait_at_most(Duration::from_millis(ms), || self.hosts[host].is_unready()) {
                    self.record(Event::Unavailable(format!("node {host} does not become unready in time")));
                }
            }
            Step::TakesWrite(host) => {
                if let Err(error) = self.hosts[host].connect_node().and_then(|mut it| it.set("probe", "1")) {
                    self.record(Event::Unavailable(format!("node {host} takes no write: {error}")));
                }
            }
            Step::LargeWrite(host, bytes) => {
                let (mut node, value) = (self.hosts[host].connect_node()?, self.performed.len() as u64);
                self.history.operations.push(workload::write_large_key(&mut node, host, (value, bytes), load));
            }
            Step::Overload(host, clients) => self.overload(host, clients)?,
            Step::Repeat(..) => unreachable!("a schedule is unrolled"),
            Step::Kill(target) => self.process(target).kill(),
            Step::Stop(target) => self.stop(target),
            Step::Start(target) => self.process(target).start()?,
            Step::Pause(target) => self.process(target).set_paused(true),
            Step::Resume(target) => self.process(target).set_paused(false),
            Step::HotRestart(host) => {
                if !self.hosts[host].hot_restart() {
                    self.record(Event::Unavailable(format!("no new process takes over from node {host}")));
                }
            }
            Step::Install(host) => self.hosts[host].install(self.programs, true)?,
            Step::Downgrade(host) => self.hosts[host].install(self.programs, false)?,
            Step::Replication(host, value) => self.hosts[host].set_option("replication", value)?,
            Step::ForgetScripts(host) => drop(self.hosts[host].ask_redis(&["SCRIPT", "FLUSH"])?),
            Step::Flush(host) => drop(self.hosts[host].connect_datastore().and_then(|mut it| it.flush())),
            Step::Join(host) | Step::Replace(host) => self.join(host)?,
            Step::Move(host, position) => self.move_to(host, position),
            Step::Leave(host) => self.leave(host),
            Step::Remove(host) => self.remove(host)?,
            Step::Changed => self.complete_change()?,
            Step::Destroy(host) => self.destroy(host, load)?,
            Step::Cut(a, b) => self.cut(|from, to| (from, to) == (a, b) || (from, to) == (b, a)),
            Step::CutOneWay(a, b) => self.cut(|from, to| (from, to) == (a, b)),
            Step::Isolate(host) => self.cut(touches(host)),
            Step::CutDatacenters => self.cut(is_remote),
            Step::Reconnect => self.network.change(|_, _| true, |link| link.is_cut = false),
            Step::Delay(host, ms) => self.delay(touches(host), ms),
            Step::DelayDatacenters(ms) => self.delay(is_remote, ms),
            Step::Bandwidth(host, megabits) => {
                self.network.change(|from, _| from == host, |link| link.bandwidth = NonZeroU64::new(megabits));
            }
            Step::Skew(host, seconds) => self.hosts[host].skew(seconds)?,
            Step::FillDisk(target) => self.process(target).fill_disk()?,
            Step::FreeDisk(target) => self.process(target).free_disk()?,
            Step::StallDisk(host) => self.hosts[host].stallable_disk.iter().for_each(|disk| disk.set_stalled(true)),
            Step::ResumeDisk(host) => self.hosts[host].stallable_disk.iter().for_each(|disk| disk.set_stalled(false)),
            Step::SaveSnapshot(host) => self.hosts[host].save_snapshot(self.scenario.has_aof)?,
            Step::RestoreSnapshot(host) => {
                let _pause = self.await_replication(load);
                self.hosts[host].restore_snapshot()?;
            }
        }
        self.publish_host_states();
        Ok(())
    }

    /// Call this before a host loses its disks, and keep the result until then. Without a quorum, an acknowledged write may
    /// be at that host alone. So the clients wait until none is.
    fn await_replication<'l>(&mut self, load: &'l Load) -> Option<RwLockWriteGuard<'l, ()>> {
        let pause = (self.history.promise != Promise::Linearizable).then(|| load.pause());
        if pause.is_some() && !wait_for(|| self.snapshot().is_ok_and(|snapshot| snapshot.is_settled())) {
            self.record(Event::Unavailable("the replicas do not become equal while the clients wait".into()));
        }
        pause
    }

    fn stop(&mut self, target: Target) {
        self.hosts[target.host()].is_down.store(true, Ordering::Relaxed);
        if let Err(error) = self.process(target).stop() {
            self.record(Event::Crashed(format!("{target:?} {error}")));
        }
    }

    fn cut(&self, is_chosen: impl Fn(usize, usize) -> bool) {
        self.network.change(is_chosen, |link| link.is_cut = true);
    }

    fn delay(&self, is_chosen: impl Fn(usize, usize) -> bool, ms: u64) {
        self.network.change(is_chosen, |link| link.delay = Duration::from_millis(ms));
    }

    fn undo_faults(&mut self) -> Result<()> {
        self.record_crashes();
        self.record(Event::Step("all faults are undone".into()));
        self.network.change(|_, _| true, |link| *link = Default::default());
        self.hosts.iter().flat_map(|host| &host.stallable_disk).for_each(|disk| disk.set_stalled(false));
        for target in self.targets() {
            let process = self.process(target);
            process.free_disk()?;
            process.set_paused(false);
            process.start()?;
        }
        self.publish_host_states();
        let mut skewed = self.hosts.iter().enumerate().filter(|(index, _)| self.scenario.has_skew(*index));
        skewed.try_for_each(|(_, host)| host.skew(0))
    }

    /// Waits until all nodes are ready and all replicas are equal, or until the replicas have stopped changing.
    fn settle(&mut self, quiet_time: Duration) -> Result<()> {
        let load_end = Instant::now();
        let (mut last, mut last_change) = (Snapshot::default(), load_end);
        while load_end.elapsed() < SETTLE_TIMEOUT {
            // A datastore does not answer while it loads its file, and a node may be about to rebuild one.
            let are_ready = self.ring.members.iter().all(|host| self.hosts[*host].is_ready());
            let taken_after = load_end.elapsed();
            match self.snapshot() {
                Ok(snapshot) if snapshot != last => {
                    self.history.converged_after = snapshot.is_settled().then_some(taken_after.as_micros() as Micros);
                    (last, last_change) = (snapshot, Instant::now());
                }
                Ok(_) if are_ready && self.history.converged_after.is_some() => break,
                _ if last_change.elapsed() > quiet_time => break,
                _ => {}
            }
            thread::sleep(SNAPSHOT_PERIOD);
        }
        self.history.replicas = last.replicas;
        last.strays.into_iter().for_each(|text| self.record(Event::Stray(text)));
        self.await_nodes("takes no write in the end", CONDITION_TIMEOUT, |host| serves(host, "probe:end"));
        self.await_nodes("does not run its installed program", CONDITION_TIMEOUT, Host::runs_installed_program);
        self.record_crashes();
        self.record_panics()?;
        ensure!(!self.history.replicas.is_empty(), "the datastores cannot be read: {:?}", self.snapshot().err());
        Ok(())
    }

    fn snapshot(&self) -> io::Result<Snapshot> {
        let workloads = [self.scenario.workloads, &[Workload::Idle]].concat();
        let read = |host: usize| Ok((host, self.hosts[host].connect_datastore()?.read_all(&workloads)?));
        let mut snapshot = Snapshot::default();
        for rack in self.ring.racks() {
            let (replica, strays) = ring::join(&rack.into_iter().map(read).collect::<io::Result<Vec<_>>>()?);
            snapshot.replicas.push(replica);
            snapshot.strays.extend(strays);
        }
        Ok(snapshot)
    }

    /// Waits for a condition at each member that runs, and records the nodes at which it does not come true.
    fn await_nodes(&mut self, failure: &str, timeout: Duration, condition: impl Fn(&Host) -> bool) {
        let mut pending: Vec<usize> = self.ring.members.iter().copied().collect();
        wait_at_most(timeout, || {
            self.record_crashes();
            pending.retain(|index| self.hosts[*index].node.is_up() && !condition(&self.hosts[*index]));
            pending.is_empty()
        });
        for index in pending {
            self.record(Event::Unavailable(format!("node {index} {failure}")));
        }
    }

    /// Records the errors that `Step::HasLog` or `Scenario::forbids_errors` forbids.
    fn record_errors(&mut self) {
        let is_forbidden = |one: &&Operation| {
            let mut has_log = None;
            for (_, step) in self.performed.iter().take_while(|(at, _)| *at <= one.end) {
                match *step {
                    Step::HasLog(wanted) => has_log = Some(wanted),
                    Step::Stop(_) => has_log = has_log.filter(|has_log| *has_log),
                    _ => {}
                }
            }
            let (Outcome::Failed(text) | Outcome::Unknown(text)) = &one.outcome else { return false };
            if self.scenario.forbids_errors && self.scenario.keeps(one.node) && !one.is_host_down {
                return true;
            }
            // In plain replication two replicas disagree during a write, and the third one is needed to decide.
            let lacks_third = text.contains("different ways; missing: ");
            let has_left = !self.scenario.keeps(one.node) && text.contains("the node is no member of the ring");
            has_log.is_some()
                && !has_left
                && !lacks_third
                && !one.is_host_down
                && ["ERR ", "ERROR", "EXECABORT"].iter().any(|word| text.contains(word))
        };
        let event =
            |one: &Operation| (one.end, Event::Unavailable(format!("node {} answers {:?}", one.node, one.outcome)));
        self.history.events.extend(self.history.operations.iter().filter(is_forbidden).map(event));
    }

    fn record_crashes(&mut self) {
        for target in self.targets() {
            if let Some(status) = self.process(target).take_exit() {
                self.record(Event::Crashed(format!("{target:?} ended by itself with {status}")));
            }
        }
    }

    /// A process may outlive the panic of one of its threads.
    fn record_panics(&mut self) -> io::Result<()> {
        for host in 0..self.hosts.len() {
            for line in self.hosts[host].node.output()?.lines().filter(|line| line.contains("panicked at")) {
                self.record(Event::Crashed(format!("node {host} says: {line}")));
            }
        }
        Ok(())
    }

    fn record(&mut self, event: Event) {
        self.history.events.push((self.origin.elapsed().as_micros() as Micros, event));
    }

    fn publish_host_states(&self) {
        for host in &self.hosts {
            host.is_down.store(!(host.node.is_up() && host.datastore.is_up()), Ordering::Relaxed);
        }
    }

    fn targets(&self) -> Vec<Target> {
        self.ring.members.iter().flat_map(|host| [Target::Datastore(*host), Target::Node(*host)]).collect()
    }

    fn process(&mut self, target: Target) -> &mut Process {
        match target {
            Target::Node(host) => &mut self.hosts[host].node,
            Target::Datastore(host) => &mut self.hosts[host].datastore,
        }
    }
}

/// Waits for a condition at each of the new hosts, but not after one of its processes has ended.
fn await_start(
    hosts: &mut [Host],
    new: impl IntoIterator<Item = usize>,
    has_started: impl Fn(&Host) -> bool,
) -> Result<()> {
    for index in new {
        let (host, mut exit) = (&mut hosts[index], None);
        let is_over = wait_for(|| {
            exit = host.node.take_exit().or_else(|| host.datastore.take_exit());
            exit.is_some() || has_started(host)
        });
        if let Some(status) = exit {
            bail!("a process of host {index} ended at its start with {status}");
        }
        is_over.then_some(()).with_context(|| format!("a process of host {index} does not answer"))?;
    }
    Ok(())
}

fn has_datastore(host: &Host) -> bool {
    host.connect_datastore().and_then(|mut datastore| datastore.has("probe")).is_ok()
}

/// Returns true if the node is ready and acknowledges a write of this key.
fn serves(host: &Host, key: &str) -> bool {
    host.is_ready() && host.connect_node().and_then(|mut node| node.set(key, "1")).is_ok()
}
