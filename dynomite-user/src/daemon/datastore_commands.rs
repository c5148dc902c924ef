//! Asks the datastore for its commands, so that the node serves those that its table lacks, and for its databases.

use std::io;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use dynomite_base::{Registry, Stat};
use dynomite_protocol::resp::learned;
use dynomite_state::Control;

use crate::config::Config;
use crate::daemon::conversation;

const CHECK_PERIOD: Duration = Duration::from_millis(250);
/// An operator may load a module at any time.
const REPEAT_PERIOD: Duration = Duration::from_secs(60);
/// The start waits so long for the first answer.
const FIRST_TIMEOUT: Duration = Duration::from_millis(500);

/// Asks now, and again after lost connections, since the datastore may have been replaced by another version.
pub fn follow(config: Config, control: Arc<Control>, stats: Arc<Registry>) -> io::Result<()> {
    let (tried, first) = mpsc::channel::<()>();
    let run = move || {
        let (mut tried, mut last, mut has_warned) = (Some(tried), None::<(u64, Instant)>, false);
        let mut asked_with = None;
        loop {
            let losses = stats.total(Stat::server_eof) + stats.total(Stat::server_err);
            let is_due = last.is_none_or(|(seen, at)| seen != losses || at.elapsed() >= REPEAT_PERIOD);
            // While the datastore is down, the workers find out when it is back.
            let state = (losses, stats.total(Stat::datastore_connections));
            if is_due && (state.1 > 0 || asked_with != Some(state)) {
                asked_with = Some(state);
                match ask(&config, &control) {
                    Ok(refusal) => {
                        last = Some((losses, Instant::now()));
                        if let Some(refusal) = refusal.filter(|_| !std::mem::replace(&mut has_warned, true)) {
                            tracing::info!(
                                "only the commands of Redis 7.0 are served, because COMMAND fails: {refusal}"
                            );
                        }
                    }
                    Err(error) => tracing::debug!("the datastore's commands are not known: {error}"),
                }
            }
            drop(tried.take());
            std::thread::sleep(CHECK_PERIOD);
        }
    };
    std::thread::Builder::new().name("commands".to_owned()).spawn(run)?;
    let _ = first.recv_timeout(FIRST_TIMEOUT);
    Ok(())
}

/// Returns the error with which the datastore refuses COMMAND for good.
fn ask(config: &Config, control: &Control) -> io::Result<Option<String>> {
    let mut datastore = conversation::with_datastore(config, &config.datastore.address)?;
    let mut ask = |name: &str| datastore.send(&[name]).and_then(|()| datastore.receive_frame());
    let (hello, commands) = (ask("HELLO")?, ask("COMMAND")?);
    let refusal = commands.strip_prefix(b"-").map(|error| String::from_utf8_lossy(error.trim_ascii_end()).into_owned());
    if let Some(busy) = refusal.as_ref().filter(|error| error.starts_with("BUSY") || error.starts_with("LOADING")) {
        return Err(io::Error::other(busy.clone()));
    }
    let served = config.served_databases();
    for database in served.iter() {
        datastore.queue(&[b"SELECT", served.at_datastore(database).to_string().as_bytes()]);
    }
    let replies: Vec<_> =
        (0..datastore.send_queued()?).map(|_| datastore.receive_frame()).collect::<io::Result<_>>()?;
    if replies.iter().any(|reply| reply.starts_with(b"-BUSY")) {
        return Err(io::ErrorKind::ResourceBusy.into());
    }
    control.datastore.set_databases(replies.iter().take_while(|reply| reply.starts_with(b"+")).count().max(1) as u8);
    match learned::learn(&hello, &commands) {
        0 => {}
        count => tracing::info!("the datastore has {count} further commands, which this node serves"),
    }
    Ok(refusal)
}
