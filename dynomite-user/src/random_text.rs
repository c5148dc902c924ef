//! Makes secrets and unique names.

use std::fs::File;
use std::io::{self, Read as _};

use dynomite_base::hex;

/// Returns so many bytes from the kernel's generator, in hexadecimal.
pub fn random_hex<const BYTES: usize>() -> io::Result<String> {
    let mut bytes = [0; BYTES];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(hex(&bytes))
}
