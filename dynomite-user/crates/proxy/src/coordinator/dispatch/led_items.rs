//! Keeps the order of a worker's writes of one memcached item in plain replication. A conditional write reaches the other replicas
//! only after the leader's reply, so another client's `set` or `delete` would overtake it there. Such a write therefore goes
//! through the leader, too. Unlike those of Redis, the replicas of memcached have no periodic comparison that would repair them.

use std::collections::HashMap;

use dynomite_protocol::Request;
use dynomite_protocol::memcache::replay::changes_item;
use dynomite_ring::Token;

use crate::coordinator::run::RequestState;
use crate::coordinator::run::in_flight::{InFlight, Ticket};

/// For the token of each key, the last write that was sent to its leader.
#[derive(Default)]
pub(crate) struct LedItems(HashMap<u32, Ticket>);

impl LedItems {
    pub fn note(&mut self, request: &Request<'_>, token: Token, ticket: Ticket, open: &InFlight<RequestState>) {
        if changes_item(request) {
            if self.0.len() > 2 * open.len() {
                self.0.retain(|_, ticket| open.get(*ticket).is_some());
                self.0.shrink_to(4 * open.len());
            }
            self.0.insert(token.0, ticket);
        }
    }

    /// Returns true if the request could overtake a write that is at the leader.
    pub fn precedes(&self, request: &Request<'_>, token: Token, open: &InFlight<RequestState>) -> bool {
        changes_item(request) && self.0.get(&token.0).is_some_and(|ticket| open.get(*ticket).is_some())
    }
}
