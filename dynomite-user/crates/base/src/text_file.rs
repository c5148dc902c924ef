//! Reads the text files that people write: the configuration, seeds, users, secrets and certificates.
//! Owns: the size limit, the encoding (UTF-8, or what a byte order mark says) and line ends. Callers get UTF-8 in which
//! every line ends with `\n` alone.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Returns the text of a file. The error continues a sentence that starts with the path, and shows no content.
pub fn read(path: &Path, bytes_max: usize) -> Result<String, String> {
    decode(&read_bytes(path, bytes_max)?)
}

/// Does not rely on the size in the metadata, which is zero for pipes and devices.
pub fn read_bytes(path: &Path, bytes_max: usize) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(bytes_max as u64 + 1).read_to_end(&mut bytes));
    match read.map_err(|error| format!("cannot be read: {error}"))? > bytes_max {
        true => Err(format!("is longer than {bytes_max} bytes")),
        false => Ok(bytes),
    }
}

/// Returns the text in the bytes of a file.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let (encoding, mark_bytes) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    let (text, is_malformed) = encoding.decode_without_bom_handling(&bytes[mark_bytes..]);
    for (number, line) in (1..).zip(text.lines()) {
        if line.contains('\0') {
            return Err(
                "has zero bytes, as in UTF-32 or in UTF-16 without a byte order mark: save it as UTF-8".to_owned()
            );
        }
        if is_malformed && line.contains(char::REPLACEMENT_CHARACTER) {
            return Err(format!("is not {} in line {number}: save it as UTF-8", encoding.name()));
        }
        if line.contains('\r') {
            return Err(format!(
                "has a carriage return without a line feed in line {number}: end lines with LF or CRLF"
            ));
        }
        if line.starts_with(BYTE_ORDER_MARK) {
            return Err(format!("has a byte order mark in line {number}, as after joining files: delete that mark"));
        }
    }
    Ok(text.replace("\r\n", "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn as_utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn every_encoding_and_line_end_gives_the_same_text() {
        for text in ["ab\nü\n", "ab\r\nü\r\n", "ab\r\nü\n"] {
            let marked = format!("\u{feff}{text}");
            let utf16 = [as_utf16(&marked, u16::to_le_bytes), as_utf16(&marked, u16::to_be_bytes)];
            for bytes in [text.into(), marked.into_bytes()].into_iter().chain(utf16) {
                assert_eq!(decode(&bytes).as_deref(), Ok("ab\nü\n"), "{bytes:?}");
            }
        }
    }

    #[test]
    fn the_error_for_any_other_form_names_the_cause() {
        let check = |bytes: &[u8], wanted: &str| {
            let why = decode(bytes).unwrap_err();
            assert!(why.contains(wanted), "{bytes:?}: {why}");
        };
        check(b"a\nb\xfc\n", "is not UTF-8 in line 2");
        check(b"\xff\xfe\0\0a\0\0\0", "UTF-32");
        check(b"\0\0\xfe\xff\0\0\0a", "UTF-32");
        check(b"\xff\xfea\0b", "is not UTF-16LE in line 1");
        check(&as_utf16("ab\nü\n", u16::to_le_bytes), "UTF-16 without a byte order mark");
        check(&as_utf16("ab\nü\n", u16::to_be_bytes), "UTF-16 without a byte order mark");
        check(b"a\rb\r", "carriage return without a line feed in line 1");
        check(b"a\nb\r\r\n", "carriage return without a line feed in line 2");
        check("\u{feff}a\n\u{feff}b\n".as_bytes(), "byte order mark in line 2");
    }

    #[test]
    fn a_file_without_an_end_is_refused() {
        assert_eq!(read(Path::new("/dev/zero"), 100), Err("is longer than 100 bytes".to_owned()));
    }
}
