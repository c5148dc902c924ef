//! Requests whose keys belong to several owners. They are split into fragments, each a request of its own; the replies
//! are merged.
//! Owns: the replies of fragments until the last one has arrived.

use dynomite_base::{Moment, Stat};
use dynomite_protocol::resp::parts::Places;
use dynomite_protocol::{Fault, Merge, Reply, Request, c_peer, split};
use dynomite_ring::ConsistencyLevel;
use smallvec::SmallVec;

use crate::coordinator::Coordinator;
use crate::coordinator::clients::{client_mut, transform_of};
use crate::coordinator::dispatch::RequestContext;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::plain::leader::LeaderRequest;
use crate::coordinator::plan::route::{self, Origin, Plan};
use crate::coordinator::run::in_flight::{InFlight, NO_DEADLINE, Ticket};
use crate::coordinator::run::{ReplyTo, ReplyTransform, RequestState, Work};
use crate::coordinator::split::element_scan::ElementScan;
use crate::coordinator::split::flush::Flush;
use crate::coordinator::split::owner_scan::OwnerScan;
use crate::coordinator::split::slot_scan::SlotScan;
use crate::coordinator::split::transactions::Guarded;

/// A request that waits for the replies of its fragments.
pub(crate) struct Fragments {
    pub join: Join,
    pub replies: Vec<Vec<u8>>,
    pub missing: usize,
}

pub(crate) enum Join {
    Merge(Merge),
    /// The same for a request to every node. Nodes that cannot answer are left out.
    Nodes(Merge),
    /// The parts of a transaction.
    Parts(Places),
    /// The same after WATCH.
    Guarded(Box<Guarded>),
    OwnerScan(Box<OwnerScan>),
    ElementScan(Box<ElementScan>),
    Flush(Box<Flush>),
    /// Executed by one replica first, then by the others.
    Led(Box<LeaderRequest>),
    /// The keys of one slot of Redis Cluster.
    Slot(Box<SlotScan>),
}

/// Returns the state of the request that `parent` stands for, if it is still waiting for fragments.
pub(super) fn fragments_mut(in_flight: &mut InFlight<RequestState>, parent: Ticket) -> Option<&mut Fragments> {
    match &mut in_flight.get_mut(parent)?.work {
        Work::Fragments(fragments) => Some(fragments),
        _ => None,
    }
}

pub(crate) fn join_mut(in_flight: &mut InFlight<RequestState>, parent: Ticket) -> Option<&mut Join> {
    fragments_mut(in_flight, parent).map(|fragments| &mut fragments.join)
}

impl Coordinator {
    /// Sends a fragment of the request to each group of owners. `groups` has the group of each key.
    pub(crate) fn on_split(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        groups: SmallVec<u32, 16>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let level = state.levels.of(request);
        self.stats.bump(Stat::split_requests);
        let mut groups = groups.into_iter();
        let split = split::split(request, |_| groups.next().unwrap_or_default());
        self.stats.add(Stat::fragments, split.fragments.len() as u64);
        // All fragments are checked before the first one is sent.
        let plans = split.fragments.iter().map(|fragment| {
            let fragment = fragment.request();
            let token = fragment.key.map(|key| self.token(key));
            let mut plan = self.plan(&fragment, token, level, Origin::Client, effects);
            self.adapt(&fragment, &mut plan, client.0, effects).map(|()| plan)
        });
        let plans = match plans.collect::<Result<Vec<_>, String>>() {
            Ok(plans) => plans,
            Err(why) => {
                self.refuse(client, request, &why, effects);
                return;
            }
        };
        let parent = self.open_fragments(client, request, Join::Merge(split.merge), split.fragments.len(), now);
        for (number, (fragment, plan)) in split.fragments.iter().zip(plans).enumerate() {
            let context = self.fragment_context(parent, number, client, level);
            self.dispatch(&fragment.request(), plan, context, now, effects);
        }
    }

    /// Sends a request to every node that can be asked, and combines the replies.
    pub(crate) fn ask_every_node(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let mut targets = route::every_node(&self.topology).targets;
        targets.retain(|target| effects.is_up(target.peer) || effects.reaches(target.peer));
        targets.retain(|target| !self.is_c(target.peer, client.0, effects) || c_peer::takes(request));
        if targets.is_empty() {
            self.refuse(client, request, Fault::DatastoreUnavailable.text(), effects);
            return;
        }
        self.remember_script(request);
        let join = Join::Nodes(Merge::whole(request.command.across));
        let parent = self.open_fragments(client, request, join, targets.len(), now);
        for (number, target) in targets.into_iter().enumerate() {
            let context = self.fragment_context(parent, number, client, ConsistencyLevel::DcOne);
            self.dispatch(request, Plan::of(target), context, now, effects);
        }
    }

    pub(crate) fn open_fragments(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        join: Join,
        count: usize,
        now: Moment,
    ) -> Option<Ticket> {
        let state = client_mut(&mut self.clients, client)?;
        let position = state.reply_queue.take(client);
        let entry = RequestState {
            reply_to: ReplyTo::Client(position),
            transform: transform_of(request, &state.session),
            kind: request.command.kind,
            started: now,
            work: Work::Fragments(Box::new(Fragments { join, replies: vec![Vec::new(); count], missing: count })),
        };
        // Every fragment has a deadline, and with the last of them the whole request ends.
        Some(self.flight.open(entry, NO_DEADLINE, now, &mut self.clients))
    }

    pub(crate) fn fragment_context(
        &self,
        parent: Option<Ticket>,
        number: usize,
        client: ClientId,
        level: ConsistencyLevel,
    ) -> RequestContext<'static> {
        let reply_to = parent.map_or(ReplyTo::Nobody, |parent| ReplyTo::Fragment { parent, number: number as u32 });
        RequestContext { reply_to, transform: ReplyTransform::AsIs, lane: client.0, level, executed: None }
    }

    /// Handles the reply to a fragment. The last one completes the request.
    pub(crate) fn on_fragment(
        &mut self,
        parent: Ticket,
        number: u32,
        reply: Reply<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let fragments = match self.flight.tickets.get_mut(parent).map(|entry| &mut entry.work) {
            Some(Work::Fragments(fragments)) => fragments,
            Some(Work::Transaction(_)) => return self.on_stateful_reply(parent, reply, now, effects),
            Some(Work::Early(_)) => return self.on_sent_again(parent, reply, now, effects),
            _ => return,
        };
        match fragments.join {
            Join::Flush(_) => return self.on_flush_reply(parent, number, reply, now, effects),
            Join::Led(_) => return self.on_led_part(parent, number, reply, now, effects),
            Join::Guarded(_) => return self.on_guarded_step(parent, reply, now, effects),
            Join::Slot(_) => return self.on_slot_part(parent, reply, now, effects),
            Join::OwnerScan(_) => return self.on_share_reply(parent, number, reply, now, effects),
            Join::ElementScan(_) => return self.on_elements(parent, reply, now, effects),
            Join::Merge(_) | Join::Nodes(_) | Join::Parts(_) => {}
        }
        let Some(slot) = fragments.replies.get_mut(number as usize) else { return };
        *slot = self.buffers.copy_of(reply.frame);
        self.count_fragment(parent, now, effects);
    }

    /// One more fragment has its final reply.
    pub(super) fn count_fragment(&mut self, parent: Ticket, now: Moment, effects: &mut impl Effects) {
        let Some(fragments) = fragments_mut(&mut self.flight.tickets, parent) else { return };
        fragments.missing -= 1;
        if fragments.missing > 0 {
            return;
        }
        let Some(entry) = self.flight.tickets.close(parent) else { return };
        let Work::Fragments(fragments) = entry.work else { return };
        let mut whole = self.buffers.empty();
        let replies: Vec<&[u8]> = fragments.replies.iter().map(Vec::as_slice).collect();
        match fragments.join {
            Join::Merge(merge) => merge.merge(&replies, &mut whole),
            Join::Nodes(merge) => {
                let is_answer =
                    |frame: &&[u8]| Fault::of_reply(&Reply { frame, is_error: frame.starts_with(b"-") }).is_none();
                let answers: Vec<&[u8]> = replies.iter().copied().filter(is_answer).collect();
                merge.merge(if answers.is_empty() { &replies } else { &answers }, &mut whole);
            }
            Join::Parts(places) => places.join(&replies, &mut whole),
            Join::OwnerScan(scan) => scan.join(&replies, &mut whole),
            Join::Flush(_) | Join::Led(_) | Join::Slot(_) | Join::Guarded(_) | Join::ElementScan(_) => return,
        }
        let is_error = whole.starts_with(b"-");
        self.deliver(entry.reply_to, entry.transform, entry.started, Reply { frame: &whole, is_error }, now, effects);
        self.buffers.keep(whole);
        fragments.replies.into_iter().for_each(|reply| self.buffers.keep(reply));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinator::testing::Dialogue;

    #[test]
    fn the_replies_of_every_node_count() {
        const AWAY: &str = "-ERR Storage: Datastore refused connection";
        for (line, replies, expected) in [
            ("pubsub numpat", [":1", AWAY, ":2"], ":3"),
            ("pubsub numpat", [AWAY; 3], AWAY),
            ("script kill", ["-NOTBUSY", AWAY, "+OK"], "+OK"),
            ("script kill", ["-NOTBUSY"; 3], "-NOTBUSY"),
            ("function kill", ["+OK", "-NOTBUSY", "-UNKILLABLE"], "-UNKILLABLE"),
            ("script exists a b", ["*2\r\n:1\r\n:1", "*2\r\n:0\r\n:1", AWAY], "*2\r\n:0\r\n:1"),
        ] {
            let mut client = Dialogue::new("a/r1:0 a/r2:0 b/x:0", ConsistencyLevel::DcOne);
            client.ask(line);
            for (leg, reply) in replies.iter().enumerate() {
                client.answer(leg, reply);
            }
            assert_eq!(String::from_utf8_lossy(&client.recorder.client_output).trim_end(), expected, "{line}");
        }
    }
}
