//! Tickets: requests in progress and their deadlines.
//! Owns: a slab of entries. Knows nothing of: the meaning of an entry.

use dynomite_base::Moment;
use dynomite_protocol::Database;

use crate::coordinator::effects::Leg;

const NONE: u32 = u32::MAX;

/// Identifies an entry by its index and the number of earlier uses of that index. So a late reply never matches a newer
/// entry. It also names the database of the request, which every frame that is sent for it must use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ticket {
    index: u32,
    generation: u32,
    database: Database,
}

const GENERATION_BITS: u32 = 24;
const GENERATION_MASK: u32 = (1 << GENERATION_BITS) - 1;

impl Ticket {
    /// Packs ticket and replica into one number: 4 bits for the database, 28 for the index, 24 for the generation, 8 for the replica.
    pub fn leg(self, replica: u8) -> Leg {
        Leg((u64::from(self.database.number()) << 60)
            | (u64::from(self.index) << 32)
            | (u64::from(self.generation & GENERATION_MASK) << 8)
            | u64::from(replica))
    }

    pub(crate) fn of_leg(leg: Leg) -> (Ticket, u8) {
        let index = (leg.0 << 4 >> 36) as u32;
        let generation = (leg.0 >> 8) as u32 & GENERATION_MASK;
        (Ticket { index, generation, database: leg.database() }, leg.0 as u8)
    }

    pub fn database(self) -> Database {
        self.database
    }
}

impl Leg {
    #[inline]
    pub fn database(self) -> Database {
        Database::new(self.0 >> 60).unwrap_or_default()
    }
}

struct TicketEntry<T> {
    generation: u32,
    deadline: Moment,
    class: u8,
    database: Database,
    before: u32,
    after: u32,
    value: Option<T>,
}

/// Deadlines of one class, earliest first: a linked list through the slots.
#[derive(Clone, Copy)]
struct DeadlineList {
    first: u32,
    last: u32,
}

/// The slab. Within a deadline class, entries must be opened approximately in the order of their deadlines.
pub struct InFlight<T> {
    slots: Vec<TicketEntry<T>>,
    free: Vec<u32>,
    deadline_lists: [DeadlineList; CLASSES],
    len: usize,
}

/// Number of deadline classes: the coordinator's `CLASS_…`.
pub(crate) const CLASSES: usize = 11;
/// The class for entries without a deadline.
pub(crate) const NO_DEADLINE: u8 = u8::MAX;

impl<T> Default for InFlight<T> {
    fn default() -> Self {
        InFlight {
            slots: Vec::new(),
            free: Vec::new(),
            deadline_lists: [DeadlineList { first: NONE, last: NONE }; CLASSES],
            len: 0,
        }
    }
}

impl<T> InFlight<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.slots.iter().filter_map(|slot| slot.value.as_ref()).take(self.len)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.slots.iter_mut().filter_map(|slot| slot.value.as_mut())
    }

    pub fn open(&mut self, value: T, class: u8, deadline: Moment) -> Ticket {
        self.open_in(Database::FIRST, value, class, deadline)
    }

    #[inline(always)]
    pub fn open_in(&mut self, database: Database, value: T, class: u8, deadline: Moment) -> Ticket {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(TicketEntry {
                generation: 0,
                deadline,
                class,
                database,
                before: NONE,
                after: NONE,
                value: None,
            });
            (self.slots.len() - 1) as u32
        });
        let slot = &mut self.slots[index as usize];
        slot.value = Some(value);
        slot.deadline = deadline;
        (slot.class, slot.database) = (class, database);
        let ticket = Ticket { index, generation: slot.generation, database };
        self.len += 1;
        self.enqueue(index);
        ticket
    }

    pub fn get_mut(&mut self, ticket: Ticket) -> Option<&mut T> {
        let slot = self.slots.get_mut(ticket.index as usize)?;
        if slot.generation == ticket.generation { slot.value.as_mut() } else { None }
    }

    pub fn get(&self, ticket: Ticket) -> Option<&T> {
        let slot = self.slots.get(ticket.index as usize)?;
        if slot.generation == ticket.generation { slot.value.as_ref() } else { None }
    }

    #[inline(always)]
    pub fn close(&mut self, ticket: Ticket) -> Option<T> {
        let slot = self.slots.get_mut(ticket.index as usize)?;
        if slot.generation != ticket.generation {
            return None;
        }
        let value = slot.value.take()?;
        slot.generation = (slot.generation + 1) & GENERATION_MASK;
        self.dequeue(ticket.index);
        self.free.push(ticket.index);
        self.len -= 1;
        Some(value)
    }

    /// Changes the deadline of an entry.
    pub(crate) fn postpone(&mut self, ticket: Ticket, class: u8, deadline: Moment) {
        if self.get(ticket).is_some() {
            self.dequeue(ticket.index);
            let slot = &mut self.slots[ticket.index as usize];
            (slot.class, slot.deadline) = (class, deadline);
            self.enqueue(ticket.index);
        }
    }

    /// Returns an entry whose deadline has passed.
    pub fn expired(&self, now: Moment) -> Option<Ticket> {
        self.deadline_lists.iter().find_map(|list| {
            let slot = self.slots.get(list.first as usize)?;
            (slot.deadline <= now).then_some(Ticket {
                index: list.first,
                generation: slot.generation,
                database: slot.database,
            })
        })
    }

    /// Returns when `expired` must be called next.
    pub(crate) fn next_deadline(&self) -> Option<Moment> {
        self.deadline_lists
            .iter()
            .filter_map(|list| self.slots.get(list.first as usize))
            .map(|slot| slot.deadline)
            .min()
    }

    fn enqueue(&mut self, index: u32) {
        let class = self.slots[index as usize].class;
        let Some(list) = self.deadline_lists.get_mut(usize::from(class)) else { return };
        let last = std::mem::replace(&mut list.last, index);
        if last == NONE {
            list.first = index;
        } else {
            self.slots[last as usize].after = index;
        }
        let slot = &mut self.slots[index as usize];
        (slot.before, slot.after) = (last, NONE);
    }

    fn dequeue(&mut self, index: u32) {
        let TicketEntry { class, before, after, .. } = self.slots[index as usize];
        let Some(list) = self.deadline_lists.get_mut(usize::from(class)) else { return };
        if before == NONE {
            list.first = after;
        } else {
            self.slots[before as usize].after = after;
        }
        if after == NONE {
            list.last = before;
        } else {
            self.slots[after as usize].before = before;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_reply_opens_nothing() {
        let mut in_flight = InFlight::default();
        let first = in_flight.open("first", 0, Moment(10));
        assert_eq!(in_flight.close(first), Some("first"));
        let second = in_flight.open("second", 0, Moment(20));
        assert_eq!(first.index, second.index, "the index is used again");
        assert_eq!(in_flight.get(first), None);
        assert_eq!(in_flight.close(first), None);
        assert_eq!(in_flight.get(second), Some(&"second"));
        assert_eq!(in_flight.len(), 1);
    }

    #[test]
    fn a_leg_is_its_ticket_and_replica() {
        let ticket = Ticket { index: 0xead_beef, generation: 0xab_cdef, database: Database::new(14).unwrap() };
        assert_eq!(Ticket::of_leg(ticket.leg(7)), (ticket, 7));
    }

    #[test]
    fn deadlines_pass_in_order_whatever_was_closed_between() {
        let mut in_flight = InFlight::default();
        let tickets: Vec<_> = (0..10).map(|n| in_flight.open(n, (n % 2) as u8, Moment(n))).collect();
        let forever = in_flight.open(99, NO_DEADLINE, Moment(0));
        for n in [0, 3, 4, 9] {
            in_flight.close(tickets[n]);
        }
        assert_eq!(in_flight.next_deadline(), Some(Moment(1)));
        let mut passed = Vec::new();
        while let Some(ticket) = in_flight.expired(Moment(8)) {
            passed.push(in_flight.close(ticket).unwrap());
        }
        passed.sort_unstable();
        assert_eq!(passed, [1, 2, 5, 6, 7, 8]);
        assert_eq!(in_flight.get(forever), Some(&99));
        assert_eq!(in_flight.next_deadline(), None);
    }
}
