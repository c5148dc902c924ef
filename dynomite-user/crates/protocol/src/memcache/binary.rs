//! Refuses memcached's binary protocol, in a frame that its clients can read.

use crate::request::Decoded;

pub const REASON: &str = "the binary protocol of memcached is not served; use the text or meta protocol";

/// The first byte of each request.
pub(super) const REQUEST: u8 = 0x80;
const RESPONSE: u8 = 0x81;
const HEADER_BYTES: usize = 24;
const STATUS_UNKNOWN_COMMAND: u16 = 0x81;

/// Answers the first request of a connection. Clients match the reply by its opcode and its opaque number.
pub(super) fn refuse(inbox: &[u8]) -> Decoded<'static> {
    let Some(header) = inbox.get(..HEADER_BYTES) else { return Decoded::Incomplete { need: HEADER_BYTES } };
    let (opcode, opaque) = (header[1], &header[12..16]);
    let mut error = vec![RESPONSE, opcode, 0, 0, 0, 0];
    error.extend(STATUS_UNKNOWN_COMMAND.to_be_bytes());
    error.extend((REASON.len() as u32).to_be_bytes());
    error.extend(opaque);
    error.resize(HEADER_BYTES, 0);
    error.extend(REASON.as_bytes());
    Decoded::Broken { error }
}

pub fn is_refusal(error: &[u8]) -> bool {
    error.first() == Some(&RESPONSE)
}
