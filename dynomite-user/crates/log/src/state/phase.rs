//! The phase of a replica: what its datastore is good for. `docs/internals/log.md` has the diagram.
//! Owns: the moves between the phases, all of which go through `Phase::enter`.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;

use crate::base::rules::{Rule, invariant};
use crate::context::status::Status;
use crate::datastore::scan::START;
use crate::model::marker::Marker;
use crate::model::position::{NodeId, Vector};
use crate::transport::message::Content;
use crate::transport::pull::Pull;
use crate::transport::view::View;

/// Entries count as lost when no reachable log has got them within this time.
pub const SUPPLY_TIME: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub enum Stage {
    /// The datastore needs keys, and has no source yet.
    Seeking(Seeking),
    /// The datastore has keys of an unknown origin, which a rebuild would delete.
    Foreign,
    /// The datastore has this history, which no source includes and which cannot be merged.
    SetAside(Vector),
    Rebuilding(Rebuild),
    /// The datastore has every key, apart from the dirty ones.
    Whole,
    /// Other nodes own the shard, and have its keys.
    Deleting(Deletion),
    Deleted,
}

#[derive(Clone, Default)]
pub struct Seeking {
    /// The entries that the first source had applied when it was found.
    pub backlog: Option<Vector>,
    /// Since when the datastore is known to have writes that no reachable log has.
    pub is_ahead_since: Option<Moment>,
    /// Since when all replicas are heard, and none that needs a source has a better datastore.
    pub is_best_since: Option<Moment>,
    /// That datastore may lack acknowledged writes, so it needs an operator's order to become the source.
    pub awaits_operator: bool,
}

#[derive(Clone)]
pub enum Rebuild {
    /// The source lists its keys when it has applied `after`.
    TheirKeys {
        source: NodeId,
        after: Vector,
        cursor: Bytes,
        session: Option<u64>,
        pull: Pull,
    },
    OwnKeys(Bytes),
    Finishing,
}

#[derive(Clone)]
pub struct Deletion {
    /// `None`: the last keys are listed.
    pub cursor: Option<Bytes>,
    pub keys: Vec<Bytes>,
    pub due: Moment,
}

/// The content of the datastore at the start of its connection, or when it has stopped being whole.
#[derive(Clone, Default)]
pub struct Survey {
    pub marker: Option<Marker>,
    /// The keys of the last batch that made an entry. `None`: they are unknown, or it was a flush.
    pub last_keys: Option<BTreeSet<Bytes>>,
    /// The entries whose replies were read before this connection.
    pub checked: Vector,
    pub keys: u64,
    /// The datastore has only markers of other shards, so the keys are theirs.
    pub is_newcomer: bool,
    /// The keys have lost their marker, and may contain these entries.
    pub unmarked: Option<Vector>,
    pub since: Moment,
}

impl Survey {
    /// Returns the committed entries that the keys contain, or may contain if they have no marker.
    pub fn applied(&self) -> Vector {
        self.marker.as_ref().map(|marker| &marker.applied).or(self.unmarked.as_ref()).cloned().unwrap_or_default()
    }
}

/// A replica that stops takes no more messages, and applies its log. Its last batch writes only the marker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stop {
    #[default]
    Running,
    Sealing,
    Sealed,
}

#[derive(Clone)]
pub struct Phase {
    stage: Stage,
    survey: Survey,
    /// The surveyed keys may be replaced: a source includes their history, or an operator has given them up.
    is_released: bool,
    /// An operator has ordered that they stay, whatever they lack.
    is_resolved: bool,
    stop: Stop,
}

impl Stage {
    pub fn seeking() -> Stage {
        Stage::Seeking(Seeking::default())
    }

    fn name(&self) -> &'static str {
        match self {
            Stage::Seeking(_) => "Seeking",
            Stage::Foreign => "Foreign",
            Stage::SetAside(_) => "SetAside",
            Stage::Rebuilding(_) => "Rebuilding",
            Stage::Whole => "Whole",
            Stage::Deleting(_) => "Deleting",
            Stage::Deleted => "Deleted",
        }
    }

    fn is_without_source(&self) -> bool {
        matches!(self, Stage::Seeking(_) | Stage::Foreign | Stage::SetAside(_))
    }

    fn may_become(&self, next: &Stage) -> bool {
        match next {
            Stage::Seeking(_) => !matches!(self, Stage::Deleted),
            Stage::Foreign | Stage::SetAside(_) | Stage::Rebuilding(_) => self.is_without_source(),
            Stage::Whole => self.is_without_source() || matches!(self, Stage::Rebuilding(Rebuild::Finishing)),
            Stage::Deleting(_) => !matches!(self, Stage::Deleting(_) | Stage::Deleted),
            Stage::Deleted => true,
        }
    }
}

impl Phase {
    pub fn new(is_whole: bool) -> Phase {
        let stage = if is_whole { Stage::Whole } else { Stage::seeking() };
        Phase { stage, survey: Survey::default(), is_released: false, is_resolved: false, stop: Stop::Running }
    }

    pub fn enter(&mut self, next: Stage) {
        invariant!(self.stage.may_become(&next), "a replica moves only along the edges of its diagram");
        if self.stage.name() != next.name() {
            tracing::debug!("the phase changes from {} to {}", self.stage.name(), next.name());
        }
        self.stage = next;
    }

    pub fn stage(&self) -> &Stage {
        &self.stage
    }

    #[inline]
    pub fn is_whole(&self) -> bool {
        matches!(self.stage, Stage::Whole)
    }

    pub fn is_without_source(&self) -> bool {
        self.stage.is_without_source()
    }

    pub fn is_foreign(&self) -> bool {
        matches!(self.stage, Stage::Foreign)
    }

    pub fn is_rebuilding(&self) -> bool {
        matches!(self.stage, Stage::Rebuilding(_))
    }

    /// Returns true while the datastore may have wrong keys that are not dirty.
    pub fn is_scanning(&self) -> bool {
        matches!(&self.stage, Stage::Rebuilding(rebuild) if !matches!(rebuild, Rebuild::Finishing))
    }

    /// Returns true if the datastore gets the entries of the log.
    #[inline]
    pub fn follows_log(&self) -> bool {
        matches!(self.stage, Stage::Whole | Stage::Rebuilding(_))
    }

    pub fn is_deleting(&self) -> bool {
        matches!(self.stage, Stage::Deleting(_) | Stage::Deleted)
    }

    pub fn seeking_mut(&mut self) -> Option<&mut Seeking> {
        if let Stage::Seeking(seeking) = &mut self.stage { Some(seeking) } else { None }
    }

    #[inline]
    pub fn rebuild_mut(&mut self) -> Option<&mut Rebuild> {
        if let Stage::Rebuilding(rebuild) = &mut self.stage { Some(rebuild) } else { None }
    }

    pub fn deletion_mut(&mut self) -> Option<&mut Deletion> {
        if let Stage::Deleting(deletion) = &mut self.stage { Some(deletion) } else { None }
    }

    pub fn survey(&self) -> &Survey {
        &self.survey
    }

    /// A scan means nothing to a datastore with other content, so a rebuild or a deletion starts again.
    pub fn set_survey(&mut self, survey: Survey) {
        (self.survey, self.is_released, self.is_resolved) = (survey, false, false);
        match &mut self.stage {
            Stage::Whole | Stage::Deleted | Stage::Foreign | Stage::SetAside(_) => {}
            Stage::Deleting(deletion) => deletion.cursor = Some(START),
            Stage::Seeking(_) | Stage::Rebuilding(_) => self.enter(Stage::seeking()),
        }
    }

    /// Returns the surveyed marker if a source must include its history.
    pub fn claim(&self) -> Option<&Marker> {
        self.survey.marker.as_ref().filter(|marker| marker.is_whole && !self.is_released && self.survey.keys > 0)
    }

    pub fn release_keys(&mut self) {
        self.is_released = true;
    }

    pub fn await_operator(&mut self, awaits: bool) {
        let Some(seeking) = self.seeking_mut() else { return };
        if !std::mem::replace(&mut seeking.awaits_operator, awaits) && awaits {
            tracing::error!("{}", Status::INCOMPLETE);
        }
    }

    pub fn awaits_operator(&self) -> bool {
        matches!(self.stage, Stage::Seeking(Seeking { awaits_operator: true, .. }))
    }

    pub fn is_resolved(&self) -> bool {
        self.is_resolved
    }

    /// Takes an operator's order that the keys stay. Returns false if the replica has not waited for one.
    pub fn resolve(&mut self) -> bool {
        self.is_resolved = self.awaits_operator() || matches!(self.stage, Stage::SetAside(_));
        self.is_resolved
    }

    /// The source is lost.
    pub fn restart_rebuild(&mut self) {
        // The datastore may have got keys meanwhile, or may have missed deletions. That must not make it outrank an equal one.
        if self.is_rebuilding() {
            self.survey.keys = self.survey.keys.max(1);
        }
        if matches!(self.stage, Stage::Seeking(_) | Stage::Rebuilding(_)) {
            self.enter(Stage::seeking());
        }
    }

    /// If no replica is complete, any datastore with a position is preferred to this one. Its log has all its writes.
    pub fn rank_last(&mut self) {
        self.survey.marker.iter_mut().for_each(|marker| marker.is_whole = false);
    }

    /// Returns what the other replicas are told about a datastore that has answered. `floor` is that of its log.
    pub fn content(&self, floor: &Vector) -> Content {
        let Survey { marker, keys, is_newcomer, unmarked, .. } = &self.survey;
        let furthest = |marker: &Marker| {
            let mut reached = marker.reached();
            // A source loses the dropped entries that it lacks, and later entries do not make up for those.
            if !reached.includes(floor) && Rule::GapRank.holds() {
                reached.meet(floor);
            }
            reached.beyond(&Vector::default())
        };
        match self.stage {
            Stage::Whole => Content::Whole,
            Stage::Foreign => Content::Unknown,
            _ => Content::Partial {
                entries: marker.as_ref().filter(|marker| marker.is_whole).map_or(0, furthest),
                // The keys of a newcomer belong to other shards, unless a flush has deleted only the marker of this one.
                keys: if *is_newcomer && unmarked.is_none() { 0 } else { *keys },
            },
        }
    }

    /// Returns why the datastore must not be read in this phase.
    pub fn obstacle(&self) -> Option<&'static str> {
        Some(match &self.stage {
            Stage::Whole => return None,
            Stage::Seeking(Seeking { awaits_operator: true, .. }) => Status::INCOMPLETE,
            Stage::Seeking(Seeking { is_ahead_since: Some(_), .. }) => {
                "the datastore has writes that no reachable replica has, and waits for all replicas"
            }
            Stage::Seeking(_) | Stage::Deleting(_) | Stage::Deleted => {
                "the datastore waits for a complete replica, or for all replicas and its rack"
            }
            Stage::Foreign => {
                "the datastore has keys that are not from this cluster: `dynomite import --missing` copies them into it"
            }
            Stage::SetAside(_) => Status::DIVERGED,
            Stage::Rebuilding(_) => "the datastore is being rebuilt from another replica",
        })
    }

    pub fn stop(&self) -> Stop {
        self.stop
    }

    pub fn advance_stop(&mut self, next: Stop) {
        invariant!(next >= self.stop, "a replica that has begun to stop never runs again");
        if next != self.stop {
            tracing::debug!("the replica is {next:?}");
        }
        self.stop = next;
    }

    pub fn has_unique_writes(&self) -> bool {
        matches!(self.stage(), Stage::SetAside(_) | Stage::Seeking(Seeking { is_ahead_since: Some(_), .. }))
    }

    /// The listed keys may belong to another part of the shard now.
    pub fn restart_deletion(&mut self) {
        if let Some(Deletion { cursor, .. }) = self.deletion_mut() {
            *cursor = Some(START);
        }
    }

    /// Returns true while the replica needs keys, and knows no replica that has them.
    pub fn seeks_source(&self, view: &View) -> bool {
        !self.is_whole() && view.members.is_owner(view.id) && view.sources().next().is_none()
    }

    /// Returns true once the source's keys are listed.
    pub fn checks_own_keys(&self) -> bool {
        matches!(self.stage(), Stage::Rebuilding(one) if !matches!(one, Rebuild::TheirKeys { .. }))
    }

    /// Returns for how long the datastore has been ahead of all logs.
    pub fn go_on_seeking(&mut self, is_ahead: bool, view: &View) -> Duration {
        if self.seeking_mut().is_none() {
            self.enter(Stage::seeking());
        }
        let Some(seeking) = self.seeking_mut() else { return Duration::ZERO };
        seeking.is_ahead_since = seeking.is_ahead_since.or(Some(view.now)).filter(|_| is_ahead);
        seeking.is_ahead_since.map_or(Duration::ZERO, |since| view.now.since(since))
    }

    /// The datastore is still the best one. Returns for how long it has been that.
    pub fn go_on_as_best(&mut self, since: Moment, view: &View) -> Duration {
        self.seeking_mut().into_iter().for_each(|seeking| seeking.is_best_since = Some(since));
        view.now.since(since)
    }

    /// Sets the datastore aside with its history, once the logs have had their time to get its entries.
    pub fn set_aside(&mut self, history: Vector, view: &View) {
        if !matches!(self.stage, Stage::SetAside(_)) {
            if self.go_on_seeking(true, view) < SUPPLY_TIME {
                return;
            }
            tracing::error!(
                "this datastore and the other replicas each have writes that the other side lacks, and they cannot be merged; \
                 the datastore stays as it is until you run `dynomite admin resolve` at a node whose keys must stay"
            );
        }
        self.enter(Stage::SetAside(history));
    }
}
