//! A node among nodes of release 091a0e6, which are no C nodes and have no commands for healing.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

use dynomite_tests::address::PEER_PORT;
use dynomite_tests::cluster::{places, settings};
use dynomite_tests::peer::{EXECUTE, REPLY};
use dynomite_tests::{Datastore, Node, Shape, Value};

/// Answers as a node of that release does whose datastore is empty. It ignores the kinds of messages that it does not know.
fn serve(mut stream: TcpStream) -> Option<()> {
    let mut input = BufReader::new(stream.try_clone().ok()?);
    loop {
        let mut head = String::new();
        input.read_line(&mut head).ok()?;
        let fields: Vec<&str> = head.split_whitespace().collect();
        let mut payload = vec![0; fields.last()?.strip_prefix('*')?.parse().ok()?];
        input.read_exact(&mut payload).ok()?;
        if fields[2] != EXECUTE.to_string() {
            continue;
        }
        let reply = match Value::parse(&payload)?.0.elements()[0].text().to_ascii_uppercase().as_str() {
            "PING" => "+PONG\r\n".to_owned(),
            "DBSIZE" => ":0\r\n".to_owned(),
            "GET" => "$-1\r\n".to_owned(),
            name => format!("-ERR unknown command '{name}', with args beginning with: \r\n"),
        };
        let message = format!("   $2014$ {} {REPLY} 0 2 1 *1 d *{}\r\n{reply}", fields[1], reply.len());
        stream.write_all(message.as_bytes()).ok()?;
    }
}

#[test]
fn a_node_does_not_wait_for_hints_of_a_release_that_keeps_none() {
    let shape = Shape::redis(1, 2, 1).line("read_consistency: dc_safe_quorum");
    let (places, Some(datastore)) = (places(&shape), Datastore::redis()) else { return };
    let old = TcpListener::bind(places[1].host.port(PEER_PORT)).expect("the address is free");
    std::thread::spawn(move || old.incoming().flatten().for_each(|stream| _ = std::thread::spawn(|| serve(stream))));
    let node = Node::start(settings(&shape, &places[0], &places, Some(&datastore)));
    node.until_ready();
    assert!(!node.log().contains("although it may lack writes"), "{}", node.log());
    assert_eq!(node.client().ask("GET k"), Value::Null);
}
