//! Takes the node's checkpoints, and reloads the datastore from them. An RDB file has the keys of all shards, so both concern all
//! replicas. Each replica says when its part counts (`replica/retention/checkpoints.rs`), and when it needs a reload.

use std::sync::Arc;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_ring::TokenSet;

use super::shard::Shard;
use super::{FileChange, Writer};
use crate::context::status::CheckpointStatus;
use crate::model::checkpoint::{Answer, Manifest, Order, RdbFile, Reloads};
use crate::replica::Replica;

/// The next attempt follows so long after one that a fault has spoiled, after a failure, and after `Answer::Impossible`.
const AFTER_SPOILED: Duration = Duration::from_secs(1);
const AFTER_FAILURE: Duration = Duration::from_secs(5);
const AFTER_IMPOSSIBLE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Checkpoints {
    step: Step,
    take: Retry,
    load: Retry,
    #[cfg(feature = "testing")]
    is_ordered: bool,
}

/// The last attempt has failed for this reason, and the next one waits until this time.
#[derive(Default)]
struct Retry {
    trouble: Option<String>,
    at: Moment,
    /// The node has given up its checkpoint, so the next one ends the trouble.
    has_given_up: bool,
}

#[derive(Default)]
enum Step {
    #[default]
    Idle,
    Taking(Attempt),
    Confirming(Attempt, RdbFile),
    Loading,
    /// The replicas read their markers, and name the keys to revive.
    Loaded,
    Promoting,
}

struct Attempt {
    /// The tokens of the replicas that were complete at its start, and `Writer::rollbacks` at that time.
    tokens: TokenSet,
    rollbacks: u64,
}

impl Checkpoints {
    /// Returns true while the datastore has no keys that a replica could use.
    pub fn is_loading(&self) -> bool {
        matches!(self.step, Step::Loading)
    }
}

impl Writer {
    /// Sets the manifest that the files have. Call it before `open`, and drop the unanswered orders of earlier files.
    pub fn set_checkpoint(&mut self, manifest: Option<Manifest>) {
        let (manifest, takes) = (manifest.map(Arc::new), self.cx.settings.takes_checkpoints);
        self.checkpoints = Checkpoints::default();
        self.set_all(|view| {
            (view.checkpoint, view.expects_checkpoints, view.reloads) = (manifest.clone(), takes, Reloads::Possible);
        });
    }

    pub fn on_checkpoint_answer(&mut self, answer: Answer) {
        let (now, step) = (self.cx.now, std::mem::take(&mut self.checkpoints.step));
        let is_take = matches!(step, Step::Taking(_));
        match (step, answer) {
            (Step::Idle, _) => {}
            (Step::Taking(attempt), Answer::Taken(file)) => {
                self.checkpoints.step = Step::Confirming(attempt, file);
                self.each(|Shard { replica, cx, .. }| replica.iter_mut().for_each(|one| one.on_checkpoint_taken(cx)));
            }
            (Step::Loading, Answer::Done) => {
                self.checkpoints.step = Step::Loaded;
                self.each_replica(Replica::on_reload_tried);
            }
            (_, Answer::Done | Answer::Taken(_)) => {
                tracing::info!("the datastore has loaded the checkpoint, and gets the later writes from the log");
                self.cx.counts.reloads += 1;
                self.checkpoints.load = Retry::default();
            }
            (step, failure) => {
                self.checkpoints.take.at = now + AFTER_SPOILED;
                self.each_replica(Replica::drop_candidate);
                if !is_take {
                    // The datastore may be a master without the revived keys, which the next connection finds out.
                    self.out.closes_datastore |= matches!(step, Step::Promoting);
                    self.each_replica(Replica::on_reload_tried);
                }
                self.on_checkpoint_failure(failure, is_take);
            }
        }
        self.each(|_| {});
        self.publish_checkpoints();
    }

    fn on_checkpoint_failure(&mut self, failure: Answer, is_take: bool) {
        let has_given_up = matches!(failure, Answer::Impossible(_));
        let (why, pause) = match failure {
            Answer::Failed(why) => (why, AFTER_FAILURE),
            Answer::Impossible(why) => {
                self.each_replica(Replica::forget_checkpoint);
                (why, if is_take { AFTER_IMPOSSIBLE } else { AFTER_SPOILED })
            }
            _ => return,
        };
        let why = format!("{}: {why}", if is_take { "no checkpoint can be taken" } else { "the reload has failed" });
        let retry = if is_take { &mut self.checkpoints.take } else { &mut self.checkpoints.load };
        if retry.trouble.as_ref() != Some(&why) {
            tracing::warn!("{why}");
        }
        *retry = Retry { trouble: Some(why), at: self.cx.now + pause, has_given_up };
    }

    /// Lets the next checkpoint begin although the log is short.
    #[cfg(feature = "testing")]
    pub fn order_checkpoint(&mut self) {
        self.checkpoints.is_ordered = true;
    }

    fn each_replica(&mut self, act: fn(&mut Replica)) {
        self.each(|shard| shard.replica.iter_mut().for_each(act));
    }

    /// A reload counts only on the connection that has read its markers.
    pub(super) fn on_connection_of_reload_lost(&mut self) {
        if matches!(self.checkpoints.step, Step::Loaded) {
            self.promote();
        }
    }

    fn promote(&mut self) {
        self.checkpoints.step = Step::Promoting;
        self.out.checkpoint.push(Order::Promote);
    }

    /// Call it after the output of the shards is collected.
    #[cold]
    pub(super) fn advance_checkpoints(&mut self) {
        if !self.cx.is_open || !self.cx.settings.takes_checkpoints {
            return;
        }
        if self.has_cache() && self.cx.checkpoint.is_some() {
            self.each_replica(Replica::forget_checkpoint);
        }
        self.publish_checkpoints();
        match &self.checkpoints.step {
            Step::Idle if self.replicas().any(|(replica, _)| replica.wants_reload()) => self.load_if_possible(),
            Step::Idle => self.take_if_due(),
            Step::Confirming(..) => self.confirm_if_due(),
            Step::Loaded => {
                let has_revived = |replica: &Replica| replica.session().is_established() && !replica.is_searching();
                if self.replicas().all(|(replica, _)| has_revived(replica) || replica.wants_reload()) {
                    self.promote();
                }
            }
            Step::Taking(_) | Step::Loading | Step::Promoting => {}
        }
        // A merge replaces the replicas in several steps.
        if let Some(manifest) = self.cx.checkpoint.as_ref().filter(|_| self.merge.is_none()) {
            self.store_manifest(manifest.file);
        }
    }

    fn has_cache(&self) -> bool {
        self.replicas().any(|(replica, _)| replica.state().eviction.evicts_marker())
    }

    /// Tells the replicas what they can expect.
    fn publish_checkpoints(&mut self) {
        let is_lacked = |replica: &Replica| replica.phase().is_whole() && replica.checkpoint().is_none();
        let reloads = match self.checkpoints.step {
            Step::Loading | Step::Loaded | Step::Promoting => Reloads::InProgress,
            _ if self.cx.now < self.checkpoints.load.at => Reloads::Blocked,
            // Such a replica finds out on its next connection whether the datastore still has its keys.
            _ if self.replicas().any(|(one, _)| is_lacked(one) && one.session().is_established()) => Reloads::Blocked,
            _ => Reloads::Possible,
        };
        let expects = self.checkpoints.take.trouble.is_none() && !self.has_cache();
        if (self.cx.reloads, self.cx.expects_checkpoints) != (reloads, expects) {
            self.set_all(|view| (view.reloads, view.expects_checkpoints) = (reloads, expects));
        }
    }

    fn load_if_possible(&mut self) {
        let is_ready = self.cx.reloads == Reloads::Possible
            && self.replicas().all(|(replica, _)| !replica.phase().is_whole() || replica.checkpoint().is_some())
            && self.datastore.is_connected()
            && !self.out.closes_datastore;
        if let Some(manifest) = self.cx.checkpoint.as_ref().filter(|_| is_ready) {
            tracing::info!("the datastore gets the checkpoint of {} bytes", manifest.file.bytes);
            self.out.checkpoint.push(Order::Load(manifest.file));
            (self.checkpoints.step, self.out.closes_datastore) = (Step::Loading, true);
            self.publish_checkpoints();
        }
    }

    fn take_if_due(&mut self) {
        let whole = || self.replicas().filter(|(replica, _)| replica.phase().is_whole());
        let is_wanted = whole().any(|(replica, cx)| replica.is_checkpoint_due(cx));
        #[cfg(feature = "testing")]
        let is_wanted = is_wanted || self.checkpoints.is_ordered && whole().next().is_some();
        let is_due = self.checkpoints.take.at <= self.cx.now
            && self.merge.is_none()
            && !self.cx.is_closing
            && !self.has_cache()
            && is_wanted
            && whole().all(|(replica, cx)| replica.may_begin_checkpoint(cx));
        if is_due {
            let tokens = TokenSet::new(whole().flat_map(|(_, cx)| cx.tokens.ranges().iter().copied()));
            self.checkpoints.step = Step::Taking(Attempt { tokens, rollbacks: self.rollbacks });
            self.each_replica(|replica| {
                if replica.phase().is_whole() {
                    replica.begin_checkpoint();
                }
            });
            self.out.checkpoint.push(Order::Take { number: self.cx.random.u64(..) });
        }
    }

    fn confirm_if_due(&mut self) {
        let Step::Confirming(Attempt { tokens, rollbacks }, file) = &self.checkpoints.step else { return };
        let candidates = || self.replicas().filter_map(|(replica, cx)| Some((replica.is_candidate_confirmed()?, cx)));
        let sound = TokenSet::new(candidates().flat_map(|(_, cx)| cx.tokens.ranges().iter().copied()));
        let file = *file;
        if sound != *tokens || *rollbacks != self.rollbacks {
            self.out.checkpoint.push(Order::Discard { number: file.number });
            (self.checkpoints.step, self.checkpoints.take.at) = (Step::Idle, self.cx.now + AFTER_SPOILED);
            self.each_replica(Replica::drop_candidate);
        } else if candidates().all(|(is_confirmed, _)| is_confirmed) {
            tracing::info!("the node has a new checkpoint of {} bytes", file.bytes);
            let is_first = self.replicas().any(|(replica, cx)| replica.saving(cx).awaits_first);
            self.each(|Shard { replica, cx, .. }| replica.iter_mut().for_each(|one| one.keep_candidate(cx)));
            self.store_manifest(file);
            // The next report lets a former owner delete its keys.
            self.out.files.extend(is_first.then_some((0, FileChange::Sync)));
            let load = std::mem::take(&mut self.checkpoints).load;
            if !load.has_given_up {
                self.checkpoints.load = load;
            }
            self.cx.counts.checkpoints += 1;
        }
    }

    /// Replaces the manifest, unless it already names this file and the replicas for which that counts.
    fn store_manifest(&mut self, file: RdbFile) {
        let parts =
            self.replicas().filter_map(|(one, cx)| Some((cx.tokens.ranges().to_vec(), one.checkpoint()?.clone())));
        let manifest = Some(Manifest { file, parts: parts.collect() }).filter(|one| !one.parts.is_empty());
        if manifest.as_ref() != self.cx.checkpoint.as_deref() {
            let manifest = manifest.map(Arc::new);
            self.set_all(|view| view.checkpoint.clone_from(&manifest));
            self.out.files.push((0, FileChange::Checkpoint(manifest)));
        }
    }

    pub(super) fn checkpoint_status(&self) -> CheckpointStatus {
        let Checkpoints { take, load, .. } = &self.checkpoints;
        let has_all = self.read_replicas().all(|(replica, _)| replica.checkpoint().is_some());
        CheckpointStatus {
            bytes: self.cx.checkpoint.as_ref().filter(|_| has_all).map(|manifest| manifest.file.bytes),
            is_awaited: self.replicas().any(|(replica, cx)| replica.saving(cx).awaits_first),
            is_reloading: self.replicas().any(|(replica, cx)| replica.reload_obstacle(cx).is_some()),
            trouble: load.trouble.clone().or(take.trouble.clone()).filter(|_| !self.has_cache()),
        }
    }
}
