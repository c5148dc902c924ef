//! The encoding that messages, records and tables share: values in the format of `postcard`, and frames behind their length.

use serde::Serialize;

pub const LENGTH_BYTES: usize = 4;

/// Appends a value in the format of `postcard`.
pub fn write_value(value: &impl Serialize, out: &mut Vec<u8>) {
    struct Append<'a>(&'a mut Vec<u8>);
    impl postcard::ser_flavors::Flavor for Append<'_> {
        type Output = ();
        fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
            self.0.extend_from_slice(bytes);
            Ok(())
        }
        fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
            self.0.push(byte);
            Ok(())
        }
        fn finalize(self) -> postcard::Result<()> {
            Ok(())
        }
    }
    postcard::serialize_with_flavor(value, Append(out)).expect("the types of the log can be serialized");
}

/// Writes the length of the rest into the first bytes of a frame.
pub fn set_length(frame: &mut [u8]) {
    let (length, rest) = frame.split_at_mut(LENGTH_BYTES);
    length.copy_from_slice(&u32::try_from(rest.len()).unwrap_or(u32::MAX).to_le_bytes());
}

/// Returns the bytes behind a length, and the rest. `None`: they are incomplete.
pub fn split_framed(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first_chunk::<LENGTH_BYTES>()?;
    rest.split_at_checked(u32::from_le_bytes(*len) as usize)
}
