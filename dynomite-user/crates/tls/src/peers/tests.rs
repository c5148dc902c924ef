//! Handshakes between two nodes in memory: which are accepted, and what each end says of a refusal.

use std::fs;

use rustls::{Connection, ServerConnection};

use super::*;
use crate::testing::{Authority, Issued};

const POLICY: Policy = Policy { secures_links: true, migration: Migration::Require, verify_name: true };

fn member(host: &str, token: u32) -> MemberNames {
    MemberNames::new(host, "dc1", "r1", [token])
}

/// A node with this certificate, that trusts the authority and knows two members.
fn node(authority: &Authority, issued: &Issued, policy: Policy) -> Arc<PeerTls> {
    let directory = tempfile::tempdir().expect("a directory");
    let write = |name: &str, text: &str| {
        let path = directory.path().join(name);
        fs::write(&path, text).expect("written");
        Some(path)
    };
    let (certificate, key) = (write("node.crt", &issued.certificate), write("node.key", &issued.key));
    let files = Files { certificate, key, ca: write("ca.crt", &authority.certificate) };
    let tls = PeerTls::new(files, policy).expect("valid");
    tls.set_members([member("127.0.0.1", 1), member("two.nodes.example", 2)]);
    Arc::new(tls)
}

/// Passes on what each end sends until both are done.
fn shake(mut client: Connection, mut server: Connection) -> Result<(), String> {
    for _ in 0..10 {
        for is_server in [false, true] {
            let (from, to) = if is_server { (&mut server, &mut client) } else { (&mut client, &mut server) };
            let mut bytes = Vec::new();
            while from.wants_write() {
                from.write_tls(&mut bytes).expect("a vector takes all");
            }
            let mut bytes = bytes.as_slice();
            while !bytes.is_empty() {
                to.read_tls(&mut bytes).expect("there is room");
                let name = if is_server { "client" } else { "server" };
                to.process_new_packets().map_err(|error| format!("{name}: {}", reason(&error)))?;
            }
        }
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    Ok(())
}

/// `from` connects to `to`, which it knows as this member.
fn connect(from: &Arc<PeerTls>, to: &Arc<PeerTls>, member: MemberNames) -> Result<(), String> {
    let client = ToMember { tls: from.clone(), member }.connect().expect("valid");
    shake(client.into(), ServerConnection::new(to.server()).expect("valid").into())
}

#[track_caller]
fn refused(result: Result<(), String>, words: &[&str]) {
    let error = result.expect_err("refused");
    assert!(words.iter().all(|word| error.contains(word)), "{error}");
}

#[test]
fn a_member_is_named_by_its_host_or_its_place() {
    let authority = Authority::create();
    let one = node(&authority, &authority.issue(&["127.0.0.1"]), POLICY);
    for (names, is_member) in [
        (["two.nodes.example"].as_slice(), true),
        (&["*.nodes.example"], true),
        (&["other.example", "dynomite://dc1/r1/2"], true),
        (&["other.example"], false),
        (&["dynomite://dc1/r1/1"], false),
        (&["dynomite://dc1/r1/22"], false),
        (&[], false),
    ] {
        let two = node(&authority, &authority.issue(names), POLICY);
        let result = connect(&one, &two, member("two.nodes.example", 2));
        assert_eq!(result.is_ok(), is_member, "{names:?}: {result:?}");
    }
    let two = node(&authority, &authority.issue(&["other.example"]), POLICY);
    let words = ["client: ", "the certificate is for other.example", "not two.nodes.example", "dynomite://dc1/r1/2"];
    refused(connect(&one, &two, member("two.nodes.example", 2)), &words);
}

#[test]
fn only_members_may_connect() {
    let authority = Authority::create();
    let one = node(&authority, &authority.issue(&["127.0.0.1"]), POLICY);
    let third = node(&authority, &authority.issue(&["three.example"]), POLICY);
    let to_one = || connect(&third, &one, member("127.0.0.1", 1));
    refused(to_one(), &["server: ", "for three.example", "not a node of this cluster"]);
    one.set_members([member("three.example", 3)]);
    assert_eq!(to_one(), Ok(()));

    let any = Policy { verify_name: false, ..POLICY };
    let (one, third) = (node(&authority, &authority.issue(&[]), any), node(&authority, &authority.issue(&[]), any));
    assert_eq!(connect(&third, &one, member("127.0.0.1", 1)), Ok(()));
}

#[test]
fn certificates_of_others_and_old_ones_are_refused_at_both_ends() {
    let (authority, other) = (Authority::create(), Authority::create());
    let good = node(&authority, &authority.issue(&["127.0.0.1"]), POLICY);
    let member = || member("127.0.0.1", 1);
    let expired = node(&authority, &authority.issue_until(&["127.0.0.1"], 2020), POLICY);
    refused(connect(&good, &expired, member()), &["client: ", "expired"]);
    refused(connect(&expired, &good, member()), &["server: ", "expired"]);
    // It trusts the same authority, and was signed by another one or by itself.
    for issued in [other.issue(&["127.0.0.1"]), Issued::self_signed("127.0.0.1")] {
        let stranger = node(&authority, &issued, POLICY);
        refused(connect(&good, &stranger, member()), &["client: ", "not signed"]);
        refused(connect(&stranger, &good, member()), &["server: ", "not signed"]);
        assert!(stranger.refusal().is_some_and(|doubt| doubt.contains("not signed")));
    }
    assert!(expired.refusal().is_some_and(|doubt| doubt.contains("expired")));
    assert_eq!(good.refusal(), None);
}

#[test]
fn a_node_without_certificate_is_refused() {
    let authority = Authority::create();
    let good = node(&authority, &authority.issue(&["127.0.0.1"]), POLICY);
    let config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .expect("valid")
        .dangerous()
        .with_custom_certificate_verifier(for_member(&good.ready.get().roots, None))
        .with_no_client_auth();
    let client = ClientConnection::new(Arc::new(config), unnamed()).expect("valid");
    let server = ServerConnection::new(good.server()).expect("valid");
    refused(shake(client.into(), server.into()), &["server: ", "it has no certificate"]);
}
