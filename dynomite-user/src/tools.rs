//! The commands that work on a whole cluster: `init`, `backup`, `restore`, `import`, `detach` and `pod`. They are clients of
//! the ports that nodes have anyway.

mod backup;
mod copy;
mod detach;
mod import;
mod init;
mod loader;
mod manifest;
mod modules;
mod pod;
mod restore;
mod snapshot;

use std::path::Path;

use anyhow::{Context as _, bail};
use dynomite_protocol::Protocol;

use crate::config::{self, Config};

#[derive(clap::Subcommand, Clone, Debug, PartialEq, Eq)]
pub enum Tool {
    /// Write the files of a new cluster, add or replace hosts, or change options, certificates and the password
    #[command(disable_help_flag = true)]
    Init(Box<init::Args>),
    /// Save the data of the cluster of -c: one RDB file for each node of a rack
    #[command(disable_help_flag = true)]
    Backup(backup::Args),
    /// Write the keys and functions of a backup into the cluster of -c
    #[command(disable_help_flag = true)]
    Restore(restore::Args),
    /// Copy a Redis or a Redis Cluster into the cluster of -c, and follow its writes until Ctrl-C
    #[command(disable_help_flag = true)]
    Import(import::Args),
    /// Turn the datastore of the stopped node of -c into a standalone server with the same keys, and delete the node's log
    #[command(disable_help_flag = true)]
    Detach,
    /// Run a step of the Helm chart in a pod
    #[command(disable_help_flag = true, disable_help_subcommand = true)]
    Pod(pod::Args),
}

impl Tool {
    /// `file`: the configuration of a running node on this host.
    pub fn run(&self, file: &Path) -> anyhow::Result<()> {
        match self {
            Tool::Init(args) => init::run(args),
            Tool::Backup(args) => backup::run(args, &node_config(file)?),
            Tool::Restore(args) => restore::run(args, &node_config(file)?),
            Tool::Detach => detach::run(&any_node_config(file)?),
            Tool::Pod(args) => pod::run(args),
            Tool::Import(args) => import::run(args, &node_config(file)?),
        }
    }
}

fn any_node_config(file: &Path) -> anyhow::Result<Config> {
    let mut config = config::load(file).context("-c must name the file of a running node")?.config;
    if let Some((key, why)) = config.read_secrets().iter().find(|(key, _)| key.starts_with("requirepass")) {
        bail!("{}: {key} {why}", file.display());
    }
    Ok(config)
}

fn node_config(file: &Path) -> anyhow::Result<Config> {
    let config = any_node_config(file)?;
    if config.protocol != Protocol::Resp {
        bail!("this command needs Redis or Valkey, and this cluster has memcached");
    }
    Ok(config)
}

/// Prints a line to standard output. The command goes on if nobody reads it.
macro_rules! say {
    ($($part:tt)*) => {{
        use std::io::Write as _;
        let _ = writeln!(std::io::stdout(), $($part)*);
    }};
}
use say;
