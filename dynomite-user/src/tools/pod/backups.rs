//! `backup` and `restore` in a pod that has no node, on a volume with a directory for each backup.

use std::fs;
use std::num::NonZeroUsize;
use std::path::Path;

use anyhow::Context as _;
use dynomite_base::ConfiguredAddress;
use tokio::runtime::Runtime;

use super::release::Release;
use crate::admin::status::MemberRow;
use crate::config::Config;
use crate::tools::{backup, restore, say};

/// A backup gets its name, the time in UTC, when it is complete.
const NAME_FORMAT: &str = "%Y%m%d-%H%M%S";
const INCOMPLETE: &str = "incomplete";

pub fn save(runtime: &Runtime, release: &Release, directory: &Path, keep: NonZeroUsize) -> anyhow::Result<()> {
    let members = members(runtime, release)?;
    let mut racks = members.chunk_by(MemberRow::shares_rack);
    // With one node in each rack, the first rack has the leader.
    let rack = racks.rfind(|rack| rack.iter().all(is_current)).context("no rack is complete and current")?;
    // `backup` reaches the datastore of the node that it asks directly, and all others through their nodes.
    let config = config_for(release, members.iter().filter(|member| !member.shares_rack(&rack[0])))?;
    let (name, place) = (jiff::Timestamp::now().strftime(NAME_FORMAT).to_string(), directory.join(INCOMPLETE));
    if place.exists() {
        fs::remove_dir_all(&place)?;
    }
    backup::run(&backup::Args { directory: place.clone(), rack: Some(rack[0].rack.clone()), force: false }, &config)?;
    fs::rename(place, directory.join(&name))?;
    fs::File::open(directory)?.sync_all()?;
    for old in names(directory)?.iter().rev().filter(|other| **other != name).skip(keep.get() - 1) {
        fs::remove_dir_all(directory.join(old))?;
    }
    say!("Its name is {name}. The volume has these backups: {}", names(directory)?.join(", "));
    Ok(())
}

pub fn restore(
    runtime: &Runtime,
    release: &Release,
    directory: &Path,
    wanted: Option<&str>,
    missing: bool,
) -> anyhow::Result<()> {
    let names = names(directory)?;
    let name = names.iter().rfind(|name| wanted.is_none_or(|wanted| wanted == *name));
    let name = name.with_context(|| format!("the backup does not exist; the volume has [{}]", names.join(", ")))?;
    let config = config_for(release, members(runtime, release)?.iter())?;
    restore::run(
        &restore::Args {
            directory: directory.join(name),
            yes: true,
            dry_run: false,
            missing,
            server: None,
            module: Vec::new(),
        },
        &config,
    )
}

/// Returns the names of the complete backups, the oldest one first. Other files on the volume are not among them.
fn names(directory: &Path) -> anyhow::Result<Vec<String>> {
    let entries = fs::read_dir(directory).with_context(|| directory.display().to_string())?;
    let mut names: Vec<String> = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.retain(|name| jiff::civil::DateTime::strptime(NAME_FORMAT, name).is_ok());
    names.sort();
    Ok(names)
}

fn members(runtime: &Runtime, release: &Release) -> anyhow::Result<Vec<MemberRow>> {
    let (_, mut members) = runtime.block_on(release.layout.survey()).context("no node answers")?;
    members.retain(|member| member.datacenter == release.layout.datacenter);
    Ok(members)
}

fn is_current(member: &MemberRow) -> bool {
    member.why_not_current().is_none()
}

/// Returns a configuration with the client port and the stats port of one of these members.
fn config_for<'a>(release: &Release, mut members: impl Iterator<Item = &'a MemberRow>) -> anyhow::Result<Config> {
    let host = &members.find(|member| is_current(member)).context("too few nodes are ready")?.host;
    let mut config = release.load_with_secrets(&release.any_node()?)?;
    config.stats_listen.host.clone_from(host);
    if let ConfiguredAddress::Tcp(listen) = &mut config.listen {
        listen.host.clone_from(host);
    }
    Ok(config)
}
