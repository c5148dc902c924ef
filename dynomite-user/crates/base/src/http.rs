//! A small HTTP client: one request, one answer with a limited size and time.
//! The request is sent as it is, because operators of florida_provider write all of it. The answer may therefore have any of
//! HTTP/1's ways to say where it ends.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::log::shown;

/// More than any server sends.
const HEAD_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, PartialEq, Eq)]
pub struct FetchedDocument {
    /// The first line.
    status: String,
    body: Vec<u8>,
}

impl FetchedDocument {
    pub fn is_good(&self) -> bool {
        self.code() == Some(200)
    }

    pub fn code(&self) -> Option<u16> {
        self.status.split(' ').nth(1)?.parse().ok()
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns the body of a good answer.
    pub fn good(self) -> Result<Vec<u8>, String> {
        if self.is_good() { Ok(self.body) } else { Err(format!("the answer is '{}'", shown(&self.status))) }
    }
}

/// Returns the answer, or why there is none.
pub async fn ask(
    host: &str,
    port: u16,
    request: &[u8],
    body_max: usize,
    patience: Duration,
) -> Result<FetchedDocument, String> {
    let exchange = async { exchange(connect(host, port).await?, request, body_max).await };
    let late = |_| format!("no complete answer within {} s", patience.as_secs());
    tokio::time::timeout(patience, exchange).await.map_err(late)?
}

pub async fn connect(host: &str, port: u16) -> Result<TcpStream, String> {
    TcpStream::connect((host, port)).await.map_err(|error| error.to_string())
}

/// The same on a new connection. The caller limits its time.
pub async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    request: &[u8],
    body_max: usize,
) -> Result<FetchedDocument, String> {
    stream.write_all(request).await.map_err(|error| error.to_string())?;
    let (mut answer, mut chunk) = (Vec::new(), vec![0; 16 << 10]);
    loop {
        let count = stream.read(&mut chunk).await.map_err(|error| error.to_string())?;
        answer.extend_from_slice(&chunk[..count]);
        if let Some(answer) = parse(&answer, count == 0)? {
            return Ok(answer);
        }
        if answer.len() > HEAD_BYTES_MAX + body_max {
            return Err(format!("the answer is longer than {body_max} bytes"));
        }
    }
}

/// Returns the answer if it is complete. `has_ended`: no more bytes will come.
fn parse(answer: &[u8], has_ended: bool) -> Result<Option<FetchedDocument>, String> {
    let no_http = || Err("the answer is not HTTP".to_owned());
    let Some((head, body)) = split_head(answer) else {
        return if has_ended || answer.len() > HEAD_BYTES_MAX { no_http() } else { Ok(None) };
    };
    let head = String::from_utf8_lossy(head);
    let status = head.lines().next().unwrap_or_default();
    if !status.starts_with("HTTP/1.") {
        return no_http();
    }
    let body = match length(&head)? {
        Length::Chunks => join_chunks(body)?,
        Length::Bytes(length) => body.get(..length).map(<[u8]>::to_vec),
        Length::ToTheEnd => has_ended.then(|| body.to_vec()),
    };
    match body {
        None if has_ended => Err("the answer was cut short".to_owned()),
        body => Ok(body.map(|body| FetchedDocument { status: status.to_owned(), body })),
    }
}

enum Length {
    Chunks,
    Bytes(usize),
    ToTheEnd,
}

fn length(head: &str) -> Result<Length, String> {
    let header = |wanted: &str| {
        let mut headers = head.lines().skip(1).filter_map(|line| line.split_once(':'));
        headers.find(|(name, _)| name.trim().eq_ignore_ascii_case(wanted)).map(|(_, value)| value.trim())
    };
    if header("Transfer-Encoding").is_some_and(|coding| coding.eq_ignore_ascii_case("chunked")) {
        return Ok(Length::Chunks);
    }
    match header("Content-Length").map(str::parse) {
        None => Ok(Length::ToTheEnd),
        Some(Ok(bytes)) => Ok(Length::Bytes(bytes)),
        Some(Err(_)) => Err("the answer has no valid length".to_owned()),
    }
}

/// The head ends with an empty line.
fn split_head(answer: &[u8]) -> Option<(&[u8], &[u8])> {
    let ends = [&b"\r\n\r\n"[..], b"\n\n"].into_iter();
    let found = ends.filter_map(|end| memchr::memmem::find(answer, end).map(|at| (at, at + end.len())));
    found.min().map(|(head, body)| (&answer[..head], &answer[body..]))
}

/// `None`: the last chunk has not come yet.
fn join_chunks(mut rest: &[u8]) -> Result<Option<Vec<u8>>, String> {
    let malformed = || "the answer has malformed chunks".to_owned();
    let mut joined = Vec::new();
    loop {
        let Some((line, after)) = split_line(rest) else { return Ok(None) };
        let line = std::str::from_utf8(line).map_err(|_| malformed())?;
        let size = line.split(';').next().unwrap_or_default().trim();
        let size = usize::from_str_radix(size, 16).map_err(|_| malformed())?;
        if size == 0 {
            return Ok(Some(joined));
        }
        let Some((chunk, after)) = after.split_at_checked(size) else { return Ok(None) };
        joined.extend_from_slice(chunk);
        let Some((_, next)) = split_line(after) else { return Ok(None) };
        rest = next;
    }
}

fn split_line(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    memchr::memchr(b'\n', bytes).map(|end| (&bytes[..end], &bytes[end + 1..]))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn body(answer: &[u8], has_ended: bool) -> Result<Option<Vec<u8>>, String> {
        parse(answer, has_ended)?.map(FetchedDocument::good).transpose()
    }

    fn check(answer: &str, wanted: Result<&str, &str>) {
        let whole = body(answer.as_bytes(), true);
        let whole = whole.as_ref().map(|body| body.as_deref().expect("it has ended"));
        assert_eq!(whole.map_err(String::as_str), wanted.map(str::as_bytes), "{answer:?}");
        // Any part of it is complete in the same words, or incomplete.
        for end in 0..answer.len() {
            match body(&answer.as_bytes()[..end], false) {
                Ok(None) => {}
                Ok(Some(early)) => assert_eq!(Ok(early.as_slice()), wanted.map(str::as_bytes), "{answer:?} at {end}"),
                Err(error) => assert_eq!(Err(error.as_str()), wanted, "{answer:?} at {end}"),
            }
        }
    }

    #[test]
    fn answers_end_in_three_ways() {
        check("HTTP/1.0 200 OK\r\nServer: x\r\n\r\na:1|b:2", Ok("a:1|b:2"));
        check("HTTP/1.1 200 OK\ncontent-length:3\n\na:1|b:2", Ok("a:1"));
        check(
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: Chunked\r\n\r\n3\r\na:1\r\nA;x=y\r\n0123456789\r\n0\r\n\r\n",
            Ok("a:10123456789"),
        );
    }

    #[test]
    fn invalid_answers_are_rejected() {
        check("HTTP/1.1 404 Not Found\r\n\r\nno", Err("the answer is 'HTTP/1.1 404 Not Found'"));
        check("", Err("the answer is not HTTP"));
        check("a:1|b:2", Err("the answer is not HTTP"));
        check("200 OK\r\n\r\na:1", Err("the answer is not HTTP"));
        check("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\na:1", Err("the answer was cut short"));
        check("HTTP/1.1 200 OK\r\nContent-Length: -4\r\n\r\n", Err("the answer has no valid length"));
        check("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\na:", Err("the answer was cut short"));
        check("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nx\r\n", Err("the answer has malformed chunks"));
    }

    proptest! {
        #[test]
        fn no_input_causes_a_panic(body_bytes in proptest::collection::vec(any::<u8>(), 0..200), chunked: bool, has_ended: bool) {
            let coding = if chunked { "Transfer-Encoding: chunked\r\n" } else { "" };
            let mut answer = format!("HTTP/1.1 200 OK\r\n{coding}\r\n").into_bytes();
            answer.extend(&body_bytes);
            let _ = body(&answer, has_ended);
            let _ = body(&body_bytes, has_ended);
            let _ = join_chunks(b"ffffffffffffffff\r\n");
        }
    }
}
