//! The hosts that have lost state, and the acknowledged writes that may be lost with them.
//!
//! A write holds as long as one replica that has confirmed it keeps its log and its data. A write from before an episode has reached
//! all replicas, and a later one perhaps only those that its level asks for.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use dynomite_log::Writer;

use crate::model::{Level, Request};
use crate::ring::index_of;
use crate::world::World;

/// A write at `dc_one` is on a replica's disk so many milliseconds after it has reached that replica.
const SYNC_PERIOD: u64 = 1000;

#[derive(Clone, Copy, Debug, Default)]
pub struct Lost {
    pub log: bool,
    pub data: bool,
    /// The log has lost only what it had not synced, and so no write that it has confirmed at a quorum level.
    pub keeps_decisions: bool,
    /// The datastore gets its checkpoint and the log again, and so keeps no write that the log has lost.
    pub reloads: bool,
}

impl Lost {
    fn may_forget(self, request: &Request) -> bool {
        self.log && (!self.keeps_decisions || request.level == Level::One)
    }

    fn may_take(self, request: &Request) -> bool {
        self.data || self.may_forget(request)
    }
}

struct Loss {
    at: u64,
    datacenter: u32,
    rack: usize,
    lost: Lost,
    /// The lost datastore may have had the only copy of the writes since this time.
    only_copy_since: Option<u64>,
}

#[derive(Default)]
struct Episode {
    /// Every replica has the writes that were acknowledged before this time.
    settled: u64,
    /// The cluster had recovered from the previous episode at this time.
    began: u64,
    losses: Vec<Loss>,
    /// The racks in which a datastore has lost its marker.
    unmarked: BTreeSet<usize>,
    /// The racks that a node has left in order. Its neighbour copies the keys only afterwards, from the other racks.
    departed: BTreeSet<usize>,
}

pub struct Losses {
    /// The datacenter of each rack.
    racks: Vec<u32>,
    episodes: Vec<Episode>,
}

impl Episode {
    fn racks(&self) -> usize {
        self.losses.iter().map(|loss| loss.rack).collect::<BTreeSet<_>>().len()
    }

    /// Returns the number of racks that have had such a loss, or that a node has left.
    fn racks_without(&self, is_meant: impl Fn(Lost) -> bool) -> usize {
        let struck = self.losses.iter().filter(|loss| is_meant(loss.lost)).map(|loss| loss.rack);
        struck.chain(self.departed.iter().copied()).collect::<BTreeSet<_>>().len()
    }
}

/// Returns the time since which no other datastore has all writes of a node, unless the logs can still deliver them.
fn only_copy_since(node: usize, world: &World) -> Option<u64> {
    let status_of = |at: usize| world.nodes[at].writer.as_ref().map(Writer::status);
    let own = status_of(node)?;
    let (mut since, mut are_dropped) = (0, own.has_overflowed);
    for peer in &own.peers {
        let theirs = status_of(index_of(peer.id)).unwrap_or_default();
        // A datastore that has missed more than its log holds gets its keys only from another datastore.
        if theirs.is_rebuilding && theirs.counts.entries_overflowed > 0 {
            are_dropped = true;
        } else {
            // A replica that has skipped entries no longer counts for `has_overflowed`, although it still lacks their keys.
            are_dropped |= theirs.keys_stale > 0;
            since = since.max(world.now.saturating_sub(peer.age.as_millis() as u64));
        }
    }
    are_dropped.then_some(since)
}

impl Losses {
    pub fn new(racks: &[usize]) -> Losses {
        let racks = racks.iter().zip(0..).flat_map(|(racks, datacenter)| vec![datacenter; *racks]).collect();
        Losses { racks, episodes: Vec::new() }
    }

    pub fn begin_episode(&mut self, settled: u64, began: u64) {
        self.episodes.push(Episode { settled, began, ..Episode::default() });
    }

    pub fn record(&mut self, node: usize, lost: Lost, world: &World) {
        self.add(node, lost, world.now, world);
    }

    pub fn record_lost_marker(&mut self, rack: usize) {
        self.episodes.last_mut().expect("a loss is part of an episode").unmarked.insert(rack);
    }

    pub fn record_departure(&mut self, rack: usize) {
        self.episodes.last_mut().expect("a departure is part of an episode").departed.insert(rack);
    }

    /// A node that was removed is no replica until all others know that it is back.
    pub fn record_removal(&mut self, node: usize, lost: Lost, world: &World) {
        self.add(
            node,
            lost,
            world.nodes.iter().filter_map(|node| node.place.learns_at).fold(world.now, u64::max),
            world,
        );
    }

    fn add(&mut self, node: usize, lost: Lost, at: u64, world: &World) {
        let place = &world.nodes[node].place;
        let only_copy_since = if lost.data { only_copy_since(node, world) } else { None };
        let loss = Loss { at, datacenter: place.datacenter, rack: place.rack, lost, only_copy_since };
        self.episodes.last_mut().expect("a loss is part of an episode").losses.push(loss);
    }

    /// Returns true if any host has lost more than its unsynced records at this time or later.
    pub fn has_any_since(&self, since: u64) -> bool {
        let losses = self.episodes.iter().flat_map(|episode| &episode.losses);
        losses.filter(|loss| loss.lost.data || !loss.lost.keeps_decisions).any(|loss| loss.at >= since)
    }

    /// Returns the number of racks that have lost state in the last episode.
    pub fn racks_of_episode(&self) -> usize {
        self.episodes.last().map_or(0, Episode::racks)
    }

    pub fn racks_of(&self, datacenter: u32) -> usize {
        self.racks.iter().filter(|one| **one == datacenter).count()
    }

    /// Returns the most racks of a datacenter with such a loss in one episode, among the episodes that concern this period.
    pub fn most_racks(&self, datacenter: u32, period: RangeInclusive<u64>, is_meant: fn(Lost) -> bool) -> usize {
        let racks = |episode: &Episode| {
            let near = || episode.losses.iter().filter(|loss| loss.datacenter == datacenter && is_meant(loss.lost));
            let is_concerned = episode.settled <= *period.end() && near().any(|loss| loss.at >= *period.start());
            is_concerned.then(|| near().map(|loss| loss.rack).collect::<BTreeSet<_>>().len())
        };
        self.episodes.iter().filter_map(racks).max().unwrap_or(0)
    }

    /// Returns the start of the episode from which the cluster has not recovered at this time.
    pub fn episode_start(&self, time: u64) -> u64 {
        self.episodes.iter().map(|episode| episode.began).rfind(|began| *began <= time).unwrap_or(0)
    }

    pub fn is_only_rack(&self, rack: usize) -> bool {
        self.racks_of(self.racks[rack]) == 1
    }

    pub fn excuses(&self, request: &Request) -> bool {
        let is_later = |episode: &&Episode| episode.losses.iter().any(|loss| loss.at >= request.began);
        self.episodes.iter().filter(is_later).any(|episode| self.is_lost_in(episode, request))
    }

    /// Returns true for a write at `dc_one` whose only host may have lost its disk, or its power before the sync.
    pub fn includes_holder_of(&self, request: &Request) -> bool {
        let takes = |episode: &Episode, loss: &Loss| {
            let is_near = loss.datacenter == request.datacenter && loss.at >= request.began;
            is_near && loss.lost.log && request.ended() >= episode.settled
        };
        let is_taken = |episode: &Episode| episode.losses.iter().any(|loss| takes(episode, loss));
        request.level == Level::One && (self.episodes.iter().any(is_taken) || self.excuses(request))
    }

    /// Returns true if a datastore has lost its data while no other one had the request, and the logs had overflowed.
    pub fn has_lost_only_copy(&self, request: &Request) -> bool {
        let has_had = |loss: &Loss| {
            loss.datacenter == request.datacenter
                && loss.at >= request.began
                && loss.only_copy_since.is_some_and(|since| since <= request.ended())
        };
        self.episodes.iter().any(|episode| request.ended() >= episode.settled && episode.losses.iter().any(has_had))
    }

    /// Returns true if no rack may have stayed complete while another one lost state. A datastore without its marker is not
    /// complete, so it cannot show that it has all keys of a source that is lost before the rebuild.
    pub fn has_struck_all_racks(&self) -> bool {
        self.episodes.iter().any(|episode| {
            let mut racks: BTreeSet<usize> = episode.losses.iter().map(|loss| loss.rack).collect();
            if episode.losses.iter().any(|loss| loss.lost.data) {
                racks.extend(&episode.unmarked);
            }
            racks.len() == self.racks.len()
        })
    }

    /// Returns true if every log that knew of the request may be lost, so that no node can report its loss.
    pub fn may_be_forgotten(&self, request: &Request) -> bool {
        self.episodes.iter().any(|episode| {
            let logs = || episode.losses.iter().filter(|loss| loss.lost.may_forget(request));
            logs().any(|loss| loss.at >= request.began)
                && (request.ended() >= episode.settled
                    || episode.racks_without(|lost| lost.may_forget(request)) == self.racks.len())
        })
    }

    /// Returns true if a majority of the request's datacenter has lost its logs before all replicas had the request.
    pub fn includes_logs_of(&self, request: &Request) -> bool {
        let racks = self.racks_of(request.datacenter);
        self.episodes.iter().filter(|episode| request.ended() >= episode.settled).any(|episode| {
            let is_near = |loss: &&Loss| loss.datacenter == request.datacenter && loss.lost.may_forget(request);
            let near = || episode.losses.iter().filter(is_near);
            near().any(|loss| loss.at >= request.began)
                && 2 * near().map(|loss| loss.rack).collect::<BTreeSet<_>>().len() > racks
        })
    }

    fn is_lost_in(&self, episode: &Episode, request: &Request) -> bool {
        let near = || {
            episode.losses.iter().filter(|loss| loss.datacenter == request.datacenter && loss.lost.may_take(request))
        };
        let taking = episode.losses.iter().filter(|loss| loss.lost.may_take(request));
        let all_racks = taking.map(|loss| loss.rack).collect::<BTreeSet<_>>().len();
        let loses_data = episode.losses.iter().any(|loss| loss.lost.data);
        if episode.racks_without(|lost| lost.may_take(request)) == self.racks.len() && loses_data {
            return true;
        }
        let is_unsynced = request.ended().saturating_add(SYNC_PERIOD) >= episode.settled;
        let is_forgotten = episode.racks_without(|lost| lost.may_forget(request)) == self.racks.len();
        if request.level == Level::One && is_unsynced && is_forgotten {
            return true;
        }
        // A datastore that loses its data gets them back from its log and one complete replica.
        let may_lose = |loss: &Loss| loss.at >= request.began && (loss.lost.may_forget(request) || all_racks > 1);
        let racks = self.racks_of(request.datacenter);
        let is_majority = 2 * near().map(|loss| loss.rack).collect::<BTreeSet<_>>().len() > racks;
        // A quorum write survives the loss of all its logs, because the leader's datastore has it.
        request.ended() >= episode.settled
            && near().any(may_lose)
            && (request.level == Level::One
                || racks == 1
                || is_majority && (loses_data || near().any(|one| one.lost.reloads)))
    }
}
