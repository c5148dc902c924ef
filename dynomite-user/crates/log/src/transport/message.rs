//! The messages between the writers of two nodes. A message may be lost or come late, and each one is complete in itself.

mod envelope;
mod quote;
mod report;
mod shard_merge;

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::base::encoding::{if_same, read_arc, read_arcs};
use crate::merge::reduced::Written;
use crate::model::call::{Call, Outcome};
use crate::model::checkpoint::Saving;
use crate::model::entry::{Base, Entry, Term};
use crate::model::fault::Fault;
use crate::model::position::{Origin, Vector};
use crate::model::trouble::Trouble;
pub use envelope::{Envelope, InvalidMessage};
pub(crate) use quote::{Quote, QuotingAppend};
pub(crate) use report::{Content, FileState, Fitness, History, ReplicaReport, Report};
pub(crate) use shard_merge::MergeNotice;
pub use shard_merge::MergeStep;

/// The id of a call whose sender waits for no answer.
pub(crate) const UNANSWERED: u64 = 0;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Message {
    /// The form of every report after `received`. On a link it is the report of a node that still uses version 7, and is dropped.
    Report(Box<Report>),
    /// Entries in causal order. `more`: they answer a `Fetch`, and the sender has further ones or not.
    Entries {
        #[serde(deserialize_with = "read_arcs")]
        entries: Vec<Arc<Entry>>,
        more: Option<bool>,
    },
    Fetch {
        logged: Vector,
    },

    /// A pre-vote only asks whether the candidate would get the vote. In a transfer the leader has chosen the candidate.
    RequestVote {
        term: Term,
        position: (Term, u64),
        is_pre_vote: bool,
        is_transfer: bool,
    },
    Vote {
        term: Term,
        is_pre_vote: bool,
        origin: Origin,
    },
    Append(Box<Append>),
    Appended(Appended),
    HandOver {
        term: Term,
    },

    /// A call without a receipt is sent only once.
    Call {
        id: u64,
        #[serde(deserialize_with = "read_arc")]
        call: Arc<Call>,
        route: Route,
        receipt: Option<Receipt>,
    },
    /// `applied`: the entries that the call has seen or made.
    Answer {
        id: u64,
        outcome: Outcome,
        applied: Vector,
    },
    /// The call has no effect that counts, and never will. `is_repeated` is that of `Call`.
    Bounce {
        id: u64,
        is_repeated: bool,
    },
    Unblock {
        id: u64,
        with_error: bool,
    },
    /// The sender stops. It has executed no call that it has not answered.
    Goodbye,

    /// Asks for the values of keys, as they are when the receiver has applied `after`.
    Want {
        id: u64,
        keys: Vec<Bytes>,
        after: Vector,
    },
    /// `taken`: the entries that the images contain. A long `Want` gets several answers. A short or empty one is the
    /// last, because the rest is too large.
    Images {
        id: u64,
        images: Vec<Image>,
        taken: Vector,
    },
    Scan {
        id: u64,
        cursor: Bytes,
    },
    /// `session` identifies the datastore's connection, without which a cursor means nothing.
    Keys {
        id: u64,
        keys: Vec<Bytes>,
        cursor: Bytes,
        session: u64,
    },
    /// The sender's datastore may have void writes of these keys. The leader logs their images.
    Suspects {
        keys: Vec<Bytes>,
    },

    /// The ranges of tokens that an id in later messages on this link stands for.
    Shard(Vec<(u32, u32)>),
    /// It concerns all shards of the sender.
    Ending(Ending),
    /// The course of a blocking call at the replica where it waits for another node.
    Wait {
        id: u64,
        step: WaitStep,
    },

    /// `Report`, and its `ReplicaReport::history` and `Report::fault`.
    FullReport(Box<Report>, Option<Box<History>>, Option<Fault>),
    /// A vote that counts when the candidate has logged these entries.
    VoteAfter {
        term: Term,
        origin: Origin,
        entries: Vector,
    },
    /// A question of version 9 that gets no answer, and the place of that answer.
    WantSample(u64, u8, bool, Bytes),
    Sample,
    /// An operator has accepted the losses of all shards up to this time.
    Accepted(u64),
    /// The next bytes of the link's backlog, which consists of encoded messages. See `outbox`.
    Piece(Bytes),
    /// The leader's round for a follower whose appends are late. It names no decision, so it may overtake them.
    Heartbeat {
        term: Term,
        round: u64,
    },
    HeartbeatReply {
        term: Term,
        round: u64,
        origin: Origin,
    },
    /// Asks for the reduced keys with writes that `logged` lacks, from this bucket on.
    WantPage {
        id: u64,
        bucket: u16,
        logged: Vector,
    },
    Page(Box<Page>),
    /// `Images`, and `Image::ends_with` of each one.
    StampedImages {
        id: u64,
        images: Vec<(Image, u64)>,
        taken: Vector,
    },
    /// An `Append` for whose acknowledgement no client waits. So that may travel with the follower's next message.
    QuietAppend(Box<Append>),
    /// Asks for `Logged` as soon as the receiver has these entries.
    WantLogged(Vector),
    Logged(Vector),
    /// `Call`, and its `Call::sharers`.
    SharedCall {
        id: u64,
        #[serde(deserialize_with = "read_arc")]
        call: Arc<Call>,
        route: Route,
        receipt: Option<Receipt>,
        sharers: u16,
    },
    QuotingAppend(QuotingAppend),
    /// `FullReport` with `Report::is_unwatched`.
    UnwatchedReport(Box<Report>, Option<Box<History>>, Option<Fault>),
    ShardMerge(Box<MergeNotice>),
    /// The sender has met a large value, which extends the time limits by so many milliseconds. See `patience`.
    Patience(u32),
    /// The course of a large call before it is sent. See `router::offers`.
    Offer {
        id: u64,
        step: OfferStep,
    },

    // Version 10.
    /// `Appended` from a follower that has logged so many further decisions, which its disk lacks.
    Syncing(Appended, u64),
    /// Any kind of append, and its `Append::synced`.
    SyncingAppend(QuotingAppend, u64),
    /// `FullReport`, `Report::is_unwatched`, `ReplicaReport::synced` and `ReplicaReport::saving`.
    SyncingReport(Box<Report>, Option<Box<History>>, Option<Fault>, bool, (Option<Vector>, Saving)),
}

impl Message {
    /// Returns true if the message overtakes a link's backlog. The tokens of a shard precede all its messages, so they do, too.
    pub fn is_urgent(&self) -> bool {
        use Message::{Appended, HandOver, Heartbeat, HeartbeatReply, Patience, RequestVote, Shard, Vote, VoteAfter};
        matches!(self, RequestVote { .. } | Vote { .. } | VoteAfter { .. } | HandOver { .. })
            || matches!(self, Heartbeat { .. } | HeartbeatReply { .. } | Appended(_) | Shard(_) | Patience(_))
            || matches!(self, Message::Syncing(..))
    }

    /// Returns the form in which a report is sent.
    pub fn report(mut report: Report) -> Message {
        let history = report.replica.as_mut().map(|one| Box::new(std::mem::take(&mut one.history)));
        let fault = report.fault.take();
        let disk = report.replica.as_mut().map_or_default(|one| (one.synced.take(), std::mem::take(&mut one.saving)));
        match std::mem::take(&mut report.is_unwatched) {
            is_unwatched if disk != Default::default() => {
                Message::SyncingReport(Box::new(report), history, fault, is_unwatched, disk)
            }
            true => Message::UnwatchedReport(Box::new(report), history, fault),
            false => Message::FullReport(Box::new(report), history, fault),
        }
    }

    /// Returns the form in which images are sent, and other messages as they are.
    pub fn with_stamps(self) -> Message {
        let Message::Images { id, images, taken } = self else { return self };
        if images.iter().all(|image| image.ends_with == 0) {
            return Message::Images { id, images, taken };
        }
        let stamps: Vec<u64> = images.iter().map(|image| image.ends_with).collect();
        Message::StampedImages { id, images: images.into_iter().zip(stamps).collect(), taken }
    }

    /// Returns the form in which a call is sent, and other messages as they are.
    pub fn with_sharers(self) -> Message {
        match self {
            Message::Call { id, call, route, receipt } if call.sharers > 0 => {
                Message::SharedCall { id, sharers: call.sharers, call, route, receipt }
            }
            other => other,
        }
    }

    /// Returns the message's buffer that is the memory of these bytes.
    fn buffer_of(&self, bytes: &[u8]) -> Option<Bytes> {
        let among = |entries: &[Arc<Entry>]| entries.iter().find_map(|entry| if_same(&entry.effects, bytes));
        match self {
            Message::Entries { entries, .. } => among(entries),
            Message::Append(append) | Message::QuietAppend(append) => among(&append.entries),
            Message::SyncingAppend(short, _) => among(&short.append.entries),
            Message::Call { call, .. } => if_same(&call.frames, bytes),
            Message::Answer { outcome: Ok(replies), .. } => if_same(&replies.frames, bytes),
            Message::Images { images, .. } => images.iter().find_map(|image| if_same(image.dump.as_ref()?, bytes)),
            Message::StampedImages { images, .. } => {
                images.iter().find_map(|(image, _)| if_same(image.dump.as_ref()?, bytes))
            }
            _ => None,
        }
    }

    /// Returns the message with the fields that travel beside it: each report as `Report`, for example.
    pub fn received(self) -> Message {
        match self {
            Message::SharedCall { id, mut call, route, receipt, sharers } => {
                let own = Arc::make_mut(&mut call);
                own.sharers = sharers;
                own.requests = own.clients() as u32;
                Message::Call { id, call, route, receipt }
            }
            Message::SyncingAppend(mut short, synced) => {
                short.append.synced = Some(synced);
                Message::QuotingAppend(short)
            }
            Message::SyncingReport(mut report, history, fault, is_unwatched, disk) => {
                report.is_unwatched = is_unwatched;
                report
                    .replica
                    .iter_mut()
                    .zip([disk])
                    .for_each(|(replica, disk)| (replica.synced, replica.saving) = disk);
                Message::FullReport(report, history, fault).received()
            }
            Message::UnwatchedReport(mut report, history, fault) => {
                report.is_unwatched = true;
                Message::FullReport(report, history, fault).received()
            }
            Message::FullReport(mut report, history, fault) => {
                report.replica.iter_mut().zip(history).for_each(|(replica, history)| replica.history = *history);
                report.fault = fault;
                Message::Report(report)
            }
            Message::StampedImages { id, images, taken } => {
                let images = images.into_iter().map(|(image, ends_with)| Image { ends_with, ..image }).collect();
                Message::Images { id, images, taken }
            }
            other => other,
        }
    }
}

/// A call that is `Parked` takes no element before its sender has said `Resume`. So the sender may wait elsewhere if that replica is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WaitStep {
    Parked,
    /// The replica wants to try again.
    Woken,
    Resume,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum OfferStep {
    Ask { bytes: usize },
    Accept,
    Withdraw,
}

/// How far a node is with giving up the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Ending {
    #[default]
    No,
    Begun,
    /// Its workers make no more calls, and its datastore has all of its log.
    Level,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Append {
    pub term: Term,
    pub round: u64,
    /// The leader's last committed decision: its number, and the state after it.
    pub committed: u64,
    pub base: Base,
    /// The number and the term of the decision before `entries`.
    pub previous: (u64, Term),
    #[serde(deserialize_with = "read_arcs")]
    pub entries: SmallVec<Arc<Entry>, 2>,
    /// The last decision that the leader's disk has. `None`: it has all, or the leader does not sync.
    #[serde(skip)]
    pub synced: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Appended {
    pub term: Term,
    pub round: u64,
    /// The last decision that the sender has logged, and has synced if it syncs.
    pub number: u64,
    pub origin: Origin,
    /// The last one that it has logged while it needed no other replica to correct a void write.
    pub clean: u64,
}

/// The role in which a node gets a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Route {
    /// The sender has no replica that serves. The receiver acts as for a client of its own.
    Home,
    /// The receiver executes the call when it has applied `after`. At quorum levels it must lead this term.
    Final { term: Term, after: Vector },
    /// The receiver acts as for `Home`, and is the peer of `Call::barrier`.
    Barrier,
    /// The same as `Home`, and the call follows these entries.
    HomeAfter(Vector),
    /// `Final` for a quorum read. The sender takes the reply only while it is this incarnation and has voted in no later term.
    Read { term: Term, after: Vector, reader: Origin },
    /// The same as `Barrier`, and the call follows these entries.
    BarrierAfter(Vector),
}

impl Route {
    pub fn home(after: Vector) -> Route {
        if after.is_empty() { Route::Home } else { Route::HomeAfter(after) }
    }

    pub fn barrier(after: Vector) -> Route {
        if after.is_empty() { Route::Barrier } else { Route::BarrierAfter(after) }
    }

    /// Returns the entries that the datastore must have before it executes the call.
    pub fn after(&self) -> Option<&Vector> {
        if let Route::Final { after, .. } | Route::HomeAfter(after) | Route::BarrierAfter(after) = self {
            Some(after)
        } else {
            None
        }
    }
}

/// Lets the receiver of a call recognise a repetition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Receipt {
    /// The processes at both ends. Another receiver does not know what its predecessor has executed.
    pub sender: u64,
    pub receiver: u64,
    pub is_repetition: bool,
    /// The lowest id for which the sender waits at this receiver.
    pub oldest: u64,
}

/// The value of a key for one other replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Image {
    pub key: Bytes,
    pub dump: Option<Bytes>,
    pub deadline: Option<u64>,
    /// The sender's own trouble with the key.
    pub trouble: Option<Trouble>,
    /// The key may have expired at the sender before an extension to this deadline. 0 stands for no such extension.
    pub extended_to: u64,
    /// See `StaleKeys::ends_with`.
    #[serde(skip)]
    pub ends_with: u64,
}

/// A part of the list of reduced keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Page {
    pub id: u64,
    /// The flag of a key says that the sender's datastore may lack some of these writes.
    pub keys: Vec<(bool, Bytes, Written)>,
    pub flushes: Vec<Arc<Entry>>,
    /// The bucket of the next page.
    pub next: Option<u16>,
    pub floor: Vector,
    pub applied: Vector,
    /// The stream of the decisions of the sender's datacenter.
    pub stream: Origin,
}
