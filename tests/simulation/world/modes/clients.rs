//! The clients of a run that changes the mode. Each increments a key of its own a few times through one node, and may then delete
//! it. So a key has one right value in both modes, apart from writes without an answer.

use std::time::Duration;

use dynomite_base::Moment;
use dynomite_ring::PeerId;
use dynomite_state::Phase;
use dynomite_tests::resp::{Value, words};

use crate::network::{ConnId, Holder, Notice, Port};
use crate::node::Node;
use crate::world::{PATIENCE, World, place};

/// A client writes so many keys in turn.
const OPEN_KEYS: usize = 3;
const INCREMENTS: i64 = 4;

pub struct Key {
    pub name: String,
    /// The increments that were acknowledged, and those that were sent.
    pub acknowledged: i64,
    pub sent: i64,
    /// `Some`: DEL was sent, with true if it was acknowledged.
    pub deleted: Option<bool>,
    /// The node of its client, and the times of its first request and its last request or reply.
    pub written: Option<(usize, Moment, Moment)>,
    /// The node has had a log that the cluster's keys were no part of, or was plain while the cluster had the log. Or an
    /// emptied replica has taken the write while others were away.
    pub is_of_lone_node: bool,
    /// The node had no log at one of the replies.
    pub is_plain: bool,
}

impl Key {
    /// Returns a key that datastores hold with the value 1.
    pub fn stored(name: String) -> Key {
        Key { name, acknowledged: 1, sent: 1, deleted: None, written: None, is_of_lone_node: false, is_plain: false }
    }

    /// Returns true if the key may have this value after all requests. 0 stands for a missing key.
    pub fn allows(&self, value: i64) -> bool {
        self.deleted.is_some() && value == 0
            || self.deleted != Some(true) && (self.acknowledged..=self.sent).contains(&value)
    }

    pub fn has_open_write(&self) -> bool {
        self.acknowledged < self.sent || self.deleted == Some(false)
    }
}

/// A client with one request at a time.
#[derive(Default)]
pub struct WritingClient {
    node: usize,
    conn: Option<ConnId>,
    is_connected: bool,
    inbox: Vec<u8>,
    /// The keys that it goes on writing.
    open: Vec<usize>,
    /// The key of the request that is not answered yet, and its time.
    asked: Option<(usize, Moment)>,
    next_at: Moment,
}

impl WritingClient {
    pub fn new(node: usize) -> WritingClient {
        WritingClient { node, ..WritingClient::default() }
    }

    pub fn waits_at(&self, node: usize) -> bool {
        self.node == node && self.asked.is_some()
    }
}

impl World {
    /// Lets each idle client send a request now, so that writes are in progress at each step of a change.
    pub(super) fn hurry_clients(&mut self) {
        for number in 0..self.modes().clients.len() {
            self.modes().clients[number].next_at = self.now;
            self.writing_client_turn(number);
        }
    }

    pub(super) fn writing_client_turn(&mut self, number: usize) {
        let (now, Some(modes)) = (self.now, &mut self.modes) else { return };
        let client = &mut modes.clients[number];
        if !modes.is_loading {
            return client.open.clear();
        }
        if now < client.next_at || client.asked.is_some() || modes.hosts[client.node].is_stopping {
            return;
        }
        let (node, holder) = (client.node, Holder::Client(number));
        let dial = || self.network.dial(place(node), holder, place(node), Port::Clients(node), now);
        let conn = *client.conn.get_or_insert_with(dial);
        if !client.is_connected {
            return;
        }
        while client.open.len() < OPEN_KEYS {
            client.open.push(modes.keys.len());
            let name = format!("key:{}", modes.keys.len());
            modes.keys.push(Key { acknowledged: 0, sent: 0, ..Key::stored(name) });
        }
        let at = self.random.pick(&client.open);
        let key = &mut modes.keys[at];
        key.written.get_or_insert((node, now, now)).2 = now;
        let verb = if key.sent == INCREMENTS {
            key.deleted = Some(false);
            "DEL"
        } else {
            key.sent += 1;
            "INCR"
        };
        client.asked = Some((at, now));
        self.network.send(conn, 0, words(&format!("{verb} {}", key.name)), now);
    }

    pub(in crate::world) fn on_writing_client(
        &mut self,
        number: usize,
        conn: ConnId,
        notice: Notice,
    ) -> Result<(), String> {
        let (now, Some(modes)) = (self.now, &mut self.modes) else { return Ok(()) };
        let client = &mut modes.clients[number];
        match notice {
            _ if client.conn != Some(conn) => return Ok(()),
            Notice::Connected => client.is_connected = true,
            Notice::Bytes(bytes) => client.inbox.extend(bytes),
            _ => {
                *client = WritingClient { next_at: now + Duration::from_millis(50), ..WritingClient::new(client.node) }
            }
        }
        let Some((reply, _)) = Value::parse(&client.inbox) else { return Ok(()) };
        let (at, _) = client.asked.take().ok_or("a client has got a reply without a request")?;
        client.inbox.clear();
        client.next_at = now + Duration::from_micros(self.random.below(200_000) as u64);
        let key = &mut modes.keys[at];
        key.written.iter_mut().for_each(|(.., last)| *last = now);
        let has_log =
            modes.hosts[client.node].seen.is_some_and(|(phase, _)| matches!(phase, Phase::Log | Phase::Ending));
        key.is_plain |= !has_log;
        key.is_of_lone_node |= if has_log { modes.has_plain_keys } else { modes.must_keep_log && !reply.is_error() };
        // Repair replaces the keys of an emptied datastore, also those that it has got while other replicas were away.
        let is_emptied_owner = |(.., owner): (_, _, PeerId)| modes.emptied == Some(owner.0 as usize);
        key.is_of_lone_node |= modes.has_plain_keys
            && self.members.iter().any(|member| !member.node.as_ref().is_some_and(Node::is_connected))
            && self.topology.owners(self.settings.partitioner.hash.token(key.name.as_bytes())).any(is_emptied_owner);
        if reply.is_error() || key.deleted.is_some() || key.sent == INCREMENTS && !self.random.one_in(3) {
            client.open.retain(|open| *open != at);
        }
        self.oracle.answers += 1;
        if reply.is_error() {
            self.oracle.errors += 1;
        } else if key.deleted.is_some() {
            key.deleted = Some(true);
        } else {
            key.acknowledged += 1;
            self.oracle.acknowledged += 1;
        }
        self.check_reply(at, &reply)
    }

    /// Waits until no request is in progress. Clients then write only new keys.
    pub(super) fn stop_load(&mut self) -> Result<(), String> {
        self.modes().is_loading = false;
        loop {
            self.run_until(self.now + super::TICK * 2)?;
            match self.modes().clients.iter().filter_map(|client| client.asked).map(|(_, since)| since).min() {
                Some(since) if since + PATIENCE < self.now => return Err(format!("a client waits since {since:?}")),
                Some(_) => {}
                None => return Ok(()),
            }
        }
    }
}
