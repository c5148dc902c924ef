//! Hints as they are saved: one record after the other, each with a checksum.
//! Owns: the format. A file that ends within a record, or has a damaged one, is read up to there.
//!
//! `crc32 length kind time datacenter 0 rack 0 token key`: numbers are little-endian; the checksum covers what follows it.

use dynomite_common::token::Token;

use crate::control::write_pause::Place;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HintRecord<'a> {
    /// A replica has missed a write at this time, in milliseconds since 1970.
    Missed {
        place: Place,
        key: &'a [u8],
        at: u64,
    },
    /// A replica has missed writes of unknown keys.
    Unknown {
        place: Place,
        at: u64,
    },
    Healed {
        place: Place,
        key: &'a [u8],
    },
    /// It was compared: there are no unknown keys any more.
    Known {
        place: Place,
    },
    AllHealed {
        place: Place,
    },
}

/// The start of a file.
pub const MAGIC: &[u8] = b"dynomite hints 1\n";
/// Checksum and length.
const HEAD: usize = 8;

pub fn write(record: &HintRecord<'_>, out: &mut Vec<u8>) {
    let (kind, place, key, at) = match record {
        HintRecord::Missed { place, key, at } => (b'm', place, *key, *at),
        HintRecord::Unknown { place, at } => (b'u', place, &b""[..], *at),
        HintRecord::Healed { place, key } => (b'h', place, *key, 0),
        HintRecord::Known { place } => (b'k', place, &b""[..], 0),
        HintRecord::AllHealed { place } => (b'a', place, &b""[..], 0),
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
pub fn read<'a>(saved: &'a [u8], mut take: impl FnMut(HintRecord<'a>)) -> usize {
    let mut at = 0;
    while let Some((record, next)) = one(saved, at) {
        take(record);
        at = next;
    }
    at
}

fn one(saved: &[u8], at: usize) -> Option<(HintRecord<'_>, usize)> {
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
        b'm' => HintRecord::Missed { place, key, at: time },
        b'u' => HintRecord::Unknown { place, at: time },
        b'h' => HintRecord::Healed { place, key },
        b'k' => HintRecord::Known { place },
        b'a' => HintRecord::AllHealed { place },
        _ => return None,
    };
    Some((record, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_file_is_read_up_to_the_damage() {
        let place = Place { datacenter: "dc".to_owned(), rack: "r".to_owned(), token: Token(0x0100_0002) };
        let records = [
            HintRecord::Missed { place: place.clone(), key: b"k\0ey", at: 77 },
            HintRecord::Unknown { place: place.clone(), at: 78 },
            HintRecord::Healed { place: place.clone(), key: b"" },
            HintRecord::AllHealed { place },
        ];
        let mut saved = Vec::new();
        let ends: Vec<usize> = records
            .iter()
            .map(|record| {
                write(record, &mut saved);
                saved.len()
            })
            .collect();
        let whole = |saved: &[u8]| {
            let mut count = 0;
            let end = read(saved, |record| {
                assert_eq!(record, records[count]);
                count += 1;
            });
            (count, end)
        };
        assert_eq!(whole(&saved), (4, saved.len()));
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
