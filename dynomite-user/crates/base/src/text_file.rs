//! Reads the text files that people write: the configuration, seeds, users, secrets and certificates.
//! Owns: the size limit, the encoding (UTF-8 or UTF-16, with or without byte order marks) and line ends. Callers get
//! UTF-8 in which every line ends with `\n` alone.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Returns the text of a file. The error continues a sentence that starts with the path, and shows no content.
pub fn read(path: &Path, bytes_max: usize) -> Result<String, String> {
    decode(&read_bytes(path, bytes_max)?)
}

/// Like `read`, for formats that ignore the text around their data (PEM). That text may have any encoding.
pub fn read_lossy(path: &Path, bytes_max: usize) -> Result<String, String> {
    let bytes = read_bytes(path, bytes_max)?;
    Ok(decode(&bytes).unwrap_or_else(|_| plain_lines(&String::from_utf8_lossy(&bytes))))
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
    let text = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return Err("is UTF-32: save it as UTF-8".to_owned()),
        // Without a byte order mark, UTF-16 shows in the zero half of the first two characters.
        [0xff, 0xfe, ..] | [1..=127, 0, 1..=127, 0, ..] => utf16(bytes, u16::from_le_bytes)?,
        [0xfe, 0xff, ..] | [0, 1..=127, 0, 1..=127, ..] => utf16(bytes, u16::from_be_bytes)?,
        _ => String::from_utf8(bytes.to_vec()).map_err(|error| {
            let line = bytes[..error.utf8_error().valid_up_to()].split(|byte| *byte == b'\n').count();
            format!("is not UTF-8 in line {line}: save it as UTF-8")
        })?,
    };
    Ok(plain_lines(&text))
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
    let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty());
    text.ok_or_else(|| "starts as UTF-16 and does not continue so: save it as UTF-8".to_owned())
}

/// Any line may start with a byte order mark, because files are joined with `cat`.
fn plain_lines(text: &str) -> String {
    let line_end = if text.contains('\n') { '\n' } else { '\r' };
    let lines = text.split(line_end).map(|line| line.trim_start_matches(BYTE_ORDER_MARK).trim_end_matches('\r'));
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn as_utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn every_encoding_and_line_end_gives_the_same_text() {
        for text in ["ab\nü\n", "ab\r\nü\r\n", "ab\rü\r", "ab\r\r\nü\n", "\u{feff}ab\r\n\u{feff}ü\r\n"] {
            for bytes in [text.as_bytes().to_vec(), as_utf16(text, u16::to_le_bytes), as_utf16(text, u16::to_be_bytes)]
            {
                assert_eq!(decode(&bytes).as_deref(), Ok("ab\nü\n"), "{bytes:?}");
            }
        }
    }

    #[test]
    fn other_encodings_are_named() {
        let check = |bytes: &[u8], wanted: &str| assert_eq!(decode(bytes), Err(format!("{wanted}: save it as UTF-8")));
        check(b"a\nb\xfc\n", "is not UTF-8 in line 2");
        check(b"\xff\xfe\0\0a\0\0\0", "is UTF-32");
        check(b"\xff\xfea\0b", "starts as UTF-16 and does not continue so");
    }

    #[test]
    fn a_file_without_an_end_is_refused() {
        assert_eq!(read(Path::new("/dev/zero"), 100), Err("is longer than 100 bytes".to_owned()));
    }
}
