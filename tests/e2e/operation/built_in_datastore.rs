//! `dynomite datastore`: the datastore that `cargo xtask run` starts on a machine without Redis or memcached.

use dynomite_tests::address::DATASTORE_PORT;
use dynomite_tests::{Kind, Node, NodeOptions, Value};

#[test]
fn the_data_outlive_the_node_and_need_the_password() {
    let (datastore, settings) =
        Node::built_in_datastore(NodeOptions::embedded(Kind::Redis).line("requirepass: secret"));
    let mut direct = datastore.connect(settings.host.port(DATASTORE_PORT));
    assert!(direct.ask("GET k").text().starts_with("NOAUTH"));
    assert!(direct.ask("AUTH other").text().starts_with("WRONGPASS"));
    assert!(direct.ask("GET k").text().starts_with("NOAUTH"));

    let mut node = Node::start_unchecked(settings);
    node.until_ready();
    assert_eq!(node.client().logged_in(Some("secret")).ask("SET k v"), Value::ok());
    node.launch();
    node.until_ready();
    assert_eq!(node.client().logged_in(Some("secret")).ask("GET k"), Value::bulk("v"));
}

#[test]
fn it_speaks_the_protocol_of_the_configuration() {
    let (_datastore, settings) = Node::built_in_datastore(NodeOptions::embedded(Kind::Memcached));
    let node = Node::start(settings);
    let mut client = node.client();
    client.send(b"set k 0 0 1\r\nv\r\nget k\r\n");
    assert_eq!(client.through(b"END\r\n"), b"STORED\r\nVALUE k 0 1\r\nv\r\nEND\r\n");
}

#[test]
fn it_does_not_listen_for_other_hosts() {
    let settings = NodeOptions::embedded(Kind::Redis);
    let (server, options) = (format!("0.0.0.0:{DATASTORE_PORT}:1"), vec!["datastore".into()]);
    let mut datastore = Node::start_unchecked(NodeOptions { server, options, embedded: false, ..settings });
    assert_eq!(datastore.ended(), Some(1));
    assert!(datastore.log().contains("is not a loopback address"), "{}", datastore.log());
}
