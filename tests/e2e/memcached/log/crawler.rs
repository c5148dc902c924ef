//! A relay in front of a real memcached, which changes only the reply to `lru_crawler metadump`.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use dynomite_tests::address::DATASTORE_PORT;
use dynomite_tests::cluster::{Member, places, settings};
use dynomite_tests::{Cluster, Host, Node, Shape};

#[derive(Clone, Copy)]
pub enum Reply {
    /// The list follows this text.
    After(&'static str),
    Never,
}

/// The forms up to memcached 1.6.42, and since 1.6.43.
pub const BARE: Reply = Reply::After("");
pub const WITH_OK: Reply = Reply::After("OK\r\n");

pub struct Crawler(Arc<Mutex<Reply>>);

impl Crawler {
    pub fn set(&self, reply: Reply) {
        *self.0.lock().unwrap() = reply;
    }

    fn start(address: SocketAddr, memcached: SocketAddr, reply: Reply) -> Crawler {
        let listener = TcpListener::bind(address).unwrap();
        let reply = Arc::new(Mutex::new(reply));
        let crawler = Crawler(reply.clone());
        thread::spawn(move || {
            for node in listener.incoming().map_while(Result::ok) {
                let reply = *reply.lock().unwrap();
                thread::spawn(move || relay(&node, memcached, reply));
            }
        });
        crawler
    }
}

fn relay(mut node: &TcpStream, memcached: SocketAddr, reply: Reply) -> io::Result<()> {
    let mut memcached = &TcpStream::connect(memcached)?;
    node.set_nodelay(true)?;
    memcached.set_nodelay(true)?;
    let mut first = String::new();
    let mut requests = BufReader::new(node);
    let mut replies = BufReader::new(memcached);
    requests.read_line(&mut first)?;
    memcached.write_all(first.as_bytes())?;
    if first.starts_with("lru_crawler metadump") {
        let Reply::After(start) = reply else { return forward(requests, memcached) };
        let mut line = String::new();
        replies.read_line(&mut line)?;
        node.write_all([start, line.trim_start_matches("OK\r\n")].concat().as_bytes())?;
    }
    thread::scope(|scope| {
        scope.spawn(|| forward(requests, memcached));
        forward(replies, node)
    })
}

fn forward(mut from: BufReader<&TcpStream>, mut to: &TcpStream) -> io::Result<()> {
    while let Ok(bytes @ [_, ..]) = from.fill_buf()
        && let Ok(len) = to.write(bytes)
    {
        from.consume(len);
    }
    to.shutdown(Shutdown::Both)
}

/// Starts a cluster with one relay for each member.
pub fn cluster_with(shape: Shape, replies: [Reply; 3]) -> Option<(Cluster, Vec<Crawler>)> {
    let places = places(&shape);
    let mut members = Vec::new();
    let mut crawlers = Vec::new();
    for (place, reply) in places.iter().zip(replies) {
        let datastore = shape.start_datastore()?;
        let address = Host::fresh().port(DATASTORE_PORT);
        crawlers.push(Crawler::start(address, datastore.address(), reply));
        let mut settings = settings(&shape, place, &places, Some(&datastore));
        settings.server = format!("{address}:1");
        members.push(Member {
            place: place.clone(),
            node: Node::start_unchecked(settings),
            datastore: Some(datastore),
        });
    }
    let cluster = Cluster { shape, members };
    cluster.until_connected();
    Some((cluster, crawlers))
}
