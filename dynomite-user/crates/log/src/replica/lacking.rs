//! A leader decides nothing about a key that its datastore lacks. A call waits for the keys that it names. A script may use other
//! keys, too, so it gets the list of all such keys, and the recorder stops it at one of them.
//!
//! The leader waits while a complete, reachable replica has not answered. If the key expired before an extension
//! arrived, the leader also waits for replicas that are down, until the new deadline. That deadline is part of the
//! doubt, so files and copies carry it.

use std::time::Duration;

use bytes::Bytes;
use dynomite_protocol::resp::encode;
use dynomite_protocol::{Database, Request};

use super::Replica;
use super::copying::ANSWER_TIMEOUT;
use super::execute::Job;
use crate::batch::each_request;
use crate::call::{Call, needs_leader};
use crate::context::Context;
use crate::doubts::{Doubt, Trouble};
use crate::effect::forms::Form;
use crate::message::Content;

/// A script waits so long for the copy of any key, so that it is stopped only if no replica gives one.
const SCRIPT_PATIENCE: Duration = Duration::from_millis(100);

impl Replica {
    /// Returns true if a decision about this key must wait, because another replica may have a better value.
    fn awaits_copy(&self, key: &[u8], cx: &Context) -> bool {
        let Some(doubt) = self.doubts.get(key).filter(|doubt| doubt.trouble != Trouble::Differs) else { return false };
        let is_unanswered =
            || cx.reachable().any(|(member, one)| one.content == Content::Whole && !doubt.lacking.contains(&member.id));
        // A key that may only have been evicted is not recorded, and usually exists nowhere.
        cx.now.since(doubt.since) < ANSWER_TIMEOUT
            || cx.wall_micros / 1000 < doubt.extended_to
            || doubt.is_recorded && !self.doubts.refused().contains(key) && is_unanswered()
    }

    /// Such a key would seem to be missing or old. A client can still delete it.
    pub(super) fn needs_refused_key(&self, call: &Call) -> bool {
        let (refused, mut needs_any) = (self.doubts.refused(), false);
        each_request(if refused.is_empty() { &[] } else { &call.frames }, |request| {
            needs_any |= (Form::of(request) != Form::Delete || needs_leader(request))
                && request.keys().any(|key| refused.contains(&*call.database().name(key)));
        });
        needs_any
    }

    pub(super) fn lacks_keys_of(&self, call: &Call, cx: &Context) -> bool {
        let lacks = |key: &[u8]| self.awaits_copy(&call.database().name(key), cx);
        let mut lacks_any = false;
        if self.wants_keys() {
            each_request(&call.frames, |request| {
                lacks_any |= request.keys().any(lacks) || self.lacks_sorted_keys(request, call.database(), cx);
            });
        }
        lacks_any
    }

    /// SORT also reads the keys that its patterns name.
    fn lacks_sorted_keys(&self, request: &Request<'_>, database: Database, cx: &Context) -> bool {
        let words = request.arguments().skip(2).take_while(|_| request.command.name.starts_with("sort"));
        words.filter_map(|word| Some(&word[..word.iter().position(|byte| *byte == b'*')?])).any(|prefix| {
            let mut keys = self.lacking_keys(cx).map(|(name, _)| Database::of_name(name));
            keys.any(|(own, key)| own == database && key.starts_with(prefix))
        })
    }

    /// Returns the keys that a script must not use. A key that may only have been evicted is not among them.
    fn lacking_keys<'a>(&'a self, cx: &'a Context) -> impl Iterator<Item = (&'a Bytes, &'a Doubt)> {
        let doubts = self.doubts.iter().take_while(|_| self.wants_keys());
        doubts.filter(|(key, doubt)| {
            doubt.is_recorded && (self.doubts.refused().contains(*key) || self.awaits_copy(key, cx))
        })
    }

    /// Returns true if a decision must wait for the copy of a key.
    pub(super) fn waits_for_keys(&self, job: &Job, cx: &Context) -> bool {
        let is_recent = |since| cx.now.since(since) < SCRIPT_PATIENCE;
        self.lacks_keys_of(&job.call, cx)
            || job.call.has_scripts
                && is_recent(job.since)
                && self.lacking_keys(cx).any(|(_, one)| is_recent(one.since))
    }

    /// Returns the keys of a database at which the recorder stops a script, as bulk strings.
    pub(super) fn forbidden_keys(&self, database: Database, cx: &Context) -> Vec<u8> {
        let (names, mut keys) = (self.lacking_keys(cx).map(|(name, _)| Database::of_name(name)), Vec::new());
        names.filter(|(own, _)| *own == database).for_each(|(_, key)| encode::bulk(key, &mut keys));
        keys
    }
}
