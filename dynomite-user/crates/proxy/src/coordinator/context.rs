//! The seam between the coordinator and `run`: what a `Flight` may use while it handles one event.

use std::borrow::Cow;

use dynomite_base::{Moment, Stats};
use dynomite_protocol::Reply;
use dynomite_ring::Topology;
use dynomite_state::Control;

use crate::coordinator::clients::ClientState;
use crate::coordinator::clients::reply_queue::BufferPool;
use crate::coordinator::effects::Effects;
use crate::coordinator::run::{Delivery, Flight, Step};
use crate::coordinator::{Coordinator, CoordinatorSettings};

pub(super) struct Context<'a, E> {
    pub now: Moment,
    pub effects: &'a mut E,
    pub settings: &'a CoordinatorSettings,
    pub control: &'a Control,
    pub topology: &'a Topology,
    pub stats: &'a Stats,
    pub buffers: &'a mut BufferPool,
    /// Only for their reply queues, which refer to tickets.
    pub clients: &'a mut [Option<ClientState>],
}

impl Coordinator {
    /// Lets the flight handle an event, and delivers the answer if there is one.
    #[inline]
    pub(super) fn run<'r, E: Effects>(
        &mut self,
        now: Moment,
        effects: &mut E,
        handle: impl FnOnce(&mut Flight, &mut Context<'_, E>) -> Step<'r>,
    ) {
        let Step::Answer { delivery, frame, is_error } = self.with_flight(now, effects, handle) else { return };
        let Delivery { reply_to, transform, started } = delivery;
        self.deliver(reply_to, transform, started, Reply { frame: &frame, is_error }, now, effects);
        if let Cow::Owned(buffer) = frame {
            self.buffers.keep(buffer);
        }
    }

    #[inline]
    pub(super) fn with_flight<E, R>(
        &mut self,
        now: Moment,
        effects: &mut E,
        handle: impl FnOnce(&mut Flight, &mut Context<'_, E>) -> R,
    ) -> R {
        let Coordinator { flight, settings, control, topology, stats, buffers, clients, .. } = self;
        handle(flight, &mut Context { now, effects, settings, control, topology, stats, buffers, clients })
    }
}
