//! The encoding that messages, records and tables share: values in the format of `postcard`, and frames behind their length.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize};
use smallvec::SmallVec;

use crate::base::chain::{Chain, SHARED_BYTES_MIN};

pub const LENGTH_BYTES: usize = 4;

/// Appends a value in the format of `postcard`.
pub fn write_value(value: &impl Serialize, out: &mut Vec<u8>) {
    let mut chain = Chain::from(std::mem::take(out));
    write_sharing(value, &|_| None, &mut chain);
    *out = chain.into_vec();
}

/// Returns the buffer of a value that has exactly these bytes, at their address.
pub type FindBuffer<'a> = &'a dyn Fn(&[u8]) -> Option<Bytes>;

/// Returns the buffer if it is the memory of `bytes`.
pub fn if_same(buffer: &Bytes, bytes: &[u8]) -> Option<Bytes> {
    std::ptr::eq(buffer.as_ref(), bytes).then(|| buffer.clone())
}

/// Appends a value in the format of `postcard`, without a copy of its long buffers.
pub fn write_sharing(value: &impl Serialize, find: FindBuffer<'_>, out: &mut Chain) {
    postcard::serialize_with_flavor(value, Sink { out, find }).expect("the types of the log can be serialized");
}

struct Sink<'a> {
    out: &'a mut Chain,
    find: FindBuffer<'a>,
}

impl postcard::ser_flavors::Flavor for Sink<'_> {
    type Output = ();
    type PushError = !;
    type FinalizeError = !;

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), !> {
        if let [byte] = bytes {
            self.out.tail().push(*byte);
        } else if bytes.len() >= SHARED_BYTES_MIN
            && let Some(buffer) = (self.find)(bytes)
        {
            self.out.share(buffer);
        } else {
            self.out.tail().extend_from_slice(bytes);
        }
        Ok(())
    }

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), !> {
        self.out.tail().push(byte);
        Ok(())
    }

    fn finalize(self) -> Result<(), !> {
        Ok(())
    }
}

/// Copies short replies. The most common one needs no allocation.
#[inline]
pub fn copy_replies(frames: &[u8]) -> Bytes {
    const OK: &[u8] = b"+OK\r\n";
    if frames == OK { Bytes::from_static(OK) } else { Bytes::copy_from_slice(frames) }
}

/// Reads a value into an `Arc`. serde's own way allocates a `Box` first.
pub fn read_arc<'de, T: Deserialize<'de>, D: Deserializer<'de>>(from: D) -> Result<Arc<T>, D::Error> {
    T::deserialize(from).map(Arc::new)
}

/// Reads a list of values as `read_arc` does.
pub fn read_arcs<'de, T: Deserialize<'de>, L: FromIterator<Arc<T>>, D: Deserializer<'de>>(
    from: D,
) -> Result<L, D::Error> {
    #[derive(Deserialize)]
    #[serde(bound = "T: Deserialize<'de>")]
    struct Item<T>(#[serde(deserialize_with = "read_arc")] Arc<T>);
    Ok(SmallVec::<Item<T>, 2>::deserialize(from)?.into_iter().map(|item| item.0).collect())
}

/// Writes the length of a frame's body into the first bytes of the frame.
pub fn set_length(frame: &mut [u8], body: usize) {
    frame[..LENGTH_BYTES].copy_from_slice(&u32::try_from(body).unwrap_or(u32::MAX).to_le_bytes());
}

/// Returns the bytes behind a length, and the rest. `None`: they are incomplete.
pub fn split_framed(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first_chunk::<LENGTH_BYTES>()?;
    rest.split_at_checked(u32::from_le_bytes(*len) as usize)
}
