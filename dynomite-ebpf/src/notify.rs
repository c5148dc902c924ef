//! Sends the daemon an event that asks it to check a flow.

use dynomite_common::event::Event;
use dynomite_common::flow::Slot;

use crate::maps::EVENTS;

#[inline(always)]
pub fn notify(slot: &Slot, index: u32) {
    let event = Event { slot: u64::from(index), life: slot.daemon.life.get() };
    // A full ring only causes a delay: the daemon also checks every flow periodically.
    let _ = EVENTS.output(&event, 0);
}
