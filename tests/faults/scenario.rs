//! The parts of a scenario: a cluster, its load, and a schedule of faults. The rows are in `scenarios`.

use crate::history::{Promise, Retention, Workload};
use crate::ring::{Place, Position, Ring};

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Scenario {
    pub name: &'static str,
    pub store: Store,
    /// The number of racks in each datacenter. Racks and hosts are numbered across datacenters from 0.
    pub racks: &'static [usize],
    /// The position of each host of each rack. Without this list a rack has one host, at position 0.
    pub positions: &'static [&'static [Position]],
    /// The rack and the position of each host that does not run until its `Join`. These hosts have the last numbers.
    pub spares: &'static [(usize, Position)],
    /// The consistency level of reads and writes.
    pub level: Level,
    /// Each datastore has an append-only file. Without one it restarts empty.
    pub has_aof: bool,
    /// Options of every node, in the form of `--option`.
    pub options: &'static [&'static str],
    pub workloads: &'static [Workload],
    pub keys: Keys,
    /// The number of keys that are written once before the load. Only a copy brings them to a new owner.
    pub idle_keys: u64,
    /// Each client sends one request in this time, or fewer while it waits for a reply.
    pub period_ms: u64,
    /// The load begins as soon as the nodes listen, and not when they are ready.
    pub is_cold_start: bool,
    /// Each simple write is sent within a script, as job queues do.
    pub in_scripts: bool,
    /// No request may fail or time out at a host that is a member throughout, while its two processes run.
    pub forbids_errors: bool,
    /// Only the log promises to pass, so plain replication runs the scenario only by its name.
    pub needs_log: bool,
    /// The nodes begin as the last release, and not as the daemon under test.
    pub is_upgrade: bool,
    /// The steps run under load. After the last one every fault is undone.
    pub steps: &'static [Step],
}

/// The kind of the datastores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Store {
    Redis,
    Memcached,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    One,
    Quorum,
    SafeQuorum,
    EachSafeQuorum,
}

/// The keys that a client writes. `Deletes` always has one writer for a key, and `Locks` always competes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// All clients write and read the same few keys.
    Shared,
    /// Each client writes its own few keys, and reads those of all clients.
    OneWriter,
    /// All clients wait for each other, and then write the same new key. They do not read.
    Racing,
}

/// One of the two processes of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Node(usize),
    Datastore(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Lets the load run for so many milliseconds.
    Wait(u64),
    /// Lets the load run until so many more writes were acknowledged, however slow the machine is.
    Writes(usize),
    /// Waits until every node answers `/readyz` with 200.
    Ready,
    /// The same, with a limit in milliseconds that the scenario is about.
    ReadyWithin(u64),
    /// Waits until every node has the log, or until none has. From this step on, a node of this release that runs must answer
    /// no request with an error. That ends when a node of a plain cluster stops.
    HasLog(bool),
    /// No node has left the log or rebuilt its datastore since the load began.
    KeptLog,
    /// Every upgraded node that runs still uses the log's version of the previous release.
    KeptVersion,
    /// Waits until every node uses the newest version that it reads.
    NewVersion,
    /// This node answers `/readyz` with 503 within so many milliseconds.
    UnreadyWithin(usize, u64),
    /// This node acknowledges a write, even if it is not ready.
    TakesWrite(usize),
    /// Sends one SET of so many bytes through this node, and waits for its reply.
    LargeWrite(usize, usize),
    /// Lets so many further clients write large values through this node as fast as it reads them, and waits for their
    /// replies. Overload is no fault, so none of these writes may fail, and no leader may change.
    Overload(usize, usize),
    /// Runs these steps so many times.
    Repeat(usize, &'static [Step]),

    /// SIGKILL.
    Kill(Target),
    /// SIGTERM, after which the process must end cleanly.
    Stop(Target),
    Start(Target),
    /// SIGSTOP.
    Pause(Target),
    Resume(Target),
    /// SIGUSR2, after which a new process must take over.
    HotRestart(usize),
    /// Replaces the node's program by the daemon under test.
    Install(usize),
    /// Replaces the node's program by the release with which it has begun.
    Downgrade(usize),
    /// Sets `replication` in the node's file.
    Replication(usize, &'static str),
    /// SCRIPT FLUSH at this host's datastore.
    ForgetScripts(usize),
    /// FLUSHDB or `flush_all` at this host's datastore, if that runs.
    Flush(usize),

    /// Starts a spare host. This step and the next four only begin a change of the members.
    Join(usize),
    Move(usize, Position),
    Leave(usize),
    /// Tells another node to remove a destroyed host.
    Remove(usize),
    /// Starts a destroyed host again, with its present token.
    Replace(usize),
    /// Waits until all members have the new ring and the log, are ready, and hold no shard that they do not own. The
    /// step stops a host that has left. No fault may be in force.
    Changed,
    /// Kills both processes of a host and empties its disks. `Remove` or `Replace` must follow.
    Destroy(usize),

    /// Drops the packets between two hosts. Among three hosts, the third one is then a bridge.
    Cut(usize, usize),
    /// Drops the packets from the first host to the second one.
    CutOneWay(usize, usize),
    Isolate(usize),
    CutDatacenters,
    /// Ends all cuts.
    Reconnect,
    /// Delays the packets from and to a host by so many milliseconds.
    Delay(usize, u64),
    DelayDatacenters(u64),
    /// Lets a host send so many megabits a second, to all others together. 0 ends the limit.
    Bandwidth(usize, u64),

    /// Sets the wall clock of a host so many seconds ahead.
    Skew(usize, i64),
    FillDisk(Target),
    FreeDisk(Target),
    /// Every call to the file system of this node's `state_directory` hangs.
    StallDisk(usize),
    ResumeDisk(usize),
    /// Copies the state directory and the datastore's files of a host whose node is stopped.
    SaveSnapshot(usize),
    /// Kills both processes of a host, and puts that copy on its disks. No fault may be in force.
    RestoreSnapshot(usize),
}

impl Level {
    pub fn name(self) -> &'static str {
        match self {
            Level::One => "dc_one",
            Level::Quorum => "dc_quorum",
            Level::SafeQuorum => "dc_safe_quorum",
            Level::EachSafeQuorum => "dc_each_safe_quorum",
        }
    }
}

impl Target {
    pub fn host(self) -> usize {
        let (Target::Node(host) | Target::Datastore(host)) = self;
        host
    }
}

impl Scenario {
    /// Returns the datacenter of each host.
    pub fn datacenters(&self) -> Vec<usize> {
        self.ring().places.iter().map(|place| place.datacenter).collect()
    }

    /// Returns the ring at the start.
    pub fn ring(&self) -> Ring {
        let of_racks = self.racks.iter().enumerate().flat_map(|(datacenter, racks)| vec![datacenter; *racks]);
        let datacenters: Vec<_> = of_racks.collect();
        let positions = |rack: usize| if self.positions.is_empty() { &[0] } else { self.positions[rack] };
        let members = (0..datacenters.len()).flat_map(|rack| positions(rack).iter().map(move |at| (rack, *at)));
        let place = |(rack, position)| Place { datacenter: datacenters[rack], rack, position };
        let places: Vec<_> = members.chain(self.spares.iter().copied()).map(place).collect();
        Ring { members: (0..places.len() - self.spares.len()).collect(), places }
    }

    /// Returns the promise that follows from the cluster. A row cannot choose a weaker one.
    pub fn promise(&self) -> Promise {
        match (self.level, self.racks.len()) {
            (Level::One, _) => Promise::Convergent,
            (_, 1) => Promise::Linearizable,
            (Level::EachSafeQuorum, _) => Promise::Fresh,
            _ => Promise::Convergent,
        }
    }

    /// Returns the retention that follows from the schedule. The other racks make up for the loss of one memcached.
    pub fn retention(&self) -> Retention {
        let mut emptied = self.schedule().into_iter().filter_map(|step| match step {
            Step::Kill(Target::Datastore(host)) | Step::Stop(Target::Datastore(host)) => Some(host),
            Step::Flush(host) | Step::Destroy(host) | Step::RestoreSnapshot(host) => Some(host),
            _ => None,
        });
        let loses_several = emptied.next().is_some_and(|first| emptied.any(|host| host != first));
        match self.store {
            Store::Redis => Retention::Writes,
            Store::Memcached if loses_several => Retention::Nothing,
            Store::Memcached => Retention::Items,
        }
    }

    /// Returns the next host that is a member throughout, or this one if there is no other.
    pub fn neighbour(&self, host: usize) -> usize {
        (host + 1..self.datacenters().len()).chain(0..host).find(|other| self.keeps(*other)).unwrap_or(host)
    }

    /// Returns the steps with every `Repeat` written out.
    pub fn schedule(&self) -> Vec<Step> {
        unroll(self.steps)
    }

    pub fn begins_plain(&self) -> bool {
        self.options.contains(&"replication=plain")
    }

    /// Returns a step that would have no effect, because the cluster lacks its host or link.
    pub fn void_step(&self) -> Option<Step> {
        let hosts = self.datacenters().len();
        self.schedule().into_iter().find(|step| match *step {
            Step::Cut(from, to) | Step::CutOneWay(from, to) => from == to || from.max(to) >= hosts,
            Step::CutDatacenters | Step::DelayDatacenters(_) => self.racks.len() < 2,
            Step::Isolate(host) | Step::Delay(host, _) | Step::Skew(host, _) => host >= hosts,
            Step::Install(host) | Step::Downgrade(host) => host >= hosts || !self.is_upgrade,
            Step::HotRestart(host) | Step::ForgetScripts(host) | Step::Replication(host, _) => host >= hosts,
            Step::Bandwidth(host, _) | Step::StallDisk(host) | Step::ResumeDisk(host) => host >= hosts,
            Step::SaveSnapshot(host) | Step::RestoreSnapshot(host) | Step::Flush(host) => host >= hosts,
            Step::UnreadyWithin(host, _) | Step::TakesWrite(host) | Step::LargeWrite(host, _) => host >= hosts,
            Step::Overload(host, _) => host >= hosts,
            Step::KeptLog | Step::KeptVersion | Step::NewVersion => false,
            Step::Join(host) => !(hosts - self.spares.len()..hosts).contains(&host),
            Step::Move(host, _) | Step::Leave(host) | Step::Destroy(host) => host >= hosts,
            Step::Remove(host) | Step::Replace(host) => host >= hosts,
            Step::Kill(target) | Step::Stop(target) | Step::Start(target) => target.host() >= hosts,
            Step::Pause(target) | Step::Resume(target) => target.host() >= hosts,
            Step::FillDisk(target) | Step::FreeDisk(target) => target.host() >= hosts,
            Step::Wait(_) | Step::Writes(_) | Step::Ready | Step::ReadyWithin(_) => false,
            Step::Repeat(..) | Step::Reconnect | Step::HasLog(_) | Step::Changed => false,
        })
    }

    pub fn changes_members(&self) -> bool {
        use Step::{Join, Leave, Move, Remove, Replace};
        self.schedule().iter().any(|step| matches!(step, Join(_) | Move(..) | Leave(_) | Remove(_) | Replace(_)))
    }

    /// Returns true if the host is a member from the start to the end.
    pub fn keeps(&self, host: usize) -> bool {
        let changes = [Step::Join(host), Step::Leave(host), Step::Destroy(host)];
        !self.schedule().iter().any(|step| changes.contains(step))
    }

    pub fn has_skew(&self, host: usize) -> bool {
        self.schedule().iter().any(|step| matches!(step, Step::Skew(skewed, _) if *skewed == host))
    }
}

fn unroll(steps: &[Step]) -> Vec<Step> {
    let unrolled = steps.iter().map(|step| match step {
        Step::Repeat(times, steps) => unroll(steps).repeat(*times),
        step => vec![*step],
    });
    unrolled.flatten().collect()
}
