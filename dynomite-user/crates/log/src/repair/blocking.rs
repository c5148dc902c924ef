//! A leader decides nothing about a key that its datastore lacks. A call waits for the keys that it names. A script may use other
//! keys, too, so it gets the list of all such keys, and the recorder stops it at one of them.
//!
//! The leader waits until a majority of its datacenter is known to lack the key, and while a working replica has not
//! answered. If the key expired before an extension arrived, the leader also waits for replicas that are down, until the
//! new deadline. That deadline is part of the dirty key, so files and copies carry it.

use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;
use dynomite_protocol::resp::encode;
use dynomite_protocol::{Database, Request};

use super::fetch::SLOW_TIMEOUT;
use super::key::{Cause, KeyRepair, KeyState};
use super::queue::Queue;
use crate::datastore::batch::each_request;
use crate::datastore::request::needs_refused_value;
use crate::model::call::Call;
use crate::model::position::NodeId;
use crate::model::trouble::Trouble;
use crate::storage::stale::Staleness;
use crate::transport::message::Content;
use crate::transport::pull::ANSWER_TIMEOUT;
use crate::transport::view::View;

/// A script waits so long for the copy of any key, so that it is stopped only if no replica gives one.
const SCRIPT_PATIENCE: Duration = Duration::from_millis(100);

impl Queue {
    /// Returns true if a decision about this key must wait, because another replica may have a better value. Time ends that
    /// wait only for a refused key, whose request then fails, and for a slow minority if the key may only have been evicted.
    fn awaits_copy(&self, key: &[u8], view: &View) -> bool {
        let Some(repair @ KeyRepair { state: KeyState::Fetching(attempts), .. }) = self.get(key) else {
            return false;
        };
        if !repair.causes.concern_datacenter() {
            return false;
        }
        // A copy from another datacenter comes only after that one's backlog, and the key was served during the partition.
        let is_local = repair.causes.has(Cause::Remote)
            && view.ring.datacenters() > 1
            && repair.staleness < Some(Staleness::Awaited);
        if repair.misses_extension(view) && !is_local {
            return true;
        }
        if repair.trouble() == Trouble::Lacks && matches!(repair.staleness, Some(Staleness::Behind | Staleness::Ahead))
        {
            return false;
        }
        if repair.misses_extension(view) {
            return attempts.has_met_tainted
                || view.members.group().any(|id| id != view.id && !attempts.tried.contains(&id));
        }
        let may_have_it = |id: NodeId| {
            id != view.id
                && !attempts.tried.contains(&id)
                && view.peers.report(id, view.now).is_none_or(|report| report.content == Content::Whole)
        };
        if repair.causes.has(Cause::Refused) {
            return view.now.since(repair.since) < ANSWER_TIMEOUT && view.others().any(|member| may_have_it(member.id));
        }
        let will_answer = |id: NodeId| may_have_it(id) && view.peers.follows_log(id, view.now);
        let (group, unanswered) = (view.members.group(), view.members.group().filter(|id| may_have_it(*id)));
        // A key that may only have been evicted usually exists nowhere, so no slow replica or other datacenter holds it up.
        let is_overdue =
            repair.causes.are_only_eviction() && view.now.since(repair.since) >= view.extended(SLOW_TIMEOUT);
        2 * unanswered.count() >= group.count()
            || !is_overdue && view.members.group().any(will_answer)
            || repair.causes.are_recorded() && !is_local && view.others().any(|member| will_answer(member.id))
    }

    /// Such a key would seem to be missing or old. A client can still delete it.
    pub fn needs_refused_key(&self, call: &Call) -> bool {
        let mut needs_any = false;
        each_request(if self.count_refused() == 0 { &[] } else { &call.frames }, |request| {
            needs_any |=
                needs_refused_value(request) && request.keys().any(|key| self.is_refused(&call.database().name(key)));
        });
        needs_any
    }

    pub fn lacks_keys_of(&self, call: &Call, view: &View) -> bool {
        let lacks = |key: &[u8]| self.awaits_copy(&call.database().name(key), view);
        let mut lacks_any = false;
        if self.wants_any() {
            each_request(&call.frames, |request| {
                lacks_any |= request.keys().any(lacks) || self.lacks_sorted_keys(request, call.database(), view);
            });
        }
        lacks_any
    }

    /// SORT also reads the keys that its patterns name.
    fn lacks_sorted_keys(&self, request: &Request<'_>, database: Database, view: &View) -> bool {
        let words = request.arguments().skip(2).take_while(|_| request.command.name.starts_with("sort"));
        words.filter_map(|word| Some(&word[..word.iter().position(|byte| *byte == b'*')?])).any(|prefix| {
            let mut keys = self.lacking_keys(view).map(|(name, _)| Database::of_name(name));
            keys.any(|(own, key)| own == database && key.starts_with(prefix))
        })
    }

    /// Returns the keys that a script must not use. A key that may only have been evicted is not among them.
    fn lacking_keys<'a>(&'a self, view: &'a View) -> impl Iterator<Item = (&'a Bytes, &'a KeyRepair)> {
        let keys = self.iter().take_while(|_| self.wants_any());
        keys.filter(|(key, repair)| {
            repair.causes.are_recorded() && (self.is_refused(key) || self.awaits_copy(key, view))
        })
    }

    /// Returns true if a decision must wait for the copy of a key.
    pub fn waits_for_keys(&self, call: &Call, since: Moment, view: &View) -> bool {
        let is_recent = |since| view.now.since(since) < SCRIPT_PATIENCE;
        self.lacks_keys_of(call, view)
            || call.has_scripts && is_recent(since) && self.lacking_keys(view).any(|(_, one)| is_recent(one.since))
    }

    /// Returns the keys at which the recorder stops a script, as bulk strings. The script may select any database.
    pub fn forbidden_keys(&self, view: &View) -> Vec<u8> {
        let mut keys = Vec::new();
        self.lacking_keys(view).for_each(|(name, _)| encode::bulk(Database::of_name(name).1, &mut keys));
        keys
    }
}
