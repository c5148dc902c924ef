//! Ends a replica whose tokens the ring has given to another node. It goes on as a holder until the owners have its entries and its
//! keys, and it no longer votes. Then it deletes its keys, and at last its marker.

use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;

use super::apply::Step;
use super::batches::Flight;
use super::copying::Reading;
use super::{Connection, Replica};
use crate::context::Context;
use crate::members::Member;
use crate::message::Content;
use crate::position::{NodeId, Vector};
use crate::rules::Rule;
use crate::scan::{START, STEP, Scan};

/// The datastore serves its clients for so long between two steps of a deletion.
const STEP_PAUSE: Duration = Duration::from_millis(2);

#[derive(Clone, Default)]
pub enum Retirement {
    #[default]
    NotDue,
    /// The owners must log these entries.
    Delivering(Vector),
    /// `cursor` is `None` behind the last keys.
    Deleting {
        cursor: Option<Bytes>,
        keys: Vec<Bytes>,
        due: Moment,
    },
    Deleted,
}

impl Replica {
    pub fn is_deleting(&self) -> bool {
        matches!(self.retirement, Retirement::Deleting { .. } | Retirement::Deleted)
    }

    pub fn is_deleted(&self) -> bool {
        matches!(self.retirement, Retirement::Deleted)
    }

    /// Returns the other nodes that have had a replica, and have not reported its end.
    pub fn known_replicas(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.delivered.keys().copied()
    }

    pub fn forget_replica(&mut self, id: NodeId) {
        self.delivered.remove(&id);
        self.applied_at.remove(&id);
    }

    /// Returns true if the other replicas could elect no leader after this node has left the ring.
    pub fn is_needed(&self, cx: &Context) -> bool {
        let (all, others) = (cx.members.group().count(), cx.members.group().filter(|id| *id != cx.id));
        let reachable = others.filter(|id| cx.peers.report(*id, cx.now).is_some()).count();
        self.election.is_voter() && reachable + 1 < all && 2 * reachable <= all
    }

    pub(super) fn retire_if_due(&mut self, cx: &mut Context) {
        if cx.members.is_owner(cx.id) || !cx.members.is_replica(cx.id) {
            if !self.is_deleted() {
                self.retirement = Retirement::NotDue;
            }
            return;
        }
        if self.is_deleting() {
            return;
        }
        if !self.has_successors(cx) && Rule::Successors.holds() {
            self.retirement = Retirement::NotDue;
            return;
        }
        let Retirement::Delivering(entries) = &mut self.retirement else {
            self.retirement = Retirement::Delivering(self.store.logged().clone());
            return;
        };
        entries.raise(self.election.origin, self.store.logged().get(self.election.origin));
        let is_delivered = cx.reachable().all(|(member, report)| !member.is_owner || report.logged.includes(entries));
        let has_role = self.election.led_term().is_some() || self.election.is_voter();
        if is_delivered && !has_role && self.held.is_empty() && matches!(self.connection, Connection::Idle) {
            tracing::info!("other nodes own a shard of this one and have its keys, so this node deletes them");
            self.discard_wholeness(cx);
            self.doubts = Default::default();
            self.retirement = Retirement::Deleting { cursor: Some(START), keys: Vec::new(), due: cx.now };
        }
    }

    /// Returns true if the owners need no key of this replica. An owner of another rack may be down, because the others rebuild it.
    fn has_successors(&self, cx: &Context) -> bool {
        let owners = || cx.others().filter(|member| member.is_owner);
        let is_complete = |member: &Member| {
            cx.peers.report(member.id, cx.now).is_some_and(|report| report.is_owner && report.content == Content::Whole)
        };
        let is_excused = |member: &Member| !member.is_in_own_rack && !cx.peers.is_reachable(member.id, cx.now);
        owners().any(is_complete)
            && (!self.is_whole || owners().all(|member| is_complete(member) || is_excused(member)))
    }

    /// Returns false if no step of the deletion is due.
    pub(super) fn plan_deletion(&mut self, flight: &mut Flight, cx: &Context) -> bool {
        let Retirement::Deleting { cursor, keys, due } = &self.retirement else { return false };
        let commands = flight.push_unlinks(keys);
        flight.steps.extend((0..commands).map(|_| Step::Deleted));
        let scan = cursor.as_ref().map(|cursor| Scan::push(cursor, STEP, cx.settings.databases, &mut flight.batch));
        flight.is_last = scan.is_none();
        flight.readings.extend(scan.map(Reading::DoomedKeys));
        *due <= cx.now
    }

    pub(super) fn on_doomed_keys(&mut self, mut listed: Vec<Bytes>, next: Bytes, cx: &mut Context) {
        if let Retirement::Deleting { cursor, keys, due } = &mut self.retirement {
            listed.retain(|key| cx.is_in_range(key));
            cx.counts.keys_deleted += listed.len() as u64;
            (*cursor, *keys, *due) = (Some(next).filter(|next| *next != START), listed, cx.now + STEP_PAUSE);
        }
    }

    /// A cursor means nothing to another process of the datastore.
    pub(super) fn restart_deletion(&mut self) {
        if let Retirement::Deleting { cursor, .. } = &mut self.retirement {
            *cursor = Some(START);
        }
    }
}
