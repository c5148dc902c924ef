//! A temporary datastore that reads one RDB file, and that only this process can reach.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail};
use dynomite_base::ConfiguredAddress;
use dynomite_replication::Conversation;
use tempfile::TempDir;

use super::copy::TIMEOUT;
use crate::config::Config;
use crate::daemon::conversation::with_server;

/// Runs its arguments, and ends that process when its own input ends. So the datastore never outlives this process.
const WATCH: &str = r#"exec 3<&0; (read -r _ <&3; kill -9 $$) & exec "$@""#;
/// Words of the lines in which a datastore or the shell says why it has ended.
const CAUSES: [&str; 7] = ["module", "error", "can't handle", "wrong", "short read", "not found", "denied"];
const POLL_PERIOD: Duration = Duration::from_millis(20);

pub struct Loader {
    process: Child,
    directory: TempDir,
}

/// Returns an installed program for the files of this datastore, such as `valkey 9.1.0`.
pub fn program_for(datastore: &str) -> anyhow::Result<PathBuf> {
    let mut names = ["redis-server", "valkey-server"];
    names.sort_by_key(|name| datastore.starts_with("valkey") != name.starts_with("valkey"));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut places = names.into_iter().flat_map(|name| std::env::split_paths(&path).map(move |place| place.join(name)));
    places.find(|place| place.is_file()).with_context(|| format!("the files need {datastore}: name it with --server"))
}

impl Loader {
    /// Returns when the file is loaded. Without a file the datastore is empty.
    /// `options` are further ones of the program, and `client` has the settings for the connection.
    pub fn start(
        program: &Path,
        options: &[String],
        file: Option<&Path>,
        client: &Config,
    ) -> anyhow::Result<(Loader, Conversation)> {
        let directory = tempfile::tempdir()?;
        let (socket, log) = (directory.path().join("socket"), File::create(directory.path().join("log"))?);
        if let Some(file) = file {
            std::os::unix::fs::symlink(std::path::absolute(file)?, directory.path().join("dump.rdb"))?;
        }
        let mut command = Command::new("/bin/sh");
        command.args(["-c", WATCH, "sh"]).arg(program);
        command.args([OsStr::new("--dir"), directory.path().as_ref(), "--unixsocket".as_ref(), socket.as_ref()]);
        command.args(["--port", "0", "--save", "", "--databases", &(client.database + 1).max(1024).to_string()]);
        let process = command.args(options).stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log).spawn()?;
        let (mut loader, address) = (Loader { process, directory }, ConfiguredAddress::Unix(socket));
        while loader.process.try_wait()?.is_none() {
            if let Ok(mut conversation) = with_server(client, &address, TIMEOUT)
                && conversation.ask(&["DBSIZE"]).is_ok()
            {
                return Ok((loader, conversation));
            }
            std::thread::sleep(POLL_PERIOD);
        }
        let log = String::from_utf8_lossy(&fs::read(loader.directory.path().join("log"))?).into_owned();
        let is_cause = |line: &&str| {
            !line.contains(" loaded from ") && CAUSES.iter().any(|word| line.to_lowercase().contains(word))
        };
        let causes: Vec<&str> = log.lines().filter(is_cause).take(3).collect();
        bail!(
            "{} cannot {}; --server names another program, and --module a module that it needs:\n{}",
            program.display(),
            file.map_or_else(|| "start".to_owned(), |file| format!("read {}", file.display())),
            causes.join("\n")
        )
    }
}

impl Drop for Loader {
    fn drop(&mut self) {
        // This closes its input first.
        let _ = self.process.wait();
    }
}
