//! Says when a replica may vote, and when it may stand for election.
//! `has_answered` is true once this process has read the marker of its datastore.

use super::ReplicaState;
use crate::base::coverage::Branch;
use crate::base::rules::Rule;
use crate::model::entry::Term;
use crate::model::position::NodeId;
use crate::model::recovery::Keys;
use crate::state::phase::Stage;
use crate::transport::view::View;

impl ReplicaState {
    /// The vote of a replica without voters counts only in a unanimous election, so the candidate must know every holder.
    /// Its own witness may have lost the shard with its disk.
    pub fn may_vote_for(&self, candidate: NodeId, position: (Term, u64), has_answered: bool, view: &View) -> bool {
        let knows_holders = || view.members.near().all(|one| one.is_owner || view.peers.lists(candidate, one.id));
        Branch::UnknownHolder.record_if(|| self.election.voters().is_empty() && !knows_holders());
        // The positions of two logs say nothing about decisions that one of them has skipped.
        let has_dropped = view.peers.last_report(candidate).is_none_or(|one| one.logged.includes(self.log.floor()));
        !self.awaits_witnesses(view)
            && !self.withholds_vote(Some((candidate, position)), has_answered, view)
            && (has_dropped || !Rule::History.holds())
            && (!self.election.voters().is_empty() || knows_holders())
    }

    /// New owners that have heard no complete replica may not know that the shard has voters.
    pub fn may_stand(&self, has_answered: bool, view: &View) -> bool {
        (self.phase.is_whole() || !self.election.voters().is_empty() || view.has_other_copy())
            && !self.awaits_witnesses(view)
            && !self.withholds_vote(None, has_answered, view)
    }

    /// Returns true while a leader that is elected with this replica's vote might lack decisions that its datastore has.
    /// `candidate` is another replica with the position of its last decision.
    fn withholds_vote(&self, candidate: Option<(NodeId, (Term, u64))>, has_answered: bool, view: &View) -> bool {
        let is_ahead = || {
            view.sources().next().is_some()
                && matches!(self.judge(view), Keys::Ahead | Keys::Diverged)
                && !candidate.is_some_and(|candidate| self.is_proposed_by(candidate, view))
        };
        matches!(self.phase.stage(), Stage::Seeking(_) | Stage::SetAside(_))
            && !self.election.is_voter()
            && (!has_answered || is_ahead() || self.may_be_adopted(view))
    }
}
