//! `dynomite detach`: deletes the log's files and its own keys in a datastore, and takes the recorder out of the function libraries.
//!
//! A node does not do that when it leaves, because it needs its position if it is started again.

use std::io::ErrorKind;

use anyhow::{Context as _, bail};
use dynomite_base::HostPort;
use dynomite_log::{Settings, bare_libraries};
use dynomite_protocol::Protocol;

use super::copy::{self, Source, TIMEOUT};
use super::say;
use crate::config::Config;
use crate::daemon::conversation::with_server;
use crate::daemon::peer_call::connect;
use crate::daemon::{delete_log_state, state_directory};

pub fn run(config: &Config) -> anyhow::Result<()> {
    // A node closes its stats port last.
    let stats = HostPort { host: config.stats_listen.local_host().to_owned(), port: config.stats_listen.port };
    match connect(&stats.resolve()?, TIMEOUT) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => {}
        Err(error) => bail!("the node at {stats} may still run: {error}"),
        Ok(_) => bail!(
            "the node at {stats} still runs: stop it first, with `dynomite admin decommission` if its cluster goes on"
        ),
    }
    let address = &config.datastore.address;
    remove_traces(config).with_context(|| format!("the datastore at {address}"))?;
    match delete_log_state(config.clone()).context("state_directory")? {
        Some(directory) => say!("The log in {} is deleted.", directory.display()),
        None => say!("No log is in {}.", state_directory::of(config).display()),
    }
    say!("The datastore at {address} is a standalone server now.");
    Ok(())
}

fn remove_traces(config: &Config) -> anyhow::Result<()> {
    let mut conversation = with_server(config, &config.datastore.address, TIMEOUT)?;
    if config.protocol == Protocol::Memcache {
        return Ok(dynomite_mode::delete_own_items(&mut conversation)?);
    }
    let mut datastore = Source::new(conversation, None);
    for library in bare_libraries(&datastore.read(&[b"FUNCTION", b"LIST", b"WITHCODE"])?) {
        datastore.conversation.ask(&[&b"FUNCTION"[..], b"LOAD", b"REPLACE", &library])?;
    }
    let settings = Settings { databases: config.served_databases(), ..Settings::default() };
    datastore.conversation.ask(&["SELECT", &settings.own_database().to_string()])?;
    copy::scan(&mut datastore, &[b"MATCH", settings.own_key("*").as_bytes()], |datastore, keys| {
        for key in keys {
            datastore.conversation.ask(&[&b"UNLINK"[..], &key])?;
        }
        Ok(())
    })
}
