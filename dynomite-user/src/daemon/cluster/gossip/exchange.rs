//! The messages of one exchange of gossip, on a connection that blocks.

use std::io;

use dynomite_cluster::gossip::text::{parse, write};
use dynomite_cluster::{GossipEntry, GossipFormat};
use dynomite_protocol::peer::decode::hello;
use dynomite_protocol::peer::header::{HELLO_BYTES_MAX, VERSION, VERSION_HELLO};
use dynomite_protocol::peer::{GossipScan, Message, MessageScan, encode, gossip, scan};
use dynomite_replication::Duplex;
use dynomite_replication::conversation::answer_hello;
use dynomite_ring::NODES_MAX;
use dynomite_state::identity::address_of;
use dynomite_state::{Handshake, NodePlace};

use super::{MemberTable, REPLY_TIMEOUT};
use crate::daemon::peer_call::Callee;

/// More than any message.
const INBOX_BYTES_MAX: usize = 2 * HELLO_BYTES_MAX;

pub(super) struct GossipRequest {
    pub is_near: bool,
    /// Payloads.
    pub table: Vec<Vec<u8>>,
    pub introduction: Vec<Vec<u8>>,
    pub has_news: bool,
}

fn message(kind: Message, first_id: u64, payloads: &[Vec<u8>], is_near: bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (id, payload) in (first_id..).zip(payloads) {
        let version = if kind == Message::Gossip && id == 0 { VERSION_HELLO } else { VERSION };
        encode::write_head_with(b"a", kind, id, version, is_near, payload.len(), &mut bytes);
        bytes.extend_from_slice(payload);
    }
    bytes
}

/// Sends our table and returns that of the other node, if it has one to give.
pub(super) fn talk(stream: &mut dyn Duplex, request: &GossipRequest, handshake: &Handshake) -> io::Result<MemberTable> {
    stream.write_all(&message(Message::Gossip, 0, &request.table, request.is_near))?;
    stream.flush()?;
    let table = read_table(stream, |stream, hello| answer_hello(stream, handshake, hello))?;
    if table.is_some() {
        stream.write_all(&message(
            Message::Introduction,
            request.has_news.into(),
            &request.introduction,
            request.is_near,
        ))?;
        stream.flush()?;
    }
    Ok(table)
}

/// Returns the table of a node, and leaves no trace at either end: the handshake is not completed, and this node does not introduce
/// itself.
pub fn ask_for_table(callee: &Callee, own: &GossipEntry) -> io::Result<MemberTable> {
    let Handshake { verifier, topology, callee: node, .. } = &callee.handshake;
    let check = |_: &mut dyn Duplex, hello: &[u8]| {
        verifier.check_introduced(&NodePlace::of(topology.own()), address_of(node), hello).map_err(io::Error::other)
    };
    let payloads = write(std::slice::from_ref(own), GossipFormat::CDynomite);
    let request = message(Message::Gossip, 0, &payloads, node.datacenter == own.datacenter);
    let talk = |stream: &mut dyn Duplex| {
        stream.write_all(&request).and_then(|()| stream.flush()).and_then(|()| read_table(stream, check))
    };
    callee.call(REPLY_TIMEOUT, talk).map(|(_, table)| table)
}

fn read_table(
    stream: &mut dyn Duplex,
    on_hello: impl Fn(&mut dyn Duplex, &[u8]) -> io::Result<()>,
) -> io::Result<MemberTable> {
    let (mut inbox, mut entries, mut buffer) = (Vec::new(), Vec::new(), vec![0; 16 << 10]);
    loop {
        match stream.read(&mut buffer) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => inbox.extend_from_slice(&buffer[..count]),
            // A read that timed out. No table was received at all: it is C Dynomite, or its gossip is disabled.
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
                return if inbox.is_empty() && entries.is_empty() { Ok(None) } else { Err(error) };
            }
            Err(error) => return Err(error),
        }
        while let MessageScan::Head { header, len } = scan(&inbox) {
            if header.message == Message::Hello {
                let GossipScan::Payload { len: payload } = hello(&inbox[len..]) else { break };
                on_hello(stream, &inbox[len..len + payload])?;
                inbox.drain(..len + payload);
                continue;
            }
            if header.message != Message::GossipReply || !header.is_ours() || entries.len() > NODES_MAX {
                return Err(io::ErrorKind::InvalidData.into());
            }
            let GossipScan::Payload { len: payload } = gossip(&header, &inbox[len..]) else { break };
            entries.extend(parse(&inbox[len..len + payload], GossipFormat::Native).0);
            if header.id == 0 {
                return Ok(Some(entries));
            }
            inbox.drain(..len + payload);
        }
        if inbox.len() > INBOX_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
    }
}
