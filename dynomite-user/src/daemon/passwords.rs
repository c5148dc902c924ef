//! Follows the steps of a rotation in `requirepass_file`: the datastore gets each new password before the node uses or accepts it,
//! and loses an old one after the node has stopped using it. No connection is closed.
//!
//! A file that keeps none of the passwords in use is no such step. It would lock the clients out, so it needs a restart.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynomite_base::lock;
use dynomite_replication::Conversation;

use super::conversation::with_datastore;
use super::reload::Reloader;
use crate::config::{Config, PasswordFile, Passwords};

const PERIOD: Duration = Duration::from_millis(500);

/// The state of the rotation, for operators.
#[derive(Clone, Default)]
pub struct RotationReport {
    /// The number of passwords that both the node and its datastore accept.
    pub passwords: usize,
    /// Why the last step is incomplete.
    pub obstacle: Option<String>,
    /// Why the datastore forgets its passwords when it restarts. A reload ends this report.
    pub unsaved: Option<String>,
}

pub type SharedReport = Mutex<RotationReport>;

struct Rotation {
    service: Arc<Reloader>,
    file: Arc<PasswordFile>,
    /// The content at the last look. A file that is being written has a password that is cut.
    seen: Option<Passwords>,
    /// The datastore is known to accept all passwords in use.
    is_accepted: bool,
    /// The passwords that only the datastore still accepts.
    retired: Vec<String>,
}

/// Looks at the file on a thread of its own, because the file system and the datastore may block.
pub fn follow(service: Arc<Reloader>) -> io::Result<()> {
    let Some(file) = service.config().password_file else { return Ok(()) };
    let is_accepted = file.in_use().next.is_none() || !service.has_redis();
    let mut rotation = Rotation { service, file, seen: None, is_accepted, retired: Vec::new() };
    rotation.report(None);
    let run = move || {
        loop {
            std::thread::sleep(PERIOD);
            let obstacle = rotation.retire().and_then(|()| rotation.take_step()).err();
            rotation.report(obstacle.map(|error| error.to_string()));
        }
    };
    std::thread::Builder::new().name("passwords".to_owned()).spawn(run).map(drop)
}

impl Rotation {
    fn report(&self, obstacle: Option<String>) {
        let mut report = lock(&self.service.rotation);
        if let Some(why) = obstacle.as_ref().filter(|_| obstacle != report.obstacle) {
            tracing::warn!("requirepass_file: {why}");
        }
        report.passwords = if self.is_accepted { self.file.in_use().all().count() } else { 1 };
        report.obstacle = obstacle;
    }

    fn take_step(&mut self) -> io::Result<()> {
        let (in_use, found) = (self.file.in_use(), Passwords::read(&self.file.path).ok());
        let is_settled = std::mem::replace(&mut self.seen, found.clone()) == found;
        let wanted = found.filter(|found| is_settled && found.overlap(&in_use)).unwrap_or_else(|| in_use.clone());
        if wanted == in_use && self.is_accepted {
            return Ok(());
        }
        let config = self.service.config();
        if self.service.has_redis() {
            for password in wanted.all() {
                self.grant(password, &in_use, &config).map_err(|error| {
                    io::Error::other(format!("the datastore does not take the new password: {error}"))
                })?;
            }
        }
        self.file.set(wanted.clone());
        if let Err(why) = self.service.use_passwords() {
            self.file.set(in_use);
            return Err(io::Error::other(format!("the passwords stay as they were: acl_file: {why}")));
        }
        self.is_accepted = true;
        let is_retired = |old: &&str| self.service.has_redis() && wanted.all().all(|kept| kept != *old);
        self.retired.extend(in_use.all().filter(is_retired).map(str::to_owned));
        tracing::info!(
            "requirepass_file: the node accepts {} from now on",
            ["one password", "two passwords"][usize::from(wanted.next.is_some())]
        );
        Ok(())
    }

    /// Makes the datastore accept a password.
    fn grant(&self, password: &str, in_use: &Passwords, config: &Config) -> io::Result<()> {
        if log_in(config, password).is_ok() {
            return Ok(());
        }
        let mut datastore = log_in(config, &in_use.current)
            .or_else(|error| in_use.next.as_deref().map_or(Err(error), |next| log_in(config, next)))?;
        self.change(&mut datastore, config, &format!(">{password}"))
    }

    /// This runs one period after the change, so that no connection is still logging in with such a password.
    fn retire(&mut self) -> io::Result<()> {
        while let Some(password) = self.retired.last() {
            let config = self.service.config();
            let mut datastore = with_datastore(&config, &config.datastore.address)?;
            if log_in(&config, password).is_ok() {
                self.change(&mut datastore, &config, &format!("<{password}")).map_err(|error| {
                    io::Error::other(format!("the datastore still accepts the old password: {error}"))
                })?;
            }
            self.retired.pop();
        }
        Ok(())
    }

    fn change(&self, datastore: &mut Conversation, config: &Config, rule: &str) -> io::Result<()> {
        let user = config.datastore_user.as_deref().unwrap_or("default");
        // The error of a datastore without ACL quotes the arguments.
        datastore
            .ask(&["ACL", "SETUSER", user, rule])
            .map_err(|error| io::Error::other(error.to_string().replace(&rule[1..], "")))?;
        let saved = datastore.ask(&["ACL", "SAVE"]).or_else(|_| datastore.ask(&["CONFIG", "REWRITE"]));
        let unsaved = saved.err().map(|error| error.to_string());
        unsaved
            .iter()
            .for_each(|why| tracing::warn!("the datastore has its new passwords only until it restarts: {why}"));
        lock(&self.service.rotation).unsaved = unsaved;
        Ok(())
    }
}

fn log_in(config: &Config, password: &str) -> io::Result<Conversation> {
    with_datastore(
        &config.with_login(config.datastore_user.clone(), Some(password.to_owned())),
        &config.datastore.address,
    )
}
