//! The digest by which a datastore knows a script.

use sha1::{Digest, Sha1};

/// A SHA-1 digest in hexadecimal digits.
pub type Sha = [u8; 40];

/// Returns the digest of a script.
pub fn sha(text: &[u8]) -> Sha {
    dynomite_base::hex(&Sha1::digest(text)).into_bytes().try_into().unwrap_or([b'0'; 40])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_are_those_that_redis_makes() {
        assert_eq!(&sha(b"return 1"), b"e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
    }
}
