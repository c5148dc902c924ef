//! Writes RESP.
//! Owns: the format of headers. Every function appends to its output.

pub use crate::reply::Version;

pub fn bulk(bytes: &[u8], out: &mut Vec<u8>) {
    head(b'$', bytes.len(), out);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

pub fn array_head(elements: usize, out: &mut Vec<u8>) {
    head(b'*', elements, out);
}

/// Appends a command of these words.
pub fn command(words: &[impl AsRef<[u8]>], out: &mut Vec<u8>) {
    // The heads and line ends need less than 16 bytes a word.
    out.reserve(words.iter().map(|word| word.as_ref().len() + 16).sum());
    array_head(words.len(), out);
    words.iter().for_each(|word| bulk(word.as_ref(), out));
}

/// Writes the header of a map. In RESP2 it is an array with twice as many elements.
pub fn map_head(pairs: usize, version: Version, out: &mut Vec<u8>) {
    match version {
        Version::Resp2 => head(b'*', 2 * pairs, out),
        Version::Resp3 => head(b'%', pairs, out),
    }
}

pub(crate) fn set_head(elements: usize, version: Version, out: &mut Vec<u8>) {
    match version {
        Version::Resp2 => head(b'*', elements, out),
        Version::Resp3 => head(b'~', elements, out),
    }
}

/// Writes the head of a message. In RESP2 it is an ordinary array.
pub fn push_head(elements: usize, version: Version, out: &mut Vec<u8>) {
    match version {
        Version::Resp2 => head(b'*', elements, out),
        Version::Resp3 => head(b'>', elements, out),
    }
}

pub fn integer(value: i64, out: &mut Vec<u8>) {
    out.push(b':');
    if value < 0 {
        out.push(b'-');
    }
    digits(value.unsigned_abs(), out);
    out.extend_from_slice(b"\r\n");
}

/// `text` must not contain a line end.
pub fn status(text: &str, out: &mut Vec<u8>) {
    out.push(b'+');
    out.extend_from_slice(text.as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// `text` starts with an error code (`ERR`, `NOAUTH`, …) and must not contain a line end.
pub fn error(text: &str, out: &mut Vec<u8>) {
    out.push(b'-');
    out.extend_from_slice(text.as_bytes());
    out.extend_from_slice(b"\r\n");
}

pub fn null(version: Version, out: &mut Vec<u8>) {
    out.extend_from_slice(match version {
        Version::Resp2 => b"$-1\r\n",
        Version::Resp3 => b"_\r\n",
    });
}

/// Writes text for humans (`info`, `client list`).
pub fn verbatim(text: &[u8], version: Version, out: &mut Vec<u8>) {
    match version {
        Version::Resp2 => bulk(text, out),
        Version::Resp3 => {
            head(b'=', text.len() + 4, out);
            out.extend_from_slice(b"txt:");
            out.extend_from_slice(text);
            out.extend_from_slice(b"\r\n");
        }
    }
}

pub fn head(kind: u8, count: usize, out: &mut Vec<u8>) {
    let digit = |number: usize| b'0' + number as u8;
    match count {
        ..10 => out.extend_from_slice(&[kind, digit(count), b'\r', b'\n']),
        10..100 => out.extend_from_slice(&[kind, digit(count / 10), digit(count % 10), b'\r', b'\n']),
        _ => {
            out.push(kind);
            digits(count as u64, out);
            out.extend_from_slice(b"\r\n");
        }
    }
}

fn digits(mut number: u64, out: &mut Vec<u8>) {
    let mut text = [0; 20];
    let mut at = text.len();
    loop {
        at -= 1;
        text[at] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            return out.extend_from_slice(&text[at..]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_in_full() {
        let mut out = Vec::new();
        for value in [0, 7, 10, -1, i64::MAX, i64::MIN] {
            integer(value, &mut out);
        }
        assert_eq!(out, b":0\r\n:7\r\n:10\r\n:-1\r\n:9223372036854775807\r\n:-9223372036854775808\r\n");
    }
}
