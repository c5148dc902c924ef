//! A message on a link: a length of four bytes, then its envelope in the format of `postcard`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Message;
use crate::base::chain::Chain;
use crate::base::encoding::{LENGTH_BYTES, set_length, split_framed, write_sharing, write_value};
use crate::model::position::NodeId;
use crate::model::version::Announcement;

/// A message with the sender's hybrid logical clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    pub(crate) from: NodeId,
    /// The receiver passes the message on if it is not that node.
    pub(crate) to: NodeId,
    /// The id of the tokens for which the message counts.
    pub(crate) shard: u64,
    pub(crate) micros: u64,
    pub(crate) message: Message,
    /// It follows the message on the link. A relay does not pass it on.
    #[serde(skip)]
    pub(crate) announcement: Option<Announcement>,
    /// It overtakes the backlog of its first link, whatever its message is.
    #[serde(skip)]
    pub(crate) is_urgent: bool,
}

/// The bytes of a link are no message.
#[derive(Debug, PartialEq, Eq)]
pub struct InvalidMessage;

impl Envelope {
    /// Returns a message that concerns only its link.
    pub(crate) fn of_link(message: Message) -> Envelope {
        Envelope { from: NodeId(0), to: NodeId(0), shard: 0, micros: 0, message, announcement: None, is_urgent: false }
    }

    /// Returns true if the message only confirms what the sender has logged.
    pub fn is_acknowledgement(&self) -> bool {
        matches!(self.message, Message::Appended(_) | Message::Syncing(..))
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut chain = Chain::from(std::mem::take(out));
        self.write(&mut chain);
        *out = chain.into_vec();
    }

    pub(crate) fn write(&self, out: &mut Chain) {
        let start = out.tail().len();
        out.tail().extend_from_slice(&[0; LENGTH_BYTES]);
        let before = out.len();
        write_sharing(self, &|bytes| self.message.buffer_of(bytes), out);
        if let Some(announcement) = &self.announcement {
            write_value(announcement, out.tail());
        }
        let body = out.len() - before;
        set_length(&mut out.tail()[start..], body);
    }

    /// Appends a `Message::Piece` up to its content, of which the caller adds so many bytes.
    pub(crate) fn write_piece_head(bytes: usize, out: &mut Vec<u8>) {
        let start = out.len();
        Envelope::of_link(Message::Piece(Bytes::new())).encode(out);
        // The last byte is the length of the empty content.
        out.pop();
        write_value(&bytes, out);
        let body = out.len() - start - LENGTH_BYTES + bytes;
        set_length(&mut out[start..], body);
    }

    /// Returns the first message and its length. `None`: it is incomplete.
    pub fn decode(bytes: &[u8]) -> Result<Option<(Envelope, usize)>, InvalidMessage> {
        let Some((body, _)) = split_framed(bytes) else { return Ok(None) };
        let (mut envelope, rest): (Envelope, _) = postcard::take_from_bytes(body).map_err(|_| InvalidMessage)?;
        if !rest.is_empty() {
            envelope.announcement = Some(postcard::from_bytes(rest).map_err(|_| InvalidMessage)?);
        }
        Ok(Some((envelope, LENGTH_BYTES + body.len())))
    }
}
