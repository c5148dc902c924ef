//! Makes the reply to DUMP readable for other versions of the datastore.
//!
//! A dump is a type, the value, the version of its writer, and a checksum. A datastore refuses every version above its own, and
//! Valkey and Redis refuse each other's, although most types have had the same encoding since Redis 7.0.

use std::borrow::Cow;

/// The version in two bytes, and the checksum in eight.
const FOOTER_BYTES: usize = 10;
/// The first byte of a dump of function libraries.
const LIBRARY: u8 = 245;

/// Returns the dump with the oldest version that has its type.
pub fn portable(dump: &[u8]) -> Cow<'_, [u8]> {
    let Some((value, [low, high, checksum @ ..])) = dump.split_last_chunk::<FOOTER_BYTES>() else { return dump.into() };
    let oldest: u16 = match value.first() {
        // Redis 7.0. The types 6 and 7 are those of modules, which have versions of their own.
        None | Some(0..=19 | &LIBRARY) => 10,
        // Redis 7.2, from which Valkey descends. Later types mean different things in the two.
        Some(20 | 21) => 11,
        Some(_) => return dump.into(),
    };
    let version = u16::from_le_bytes([*low, *high]);
    if version <= oldest {
        return dump.into();
    }
    // The checksum is linear, so it changes by the checksum of the change. A damaged dump stays damaged.
    let checksum = u64::from_le_bytes(*checksum) ^ crc64(version ^ oldest);
    [value, &oldest.to_le_bytes(), &checksum.to_le_bytes()].concat().into()
}

/// Returns the CRC-64 of Redis for two bytes.
fn crc64(bytes: u16) -> u64 {
    const POLYNOMIAL: u64 = 0x95ac_9329_ac4b_c9b5;
    (0..16).fold(u64::from(bytes), |crc, _| (crc >> 1) ^ ((crc & 1) * POLYNOMIAL))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dumps_of_valkey_and_redis_8_become_that_of_redis_7() {
        let of_redis_7 = b"\x00\xc0\x01\n\x00&x\xe7\xb6\xd1\x01\x11\xfc";
        for dump in [b"\x00\xc0\x01P\x00\xe9R.'OSv\x08", b"\x00\xc0\x01\x0e\x00T#?\xc9\x822\x05\x8d", of_redis_7] {
            assert_eq!(*portable(dump), *of_redis_7);
        }
        assert_eq!(*portable(b"P\x00\x92\xb1\x95\xd1\x91-\xc5."), *b"\n\x00]\x9b\\@\x0f\x7f\xa2\xda");
    }

    #[test]
    fn a_later_type_keeps_its_version() {
        for dump in [&b"\x16value P\x00checksum"[..], b"short"] {
            assert_eq!(*portable(dump), *dump);
        }
    }
}
