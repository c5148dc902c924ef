//! The user and password with which this node's datastore logs in to the source of its data.
//! Owns: the settings of the datastore as they were before, which apply again when it has its data.

use std::io;
use std::sync::Mutex;

use dynomite_base::lock;

use crate::conversation::Conversation;
use crate::environment::MemberSettings;

/// Settings that were changed, and their values before.
#[derive(Default)]
pub struct Credentials(Mutex<Vec<(&'static str, String)>>);

impl Credentials {
    /// Sets the password that all datastores of the cluster have.
    pub fn set(&self, datastore: &mut Conversation, settings: &MemberSettings) -> io::Result<()> {
        for (key, value) in [("masterauth", &settings.password), ("masteruser", &settings.user)] {
            let Some(value) = value else { continue };
            let found = datastore.ask(&["CONFIG", "GET", key])?;
            let before = found.split_once('\n').map_or("", |(_, before)| before);
            if before != value {
                datastore.ask(&["CONFIG", "SET", key, value])?;
                lock(&self.0).push((key, before.to_owned()));
            }
        }
        Ok(())
    }

    /// Sets what was there before.
    pub fn reset(&self, datastore: &mut Conversation) {
        for (key, before) in lock(&self.0).drain(..) {
            if let Err(error) = datastore.ask(&["CONFIG", "SET", key, &before]) {
                tracing::warn!("the datastore keeps {key}, which it needed to be filled: {error}");
            }
        }
    }
}
