//! Two ends of a connection on loopback, each read and written as a worker does it.

use std::time::Duration;

use dynomite_base::Clock;
use dynomite_proxy::connection::buffer::{Outbox, Pool};
use dynomite_tls::testing::Authority;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};

use super::*;

struct Configs {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

impl Configs {
    fn new() -> Configs {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let authority = Authority::create();
        let issued = authority.issue(&["127.0.0.1"]);
        let certificate = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).expect("PEM");
        let mut roots = RootCertStore::empty();
        roots.add(certificate(&authority.certificate)).expect("valid");
        let server = ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
        let client = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).expect("PEM");
        let server = server.expect("versions").with_no_client_auth();
        Configs {
            server: Arc::new(server.with_single_cert(vec![certificate(&issued.certificate)], key).expect("valid")),
            client: Arc::new(client.expect("versions").with_root_certificates(roots).with_no_client_auth()),
        }
    }

    fn connection(&self) -> ClientConnection {
        let name = ServerName::try_from("127.0.0.1").expect("valid");
        ClientConnection::new(self.client.clone(), name).expect("valid")
    }
}

fn sockets() -> (TcpStream, TcpStream) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("bound");
    let client = std::net::TcpStream::connect(listener.local_addr().expect("bound")).expect("connected");
    let (server, _) = listener.accept().expect("accepted");
    [&client, &server].into_iter().for_each(|socket| socket.set_nonblocking(true).expect("set"));
    (TcpStream::from_std(client), TcpStream::from_std(server))
}

/// Repeats a step until it returns true.
#[track_caller]
fn until(mut step: impl FnMut() -> bool) {
    let clock = Clock::start();
    let give_up_at = clock.now() + Duration::from_secs(20);
    while !step() {
        assert!(clock.now() < give_up_at, "it takes too long");
        std::thread::yield_now();
    }
}

fn pair(configs: &Configs) -> (TlsStream, TlsStream) {
    let (client, server) = sockets();
    let mut client = TlsStream::connect(client, configs.connection());
    let mut server = TlsStream::accept(server, configs.server.clone()).expect("valid");
    until(|| client.shake_hands().expect("sound") & server.shake_hands().expect("sound"));
    (client, server)
}

#[test]
fn a_part_of_a_record_counts_as_received_although_no_read_returns_it() {
    let (mut from, mut to) = pair(&Configs::new());
    let before = to.ciphertext_received();
    // The head of a record of 16 KB, and the first of its bytes.
    from.socket.write_all(&[23, 3, 3, 0x40, 0, 7]).expect("room");
    until(|| {
        assert_eq!(to.read(&mut [0; 4096]).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
        to.ciphertext_received() == before + 6
    });
}

#[test]
fn all_bytes_arrive_in_order_and_a_short_read_has_taken_all() {
    let (mut from, mut to) = pair(&Configs::new());
    let sent: Vec<u8> = (0..3_000_000_usize).map(|at| (at * 31 + at / 251) as u8).collect();
    let (mut pool, mut outbox, mut queued, mut received) = (Pool::default(), Outbox::default(), 0, Vec::new());
    let (mut turn, mut buffer) = (0, vec![0; 100_000]);
    until(|| {
        turn += 1;
        let step = (turn * 7_919 % 200_000).min(sent.len() - queued);
        outbox.push(&sent[queued..queued + step], &mut pool);
        queued += step;
        let is_written = outbox.flush(&mut from, &mut pool).expect("sound") && from.flush_encrypted().expect("sound");
        assert_eq!(is_written, outbox.is_empty() && !from.has_unsent());
        let room = turn * 104_729 % buffer.len() + 1;
        match to.read(&mut buffer[..room]) {
            Ok(count) => {
                received.extend_from_slice(&buffer[..count]);
                // Nothing may be left inside, for which no event would come.
                if let TlsState::Tls(connection) = &mut to.state
                    && count < room
                {
                    assert_eq!(connection.process_new_packets().expect("sound").plaintext_bytes_to_read(), 0);
                }
            }
            Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
        }
        received.len() == sent.len()
    });
    assert!(received == sent);
}

#[test]
fn the_end_is_reported_after_the_data() {
    let configs = Configs::new();
    for is_polite in [true, false] {
        let (mut from, mut to) = pair(&configs);
        assert_eq!(from.write(b"last").expect("sound"), 4);
        match is_polite {
            true => from.shutdown_write().expect("sound"),
            false => drop(from),
        }
        let mut buffer = [0; 10];
        until(|| match to.read(&mut buffer) {
            Ok(count) => {
                assert_eq!(&buffer[..count], b"last");
                true
            }
            Err(error) => error.kind() != ErrorKind::WouldBlock,
        });
        until(|| match to.read(&mut buffer) {
            Ok(count) => count == 0,
            Err(error) => error.kind() != ErrorKind::WouldBlock,
        });
    }
}

#[test]
fn the_first_byte_decides() {
    let configs = Configs::new();
    let (mut client, server) = sockets();
    let mut server = TlsStream::accept_any(server, configs.server.clone());
    assert!(!server.shake_hands().expect("nothing is known yet") && server.is_handshaking());
    assert_eq!(client.write(b"   $2014$").expect("sound"), 9);
    until(|| server.shake_hands().expect("plaintext is allowed"));
    let mut buffer = [0; 20];
    assert_eq!((server.read(&mut buffer).expect("sound"), server.is_encrypted()), (9, false));

    let (client, server) = sockets();
    let mut client = TlsStream::connect(client, configs.connection());
    let mut server = TlsStream::accept_any(server, configs.server.clone());
    until(|| client.shake_hands().expect("sound") & server.shake_hands().expect("sound"));
    assert!(server.is_encrypted());

    let (mut client, server) = sockets();
    let mut server = TlsStream::accept(server, configs.server.clone()).expect("valid");
    assert_eq!(client.write(b"   $2014$").expect("sound"), 9);
    let mut refused = None;
    until(|| {
        refused = server.shake_hands().err();
        refused.is_some()
    });
    assert!(refused.and_then(|error| error.into_inner()).is_some_and(|error| error.is::<NotEncrypted>()));
}
