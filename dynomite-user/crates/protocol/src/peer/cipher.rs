//! The cipher of C Dynomite's encryption: AES-128-CBC. Without the cargo feature `c-encryption` there is none.

#[cfg(not(feature = "c-encryption"))]
pub use absent::Cipher;
#[cfg(feature = "c-encryption")]
pub use aes::Cipher;

#[cfg(feature = "c-encryption")]
mod aes {
    use aws_lc_rs::cipher::{
        AES_128, DecryptionContext, EncryptionContext, PaddedBlockDecryptingKey, PaddedBlockEncryptingKey,
        UnboundCipherKey,
    };
    use aws_lc_rs::iv::FixedLength;

    use crate::peer::encryption::SessionKey;

    const KEY_BYTES: usize = 16;

    /// AES with a session key. `Debug` does not show it.
    pub struct Cipher {
        iv: [u8; KEY_BYTES],
        encrypting: PaddedBlockEncryptingKey,
        decrypting: PaddedBlockDecryptingKey,
    }

    impl Cipher {
        pub fn new(key: &SessionKey) -> Option<Cipher> {
            let key = &key[..KEY_BYTES];
            let unbound = || UnboundCipherKey::new(&AES_128, key);
            Some(Cipher {
                iv: key.try_into().ok()?,
                encrypting: PaddedBlockEncryptingKey::cbc_pkcs7(unbound().ok()?).ok()?,
                decrypting: PaddedBlockDecryptingKey::cbc_pkcs7(unbound().ok()?).ok()?,
            })
        }

        pub fn encrypt(&self, segment: &mut Vec<u8>) {
            let iv = EncryptionContext::Iv128(FixedLength::from(self.iv));
            // It fails only for a context of another cipher.
            let _ = self.encrypting.less_safe_encrypt(segment, iv).expect("a context for AES-CBC");
        }

        pub fn decrypt<'a>(&self, segment: &'a mut [u8]) -> Option<&'a [u8]> {
            let iv = DecryptionContext::Iv128(FixedLength::from(self.iv));
            self.decrypting.decrypt(segment, iv).ok().map(|plain| &*plain)
        }
    }
}

#[cfg(not(feature = "c-encryption"))]
mod absent {
    use crate::peer::encryption::SessionKey;

    pub enum Cipher {}

    impl Cipher {
        pub fn new(_: &SessionKey) -> Option<Cipher> {
            None
        }

        pub fn encrypt(&self, _: &mut Vec<u8>) {
            match *self {}
        }

        pub fn decrypt<'a>(&self, _: &'a mut [u8]) -> Option<&'a [u8]> {
            match *self {}
        }
    }
}
