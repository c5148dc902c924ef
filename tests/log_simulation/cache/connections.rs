//! A writer's connections to memcached. memcached has no transactions, so anything can happen between two commands.

use dynomite_log::NodeFacts;
use dynomite_log::memcached::POSITIONS;
use dynomite_ring::ConsistencyLevel;

use crate::memcached::{Memcached, random_prefix};
use crate::world::World;

/// The connection on which memcached lists its keys.
#[derive(Default)]
pub struct Listing {
    /// `None`: the crawler has not begun.
    unsent: Option<Vec<u8>>,
    inbox: Vec<u8>,
}

impl World {
    /// Restarts the nodes of a new world in front of memcached, whose clients cannot choose their level.
    pub fn use_memcached(&mut self, level: ConsistencyLevel) {
        self.level = level;
        for at in 0..self.nodes.len() {
            self.kill(at, true);
            self.nodes[at].memcached = Some(Memcached::new(&mut self.random));
            self.start(at);
        }
    }

    /// Tells the writer of a memcached about the level of its clients, as the daemon does.
    pub fn facts_of_cache(&self, at: usize) -> NodeFacts {
        let needs_leader = self.nodes[at].memcached.is_some() && self.level != ConsistencyLevel::DcOne;
        NodeFacts { needs_leader, ..NodeFacts::default() }
    }

    pub fn memcached(&mut self, at: usize) -> &mut Memcached {
        self.nodes[at].memcached.as_mut().expect("the world uses memcached")
    }

    /// Returns true if a client's write is on its way to memcached. Those follow the markers.
    pub fn has_pending_call(&self, at: usize) -> bool {
        self.nodes[at].to_datastore.iter().any(|commands| {
            let text = String::from_utf8_lossy(commands);
            text.split_once(POSITIONS).is_some_and(|(_, calls)| calls.contains("\nms ") || calls.contains("\nma "))
        })
    }

    /// Executes the commands that are on their way, or any number of the first ones. Returns the replies.
    pub fn run_memcached(&mut self, at: usize, is_partial: bool) -> Vec<u8> {
        let (now, pending) = (self.now, &mut self.nodes[at].to_datastore);
        let mut commands = Vec::from(std::mem::take(pending)).concat();
        if is_partial {
            let rest = commands.split_off(random_prefix(&commands, &mut self.random));
            pending.extend((!rest.is_empty()).then_some(rest));
        }
        self.memcached(at).serve(&commands, now)
    }

    /// Passes the next bytes of a list to the writer. Now and then the crawler is busy, or closes the connection early.
    pub fn run_listing(&mut self, at: usize) {
        let (node, random) = (&mut self.nodes[at], &mut self.random);
        let (Some(listing), Some(memcached), Some(writer)) = (&mut node.listing, &mut node.memcached, &mut node.writer)
        else {
            return;
        };
        if node.datastore_paused_until > self.now || random.bool() {
            return;
        }
        let unsent = listing.unsent.get_or_insert_with(|| {
            let list = memcached.list_keys(self.now);
            match if memcached.is_crawling { 0 } else { random.u8(..12) } {
                0 => b"BUSY currently processing crawler request\r\n".into(),
                1 => list[..random.usize(..list.len())].into(),
                _ => list,
            }
        });
        node.has_news = true;
        if unsent.is_empty() || !node.is_datastore_up {
            node.listing = None;
            return writer.on_listing_lost();
        }
        listing.inbox.extend(unsent.drain(..random.usize(1..2000).min(unsent.len())));
        match writer.on_listing(&listing.inbox) {
            Some(used) => _ = listing.inbox.drain(..used),
            None => node.listing = None,
        }
    }
}
