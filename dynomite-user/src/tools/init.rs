//! `dynomite init`: writes a directory for each node. In an existing cluster it changes only what it is asked to, so an operator's
//! edits stay. `plan` has the nodes, `secrets` the password and the certificates, `edit` changes options, and
//! `running` asks the cluster.

mod edit;
pub(super) mod plan;
mod report;
mod running;
mod secrets;
mod tokens;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use dynomite_cluster::seeds::list;

use self::plan::{Bind, Datastore, FORMAT, Plan, PlannedNode, Start, Workload};
use self::secrets::{Rotation, RotationStep, Secrets};
use super::say;
use crate::admin::status;
use crate::daemon::{members, state_file};
use crate::random_text::random_hex;
use crate::{config, private_files};

#[derive(clap::Args, Clone, Debug, PartialEq, Eq)]
pub struct Args {
    /// The directory of the cluster's files; if it has a cluster already, the nodes are added to that
    #[arg(value_name = "DIRECTORY")]
    directory: PathBuf,
    /// The hosts of a rack, such as dc1/rack1=10.0.1.1,10.0.1.2
    #[arg(value_name = "DATACENTER/RACK=HOSTS")]
    racks: Vec<String>,
    /// Create a CA and certificates for the links between nodes; this is the default
    #[arg(long)]
    tls: bool,
    /// Link the nodes in plaintext; any host that reaches dyn_listen can then read and write all keys
    #[arg(long, conflicts_with = "tls")]
    no_tls: bool,
    /// Create a password for clients and datastores; this is the default, but memcached has none
    #[arg(long)]
    password: bool,
    /// Take the password from the only line of this file
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Serve every host that reaches a node, without a password
    #[arg(long, conflicts_with_all = ["password", "password_file"])]
    no_password: bool,
    /// The kind of the datastores [default: redis]
    #[arg(long, value_enum)]
    datastore: Option<Datastore>,
    /// The use of the cluster [default: store]
    #[arg(long, value_enum)]
    workload: Option<Workload>,
    /// Where new hosts listen that are given by their names [default: ipv4, or the cluster's last choice]
    #[arg(long, value_enum)]
    bind: Option<Bind>,
    /// The cluster's name [default: that of the directory, with a random suffix]
    #[arg(long)]
    name: Option<String>,
    /// Give an option to the new hosts, or without new hosts to all; {host} in the value stands for the node's host
    #[arg(long, value_name = "OPTION=VALUE")]
    set: Vec<String>,
    /// Take an option that --set has given out of all nodes' files
    #[arg(long, value_name = "OPTION")]
    unset: Vec<String>,
    /// Write the files of a new host that takes the rack and the range of a lost one
    #[arg(long, value_name = "OLD=NEW")]
    replace: Vec<String>,
    /// Forget hosts, a DATACENTER/RACK or a datacenter that the cluster neither has nor has removed
    #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
    remove: Vec<String>,
    /// Renew the nodes' certificates, or take a step towards a new password or CA
    #[arg(long, value_enum)]
    rotate: Option<Rotation>,
    /// The step of --rotate password or ca; nothing is written unless it is possible now
    #[arg(long, value_enum, requires = "rotate")]
    step: Option<RotationStep>,
    /// Do not ask the running nodes for their ring, or whether --remove, --rotate or --replace is the right step
    #[arg(long)]
    force: bool,
    /// Ask this stats port for the ring, instead of those of all hosts
    #[arg(long, value_name = "HOST[:PORT]")]
    from: Option<String>,
}

const PLAN: &str = "cluster.json";
/// A host that is lost may not even refuse a connection.
const SURVEY_TIME: Duration = Duration::from_secs(10);

/// The files to write, below the cluster's directory. All are prepared before the first one is written.
type Texts = Vec<(PathBuf, String)>;

pub fn run(args: &Args) -> anyhow::Result<()> {
    let first = args.directory.to_string_lossy();
    let is_place =
        |place: &str| place.split('/').count() == 2 && place.split('/').all(|name| name != "." && plan::is_name(name));
    ensure!(
        !first.split_once('=').is_some_and(|(place, _)| is_place(place)),
        "the first argument is the directory for the cluster's files, but {first} is a rack: try `dynomite init cluster {first} …`"
    );
    let root = std::path::absolute(&args.directory)?;
    ensure!(root.to_str().is_some_and(|path| !path.contains("${")), "a configuration cannot name {}", root.display());
    let mut before = read_plan(&root)?;
    let mut plan = match &before {
        Some(plan) => {
            let is_same = !(if plan.tls { args.no_tls } else { args.tls })
                && !(if plan.password { args.no_password } else { args.password })
                && args.password_file.is_none()
                && args.datastore.is_none_or(|kind| (kind == Datastore::Memcached) == plan.has_memcached())
                && args.workload.is_none_or(|workload| workload == plan.workload);
            ensure!(
                is_same && args.name.as_ref().is_none_or(|name| *name == plan.name),
                "the options for TLS and the password, --datastore, --workload and --name cannot change the cluster in {}",
                root.display()
            );
            plan.clone()
        }
        None => new_plan(args, &root)?,
    };
    let is_change = before.is_some() && args.racks.is_empty() && args.replace.is_empty();
    ensure!(
        is_change || args.unset.is_empty() && args.rotate.is_none(),
        "--unset and --rotate are for an existing cluster, without new hosts"
    );
    ensure!(!is_change || args.bind.is_none(), "--bind is for new hosts");
    plan.bind = args.bind.unwrap_or(plan.bind);
    let mut options = args.set.iter().map(|setting| plan.set(setting)).collect::<anyhow::Result<Vec<_>>>()?;
    options.extend(args.unset.iter().map(|name| plan.unset(name)).collect::<anyhow::Result<Vec<_>>>()?);
    if let Some((_, name)) = options.iter().enumerate().find(|(at, name)| options[..*at].contains(name)) {
        bail!("--set and --unset name {name} twice: give it once, and a list as --set {name}=A,B");
    }
    if options.iter().any(|option| option == "admin_token") {
        // The two exclude each other.
        options.push("admin_token_file".to_owned());
    }
    if let Some(before) = &mut before {
        if let Some(prefix) = literal_prefix(before, &root) {
            before.quote_prefix(&prefix);
            plan.quote_prefix(&prefix);
        }
        before.allow_options_of(&plan)?;
    }
    update_hosts(&mut plan, args, &root)?;
    let replaced = args.replace.iter().map(|hosts| plan.replace(hosts).with_context(|| format!("--replace {hosts}")));
    let replaced: Vec<(String, PlannedNode)> = replaced.collect::<anyhow::Result<_>>()?;
    let is_replaced = |host: &str| replaced.iter().any(|(old, _)| old == host);
    replaced.iter().filter(|_| !args.force).try_for_each(|(old, _)| check_replacement(old, &root, is_replaced))?;
    let known = plan.nodes.len();
    plan.add(&args.racks)?;
    if before.is_none() {
        plan.choose_defaults(args.datastore);
        let has_own = ["requirepass", "requirepass_file"].iter().any(|option| plan.options.contains_key(*option));
        plan.password |= !args.no_password && !has_own && !plan.has_memcached();
    }
    ensure!(!plan.nodes.is_empty(), "a cluster needs hosts, such as dc1/rack1=10.0.1.1,10.0.1.2");
    let has_new_hosts = plan.nodes.len() > known || !replaced.is_empty();
    ensure!(
        has_new_hosts || is_change || args.set.is_empty(),
        "no host is new; without hosts, --set changes all nodes"
    );
    if !has_new_hosts && args.remove.is_empty() && args.from.is_none() && options.is_empty() && args.rotate.is_none() {
        say!("The cluster has these nodes already; nothing was written.");
        return Ok(());
    }

    let (mut secrets, mut texts) = (
        if before.is_none() {
            Secrets::create(&plan, args.password_file.as_deref())?
        } else {
            Secrets::read(&plan, &root)
        },
        Texts::new(),
    );
    let rotate = |what| secrets.rotate((what, args.step), &mut plan, (&root, args.force), &mut texts);
    let next_steps = args.rotate.map(rotate).transpose()?;
    for node in plan.nodes.iter().filter(|_| is_change && !options.is_empty()) {
        texts.push(edit::configuration(&plan, node, &options, &root)?);
    }
    let mut add = |node: &PlannedNode, start: Start<'_>, seeds: &[PlannedNode]| {
        let files = node_files(&plan, (node, start), &Plan::seeds(seeds), &root, &secrets);
        files.map(|files| texts.extend(files)).with_context(|| node.host.clone())
    };
    replaced.iter().try_for_each(|(old, node)| add(node, Start::Replacing(old), &plan.nodes[..known]))?;
    for turn in plan.turns(known) {
        // A node takes every seed for a member at its start, so it must not know those of later turns.
        let start = plan.nodes[known..turn.start].last().map_or(Start::AtOnce, Start::After);
        plan.nodes[turn.clone()].iter().try_for_each(|node| add(node, start, &plan.nodes[..turn.end]))?;
    }
    if args.from.is_some() || before.as_ref().is_some_and(|before| before.nodes != plan.nodes) {
        let others = plan.nodes[..known].iter().filter(|node| replaced.iter().all(|(_, new)| new != *node));
        texts.extend(others.map(|node| (Path::new(&node.host).join("seeds"), Plan::seeds(&plan.nodes))));
    }
    texts.extend(secrets.into_changed());
    let kept = before.as_ref().filter(|_| !is_change).unwrap_or(&plan).options.clone();
    texts.push((PLAN.into(), serde_json::to_string_pretty(&Plan { options: kept, ..plan.clone() })? + "\n"));
    for (name, text) in &texts {
        let path = root.join(name);
        write(&path, text).with_context(|| format!("{} cannot be written", path.display()))?;
    }
    let new: Vec<&PlannedNode> = replaced.iter().map(|(_, node)| node).chain(&plan.nodes[known..]).collect();
    match next_steps {
        _ if has_new_hosts => report::new_hosts(&plan, &new, before.as_ref(), &args.directory),
        Some(text) => say!("{text}"),
        None if options.is_empty() => report::layout(&plan, &[], None),
        None => {}
    }
    if is_change && !options.is_empty() {
        let needs_restart =
            config::options::rows().any(|row| row.live.is_none() && options.iter().any(|name| name == row.name));
        let command = if needs_restart { "rolling-restart" } else { "reload --all" };
        say!("Copy each node's dynomite.yml to its host, and run `dynomite admin {command}`.");
    }
    Ok(())
}

/// Takes the tokens and the removals of the running cluster, and the hosts of `--remove`.
fn update_hosts(plan: &mut Plan, args: &Args, root: &Path) -> anyhow::Result<()> {
    // The cluster may have removed those hosts, too.
    let mut remaining = plan.clone();
    for name in &args.remove {
        remaining.remove(name).with_context(|| format!("--remove {name}"))?;
    }
    // A host of `--replace` takes its place from the ring when it starts.
    let needs_ring = !args.racks.is_empty() || args.rotate.is_some() || !args.remove.is_empty();
    let members = match &args.from {
        Some(node) => running::follow_node(plan, node).with_context(|| format!("--from {node}"))?,
        None if needs_ring && !args.force && !plan.nodes.is_empty() => running::follow_any(plan, root)?,
        None => Vec::new(),
    };
    let stays = |host: &str| remaining.nodes.iter().any(|node| node.host == host);
    // A member that the plan lacks would keep its old password and certificates in a rotation.
    if let Some(member) = members.iter().find(|host| !stays(host) && !args.force) {
        bail!("nothing was written, because {member} is still a member: run `dynomite admin decommission` first");
    }
    plan.nodes.retain(|node| stays(&node.host));
    Ok(())
}

fn node_config(host: &str, root: &Path) -> Option<config::Config> {
    Some(config::load_for_operator(&root.join(host).join("dynomite.yml")).ok()?.config)
}

fn stats_port(host: &str, root: &Path) -> u16 {
    node_config(host, root).map_or(plan::STATS_PORT, |config| config.stats_listen.port)
}

/// Refuses to replace a host that runs while another one is down. That is usually a typo, and its stop could end a quorum.
fn check_replacement(old: &str, root: &Path, is_replaced: impl Fn(&str) -> bool) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let members = runtime
        .block_on(async { tokio::time::timeout(SURVEY_TIME, status::survey(old, stats_port(old, root), false)).await });
    runtime.shutdown_background();
    let members = members.ok().and_then(Result::ok).unwrap_or_default();
    let is_up = members.iter().any(|member| member.is_asked && member.report.is_some());
    let down = members.iter().find(|member| is_up && !member.answers_anybody(&members) && !is_replaced(&member.host));
    down.map_or(Ok(()), |down| {
        bail!(
            "nothing was written, because {old} is up and {} is down: replace that one first, or add --force",
            down.host
        )
    })
}

/// `None`: the directory is missing or empty.
fn read_plan(root: &Path) -> anyhow::Result<Option<Plan>> {
    let path = root.join(PLAN);
    if !path.exists() {
        let is_used = fs::read_dir(root).is_ok_and(|mut entries| entries.next().is_some());
        ensure!(!is_used, "{} is not empty, and has no {PLAN}", root.display());
        return Ok(None);
    }
    let read = || -> anyhow::Result<Plan> {
        let text = dynomite_base::text_file::read(&path, 16 << 20).map_err(anyhow::Error::msg)?;
        let mut document = serde_json::from_str(&text)?;
        dynomite_stored::plan::migrate(&mut document);
        let mut plan: Plan = serde_json::from_value(document)?;
        ensure!(plan.format == FORMAT, "it has format {}, and this program knows format {FORMAT}", plan.format);
        dynomite_stored::options::migrate(&mut plan.options).map_err(anyhow::Error::msg)?;
        Ok(plan)
    };
    read().map(Some).with_context(|| format!("{} cannot be used", path.display()))
}

/// Returns the cluster's hash prefix if that looks like a list.
fn literal_prefix(plan: &Plan, root: &Path) -> Option<String> {
    let of_nodes = || Some(plan.nodes.iter().find_map(|node| node_config(&node.host, root))?.partitioner.prefixes);
    dynomite_stored::plan::literal_prefix(&plan.options, plan.has_memcached(), of_nodes)
}

fn new_plan(args: &Args, root: &Path) -> anyhow::Result<Plan> {
    let name = match &args.name {
        Some(name) if plan::is_name(name) => name.clone(),
        Some(name) => bail!("--name {name:?} may have only letters, digits, '-', '_' and '.'"),
        None => {
            let directory = root.file_name().and_then(|name| name.to_str()).filter(|name| plan::is_name(name));
            format!("{}-{}", directory.unwrap_or("cluster"), random_hex::<4>()?)
        }
    };
    let workload = args.workload.unwrap_or_default();
    let memcached = (args.datastore == Some(Datastore::Memcached)).then(|| ("data_store".to_owned(), "1".to_owned()));
    Ok(Plan {
        format: FORMAT,
        name,
        tls: !args.no_tls,
        password: args.password || args.password_file.is_some(),
        admin_token: true,
        bind: Bind::Ipv4,
        workload,
        options: memcached.into_iter().collect(),
        ..Plan::default()
    })
}

pub(super) fn joined(problems: Vec<config::Problem>) -> anyhow::Error {
    anyhow::Error::msg(problems.into_iter().map(|problem| problem.text).collect::<Vec<_>>().join("; "))
}

/// Returns the files of a new node.
fn node_files(
    plan: &Plan,
    (node, start): (&PlannedNode, Start<'_>),
    seeds: &str,
    root: &Path,
    secrets: &Secrets,
) -> anyhow::Result<Texts> {
    let directory = root.join(&node.host);
    ensure!(!directory.exists(), "{} exists: move it away first", directory.display());
    let configuration = plan.configuration(node, start, &directory);
    let configuration = format!("{}{}\n{configuration}", config::INSTALLATION, random_hex::<8>()?);
    let mut config = config::check(&configuration).map_err(joined)?.config;
    config.seeds = list::parse(seeds.as_bytes()).map_err(anyhow::Error::msg)?.seeds;
    members::topology(&config).map_err(joined)?;

    let mut files = vec![("dynomite.yml", configuration), ("seeds", seeds.to_owned())];
    files.extend(plan.datastore_settings().map(|settings| ("redis.conf", settings.to_owned())));
    files.extend(secrets.files_of(node)?);
    Ok(files.into_iter().map(|(name, text)| (Path::new(&node.host).join(name), text)).collect())
}

/// Replaces a file at once, because a running node may read it. Only its owner may read a new file. An empty text deletes the file.
pub(super) fn write(path: &Path, text: &str) -> io::Result<()> {
    if text.is_empty() {
        return fs::remove_file(path);
    }
    private_files::create_directory(path.parent().unwrap_or(path))?;
    state_file::replace(path, ".new", text.as_bytes()).map(drop)
}
