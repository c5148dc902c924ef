//! The links between simulated writers, with the times of `log_writer::links`. A worker of the callee hands the connection to its
//! writer, and each end then sends its id.

use std::collections::BTreeMap;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_log::message::Envelope;
use dynomite_log::{NodeId, Writer};

use crate::network::{ConnId, Notice};
use crate::node::NetworkRequest;

const SILENCE_MAX: Duration = Duration::from_secs(2);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(900);
const REDIAL: Duration = Duration::from_millis(100);
const SECOND_DIAL: Duration = Duration::from_millis(300);

type Requests = Vec<NetworkRequest>;

#[derive(Default)]
struct Link {
    dialled: Option<NodeId>,
    peer: Option<NodeId>,
    /// The first bytes of a caller, until the connection is established.
    greeting: Option<Vec<u8>>,
    inbox: Vec<u8>,
    since: Moment,
    heard_at: Moment,
}

#[derive(Default)]
pub struct Links {
    links: BTreeMap<ConnId, Link>,
    dials_at: BTreeMap<NodeId, Moment>,
    maintained_at: Moment,
}

impl Links {
    pub fn accept(&mut self, conn: ConnId, writer: &Writer, out: &mut Requests, now: Moment) {
        self.links.insert(conn, Link { heard_at: now, ..Link::default() });
        out.push(NetworkRequest::Send(conn, writer.id().0.to_le_bytes().to_vec()));
    }

    pub fn add_dialled(&mut self, conn: ConnId, id: NodeId, greeting: Vec<u8>) {
        let link =
            Link { dialled: Some(id), greeting: Some(greeting), heard_at: self.maintained_at, ..Link::default() };
        self.links.insert(conn, link);
    }

    /// Closes silent links. Returns the nodes to dial.
    pub fn maintain(&mut self, writer: &mut Writer, out: &mut Requests, now: Moment) -> Vec<NodeId> {
        self.maintained_at = now;
        let expected = writer.expected();
        let unused = self.links.values_mut().filter(|link| link.peer.is_some_and(|id| !expected.contains(&id)));
        unused.for_each(|link| link.heard_at = now);
        let limit = |link: &Link| if link.greeting.is_some() { CONNECT_TIMEOUT } else { SILENCE_MAX };
        let silent = self.links.iter().filter(|(_, link)| now.since(link.heard_at) > limit(link));
        silent.map(|(conn, _)| *conn).collect::<Vec<_>>().into_iter().for_each(|conn| self.abort(conn, writer, out));
        let is_due = |id: &NodeId| {
            if self.links.values().any(|link| [link.peer, link.dialled].contains(&Some(*id))) {
                return false;
            }
            let first = if *id < writer.id() && writer.is_replica(*id) { now + SECOND_DIAL } else { now };
            let at = self.dials_at.entry(*id).or_insert(first);
            (*at <= now).then(|| *at = now + REDIAL).is_some()
        };
        writer.wanted_links().into_iter().filter(is_due).collect()
    }

    pub fn on_notice(&mut self, conn: ConnId, notice: Notice, writer: &mut Writer, out: &mut Requests, now: Moment) {
        let Some(link) = self.links.get_mut(&conn) else { return };
        match notice {
            Notice::Connected => return out.extend(link.greeting.take().map(|all| NetworkRequest::Send(conn, all))),
            Notice::Bytes(bytes) => link.inbox.extend(bytes),
            _ => return self.abort(conn, writer, out),
        }
        link.heard_at = now;
        if let (None, Some(id)) = (link.peer, link.inbox.first_chunk().map(|id| NodeId(u64::from_le_bytes(*id)))) {
            link.inbox.drain(..8);
            self.identify(conn, id, writer, out, now);
        }
        let Some(Link { peer: Some(peer), inbox, .. }) = self.links.get_mut(&conn) else { return };
        writer.on_bytes(*peer);
        while let Some((envelope, len)) = Envelope::decode(inbox).expect("a message") {
            writer.on_message(*peer, envelope).expect("a valid message");
            inbox.drain(..len);
        }
    }

    fn identify(&mut self, conn: ConnId, id: NodeId, writer: &mut Writer, out: &mut Requests, now: Moment) {
        let dialled = self.links[&conn].dialled;
        // A worker that refuses the handshake sends other bytes.
        if dialled.is_some_and(|dialled| dialled != id) {
            return self.abort(conn, writer, out);
        }
        if let Some((other, since)) = self.of(id).map(|other| (other, self.links[&other].since)) {
            // If both nodes have dialled at once, both keep the link of the one with the smaller id.
            if dialled.is_some() != (writer.id() < id) && now.since(since) < CONNECT_TIMEOUT {
                return self.abort(conn, writer, out);
            }
            self.abort(other, writer, out);
        }
        let second = self.links.iter().find(|(other, link)| **other != conn && link.dialled == Some(id));
        second.map(|(other, _)| *other).into_iter().for_each(|other| self.abort(other, writer, out));
        out.extend(dialled.map(|_| NetworkRequest::Send(conn, writer.id().0.to_le_bytes().to_vec())));
        self.links.entry(conn).and_modify(|link| (link.peer, link.since) = (Some(id), now));
        self.dials_at.remove(&id);
        writer.on_link(id);
    }

    fn of(&self, id: NodeId) -> Option<ConnId> {
        self.links.iter().find(|(_, link)| link.peer == Some(id)).map(|(conn, _)| *conn)
    }

    fn abort(&mut self, conn: ConnId, writer: &mut Writer, out: &mut Requests) {
        out.push(NetworkRequest::Abort(conn));
        self.links.remove(&conn).and_then(|link| link.peer).into_iter().for_each(|peer| writer.on_link_lost(peer));
    }

    pub fn close_all(&mut self, writer: &mut Writer, out: &mut Requests) {
        for (conn, link) in std::mem::take(&mut self.links) {
            out.push(NetworkRequest::Close(conn));
            link.peer.into_iter().for_each(|peer| writer.on_link_lost(peer));
        }
    }

    pub fn send(&self, messages: Vec<(NodeId, Envelope)>, out: &mut Requests) {
        let mut bytes = BTreeMap::<ConnId, Vec<u8>>::new();
        for (peer, envelope) in messages {
            self.of(peer).into_iter().for_each(|conn| envelope.encode(bytes.entry(conn).or_default()));
        }
        out.extend(bytes.into_iter().map(|(conn, bytes)| NetworkRequest::Send(conn, bytes)));
    }
}
