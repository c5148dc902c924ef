//! Checks the datastore's replies to the commands that apply entries and copies, and marks the keys that they show to be dirty.

use bytes::Bytes;
use dynomite_protocol::{Database, Refusal};

use super::{Applier, mismatch};
use crate::context::Context;
use crate::datastore::batch::Frames;
use crate::merge::probes::{has_kept, judge_probe, may_have_expired};
use crate::merge::{RemoteDeadline, Setting};
use crate::model::checkpoint::FAR;
use crate::model::effect::elements::Element;
use crate::model::effect::forms::is_repeated_change;
use crate::model::effect::{ABSENT, UNPROBED, integer};
use crate::model::position::Vector;
use crate::model::trouble::Trouble;
use crate::repair::copies::Examination;
use crate::repair::key::{Cause, Facts};
use crate::repair::queue::Exit;
use crate::repair::resync::ResyncCause;
use crate::replica::Replica;
use crate::replica::batches::flight::Flight;
use crate::replica::redis::watching;

const DENSE: &[u8] = b"$1\r\n\0\r\n";

/// The use of the next replies. `Inserted` and `Popped` leave their reply to the step after them.
#[derive(Clone)]
pub enum Step {
    Ignored,
    /// The reply is that of an insertion into this stream.
    Inserted(Bytes),
    /// The reply is that of a concurrent LREM.
    Popped(Bytes),
    Probe {
        key: Bytes,
        there: i64,
        setting: Setting,
        /// The deadline that the effect sets, if it changes nothing else.
        extension: Option<u64>,
    },
    /// The probe of a key from which the next effect computes `destination`.
    Source {
        key: Bytes,
        there: i64,
        destination: Bytes,
    },
    Effect {
        key: Bytes,
        is_concurrent: bool,
        overwrites: bool,
    },
    /// The key has the value of an image, and afterwards the trouble of its sender.
    Restored {
        key: Bytes,
        trouble: Option<Trouble>,
        extended_to: Option<u64>,
    },
    /// The step takes its replies itself.
    Examined(Examination),
    Raise(Bytes, Cause),
    Extension(Bytes, RemoteDeadline),
    /// The origin of the last effect, whose clock is ahead, has found no key behind these entries.
    Begun(Bytes, Vector),
    RaiseElement(Bytes, Element),
    /// The element has the value of an image.
    ElementRestored(Bytes, Element),
    /// The reply has the byte with the encoding of a HyperLogLog, which has got its elements in another order than elsewhere.
    Encoding(Bytes),
    /// Keys are deleted by a flush, or because other nodes own them.
    Deleted,
    Flushed(Database),
}

impl Step {
    /// Returns the number of replies that the step takes.
    pub fn replies(&self) -> usize {
        match self {
            Step::Raise(..) | Step::RaiseElement(..) | Step::Begun(..) | Step::Flushed(_) => 0,
            Step::Inserted(_) | Step::Popped(_) | Step::Extension(..) => 0,
            Step::Examined(Examination::Value(_)) => 2,
            _ => 1,
        }
    }
}

impl Applier<'_> {
    fn on_probe(
        &mut self,
        key: &[u8],
        (here, there): (i64, i64),
        setting: Setting,
        extension: Option<u64>,
        cx: &mut Context,
    ) {
        if let Some(trouble) = judge_probe(here, there, setting) {
            let cause = match trouble {
                // During a rebuild this replica's value is not as good as the origin's.
                _ if !self.state.phase.is_whole() => Cause::WrongValue,
                Trouble::Lacks => mismatch(setting.is_remote),
                _ => Cause::of(trouble),
            };
            self.repair.queue.suspect(key, cause, cx);
            // An evicted key may have had writes of this datacenter, too.
            if cause == Cause::Remote
                && setting.may_be_evicted
                && here == ABSENT
                && !may_have_expired(there, cx.wall_micros / 1000)
            {
                self.repair.queue.suspect(key, Cause::Evicted, cx);
            }
        }
        self.repair.queue.learn(key, Facts::MISSING, here == ABSENT);
        if has_kept(here, there, setting) {
            self.repair.queue.learn(key, Facts::KEPT, true);
        }
        if there == ABSENT {
            // The origin may have missed a running extension, too. So that one still counts, unless the key has a new life here.
            let ended_by = if setting.is_concurrent && here != ABSENT { u64::MAX } else { setting.millis };
            self.repair.queue.on_next_life(key, ended_by, &mut cx.out.records);
        }
        if let Some(deadline) = extension {
            let is_alive = here == there && self.state.phase.is_whole() || here == FAR;
            // A key that had no deadline cannot have been dropped as expired.
            if is_alive || here == -1 && there == -1 {
                self.repair.losses.forget_extension(key, deadline);
            }
            // A concurrent change explains another deadline. The merge knows whether the key has expired in between.
            let is_explained = setting.is_concurrent && here != ABSENT && self.state.phase.is_whole();
            let is_late = !is_alive && !is_explained && may_have_expired(there, cx.wall_micros / 1000);
            self.repair.queue.on_extension(key, deadline, is_late, &mut cx.out.records);
        }
    }
}

impl Replica {
    pub fn complete_steps(&mut self, flight: &Flight, replies: &mut Frames<'_>, cx: &mut Context) {
        let mut has_outlived = false;
        for step in &flight.steps {
            let has_reply = step.replies() == 1 && !matches!(step, Step::Examined(_));
            let reply = if has_reply { replies.take_one() } else { &[] };
            let is_error = reply.starts_with(b"-");
            if let Step::Effect { key, .. } = step {
                watching::on_applied(key, reply, flight, cx);
            }
            match step {
                Step::Ignored => {}
                Step::Inserted(key) => {
                    let count = integer(Frames(replies.0).take_one()).unwrap_or(0);
                    cx.counts.skipped_entries.record(key, count.unsigned_abs());
                }
                // The push of the element may be among the lost writes.
                Step::Popped(_) if self.repair.losses.loss(cx).entries > 0 => {}
                Step::Popped(key) => cx.counts.double_pops.record(key, replies.0.starts_with(b":0\r\n").into()),
                Step::Probe { key, there, setting, extension } => {
                    let reply = reply.strip_prefix(b"*1\r\n").unwrap_or(reply);
                    let here = integer(reply).unwrap_or(UNPROBED);
                    has_outlived = u64::try_from(here).is_ok_and(|deadline| deadline <= setting.millis);
                    self.applier().on_probe(key, (here, *there), *setting, *extension, cx);
                }
                // The key has expired at the origin, and not yet here. So its right value is known without another replica.
                Step::Begun(key, seen) if has_outlived => self.repair.on_absence(vec![key.clone()], seen, cx.now),
                Step::Begun(..) => {}
                Step::Source { key, there, destination } => {
                    self.applier().on_source(key, (integer(reply).unwrap_or(UNPROBED), *there), destination, cx);
                }
                // The probe has shown that the source of this RENAME has expired or was evicted.
                Step::Effect { key, .. }
                    if reply.starts_with(b"-ERR no such key") && self.repair.queue.is_wanted(key) => {}
                // No conflict makes an overwrite fail.
                Step::Restored { key, .. } | Step::Effect { key, overwrites: true, .. } if is_error => {
                    self.repair.try_next_source(cx.now);
                    self.repair.on_refused(key, reply, cx);
                }
                Step::Effect { key, .. } if is_error && is_refusal(reply) => self.repair.on_refused(key, reply, cx),
                // The item was evicted, or has expired before its new deadline has arrived.
                Step::Effect { key, overwrites: false, .. } if cx.settings.has_memcached() && reply == b":0\r\n" => {
                    self.repair.queue.suspect(key, Cause::Evicted, cx);
                }
                Step::Effect { key, is_concurrent, overwrites } => {
                    if *overwrites {
                        self.repair.queue.on_overwrite(key, &mut cx.out.records);
                        if cx.settings.has_memcached() && !is_concurrent {
                            self.repair.queue.on_latest_item(key, cx);
                        }
                    }
                    cx.waiters.touch(key);
                    // Another shard of this node may have changed the functions before.
                    if is_error && (*is_concurrent || !is_repeated_change(reply)) {
                        // During a rebuild an effect may meet a value that is not replaced yet.
                        cx.counts.effects_failed += u64::from(!is_concurrent && self.state.phase.is_whole());
                        // Only a conflict makes this value as good as the origin's. Otherwise an image of it would lose the effect.
                        self.repair.queue.suspect(
                            key,
                            if *is_concurrent { Cause::Conflict } else { Cause::Mismatch },
                            cx,
                        );
                    }
                }
                Step::Restored { key, trouble, extended_to } => {
                    cx.waiters.touch(key);
                    self.repair.on_restored(key, *trouble, *extended_to, flight.is_overtaken, cx);
                }
                Step::Examined(examination) => self.repair.on_examined(
                    &self.state,
                    examination,
                    self.absence(cx),
                    replies,
                    flight.is_overtaken,
                    cx,
                ),
                Step::Raise(key, cause) => self.repair.queue.suspect(key, *cause, cx),
                Step::Extension(key, RemoteDeadline { deadline, is_missed }) => {
                    self.repair.queue.on_extension(key, *deadline, *is_missed, &mut cx.out.records);
                }
                Step::RaiseElement(key, element) => self.repair.queue.suspect_element(key, element, cx),
                Step::ElementRestored(key, _) if is_error => self.repair.queue.suspect(key, Cause::Conflict, cx),
                Step::ElementRestored(key, element) => {
                    self.repair.queue.remove_element(key, element, Exit::Restored, &mut cx.out.records);
                }
                // Equal registers have only one dense form. A sparse one has at most a few kilobytes.
                Step::Encoding(_) if reply == DENSE => {}
                Step::Encoding(key) => self.repair.queue.suspect(key, Cause::Conflict, cx),
                Step::Deleted if is_error => self.require_full_resync(ResyncCause::RefusedFlush, cx),
                Step::Flushed(database) => self.repair.queue.on_flush(*database, &mut cx.out.records),
                Step::Deleted => cx.waiters.touch_all(),
            }
        }
    }
}

/// Returns true for an error that does not depend on the key's value.
fn is_refusal(error: &[u8]) -> bool {
    let starts = ["-ERR unknown command", "-ERR the command cannot", "-ERR The user executing", "-ERR ACL failure"];
    Refusal::of(error).is_some() || starts.iter().any(|start| error.starts_with(start.as_bytes()))
}
