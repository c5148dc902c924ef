//! The markers of a merge. The smallest marker of a token counts, so the merged marker is written first, and takes effect with
//! the one command that deletes the others.

use dynomite_protocol::resp::encode;
use dynomite_ring::TokenSet;

use super::ShardMerge;
use crate::datastore::batch::Frames;
use crate::model::effect::Value;
use crate::model::marker::{Lineage, Marker, Place, tokens_of_field};
use crate::storage::ancestors::Seal;
use crate::transport::message::{Fitness, MergeStep};
use crate::writer::Writer;
use crate::writer::datastore::Sender;
use crate::writer::shard::Shard;

/// The commands of `change_markers`.
const COMMANDS: usize = 5;

impl Writer {
    /// Returns the id and the marker of each part. `None`: a part is not at rest.
    pub(super) fn sealed_markers(&self, tokens: &TokenSet) -> Option<Vec<(u64, Marker)>> {
        let marker_of = |Shard { replica, cx, .. }: &Shard| {
            let replica = replica.as_ref()?;
            let is_at_rest = replica.fitness(cx) == Fitness::Fit
                && !replica.report(cx).history.has_stale_keys
                && replica.election().leader(cx).is_some()
                && replica.is_level()
                && replica.election().proposed().is_empty()
                && cx.members.replicas().all(|member| member.is_owner);
            let marker = replica.marker_for_merge()?;
            (is_at_rest && !marker.author?.flushes.is_suspect).then(|| (cx.tokens.id(), marker.clone()))
        };
        self.parts_of(tokens).map(marker_of).collect()
    }

    pub(super) fn write_merged_marker(&mut self, merge: &mut ShardMerge, parts: &[(u64, Marker)]) {
        let lineage = Lineage { log: self.cx.random.u64(..), copies: 1 };
        let mut merged = Marker { lineage, is_whole: true, is_sealed: true, ..Marker::default() };
        for (_, part) in parts {
            merged.applied.join(&part.applied);
        }
        merged.author = parts.iter().filter_map(|(_, part)| part.author).max_by_key(|one| (one.ahead_until, one.era));
        merge.merged = Seal::of(&merged);
        let (place, positions) = (Place::of(&merge.tokens), self.cx.names.positions.clone());
        // A datastore that denies HDEL shows that here, while the parts still have their logs.
        let delete: &[&[u8]] = &[b"HDEL", positions.as_bytes(), &place.written];
        self.change_markers(merge, [delete, &[b"HSET", positions.as_bytes(), &place.field, &merged.encode()]]);
    }

    pub(super) fn delete_replaced_markers(&mut self, merge: &ShardMerge) {
        let places: Vec<Place> = merge.replaced_markers.iter().map(Place::of).collect();
        let lists: Vec<String> = places.iter().map(|place| self.cx.settings.own_key(&place.recorded)).collect();
        let positions = self.cx.names.positions.clone();
        let mut delete: Vec<&[u8]> = vec![b"HDEL", positions.as_bytes()];
        delete.extend(places.iter().flat_map(|place| [&place.field[..], &place.written[..]]));
        let mut unlink: Vec<&[u8]> = vec![b"UNLINK"];
        unlink.extend(lists.iter().map(String::as_bytes));
        self.change_markers(merge, [&delete, &unlink]);
    }

    /// Executes these commands in the database of the markers, and then reads all markers.
    fn change_markers(&mut self, merge: &ShardMerge, commands: [&[&[u8]]; 2]) {
        let mut bytes = self.cx.names.select_own.clone();
        for command in commands {
            encode::command(command, &mut bytes);
        }
        encode::command(&["HGETALL", &self.cx.names.positions], &mut bytes);
        bytes.extend(&self.cx.names.select_first);
        let sender = Sender::Merge(merge.own.attempt);
        self.datastore.send(sender, &mut bytes.into(), self.memcached.as_deref_mut(), &mut self.out);
    }

    /// Handles the replies to `change_markers`, and returns their length. `None`: they are incomplete.
    #[cold]
    pub(in crate::writer) fn on_merge_replies(&mut self, attempt: u64, inbox: &[u8]) -> Option<usize> {
        let replies: Vec<&[u8]> = Frames(inbox).take(COMMANDS).collect();
        let [_, _, _, fields, _] = replies[..] else { return None };
        let marked: Vec<TokenSet> =
            Value::of(fields).texts().into_iter().step_by(2).filter_map(tokens_of_field).collect();
        // A replica without a marker of its own depends on a larger one, which the merge may delete.
        let are_all_marked = self.replicas().all(|(_, cx)| marked.contains(&cx.tokens));
        if let Some(merge) = &mut self.merge
            && (merge.own.attempt, merge.own.step) == (attempt, MergeStep::Quiet)
        {
            if let Some(error) = replies.iter().find(|reply| reply.starts_with(b"-")) {
                tracing::warn!("the datastore refuses a merged marker: {}", error[1..].trim_ascii_end().escape_ascii());
                merge.fail("the datastore refuses its marker");
            } else if are_all_marked {
                let is_replaced = |tokens: &TokenSet| tokens.overlaps(&merge.tokens) && *tokens != merge.tokens;
                merge.replaced_markers = marked.into_iter().filter(is_replaced).collect();
                merge.own.step = MergeStep::Level;
            } else {
                merge.fail("a shard of this node has no marker yet");
            }
        }
        Some(replies.iter().map(|reply| reply.len()).sum())
    }
}
