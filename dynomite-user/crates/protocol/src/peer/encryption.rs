//! The encryption of C Dynomite: the payload of each message with AES-128-CBC, and the session key with RSA in the first
//! one. It protects neither against changes nor against anybody who has the key file, which is the same on all nodes.
//! Owns: the form of encrypted messages. Knows nothing of: sockets, files, what messages mean. Everything else sees the
//! messages as if they had never been encrypted.

use std::fmt::{self, Debug};
use std::sync::Arc;

use super::cipher::Cipher;
use super::decode::{MessageScan, scan};
use super::header::{HEAD_BYTES_MAX, Header, MAGIC, Message};

/// Drawn by the requesting end for each connection. C nodes use the first half only, as key and as initialization vector.
pub type SessionKey = [u8; 32];

/// Before a head.
const BLANKS: usize = 3;
const BLOCK_BYTES: usize = 16;

/// The RSA key that all nodes have.
pub trait SharedKey: Debug + Send + Sync {
    fn encrypt(&self, key: &SessionKey) -> Option<Vec<u8>>;
    fn decrypt(&self, encrypted: &[u8]) -> Option<SessionKey>;
}

/// Settings that all connections share.
#[derive(Clone, Debug)]
pub struct CipherSettings {
    pub shared_key: Arc<dyn SharedKey>,
    /// The size of a buffer (`mbuf_size`), by which C nodes cut the payload. The same on all nodes.
    pub buffer_bytes: usize,
}

impl CipherSettings {
    /// The longest part of a payload that is encrypted by itself.
    fn segment(&self) -> usize {
        self.buffer_bytes - 64
    }
}

/// Returns the encrypted length: there is always some padding.
fn padded(len: usize) -> usize {
    len / BLOCK_BYTES * BLOCK_BYTES + BLOCK_BYTES
}

/// The other end has sent something that cannot be decrypted. Nothing on this connection can be trusted any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed(pub &'static str);

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for Malformed {}

/// Where a stream of messages is.
#[derive(Default)]
struct StreamPosition {
    /// Bytes that are not handled yet: a part of a head, or of a segment.
    held: Vec<u8>,
    /// How much of the payload follows, including what is held.
    payload_left: usize,
}

/// One connection, in both directions.
pub struct Encryption {
    settings: CipherSettings,
    /// `None`: nothing was encrypted yet.
    cipher: Option<Cipher>,
    /// The encrypted session key, until the first message is written.
    introduction: Option<Vec<u8>>,
    written: StreamPosition,
    read: StreamPosition,
    received: ReceivedForm,
    /// The head of the message whose first segment is not decrypted yet. Only then its length is known.
    opened: Option<Opened>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReceivedForm {
    Nothing,
    /// The other end does not encrypt.
    Plain,
    Encrypted,
}

/// The fields of an encrypted message's head that the decrypted one repeats.
#[derive(Clone, Copy)]
struct Opened {
    id: u64,
    message: Message,
    version: u64,
    same_datacenter: bool,
}

impl Encryption {
    /// The requesting end, with a random key. `None`: the shared key cannot be used.
    pub fn requester(settings: CipherSettings, key: &SessionKey) -> Option<Encryption> {
        let introduction = Some(settings.shared_key.encrypt(key)?);
        Some(Encryption { cipher: Some(Cipher::new(key)?), introduction, ..Encryption::responder(settings) })
    }

    /// The answering end. It encrypts if the other one does.
    pub fn responder(settings: CipherSettings) -> Encryption {
        Encryption {
            settings,
            cipher: None,
            introduction: None,
            written: StreamPosition::default(),
            read: StreamPosition::default(),
            received: ReceivedForm::Nothing,
            opened: None,
        }
    }

    /// Appends the encrypted form of our messages, which may be cut anywhere.
    pub fn encrypt(&mut self, mut plain: &[u8], out: &mut Vec<u8>) {
        let Some(cipher) = &self.cipher else { return out.extend_from_slice(plain) };
        let StreamPosition { held, payload_left } = &mut self.written;
        while !plain.is_empty() {
            if *payload_left > 0 {
                let segment = self.settings.segment().min(*payload_left);
                let (taken, rest) = plain.split_at(plain.len().min(segment - held.len()));
                held.extend_from_slice(taken);
                plain = rest;
                if held.len() == segment {
                    *payload_left -= segment;
                    cipher.encrypt(held);
                    out.append(held);
                }
                continue;
            }
            // Heads are short, and written at once. So this is no loop over single bytes in practice.
            let end = plain.iter().position(|byte| *byte == b'\n').map_or(plain.len(), |at| at + 1);
            held.extend_from_slice(&plain[..end]);
            plain = &plain[end..];
            if let MessageScan::Head { header, .. } = scan(held) {
                let len = header.payload_len as usize;
                let (whole, last) = (len / self.settings.segment(), len % self.settings.segment());
                let encrypted = whole * padded(self.settings.segment()) + if last > 0 { padded(last) } else { 0 };
                let data = self.introduction.take();
                write_head(&Opened::of(&header), 1, data.as_deref().unwrap_or(b"d"), encrypted, out);
                *payload_left = len;
                held.clear();
            }
        }
    }

    /// Appends what the other end has written, with heads as if it had not been encrypted.
    pub fn decrypt(&mut self, mut bytes: &[u8], out: &mut Vec<u8>) -> Result<(), Malformed> {
        while !bytes.is_empty() {
            if self.received == ReceivedForm::Plain {
                out.extend_from_slice(bytes);
                return Ok(());
            }
            if self.read.payload_left == 0 {
                let before = self.read.held.len();
                // No more than a head may have, since this is done for each message.
                let taken = bytes.len().min(HEAD_BYTES_MAX + BLANKS - before);
                self.read.held.extend_from_slice(&bytes[..taken]);
                let held = std::mem::take(&mut self.read.held);
                match scan(&held) {
                    MessageScan::Incomplete => {
                        self.read.held = held;
                        return Ok(());
                    }
                    MessageScan::Head { header, len } if header.is_encrypted() => {
                        self.open(&header)?;
                        bytes = &bytes[len - before..];
                    }
                    // Every message is encrypted, or none.
                    MessageScan::Head { .. } | MessageScan::Garbage { .. }
                        if self.received == ReceivedForm::Encrypted =>
                    {
                        return Err(Malformed("a message is not encrypted, but those before it were"));
                    }
                    MessageScan::Head { .. } | MessageScan::Garbage { .. } => {
                        self.received = ReceivedForm::Plain;
                        out.extend_from_slice(&held);
                        bytes = &bytes[taken..];
                    }
                }
                continue;
            }
            let StreamPosition { held, payload_left } = &mut self.read;
            let segment = padded(self.settings.segment()).min(*payload_left);
            let (taken, rest) = bytes.split_at(bytes.len().min(segment - held.len()));
            held.extend_from_slice(taken);
            bytes = rest;
            if held.len() == segment {
                *payload_left -= segment;
                let cipher = self.cipher.as_ref().ok_or(NO_KEY)?;
                let plain = cipher.decrypt(held).ok_or(Malformed("a message cannot be decrypted"))?;
                if let Some(opened) = self.opened.take() {
                    if opened.message.is_gossip() && *payload_left > 0 {
                        return Err(Malformed("gossip is longer than a buffer of mbuf_size"));
                    }
                    // Of a longer request or reply this is too much, by the padding. It says itself where it ends.
                    write_head(&opened, 0, b"d", plain.len() + *payload_left, out);
                }
                out.extend_from_slice(plain);
                held.clear();
            }
        }
        Ok(())
    }

    /// Begins with an encrypted message.
    fn open(&mut self, header: &Header<'_>) -> Result<(), Malformed> {
        if header.data.len() > 1 {
            let key = self.settings.shared_key.decrypt(header.data);
            let wrong = Malformed("its session key is encrypted with another pem_key_file");
            self.cipher = Some(key.and_then(|key| Cipher::new(&key)).ok_or(wrong)?);
        }
        if self.cipher.is_none() {
            return Err(NO_KEY);
        }
        self.received = ReceivedForm::Encrypted;
        self.opened = Some(Opened::of(header));
        self.read.payload_left =
            usize::try_from(header.payload_len).ok().filter(|len| *len > 0).ok_or(Malformed("a message is empty"))?;
        Ok(())
    }
}

impl Opened {
    fn of(header: &Header<'_>) -> Opened {
        let Header { id, message, version, same_datacenter, .. } = *header;
        Opened { id, message, version, same_datacenter }
    }
}

const NO_KEY: Malformed = Malformed("an encrypted message came before its key");

/// Writes the head again with other flags, data and length.
fn write_head(opened: &Opened, flags: u8, data: &[u8], payload_len: usize, out: &mut Vec<u8>) {
    let Opened { id, message, version, same_datacenter } = opened;
    let (message, same_datacenter) = (message.number(), u8::from(*same_datacenter));
    out.extend_from_slice(b"   ");
    out.extend_from_slice(MAGIC);
    out.extend_from_slice(format!(" {id} {message} {flags} {version} {same_datacenter} *{} ", data.len()).as_bytes());
    out.extend_from_slice(data);
    out.extend_from_slice(format!(" *{payload_len}\r\n").as_bytes());
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::peer::encode;

    /// Encrypts the session key with a byte in front of it.
    #[derive(Debug)]
    struct Plain(u8);

    impl SharedKey for Plain {
        fn encrypt(&self, key: &SessionKey) -> Option<Vec<u8>> {
            Some([&[self.0], &key[..]].concat())
        }

        fn decrypt(&self, encrypted: &[u8]) -> Option<SessionKey> {
            encrypted.strip_prefix(&[self.0])?.try_into().ok()
        }
    }

    const KEY: SessionKey = [
        0x8a, 0xfb, 0xe7, 0x2d, 0x56, 0x77, 0x59, 0x8a, 0xea, 0xcd, 0xce, 0x67, 0xdf, 0xf6, 0x45, 0x50, 0, 0, 0, 0, 0,
        0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
    ];

    fn settings() -> CipherSettings {
        CipherSettings { shared_key: Arc::new(Plain(7)), buffer_bytes: 16384 }
    }

    /// Cuts bytes into pieces of these sizes, again and again.
    fn cut<'a>(mut bytes: &'a [u8], sizes: &'a [usize]) -> impl Iterator<Item = &'a [u8]> {
        sizes.iter().cycle().map_while(move |size| {
            let (piece, rest) = bytes.split_at(bytes.len().min(*size));
            bytes = rest;
            (!piece.is_empty()).then_some(piece)
        })
    }

    fn messages(payloads: &[&[u8]]) -> Vec<u8> {
        let mut out = Vec::new();
        for (id, payload) in (1..).zip(payloads) {
            encode::write(Message::Execute, id, true, payload, &mut out);
        }
        out
    }

    fn encrypted(encryption: &mut Encryption, plain: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        encryption.encrypt(plain, &mut out);
        out
    }

    /// Recorded between C nodes.
    #[test]
    fn the_bytes_of_c_nodes() {
        let mut requester = Encryption::requester(settings(), &KEY).expect("a key");
        let plain = messages(&[b"*2\r\n$3\r\nGET\r\n$3\r\nfoo\r\n", b"*2\r\n$3\r\nGET\r\n$4\r\nfoo2\r\n"]);
        let sent = encrypted(&mut requester, &plain);
        let first = [
            0xfe, 0xbf, 0x8d, 0xc7, 0x9b, 0xf4, 0x7e, 0xe4, 0xe4, 0xa6, 0x86, 0xbf, 0xe3, 0x18, 0x01, 0xaf, 0x9e, 0x89,
            0x23, 0x04, 0xf3, 0xd5, 0x60, 0xe0, 0x05, 0x6b, 0x4f, 0x85, 0x4e, 0xba, 0x26, 0xc7,
        ];
        let second = [
            0x9e, 0x58, 0x8c, 0x41, 0x2f, 0x9b, 0x2e, 0xd5, 0x9b, 0x08, 0xdb, 0x58, 0x94, 0xb8, 0x75, 0x06, 0x0b, 0xe1,
            0x69, 0x20, 0xef, 0x37, 0x04, 0xf3, 0x15, 0xf9, 0xa2, 0x92, 0x03, 0x10, 0xde, 0x6f,
        ];
        let mut wanted = b"   $2014$ 1 3 1 2 1 *33 \x07".to_vec();
        wanted.extend_from_slice(&KEY);
        wanted.extend_from_slice(b" *32\r\n");
        wanted.extend_from_slice(&first);
        wanted.extend_from_slice(b"   $2014$ 2 3 1 2 1 *1 d *32\r\n");
        wanted.extend_from_slice(&second);
        assert_eq!(sent.escape_ascii().to_string(), wanted.escape_ascii().to_string());
    }

    /// 40 032 bytes become segments of 16 336, 16 336 and 7 408, as recorded.
    #[test]
    fn long_payloads_are_cut() {
        let mut requester = Encryption::requester(settings(), &KEY).expect("a key");
        let sent = encrypted(&mut requester, &messages(&[&[b'x'; 40_032]]));
        let MessageScan::Head { header, len } = scan(&sent) else { panic!("no head") };
        assert_eq!((header.payload_len, sent.len() - len), (40_080, 40_080));
    }

    proptest! {
        /// However the bytes are cut, the other end gets the same messages, and so does the first one.
        #[test]
        fn both_directions(
            payloads in prop::collection::vec(1_usize..40_000, 1..4),
            pieces in prop::collection::vec(1_usize..20_000, 1..6),
        ) {
            let payloads: Vec<Vec<u8>> = payloads.iter().map(|len| vec![b'x'; *len]).collect();
            let plain = messages(&payloads.iter().map(Vec::as_slice).collect::<Vec<_>>());
            let mut ends = (Encryption::requester(settings(), &KEY).expect("a key"), Encryption::responder(settings()));
            for _ in 0..2 {
                let (mut sent, mut received) = (Vec::new(), Vec::new());
                cut(&plain, &pieces).for_each(|piece| ends.0.encrypt(piece, &mut sent));
                cut(&sent, &pieces).for_each(|piece| ends.1.decrypt(piece, &mut received).expect("valid"));
                let mut rest = received.as_slice();
                for payload in &payloads {
                    let MessageScan::Head { header, len } = scan(rest) else { panic!("no head") };
                    prop_assert!(!header.is_encrypted() && header.payload_len as usize >= payload.len());
                    prop_assert_eq!(&rest[len..len + payload.len()], payload.as_slice());
                    rest = &rest[len + payload.len()..];
                }
                prop_assert!(rest.is_empty());
                ends = (ends.1, ends.0);
            }
        }

        #[test]
        fn bytes_from_outside_are_decrypted_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..100), key: bool) {
            let mut requester = Encryption::requester(settings(), &KEY).expect("a key");
            let mut sent = encrypted(&mut requester, &messages(&[b"+OK\r\n"]));
            if key {
                sent.extend_from_slice(b"   $2014$ 2 3 1 2 1 *1 d *96\r\n");
            }
            sent.extend_from_slice(&bytes);
            let _ = Encryption::responder(settings()).decrypt(&sent, &mut Vec::new());
        }
    }

    #[test]
    fn undecryptable_data_is_an_error() {
        let mut requester = Encryption::requester(settings(), &KEY).expect("a key");
        let sent = encrypted(&mut requester, &messages(&[b"+OK\r\n", b"+OK\r\n"]));
        let mut damaged = sent.clone();
        *damaged.last_mut().expect("bytes") ^= 1;
        let other = CipherSettings { shared_key: Arc::new(Plain(8)), ..settings() };
        let after = memchr::memmem::rfind(&sent, b"   $").expect("the second message");
        let with_plain = [&sent[..], &messages(&[b"+OK\r\n"])].concat();
        for (settings, bytes, wanted) in [
            (settings(), &damaged[..], "a message cannot be decrypted"),
            (other, &sent, "its session key is encrypted with another pem_key_file"),
            (settings(), &sent[after..], NO_KEY.0),
            (settings(), &with_plain, "a message is not encrypted, but those before it were"),
        ] {
            let result = Encryption::responder(settings).decrypt(bytes, &mut Vec::new());
            assert_eq!(result, Err(Malformed(wanted)));
        }
    }

    #[test]
    fn a_peer_that_does_not_encrypt_is_understood() {
        let (plain, mut out) = (messages(&[b"+OK\r\n", b"+OK\r\n"]), Vec::new());
        let mut responder = Encryption::responder(settings());
        plain.chunks(3).for_each(|piece| responder.decrypt(piece, &mut out).expect("valid"));
        assert_eq!(out, plain);
        assert_eq!(encrypted(&mut responder, &plain), plain);
    }
}
