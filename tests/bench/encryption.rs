//! `bench tls`: what encryption costs clients and links between nodes. The fast path is off.

use std::fs;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Result, bail};
use dynomite_ring::HashKind;
use dynomite_tests::address::{CLIENT_PORT, Host};
use dynomite_tests::certificates::Authority;
use dynomite_tests::cluster::{self, Shape};
use dynomite_tests::need::find;
use dynomite_tests::process::Process;
use dynomite_tests::{Client, Datastore, Kind, Node, NodeOptions, until};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use tempfile::TempDir;

use crate::load::{self, Load, Verb};
use crate::places::Server;
use crate::report::Unit;
use crate::suite::{self, Task};
use crate::{Args, machine, node};

const TLS_PORT: u16 = 18_104;

/// A certificate that all servers have, and its CA.
struct Certificate {
    authority: Authority,
    directory: TempDir,
}

impl Certificate {
    fn create(hosts: &[Host]) -> Result<Certificate> {
        let (authority, directory) = (Authority::create(), tempfile::tempdir()?);
        let names: Vec<String> = hosts.iter().map(|host| host.0.to_string()).collect();
        let issued = authority.issue(&names.iter().map(String::as_str).collect::<Vec<_>>());
        let files = [("ca", &authority.certificate), ("crt", &issued.certificate), ("key", &issued.key)];
        for (name, text) in files {
            fs::write(directory.path().join(name), text)?;
        }
        Ok(Certificate { authority, directory })
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn client(&self) -> Result<Arc<ClientConfig>> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.authority.certificate.as_bytes())?)?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let mut config = config.with_root_certificates(roots).with_no_client_auth();
        // Every handshake is a full one.
        config.resumption = rustls::client::Resumption::disabled();
        Ok(Arc::new(config))
    }
}

pub fn run(args: &Args) -> Result<()> {
    machine::raise_open_files()?;
    clients(args)?;
    links(args)
}

fn clients(args: &Args) -> Result<()> {
    let (ours, redis, stunnel) = (Host::fresh(), Host::fresh(), Host::fresh());
    let certificate = Certificate::create(&[ours, redis, stunnel])?;
    let (crt, key, ca) = (certificate.path("crt"), certificate.path("key"), certificate.path("ca"));
    let port = TLS_PORT.to_string();
    let tls = ["--tls-port", &port, "--tls-cert-file", &crt, "--tls-key-file", &key, "--tls-ca-cert-file", &ca];
    let options = [&tls[..], &["--tls-auth-clients", "no"]].concat();
    let Some(datastore) = Datastore::start_at(Kind::Redis, &options, redis, None) else {
        bail!("redis-server is needed")
    };
    let settings = NodeOptions { host: ours, ..node::ours(args, &datastore) }
        .line("kernel: {mode: off}")
        .line(&format!("tls_listen: {}:{TLS_PORT}", ours.0))
        .line(&format!("client_tls: {{certificate: {crt}, key: {key}}}"));
    let config = certificate.client()?;
    let of_redis = vec![datastore.process().pid()];
    let plaintext = Server::node("plaintext", settings).with_help_of(of_redis.clone());
    let of_node = plaintext.processes();
    let mut places = vec![
        plaintext,
        Server::with_tls("TLS", ours.port(TLS_PORT), config.clone()).with_help_of(of_node.clone()),
        Server::direct(&datastore),
        Server::with_tls("direct, TLS", redis.port(TLS_PORT), config.clone()).with_help_of(of_redis),
    ];
    let _stunnel = match find("stunnel") {
        None => {
            eprintln!("no stunnel on PATH: not compared");
            None
        }
        Some(program) => {
            let path = certificate.directory.path().join("stunnel.conf");
            let at = stunnel.port(CLIENT_PORT);
            let text = format!(
                "foreground = yes\npid =\nsocket = l:TCP_NODELAY=1\nsocket = r:TCP_NODELAY=1\n[node]\naccept = {at}\nconnect = {}\ncert = \
                 {crt}\nkey = {key}\n",
                places[0].address
            );
            fs::write(&path, text)?;
            let mut command = Command::new(program);
            let process = Process::start(command.arg(&path), &certificate.directory.path().join("stunnel.log"))?;
            until("stunnel listens", || Client::try_connect(at).is_ok());
            let processes = [of_node, vec![process.pid()]].concat();
            places.push(Server::with_tls("stunnel before it", at, config).with_help_of(processes));
            Some(process)
        }
    };
    let get = |value_bytes, connections, pipeline| Load::new(Verb::Get, value_bytes, connections, pipeline);
    for value_bytes in [100, 16 << 10] {
        get(value_bytes, 1, 1).fill(datastore.address())?;
    }
    let mut tasks = vec![
        Task::throughput(get(100, 50, 1)),
        Task::throughput(get(100, 50, 16)),
        Task::throughput(get(100, 1, 1)),
        Task::throughput(get(16 << 10, 50, 1)),
    ];
    tasks.truncate(if args.quick { 2 } else { 4 });
    let measure = |place: &Server, time| load::connections_per_second(place, time).map(Some);
    tasks.push(Task::new("new connections".to_owned(), Unit::PerSecond, measure));
    suite::run(args, "Clients with TLS", &places, tasks)
}

/// One rack of two nodes. The first one is asked for keys of the second.
fn links(args: &Args) -> Result<()> {
    let shape = Shape::plain(1, 1, 2);
    let (Some(first), Some(second)) = (Datastore::redis(), Datastore::redis()) else { bail!("redis-server is needed") };
    let datastores = [first, second];
    let owned_by_the_second = |key: &str| HashKind::Murmur.token(key.as_bytes()).0 > u32::MAX / 2;
    let load = |pipeline| Load { keys: owned_by_the_second, ..Load::new(Verb::Get, 100, 50, pipeline) };
    load(1).fill(datastores[1].address())?;
    let (mut places, mut rest) = (Vec::new(), Vec::new());
    for name in ["plaintext", "TLS"] {
        let hosts = cluster::places(&shape);
        let certificate = Certificate::create(&hosts.iter().map(|place| place.host).collect::<Vec<_>>())?;
        let mut nodes: Vec<Node> = Vec::new();
        for (place, datastore) in hosts.iter().zip(&datastores) {
            let mut settings = node::configured(args, cluster::settings(&shape, place, &hosts, Some(datastore)));
            settings = settings.line("kernel: {mode: off}");
            if name == "TLS" {
                let [crt, key, ca] = ["crt", "key", "ca"].map(|name| certificate.path(name));
                settings = settings
                    .line("secure_server_option: all")
                    .line(&format!("peer_tls: {{certificate: {crt}, key: {key}, ca: {ca}}}"));
            }
            nodes.push(Node::start_unchecked(settings));
        }
        crate::cluster::until_connected(&nodes);
        places.push(Server::of(name, nodes.remove(0)));
        rest.push((nodes, certificate));
    }
    suite::run(
        args,
        "Links between nodes with TLS",
        &places,
        vec![Task::throughput(load(1)), Task::throughput(load(16))],
    )
}
