//! The reads of a batch that serve no call: keys and values for other replicas, and the scans of this one.

use std::collections::BTreeSet;

use bytes::Bytes;
use dynomite_protocol::resp::encode;

use super::flight::Flight;
use crate::context::Context;
use crate::datastore::batch::Frames;
use crate::datastore::scan::Scan;
use crate::model::effect::integer;
use crate::repair::absence::Absence;
use crate::repair::serve::{Reach, Served, ServedValues};
use crate::replica::Replica;
use crate::replica::execute::eviction::on_touched;
use crate::replica::redis::flush_rights::Attempt;
use crate::transport::message::Message;
use crate::transport::pull::ANSWER_TIMEOUT;
use crate::transport::view::View;

/// The commands of a batch that read for another purpose than a call.
#[derive(Clone)]
pub enum Reading {
    Served(Served),
    OwnKeys(Scan),
    DoomedKeys(Scan),
    Listing(Scan),
    CacheFlush,
    Touched(BTreeSet<Bytes>),
    Policy,
    Libraries,
    FlushRight(Attempt),
    Limits { tasks: Vec<u64>, lengths: BTreeSet<usize> },
    Ignored,
}

impl Replica {
    /// Returns what it proves that the datastore lacks a key.
    pub fn absence(&self, view: &View) -> Absence {
        Absence::here(&self.state, self.flushes.is_found(), view)
    }

    /// Returns true if a batch is about to read values for other replicas. `may_write`: it can make an entry of images.
    pub fn gives_keys(&self, flight: &Flight, may_write: bool, view: &View) -> bool {
        let reach = || Reach { applied: &flight.applied, known: self.streams.known(), absence: self.absence(view) };
        !self.repair.server.is_empty() && self.repair.next_request(&self.state, &reach()).is_some()
            || may_write && self.repair.has_due_images(view)
    }

    /// Returns true if the batch makes an entry of images.
    pub fn plan_images(&mut self, flight: &mut Flight, view: &View) -> bool {
        let due = self.repair.search_images(view);
        if due.is_empty()
            || flight.has_copies
            || self.state.log.is_full(view)
            || self.absence(view) == Absence::MaybeFlushed
        {
            return false;
        }
        // An image that contains an open decision shares its fate, so it is a decision itself.
        let is_decision = self.state.reached(&flight.applied) != flight.applied;
        let has_backlog = self.feed.is_fetching() || self.state.log.next(&flight.applied).is_some();
        if has_backlog || is_decision && !self.may_decide(flight) {
            return false;
        }
        due.iter().for_each(|key| encode::bulk(key, &mut flight.written));
        flight.imaged = self.repair.plan_images(due, &mut flight.batch, view);
        flight.has_writes = true;
        flight.term = if is_decision { self.state.election.led_term() } else { None };
        true
    }

    pub fn plan_readings(&mut self, flight: &mut Flight, cx: &mut Context) {
        if !self.repair.server.is_empty() {
            let reach = Reach { applied: &flight.applied, known: self.streams.known(), absence: self.absence(cx) };
            let served = self.repair.plan_requests(&self.state, &reach, &mut flight.batch, cx);
            flight.readings.extend(served.into_iter().map(Reading::Served));
        }
        flight
            .readings
            .extend(self.repair.plan_own_scan(&self.state.phase, &mut flight.batch, cx).map(Reading::OwnKeys));
    }

    pub fn complete_reading(&mut self, reading: Reading, flight: &Flight, replies: &mut Frames<'_>, cx: &mut Context) {
        match reading {
            Reading::Served(Served::Values(served @ ServedValues { peer, id, .. })) => {
                let absence = self.absence(cx);
                let images = self.repair.read_values(served, absence, (replies, &flight.buffer), cx);
                if !self.state.phase.is_whole() {
                    return;
                }
                // A missing key may be a lost one, or the values may have a write that was rolled back during the batch.
                if absence == Absence::MaybeFlushed || flight.is_overtaken {
                    return self.repair.server.read_again(peer, id, images, cx.now);
                }
                let end = self.repair.server.on_given(peer, id, &images).then(Vec::new);
                for images in [images].into_iter().chain(end) {
                    let reply = Message::Images { id, images, taken: self.state.reached(&flight.applied) };
                    self.held.send_when_committed(&self.state, peer, reply, cx.now + cx.extended(ANSWER_TIMEOUT), cx);
                }
            }
            Reading::Served(Served::Keys { peer, id, scan }) => {
                if let Some((cursor, keys)) = self.repair.read_keys(&self.state, &scan, self.absence(cx), replies, cx) {
                    cx.send(peer, Message::Keys { id, keys, cursor, session: self.session.id() });
                }
            }
            Reading::OwnKeys(scan) => {
                if let Some((cursor, keys)) = scan.read(replies) {
                    self.repair.on_own_keys(&mut self.state.phase, &keys, cursor, cx);
                }
            }
            Reading::DoomedKeys(scan) => {
                if let Some((cursor, keys)) = scan.read(replies)
                    && let Some(deletion) = self.state.phase.deletion_mut()
                {
                    deletion.on_keys(keys, cursor, cx);
                }
            }
            Reading::Listing(scan) => self.applier().on_listed_keys(scan.read(replies), cx),
            Reading::CacheFlush => self.applier().on_cache_flush_reply(integer(replies.take_one())),
            Reading::Touched(keys) => on_touched(&mut self.repair.queue, keys, replies, cx),
            Reading::Policy => self.state.eviction.read_policy(replies.take_one(), &mut cx.view),
            Reading::Libraries => self.executor.libraries.on_list(replies.take_one(), &cx.recorder),
            Reading::FlushRight(attempt) => self.executor.flush_rights.on_reply(attempt, replies),
            Reading::Limits { tasks, lengths } => self.executor.limits.on_reading(tasks, &lengths, replies),
            Reading::Ignored => _ = replies.next(),
        }
    }
}
