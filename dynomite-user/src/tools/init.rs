//! `dynomite init`: writes a directory for each node. It never changes a configuration that it has written; members
//! learn of further nodes from their seed files.

mod plan;
mod tokens;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use dynomite_base::hex;
use dynomite_cluster::seeds::list;
use dynomite_tls::authority;

use self::plan::{EVICTION, FORMAT, Plan, PlannedNode, Workload};
use super::say;
use crate::admin::status;
use crate::daemon::{members, state_file};
use crate::{config, private_files};

#[derive(clap::Args, Clone, Debug, PartialEq, Eq)]
pub struct Args {
    /// The directory of the cluster's files; if it has a cluster already, the nodes are added to that
    #[arg(value_name = "DIRECTORY")]
    directory: PathBuf,
    /// The hosts of a rack, such as dc1/rack1=10.0.1.1,10.0.1.2
    #[arg(value_name = "DATACENTER/RACK=HOSTS")]
    racks: Vec<String>,
    /// Create a CA and certificates for the links between nodes
    #[arg(long)]
    tls: bool,
    /// Create a password for clients and datastores, and a token for operators
    #[arg(long)]
    password: bool,
    /// The use of the cluster [default: store]
    #[arg(long, value_enum)]
    workload: Option<Workload>,
    /// The cluster's name [default: that of the directory, with a random suffix]
    #[arg(long)]
    name: Option<String>,
    /// Give new nodes this option, and later ones if the cluster is new; {host} in the value stands for the node's host
    #[arg(long, value_name = "OPTION=VALUE")]
    set: Vec<String>,
    /// Take a node out of the seed files, after `admin leave` or `admin remove`
    #[arg(long, value_name = "HOST")]
    remove: Vec<String>,
    /// Take the members' tokens from the stats port of this running node, after `admin rebalance` or `move`
    #[arg(long, value_name = "HOST[:PORT]")]
    from: Option<String>,
}

const PLAN: &str = "cluster.json";
const SECRETS: [&str; 2] = ["password", "admin_token"];

/// The files to write, below the cluster's directory. All are prepared before the first one is written.
type Texts = Vec<(PathBuf, String)>;

pub fn run(args: &Args) -> anyhow::Result<()> {
    let root = std::path::absolute(&args.directory)?;
    ensure!(root.to_str().is_some_and(|path| !path.contains("${")), "a configuration cannot name {}", root.display());
    let before = read_plan(&root)?;
    let mut plan = match &before {
        Some(plan) => {
            let is_same = (!args.tls || plan.tls)
                && (!args.password || plan.password)
                && args.workload.is_none_or(|workload| workload == plan.workload);
            ensure!(
                is_same && args.name.as_ref().is_none_or(|name| *name == plan.name),
                "--tls, --password, --workload and --name cannot change the cluster in {}",
                root.display()
            );
            plan.clone()
        }
        None => new_plan(args, &root)?,
    };
    args.set.iter().try_for_each(|setting| plan.set(setting))?;
    args.from.iter().try_for_each(|node| take_tokens(&mut plan, node).with_context(|| format!("--from {node}")))?;
    for host in &args.remove {
        let at = plan.nodes.iter().position(|node| node.host.eq_ignore_ascii_case(host));
        plan.nodes.remove(at.with_context(|| format!("--remove {host}: the cluster has no such host"))?);
    }
    let known = plan.nodes.len();
    plan.add(&args.racks)?;
    if before.is_none() {
        plan.choose_defaults();
    }
    ensure!(!plan.nodes.is_empty(), "a cluster needs hosts, such as dc1/rack1=10.0.1.1,10.0.1.2");
    ensure!(plan.nodes.len() > known || args.set.is_empty(), "--set is for new nodes, and no host is new");
    if plan.nodes.len() == known && args.remove.is_empty() && args.from.is_none() {
        say!("The cluster has these nodes already; nothing was written.");
        return Ok(());
    }
    let mut texts = if before.is_none() { shared_secrets(&plan)? } else { Vec::new() };
    for turn in plan.turns(known) {
        // A node takes every seed for a member at its start, so it must not know those of later turns.
        let (seeds, after) = (Plan::seeds(&plan.nodes[..turn.end]), plan.nodes[known..turn.start].last());
        for node in &plan.nodes[turn] {
            let files = node_files(&plan, (node, after), &seeds, &root, &texts).with_context(|| node.host.clone())?;
            texts.extend(files);
        }
    }
    texts
        .extend(plan.nodes[..known].iter().map(|node| (Path::new(&node.host).join("seeds"), Plan::seeds(&plan.nodes))));
    let options = before.as_ref().unwrap_or(&plan).options.clone();
    texts.push((PLAN.into(), serde_json::to_string_pretty(&Plan { options, ..plan.clone() })? + "\n"));
    for (name, text) in &texts {
        let path = root.join(name);
        write(&path, text).with_context(|| format!("{} cannot be written", path.display()))?;
    }
    report(&plan, known, before.is_none(), &args.directory);
    Ok(())
}

/// Gives the planned nodes the tokens that they have in the running cluster.
fn take_tokens(plan: &mut Plan, node: &str) -> anyhow::Result<()> {
    let node = dynomite_base::address::advertised(node).ok().context("this is not HOST or HOST:PORT")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let survey = status::survey(&node.host, if node.port == 0 { plan::STATS_PORT } else { node.port }, false);
    for member in runtime.block_on(survey).map_err(anyhow::Error::msg)? {
        let is_it = |node: &&mut PlannedNode| node.host.eq_ignore_ascii_case(member.host.trim_matches(['[', ']']));
        let node = plan
            .nodes
            .iter_mut()
            .find(is_it)
            .with_context(|| format!("{PLAN} lacks the member {}", member.address()))?;
        node.tokens = member.tokens;
    }
    Ok(())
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
        let plan: Plan = serde_json::from_str(&text)?;
        ensure!(plan.format == FORMAT, "it has format {}, and this program knows format {FORMAT}", plan.format);
        Ok(plan)
    };
    read().map(Some).with_context(|| format!("{} cannot be used", path.display()))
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
    Ok(Plan { format: FORMAT, name, tls: args.tls, password: args.password, workload, ..Plan::default() })
}

fn random_hex<const BYTES: usize>() -> io::Result<String> {
    let mut bytes = [0; BYTES];
    io::Read::read_exact(&mut fs::File::open("/dev/urandom")?, &mut bytes)?;
    Ok(hex(&bytes))
}

fn shared_secrets(plan: &Plan) -> anyhow::Result<Texts> {
    let mut texts = Texts::new();
    for name in SECRETS.into_iter().filter(|_| plan.password) {
        texts.push((name.into(), random_hex::<16>()? + "\n"));
    }
    if plan.tls {
        let created = authority::create(&plan.name)?;
        texts.extend([("ca.crt".into(), created.certificate), ("ca.key".into(), created.key)]);
    }
    Ok(texts)
}

/// Returns the files of a new node, which joins after another one or at once. `pending` are files that are not written yet.
fn node_files(
    plan: &Plan,
    (node, after): (&PlannedNode, Option<&PlannedNode>),
    seeds: &str,
    root: &Path,
    pending: &Texts,
) -> anyhow::Result<Texts> {
    let shared = |name: &str| match pending.iter().find(|(path, _)| path == Path::new(name)) {
        Some((_, text)) => Ok(text.clone()),
        None => fs::read_to_string(root.join(name)).with_context(|| format!("{} is needed", root.join(name).display())),
    };
    let directory = root.join(&node.host);
    ensure!(!directory.exists(), "{} exists: move it away first", directory.display());
    let configuration = plan.configuration(node, after, &directory);
    let configuration = format!("{}{}\n{configuration}", config::INSTALLATION, random_hex::<8>()?);
    let joined = |problems: Vec<config::Problem>| {
        anyhow::Error::msg(problems.into_iter().map(|problem| problem.text).collect::<Vec<_>>().join("; "))
    };
    let mut config = config::check(&configuration).map_err(joined)?.config;
    config.seeds = list::parse(seeds.as_bytes()).map_err(anyhow::Error::msg)?.seeds;
    members::topology(&config).map_err(joined)?;

    let mut files = vec![("dynomite.yml", configuration), ("seeds", seeds.to_owned())];
    files.extend(plan.evicts().then(|| ("redis.conf", EVICTION.to_owned())));
    for name in SECRETS.into_iter().filter(|_| plan.password) {
        files.push((name, shared(name)?));
    }
    if plan.tls {
        let issued = authority::issue(&plan.name, &shared("ca.key")?, &node.host)?;
        ensure!(
            authority::has_issuer(&shared("ca.crt")?, &issued.certificate),
            "the subject of ca.crt must be 'CN={}'",
            authority::subject(&plan.name)
        );
        files.extend([("ca.crt", shared("ca.crt")?), ("node.crt", issued.certificate), ("node.key", issued.key)]);
    }
    Ok(files.into_iter().map(|(name, text)| (Path::new(&node.host).join(name), text)).collect())
}

/// Replaces a file at once, because a running node may read it. Only its owner may read a new file.
fn write(path: &Path, text: &str) -> io::Result<()> {
    private_files::create_directory(path.parent().unwrap_or(path))?;
    state_file::replace(path, ".new", text.as_bytes()).map(drop)
}

/// Says what was written, and what the operator does next. The nodes from `known` on are new.
fn report(plan: &Plan, known: usize, is_new: bool, directory: &Path) {
    let new = &plan.nodes[known..];
    for node in new {
        say!("{}/{}  {}", node.datacenter, node.rack, directory.join(&node.host).join("dynomite.yml").display());
    }
    if is_new && !plan.options.contains_key("read_consistency") {
        say!("{}", plan.workload.cost());
    }
    if plan.evicts() && !new.is_empty() {
        say!("Set maxmemory in each new node's redis.conf, and add its lines to the configuration of its datastore.");
    }
    if !plan.nodes.iter().all(PlannedNode::is_local) {
        let others = if is_new { "" } else { ", and each other node's file `seeds` likewise" };
        say!("Copy each new node's files to /etc/dynomite of its host, readable by the user dynomite{others}.");
    }
    let password = match plan.password {
        true => format!(" with the password in {}", directory.join("password").display()),
        false => String::new(),
    };
    let Some(last) = new.last() else { return say!("The seed files are rewritten.") };
    if plan.has_memcached() && !is_new {
        return say!("On one new host at a time, start memcached and the node, and finish `dynomite admin join`.");
    }
    say!("Start an empty datastore{password} and the node on each new host.");
    match new.iter().any(|node| plan.nodes[..known].iter().any(|old| old.shares_rack(node))) {
        true => say!("Then run `dynomite admin rebalance --apply` on {}.", plan.nodes[0].host),
        false => say!("Then wait for `dynomite admin check --wait` on {}.", last.host),
    }
}
