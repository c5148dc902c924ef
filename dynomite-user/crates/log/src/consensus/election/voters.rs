//! The leader changes the voters, one at a time, until they are the owners of the shard.

use smallvec::SmallVec;

use super::{Election, Role};
use crate::base::rules::invariant;
use crate::context::Context;
use crate::model::entry::Voter;
use crate::model::position::{NodeId, Origin};
use crate::storage::store::Store;
use crate::transport::message::Content;
use crate::transport::view::View;

impl Election {
    /// Finds out whether `change_voters` may have work before the next change of a member or an incarnation.
    pub fn review_voters(&mut self, view: &View) {
        let Role::Leader(own) = &self.role else { return };
        let is_current = |Voter(id, origin): &Voter| {
            let known = if *id == view.id { Some(self.origin) } else { own.followers.get(id).map(|one| one.origin) };
            view.members.is_owner(*id) && known.is_none_or(|known| known == *origin || known == Origin::default())
        };
        let are_final = self.voters().len() == view.members.group().count() && self.voters().iter().all(is_current);
        if let Role::Leader(own) = &mut self.role {
            own.has_final_voters = are_final;
        }
    }

    /// Removes one voter that no longer exists, or adds one replica that follows. No decision may be in progress in the datastore.
    pub fn change_voters(&mut self, store: &Store, cx: &mut Context) {
        let Role::Leader(own) = &self.role else { return };
        if !self.is_established(store) || *self.voters() != *self.base.voters {
            return;
        }
        let follower = |id: NodeId| own.followers.get(&id).filter(|follower| follower.round > 0);
        let origin_of = |id: NodeId| if id == cx.id { Some(self.origin) } else { follower(id).map(|one| one.origin) };
        let with_new_id = |voter: &Voter| {
            let present = || cx.members.group().find(|id| origin_of(*id) == Some(voter.1));
            Voter(if cx.members.is_replica(voter.0) { voter.0 } else { present().unwrap_or(voter.0) }, voter.1)
        };
        let mut voters: SmallVec<Voter, 8> = self.voters().iter().map(with_new_id).collect();
        let owners = || cx.members.near().filter(|member| member.is_owner).map(|member| member.id);
        let has_keys = |id| id == cx.id || cx.peers.report(id, cx.now).is_some_and(|one| one.content == Content::Whole);
        let copies = |id| cx.peers.last_report(id).is_some_and(|one| one.content != Content::Whole);
        // A holder votes until a complete owner has taken its place, and while it may have to lead.
        let has_successor = voters.len() > owners().count() && owners().any(has_keys) && !owners().any(copies);
        let is_spare = |id| has_successor && !cx.members.is_owner(id) && id != cx.id;
        let is_gone = |voter: &Voter| {
            !cx.members.is_replica(voter.0) || is_spare(voter.0) || origin_of(voter.0).is_some_and(|one| one != voter.1)
        };
        // A change counts from its proposal on, so the other voters must be able to commit it.
        let may_go = |gone: &Voter| {
            let answers = |voter: &&Voter| {
                self.stands_for(**voter, cx)
                    || own.follower_for(**voter).is_some_and(|(id, _)| cx.peers.is_reachable(id, cx.now))
            };
            2 * voters.iter().filter(|voter| *voter != gone).filter(answers).count() >= voters.len()
        };
        // A replica that joins would enlarge the majority before it can serve, so its failure could stop the shard.
        let has_room = own.vacancies > 0 || voters.len().is_multiple_of(2);
        let newcomer = |id: NodeId| {
            let has_decisions = id == cx.id || follower(id).is_some_and(|one| one.number >= one.due.max(own.opening));
            let new = Voter(id, origin_of(id).filter(|_| has_decisions && (has_room || has_keys(id)))?);
            voters.iter().all(|voter| voter.0 != new.0 && voter.1 != new.1).then_some(new)
        };
        match voters.iter().position(|voter| is_gone(voter) && may_go(voter)) {
            Some(at) => _ = voters.remove(at),
            None => owners().find_map(newcomer).into_iter().for_each(|voter| voters.push(voter)),
        }
        if *voters != *self.voters() {
            invariant!(voters.len().abs_diff(self.voters().len()) <= 1, "the voters change one at a time");
            tracing::debug!(
                "proposes the voters {:?}",
                voters.iter().map(|voter| cx.ring.name(voter.0).to_string()).collect::<Vec<_>>()
            );
            let seats = (self.voters().len() + own.vacancies).min(owners().count());
            if let Role::Leader(own) = &mut self.role {
                own.vacancies = seats.saturating_sub(voters.len());
            }
            self.propose_empty(Some(voters.to_vec()), store, cx);
        }
    }

    /// Returns true if the other replicas could elect no leader after this node has left the ring.
    pub fn is_needed(&self, view: &View) -> bool {
        let (all, others) = (view.members.group().count(), view.members.group().filter(|id| *id != view.id));
        let reachable = others.filter(|id| view.peers.report(*id, view.now).is_some()).count();
        self.is_voter() && reachable + 1 < all && 2 * reachable <= all
    }
}
