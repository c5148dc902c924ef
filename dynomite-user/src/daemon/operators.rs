//! Opens the stats port, and starts the tasks that report to operators.

use std::io;
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::anyhow;
use dynomite_base::stats::render::NodeIdentity;
use dynomite_base::{HostPort, Registry, VERSION};
use socket2::{Domain, Socket, Type};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::command_counts::CommandCounts;
use super::handover::Takeover;
use super::healing::HealerThread;
use super::reload::{InUse, Reloader};
use super::signals::ProcessRequests;
use super::start::RunningNode;
use super::{Components, passwords, reload};
use crate::admin::client::{ADMIN_TOKEN, Operator};
use crate::admin::dashboard::{health, history};
use crate::admin::{self, AccessControl, Admin, Service, vitals};
use crate::config::Config;
use crate::net::listener::ListenerRole;

/// Creates what the stats port shows and changes. Returns the part that reloads the configuration, too.
pub fn create_admin(
    parts: &Components,
    RunningNode { workers, cluster, seed_lists, jobs, log }: &RunningNode,
    healer: Arc<HealerThread>,
    (in_use, orders): (InUse, ProcessRequests),
    started: Instant,
) -> anyhow::Result<(Arc<Admin>, Option<Arc<Reloader>>)> {
    let Components { config, control, registry, kernel, options, .. } = parts;
    let identity = identity(config);
    let stats_tls = config.load_stats_tls().map_err(|error| anyhow!("stats_tls: {error}"))?.map(Arc::new);
    tokio::spawn(workers.follow_certificates(stats_tls.clone()));
    let access = Arc::new(AccessControl::new(reload::rules(config, &identity.host_name, stats_tls.clone())));
    let service = options.examine.clone().map(|examine| {
        Arc::new(Reloader {
            examine,
            control: control.clone(),
            log: options.log.clone(),
            access: access.clone(),
            stats_tls,
            source: workers.source.clone(),
            workers: workers.mailboxes(),
            cluster: cluster.clone(),
            seed_lists: seed_lists.clone(),
            host_name: identity.host_name.clone(),
            has_embedded_datastore: options.embedded_datastore,
            in_use: Mutex::new(in_use),
            orders,
            rotation: Mutex::default(),
        })
    });
    service.iter().cloned().try_for_each(passwords::follow)?;
    let command_counts = Arc::new(CommandCounts { registry: registry.clone(), protocol: config.protocol });
    let mut admin = Admin {
        access,
        control: control.clone(),
        registry: registry.clone(),
        stats: registry.control(),
        identity,
        log: options.log.clone(),
        started,
        // The kernel's section brings the counts of what the kernel answers up to date, so the commands come after it.
        sections: vec![cluster.peer_registry.clone(), cluster.clone(), kernel.clone(), healer.clone(), command_counts],
        peer_tls: cluster.tls.clone(),
        peer_registry: Some(cluster.peer_registry.clone()),
        kernel: Some(kernel.clone()),
        join: Some(jobs.clone()),
        ring: Some(cluster.clone()),
        heal: Some(healer),
        service: service.clone().map(|service| service as Arc<dyn Service>),
        health: health::HealthCache::default(),
        history: history::SampleRing::default(),
        vitals: vitals::Vitals::default(),
        meter: cluster.news.meter.clone(),
    };
    admin.sections.extend(log.iter().map(|log| log.shown.clone() as _));
    Ok((Arc::new(admin), service))
}

/// The task that serves the stats port. It ends after `stop` is notified.
pub struct StatsPort {
    pub task: JoinHandle<()>,
    pub stop: Arc<Notify>,
}

/// Starts the periodic tasks, and returns the one that serves the stats port.
pub fn serve(
    parts: &Components,
    node: &RunningNode,
    admin: Arc<Admin>,
    listener: tokio::net::TcpListener,
) -> anyhow::Result<StatsPort> {
    parts.control.console.install(admin.clone());
    spawn_exporter(parts, &admin)?;
    tokio::spawn(parts.resolver.clone().run());
    tokio::spawn(clockwork(parts.registry.clone()));
    tokio::spawn(history::record(admin.clone(), parts.kernel.clone()));
    tokio::spawn(vitals::follow(admin.clone(), listener.local_addr()?));
    tokio::spawn(health::follow(admin.clone(), listener.local_addr()?));
    let (notifier, mailboxes, status) = (parts.notifier.clone(), node.workers.mailboxes(), status(parts, &admin));
    tokio::spawn(async move { notifier.follow(mailboxes, status).await });
    let stop = Arc::new(Notify::new());
    Ok(StatsPort { task: tokio::spawn(admin::serve(listener, admin, stop.clone().notified_owned())), stop })
}

/// Interval for resetting the histograms, so that old peaks do not hide new ones.
const HISTOGRAMS_RESET: Duration = Duration::from_mins(5);

/// Resets the histograms periodically.
async fn clockwork(registry: Arc<Registry>) {
    let mut reset = tokio::time::interval(HISTOGRAMS_RESET);
    reset.tick().await; // the first one is at once
    loop {
        reset.tick().await;
        registry.reset_histograms();
    }
}

/// Returns what a service manager shows about the node.
fn status(parts: &Components, admin: &Arc<Admin>) -> impl Fn() -> String + Send + 'static {
    let (control, admin) = (parts.control.clone(), admin.clone());
    move || {
        let why = match admin.not_ready() {
            reasons if reasons.is_empty() => "ready".to_owned(),
            reasons => format!("not ready: {}", reasons.join(", ")),
        };
        format!("{why}; {} clients", control.clients.count())
    }
}

#[cfg(feature = "otlp")]
fn spawn_exporter(parts: &Components, admin: &Admin) -> anyhow::Result<()> {
    if let Some(collector) = parts.config.trace_endpoint.clone() {
        let (registry, identity) = (parts.registry.clone(), admin.identity.clone());
        tokio::spawn(super::traces::Exporter { collector, registry, identity, protocol: parts.config.protocol }.run());
    }
    Ok(())
}

#[cfg(not(feature = "otlp"))]
fn spawn_exporter(parts: &Components, _: &Admin) -> anyhow::Result<()> {
    anyhow::ensure!(
        parts.config.trace_endpoint.is_none(),
        "trace_endpoint: this program was built without the feature otlp"
    );
    Ok(())
}

fn identity(config: &Config) -> NodeIdentity {
    NodeIdentity {
        host_name: nix::unistd::gethostname()
            .map_or_else(|_| String::new(), |name| name.to_string_lossy().into_owned()),
        version: VERSION.to_owned(),
        rack: config.rack.clone(),
        datacenter: config.datacenter.clone(),
        pool: config.pool.clone(),
        datastore: config.datastore.name.clone(),
    }
}

pub fn listen(
    address: &HostPort,
    backlog: i32,
    takeover: &mut Option<Takeover>,
) -> io::Result<tokio::net::TcpListener> {
    let address = address.resolve()?;
    if let Some(socket) = takeover.as_mut().and_then(|takeover| takeover.take_at(ListenerRole::Stats, address)) {
        return tokio::net::TcpListener::from_std(TcpListener::from(socket));
    }
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    // A restart must not wait until old connections have timed out.
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(backlog)?;
    socket.set_nonblocking(true)?;
    tokio::net::TcpListener::from_std(TcpListener::from(socket))
}

/// Returns the credentials for the stats ports in a configuration whose secrets are read. `ADMIN_TOKEN` replaces its token.
pub fn operator_of(config: &Config) -> Result<Operator, String> {
    let token = std::env::var(ADMIN_TOKEN).ok().or_else(|| config.admin_token.clone());
    let tls = match () {
        () if !config.stats_tls.are_absent() => {
            Some(dynomite_tls::operators::client(&config.stats_tls).map_err(|why| format!("stats_tls: {why}"))?)
        }
        () if token.is_some() && config.requires_peer_tls() => {
            let ca = config.peer_tls.files.ca.clone();
            Some(dynomite_tls::operators::client_of_members(ca).map_err(|why| format!("peer_tls: {why}"))?)
        }
        () => None,
    };
    Ok(Operator { token, tls })
}
