//! `dynomite backup`: saves the datastores of one rack, all at the same time.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, bail, ensure};

use super::manifest::{FORMAT, Manifest, Range};
use super::{copy, modules, say, snapshot};
use crate::admin::decommission::{self, Leavers};
use crate::admin::rolling;
use crate::admin::status::{self, MemberRow};
use crate::config::Config;
use crate::private_files;

#[derive(clap::Args, Clone, Debug, PartialEq, Eq)]
pub struct Args {
    /// A new or empty directory
    #[arg(value_name = "DIRECTORY")]
    pub(super) directory: PathBuf,
    /// The rack of this datacenter that is saved [default: that of the node of -c]
    #[arg(long)]
    pub(super) rack: Option<String>,
    /// Save the rack although most replicas of a datacenter are out of reach, so that it may lack their writes
    #[arg(long)]
    pub(super) force: bool,
}

pub fn run(args: &Args, config: &Config) -> anyhow::Result<()> {
    let (directory, rack) = (&args.directory, args.rack.as_ref().unwrap_or(&config.rack));
    let is_used = fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some());
    ensure!(!is_used, "{} is not empty", directory.display());
    let members = complete_rack(config, rack, args.force)?;
    private_files::create_directory(directory).with_context(|| directory.display().to_string())?;
    save(args, config, rack, &members).with_context(|| format!("the backup in {} is incomplete", directory.display()))
}

fn save(args: &Args, config: &Config, rack: &str, members: &[MemberRow]) -> anyhow::Result<()> {
    let (directory, created) = (&args.directory, format!("{:.0}", jiff::Timestamp::now()));
    let mut libraries = Vec::new();
    let mut cluster = copy::Source::new(copy::with_cluster(config)?, None);
    for (number, code) in copy::libraries(&mut cluster)?.into_iter().enumerate() {
        let name = format!("library-{number}.lua");
        fs::write(directory.join(&name), code)?;
        libraries.push(name);
    }
    let save_range = |member: &MemberRow| {
        let (file, node) = (format!("{}.rdb", member.tokens.iter().min().unwrap_or(&0)), member.address());
        let datastore = snapshot::save(config, member, &directory.join(&file))
            .map_err(snapshot::explain)
            .with_context(|| node.clone())?;
        say!("{file}  {} bytes from {node}", fs::metadata(directory.join(&file))?.len());
        Ok(Range { file, node, tokens: member.tokens.clone(), datastore })
    };
    let ranges = std::thread::scope(|scope| {
        let threads: Vec<_> = members.iter().map(|member| scope.spawn(|| save_range(member))).collect();
        let results = threads.into_iter().map(|thread| thread.join().unwrap_or_else(|_| bail!("a thread has failed")));
        results.collect::<anyhow::Result<Vec<Range>>>()
    })?;
    let place = |member: &MemberRow| (member.address(), member.tokens.clone());
    ensure!(
        complete_rack(config, rack, args.force)?.iter().map(place).eq(members.iter().map(place)),
        "the ring has changed"
    );
    let manifest = Manifest {
        format: FORMAT,
        created,
        cluster_name: config.cluster_name.clone(),
        datacenter: config.datacenter.clone(),
        rack: rack.to_owned(),
        database: config.database,
        databases: config.served_databases().count,
        hash: config.partitioner.hash.name().to_owned(),
        hash_tag: config.partitioner.tag.map(|tag| [tag.open, tag.close]),
        hash_prefixes: config.partitioner.prefixes.clone(),
        ranges,
        libraries,
    };
    manifest.save(directory)?;
    for module in modules::of_datastore(config).unwrap_or_default() {
        let name = module.name.escape_debug();
        say!(
            "The datastores have the module {name}. `restore` needs its file on its host, or the option --module FILE."
        );
    }
    let state = if args.force { "is saved, and may lack the writes of members that are down" } else { "is complete" };
    say!("The backup of {}/{rack} in {} {state}.", config.datacenter, directory.display());
    Ok(())
}

/// Returns the members of a rack if all of them have current data.
fn complete_rack(config: &Config, rack: &str, is_forced: bool) -> anyhow::Result<Vec<MemberRow>> {
    let listen = &config.stats_listen;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut members =
        runtime.block_on(status::survey(listen.local_host(), listen.port, false)).map_err(anyhow::Error::msg)?;
    let is_saved = |member: &MemberRow| member.datacenter == config.datacenter && member.rack == rack;
    // A lag passes by itself. After any other fault, a file that was saved meanwhile may be incomplete.
    let lag = |members: &[MemberRow]| {
        let mut saved = members.iter().filter(|member| is_saved(member));
        if saved.clone().any(|member| MemberRow { lag: None, ..member.clone() }.why_not_current().is_some()) {
            return None;
        }
        saved.find_map(MemberRow::why_not_current)
    };
    if lag(&members).is_some() {
        let caught_up = rolling::until(lag, (listen.local_host(), listen.port), rolling::SETTLE_TIMEOUT);
        members = runtime.block_on(caught_up).unwrap_or(members);
    }
    // A member's lag is known only to the replicas that have the missing writes.
    let down = members.iter().filter(|member| member.seen.as_deref() == Some("DOWN"));
    let down: Leavers = down.map(MemberRow::address).collect();
    let may_lack_writes = decommission::risk_of_removal(&members, &down).is_some();
    members.retain(is_saved);
    ensure!(!members.is_empty(), "datacenter {} has no rack {rack}", config.datacenter);
    let reasons =
        members.iter().filter_map(|member| Some(format!("{} {}", member.address(), member.why_not_current()?)));
    let reasons = reasons.collect::<Vec<_>>().join("; ");
    ensure!(reasons.is_empty(), "{reasons}: wait, or choose another rack with --rack");
    ensure!(
        is_forced || !may_lack_writes,
        "this node does not reach {}, so the rack may lack acknowledged writes: wait, or save it as it is with --force",
        Vec::from_iter(down).join(", ")
    );
    Ok(members)
}
