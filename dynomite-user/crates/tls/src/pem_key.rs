//! The RSA key of C Dynomite's encryption between nodes (`pem_key_file`). Without the cargo feature `c-encryption` it cannot
//! be read.

use std::path::Path;
use std::sync::Arc;

use dynomite_protocol::peer::encryption::SharedKey;

#[cfg(not(feature = "c-encryption"))]
pub fn read(_: &Path) -> Result<Arc<dyn SharedKey>, String> {
    Err("this program was built without the feature c-encryption".to_owned())
}

#[cfg(feature = "c-encryption")]
pub fn read(path: &Path) -> Result<Arc<dyn SharedKey>, String> {
    use rsa::PrivateKey;
    use rsa::pkcs1::DecodeRsaPrivateKey as _;
    use rsa::pkcs8::DecodePrivateKey as _;

    let text = super::files::pem_text(path)?;
    let text = text.trim();
    // The errors of the parser are not shown: they could contain a part of the file.
    let key = PrivateKey::from_pkcs1_pem(text).ok().or_else(|| PrivateKey::from_pkcs8_pem(text).ok());
    Ok(Arc::new(rsa_key::RsaKey(key.ok_or_else(|| format!("{} has no RSA key in PEM format", path.display()))?)))
}

#[cfg(feature = "c-encryption")]
mod rsa_key {
    use std::fmt;

    use dynomite_protocol::peer::encryption::{SessionKey, SharedKey};
    use rsa::PrivateKey;
    use sha1::Sha1;

    pub struct RsaKey(pub PrivateKey);

    impl fmt::Debug for RsaKey {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("RsaKey")
        }
    }

    impl SharedKey for RsaKey {
        fn encrypt(&self, key: &SessionKey) -> Option<Vec<u8>> {
            self.0.to_public_key().oaep_encrypt::<Sha1>(key).ok()
        }

        fn decrypt(&self, encrypted: &[u8]) -> Option<SessionKey> {
            self.0.oaep_decrypt::<Sha1>(encrypted).ok()?.try_into().ok()
        }
    }
}
