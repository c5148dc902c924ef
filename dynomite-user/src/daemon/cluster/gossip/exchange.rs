//! The messages of one exchange of gossip, on a connection that blocks.

use std::io;

use dynomite_cluster::GossipFormat;
use dynomite_cluster::gossip::text::parse;
use dynomite_protocol::peer::decode::hello;
use dynomite_protocol::peer::header::{HELLO_BYTES_MAX, VERSION, VERSION_HELLO};
use dynomite_protocol::peer::{GossipScan, Message, MessageScan, encode, gossip, scan};
use dynomite_replication::Duplex;
use dynomite_replication::conversation::answer_hello;
use dynomite_ring::NODES_MAX;
use dynomite_state::Handshake;

use super::MemberTable;

/// More than any message.
const INBOX_BYTES_MAX: usize = 2 * HELLO_BYTES_MAX;

pub(super) struct GossipRequest {
    pub is_near: bool,
    /// Payloads.
    pub table: Vec<Vec<u8>>,
    pub introduction: Vec<Vec<u8>>,
    pub has_news: bool,
}

/// Sends our table and returns that of the other node, if it has one to give.
pub(super) fn talk(stream: &mut dyn Duplex, request: &GossipRequest, handshake: &Handshake) -> io::Result<MemberTable> {
    let message = |kind, first_id, payloads: &[Vec<u8>]| {
        let mut bytes = Vec::new();
        for (id, payload) in (first_id..).zip(payloads) {
            let version = if kind == Message::Gossip && id == 0 { VERSION_HELLO } else { VERSION };
            encode::write_head_with(b"a", kind, id, version, request.is_near, payload.len(), &mut bytes);
            bytes.extend_from_slice(payload);
        }
        bytes
    };
    stream.write_all(&message(Message::Gossip, 0, &request.table))?;
    stream.flush()?;
    let table = read_table(stream, handshake)?;
    if table.is_some() {
        stream.write_all(&message(Message::Introduction, request.has_news.into(), &request.introduction))?;
        stream.flush()?;
    }
    Ok(table)
}

fn read_table(stream: &mut dyn Duplex, handshake: &Handshake) -> io::Result<MemberTable> {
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
                answer_hello(stream, handshake, &inbox[len..len + payload])?;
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
