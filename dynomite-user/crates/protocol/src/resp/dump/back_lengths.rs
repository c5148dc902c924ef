//! Each element of a listpack ends with its own length, in bytes of seven bits. If all of those bits are set, older datastores put
//! a zero before the length, and Redis 8.8 and Valkey 9.1 do not. Each accepts the other form, and crashes when it reads the key.

use super::convert::{REDIS_HASH_LISTPACK, SET_LISTPACK, STREAM, STREAM_ACTIVE, STREAM_IDMP, STREAM_NACK, TIME_BYTES};
use super::rdb::{Reader, listpack_entries, write_string};

const FIRST_STREAM: u8 = 15;
const HASH_LISTPACK: u8 = 16;
const SORTED_SET_LISTPACK: u8 = 17;
const LIST: u8 = 18;
/// The kind of a list's node that is a listpack, and not one large element.
const PACKED: u64 = 2;
/// The lengths that have two forms.
const AMBIGUOUS: [usize; 3] = [(1 << 14) - 1, (1 << 21) - 1, (1 << 28) - 1];

/// Returns a value without the zeros and with them. `None`: it has only one form.
pub fn both_forms(value: &[u8]) -> Option<[Vec<u8>; 2]> {
    let mut forms = Forms { uncopied: value, both: Default::default() };
    let mut rest = Reader(value.get(1..)?);
    match value[0] {
        HASH_LISTPACK | SORTED_SET_LISTPACK | SET_LISTPACK => forms.listpack(&mut rest)?,
        REDIS_HASH_LISTPACK => rest.bytes(TIME_BYTES).and_then(|_| forms.listpack(&mut rest))?,
        LIST => {
            rest.each(
                |node| if node.number()? == PACKED { forms.listpack(node) } else { node.skip_string().map(drop) },
            )?;
        }
        FIRST_STREAM | STREAM | STREAM_ACTIVE | STREAM_IDMP | STREAM_NACK => {
            rest.each(|node| node.skip_string().and_then(|_| forms.listpack(node)))?;
        }
        _ => {}
    }
    (!forms.both[0].is_empty()).then(|| forms.both.map(|form| [&form, forms.uncopied].concat()))
}

struct Forms<'a> {
    /// The end of the value, behind the last listpack that has two forms.
    uncopied: &'a [u8],
    both: [Vec<u8>; 2],
}

impl<'a> Forms<'a> {
    fn listpack(&mut self, rest: &mut Reader<'a>) -> Option<()> {
        let start = rest.0;
        if rest.skip_string()? < AMBIGUOUS[0] as u64 {
            return Some(());
        }
        let listpack = Reader(start).string()?;
        let entries = listpack_entries(&listpack)?;
        if !entries.iter().any(|(element, _)| AMBIGUOUS.contains(&element.len())) {
            return Some(());
        }
        for (form, has_zeros) in self.both.iter_mut().zip([false, true]) {
            let mut changed = listpack[..6].to_vec();
            for (element, length) in &entries {
                changed.extend_from_slice(element);
                match AMBIGUOUS.iter().position(|len| *len == element.len()) {
                    Some(at) if has_zeros => changed.extend_from_slice(&[0, 0xff, 0xff, 0xff, 0xff][..at + 3]),
                    Some(at) => changed.extend_from_slice(&[0x7f, 0xff, 0xff, 0xff][..at + 2]),
                    None => changed.extend_from_slice(length),
                }
            }
            changed.push(0xff);
            let total = u32::try_from(changed.len()).ok()?;
            changed[..4].copy_from_slice(&total.to_le_bytes());
            form.extend_from_slice(&self.uncopied[..self.uncopied.len() - start.len()]);
            write_string(&changed, form);
        }
        self.uncopied = rest.0;
        Some(())
    }
}
