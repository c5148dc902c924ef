//! Reads of every owner: KEYS, DBSIZE, one step of a SCAN. Each owner of one rack is asked for its share of the keys.
//! If one of them fails, another replica is asked for that share.
//! Owns: which node is asked for which share.
//!
//! - If another rack has the same tokens, the node with the same range takes over the share. Its keys come in another
//!   order, so a SCAN starts again with the first key of the share: some keys are returned twice, none is missed.
//! - If the tokens differ, shares of two racks do not fit together, so everything starts again in another rack. A SCAN
//!   does this a limited number of times: it would never end between racks that each lack an owner.
//! - With the log and a quorum level, a barrier brings each owner up to date first. A SCAN needs one at the start of each
//!   share, because it promises only the keys that exist all the time.

use std::sync::Arc;

use dynomite_base::{Moment, Stat};
use dynomite_protocol::c_peer::{self, Translation};
use dynomite_protocol::resp::cursor::{Cursor, OWNERS_MAX};
use dynomite_protocol::{Across, Command, Fault, Kind, Merge, Protocol, Reply, Request, write_error};
use dynomite_ring::{ConsistencyLevel, PeerId, RackIndex, Topology};
use smallvec::SmallVec;

use crate::coordinator::Coordinator;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::plan::route;
use crate::coordinator::plan::suspects::Standing;
use crate::coordinator::run::in_flight::{InFlight, Ticket};
use crate::coordinator::run::{ReplyTo, RequestState, Work};
use crate::coordinator::split::fragments::{Join, join_mut};

pub(crate) struct OwnerScan {
    topology: Arc<Topology>,
    /// Racks that may be asked, nearest first.
    racks: Vec<RackIndex>,
    /// The number of the first fragment. Those below it have failed.
    pub first: u32,
    /// The node that is asked for each share.
    shares: Vec<Share>,
    /// Racks that cannot answer: an owner failed there, and so did every replacement.
    exhausted: SmallVec<[RackIndex; 4]>,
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
    failed: SmallVec<[RackIndex; 4]>,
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
        cursor: Option<Cursor>,
        health: &dyn Fn(PeerId) -> bool,
    ) -> Result<OwnerScan, &'static str> {
        let mut scan = OwnerScan {
            topology: topology.clone(),
            racks,
            first: 0,
            shares: Vec::new(),
            exhausted: SmallVec::new(),
            yields: match cursor {
                Some(cursor) => ScanMerge::Step(cursor),
                None => ScanMerge::All(Merge::whole(request.command.across)),
            },
            frame: request.frame.into(),
            command: request.command,
            args: request.args,
            lane,
            needs_barriers: false,
        };
        match cursor {
            Some(cursor) if cursor.place > 0 => {
                let place = topology.places().get(usize::from(cursor.place) - 1).copied();
                let place =
                    place.filter(|place| scan.racks.contains(place) && cursor.owner < scan.owners(*place).len());
                match place {
                    Some(place) => scan.shares = vec![Share { place, owner: cursor.owner, failed: SmallVec::new() }],
                    // The rack has left the cluster, or this node may not ask it.
                    None => scan.begin(scan.preferred(None, health), Some(cursor))?,
                }
            }
            _ => scan.begin(scan.preferred(None, health), None)?,
        }
        Ok(scan)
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
        self.shares = shares.map(|owner| Share { place, owner, failed: SmallVec::new() }).collect();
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
        let mut alike: SmallVec<[RackIndex; 4]> = others.filter(|other| self.is_cut_alike(place, *other)).collect();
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

    /// Joins the replies of all fragments.
    pub fn join(&self, replies: &[&[u8]], out: &mut Vec<u8>) {
        match (&self.yields, self.shares.first()) {
            (ScanMerge::All(merge), _) => merge.merge(replies, out),
            (ScanMerge::Step(cursor), Some(share)) => {
                let number = self.topology.places().iter().position(|place| *place == share.place).unwrap_or(0) + 1;
                let cursor = Cursor { place: number as u8, owner: share.owner, ..*cursor };
                let owners = self.owners(share.place).len().min(OWNERS_MAX);
                cursor.reply(replies.first().copied().unwrap_or_default(), owners, out);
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
        let scan = match self.plan_scan(request, client.0, effects) {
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

    fn plan_scan(&self, request: &Request<'_>, lane: u32, effects: &impl Effects) -> Result<OwnerScan, String> {
        let state = self.clients.get(lane as usize).and_then(Option::as_ref);
        let (needs_barriers, is_own) =
            (state.is_some_and(|state| self.reads_by_leader(state)), self.shows_own_keys(request));
        let has_cursor = request.command.across == Across::Cursor && !is_own;
        let cursor = has_cursor.then(|| Cursor::read(request).unwrap_or(Cursor::START));
        let mut racks = self.racks_to_scan(request, lane, effects)?;
        // The leaders of another datacenter may lack the writes of this one.
        racks.retain(|place| place.datacenter == 0 || !needs_barriers);
        let health = |peer| self.answers(peer, Kind::Read, Standing::Slow, effects);
        racks.truncate(if is_own { 1 } else { usize::MAX });
        let mut scan =
            OwnerScan { needs_barriers, ..OwnerScan::new(&self.topology, racks, request, lane, cursor, &health)? };
        if is_own {
            scan.yields = ScanMerge::Own;
            scan.shares.truncate(1);
        }
        Ok(scan)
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

    fn begin_share(&mut self, parent: Ticket, number: u32, now: Moment, effects: &mut impl Effects) {
        let has_log = self.has_log();
        let Some(scan) = scan_mut(&mut self.flight.tickets, parent) else { return };
        let needs_barrier = has_log && scan.needs_barriers && scan.cursor().is_none_or(|cursor| cursor.inner == 0);
        let fragment = number.checked_sub(scan.first).filter(|_| needs_barrier);
        match (fragment.and_then(|fragment| scan.target(fragment as usize)), ClientId(scan.lane)) {
            (Some(owner), client) => self.log_barrier(client, owner.peer, ReplyTo::Fragment { parent, number }, now),
            (None, _) => self.ask_share(parent, number, now, effects),
        }
    }

    pub(super) fn ask_share(&mut self, parent: Ticket, number: u32, now: Moment, effects: &mut impl Effects) {
        let Some(scan) = scan_mut(&mut self.flight.tickets, parent) else { return };
        let Some(fragment) = number.checked_sub(scan.first) else { return };
        let Some(target) = scan.target(fragment as usize) else { return };
        let (whole, lane) = (scan.frame.clone(), scan.lane);
        let request = Request {
            frame: &whole,
            verbatim: true,
            command: scan.command,
            args: scan.args,
            key: None,
            quiet: false,
            protocol: Protocol::Resp,
        };
        let step = scan.cursor();
        let context = self.fragment_context(Some(parent), number as usize, ClientId(lane), ConsistencyLevel::DcOne);
        let plan = route::Plan::of(target);
        let Some(cursor) = step else { return self.dispatch(&request, plan, None, context, now, effects) };
        let mut frame = self.buffers.empty();
        cursor.frame(&request, &mut frame);
        self.dispatch(&Request { frame: &frame, ..request }, plan, None, context, now, effects);
        self.buffers.keep(frame);
    }

    /// Handles a share that was not answered: another node is asked, or the request fails.
    pub(crate) fn continue_scan(
        &mut self,
        parent: Ticket,
        number: u32,
        error: (Fault, Reply<'_>),
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let Some(RequestState { work: Work::Fragments(fragments), .. }) = self.flight.tickets.get_mut(parent) else {
            return;
        };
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
mod tests {
    use super::*;
    use crate::coordinator::Requester;
    use crate::coordinator::plan::route::RouteSettings;
    use crate::coordinator::testing::{Recorder, ask_in, coordinator};

    const CLIENT: ClientId = ClientId(0);

    /// Each node's datastore holds the key `k<node>`. The datastores in `dead` are down, although their nodes are up.
    struct World {
        coordinator: Coordinator,
        dead: Vec<u32>,
        down: Vec<u32>,
        c_nodes: Vec<u32>,
    }

    impl World {
        fn new(topology: &str, route: RouteSettings) -> World {
            let coordinator = coordinator(topology, route);
            World { coordinator, dead: Vec::new(), down: Vec::new(), c_nodes: Vec::new() }
        }

        /// Returns the nodes that were asked, and the client's reply with `|` for CR LF.
        fn ask(&mut self, line: &str) -> (Vec<u32>, String) {
            let (down, c_nodes) = (self.down.clone(), self.c_nodes.clone());
            let recorder = Recorder { down, c_nodes, datastore_is_down: self.down.contains(&0), ..Recorder::default() };
            let mut recorder = ask_in(&mut self.coordinator, recorder, line, |coordinator, request, recorder| {
                coordinator.connect(CLIENT, Requester::Client, Moment(0));
                coordinator.on_request(CLIENT, request, Moment(0), recorder);
            });
            let mut asked = Vec::new();
            while let Some(said) = recorder.said.get(asked.len()).filter(|said| !said.starts_with('=')).cloned() {
                let (peer, frame) = said.split_once(':').unwrap_or(("0", &said));
                let peer: u32 = peer.parse().unwrap();
                let leg = recorder.legs[asked.len()];
                asked.push(peer);
                let reply = self.answer(peer, frame);
                let reply = Reply { frame: reply.as_bytes(), is_error: reply.starts_with('-') };
                self.coordinator.on_reply(leg, reply, Moment(0), &mut recorder);
            }
            assert_eq!(self.coordinator.in_flight(), 0, "{line}");
            (asked, String::from_utf8_lossy(&recorder.client_output).replace("\r\n", "|"))
        }

        /// A SCAN returns the key in its first step, and the end in its second.
        fn answer(&self, peer: u32, frame: &str) -> String {
            let words: Vec<&str> = frame.split(' ').collect();
            if self.dead.contains(&peer) {
                return "-ERR Storage: Datastore refused connection\r\n".to_owned();
            }
            match words[0] {
                "dbsize" => format!(":{}\r\n", 10_u32.pow(peer)),
                "keys" => format!("*1\r\n$2\r\nk{peer}\r\n"),
                "scan" if words[1] == "0" => format!("*2\r\n$1\r\n7\r\n*1\r\n$2\r\nk{peer}\r\n"),
                "scan" => "*2\r\n$1\r\n0\r\n*0\r\n".to_owned(),
                _ => panic!("{frame}"),
            }
        }

        /// Makes one step. Returns the nodes that were asked, the keys, and the next cursor.
        #[track_caller]
        fn scan(&mut self, cursor: &str) -> (Vec<u32>, String, String) {
            let (asked, client_output) = self.ask(&format!("scan {cursor}"));
            let words: Vec<&str> = client_output.split('|').collect();
            assert_eq!(words[0], "*2", "{client_output}");
            (asked, words.get(5).copied().unwrap_or_default().to_owned(), words[2].to_owned())
        }
    }

    #[track_caller]
    fn check(topology: &str, setup: impl FnOnce(&mut World), line: &str, asked: &[u32], client_output: &str) {
        let mut world = World::new(topology, RouteSettings::default());
        setup(&mut world);
        assert_eq!(world.ask(line), (asked.to_vec(), client_output.to_owned()), "{topology} {line}");
    }

    const ALIKE: &str = "a/r1:9 a/r1:99 a/r2:9 a/r2:99";
    const UNLIKE: &str = "a/r1:9 a/r1:99 a/r2:50 a/r2:99 a/r3:1";

    #[test]
    fn an_owner_fails_over_where_racks_have_equal_ranges() {
        check(ALIKE, |_| (), "dbsize", &[0, 1], ":11|");
        check(ALIKE, |world| world.dead = vec![1], "dbsize", &[0, 1, 3], ":1001|");
        check(ALIKE, |world| world.dead = vec![0, 3], "keys *", &[0, 1, 2], "*2|$2|k2|$2|k1|");
        check(ALIKE, |world| world.down = vec![1], "dbsize", &[2, 3], ":1100|");
        check(ALIKE, |world| world.down = vec![1, 2], "dbsize", &[0, 3], ":1001|");
        let lost = "-ERR Storage: Datastore refused connection (no rack could answer for all keys)|";
        check(ALIKE, |world| world.dead = vec![1, 3], "dbsize", &[0, 1, 3], lost);
    }

    #[test]
    fn the_scan_restarts_where_racks_have_different_ranges() {
        check(UNLIKE, |world| world.dead = vec![1], "dbsize", &[0, 1, 2, 3], ":1100|");
        check(UNLIKE, |world| world.dead = vec![0, 3], "dbsize", &[0, 1, 2, 3, 4], ":10000|");
        check(UNLIKE, |world| world.down = vec![0, 3], "keys *", &[4], "*1|$2|k4|");
    }

    #[test]
    fn another_datacenter_is_asked_where_that_may_be() {
        let topology = "a/r1:9 a/r1:99 b/x:9 b/x:99";
        let lost = "-ERR Storage: Datastore refused connection|";
        check(topology, |world| world.dead = vec![1], "dbsize", &[0, 1], lost);
        let far = |world: &mut World| {
            world.coordinator.settings.route.remote_reads = true;
            world.dead = vec![1];
        };
        check(topology, far, "dbsize", &[0, 1, 3], ":1001|");
        let stays = |world: &mut World| {
            world.coordinator.settings.route.reads_stay = true;
            world.dead = vec![1];
        };
        check(ALIKE, stays, "dbsize", &[0, 1], lost);
    }

    #[test]
    fn c_nodes_are_asked_what_they_know() {
        check(ALIKE, |world| world.c_nodes = vec![1], "dbsize", &[2, 3], ":1100|");
        check(ALIKE, |world| world.c_nodes = vec![1], "keys *", &[0, 1], "*2|$2|k0|$2|k1|");
        let why = "-ERR Dynomite: 'dbsize' was not sent: 127.0.0.2:8101 in rack r1 of a runs C Dynomite, which has no such \
                   command, or not with these arguments|";
        check(ALIKE, |world| world.c_nodes = vec![1, 3], "dbsize", &[], why);
    }

    /// Returns all keys of a whole SCAN. Nodes fail or come back before some of its steps.
    #[track_caller]
    fn scan(topology: &str, mut before: impl FnMut(usize, &mut World)) -> Result<String, String> {
        let mut world = World::new(topology, RouteSettings::default());
        let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
        for step in 0..40 {
            before(step, &mut world);
            let (_, client_output) = world.ask(&format!("scan {cursor}"));
            if client_output.starts_with('-') {
                return Err(client_output);
            }
            let words: Vec<&str> = client_output.split('|').collect();
            keys.extend(words.get(5).filter(|key| !key.is_empty()).map(|key| (*key).to_owned()));
            cursor = words[2].to_owned();
            if cursor == "0" {
                return Ok(keys.join(" "));
            }
        }
        Err("no end".to_owned())
    }

    #[test]
    fn a_scan_goes_on_in_another_rack() {
        assert_eq!(scan(ALIKE, |_, _| ()), Ok("k0 k1".to_owned()));
        assert_eq!(scan(ALIKE, |_, world| world.dead = vec![1]), Ok("k0 k3".to_owned()));
        // A failure in the middle of an owner's keys: all of them are returned once more.
        assert_eq!(
            scan(ALIKE, |step, world| world.dead = if step == 1 { vec![0] } else { vec![] }),
            Ok("k0 k2 k3".to_owned())
        );
        assert_eq!(
            scan(ALIKE, |step, world| world.dead = if step > 2 { vec![1] } else { vec![] }),
            Ok("k0 k1 k3".to_owned())
        );
        // To the other rack and back.
        assert_eq!(scan(ALIKE, |_, world| world.dead = vec![0, 3]), Ok("k2 k1".to_owned()));
        let lost = "-ERR Storage: Datastore refused connection (no rack could answer for all keys)|";
        assert_eq!(scan(ALIKE, |_, world| world.dead = vec![1, 3]), Err(lost.to_owned()));
    }

    #[test]
    fn a_scan_restarts_a_limited_number_of_times_where_racks_have_different_ranges() {
        assert_eq!(scan(UNLIKE, |_, world| world.dead = vec![1]), Ok("k0 k2 k3".to_owned()));
        assert_eq!(scan(UNLIKE, |_, world| world.dead = vec![1, 3]), Ok("k0 k2 k4".to_owned()));
        let two = "a/r1:9 a/r1:99 a/r2:50 a/r2:99";
        let lost = "-ERR Storage: Datastore refused connection (no rack could answer for all keys)|";
        assert_eq!(scan(two, |_, world| world.dead = vec![1, 3]), Err(lost.to_owned()));
    }

    #[test]
    fn a_cursor_is_good_at_every_node() {
        // The same cluster, seen from two racks.
        let mut first = World::new("a/r1:9 a/r1:99 a/r2:50 a/r2:99", RouteSettings::default());
        let mut second = World::new("a/r2:99 a/r1:99 a/r1:9 a/r2:50", RouteSettings::default());
        let (asked, keys, cursor) = first.scan("0");
        assert_eq!((asked, keys.as_str()), (vec![0], "k0"));
        // Node 2 of the second view is node 0 of the first.
        let (asked, keys, cursor) = second.scan(&cursor);
        assert_eq!((asked, keys.as_str()), (vec![2], ""));
        let (asked, keys, cursor) = second.scan(&cursor);
        assert_eq!((asked, keys.as_str()), (vec![1], "k1"));
        let (asked, _, cursor) = first.scan(&cursor);
        assert_eq!((asked, cursor.as_str()), (vec![1], "0"));
    }
}
