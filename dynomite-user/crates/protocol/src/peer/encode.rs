//! Writes messages to other nodes in exactly the form that C Dynomite expects.

use super::header::{HEAD_START, LINK_ID_DIGITS, Message, VERSION, short_fields};

/// Maximum length of a head without an encryption key.
const HEAD_BYTES: usize = 80;

/// Appends a message. The payload must not be empty: a C node would process it only when the next message arrives.
pub fn write(message: Message, id: u64, same_datacenter: bool, payload: &[u8], out: &mut Vec<u8>) {
    out.reserve(HEAD_BYTES + payload.len());
    write_head(message, id, same_datacenter, payload.len(), out);
    out.extend_from_slice(payload);
}

/// Appends a `Message::Generation`.
pub fn write_generation(link: u64, generation: u64, out: &mut Vec<u8>) {
    write(Message::Generation, generation, true, format!("{link:0LINK_ID_DIGITS$x}").as_bytes(), out);
}

/// Appends a head without an encryption key. The caller appends `payload_len` bytes.
pub(crate) fn write_head(message: Message, id: u64, same_datacenter: bool, payload_len: usize, out: &mut Vec<u8>) {
    let data: &[u8] = if message.is_gossip() { b"a" } else { b"d" };
    write_head_with(data, message, id, VERSION, same_datacenter, payload_len, out);
}

/// The same with other data than the letter that C Dynomite expects, or for a request whose reply is wanted in another version of RESP.
#[inline(always)]
pub fn write_head_with(
    data: &[u8],
    message: Message,
    id: u64,
    version: u64,
    same_datacenter: bool,
    payload_len: usize,
    out: &mut Vec<u8>,
) {
    debug_assert!(payload_len > 0, "an empty payload is not seen");
    out.extend_from_slice(HEAD_START);
    write_number(id, out);
    if let (&[data], message @ 0..10, 0..10) = (data, message.number(), version) {
        let [message, version, same] = [message as u8, version as u8, same_datacenter.into()].map(|digit| b'0' + digit);
        out.extend_from_slice(&short_fields([message, version, same, data]));
    } else {
        let (message, same) = (message.number(), u8::from(same_datacenter));
        out.extend_from_slice(format!(" {message} 0 {version} {same} *{} ", data.len()).as_bytes());
        out.extend_from_slice(data);
        out.extend_from_slice(b" *");
    }
    write_number(payload_len as u64, out);
    out.extend_from_slice(b"\r\n");
}

/// Appends a number in decimal.
#[inline(always)]
fn write_number(number: u64, out: &mut Vec<u8>) {
    const EIGHT_DIGITS: u64 = 100_000_000;
    match number / EIGHT_DIGITS {
        0 if (10..100).contains(&number) => {
            out.extend_from_slice(&[number as u8 / 10, number as u8 % 10].map(|digit| b'0' + digit));
        }
        0 => write_digits(number, 1, out),
        high @ ..EIGHT_DIGITS => {
            write_digits(high, 1, out);
            write_digits(number % EIGHT_DIGITS, 8, out);
        }
        _ => out.extend_from_slice(number.to_string().as_bytes()),
    }
}

/// Appends a number below 10^8. It is split into halves, pairs and digits, which lie side by side in one register.
#[inline(always)]
fn write_digits(number: u64, digits_min: usize, out: &mut Vec<u8>) {
    let halves = (number / 10_000) | (number % 10_000) << 32;
    // For numbers this small, 10 486 / 2^20 is a hundredth and 103 / 2^10 a tenth.
    let hundreds = ((halves * 10_486) >> 20) & 0x007f_0000_007f;
    let pairs = hundreds | (halves - 100 * hundreds) << 16;
    let tens = ((pairs * 103) >> 10) & 0x000f_000f_000f_000f;
    let digits = tens | (pairs - 10 * tens) << 8;
    let zeros = (digits.trailing_zeros() as usize / 8).min(8 - digits_min);
    let end = out.len() + 8 - zeros;
    out.extend_from_slice(&(digits >> (8 * zeros) | u64::from_le_bytes([b'0'; 8])).to_le_bytes());
    out.truncate(end);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::decode::{MessageScan, scan};

    /// Compared with bytes recorded between C nodes: ours differ only in the version, and the decoder reads the
    /// recorded ones correctly.
    fn check(message: Message, id: u64, same_datacenter: bool, payload: &[u8], bytes: &[u8]) {
        let mut out = Vec::new();
        write(message, id, same_datacenter, payload, &mut out);
        let ours = bytes.escape_ascii().to_string().replacen(" 0 1 ", " 0 2 ", 1);
        assert_eq!(out.escape_ascii().to_string(), ours);
        let MessageScan::Head { header, len } = scan(bytes) else { panic!("no head") };
        assert_eq!((header.message, header.id, header.same_datacenter), (message, id, same_datacenter));
        assert_eq!((header.flags, header.version, header.payload_len), (0, 1, payload.len() as u64));
        assert_eq!(&bytes[len..], payload);
    }

    #[test]
    fn numbers_of_every_length_are_written() {
        let powers = (0..20).map(|exponent| 10_u64.pow(exponent));
        for number in powers
            .flat_map(|power| [power - 1, power, power + 7, u64::MAX / power])
            .chain((0..10_000).map(|half| half * 10_001))
        {
            let mut out = b"x".to_vec();
            write_number(number, &mut out);
            assert_eq!(out, format!("x{number}").into_bytes());
        }
    }

    #[test]
    fn a_get_for_a_peer_of_our_datacenter() {
        let payload = b"*2\r\n$3\r\nGET\r\n$3\r\nfoo\r\n";
        check(Message::Execute, 2, true, payload, b"   $2014$ 2 3 0 1 1 *1 d *22\r\n*2\r\n$3\r\nGET\r\n$3\r\nfoo\r\n");
    }

    #[test]
    fn a_set_for_another_datacenter() {
        let payload = b"*3\r\n$3\r\nSET\r\n$3\r\nfoo\r\n$3\r\nbar\r\n";
        let bytes = b"   $2014$ 7 4 0 1 0 *1 d *31\r\n*3\r\n$3\r\nSET\r\n$3\r\nfoo\r\n$3\r\nbar\r\n";
        check(Message::Forward, 7, false, payload, bytes);
    }

    #[test]
    fn a_reply() {
        check(Message::Reply, 7, true, b"+OK\r\n", b"   $2014$ 7 5 0 1 1 *1 d *5\r\n+OK\r\n");
    }

    #[test]
    fn gossip() {
        let joining = b"dc1$rackA$100,1795332342,7,ec2-1-2-3-4.example.com";
        let bytes = b"   $2014$ 0 7 0 1 1 *1 a *50\r\ndc1$rackA$100,1795332342,7,ec2-1-2-3-4.example.com";
        check(Message::Gossip, 0, true, joining, bytes);
        let table = b"dc1$rackA$100,1795332344,4,ec2-1-2-3-4.example.com|dc1$rackA$4294967295,1795332343,8,127.77.0.2";
        let bytes = b"   $2014$ 1 7 0 1 1 *1 a *95\r\ndc1$rackA$100,1795332344,4,ec2-1-2-3-4.example.com|dc1$rackA$4294967295,1795332343,8,127.77.0.2";
        check(Message::Gossip, 1, true, table, bytes);
    }

    #[test]
    fn the_largest_id() {
        let bytes = b"   $2014$ 18446744073709551615 5 0 1 0 *1 d *4\r\n:1\r\n";
        check(Message::Reply, u64::MAX, false, b":1\r\n", bytes);
    }
}
