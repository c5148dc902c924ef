//! Starts and stops the processes of a run that changes the mode, in the order of `daemon::start` and `daemon::stop`.

use std::sync::Arc;
use std::time::Duration;

use dynomite_base::lock;
use dynomite_log::Version;
use dynomite_mode::{Configured, Follower, LogView, Note, Start};
use dynomite_protocol::Database;
use dynomite_replication::healing::absence::others_serve;
use dynomite_replication::{Environment as _, MemberJobs};
use dynomite_state::identity::address_of;
use dynomite_state::{ClusterId, MissingData, NodeProfile};

use super::TICK;
use crate::node::Node;
use crate::site::{LogAccess, Site, Writers};
use crate::world::World;
use crate::writer::{Command, Reply};

/// Each step of a stop may take so long.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// The release and the configuration with which a node starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setup {
    Auto,
    Plain,
    /// The program cannot have a log, as before the cluster's first upgrade.
    WithoutLog,
}

impl World {
    /// Gives a new process its writer's thread and its first phase.
    pub(in crate::world) fn prepare_mode(&mut self, number: usize, node: &mut Node) -> Option<LogAccess> {
        let (host, control, topology) = (&mut self.modes.as_mut()?.hosts[number], &node.control, node.ring.topology());
        let profile = NodeProfile {
            address: address_of(topology.own()),
            started: self.now.0,
            log_version_max: Version::NEWEST.number(),
            has_seed_provider: host.trouble.is_some(),
            ..NodeProfile::default()
        };
        let new = || ClusterId::new((self.now.0 / 1_000_000_000) as u32, number as u32);
        let cluster_id = lock(&host.disk).cluster_id.clone().unwrap_or_else(new);
        control.members.verifier.configure(profile, cluster_id);
        control.datastore.set_databases(Database::COUNT_MAX);
        if others_serve(&topology, |_| true) {
            control.replication.lack(MissingData::Writes);
        }
        let disk = lock(&host.disk);
        control.members.verifier.set_has_one_database(disk.notes.contains(&Note::OnlyFirstDatabase));
        let start = Start {
            configured: match host.setup {
                Setup::Auto => Configured::Auto,
                Setup::Plain => Configured::Plain,
                Setup::WithoutLog => Configured::Never,
            },
            has_seed_provider: host.trouble.is_some(),
            gossips: false,
            has_saved_members: false,
            has_log_files: disk.has_files(),
            had_clusters_log: disk.notes.contains(&Note::ClustersLog),
        };
        host.start = Some(start);
        start.begin(&control.replication.mode, &control.members.verifier, &topology, self.now);
        Some(LogAccess { inbox: node.add_writer(host.disk.clone()), disk: host.disk.clone() })
    }

    /// Call it before a process ends.
    pub(in crate::world) fn save_identity(&mut self, number: usize) {
        if let (Some(modes), Some(node)) = (&self.modes, &self.members[number].node) {
            lock(&modes.hosts[number].disk).cluster_id = Some(node.control.members.verifier.cluster_id());
        }
    }

    /// Starts the thread that follows the mode.
    pub(in crate::world) fn start_mode(&mut self, number: usize) {
        let (Some(modes), Some(healer)) = (&mut self.modes, &self.members[number].healer) else { return };
        let (host, site) = (&mut modes.hosts[number], healer.site.clone());
        (host.view, host.is_stopping, modes.disturbed_at) = (LogView::default(), false, self.now);
        let (setup, jobs) = (host.setup, MemberJobs::new(site.clone()));
        if let Some(start) = host.start.filter(|_| setup == Setup::Auto || site.shared().mode.is_changing()) {
            let follower = Follower::new(site.clone(), jobs, host.view.clone(), start, false);
            let mut writers = Writers { site, ended: Reply::default() };
            healer.site.exchange.spawn(Box::new(move || _ = follower.run(&mut writers)));
        } else {
            // The daemon drops the links of other writers at once.
            self.members[number].node.iter_mut().for_each(|node| node.writer = None);
        }
        self.note(format!("node {number} starts as {setup:?}"));
    }

    pub(super) fn start_unless_running(&mut self, number: usize) {
        if self.members[number].node.is_none() {
            self.start(number);
        }
    }

    pub(super) fn save_hints(&mut self, number: usize) {
        let member = &mut self.members[number];
        let unsaved = member.node.iter().flat_map(|node| node.control.replication.hints.unsaved(Duration::ZERO));
        member.hints.extend(unsaved);
    }

    pub(super) fn restart(&mut self, number: usize, setup: Setup) -> Result<(), String> {
        self.stop(number)?;
        self.modes().hosts[number].setup = setup;
        self.run_for_up_to(1500)?;
        self.start_unless_running(number);
        Ok(())
    }

    /// Stops a node as SIGTERM does.
    pub(super) fn stop(&mut self, number: usize) -> Result<(), String> {
        while self.members[number].is_paused {
            self.run_until(self.now + TICK)?;
        }
        let Some(site) = self.members[number].healer.as_ref().map(|healer| healer.site.clone()) else { return Ok(()) };
        self.note(format!("node {number} stops"));
        self.modes().hosts[number].is_stopping = true;
        site.control.node.announce_stop();
        self.await_step(number, &site, |world| world.modes().clients.iter().all(|client| !client.waits_at(number)))?;
        site.control.node.drain();
        self.await_step(number, &site, |world| world.members[number].node.iter().all(Node::is_idle))?;
        let writer = |world: &World| Some(world.members[number].node.as_ref()?.writer.as_ref()?.is_running());
        if self.is_running(number, &site) {
            self.members[number].node.iter().flat_map(|node| &node.writer).for_each(|own| own.send(Command::Stop));
            self.members[number].look_ahead();
        }
        self.await_step(number, &site, |world| writer(world) != Some(true))?;
        // A process that was killed meanwhile may have a successor.
        if !self.is_running(number, &site) {
            return self.stop(number);
        }
        self.save_hints(number);
        self.kill(number);
        self.modes().disturbed_at = self.now;
        Ok(())
    }

    fn is_running(&self, number: usize, site: &Arc<Site>) -> bool {
        self.members[number].healer.as_ref().is_some_and(|healer| Arc::ptr_eq(&healer.site, site))
    }

    /// Runs until a step of a stop is done, its time is over, or the process is dead. The time of a pause does not count.
    fn await_step(
        &mut self,
        number: usize,
        site: &Arc<Site>,
        is_done: impl Fn(&mut World) -> bool,
    ) -> Result<(), String> {
        let mut left = STOP_TIMEOUT;
        while self.is_running(number, site) && (self.members[number].is_paused || !left.is_zero() && !is_done(self)) {
            self.modes().disturbed_at = self.now;
            self.run_until(self.now + TICK)?;
            left = if self.members[number].is_paused { left } else { left.saturating_sub(TICK) };
        }
        Ok(())
    }
}
