//! The users that clients log in as, and the record of failed logins and refused commands.

mod logins;

use std::sync::{Arc, Mutex, MutexGuard};

use dynomite_base::lock;
use dynomite_protocol::resp::acl::Users;
use dynomite_protocol::resp::acl::log::RefusalLog;

use crate::clients::Clients;
use crate::{Change, Changes};
use logins::FailedLogins;

/// Reads the users from their file.
type UserSource = Box<dyn Fn() -> Result<Users, String> + Send + Sync>;

#[derive(Default)]
pub struct Accounts {
    changes: Changes,
    clients: Arc<Clients>,
    users: Mutex<Arc<Users>>,
    user_source: Mutex<Option<UserSource>>,
    failed_logins: Mutex<FailedLogins>,
    refusals: Mutex<RefusalLog>,
}

impl Accounts {
    pub(crate) fn new(changes: Changes, clients: Arc<Clients>) -> Accounts {
        Accounts { changes, clients, ..Accounts::default() }
    }

    /// The users of clients. Clients keep theirs, so the lock is only taken when they connect or log in.
    pub fn users(&self) -> Arc<Users> {
        lock(&self.users).clone()
    }

    /// Sets the users, where `reload_users` reads them again, and how many wrong passwords an address may send in a
    /// minute (0: no limit).
    pub fn set_users(&self, users: Users, source: Option<UserSource>, failures_max: u32) {
        *lock(&self.users) = Arc::new(users);
        *lock(&self.user_source) = source;
        *self.failed_logins() = FailedLogins::new(failures_max);
    }

    /// Reads the users again (ACL LOAD). Clients of users that were changed or removed are disconnected. After an error
    /// everything stays as it was.
    pub fn reload_users(&self) -> Result<(), String> {
        let source = lock(&self.user_source);
        self.replace_users(source.as_ref().ok_or("this node has no acl_file")?()?);
        Ok(())
    }

    /// Disconnects the clients whose users are changed or removed.
    pub fn replace_users(&self, mut users: Users) {
        {
            let mut current = lock(&self.users);
            users.succeed(&current);
            *current = Arc::new(users);
        }
        let revoked = self.clients.roster().iter().filter(|(_, info)| info.is_revoked()).map(|(id, _)| *id).collect();
        self.clients.close_clients(revoked);
        self.changes.notify(&Change::Users);
    }

    /// The wrong passwords of clients. Lock it only briefly: when a client logs in.
    pub fn failed_logins(&self) -> MutexGuard<'_, FailedLogins> {
        lock(&self.failed_logins)
    }

    /// The entries of ACL LOG. Lock it only briefly: when something is refused.
    pub fn refusals(&self) -> MutexGuard<'_, RefusalLog> {
        lock(&self.refusals)
    }
}
