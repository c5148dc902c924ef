//! An accepted connection that may use TLS: bytes from outside, also damaged ones of a valid connection, end it or are data. What
//! was sent before them arrives unchanged.
#![no_main]

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dynomite_base::Address;
use dynomite_tls::{ClientTls, Files};
use dynomite_user::net::stream::Stream;
use libfuzzer_sys::fuzz_target;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, RootCertStore};

struct Setup {
    listener: TcpListener,
    server: ClientTls,
    client: Arc<ClientConfig>,
}

fn setup() -> &'static Setup {
    static SETUP: OnceLock<Setup> = OnceLock::new();
    SETUP.get_or_init(|| {
        let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("a certificate");
        let file = |end: &str, text: String| {
            let path = std::env::temp_dir().join(format!("fuzz-tls-{}.{end}", std::process::id()));
            std::fs::write(&path, text).expect("written");
            Some(path)
        };
        let files = Files {
            certificate: file("crt", certified.cert.pem()),
            key: file("key", certified.signing_key.serialize_pem()),
            ca: None,
        };
        let server = ClientTls::new(files.clone()).expect("valid");
        [files.certificate, files.key].into_iter().flatten().for_each(|path| _ = std::fs::remove_file(path));
        let mut roots = RootCertStore::empty();
        roots.add(certified.cert.der().clone()).expect("valid");
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let client = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        Setup {
            listener: TcpListener::bind("127.0.0.1:0").expect("bound"),
            server,
            client: Arc::new(client.expect("versions").with_root_certificates(roots).with_no_client_auth()),
        }
    })
}

/// Reads what is there. Returns false when the connection has ended.
fn take(stream: &mut Stream, data: &mut Vec<u8>) -> bool {
    let mut buffer = [0; 4096];
    loop {
        match stream.read(&mut buffer) {
            Ok(0) => return false,
            Ok(count) => data.extend_from_slice(&buffer[..count]),
            Err(error) => return error.kind() == std::io::ErrorKind::WouldBlock,
        }
    }
}

/// Continues with both ends until nothing more happens.
fn exchange(ours: &mut Stream, other: &mut TcpStream, client: &mut ClientConnection) {
    for _ in 0..20 {
        while client.wants_write() {
            client.write_tls(other).expect("it is taken");
        }
        let is_done = ours.establish().unwrap_or(true);
        let received = client.read_tls(other).is_ok_and(|count| count > 0);
        if client.process_new_packets().is_err() || is_done && !received && !client.is_handshaking() {
            return;
        }
    }
}

fuzz_target!(|data: &[u8]| {
    let Some((mode, data)) = data.split_first() else { return };
    let Setup { listener, server, client } = setup();
    let address = Address::Tcp(listener.local_addr().expect("bound"));
    let ours = Stream::dial(&address, Some(Duration::from_secs(1))).expect("connected");
    let (mut other, _) = listener.accept().expect("accepted");
    other.set_nodelay(true).expect("set");
    let mut ours = ours.accept_tls(server.server(), mode & 1 == 1).expect("valid");
    let (mut received, mut sent) = (Vec::new(), Vec::new());
    if mode & 2 == 2 {
        other.set_read_timeout(Some(Duration::from_millis(1))).expect("set");
        let name = ServerName::try_from("localhost").expect("valid");
        let mut client = ClientConnection::new(client.clone(), name).expect("valid");
        exchange(&mut ours, &mut other, &mut client);
        assert!(!client.is_handshaking() && !ours.is_handshaking());
        client.writer().write_all(b"valid").expect("there is room");
        client.write_tls(&mut other).expect("it is taken");
        // One more record, of which some bytes are others.
        client.writer().write_all(b"damaged").expect("there is room");
        client.write_tls(&mut sent).expect("a vector takes all");
        for pair in data.as_chunks::<2>().0 {
            let at = usize::from(pair[0]) % sent.len();
            sent[at] ^= pair[1];
        }
    }
    sent.extend_from_slice(data);
    for piece in sent.chunks(usize::from(*mode) + 1) {
        if other.write_all(piece).is_err() {
            break;
        }
        let _ = ours.establish();
        if !ours.is_handshaking() && !take(&mut ours, &mut received) {
            break;
        }
    }
    let _ = other.shutdown(std::net::Shutdown::Write);
    if mode & 2 == 2 {
        take(&mut ours, &mut received);
        assert!(received.starts_with(b"valid"), "{}", received.escape_ascii());
        let rest = &received[b"valid".len()..];
        assert!(rest.is_empty() || rest == b"damaged", "{}", rest.escape_ascii());
    }
});
