//! Derives a node's readiness and the errors of its clients from the faults of all replicas, which their reports name.
//!
//! A node is not ready if another replica serves more than it does, or may do so behind a partition. Otherwise the fault is
//! *shared*, and the node stays ready: a load balancer without nodes would only hide the cause from the clients.

use dynomite_base::Moment;

use crate::context::status::{Impairment, Status};
use crate::model::call::Failure;
use crate::model::fault::{Fault, LASTING, Service};
use crate::model::position::NodeId;
use crate::transport::message::Fitness;
use crate::transport::view::View;

impl Fault {
    /// `detail` is the replica's own account of its datastore.
    pub fn describe(self, detail: Option<&str>, is_shared: bool) -> Impairment {
        let cause = match self {
            Fault::DiskFailed => Status::DISK_FAILED,
            Fault::DatastoreRefuses | Fault::ReadOnly => detail.unwrap_or("the datastore refuses the log's writes"),
            Fault::DatastoreDown | Fault::DatastoreUnfit => detail.unwrap_or("the datastore cannot serve"),
            Fault::LogFull => "the log is full",
            Fault::NoLeader => "the node reaches no majority that has a leader",
            Fault::CommandsDenied => "the datastore denies commands that replication requires",
            Fault::SlowLinks => "the links to the replicas are busy with earlier writes",
        };
        let readiness = match self.service() {
            Service::Nothing => "ready only to return errors, because no replica can serve:",
            Service::Reads => Status::READ_ONLY,
            Service::LevelOne => "ready only for dc_one, because",
            Service::Requests | Service::Full => "ready, but",
        };
        Impairment { cause: cause.to_owned(), readiness: is_shared.then_some(readiness) }
    }
}

/// Turns the conditions of one shard into its fault.
#[derive(Clone, Default)]
pub struct Monitor {
    /// This process has had a replica that could serve.
    has_served: bool,
    disk_failed_at: Option<Moment>,
    /// The conditions that hold, and since when.
    conditions: Vec<(Fault, Moment)>,
}

impl Monitor {
    /// `obstacle` counts at once, and `conditions` count when they last.
    pub fn observe(&mut self, obstacle: Option<Fault>, conditions: &[(Fault, bool)], view: &View) -> Option<Fault> {
        let since = |fault| self.conditions.iter().find(|(one, _)| *one == fault).map_or(view.now, |(_, since)| *since);
        let holding = conditions.iter().filter(|(_, holds)| *holds);
        self.conditions = holding.map(|(fault, _)| (*fault, since(*fault))).collect();
        match obstacle {
            None | Some(Fault::ReadOnly) => self.has_served = true,
            Some(Fault::DiskFailed) => self.disk_failed_at = Some(view.now),
            // Each attempt to use the disk again starts a replica, which has no connection at first.
            Some(_) if self.disk_failed_at.is_some_and(|at| view.now.since(at) < LASTING) => {
                return Some(Fault::DiskFailed);
            }
            Some(_) => {}
        }
        let lasting = self.conditions.iter().filter(|(_, since)| view.now.since(*since) >= LASTING);
        let denial = view.facts.denies_commands.then_some(Fault::CommandsDenied);
        lasting.map(|(fault, _)| *fault).chain(obstacle).chain(denial).min()
    }

    /// Returns true if the node stays ready with this fault.
    pub fn is_shared(&self, fault: Fault, view: &View) -> bool {
        let own = fault.service();
        // Most clients stay in their datacenter, so its nodes stay ready for them while they serve anything.
        let replicas = view.members.replicas();
        let replicas = replicas.filter(|one| own == Service::Nothing || one.datacenter == view.members.datacenter);
        let others = replicas.clone().map(|one| one.id).filter(|id| *id != view.id);
        let silent = others.clone().filter(|id| view.peers.is_silent(*id, view.now)).count();
        let may_be_cut_off = if own == Service::Nothing { silent > 0 } else { 2 * silent > replicas.count() };
        let is_best = !may_be_cut_off && others.clone().all(|id| service_of(id, view) <= own);
        let is_confirmed = others.clone().any(|id| view.peers.fault(id, view.now) == Some(fault));
        match fault {
            // A restart of nodes or datastores in turn must wait for these to end.
            Fault::DatastoreDown | Fault::DatastoreUnfit => false,
            Fault::DiskFailed | Fault::DatastoreRefuses | Fault::CommandsDenied => {
                is_best && is_confirmed && self.has_served
            }
            Fault::ReadOnly | Fault::LogFull => is_best,
            Fault::NoLeader => is_best || !view.facts.needs_leader,
            Fault::SlowLinks => true,
        }
    }
}

fn service_of(id: NodeId, view: &View) -> Service {
    match view.peers.lasting_report(id, view.now).map(|report| (report.fitness, report.fault)) {
        Some((Fitness::Fit | Fitness::ReadOnly, fault)) => fault.map_or(Service::Full, Fault::service),
        _ => Service::Nothing,
    }
}

/// Returns the failure that names the cause, if the faults of this datacenter's replicas show one.
pub fn explain(failure: Failure, view: &View) -> Failure {
    let fault_of = |id| if id == view.id { view.fault } else { view.peers.fault(id, view.now) };
    let is_present = |id: &NodeId| *id == view.id || view.peers.lasting_report(*id, view.now).is_some();
    let present = view.members.group().filter(is_present);
    let stopping = |id| fault_of(id).filter(|fault| fault.stops_replica());
    let of_all = present.clone().map(stopping).min().flatten();
    let of_leader = view.reported_leader().and_then(stopping);
    // Only a replica without its files has no vote.
    let voters = present.clone().filter(|id| fault_of(*id) != Some(Fault::DiskFailed)).count();
    let lacks_disks = voters < present.count() && 2 * voters <= view.members.group().count();
    let of_disks = (lacks_disks || view.fault == Some(Fault::DiskFailed)).then_some(Fault::DiskFailed);
    match failure {
        Failure::NoReplica | Failure::Lagging => of_all.or(of_disks).map_or(failure, not_executed),
        Failure::NoLeader => of_all.or(of_disks).or(of_leader).map_or(failure, not_executed),
        Failure::Unconfirmed | Failure::PeerLost | Failure::DatastoreLost => {
            of_disks.or(of_all).map_or(failure, |fault| uncertain(fault, failure))
        }
        _ => failure,
    }
}

/// Returns the failure of a call that this node has not answered in time.
pub fn unanswered_by(id: NodeId, view: &View) -> Failure {
    let failure = if view.peers.is_reachable(id, view.now) { Failure::Unconfirmed } else { Failure::PeerLost };
    view.peers.fault(id, view.now).map_or(failure, |fault| uncertain(fault, failure))
}

fn not_executed(fault: Fault) -> Failure {
    match fault {
        Fault::DiskFailed => Failure::DiskFailed,
        Fault::DatastoreRefuses => Failure::BatchRefused,
        Fault::DatastoreDown => Failure::NoDatastore,
        _ => Failure::DatastoreUnfit,
    }
}

fn uncertain(fault: Fault, otherwise: Failure) -> Failure {
    match fault {
        Fault::DiskFailed => Failure::Unlogged,
        Fault::DatastoreRefuses | Fault::DatastoreDown => Failure::DatastoreLost,
        _ => otherwise,
    }
}
