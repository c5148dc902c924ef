//! Starts a replica from its files.
//!
//! | the files | the replica |
//! |---|---|
//! | are of this boot, or were closed in order | goes on as it was |
//! | are of another boot, and were synced before each promise | stays the same voter, and begins a new own stream |
//! | are of another boot, and were relaxed | becomes a new incarnation |
//! | are missing, damaged or a copy | becomes a new incarnation |

use bytes::Bytes;

use crate::base::rules::Rule;
use crate::consensus::election::Election;
use crate::context::Context;
use crate::model::effect::FUNCTIONS;
use crate::model::position::{Origin, Vector};
use crate::repair::Repair;
use crate::repair::bridge::Bridge;
use crate::repair::losses::Losses;
use crate::repair::queue::Queue;
use crate::repair::resync::ResyncCause;
use crate::replica::Replica;
use crate::replica::retention::checkpoints::Checkpoints;
use crate::state::ReplicaState;
use crate::state::identity::{Identity, OwnStream};
use crate::state::phase::Phase;
use crate::storage::archive::Archive;
use crate::storage::delivery::Delivery;
use crate::storage::log::Log;
use crate::storage::record::{Recovered, State};
use crate::transport::message::FileState;

impl Replica {
    pub fn open(recovered: Recovered, cx: &mut Context) -> Replica {
        let whole = recovered.tokens().clone();
        let (is_first, is_durable) = (whole != cx.tokens, recovered.is_durable());
        let Recovered { state, entries, proposed, dirty, applied, delivered, mut parent, mut is_damaged, .. } =
            recovered;
        let log = cx.random.u64(..);
        let identity = match &state {
            Some(state) => Identity::recover(state, parent),
            None => {
                let parents = cx.settings.parents.iter().filter(|(tokens, _)| tokens.overlaps(&cx.tokens));
                parents.for_each(|(_, history)| parent.join(history));
                Identity::new(log, parent)
            }
        };
        let is_complete = |state: &State| {
            !recovered.is_copy && (recovered.is_closed || state.boot == cx.settings.boot && !recovered.has_zeroed_tail)
        };
        let (is_new, is_complete) = (state.is_none(), state.as_ref().is_some_and(is_complete));
        // A merged shard is not whole before it has read its marker.
        let continues = state.as_ref().is_some_and(|state| state.is_whole || !recovered.ancestors.is_empty());
        let checkpoint = cx.checkpoint.as_ref().filter(|_| continues);
        let checkpoints =
            Checkpoints::new(checkpoint.and_then(|manifest| manifest.start_of(&cx.tokens)), recovered.is_copy);
        let State { origin, voted, base, floor, is_whole, .. } = state.unwrap_or_default();
        let is_own = |key: &Bytes| !is_first || key == FUNCTIONS || cx.is_in_range(key);
        let queue = Queue::recover(dirty.into_iter().filter(|(key, _)| is_own(key)), recovered.stale, cx.now);
        let archive = Archive::recover(recovered.files, recovered.ancestors, cx.now);
        let mut replica = Replica {
            state: ReplicaState {
                log: Log { reduced: recovered.reduced, archive, ..Log::default() },
                election: Election::new(origin, voted, base),
                identity,
                stream: OwnStream::default(),
                phase: Phase::new(is_whole),
                applied,
                speculation: Default::default(),
                eviction: Default::default(),
                rewind: None,
            },
            repair: Repair::recover(
                queue,
                Bridge::recover(recovered.skip),
                Losses::recover(recovered.loss, recovered.unread),
            ),
            delivery: Delivery::recover(delivered),
            holds_entries: false,
            flushes: Default::default(),
            rivals: Default::default(),
            retirement: Default::default(),
            streams: Default::default(),
            feed: Default::default(),
            backlog: Default::default(),
            unconfirmed: Default::default(),
            stabilities: Default::default(),
            checkpoints,
            levels: Default::default(),
            reload: Default::default(),
            search: None,
            files: Default::default(),
            syncs: Default::default(),
            window: Default::default(),
            recall: Default::default(),
            replay: Default::default(),
            listing: Default::default(),
            executor: Default::default(),
            held: Default::default(),
            session: Default::default(),
            markers: Default::default(),
            pace: Default::default(),
        };
        replica.markers.set_tokens(&cx.tokens);
        replica.state.log.store.skip_to(&floor);
        for entry in entries {
            cx.see(entry.micros);
            if replica.state.log.accepts(&entry) {
                // The process may have ended between a commit and the record of the state behind it.
                replica.state.election.note_recovered(&entry);
                replica.state.log.store.append(entry, cx.now);
            } else if !entry.is_within(replica.state.log.logged()) {
                is_damaged = true;
                replica.repair.losses.on_unread(&entry);
            }
        }
        is_damaged |= !replica.state.election.recover_proposed(proposed, &replica.state.log);
        replica.state.election.proposed().iter().for_each(|entry| cx.see(entry.micros));
        replica.state.applied.meet(replica.state.log.logged());
        replica.state.applied.join(replica.state.log.floor());
        replica.streams.add_known(replica.state.log.logged());
        replica.state.stream.inherit(origin, replica.state.log.logged().get(origin));
        if is_damaged {
            replica.state.log.archive.set_state(FileState::Damaged);
            replica.require_full_resync(ResyncCause::DamagedFile, cx);
        } else if !is_new {
            replica.state.log.archive.set_state(FileState::Intact);
        }
        if !is_new && !is_complete {
            replica.streams.on_incomplete_files([origin, replica.state.election.base().stream]);
        }
        let keeps_promises = is_durable && !recovered.is_copy && replica.must_sync(cx);
        if is_damaged || !is_complete || recovered.may_lag_datastore == Some(true) {
            replica.markers.on_incomplete_log();
            replica.syncs.on_interrupted(voted);
        }
        if is_new || (is_damaged || !is_complete && !keeps_promises) && Rule::Incarnation.holds() {
            replica.renew_incarnation(cx);
        } else if !is_complete && keeps_promises {
            // Entries at `dc_one` leave before their sync, so another replica may have further ones of the old stream.
            replica.state.stream.renew(Origin::random(&mut cx.random));
        }
        if is_first {
            replica.begin_part(&whole, cx);
        } else {
            replica.sync_at_once(cx);
            replica.begin_file(false, cx);
        }
        replica
    }

    /// Lets a new log begin behind these entries.
    pub fn begin_at(&mut self, floor: &Vector, cx: &mut Context) {
        self.state.log.store.skip_to(floor);
        self.state.log.archive.forget_files();
        self.begin_file(true, cx);
    }
}
