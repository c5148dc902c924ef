//! The connections of the stats port: HTTP/1 by hyper, with or without TLS.
//! Owns: how many connections there are, and how long each may take. A slow visitor delays no other. Next: `request`, for what
//! was asked, and `routes`, for the answer.

use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dynomite_base::{Stat, lock};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::Admin;
use super::authority::RequestChannel;
use super::request::HttpRequest;
use super::routes::{self, HttpReply};

/// Browsers send the cookies of every port of a host.
const HEAD_BYTES_MAX: usize = 64 * 1024;
const BODY_BYTES_MAX: usize = 64 * 1024;
/// A dashboard and a few tools are a handful. If there are more, those that ask nothing make room.
pub const CONNECTIONS_MAX: usize = 32;
/// For the first request of a connection, and for the body of each.
const REQUEST_PATIENCE: Duration = Duration::from_secs(5);
/// A handler may wait for workers or read files.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// Between two requests of a connection. Longer than the usual interval of a scraper.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// A connection that was idle for a shorter time may still be sending its answer, or may just have been made.
const IDLE_AT_LEAST: Duration = Duration::from_millis(20);
/// Time and size limits for reading what a client still sends after the last answer. Closing a connection with unread data
/// would reset it, and the client might lose the answer.
const REST_TIMEOUT: Duration = Duration::from_secs(1);
const REST_BYTES_MAX: usize = 1 << 20;
/// Pause after a failed accept, usually because of too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Between two lines of the log about that.
const LOG_PAUSE: Duration = Duration::from_secs(10);

/// A connection that is being served.
struct HttpConnection {
    task: JoinHandle<()>,
    activity: Arc<HttpActivity>,
}

/// The phase of a connection, and when it began.
struct HttpActivity(Mutex<(HttpPhase, Instant)>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum HttpPhase {
    /// There was no request yet.
    New,
    /// The body of a request has not arrived yet. The connection makes room like an idle one.
    Receiving,
    /// A request is being answered.
    Answering,
    /// Every request was answered.
    Idle,
}

impl HttpActivity {
    fn enter(&self, phase: HttpPhase) {
        *lock(&self.0) = (phase, Instant::now());
    }

    fn now(&self) -> (HttpPhase, Duration) {
        let (phase, since) = *lock(&self.0);
        (phase, since.elapsed())
    }

    /// The longest time in its phase.
    fn left(&self) -> Duration {
        let (phase, elapsed) = self.now();
        let patience = match phase {
            HttpPhase::New => REQUEST_PATIENCE,
            HttpPhase::Receiving | HttpPhase::Answering => ANSWER_TIMEOUT,
            HttpPhase::Idle => IDLE_TIMEOUT,
        };
        patience.saturating_sub(elapsed)
    }

    /// `None`: a request is being answered.
    fn idle_for(&self) -> Option<Duration> {
        let (phase, elapsed) = self.now();
        (phase != HttpPhase::Answering && elapsed >= IDLE_AT_LEAST).then_some(elapsed)
    }
}

/// Serves requests. After `stop` it accepts no connection, and returns when the requests in progress are answered.
pub async fn serve(listener: TcpListener, admin: Arc<Admin>, stop: impl Future<Output = ()>) {
    let mut visitors: Vec<HttpConnection> = Vec::new();
    tokio::select! {
        biased;
        () = stop => {}
        () = accept(&listener, admin, &mut visitors) => {}
    }
    let is_busy = |visitor: &HttpConnection| !visitor.task.is_finished() && visitor.activity.idle_for().is_none();
    let answered = async {
        // A task that has not run yet may look idle.
        tokio::task::yield_now().await;
        while visitors.iter().any(is_busy) {
            tokio::time::sleep(IDLE_AT_LEAST).await;
        }
    };
    let _ = timeout(REST_TIMEOUT, answered).await;
}

async fn accept(listener: &TcpListener, admin: Arc<Admin>, visitors: &mut Vec<HttpConnection>) {
    let mut logged_at: Option<Instant> = None;
    loop {
        make_room(visitors, &admin).await;
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                if logged_at.is_none_or(|at| at.elapsed() >= LOG_PAUSE) {
                    tracing::warn!("stats port: cannot accept a connection: {error}");
                    logged_at = Some(Instant::now());
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let activity = Arc::new(HttpActivity(Mutex::new((HttpPhase::New, Instant::now()))));
        let (admin, of_task) = (admin.clone(), activity.clone());
        let task = tokio::spawn(async move {
            if let Err(error) = one(stream, &admin, &of_task).await {
                admin.stats.bump(Stat::admin_refused);
                tracing::debug!("stats port: {error}");
            }
        });
        visitors.push(HttpConnection { task, activity });
    }
}

/// Waits until there is room for one more. When all places are taken, the connection that has been idle for the longest time
/// loses its own; others wait in the backlog until one is.
async fn make_room(visitors: &mut Vec<HttpConnection>, admin: &Admin) {
    loop {
        visitors.retain(|visitor| !visitor.task.is_finished());
        if visitors.len() < CONNECTIONS_MAX {
            return;
        }
        let idle = visitors.iter().enumerate().filter_map(|(at, visitor)| Some((visitor.activity.idle_for()?, at)));
        match idle.max() {
            Some((_, at)) => {
                visitors.swap_remove(at).task.abort();
                admin.stats.bump(Stat::admin_refused);
            }
            None => tokio::time::sleep(IDLE_AT_LEAST).await,
        }
    }
}

/// The first byte of every connection with TLS.
const TLS_HANDSHAKE: u8 = 22;

/// A connection whose two ends have the same address never leaves the machine.
pub(super) fn is_local(stream: &TcpStream) -> io::Result<bool> {
    let (here, there) = (stream.local_addr()?.ip().to_canonical(), stream.peer_addr()?.ip().to_canonical());
    Ok(there.is_loopback() || here == there)
}

async fn one(stream: TcpStream, admin: &Arc<Admin>, activity: &Arc<HttpActivity>) -> io::Result<()> {
    let (there, is_local) = (stream.peer_addr()?.ip().to_canonical(), is_local(&stream)?);
    let is_member = !is_local && admin.peer_registry.as_ref().is_some_and(|registry| registry.may_be_member(there));
    let plain = RequestChannel { is_local, is_member, ..RequestChannel::default() };
    let rules = admin.access.rules();
    let of_node = || admin.peer_tls.as_ref().map(|tls| tls.server_for_operators());
    let Some(tls) = rules.authority.tls.as_ref().map(|tls| tls.server()).or_else(of_node) else {
        return talk(stream, plain, admin, activity).await;
    };
    let late = |_| io::Error::from(io::ErrorKind::TimedOut);
    let mut first = [0];
    timeout(REQUEST_PATIENCE, stream.peek(&mut first)).await.map_err(late)??;
    if first != [TLS_HANDSHAKE] {
        return talk(stream, plain, admin, activity).await;
    }
    let stream = timeout(REQUEST_PATIENCE, TlsAcceptor::from(tls).accept(stream)).await.map_err(late)??;
    // The handshake has checked it.
    let has_certificate = stream.get_ref().1.peer_certificates().is_some();
    talk(stream, RequestChannel { is_encrypted: true, has_certificate, ..plain }, admin, activity).await
}

/// Answers the requests of a connection, one after the other.
async fn talk(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    from: RequestChannel,
    admin: &Arc<Admin>,
    activity: &Arc<HttpActivity>,
) -> io::Result<()> {
    let service = service_fn(|request| {
        let (admin, activity) = (admin.clone(), activity.clone());
        Box::pin(async move {
            activity.enter(HttpPhase::Receiving);
            let answer = respond(request, &admin, from, &activity).await;
            activity.enter(HttpPhase::Idle);
            Ok::<_, !>(answer)
        })
    });
    let mut settings = http1::Builder::new();
    settings.half_close(true).max_buf_size(HEAD_BYTES_MAX);
    let mut connection = settings.serve_connection(TokioIo::new(stream), service);
    loop {
        match timeout(activity.left(), poll_fn(|context| connection.poll_without_shutdown(context))).await {
            Ok(Ok(())) => break,
            // hyper has said what is wrong with the request.
            Ok(Err(error)) if error.is_parse() => {
                admin.stats.bump(Stat::admin_refused);
                break;
            }
            Ok(Err(error)) => return Err(io::Error::other(error)),
            Err(_) if activity.left().is_zero() => return Err(io::ErrorKind::TimedOut.into()),
            Err(_) => {}
        }
    }
    close(connection.into_parts().io.into_inner()).await
}

async fn close(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    stream.shutdown().await?;
    let mut rest = [0; 4096];
    let _ = timeout(REST_TIMEOUT, async {
        let mut taken = 0;
        while taken < REST_BYTES_MAX {
            match stream.read(&mut rest).await {
                Ok(0) | Err(_) => break,
                Ok(count) => taken += count,
            }
        }
    })
    .await;
    Ok(())
}

async fn respond(
    request: hyper::Request<Incoming>,
    admin: &Arc<Admin>,
    from: RequestChannel,
    activity: &HttpActivity,
) -> Response<Full<Bytes>> {
    admin.stats.bump(Stat::admin_requests);
    admin.stats.bump(Stat::stats_count);
    let (head, body) = request.into_parts();
    // Every HTTP/1.1 client sends a Host. A request without one is written by hand, and read until the end, as with C Dynomite.
    let is_by_hand = !head.headers.contains_key(HOST);
    let body = timeout(REQUEST_PATIENCE, Limited::new(body, BODY_BYTES_MAX).collect()).await;
    activity.enter(HttpPhase::Answering);
    let answer = match body {
        Ok(Ok(body)) => match HttpRequest::new(head, &body.to_bytes()) {
            Ok(request) => routes::answer(admin, request, from).await,
            Err(why) => HttpReply::refused(StatusCode::BAD_REQUEST, &why),
        },
        Ok(Err(_)) => {
            HttpReply::refused(StatusCode::PAYLOAD_TOO_LARGE, &format!("a body has at most {BODY_BYTES_MAX} bytes"))
        }
        Err(_) => HttpReply::refused(StatusCode::REQUEST_TIMEOUT, "the body did not come in time"),
    };
    let mut response = Response::new(Full::new(answer.body));
    *response.status_mut() = answer.status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(answer.content_type));
    if is_by_hand {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    for (name, value) in answer.headers {
        // Every value is text of this program.
        if let Ok(value) = HeaderValue::from_str(&value) {
            response.headers_mut().insert(name, value);
        }
    }
    response
}

#[cfg(test)]
mod tests;
