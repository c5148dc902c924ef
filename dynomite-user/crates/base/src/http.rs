//! An HTTP/1 client on top of hyper: one request per connection, and one reply of limited size.

use std::error::Error;
use std::io;
use std::time::Duration;

use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::client::conn::http1;
use hyper::ext::ReasonPhrase;
use hyper::http::request::Builder;
use hyper::{Request, Version};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::log::shown;

/// More than any server sends.
const HEAD_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, PartialEq, Eq)]
pub struct FetchedDocument {
    pub code: u16,
    status_line: String,
    body: Vec<u8>,
}

impl FetchedDocument {
    pub fn is_good(&self) -> bool {
        self.code == 200
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns the body of a good answer.
    pub fn good(self) -> Result<Vec<u8>, String> {
        if self.is_good() { Ok(self.body) } else { Err(format!("the answer is '{}'", shown(&self.status_line))) }
    }
}

/// Starts an HTTP/1.0 request to a stats port. Every node accepts the name `localhost`, whatever its address is.
pub fn stats_request(method: &str, path: &str) -> Builder {
    Request::builder().version(Version::HTTP_10).method(method).uri(path).header("Host", "localhost")
}

/// Fails if `exchange` does not finish within `timeout`.
pub async fn within<T>(timeout: Duration, exchange: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let late = |_| format!("no complete answer within {} s", timeout.as_secs());
    tokio::time::timeout(timeout, exchange).await.map_err(late)?
}

pub async fn connect(host: &str, port: u16) -> Result<TcpStream, String> {
    TcpStream::connect((host, port)).await.map_err(|error| error.to_string())
}

/// Sends `request` byte for byte and reads the reply. The placeholder request that hyper needs goes to a sink.
pub async fn send_raw(mut stream: TcpStream, request: &[u8], body_max: usize) -> Result<FetchedDocument, String> {
    stream.write_all(request).await.map_err(|error| error.to_string())?;
    send(tokio::io::join(stream, tokio::io::sink()), Request::builder(), String::new(), body_max).await
}

/// Sends a request on a new connection and reads the reply. The caller sets the timeout.
pub async fn send(
    stream: impl AsyncRead + AsyncWrite,
    head: Builder,
    body: String,
    body_max: usize,
) -> Result<FetchedDocument, String> {
    let request = head.body(body).map_err(|error| error.to_string())?;
    // hyper rejects bytes that arrive before it has taken the request, so reads wait until `gate_closed` is dropped.
    let ((reader, writer), (gate, gate_closed)) = (tokio::io::split(stream), tokio::io::duplex(1));
    let mut client = http1::Builder::new();
    client.title_case_headers(true).max_buf_size(HEAD_BYTES_MAX);
    client.allow_spaces_after_header_name_in_responses(true).ignore_invalid_headers_in_responses(true);
    let handshake = client.handshake(TokioIo::new(tokio::io::join(gate.chain(reader), writer)));
    let (mut sender, connection) = handshake.await.map_err(|error| error.to_string())?;
    let response = sender.send_request(request);
    let reply = async {
        drop(gate_closed);
        let (head, body) = response.await.map_err(|error| describe(&error, body_max))?.into_parts();
        let reason = head.extensions.get::<ReasonPhrase>().map(|reason| String::from_utf8_lossy(reason.as_bytes()));
        let reason = reason.as_deref().or(head.status.canonical_reason()).unwrap_or_default();
        let status_line = format!("{:?} {} {reason}", head.version, head.status.as_str()).trim_end().to_owned();
        let body = Limited::new(body, HEAD_BYTES_MAX + body_max).collect().await;
        let body = body.map_err(|error| describe(&*error, body_max))?.to_bytes().into();
        Ok(FetchedDocument { code: head.status.as_u16(), status_line, body })
    };
    // The connection is polled first. It passes its errors on to `reply`.
    tokio::select! {
        biased;
        never = async { connection.await.ok(); std::future::pending().await } => never,
        reply = reply => reply,
    }
}

/// Returns the message for an error in reading a reply.
fn describe(error: &(dyn Error + 'static), body_max: usize) -> String {
    match error.source().and_then(|cause| cause.downcast_ref::<io::Error>()).map(|cause| (cause.kind(), cause)) {
        Some((io::ErrorKind::UnexpectedEof, _)) => "the answer was cut short".to_owned(),
        Some((io::ErrorKind::InvalidInput, _)) => "the answer has malformed chunks".to_owned(),
        Some((_, cause)) => cause.to_string(),
        None if error.is::<LengthLimitError>() => format!("the answer is longer than {body_max} bytes"),
        // hyper has no predicate for this parse error.
        None if error.to_string().contains("content-length") => "the answer has no valid length".to_owned(),
        None => "the answer is not HTTP".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use proptest::prelude::*;

    use super::*;

    const BODY_MAX: usize = 100;

    /// Runs the client against a server that has already sent `answer`. `None`: the client waits for more.
    fn body(answer: &[u8], has_ended: bool) -> Result<Option<Vec<u8>>, String> {
        let (end, open) = tokio::io::duplex(1);
        let _open = (!has_ended).then_some(open);
        let stream = tokio::io::join(answer.chain(end), tokio::io::sink());
        let mut reply = pin!(send(stream, stats_request("GET", "/"), String::new(), BODY_MAX));
        let mut context = Context::from_waker(Waker::noop());
        match (0..100).map(|_| reply.as_mut().poll(&mut context)).find(Poll::is_ready) {
            Some(Poll::Ready(reply)) => reply?.good().map(Some),
            _ => Ok(None),
        }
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

    #[test]
    fn unusual_heads_are_accepted() {
        check("HTTP/1.0 200\r\nno colon\r\nContent-Length : 3\r\n\r\na:1|b:2", Ok("a:1"));
        check("HTTP/1.0 503 Try later\r\n\r\n", Err("the answer is 'HTTP/1.0 503 Try later'"));
    }

    #[test]
    fn the_size_of_a_reply_is_limited() {
        let long = "x".repeat(4 * HEAD_BYTES_MAX);
        let error = |answer: String| body(answer.as_bytes(), false).expect_err("too long");
        assert_eq!(error(format!("HTTP/1.0 200 OK\r\n\r\n{long}")), "the answer is longer than 100 bytes");
        assert_eq!(error(format!("HTTP/1.0 200 OK\r\nServer: {long}")), "the answer is not HTTP");
    }

    #[tokio::test]
    async fn a_raw_request_is_sent_unchanged_to_a_server_that_replies_first() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let stream = connect("127.0.0.1", listener.local_addr().expect("an address").port()).await.expect("connected");
        let (mut server, _) = listener.accept().await.expect("a client");
        server.write_all(b"HTTP/1.0 200 OK\n\na:1").await.expect("sent");
        server.shutdown().await.expect("ended");
        stream.readable().await.expect("the reply has arrived");
        let request = b"get /a b\nodd\n\n";
        assert_eq!(send_raw(stream, request, BODY_MAX).await.and_then(FetchedDocument::good), Ok(b"a:1".to_vec()));
        let mut received = Vec::new();
        server.read_to_end(&mut received).await.expect("the request");
        assert_eq!(received, request);
    }

    proptest! {
        #[test]
        fn no_input_causes_a_panic(body_bytes in proptest::collection::vec(any::<u8>(), 0..200), chunked: bool, has_ended: bool) {
            let coding = if chunked { "Transfer-Encoding: chunked\r\n" } else { "" };
            let mut answer = format!("HTTP/1.1 200 OK\r\n{coding}\r\n").into_bytes();
            answer.extend(&body_bytes);
            let _ = body(&answer, has_ended);
            let _ = body(&body_bytes, has_ended);
            let _ = body(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nffffffffffffffff\r\n", has_ended);
        }
    }
}
