//! Hints as they are saved: one record after the other, each with a checksum.
//! Owns: the format. A file that ends within a record, or has a damaged one, is read up to there.
//!
//! `crc32 length kind time datacenter 0 rack 0 token key`: numbers are little-endian; the checksum covers what follows it.

use dynomite_ring::{Place, Token};

use crate::hints::UnknownCause;

/// A change of the hints for one replica. Times are in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HintRecord<'a> {
    Missed {
        key: &'a [u8],
        at: u64,
        is_certain: bool,
    },
    /// It may differ in unknown keys.
    Unknown {
        at: u64,
        cause: UnknownCause,
    },
    /// Of its keys so far only the hashes are kept, together with these: CRC-32, big-endian.
    Dropped {
        at: u64,
        hashes: &'a [u8],
    },
    Healed {
        key: &'a [u8],
    },
    /// It was compared: there are no unknown keys any more.
    Known,
    AllHealed,
}

/// The start of a file.
pub const MAGIC: &[u8] = b"dynomite hints 1\n";
/// Checksum and length.
const HEAD: usize = 8;

/// Returns the version in the first line of a file, if that is one of a newer release.
pub fn newer_version(saved: &[u8]) -> Option<u32> {
    let line = saved.strip_prefix(b"dynomite hints ")?.split(|byte| *byte == b'\n').next()?;
    std::str::from_utf8(line).ok()?.parse().ok().filter(|_| !saved.starts_with(MAGIC))
}

pub fn write(place: &Place, record: HintRecord<'_>, out: &mut Vec<u8>) {
    let (kind, key, at) = match record {
        HintRecord::Missed { key, at, is_certain } => (if is_certain { b'm' } else { b'p' }, key, at),
        HintRecord::Unknown { at, cause: UnknownCause::MissedWrites } => (b'u', &b""[..], at),
        HintRecord::Unknown { at, cause: UnknownCause::LostData } => (b'd', &b""[..], at),
        HintRecord::Unknown { at, cause: UnknownCause::LostHints } => (b'l', &b""[..], at),
        HintRecord::Dropped { at, hashes } => (b'x', hashes, at),
        HintRecord::Healed { key } => (b'h', key, 0),
        HintRecord::Known => (b'k', &b""[..], 0),
        HintRecord::AllHealed => (b'a', &b""[..], 0),
    };
    let start = out.len();
    out.extend_from_slice(&[0; HEAD]);
    out.push(kind);
    out.extend_from_slice(&at.to_le_bytes());
    for name in [&place.datacenter, &place.rack] {
        out.extend_from_slice(name.as_bytes());
        out.push(0);
    }
    out.extend_from_slice(&place.token.0.to_le_bytes());
    out.extend_from_slice(key);
    let length = (out.len() - start - HEAD) as u32;
    out[start + 4..start + HEAD].copy_from_slice(&length.to_le_bytes());
    let sum = crc32fast::hash(&out[start + 4..]);
    out[start..start + 4].copy_from_slice(&sum.to_le_bytes());
}

/// Passes all valid records to `take`. Returns the length up to which they are valid.
pub fn read<'a>(saved: &'a [u8], mut take: impl FnMut(&Place, HintRecord<'a>)) -> usize {
    let mut at = 0;
    while let Some((place, record, next)) = one(saved, at) {
        take(&place, record);
        at = next;
    }
    at
}

fn one(saved: &[u8], at: usize) -> Option<(Place, HintRecord<'_>, usize)> {
    let number = |at: usize| Some(u32::from_le_bytes(saved.get(at..at + 4)?.try_into().ok()?));
    let (sum, length) = (number(at)?, number(at + 4)? as usize);
    let end = at + HEAD + length;
    if crc32fast::hash(saved.get(at + 4..end)?) != sum {
        return None;
    }
    let (kind, rest) = saved[at + HEAD..end].split_first()?;
    let (time, rest) = rest.split_first_chunk::<8>()?;
    let mut parts = rest.splitn(3, |byte| *byte == 0);
    let mut name = || String::from_utf8(parts.next()?.to_vec()).ok();
    let (datacenter, rack) = (name()?, name()?);
    let (token, key) = parts.next()?.split_first_chunk::<4>()?;
    let place = Place { datacenter, rack, token: Token(u32::from_le_bytes(*token)) };
    let time = u64::from_le_bytes(*time);
    let record = match kind {
        b'm' | b'p' => HintRecord::Missed { key, at: time, is_certain: *kind == b'm' },
        b'u' => HintRecord::Unknown { at: time, cause: UnknownCause::MissedWrites },
        b'd' => HintRecord::Unknown { at: time, cause: UnknownCause::LostData },
        b'l' => HintRecord::Unknown { at: time, cause: UnknownCause::LostHints },
        b'x' => HintRecord::Dropped { at: time, hashes: key },
        b'h' => HintRecord::Healed { key },
        b'k' => HintRecord::Known,
        b'a' => HintRecord::AllHealed,
        _ => return None,
    };
    Some((place, record, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_file_is_read_up_to_the_damage() {
        let place = Place { datacenter: "dc".to_owned(), rack: "r".to_owned(), token: Token(0x0100_0002) };
        let records = [
            HintRecord::Missed { key: b"k\0ey", at: 77, is_certain: true },
            HintRecord::Missed { key: b"k", at: 77, is_certain: false },
            HintRecord::Unknown { at: 78, cause: UnknownCause::MissedWrites },
            HintRecord::Unknown { at: 78, cause: UnknownCause::LostData },
            HintRecord::Unknown { at: 78, cause: UnknownCause::LostHints },
            HintRecord::Dropped { at: 79, hashes: b"1234" },
            HintRecord::Healed { key: b"" },
            HintRecord::AllHealed,
        ];
        let mut saved = Vec::new();
        let ends: Vec<usize> = records
            .iter()
            .map(|record| {
                write(&place, *record, &mut saved);
                saved.len()
            })
            .collect();
        let whole = |saved: &[u8]| {
            let mut count = 0;
            let end = read(saved, |of, record| {
                assert_eq!((of, record), (&place, records[count]));
                count += 1;
            });
            (count, end)
        };
        assert_eq!(whole(&saved), (records.len(), saved.len()));
        for length in 0..saved.len() {
            let expected = ends.iter().filter(|end| **end <= length).count();
            assert_eq!(whole(&saved[..length]).0, expected, "{length}");
            let mut damaged = saved.clone();
            damaged[length] ^= 1;
            let before = ends.iter().filter(|end| **end <= length).count();
            assert_eq!(whole(&damaged).0, before, "{length}");
        }
    }
}
