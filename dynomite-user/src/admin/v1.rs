//! The handlers of the paths below `/v1`.
//! Owns: their JSON. Every parameter was checked by the table. Knows nothing of: HTTP.

mod members;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use dynomite_base::stats::render;
use dynomite_base::{Stat, epoch_millis};
use dynomite_ring::{ConsistencyLevel, Node, NodeState, PeerId, Release, Topology};
use dynomite_state::{Difference, Job, JobKind, JobPhase, JobProgress, PeerVerb, Switches};
use serde_json::{Map, Value, json};

use self::members::members;
pub use self::members::{clean_up, introduce, leave, readmit, relocate, remove, replace};
use super::actions::{find_peers, number};
use super::request::HttpRequest;
use super::routes::{AccessDenial, Awaited, Handled, HttpReply, JSON};
use super::{Admin, ComparisonJob, RackName, Service, api};

fn done(document: impl serde::Serialize) -> Handled {
    Ok(HttpReply::json(&document))
}

/// The value of a parameter that the table requires.
fn required<'r>(request: &'r HttpRequest, name: &str) -> Result<&'r str, AccessDenial> {
    request.parameter(name).ok_or(AccessDenial::Argument)
}

pub fn server(admin: &Admin, _: &HttpRequest) -> Handled {
    let (identity, process) = (admin.identity.clone(), admin.process());
    let (not_ready_codes, not_ready): (Vec<_>, Vec<_>) = admin.not_ready_with_codes().into_iter().unzip();
    let missing = admin.control.datastore.missing_commands();
    done(api::Server {
        version: identity.version,
        pid: Some(std::process::id()),
        uptime_seconds: process.uptime_secs,
        host: identity.host_name,
        pool: identity.pool,
        datacenter: identity.datacenter,
        rack: identity.rack,
        datastore: identity.datastore,
        state: admin.control.node.state().name().to_owned(),
        ready: not_ready.is_empty(),
        not_ready,
        not_ready_codes,
        progress: admin.progress(),
        missing_options: admin.service.iter().flat_map(|service| service.missing_options()).collect(),
        in_chart: std::env::var_os(super::IN_CHART).is_some(),
        peer_certificate_refused: admin.service.as_ref().map(|service| service.is_peer_certificate_refused()),
        datastore_denies: missing.required.into_iter().chain(missing.optional).map(str::to_owned).collect(),
        clients: admin.control.clients.count(),
        // They disconnect gradually after a restart.
        clients_of_replaced: admin.control.node.predecessors.clients(),
        log_level: admin.log.level(),
        keeps_state: true,
        limitation: admin.control.replication.mode.limitation(),
        certificates: admin.service.iter().flat_map(|service| service.certificates()).collect(),
        unconfirmed: admin.ring.iter().flat_map(|ring| ring.unconfirmed()).collect(),
        datastore_slow_seconds: admin.vitals.recent_slow_seconds(),
        awaits_clients: admin.control.node.awaits_clients(),
        sentinel_names: sentinel_names(admin),
        missing_interfaces: admin.kernel.iter().flat_map(|kernel| kernel.missing_interfaces()).collect(),
        credentials: admin.service.as_ref().map_or_default(|service| service.credentials()),
        open_ports: admin.service.iter().flat_map(|service| service.open_ports()).collect(),
    })
}

fn sentinel_names(admin: &Admin) -> String {
    let settings = admin.control.switches.settings();
    let given = settings.iter().find(|setting| setting.name == "sentinel_names").map(|setting| setting.shown());
    given.filter(|names| !names.is_empty()).unwrap_or("mymaster").to_owned()
}

pub fn pending(admin: Arc<Admin>, _: HttpRequest) -> Awaited {
    Box::pin(async move { done(read_pending(&admin).await?) })
}

async fn read_pending(admin: &Admin) -> Result<api::Pending, AccessDenial> {
    let service = service(admin)?;
    tokio::task::spawn_blocking(move || service.pending())
        .await
        .map_err(|error| AccessDenial::Impossible(error.to_string()))
}

pub fn datastore(admin: Arc<Admin>, _: HttpRequest) -> Awaited {
    Box::pin(async move {
        let service = service(&admin)?;
        let examine = move || {
            let datastore = service.datastore()?;
            let keys_unreachable = admin.ring.as_ref().map_or(0, |ring| ring.unreachable_keys());
            Ok(api::Datastore { keys_unreachable, ..datastore })
        };
        let answer = tokio::task::spawn_blocking(examine).await;
        done(answer.unwrap_or_else(|error| Err(error.to_string())).map_err(AccessDenial::Impossible)?)
    })
}

pub fn config(admin: &Admin, request: &HttpRequest) -> Handled {
    let settings = admin.control.switches.settings();
    let is_asked = |name: &str| request.parameter("option").is_none_or(|option| option == name);
    let settings = settings.iter().filter(|setting| is_asked(&setting.name)).map(|setting| api::Setting {
        option: setting.name.clone(),
        value: setting.shown().to_owned(),
        origin: setting.origin.name().to_owned(),
        live: setting.is_live,
    });
    done(settings.collect::<Vec<_>>())
}

fn service(admin: &Admin) -> Result<Arc<dyn Service>, AccessDenial> {
    admin.service.clone().ok_or_else(|| AccessDenial::Impossible("this node has no configuration file".to_owned()))
}

pub fn set_config(admin: &Admin, request: &HttpRequest) -> Handled {
    let (option, value) = (required(request, "option")?, required(request, "value")?);
    service(admin)?.set(&[(option.to_owned(), value.to_owned())]).map_err(AccessDenial::Impossible)?;
    // 0 stands for the default of some options.
    let settings = admin.control.switches.settings();
    let value = settings.iter().find(|setting| setting.name == option).map_or(value, |setting| setting.shown());
    done(json!({ "option": option, "value": value }))
}

pub fn reload(admin: Arc<Admin>, _: HttpRequest) -> Awaited {
    Box::pin(async move {
        let service = service(&admin)?;
        // It reads files and asks for addresses.
        let reloaded = tokio::task::spawn_blocking(move || service.reload()).await;
        let differences = match reloaded {
            Ok(Ok(differences)) => differences,
            Ok(Err(problems)) => return Err(AccessDenial::Impossible(problems.join("; "))),
            Err(error) => return Err(AccessDenial::Impossible(error.to_string())),
        };
        let (changed, waiting): (Vec<_>, Vec<_>) = differences.iter().partition(|difference| difference.after.is_live);
        let texts = |list: Vec<&Difference>| list.iter().map(ToString::to_string).collect::<Vec<_>>();
        done(api::Reload { changed: texts(changed), needs_restart: texts(waiting) })
    })
}

pub fn drain(admin: &Admin, _: &HttpRequest) -> Handled {
    service(admin)?.drain();
    done(json!({ "draining": true }))
}

pub fn restart(admin: Arc<Admin>, _: HttpRequest) -> Awaited {
    Box::pin(async move {
        let answer = service(&admin)?.restart().await;
        let answer = answer.unwrap_or_else(|_| Err("the node is about to stop".to_owned()));
        match answer {
            Ok(pid) => done(json!({ "pid": pid })),
            // The new program may know further options, so only its failure makes the errors of the file count.
            Err(why) => match read_pending(&admin).await?.errors.join("; ") {
                errors if errors.is_empty() => Err(AccessDenial::Impossible(why)),
                errors => Err(AccessDenial::Impossible(format!("{why}; the configuration is invalid: {errors}"))),
            },
        }
    })
}

// The cluster ----------------------------------------------------------------------------------------------------

fn topology(admin: &Admin) -> Result<Arc<Topology>, AccessDenial> {
    let ring = admin.ring.as_ref().ok_or_else(|| AccessDenial::Impossible("this node has no ring".to_owned()))?;
    Ok(ring.topology())
}

pub(super) fn describe(admin: &Admin, id: PeerId, node: &Node) -> api::Member {
    let (state, is_up, is_datastore_away) = match &admin.peer_registry {
        _ if id == PeerId::SELF => (admin.control.node.state(), true, admin.is_datastore_away()),
        registry => match registry.as_ref().and_then(|registry| registry.find(&node.host, node.port)) {
            Some(peer) => (peer.effective_state(), peer.is_up(), peer.is_datastore_away()),
            None => (NodeState::Unknown, false, false),
        },
    };
    api::Member {
        datacenter: node.datacenter.clone(),
        rack: node.rack.clone(),
        address: format!("{}:{}", node.host, node.port),
        up: is_up,
        state: state.name().to_owned(),
        datastore_up: !is_datastore_away,
        this_node: id == PeerId::SELF,
    }
}

pub fn ring(admin: &Admin, _: &HttpRequest) -> Handled {
    let topology = topology(admin)?;
    let nodes = topology.nodes().map(|(id, node)| {
        let release = admin.ring.as_ref().and_then(|ring| ring.release(id));
        let features = release.into_iter().flat_map(Release::features).map(str::to_owned).collect();
        let tokens = node.tokens.iter().map(|token| token.0).collect();
        api::RingMember { member: describe(admin, id, node), tokens, version: release.map(Release::version), features }
    });
    done(nodes.collect::<Vec<_>>())
}

pub fn identity(admin: &Admin, _: &HttpRequest) -> Handled {
    let hello = admin.control.members.verifier.hello(&*topology(admin)?);
    Ok(HttpReply::new(JSON, hello.payload()))
}

pub fn owners(admin: &Admin, request: &HttpRequest) -> Handled {
    let (key, topology) = (required(request, "key")?, topology(admin)?);
    let token = admin.ring.as_ref().map(|ring| ring.token(key.as_bytes())).ok_or(AccessDenial::Argument)?;
    let owners = topology.owners(token);
    let owners = owners.into_iter().filter_map(|(_, _, id)| Some(describe(admin, id, topology.node(id)?)));
    done(api::Owners { key: key.to_owned(), token: token.0, owners: owners.collect() })
}

pub fn peers(admin: &Admin, _: &HttpRequest) -> Handled {
    done(figures_of_peers(&admin.sections()).into_values().collect::<Vec<_>>())
}

/// Returns what the node counts of each peer, in the order of their addresses.
pub(super) fn figures_of_peers(sections: &[render::Section]) -> BTreeMap<&str, Map<String, Value>> {
    let mut peers: BTreeMap<&str, Map<String, Value>> = BTreeMap::new();
    // Only the section `peers` says which nodes are members. That of the hints may name this node, too.
    let (members, others): (Vec<_>, Vec<_>) = sections.iter().partition(|section| section.name == "peers");
    for (section, entry) in
        members.into_iter().chain(others).flat_map(|section| section.entries.iter().map(move |entry| (section, entry)))
    {
        let label = |name: &str| entry.labels.iter().find(|(label, _)| *label == name).map(|(_, value)| value.as_str());
        let (Some(peer), None) = (label("peer"), label("reason")) else { continue };
        let fields = match (peers.entry(peer), label("peer_datacenter")) {
            (Entry::Occupied(fields), _) => fields.into_mut(),
            (Entry::Vacant(place), Some(datacenter)) if section.name == "peers" => {
                let texts =
                    [("peer", peer), ("datacenter", datacenter), ("rack", label("peer_rack").unwrap_or_default())];
                place.insert(texts.into_iter().map(|(name, value)| (name.to_owned(), value.into())).collect())
            }
            (Entry::Vacant(_), _) => continue,
        };
        let name =
            if section.name == "peers" { entry.name.to_owned() } else { format!("{}_{}", section.name, entry.name) };
        fields.insert(
            name,
            match &entry.value {
                render::StatValue::Counter(value)
                | render::StatValue::Gauge(value)
                | render::StatValue::Detail(value) => (*value).into(),
                render::StatValue::Text(text) => text.as_str().into(),
                // Without values there is no percentile.
                render::StatValue::Durations(recent, _) if recent.count == 0 => 0.into(),
                render::StatValue::Durations(recent, _) => recent.percentile(990).into(),
            },
        );
    }
    peers
}

pub fn command_peers(admin: &Admin, request: &HttpRequest) -> Handled {
    let verb: PeerVerb = required(request, "action")?.parse().map_err(|()| AccessDenial::Argument)?;
    let peers = match required(request, "peer")? {
        "all" => {
            admin.control.switches.command_peers(verb, None);
            admin.peer_registry.as_ref().map_or_default(|registry| registry.addresses())
        }
        name => find_peers(admin, name)?
            .into_iter()
            .inspect(|address| admin.control.switches.command_peers(verb, Some(address.clone())))
            .collect(),
    };
    done(json!({ "peers": peers }))
}

// Switches -------------------------------------------------------------------------------------------------------

pub fn state(admin: &Admin, _: &HttpRequest) -> Handled {
    done(json!({ "state": admin.control.node.state().name() }))
}

pub fn set_state(admin: &Admin, request: &HttpRequest) -> Handled {
    super::actions::set_state(admin, &required(request, "state")?.to_ascii_lowercase())?;
    state(admin, request)
}

pub fn consistency(admin: &Admin, _: &HttpRequest) -> Handled {
    let (read, write) = (admin.control.switches.read_consistency(), admin.control.switches.write_consistency());
    done(api::Consistency { read: read.name().to_owned(), write: write.name().to_owned() })
}

pub fn set_consistency(admin: &Admin, request: &HttpRequest) -> Handled {
    if request.parameters.is_empty() {
        return Err(AccessDenial::Argument);
    }
    let set = |name: &str, set: fn(&Switches, ConsistencyLevel)| {
        let level = request.parameter(name).map(|level| level.parse().map_err(|_| AccessDenial::Argument));
        level.transpose().map(|level| level.map(|level| set(&admin.control.switches, level)))
    };
    set("read", Switches::set_read_consistency)?;
    set("write", Switches::set_write_consistency)?;
    consistency(admin, request)
}

fn is_on(text: &str) -> bool {
    text.eq_ignore_ascii_case("on")
}

pub fn timeout_factor(admin: &Admin, _: &HttpRequest) -> Handled {
    done(json!({ "factor": admin.control.switches.timeout_factor() }))
}

pub fn set_timeout_factor(admin: &Admin, request: &HttpRequest) -> Handled {
    admin.control.switches.set_timeout_factor(number(required(request, "factor")?)?);
    timeout_factor(admin, request)
}

pub fn log_level(admin: &Admin, _: &HttpRequest) -> Handled {
    done(json!({ "level": admin.log.level() }))
}

pub fn set_log_level(admin: &Admin, request: &HttpRequest) -> Handled {
    admin.log.set_level(number(required(request, "level")?)?);
    log_level(admin, request)
}

pub fn kernel(admin: &Admin, _: &HttpRequest) -> Handled {
    let document = match &admin.kernel {
        Some(kernel) => kernel.describe(),
        None => "{\"mode\":\"off\",\"reason\":\"this node runs without the fast path\"}\n".to_owned(),
    };
    Ok(HttpReply::new(JSON, document))
}

pub fn set_kernel(admin: &Admin, request: &HttpRequest) -> Handled {
    let on = is_on(required(request, "mode")?);
    let switched = match &admin.kernel {
        None => Err("this node runs without the fast path".to_owned()),
        Some(kernel) => kernel.switch(on),
    };
    switched.map_err(AccessDenial::Impossible)?;
    kernel(admin, request)
}

fn shards_led(admin: &Admin) -> u64 {
    let mode = &admin.control.replication.mode;
    if mode.has_log() { mode.handover().shards_led as u64 } else { 0 }
}

pub fn leadership(admin: &Admin, _: &HttpRequest) -> Handled {
    let mode = if admin.control.switches.leads() { "on" } else { "off" };
    done(api::Leadership { mode: mode.to_owned(), shards_led: shards_led(admin) })
}

pub fn set_leadership(admin: Arc<Admin>, request: HttpRequest) -> Awaited {
    const PERIOD: std::time::Duration = std::time::Duration::from_millis(50);
    const LOOKS: usize = 80;
    Box::pin(async move {
        admin.control.switches.set_leads(is_on(required(&request, "mode")?));
        for _ in 0..LOOKS {
            if admin.control.switches.leads() || shards_led(&admin) == 0 {
                return leadership(&admin, &request);
            }
            tokio::time::sleep(PERIOD).await;
        }
        let why = "leadership is off, but this node still leads, because no other replica is ready, current and willing; \
                   see `dynomite admin status`";
        Err(AccessDenial::Impossible(why.to_owned()))
    })
}

pub fn reset_histograms(admin: &Admin, _: &HttpRequest) -> Handled {
    admin.registry.reset_histograms();
    done(json!({}))
}

// Membership -----------------------------------------------------------------------------------------------------

pub fn join(admin: &Admin, _: &HttpRequest) -> Handled {
    let job = members(admin)?.start().map_err(AccessDenial::Impossible)?;
    done(api::JobStarted { started: true, job })
}

pub fn hints(admin: &Admin, _: &HttpRequest) -> Handled {
    done(json!({ "replicas": admin.heal.as_ref().map_or_else(Vec::new, |heal| heal.hints()) }))
}

pub fn repair(admin: &Admin, request: &HttpRequest) -> Handled {
    let is_dry = request.parameter("mode").is_some_and(|mode| mode.eq_ignore_ascii_case("dry_run"));
    let from = request.parameter("from").map(RackName::parse);
    begin_repair(admin, "repair", ComparisonJob::All { is_dry, from })
}

pub fn rebuild(admin: &Admin, _: &HttpRequest) -> Handled {
    begin_repair(admin, "rebuild", ComparisonJob::Rebuild)
}

pub fn resolve(admin: &Admin, _: &HttpRequest) -> Handled {
    if !admin.heal.as_ref().map_or(Ok(false), |heal| heal.resolve()).map_err(AccessDenial::Impossible)? {
        let why = "this node waits for no decision, and reaches no replica that has diverged from it, so there is nothing to resolve; if \
                   `admin check` names such replicas during an upgrade, run `admin rebuild` at the side that must give way";
        return Err(AccessDenial::Impossible(why.to_owned()));
    }
    tracing::warn!("an operator has decided that this node's keys replace those of the other replicas");
    done(json!({ "resolved": true }))
}

pub fn merge_shards(admin: &Admin, _: &HttpRequest) -> Handled {
    done(api::ShardMerge { unmerged: admin.heal.as_ref().map_or(0, |heal| heal.merge_shards()) })
}

pub fn accept_loss(admin: &Admin, _: &HttpRequest) -> Handled {
    let has_log = admin.heal.as_ref().is_some_and(|heal| heal.accept_loss());
    if has_log {
        tracing::info!("an operator has accepted all losses of writes so far");
    }
    done(json!({ "accepted": has_log }))
}

fn progress(admin: &Admin) -> JobProgress {
    let total = |stat| admin.registry.total(stat);
    JobProgress { compared: total(Stat::keys_compared), differing: total(Stat::keys_differing) }
}

pub fn jobs(admin: &Admin, _: &HttpRequest) -> Handled {
    let now = (epoch_millis(), progress(admin));
    let show = |job: Job| {
        let (until, after) = job.after.map_or(now, |after| (job.ended_at, after));
        let compared = after.compared.saturating_sub(job.before.compared);
        let percent = match job.kind {
            JobKind::Compare => compared * 100 / job.keys.max(1),
            JobKind::Fill => admin.registry.total(Stat::fill_percent),
            JobKind::Cleanup => 0,
        };
        let percent = if job.phase == JobPhase::Done { 100 } else { job.percent.unwrap_or(percent).min(99) };
        let compares = job.kind == JobKind::Compare;
        api::Job {
            job: job.id,
            name: job.name.to_owned(),
            state: job.phase.name().to_owned(),
            percent,
            seconds: until.saturating_sub(job.began_at) / 1000,
            keys_compared: compares.then_some(compared),
            keys_differing: compares.then(|| after.differing.saturating_sub(job.before.differing)),
            reason: job.reason,
            ..api::Job::default()
        }
    };
    let mut jobs: Vec<api::Job> = admin.control.replication.jobs.all().into_iter().map(show).collect();
    if let Some(copy) = admin.progress() {
        copy.add_to(&mut jobs);
    }
    done(jobs)
}

pub fn cancel_job(admin: &Admin, request: &HttpRequest) -> Handled {
    let id = number(required(request, "job")?)?;
    if id == api::Job::AUTOMATIC {
        return Err(AccessDenial::Impossible(
            "job 0 cannot be cancelled, because the datastore needs its data".to_owned(),
        ));
    }
    admin.control.replication.jobs.cancel(id).map_err(AccessDenial::Impossible)?;
    done(json!({ "cancelled": id }))
}

fn begin_repair(admin: &Admin, name: &'static str, repair: ComparisonJob) -> Handled {
    let heal = admin.heal.as_ref().ok_or_else(|| AccessDenial::Impossible("this node has no cluster".to_owned()))?;
    let state = admin.control.node.state();
    let is_for_log = repair == ComparisonJob::Rebuild && admin.control.replication.mode.has_log();
    if !matches!(state, NodeState::Normal | NodeState::Resuming) && !is_for_log {
        return Err(AccessDenial::Impossible(format!("its state is {state}: it lacks keys that its replicas have")));
    }
    let job = admin
        .control
        .replication
        .jobs
        .begin(JobKind::Compare, name, epoch_millis(), progress(admin), || heal.repair(repair));
    done(api::JobStarted { started: true, job: job.map_err(AccessDenial::Impossible)? })
}
