//! One step of HSCAN, SSCAN or ZSCAN that a single replica answers. The replica that the cursor names is asked first. If it
//! fails, the next one starts the scan again, so some elements are returned twice and none is missed.

use std::sync::Arc;

use dynomite_base::{Moment, Stat};
use dynomite_protocol::resp::element_cursor::{ElementCursor, ReplicaTag, WANDERING};
use dynomite_protocol::{Fault, Kind, Reply, Request};
use dynomite_ring::{ConsistencyLevel, PeerId, fingerprint_of};

use crate::coordinator::Coordinator;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::plan::route::{Origin, Plan, Target};
use crate::coordinator::plan::suspects::Standing;
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::request_of;
use crate::coordinator::split::fragments::{Join, join_mut};

pub(crate) struct ElementScan {
    client: ClientId,
    frame: Arc<[u8]>,
    cursor: ElementCursor,
    /// The replicas that were not asked yet, the best one last.
    untried: Vec<(Target, ReplicaTag)>,
}

impl Coordinator {
    fn tag_of(&self, peer: PeerId) -> ReplicaTag {
        ReplicaTag::of(fingerprint_of(self.topology.node(peer).into_iter()))
    }

    pub(crate) fn on_element_scan(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        cursor: ElementCursor,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let token = self.token(request.key.unwrap_or_default());
        let mut targets = match self.watching_replica(client, request, effects) {
            Some(replica) => Plan::of(Target::vote(replica, 0)).targets,
            None => self.plan(request, Some(token), ConsistencyLevel::DcOne, Origin::Client, effects).targets,
        };
        let named = self.topology.owners(token).find(|(.., peer)| cursor.replica() == Some(self.tag_of(*peer)));
        if let Some((datacenter, _, peer)) = named
            && self.answers(peer, Kind::Read, Standing::Slow, effects)
        {
            targets.retain(|target| target.peer != peer);
            let position = self.topology.datacenters().iter().position(|one| one.name == datacenter.name);
            targets.insert(0, Target::vote(peer, position.unwrap_or_default()));
        }
        let as_voter =
            |target: &Target| (Target::vote(target.peer, target.datacenter.into()), self.tag_of(target.peer));
        let untried = targets.iter().rev().map(as_voter).collect();
        let scan = ElementScan { client, frame: request.frame.into(), cursor, untried };
        if let Some(parent) = self.open_fragments(client, request, Join::ElementScan(Box::new(scan)), 1, now) {
            self.ask_for_elements(parent, now, effects);
        }
    }

    fn ask_for_elements(&mut self, parent: Ticket, now: Moment, effects: &mut impl Effects) {
        let Some(Join::ElementScan(scan)) = join_mut(&mut self.flight.tickets, parent) else { return };
        let whole = scan.frame.clone();
        let (Some((target, tag)), Some(request)) = (scan.untried.pop(), request_of(&whole)) else {
            return self.fail(parent, Fault::State, now, effects);
        };
        let Some(cursor) = scan.cursor.at(tag) else {
            return self.close(parent, Reply { frame: WANDERING, is_error: true }, now, effects);
        };
        scan.cursor = cursor;
        let client = scan.client;
        let mut frame = self.buffers.empty();
        cursor.write_request(&request, &mut frame);
        let context = self.fragment_context(Some(parent), 0, client, ConsistencyLevel::DcOne);
        self.dispatch(&Request { frame: &frame, ..request }, Plan::of(target), context, now, effects);
        self.buffers.keep(frame);
    }

    pub(super) fn on_elements(&mut self, parent: Ticket, reply: Reply<'_>, now: Moment, effects: &mut impl Effects) {
        let Some(Join::ElementScan(scan)) = join_mut(&mut self.flight.tickets, parent) else { return };
        if Fault::of_reply(&reply).is_some() && !scan.untried.is_empty() {
            self.stats.bump(Stat::reads_failed_over);
            return self.ask_for_elements(parent, now, effects);
        }
        let mut frame = self.buffers.empty();
        scan.cursor.write_reply(reply.frame, &mut frame);
        self.close(parent, Reply { frame: &frame, ..reply }, now, effects);
        self.buffers.keep(frame);
    }
}
