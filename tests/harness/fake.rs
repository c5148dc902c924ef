//! A fake datastore whose behaviour a test defines: late, wrong, partial or missing replies.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::address::{DATASTORE_PORT, Host};
use crate::resp::Value;

/// The reaction of the fake datastore to a request.
pub enum Answer {
    Reply(Vec<u8>),
    /// Replies after a delay. Later requests on this connection wait until then.
    After(Duration, Vec<u8>),
    /// Sends these bytes and closes the connection.
    HangUp(Vec<u8>),
}

pub struct Fake {
    pub host: Host,
    stopped: Arc<AtomicBool>,
}

impl Fake {
    /// Starts listening. `answer` gets the words of each RESP request and returns what to do.
    pub fn start(answer: impl Fn(&[String]) -> Answer + Send + Sync + 'static) -> Fake {
        let host = Host::fresh();
        let listener = TcpListener::bind(host.port(DATASTORE_PORT)).expect("a fresh address is free");
        let stopped = Arc::new(AtomicBool::new(false));
        let (answer, stop) = (Arc::new(answer), stopped.clone());
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                if stop.load(Ordering::Relaxed) {
                    return;
                }
                let answer = answer.clone();
                std::thread::spawn(move || serve(stream, answer.as_ref()));
            }
        });
        Fake { host, stopped }
    }

    pub fn address(&self) -> SocketAddr {
        self.host.port(DATASTORE_PORT)
    }

    /// Returns the entry for `servers:`.
    pub fn server(&self) -> String {
        format!("{}:1", self.address())
    }
}

impl Drop for Fake {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
        let _ = TcpStream::connect(self.address());
    }
}

fn serve(mut stream: TcpStream, answer: &(impl Fn(&[String]) -> Answer + ?Sized)) {
    let _ = stream.set_nodelay(true);
    let (mut inbox, mut buffer) = (Vec::new(), vec![0; 1 << 16]);
    loop {
        while let Some((request, len)) = Value::parse(&inbox) {
            inbox.drain(..len);
            let words: Vec<String> = request.elements().iter().map(Value::text).collect();
            // The node, and a test that waits for the node, may check whether the datastore is available.
            let reported = match words.first() {
                Some(word) if word.eq_ignore_ascii_case("ping") => Answer::Reply(b"+PONG\r\n".to_vec()),
                // The node asks whether transactions are allowed.
                Some(word) if word == "MULTI" || word == "DISCARD" => Answer::Reply(b"+OK\r\n".to_vec()),
                _ => answer(&words),
            };
            let (bytes, goes_on) = match reported {
                Answer::Reply(bytes) => (bytes, true),
                Answer::After(time, bytes) => {
                    std::thread::sleep(time);
                    (bytes, true)
                }
                Answer::HangUp(bytes) => (bytes, false),
            };
            if stream.write_all(&bytes).is_err() || !goes_on {
                return;
            }
        }
        match stream.read(&mut buffer) {
            Ok(0) | Err(_) => return,
            Ok(len) => inbox.extend_from_slice(&buffer[..len]),
        }
    }
}
