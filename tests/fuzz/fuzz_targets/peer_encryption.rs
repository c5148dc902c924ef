//! C Dynomite's encryption: bytes of another node are decrypted or refused, in one piece or in several.
#![no_main]

use std::sync::Arc;

use dynomite_protocol::peer::encryption::{CipherSettings, Encryption, SessionKey, SharedKey};
use libfuzzer_sys::fuzz_target;

/// The session key is not encrypted, so that the fuzzer can write one.
#[derive(Debug)]
struct Plain;

impl SharedKey for Plain {
    fn encrypt(&self, key: &SessionKey) -> Option<Vec<u8>> {
        Some(key.to_vec())
    }

    fn decrypt(&self, encrypted: &[u8]) -> Option<SessionKey> {
        encrypted.try_into().ok()
    }
}

fuzz_target!(|data: &[u8]| {
    let Some((piece, data)) = data.split_first() else { return };
    let settings = CipherSettings { shared_key: Arc::new(Plain), buffer_bytes: 512 };
    let (mut whole, mut pieces) = (Encryption::responder(settings.clone()), Encryption::responder(settings));
    let (mut first, mut second) = (Vec::new(), Vec::new());
    let result = whole.decrypt(data, &mut first);
    let again = data.chunks(usize::from(*piece) + 1).try_for_each(|chunk| pieces.decrypt(chunk, &mut second));
    assert_eq!((result, first), (again, second));
});
