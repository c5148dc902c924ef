//! Ends a replica whose tokens the ring has given to another node. It goes on as a holder until the owners have its entries and its
//! keys, and it no longer votes. Then it deletes its keys, and at last its marker.

use std::time::Duration;

use bytes::Bytes;

use crate::base::rules::{Rule, invariant};
use crate::context::Context;
use crate::datastore::scan::{START, STEP, Scan};
use crate::model::position::{NodeId, Vector};
use crate::replica::Replica;
use crate::replica::apply::steps::Step;
use crate::replica::batches::flight::Flight;
use crate::replica::batches::readings::Reading;
use crate::state::phase::{Deletion, Stage};
use crate::transport::view::View;

/// The datastore serves its clients for so long between two steps of a deletion.
const STEP_PAUSE: Duration = Duration::from_millis(2);

#[derive(Clone, Default)]
pub struct Retirement {
    /// The owners must log these entries. `None`: they are not ready to succeed this replica.
    undelivered: Option<Vector>,
}

impl Replica {
    /// Returns the other nodes that have had a replica, and have not reported its end.
    pub fn known_replicas(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.delivery.replicas()
    }

    pub fn forget_replica(&mut self, id: NodeId) {
        self.delivery.forget(id);
    }

    pub fn retire_if_due(&mut self, cx: &mut Context) {
        if cx.members.is_owner(cx.id) || !cx.members.is_replica(cx.id) {
            self.retirement.undelivered = None;
            if let Stage::Deleting(_) = self.state.phase.stage() {
                self.state.phase.enter(Stage::seeking());
            }
            return;
        }
        if self.state.phase.is_deleting() {
            return;
        }
        // The keys of a datastore that is ahead, or set aside, exist nowhere else.
        if (!self.state.has_successors(cx) || self.state.phase.has_unique_writes()) && Rule::Successors.holds() {
            self.retirement.undelivered = None;
            return;
        }
        let own = self.state.own_entries();
        let Some(entries) = &mut self.retirement.undelivered else {
            self.retirement.undelivered = Some(self.state.log.logged().clone());
            return;
        };
        entries.join(&own);
        let is_delivered = cx.reachable().all(|(member, report)| !member.is_owner || report.logged.includes(entries));
        let has_role = self.state.election.led_term().is_some() || self.state.election.is_voter();
        if is_delivered && !has_role && self.held.is_empty() && self.session.is_idle() {
            tracing::info!("other nodes own a shard of this one and have its keys, so this node deletes them");
            self.leave_phase(
                Stage::Deleting(Deletion { cursor: Some(START), keys: Vec::new(), due: cx.now }),
                None,
                cx,
            );
            self.repair.queue = Default::default();
        }
    }
}

impl Deletion {
    /// Returns false if no step of the deletion is due.
    pub fn plan_step(&self, flight: &mut Flight, view: &View) -> bool {
        let Deletion { cursor, keys, due } = self;
        invariant!(!view.members.is_owner(view.id), "an owner deletes no shard");
        let commands = flight.push_unlinks(keys);
        flight.steps.extend((0..commands).map(|_| Step::Deleted));
        let scan = cursor.as_ref().map(|cursor| Scan::push(cursor, STEP, view.settings.databases, &mut flight.batch));
        flight.is_last = scan.is_none();
        flight.readings.extend(scan.map(Reading::DoomedKeys));
        *due <= view.now
    }

    /// Takes the keys of a step of the scan, and its next cursor.
    pub fn on_keys(&mut self, mut listed: Vec<Bytes>, next: Bytes, cx: &mut Context) {
        listed.retain(|key| cx.is_in_range(key));
        cx.counts.keys_deleted += listed.len() as u64;
        *self = Deletion { cursor: Some(next).filter(|next| *next != START), keys: listed, due: cx.now + STEP_PAUSE };
    }
}
