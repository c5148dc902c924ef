//! The numbers, strings and listpacks of the RDB format. A reader returns `None` for bytes that it does not understand.

pub struct Reader<'a>(pub &'a [u8]);

/// The first byte of a compressed string. The three before it begin integers.
const COMPRESSED: u8 = 0xc3;

impl<'a> Reader<'a> {
    pub fn bytes(&mut self, count: u64) -> Option<&'a [u8]> {
        self.0.split_off(..usize::try_from(count).ok()?)
    }

    fn byte(&mut self) -> Option<u64> {
        self.0.split_off_first().map(|byte| u64::from(*byte))
    }

    /// Reads a little-endian integer of one to eight bytes.
    pub fn integer(&mut self, bytes: u64) -> Option<i64> {
        let high = self.bytes(bytes)?.iter().fold(0, |sum: u64, byte| sum >> 8 | u64::from(*byte) << 56);
        Some(high as i64 >> (64 - 8 * bytes))
    }

    pub fn number(&mut self) -> Option<u64> {
        let (high, more) = match self.byte()? {
            first @ ..0x80 => (first & 0x3f, first >> 6),
            0x80 => (0, 4),
            0x81 => (0, 8),
            _ => return None,
        };
        Some(self.bytes(more)?.iter().fold(high, |sum, byte| sum << 8 | u64::from(*byte)))
    }

    pub fn string(&mut self) -> Option<Vec<u8>> {
        let form @ 0xc0..=COMPRESSED = *self.0.first()? else {
            return self.number().and_then(|len| self.bytes(len)).map(<[u8]>::to_vec);
        };
        self.byte();
        if form != COMPRESSED {
            return self.integer(1 << (form & 3)).map(digits);
        }
        let (packed, len) = (self.number()?, self.number()?);
        Reader(self.bytes(packed)?).expand().filter(|text| text.len() as u64 == len)
    }

    /// Returns the length that the string has when it is decompressed.
    pub fn skip_string(&mut self) -> Option<u64> {
        let (stored, len) = match *self.0.first()? {
            0xc0..COMPRESSED => return self.string().map(|digits| digits.len() as u64),
            COMPRESSED => self.byte().and(self.number()).zip(self.number())?,
            _ => self.number().map(|len| (len, len))?,
        };
        self.bytes(stored).map(|_| len)
    }

    /// Decompresses LZF: runs of bytes, and references to earlier output.
    fn expand(mut self) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        while let Some(control) = self.byte() {
            if control < 32 {
                out.extend_from_slice(self.bytes(control + 1)?);
                continue;
            }
            let len = 2 + (control >> 5) + if control >> 5 == 7 { self.byte()? } else { 0 };
            let start = out.len().checked_sub(1 + ((control & 31) << 8 | self.byte()?) as usize)?;
            (start..start + len as usize).for_each(|at| out.push(out[at]));
        }
        Some(out)
    }

    /// Returns the elements of a listpack, with integers as their digits.
    pub fn listpack(&mut self) -> Option<Vec<Vec<u8>>> {
        listpack_entries(&self.string()?)?.into_iter().map(|(element, _)| Reader(element).element()).collect()
    }

    fn element(&mut self) -> Option<Vec<u8>> {
        let len = match self.byte()? {
            first @ ..0x80 => return Some(digits(first as i64)),
            first @ 0x80..0xc0 => first & 0x3f,
            first @ 0xc0..0xe0 => return Some(digits(((first << 8 | self.byte()?) << 51) as i64 >> 51)),
            first @ 0xe0..0xf0 => (first & 0xf) << 8 | self.byte()?,
            0xf0 => u64::from(self.integer(4)? as u32),
            first @ 0xf1..=0xf4 => return self.integer([2, 3, 4, 8][first as usize - 0xf1]).map(digits),
            _ => return None,
        };
        self.bytes(len).map(<[u8]>::to_vec)
    }

    /// Appends the bytes that `read` consumes.
    pub fn copy<T>(&mut self, out: &mut Vec<u8>, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        let (before, result) = (self.0, read(self)?);
        out.extend_from_slice(&before[..before.len() - self.0.len()]);
        Some(result)
    }

    /// Reads a count, and so many items.
    pub fn each<T>(&mut self, mut read: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.number()?).map(|_| read(self)).collect()
    }
}

/// Returns each encoded element of a listpack, and the bytes of its length behind it.
pub fn listpack_entries(listpack: &[u8]) -> Option<Vec<(&[u8], &[u8])>> {
    let (mut rest, mut entries) = (Reader(listpack.get(6..)?.strip_suffix(&[0xff])?), Vec::new());
    while let before @ [_, ..] = rest.0 {
        rest.element()?;
        let element = &before[..before.len() - rest.0.len()];
        let groups = element.len().ilog2() / 7 + 1;
        entries.push((element, rest.bytes(u64::from(groups) + u64::from(rest.0.first() == Some(&0)))?));
    }
    Some(entries)
}

fn digits(number: i64) -> Vec<u8> {
    number.to_string().into_bytes()
}

pub fn write_number(number: u64, out: &mut Vec<u8>) {
    match number {
        ..0x40 => out.push(number as u8),
        _ => out.extend([0x81].into_iter().chain(number.to_be_bytes())),
    }
}

pub fn write_string(text: &[u8], out: &mut Vec<u8>) {
    write_number(text.len() as u64, out);
    out.extend_from_slice(text);
}

/// Returns the CRC-64 of Redis.
pub fn crc64(bytes: &[u8]) -> u64 {
    static CRC: crc::Crc<u64> = crc::Crc::<u64>::new(&crc::CRC_64_REDIS);
    CRC.checksum(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_the_length_16383_are_read() {
        for length in [&[0x7f, 0xff][..], &[0, 0xff, 0xff]] {
            let (long, mut string) = (vec![b'x'; 16_378], Vec::new());
            write_string(
                &[b"header\xf0", &16_378_u32.to_le_bytes()[..], &long, length, &[7, 1, 0xff]].concat(),
                &mut string,
            );
            assert_eq!(Reader(&string).listpack(), Some(vec![long, b"7".to_vec()]));
        }
    }
}
