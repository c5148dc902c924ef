//! Reads of every owner: KEYS, DBSIZE, RANDOMKEY, one step of a SCAN. Each owner of one rack is asked for its share of the keys.
//! If one of them fails, another replica is asked for that share.
//! Owns: which node is asked for which share.
//!
//! - If another rack has the same tokens, the node with the same range takes over the share. Its keys come in another
//!   order, so a SCAN starts again with the first key of the share: some keys are returned twice, none is missed.
//! - If the tokens differ, shares of two racks do not fit together, so everything starts again in another rack. A SCAN
//!   does this a limited number of times: it would never end between racks that each lack an owner.
//!
//! `steps` has the requests for one share.

mod steps;

use std::sync::Arc;

use dynomite_base::{Moment, Stat};
use dynomite_protocol::c_peer::{self, Translation};
use dynomite_protocol::resp::cursor::{Cursor, OWNERS_MAX, retain_keys};
use dynomite_protocol::{Across, Command, Fault, Kind, Merge, Protocol, Reply, Request, write_error};
use dynomite_ring::{PeerId, RackIndex, Token, Topology, fingerprint_of};
use smallvec::SmallVec;

use crate::coordinator::Coordinator;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::plan::route;
use crate::coordinator::plan::suspects::Standing;
use crate::coordinator::run::RequestState;
use crate::coordinator::run::in_flight::{InFlight, Ticket};
use crate::coordinator::split::fragments::{Join, fragments_mut, join_mut};
use steps::Step;

pub(crate) struct OwnerScan {
    topology: Arc<Topology>,
    /// Racks that may be asked, nearest first.
    racks: Vec<RackIndex>,
    /// The number of the first fragment. Those below it have failed.
    first: u32,
    /// The node that is asked for each share.
    shares: Vec<Share>,
    /// Racks that cannot answer: an owner failed there, and so did every replacement.
    exhausted: SmallVec<RackIndex, 4>,
    yields: ScanMerge,
    frame: Arc<[u8]>,
    command: &'static Command,
    args: u32,
    lane: u32,
    needs_barriers: bool,
}

/// How the replies are joined.
enum ScanMerge {
    All(Merge),
    Step(Cursor),
    /// This node answers alone, for a client of Redis Cluster.
    Own,
}

struct Share {
    place: RackIndex,
    /// The owner's number in that rack.
    owner: usize,
    failed: SmallVec<RackIndex, 4>,
    step: Step,
}

impl Share {
    fn new(place: RackIndex, owner: usize) -> Share {
        Share { place, owner, failed: SmallVec::new(), step: Step::Opening }
    }
}

/// The next step after an owner has failed.
enum ScanFailover {
    /// Another node is asked for the same share.
    OtherOwner,
    /// All owners of another rack are asked.
    Restart,
    Unavailable,
}

const WANDERING: &str = "Dynomite: SCAN was restarted in one rack after the other, and cannot be finished now";

impl OwnerScan {
    /// `racks` must not be empty.
    fn new(
        topology: &Arc<Topology>,
        racks: Vec<RackIndex>,
        request: &Request<'_>,
        lane: u32,
        yields: ScanMerge,
        health: &dyn Fn(PeerId) -> bool,
    ) -> Result<OwnerScan, &'static str> {
        let mut scan = OwnerScan {
            topology: topology.clone(),
            racks,
            first: 0,
            shares: Vec::new(),
            exhausted: SmallVec::new(),
            yields,
            frame: request.frame.into(),
            command: request.command,
            args: request.args,
            lane,
            needs_barriers: false,
        };
        match scan.cursor() {
            Some(cursor) if cursor.place > 0 || cursor.is_sealed() => match scan.share_of(cursor) {
                Some(share) => scan.shares = vec![share],
                // The rack has other tokens, has left the cluster, or this node may not ask it.
                None => scan.begin(scan.preferred(None, health), Some(cursor))?,
            },
            _ => scan.begin(scan.preferred(None, health), None)?,
        }
        Ok(scan)
    }

    fn share_of(&self, cursor: Cursor) -> Option<Share> {
        let owner_in = |place| cursor.owner_in(self.seal(place), self.owners(place).len());
        self.racks.iter().find_map(|&place| Some(Share::new(place, owner_in(place)?)))
    }

    fn seal(&self, place: RackIndex) -> u32 {
        fingerprint_of(self.owners(place).into_iter().filter_map(|owner| self.topology.node(owner))) as u32
    }

    /// Returns the nearest usable rack in which all owners are up, otherwise the nearest usable one. After a failed
    /// rack the search goes on behind it, because a SCAN does not remember which racks failed in earlier steps.
    fn preferred(&self, behind: Option<RackIndex>, health: &dyn Fn(PeerId) -> bool) -> Option<RackIndex> {
        let at = self.racks.iter().position(|place| Some(*place) == behind).map_or(0, |at| at + 1);
        let in_turn = || self.racks[at..].iter().chain(&self.racks[..at]).copied();
        let of_use = || in_turn().filter(|place| !self.exhausted.contains(place));
        let is_whole = |place: &RackIndex| self.owners(*place).iter().all(|owner| health(*owner));
        of_use().find(is_whole).or_else(|| of_use().next())
    }

    /// Starts in a rack. A SCAN may start again only a limited number of times.
    fn begin(&mut self, place: Option<RackIndex>, before: Option<Cursor>) -> Result<(), &'static str> {
        let Some(place) = place else { return Err(WANDERING) };
        let shares = match &mut self.yields {
            ScanMerge::Own => 0..1,
            ScanMerge::All(_) => 0..self.owners(place).len(),
            ScanMerge::Step(cursor) => {
                *cursor = match before {
                    Some(before) => before.restarted().ok_or(WANDERING)?,
                    None => Cursor::START,
                };
                0..1
            }
        };
        self.first += self.shares.len() as u32;
        self.shares = shares.map(|owner| Share::new(place, owner)).collect();
        Ok(())
    }

    fn cursor(&self) -> Option<Cursor> {
        if let ScanMerge::Step(cursor) = self.yields { Some(cursor) } else { None }
    }

    fn owners(&self, place: RackIndex) -> Vec<PeerId> {
        self.topology.rack(place).map_or_else(Vec::new, |rack| rack.owners())
    }

    fn is_cut_alike(&self, one: RackIndex, other: RackIndex) -> bool {
        match (self.topology.rack(one), self.topology.rack(other)) {
            (Some(one), Some(other)) => one.is_cut_like(other),
            _ => false,
        }
    }

    /// Returns the node that is asked for a fragment.
    fn target(&self, fragment: usize) -> Option<route::Target> {
        let Share { place, owner, .. } = self.shares.get(fragment)?;
        let peer = if let ScanMerge::Own = self.yields { PeerId::SELF } else { *self.owners(*place).get(*owner)? };
        Some(route::Target::vote(peer, place.datacenter))
    }

    /// Handles a node that cannot answer for its fragment.
    fn fail(&mut self, fragment: usize, health: &dyn Fn(PeerId) -> bool) -> ScanFailover {
        let Some(share) = self.shares.get_mut(fragment) else { return ScanFailover::Unavailable };
        let (place, owner) = (share.place, share.owner);
        share.failed.push(place);
        let failed = share.failed.clone();
        let others = self.racks.iter().copied().filter(|other| !failed.contains(other));
        let mut alike: SmallVec<RackIndex, 4> = others.filter(|other| self.is_cut_alike(place, *other)).collect();
        alike.sort_by_key(|other| !self.owners(*other).get(owner).is_some_and(|owner| health(*owner)));
        if let Some(other) = alike.first() {
            self.shares[fragment].place = *other;
            if let ScanMerge::Step(cursor) = &mut self.yields {
                cursor.inner = 0;
            }
            return ScanFailover::OtherOwner;
        }
        self.exhausted.extend(failed);
        match self.preferred(Some(place), health).map(|place| self.begin(Some(place), self.cursor())) {
            Some(Ok(())) => ScanFailover::Restart,
            Some(Err(_)) | None => ScanFailover::Unavailable,
        }
    }

    /// Removes the keys of other owners from a fragment's reply. The previous owner of a range keeps them for a while,
    /// and misses their deletions. Only a barrier shows that the new owner has them.
    fn drop_foreign_keys(&self, fragment: usize, reply: &mut Vec<u8>, token: impl Fn(&[u8]) -> Token) {
        let rack = self.shares.get(fragment).and_then(|share| self.topology.rack(share.place));
        if let Some(rack) = rack.filter(|rack| self.needs_barriers && rack.nodes.len() > 1) {
            let owner = self.target(fragment).map(|target| target.peer);
            retain_keys(reply, self.command.across, |key| rack.continuum.owner(token(key)) == owner);
        }
    }

    /// Joins the replies of all fragments.
    pub fn join(&self, replies: &[&[u8]], out: &mut Vec<u8>) {
        match (&self.yields, self.shares.first()) {
            (ScanMerge::All(merge), _) => merge.merge(replies, out),
            (ScanMerge::Step(cursor), Some(share)) => {
                let (cursor, seal) = (Cursor { owner: share.owner, ..*cursor }, self.seal(share.place));
                let owners = self.owners(share.place).len().min(OWNERS_MAX);
                cursor.reply(replies.first().copied().unwrap_or_default(), owners, seal, out);
            }
            (ScanMerge::Own, _) => out.extend_from_slice(replies.first().copied().unwrap_or_default()),
            (ScanMerge::Step(_), None) => {}
        }
    }
}

impl Coordinator {
    /// Handles a read of every owner.
    pub(crate) fn on_owner_scan(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let scan = match self.plan_scan(request, client.0, now, effects) {
            Ok(scan) => scan,
            Err(why) => {
                self.refuse(client, request, &why, effects);
                return;
            }
        };
        let count = scan.shares.len();
        let Some(parent) = self.open_fragments(client, request, Join::OwnerScan(Box::new(scan)), count, now) else {
            return;
        };
        (0..count as u32).for_each(|number| self.begin_share(parent, number, now, effects));
    }

    fn plan_scan(
        &self,
        request: &Request<'_>,
        lane: u32,
        now: Moment,
        effects: &impl Effects,
    ) -> Result<OwnerScan, String> {
        let state = self.clients.get(lane as usize).and_then(Option::as_ref);
        let (needs_barriers, is_own) =
            (state.is_some_and(|state| self.reads_by_leader(state)), self.shows_own_keys(request));
        let yields = match request.command.across {
            _ if is_own => ScanMerge::Own,
            Across::Cursor => ScanMerge::Step(Cursor::read(request).unwrap_or(Cursor::START)),
            across => ScanMerge::All(Merge::whole(across).seeded(now.micros_since(Moment(0)) as usize)),
        };
        let mut racks = self.racks_to_scan(request, lane, effects)?;
        // The leaders of another datacenter may lack the writes of this one.
        racks.retain(|place| place.datacenter == 0 || !needs_barriers);
        let health = |peer| self.answers(peer, Kind::Read, Standing::Slow, effects);
        racks.truncate(if is_own { 1 } else { usize::MAX });
        Ok(OwnerScan { needs_barriers, ..OwnerScan::new(&self.topology, racks, request, lane, yields, &health)? })
    }

    /// Returns the racks that may be asked, nearest first.
    fn racks_to_scan(
        &self,
        request: &Request<'_>,
        lane: u32,
        effects: &impl Effects,
    ) -> Result<Vec<RackIndex>, String> {
        let settings = self.settings.route;
        let mut racks = self.topology.places_from_nearest();
        racks.retain(|place| place.datacenter == 0 || settings.remote_reads);
        racks.truncate(if settings.reads_stay { 1 } else { usize::MAX });
        if c_peer::translation(request) != Translation::Unsupported {
            return Ok(racks);
        }
        let owners = |place: &RackIndex| self.topology.rack(*place).map_or(&[][..], |rack| &rack.nodes);
        let c_node = racks.iter().flat_map(owners).copied().find(|peer| self.is_c(*peer, lane, effects));
        racks.retain(|place| !owners(place).iter().any(|peer| self.is_c(*peer, lane, effects)));
        match c_node {
            Some(c_node) if racks.is_empty() => Err(self.not_sent(request, Some(c_node))),
            _ => Ok(racks),
        }
    }

    /// Handles a share that was not answered: another node is asked, or the request fails.
    fn continue_scan(
        &mut self,
        parent: Ticket,
        number: u32,
        error: (Fault, Reply<'_>),
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let Some(fragments) = fragments_mut(&mut self.flight.tickets, parent) else { return };
        let Join::OwnerScan(scan) = &mut fragments.join else { return };
        let (own, suspects) = (&self.flight.local_datastore, &self.flight.suspects);
        let is_prompt = |peer| suspects.standing(peer) < Standing::Stalled;
        let health = |peer| effects.is_up(peer) && is_prompt(peer) && (peer != PeerId::SELF || own.serves(Kind::Read));
        let numbers = match scan.fail((number - scan.first) as usize, &health) {
            ScanFailover::Unavailable => return self.fail_scan(parent, error, now, effects),
            ScanFailover::OtherOwner => number..number + 1,
            ScanFailover::Restart => {
                fragments.missing = scan.shares.len();
                fragments.replies = vec![Vec::new(); scan.shares.len()];
                scan.first..scan.first + scan.shares.len() as u32
            }
        };
        if let Some(target) = scan.target((numbers.start - scan.first) as usize).filter(|target| health(target.peer)) {
            self.stats.bump(Stat::reads_failed_over);
            self.stats.add(Stat::reads_failed_over_dc, (target.datacenter != 0).into());
        }
        numbers.for_each(|number| self.begin_share(parent, number, now, effects));
    }

    fn fail_scan(
        &mut self,
        parent: Ticket,
        (fault, reply): (Fault, Reply<'_>),
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let Some(scan) = scan_mut(&mut self.flight.tickets, parent) else { return };
        let details = if scan.racks.len() > 1 { " (no rack could answer for all keys)" } else { "" };
        let mut error = self.buffers.empty();
        match fault {
            // Clients know these words.
            Fault::Refused(_) => {
                error.extend_from_slice(reply.frame.trim_ascii_end());
                error.extend_from_slice(details.as_bytes());
                error.extend_from_slice(b"\r\n");
            }
            fault => write_error(Protocol::Resp, &format!("{}{details}", fault.text()), &mut error),
        }
        self.stats.bump(Stat::forward_error);
        self.close(parent, Reply { frame: &error, is_error: true }, now, effects);
        self.buffers.keep(error);
    }
}

fn scan_mut(in_flight: &mut InFlight<RequestState>, parent: Ticket) -> Option<&mut OwnerScan> {
    match join_mut(in_flight, parent)? {
        Join::OwnerScan(scan) => Some(scan),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
