//! Makes the reply to DUMP readable for other versions of the datastore.
//!
//! A dump is a type, the value, the version of its writer, and a checksum. A datastore refuses every version above its own, and
//! Valkey and Redis refuse each other's, although most types have had the same encoding since Redis 7.0.

mod back_lengths;
mod convert;
mod parts;
mod rdb;

use std::borrow::Cow;

use super::elements::bulk;
use super::info_fields::value_of;
use super::learned::field;
use convert::{convert, oldest_format};
pub use parts::Parts;
use rdb::crc64;

/// A version of the RDB format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Format(u16);

impl Format {
    const REDIS_7_0: Format = Format(10);
    /// Valkey descends from this version. Later types mean different things in the two.
    pub const REDIS_7_2: Format = Format(11);
    const REDIS_7_4: Format = Format(12);
    const REDIS_8_6: Format = Format(13);
    const REDIS_8_8: Format = Format(14);
    const REDIS_8_10: Format = Format(15);
    const REDIS_8_12: Format = Format(17);
    const VALKEY_9: Format = Format(80);

    /// Returns the latest known format that a datastore reads. `None`: it is older than Redis 7.0.
    fn of(is_valkey: bool, version: &str) -> Option<Format> {
        let mut numbers = version.split('.').map(|number| number.parse::<u32>().ok());
        Some(match (is_valkey, numbers.next()??, numbers.next()??) {
            (_, ..7, _) => return None,
            (true, 9.., _) => Format::VALKEY_9,
            (true, ..) | (_, 7, 2 | 3) => Format::REDIS_7_2,
            (_, 7, ..2) => Format::REDIS_7_0,
            (_, 7, _) | (_, 8, ..6) => Format::REDIS_7_4,
            (_, 8, 6 | 7) => Format::REDIS_8_6,
            (_, 8, 8 | 9) => Format::REDIS_8_8,
            (_, 8, 10 | 11) => Format::REDIS_8_10,
            _ => Format::REDIS_8_12,
        })
    }

    /// Takes the reply to HELLO, in RESP2.
    pub fn of_hello(reply: &[u8]) -> Option<Format> {
        Format::of(bulk(field(reply, "server"))? == b"valkey", str::from_utf8(bulk(field(reply, "version"))?).ok()?)
    }

    /// Takes the reply to `INFO server`.
    pub fn of_info(info: &str) -> Option<Format> {
        let of_valkey = value_of(info, "valkey_version");
        Format::of(of_valkey.is_some(), &of_valkey.or_else(|| value_of(info, "redis_version"))?)
    }

    fn is_valkey(self) -> bool {
        self >= Format::VALKEY_9
    }

    pub fn reads(self, other: Format) -> bool {
        other <= self && (other <= Format::REDIS_7_2 || other.is_valkey() == self.is_valkey())
    }
}

/// Returns the dump with the oldest version that has its type.
pub fn portable(dump: &[u8]) -> Cow<'_, [u8]> {
    readable_by(dump, None)
}

/// The same, but a type that the reader does not know is converted if the value allows that. A damaged dump stays damaged.
fn readable_by(dump: &[u8], reader: Option<Format>) -> Cow<'_, [u8]> {
    let Some((value, [low, high, checksum @ ..])) = dump.split_last_chunk::<10>() else { return dump.into() };
    let (writer, checksum) = (Format(u16::from_le_bytes([*low, *high])), u64::from_le_bytes(*checksum));
    let oldest = oldest_format(value.first().copied().unwrap_or(0), writer);
    if let Some(reader) = reader.filter(|reader| !reader.reads(oldest))
        && let Some(mut converted) = convert(value, writer, reader)
        && crc64(&dump[..value.len() + 2]) == checksum
    {
        converted.extend(oldest_format(converted[0], reader).0.to_le_bytes());
        converted.extend(crc64(&converted).to_le_bytes());
        return converted.into();
    }
    if oldest == writer {
        return dump.into();
    }
    let mut dump = dump.to_vec();
    make_portable(&mut dump);
    dump.into()
}

/// Does the same as `portable` without a copy.
pub fn make_portable(dump: &mut [u8]) {
    let Some((value, [low, high, checksum @ ..])) = dump.split_last_chunk_mut::<10>() else { return };
    let writer = Format(u16::from_le_bytes([*low, *high]));
    let oldest = oldest_format(value.first().copied().unwrap_or(0), writer);
    // The checksum is linear, so it changes by the checksum of the change.
    *checksum = (u64::from_le_bytes(*checksum) ^ crc64(&(writer.0 ^ oldest.0).to_le_bytes())).to_le_bytes();
    [*low, *high] = oldest.0.to_le_bytes();
}

/// Passes to `send` the command that replaces a key by a dump of any datastore. Its reply is that of RESTORE.
/// `expiry` has the time to live, and ABSTTL if that is a deadline.
pub fn replace<T>(
    key: &[u8],
    dump: &[u8],
    expiry: &[&[u8]],
    reader: Option<Format>,
    send: impl FnOnce(&[&[u8]]) -> T,
) -> T {
    restore(key, &readable_by(dump, reader), expiry, (&[b"REPLACE"], include_str!("dump/restore.lua")), send)
}

/// The same for a command that fails with BUSYKEY if the key exists.
pub fn create<T>(
    key: &[u8],
    dump: &[u8],
    expiry: &[&[u8]],
    reader: Option<Format>,
    send: impl FnOnce(&[&[u8]]) -> T,
) -> T {
    const SCRIPT: &str = concat!(
        "if redis.call('EXISTS', KEYS[1]) == 1 then return redis.error_reply('BUSYKEY The key exists') end\n",
        include_str!("dump/restore.lua")
    );
    restore(key, &readable_by(dump, reader), expiry, (&[], SCRIPT), send)
}

/// Sends RESTORE with these flags, or the script if the dump has two forms.
fn restore<T>(
    key: &[u8],
    dump: &[u8],
    expiry: &[&[u8]],
    (flags, script): (&[&[u8]], &str),
    send: impl FnOnce(&[&[u8]]) -> T,
) -> T {
    let (time, options) = expiry.split_at(1);
    match both_forms(dump) {
        None => send(&[&[b"RESTORE", key], time, &[dump], flags, options].concat()),
        Some([short, long]) => {
            send(&[&[b"EVAL", script.as_bytes(), b"1", key], time, &[&short, &long], options].concat())
        }
    }
}

fn both_forms(dump: &[u8]) -> Option<[Vec<u8>; 2]> {
    let (checked, checksum) = dump.split_last_chunk::<8>()?;
    let mut forms = back_lengths::both_forms(checked).filter(|_| crc64(checked).to_le_bytes() == *checksum)?;
    forms.iter_mut().for_each(|form| form.extend(crc64(form).to_le_bytes()));
    Some(forms)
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

    fn dump_of(value: &[u8], format: Format) -> Vec<u8> {
        let checked = [value, &format.0.to_le_bytes()].concat();
        [&checked[..], &crc64(&checked).to_le_bytes()].concat()
    }

    #[test]
    fn redis_8_8_reads_the_streams_and_arrays_of_later_versions() {
        let reader = Format::of(false, "8.8.0");
        for (kind, oldest) in [(26, Format::REDIS_8_6), (27, Format::REDIS_8_8), (28, Format::REDIS_8_8)] {
            for writer in ["8.10.1", "8.12.2"].map(|version| Format::of(false, version).unwrap()) {
                assert_eq!(*readable_by(&dump_of(&[kind, 1, 2], writer), reader), dump_of(&[kind, 1, 2], oldest));
            }
        }
    }

    #[test]
    fn a_hash_with_a_template_becomes_an_ordinary_one() {
        let plain = dump_of(b"\x04\x02\x01a\x01x\x01b\x01y", Format::REDIS_7_0);
        let names = b"\x00\x0dheader\x81a\x02\x81b\x02\xff";
        for value in [
            &b"\x1f\x01\x02\x01a\x01b\x01x\x01y"[..],
            &[b"\x1f", &names[..], b"\x01x\x01y"].concat(),
            &[b"\x1d", &names[..], b"\x0fheader\x07\x01\x81x\x02\x81y\x02\xff"].concat(),
        ] {
            let dump = dump_of(value, Format::REDIS_8_12);
            assert_eq!(*readable_by(&dump, Some(Format::REDIS_8_8)), plain);
            assert_eq!(*readable_by(&dump, Some(Format::REDIS_8_12)), dump);
        }
    }

    #[test]
    fn a_later_type_keeps_its_version() {
        for dump in [&b"\x16value P\x00checksum"[..], b"short"] {
            assert_eq!(*portable(dump), *dump);
        }
    }

    proptest::proptest! {
        #[test]
        fn a_damaged_dump_is_not_converted(
            kind in 15_u8..36,
            value in proptest::collection::vec(proptest::prop_oneof![0_u8..8, 0_u8..], 0..60),
            version in proptest::sample::select(&[14_u8, 80][..]),
        ) {
            let dump = [&[kind], &value[..], &[version, 0], b"checksum"].concat();
            for reader in [Format::REDIS_7_0, Format::REDIS_8_6, Format::VALKEY_9] {
                assert_eq!(readable_by(&dump, Some(reader)), portable(&dump));
            }
            assert_eq!(both_forms(&dump), None);
        }
    }
}
