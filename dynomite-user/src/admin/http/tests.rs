//! Tests of the stats port on real connections.

use std::net::SocketAddr;

use dynomite_ring::NodeState;

use super::super::admin;
use super::*;

/// Runs `script` while the port is served.
fn with_port<F: Future<Output = ()>>(script: impl FnOnce(SocketAddr, Arc<Admin>) -> F) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    runtime.block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let (address, admin) = (listener.local_addr().expect("bound"), Arc::new(admin()));
        tokio::select! {
            () = serve(listener, admin.clone(), std::future::pending()) => {}
            done = timeout(Duration::from_secs(20), script(address, admin)) => done.expect("in time"),
        }
    });
}

/// Sends the pieces and returns everything that comes until the connection is closed.
async fn ask(address: SocketAddr, pieces: &[&str]) -> String {
    let mut stream = TcpStream::connect(address).await.expect("connected");
    stream.set_nodelay(true).expect("nodelay");
    for piece in pieces {
        stream.write_all(piece.as_bytes()).await.expect("written");
        tokio::task::yield_now().await;
    }
    stream.shutdown().await.expect("half closed");
    let mut reply = String::new();
    stream.read_to_string(&mut reply).await.expect("a whole reply, no reset");
    reply
}

/// Returns the status and the body of one answer, and leaves the connection open.
async fn next(stream: &mut TcpStream) -> (String, String) {
    let (mut reply, mut chunk) = (String::new(), [0; 4096]);
    loop {
        if let Some((head, body)) = reply.split_once("\r\n\r\n") {
            let length = head.to_lowercase().split_once("content-length: ").expect("a length").1.to_owned();
            let length: usize = length.lines().next().and_then(|length| length.parse().ok()).expect("a number");
            if body.len() >= length {
                return (head.lines().next().unwrap_or_default().to_owned(), body.to_owned());
            }
        }
        let count = stream.read(&mut chunk).await.expect("more");
        assert!(count > 0, "closed after {reply:?}");
        reply.push_str(&String::from_utf8_lossy(&chunk[..count]));
    }
}

#[test]
fn a_connection_may_ask_many_times() {
    with_port(|address, admin| async move {
        let mut stream = TcpStream::connect(address).await.expect("connected");
        for (request, status, body) in [
            ("GET /ping HTTP/1.1\r\nHost: a\r\n\r\n", "200 OK", "OK\r\n"),
            ("GET /state/get_state?x=y HTTP/1.1\r\nhost:10.0.0.1:22222\r\n\r\n", "200 OK", "State: NORMAL\n"),
            ("POST /state/standby HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n", "200 OK", "OK\r\n"),
            ("GET /state/get_state HTTP/1.1\r\nHost: a\r\n\r\n", "200 OK", "State: STANDBY\n"),
        ] {
            stream.write_all(request.as_bytes()).await.expect("written");
            assert_eq!(next(&mut stream).await, (format!("HTTP/1.1 {status}"), body.to_owned()), "{request}");
        }
        assert_eq!(admin.registry.total(Stat::admin_requests), 4);
        // Two at once are answered in their order.
        let two = "GET /ping HTTP/1.1\r\nHost: a\r\n\r\nGET /get_timeout_factor HTTP/1.1\r\nConnection: close\r\n\r\n";
        stream.write_all(two.as_bytes()).await.expect("written");
        let mut rest = String::new();
        stream.read_to_string(&mut rest).await.expect("closed without a reset");
        assert!(rest.contains("\r\n\r\nOK\r\nHTTP/1.1 200 OK") && rest.ends_with("Timeout factor: 1\n"), "{rest}");
        // `nc` and the like read until the connection is closed.
        let mut stream = TcpStream::connect(address).await.expect("connected");
        stream.write_all(b"GET /ping HTTP/1.1\r\n\r\n").await.expect("written");
        let mut all = String::new();
        stream.read_to_string(&mut all).await.expect("closed without a reset");
        assert!(all.ends_with("\r\n\r\nOK\r\n"), "{all}");
    });
}

#[test]
fn a_head_without_a_body() {
    with_port(|address, _| async move {
        let reply = ask(address, &["HEAD /help HTTP/1.1\r\n\r\n"]).await.to_lowercase();
        let length = format!("content-length: {}\r\n", routes::help().len());
        assert!(
            reply.starts_with("http/1.1 200 ok") && reply.contains(&length) && reply.ends_with("\r\n\r\n"),
            "{reply}"
        );
    });
}

#[test]
fn a_silent_connection_blocks_no_other() {
    with_port(|address, _| async move {
        let _silent = TcpStream::connect(address).await.expect("connected");
        for pieces in [
            vec!["GET /ping HTTP/1.1\r\n\r\n"],
            vec!["GE", "T /pi", "ng HTTP/1.0\n", "\n"],
            vec!["GET /ping HTTP/1.1\r\nHost: x\r\nUser-Agent: y\r\n", "\r", "\n"],
        ] {
            assert!(ask(address, &pieces).await.ends_with("\r\n\r\nOK\r\n"), "{pieces:?}");
        }
    });
}

#[test]
fn an_incomplete_request_is_not_executed() {
    with_port(|address, admin| async move {
        let whole = "GET /state/standby HTTP/1.1\r\nOrigin: http://evil.com\r\n";
        for end in 0..whole.len() {
            let reply = ask(address, &[&whole[..end]]).await;
            assert!(reply.is_empty() || reply.starts_with("HTTP/1.1 400 "), "{end}: {reply}");
        }
        for head in [
            "GET /info\r\n\r\n",
            "GET\n\n",
            "\u{fffd}\0\n\n",
            "GET /state/standby HTT\n\n",
            "GET /state/standby HTTP/1.1\r\nHost: localhost\r\nHost: evil.com\r\n\r\n",
            "POST /v1/state HTTP/1.1\r\nContent-Length: 5\r\n\r\n{\"sta",
        ] {
            assert!(ask(address, &[head]).await.starts_with("HTTP/1.1 400 "), "{head:?}");
        }
        let long = format!("GET / HTTP/1.1\r\nCookie: {}\r\n\r\n", "x".repeat(2 * HEAD_BYTES_MAX));
        assert!(ask(address, &[&long]).await.starts_with("HTTP/1.1 431 "));
        let long = format!("POST /v1/state HTTP/1.1\r\nContent-Length: 99999\r\n\r\n{}", "x".repeat(99999));
        assert!(ask(address, &[&long]).await.starts_with("HTTP/1.1 413 "));
        assert_eq!(admin.control.node.state(), NodeState::Normal);
    });
}

/// Each header in which a browser names the origin of a page counts, in any spelling.
#[test]
fn headers_of_browsers_are_found() {
    with_port(|address, _| async move {
        for header in
            ["Origin: http://evil.com", "ORIGIN:null", "Sec-Fetch-Site: cross-site", "User-Agent: Mozilla/5.0 (X11)"]
        {
            for line in ["GET /state/standby", "POST /v1/state?state=standby"] {
                let head = format!("{line} HTTP/1.1\r\nAccept: */*\r\n{header}\r\n\r\n");
                assert!(ask(address, &[&head]).await.starts_with("HTTP/1.1 403 "), "{head}");
            }
        }
        for rebound in [
            "GET /v1/hot-keys HTTP/1.1\r\nHost: evil.com:22222\r\n\r\n",
            "GET http://evil.com:22222/v1/hot-keys HTTP/1.1\r\n\r\n",
        ] {
            assert!(ask(address, &[rebound]).await.starts_with("HTTP/1.1 403 "), "{rebound}");
        }
    });
}

#[test]
fn idle_connections_make_room_for_those_that_ask() {
    with_port(|address, admin| async move {
        let mut held = Vec::new();
        for number in 0..200 {
            let mut stream = TcpStream::connect(address).await.expect("connected");
            // Some have asked before.
            if number % 3 == 0 {
                stream.write_all(b"GET /ping HTTP/1.1\r\nHost: a\r\n\r\n").await.expect("written");
            }
            held.push(stream);
        }
        assert!(ask(address, &["GET /ping HTTP/1.1\r\n\r\n"]).await.ends_with("OK\r\n"));
        assert_eq!(held[1].read(&mut [0; 8]).await.ok().unwrap_or(0), 0, "the oldest is closed");
        assert!(admin.registry.total(Stat::admin_refused) > 100);
    });
}

#[test]
fn requests_whose_bodies_do_not_come_make_room() {
    with_port(|address, _| async move {
        let mut held = Vec::new();
        for _ in 0..200 {
            let mut stream = TcpStream::connect(address).await.expect("connected");
            stream
                .write_all(b"POST /v1/state HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n")
                .await
                .expect("written");
            held.push(stream);
        }
        assert!(ask(address, &["GET /healthz HTTP/1.1\r\n\r\n"]).await.ends_with("OK\r\n"));
    });
}
