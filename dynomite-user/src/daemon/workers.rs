//! Starts and stops the worker threads, and derives their settings from the configuration.

/// The replies to a window may be unexpectedly long, and other clients wait while the log passes them on.
const WINDOW_MAX: usize = 256;
/// A transaction travels between nodes as one request, so it has the default limit of a request.
const TRANSACTION_BYTES_MAX: usize = 512 << 20;

#[cfg(test)]
mod worker_tests;

use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use dynomite_base::{Address, Clock, ConfiguredAddress, HostPort, Stat};
use dynomite_cluster::{PeerRegistry, Seed};
use dynomite_protocol::peer::encryption;
use dynomite_protocol::resp::encode;
use dynomite_protocol::{Limits, Protocol};
use dynomite_proxy::connection::budget::Shares;
use dynomite_proxy::connection::descriptors::{Descriptors, ReservedDescriptors};
use dynomite_proxy::connection::{lifecycle, peer, perform};
use dynomite_proxy::coordinator;
use dynomite_proxy::coordinator::plan::route::RouteSettings;
use dynomite_state::{Change, GossipInbox, RateLimitedLog};
use dynomite_tls::{ClientTls, Connector, DatastoreTls, OperatorTls, PeerTls, Reload};

use super::handover::Takeover;
use super::kernel::Kernel;
use super::{Components, certificates, datastore_name, embedded_server, unix_socket};
use crate::config::{Config, KernelMode, PeerAllow, ReadFailover};
use crate::log_writer::Inbox;
use crate::net::listener::{ListenSocket, ListenerRole, SocketFile};
use crate::net::open_files;
use crate::{admin, event_loop};

pub struct Workers {
    handles: Vec<event_loop::Handle>,
    limited_log: Arc<RateLimitedLog>,
    /// The datastore's name and where it led at the start, if it is to be followed.
    datastore: Option<(HostPort, SocketAddr)>,
    certificates: Certificates,
    pub descriptors: Arc<Descriptors>,
    pub source: SettingsSource,
    /// The file of the unix socket for clients, if there is one.
    pub socket_file: Option<SocketFile>,
}

/// First delay before reconnecting to a lost datastore. It doubles up to a second, or up to the configured value.
const RETRY_FIRST: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// Maximum number of private datastore connections per worker, because the datastore has a limit, too.
const PRIVATE_MAX: usize = 4096;
/// The same for a peer. Longer, because half of the cluster may be connecting to it.
const PEER_RETRY_FIRST: Duration = Duration::from_millis(100);
const PEER_RETRY_MAX: Duration = Duration::from_secs(2);
/// Enough for a handshake around the world with one lost packet.
const PEER_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long clients that connect during the start wait for peers that do not answer at all.
const PEERS_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of connections from peers per worker. Each worker of a peer has a few.
const PEERS_IN_MAX: usize = 16 << 10;

impl Workers {
    /// Binds the listeners for clients and peers, and starts the threads.
    pub fn start(
        parts: &Components,
        clock: Clock,
        peer_registry: Arc<PeerRegistry>,
        inbox: Option<Arc<GossipInbox>>,
        log: Option<Inbox>,
        takeover: &mut Option<Takeover>,
    ) -> anyhow::Result<Workers> {
        let config = &parts.config;
        let backlog = config.backlog.max(1).unsigned_abs();
        let address = resolve(&config.listen).with_context(|| format!("listen: cannot resolve {}", config.listen))?;
        let mut bind = |port: ListenerRole, address: &Address| {
            let sockets = takeover.as_mut().map_or_default(|takeover| takeover.take(port));
            match ListenSocket::inherit(address, backlog, parts.workers, sockets)? {
                Some(listeners) => Ok(listeners),
                None => ListenSocket::bind(address, backlog, parts.workers)
                    .map(|listeners| listeners.into_iter().map(|listener| vec![listener]).collect()),
            }
        };
        let listeners = bind(ListenerRole::Clients, &address)
            .with_context(|| format!("listen: cannot listen at {}", config.listen))?;
        let socket_file = SocketFile::of(&address);
        let address =
            config.dyn_listen.resolve().with_context(|| format!("dyn_listen: cannot resolve {}", config.dyn_listen))?;
        let peer_listeners = bind(ListenerRole::Peers, &Address::Tcp(address))
            .with_context(|| format!("dyn_listen: cannot listen at {}", config.dyn_listen))?;
        let datastore = match parts.options.embedded_datastore {
            true => {
                Address::Tcp(embedded_server::start(config.protocol).context("the embedded datastore cannot listen")?)
            }
            false => resolve(&config.datastore.address)
                .with_context(|| format!("servers: cannot resolve {}", config.datastore.address))?,
        };
        let followed = match (&config.datastore.address, &datastore) {
            (ConfiguredAddress::Tcp(name), Address::Tcp(address))
                if !parts.options.embedded_datastore && name.host.parse::<IpAddr>().is_err() =>
            {
                Some((name.clone(), *address))
            }
            _ => None,
        };
        let certificates = Certificates::load(parts)?;
        let mut tls_listeners: Vec<Vec<ListenSocket>> = match &config.tls_listen {
            None => Vec::new(),
            Some(address) => {
                let bind = |address| bind(ListenerRole::TlsClients, &Address::Tcp(address));
                address.resolve().and_then(bind).with_context(|| format!("tls_listen: cannot listen at {address}"))?
            }
        };
        let source = SettingsSource {
            workers: parts.workers,
            admin_operation: parts.options.admin_operation,
            datastore,
            certificates,
        };
        let (settings, certificates) = (source.settings(config), source.certificates.clone());
        let limited_log: Arc<RateLimitedLog> = Arc::default();
        let topology = Arc::new(parts.topology.clone());
        parts.registry.control().set(Stat::topology_epoch, topology.epoch());
        let shared = event_loop::WorkerShared {
            clock,
            control: parts.control.clone(),
            topology,
            peer_registry,
            inbox,
            limited_log: limited_log.clone(),
            descriptors: Descriptors::new(open_files::limit(), &needs(config, parts.workers)),
            workers: parts.workers,
            kernel: parts.kernel.path(),
            log,
        };
        // Every worker is built before one starts, so that a failed start has not served any client.
        let built = listeners.into_iter().zip(peer_listeners).enumerate().map(|(number, (clients, peers))| {
            let stats = parts.registry.worker(number);
            let tls = tls_listeners.pop().into_iter().flatten();
            let tls = tls.map(|listener| (listener, certificates.clients.clone()));
            let clients = clients.into_iter().map(|listener| (listener, None)).chain(tls).collect();
            let listeners = event_loop::Listeners { clients, peers };
            event_loop::build(number, settings.clone(), listeners, shared.clone(), stats)
                .with_context(|| format!("cannot start worker {number}"))
        });
        let built = built.collect::<anyhow::Result<Vec<event_loop::PreparedWorker>>>()?;
        let handles = built
            .into_iter()
            .map(event_loop::PreparedWorker::start)
            .collect::<std::io::Result<Vec<event_loop::Handle>>>();
        let handles = handles.context("cannot start the workers' threads")?;
        let mailboxes: Vec<event_loop::Mailbox> = handles.iter().map(|handle| handle.mailbox.clone()).collect();
        parts.kernel.set_workers(mailboxes.clone());
        if let Address::Tcp(address) = source.datastore
            && !parts.options.embedded_datastore
            && unix_socket::is_wanted(config, address)
        {
            let (config, stats, mailboxes) = (config.clone(), parts.registry.clone(), mailboxes.clone());
            let log = shared.log.clone();
            let found = move |socket: Arc<_>| {
                if let Some(log) = &log {
                    log.set_unix_socket(Arc::clone(&socket));
                }
                mailboxes
                    .iter()
                    .for_each(|mailbox| mailbox.send(event_loop::ControlMessage::UnixSocket(Arc::clone(&socket))));
            };
            let follow = move || unix_socket::follow(&config, address, &stats, found);
            std::thread::Builder::new()
                .name("unix-socket".to_owned())
                .spawn(follow)
                .context("cannot start a thread")?;
        }
        parts.control.changes.listen(move |change| {
            mailboxes.iter().for_each(|mailbox| match change {
                Change::State(_) | Change::WritePause | Change::Fence | Change::Datastore | Change::Stopping => {
                    mailbox.send(event_loop::ControlMessage::State);
                }
                Change::Peer { verb, name } => {
                    mailbox.send(event_loop::ControlMessage::Peer { verb: *verb, name: name.clone() });
                }
                Change::Clients(ids) => mailbox.send(event_loop::ControlMessage::Close(ids.clone())),
                Change::Monitored(line) => mailbox.send(event_loop::ControlMessage::Monitored(line.clone())),
                Change::Cache(news) => mailbox.send(event_loop::ControlMessage::Cache(news.clone())),
                // Levels are read where they are used. `drain` handles draining, because it needs a time limit.
                Change::Levels
                | Change::CacheListeners
                | Change::Monitors
                | Change::Users
                | Change::Drain
                | Change::Learn(_)
                | Change::Hints
                | Change::CatchesUp(_)
                | Change::Gained => {}
            });
        });
        Ok(Workers {
            handles,
            limited_log,
            datastore: followed,
            certificates,
            descriptors: shared.descriptors.clone(),
            source,
            socket_file,
        })
    }

    pub fn mailboxes(&self) -> Vec<event_loop::Mailbox> {
        self.handles.iter().map(|handle| handle.mailbox.clone()).collect()
    }

    /// Serves clients once a connection to every peer was attempted: an earlier write would not reach the peers.
    pub fn open_when_settled(&self, peer_registry: Arc<PeerRegistry>) -> impl Future<Output = ()> + Send + 'static {
        let mailboxes = self.mailboxes();
        async move {
            let _ = tokio::time::timeout(PEERS_TIMEOUT, peer_registry.settled()).await;
            mailboxes.iter().for_each(|mailbox| mailbox.send(event_loop::ControlMessage::Accept));
        }
    }

    /// Sends all workers to the datastore's new address when its name leads elsewhere.
    pub fn follow_datastore(&self, kernel: Arc<Kernel>) -> impl Future<Output = ()> + Send + 'static {
        let mailboxes = self.mailboxes();
        let (limited_log, datastore) = (self.limited_log.clone(), self.datastore.clone());
        async move {
            let Some((name, address)) = datastore else { return };
            let is_away = || limited_log.datastore_is_away();
            let moved = |to: SocketAddr| {
                // Before any client writes to the new one: the kernel would go on reading from the old one.
                kernel.datastore_moved(to);
                for mailbox in &mailboxes {
                    mailbox.send(event_loop::ControlMessage::Datastore(to));
                }
            };
            datastore_name::follow(name, address, is_away, moved).await;
        }
    }

    /// Returns the TLS of links between nodes, if there is one.
    pub fn peer_tls(&self) -> Option<Arc<PeerTls>> {
        self.certificates.peers.clone()
    }

    pub fn client_tls(&self) -> Option<Arc<ClientTls>> {
        self.certificates.clients.clone()
    }

    /// Reads certificates again when their files change.
    pub fn follow_certificates(&self, stats: Option<Arc<OperatorTls>>) -> impl Future<Output = ()> + Send + 'static {
        certificates::follow(self.source.certificates(stats))
    }

    /// Returns copies of all listening sockets.
    pub async fn sockets(&self) -> Vec<(ListenerRole, OwnedFd)> {
        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        self.handles.iter().for_each(|handle| handle.mailbox.send(event_loop::ControlMessage::Sockets(sender.clone())));
        drop(sender);
        let mut sockets = Vec::new();
        while let Some(socket) = receiver.recv().await {
            sockets.push(socket);
        }
        sockets
    }

    /// Another process accepts connections at the same sockets. Returns when peers use that one, too.
    pub async fn stop_accepting(&self) {
        let (unconfirmed, mut confirmed) = tokio::sync::mpsc::channel(1);
        for handle in &self.handles {
            handle.mailbox.send(event_loop::ControlMessage::StopAccepting(unconfirmed.clone()));
        }
        drop(unconfirmed);
        // Nothing is ever sent: it ends when every worker has dropped its end.
        let _ = confirmed.recv().await;
    }

    /// Accepts no more clients, waits until all requests are answered, and ends the threads, within `patience`.
    pub fn drain(self, patience: Duration) {
        for handle in &self.handles {
            handle.mailbox.send(event_loop::ControlMessage::Drain(patience));
        }
        for handle in self.handles {
            // A panic was already reported. The other threads must still end.
            let _ = handle.join();
        }
    }
}

/// Certificates from the files of the configuration; `None`: no TLS there.
#[derive(Clone, Default)]
struct Certificates {
    peers: Option<Arc<PeerTls>>,
    clients: Option<Arc<ClientTls>>,
    datastore: Option<Arc<DatastoreTls>>,
    c_encryption: Option<encryption::CipherSettings>,
}

impl Certificates {
    fn load(parts: &Components) -> anyhow::Result<Certificates> {
        let config = &parts.config;
        let datastore = match parts.options.embedded_datastore {
            true => None,
            false => config.load_datastore_tls().map_err(|error| anyhow!("datastore_tls: {error}"))?,
        };
        Ok(Certificates {
            peers: config.load_peer_tls().map_err(|error| anyhow!("peer_tls: {error}"))?.map(Arc::new),
            clients: config.load_client_tls().map_err(|error| anyhow!("client_tls: {error}"))?.map(Arc::new),
            datastore: datastore.map(Arc::new),
            c_encryption: config.load_c_encryption().map_err(|error| anyhow!("pem_key_file: {error}"))?,
        })
    }
}

/// Everything but the configuration that the workers' settings depend on.
#[derive(Clone)]
pub struct SettingsSource {
    workers: usize,
    admin_operation: u32,
    datastore: Address,
    certificates: Certificates,
}

impl SettingsSource {
    /// Returns the certificates in use, with the names of their options.
    pub fn certificates(&self, stats: Option<Arc<OperatorTls>>) -> Vec<(&'static str, Arc<dyn Reload>)> {
        let Certificates { peers, clients, datastore, .. } = self.certificates.clone();
        let peers = peers.map(|files| ("peer_tls", files as Arc<dyn Reload>));
        let clients = clients.map(|files| ("client_tls", files as Arc<dyn Reload>));
        let datastore = datastore.map(|files| ("datastore_tls", files as Arc<dyn Reload>));
        let stats = stats.map(|files| ("stats_tls", files as Arc<dyn Reload>));
        peers.into_iter().chain(clients).chain(datastore).chain(stats).collect()
    }

    pub fn settings(&self, config: &Config) -> event_loop::WorkerSettings {
        settings(config, self)
    }
}

/// Returns the settings for a worker of `connection::memory`: the daemon's defaults, changed by these lines of a pool's configuration.
pub fn in_memory_settings(options: &[&str]) -> event_loop::WorkerSettings {
    let pool =
        ["pool:", "listen: 127.0.0.1:8102", "dyn_listen: 127.0.0.1:8101", "tokens: 0", "servers: 127.0.0.1:6379:1"];
    let config = crate::config::check(&[&pool, options].concat().join("\n  ")).expect("valid options").config;
    let datastore = Address::Unix("datastore".into());
    SettingsSource { workers: 1, admin_operation: 0, datastore, certificates: Certificates::default() }
        .settings(&config)
}

fn settings(config: &Config, source: &SettingsSource) -> event_loop::WorkerSettings {
    let SettingsSource { workers, admin_operation, datastore, certificates } = source;
    let (workers, admin_operation) = (*workers, *admin_operation);
    let request_bytes_max = config.byte_limits().request;
    event_loop::WorkerSettings {
        protocol: config.protocol,
        io: perform::IoSettings {
            protocol: config.protocol,
            datastore: datastore.clone(),
            datastore_tls: certificates.datastore.clone().map(|tls| tls as Arc<dyn Connector>),
            datastore_life: lifecycle::RetrySettings {
                retry_first: RETRY_FIRST.min(config.server_retry_timeout),
                retry_max: RETRY_MAX.min(config.server_retry_timeout),
                eject_after: config.auto_eject_hosts.then_some(config.server_failure_limit.max(1)),
                retry_ejected: config.server_retry_timeout,
                connect_timeout: config.timeout,
            },
            databases: config.served_databases(),
            datastore_connections: config.datastore_connections,
            greeting: greeting(config),
            private_max: PRIVATE_MAX,
            client_output_max: config.byte_limits().client_output,
            subscriber_output_max: config.subscriber_output_bytes_max,
            datastore_queue_max: config.byte_limits().datastore_queue,
            shares: Shares::of(config.memory_budget()),
            peers: peer::PeerSettings {
                dials: admin_operation == 0,
                near_connections: config.local_peer_connections,
                far_connections: config.remote_peer_connections,
                life: lifecycle::RetrySettings {
                    retry_first: PEER_RETRY_FIRST,
                    retry_max: PEER_RETRY_MAX,
                    eject_after: None,
                    retry_ejected: PEER_RETRY_MAX,
                    connect_timeout: config.timeout.max(PEER_CONNECT_TIMEOUT),
                },
                queue_max: config.byte_limits().peer_queue,
                far_messages_per_second: config.conn_msg_rate,
                timeout: config.timeout,
                tls: certificates.peers.clone(),
                c_encryption: certificates.c_encryption.clone(),
            },
        },
        coordinator: coordinator::CoordinatorSettings {
            protocol: config.protocol,
            partitioner: config.partitioner.clone(),
            redirects: config.cluster_redirects,
            client_port: if let ConfiguredAddress::Tcp(listen) = &config.listen { listen.port } else { 0 },
            databases: config.served_databases(),
            names_clients: config.advertise_clients.is_some(),
            timeout: config.timeout,
            outstanding_max: config.max_msgs.div_ceil(workers),
            // Unexpected values of 1 MiB then take a tenth of the budget.
            window_max: ((config.memory_budget() / 10) >> 20).min(WINDOW_MAX),
            // Without the log, its share is free.
            vote_bytes_max: config.memory_budget() / 4,
            transaction_bytes_max: (config.memory_budget() / 8).max(request_bytes_max).min(TRANSACTION_BYTES_MAX),
            compares_clocks: config.protocol == Protocol::Resp,
            read_levels: (!config.read_levels.is_empty()).then(|| config.read_levels.clone().into()),
            route: RouteSettings {
                reads_stay: config.read_failover == ReadFailover::Off,
                remote_reads: config.read_failover == ReadFailover::Datacenters,
                deletes_own_keys: admin_operation == 1,
                splits_transactions: config.split_transactions,
                allows_dangerous_commands: config.allow_dangerous_commands,
            },
        },
        limits: Limits { request_bytes_max, arguments_max: config.request_arguments_max, ..Limits::default() },
        reply_bytes_max: config.byte_limits().reply,
        clients_max: config.client_connections,
        first_request_timeout: config.first_request_timeout,
        client_outstanding_max: config.client_outstanding_max,
        peers_in_max: PEERS_IN_MAX,
        only_members: config.peer_allow == PeerAllow::Members,
        peers_need_secret: config.peers_need_secret(),
        datastore_checks_replicas: config.requirepass.is_some() && config.datastore_user.is_none(),
        busy_clients_max: config.kernel.busy_clients_max,
        preconnect: config.preconnect,
        timeout: config.timeout,
    }
}

/// Returns the number of descriptors that this node needs for each purpose.
pub fn needs(config: &Config, workers: usize) -> ReservedDescriptors {
    let connections = |seed: &Seed| match seed.datacenter == config.datacenter {
        true => config.local_peer_connections,
        false => config.remote_peer_connections,
    };
    ReservedDescriptors {
        workers,
        datastore_connections: config.datastore_connections.max(1),
        peers: config.seeds.len(),
        links: config.seeds.iter().map(connections).sum(),
        visitors: admin::CONNECTIONS_MAX,
        has_kernel: config.kernel.mode != KernelMode::Off,
    }
}

/// Returns the commands at the start of every connection to the datastore.
pub fn greeting(config: &Config) -> Vec<Vec<u8>> {
    let mut commands = Vec::new();
    let password = config.passwords().map(|passwords| passwords.current);
    if let Some(password) = &password {
        commands
            .push(["AUTH"].into_iter().chain(config.datastore_user.as_deref()).chain([password.as_str()]).collect());
    }
    let database = config.database.to_string();
    if config.database != 0 && config.protocol == Protocol::Resp {
        commands.push(vec!["SELECT", &database]);
    }
    let frame = |words: Vec<&str>| {
        let mut frame = Vec::new();
        encode::array_head(words.len(), &mut frame);
        words.iter().for_each(|word| encode::bulk(word.as_bytes(), &mut frame));
        frame
    };
    commands.into_iter().map(frame).collect()
}

pub(super) fn resolve(address: &ConfiguredAddress) -> std::io::Result<Address> {
    Ok(match address {
        ConfiguredAddress::Tcp(host_port) => Address::Tcp(host_port.resolve()?),
        ConfiguredAddress::Unix(path) => Address::Unix(path.clone()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_greeting_has_user_and_password() {
        let check = |keys: &str, frame: Option<&str>| {
            let text = format!(
                "p:\n  listen: 127.0.0.1:1\n  dyn_listen: 127.0.0.1:2\n  tokens: 7\n  servers: 127.0.0.1:3:1\n{keys}"
            );
            let greeting = greeting(&crate::config::check(&text).expect("valid").config);
            assert_eq!(greeting.iter().map(|frame| frame.escape_ascii().to_string()).next().as_deref(), frame);
        };
        check("", None);
        check("  requirepass: secret", Some(r"*2\r\n$4\r\nAUTH\r\n$6\r\nsecret\r\n"));
        let frame = r"*3\r\n$4\r\nAUTH\r\n$2\r\nme\r\n$6\r\nsecret\r\n";
        check("  requirepass: secret\n  datastore_user: me", Some(frame));
    }
}
