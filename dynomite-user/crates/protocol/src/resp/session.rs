//! The session of one client, and the commands that this node answers without a datastore.
//! Owns: the client's protocol version, its name, its user, and whether it is authenticated. Knows nothing of: sockets,
//! other clients, the clock; `NodeFacts` contains what is needed of them.
//! The texts are those of Redis 7.0, because clients match on them.

use std::fmt::Display;
use std::io::Write;
use std::sync::Arc;

use super::acl::{self, Denied, User, Users};
use super::encode::{self, Version};
use super::head::canonical;
use super::introspection;
use super::selection::Selection;
use super::state::StateSummary;
use super::tracking::Tracking;
use super::{learned, resp3};
use crate::Database;
use crate::commands::{Command, Flags, Handler};
use crate::request::Request;

/// The version of Redis whose commands are in the table. HELLO reports it until the datastore has named its own.
pub const REDIS_VERSION: &str = "7.0.15";

/// One client, as the commands about clients see it.
#[derive(Clone, Debug)]
pub struct Session {
    id: u64,
    version: Version,
    database: Database,
    tracking: Option<Box<Tracking>>,
    user: Arc<User>,
    is_authenticated: bool,
    name: Box<[u8]>,
    /// Values of CLIENT SETINFO. Boxed to save memory, because many clients never send it.
    library: Option<Box<Library>>,
    no_evict: bool,
    no_touch: bool,
}

#[derive(Clone, Debug, Default)]
struct Library {
    name: Box<[u8]>,
    version: Box<[u8]>,
}

/// Values that the node provides for a request.
#[derive(Clone, Copy)]
pub struct NodeFacts<'a> {
    /// Says whether the node has a client with this id.
    pub has_client: &'a dyn Fn(u64) -> bool,
    pub users: &'a Users,
    /// Microseconds since 1970.
    pub epoch_micros: u64,
    /// The mode in the reply to HELLO: `standalone`, `cluster` or `sentinel`.
    pub mode: &'static str,
}

/// Bytes that are kept for a client.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sizes {
    /// Of requests that are not complete, or have to wait.
    pub unread: usize,
    /// Of replies that it has not taken.
    pub unsent: usize,
    /// Of commands between MULTI and EXEC.
    pub queued: usize,
}

/// The traffic of a client.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub requests: u64,
}

/// Values that the caller provides about one client, for `Session::describe`.
pub struct ClientFacts<'a> {
    pub address: &'a dyn Display,
    pub local_address: &'a dyn Display,
    pub age_seconds: u64,
    pub idle_seconds: u64,
    pub begun: StateSummary,
    pub is_blocked: bool,
    pub is_monitor: bool,
    pub sizes: Sizes,
    pub totals: Totals,
    /// The last command of the client.
    pub command: Option<&'static Command>,
}

/// Why a request is not served.
#[derive(Clone, Copy, Debug)]
pub enum SessionRefusal<'a> {
    NotAuthenticated,
    /// The client's user may not send it.
    Denied(Denied<'a>),
    /// The client's user was changed or removed. Close the connection.
    Revoked,
}

/// The result of a request.
#[derive(Debug)]
pub enum SessionResult<'a> {
    /// The reply was written.
    Said,
    /// The reply was written: the user or the password is wrong.
    WrongPassword,
    /// Nothing is written. Read the users again, and reply with `+OK` or an error.
    LoadUsers,
    /// The reply was written. Close the connection after it.
    Close,
    /// The reply was written. Reset the client's other state (transaction, subscriptions, consistency level).
    Reset,
    /// Nothing was written. Set this consistency level for the client (`dyno_config:conn_consistency`), and reply `+OK`
    /// or an error.
    Level(&'a [u8]),
    /// Nothing is written. Change which replies the client gets; for `Mute::Nothing` send `+OK`.
    Mute(Mute),
    /// Nothing is written. Call `describe` for every selected client, and reply with the text by `tell`.
    Clients(Selection<'a>),
    /// Nothing is written. Close these clients and send their number, or the reply of `Selection::is_one_address`.
    Kill(Selection<'a>),
    /// Nothing is written. Have the datastore unblock this client, like a timeout or with an error.
    Unblock { id: u64, with_error: bool },
}

/// The replies that a client does not want (CLIENT REPLY).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mute {
    #[default]
    Nothing,
    /// The reply to this command and to the next one.
    Next,
    Everything,
}

const NOAUTH: &str = "NOAUTH Authentication required.";
const WRONGPASS: &str = "WRONGPASS invalid username-password pair or user is disabled.";
const SYNTAX: &str = "ERR syntax error";
const BAD_NAME: &str = "ERR Client names cannot contain spaces, newlines or special characters.";

impl Session {
    /// `id` is unique among the clients of this node since its start.
    pub fn new(id: u64, users: &Users) -> Session {
        let user = users.of_new_clients().clone();
        Session {
            id,
            version: Version::Resp2,
            database: Database::FIRST,
            tracking: None,
            is_authenticated: user.is_open(),
            user,
            name: Box::default(),
            library: None,
            no_evict: false,
            no_touch: false,
        }
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn version(&self) -> Version {
        self.version
    }

    /// Sets the version of a peer, whose requests come from many clients.
    pub fn set_version(&mut self, version: Version) {
        self.version = version;
    }

    #[inline]
    pub fn database(&self) -> Database {
        self.database
    }

    pub fn set_database(&mut self, database: Database) {
        self.database = database;
    }

    /// Returns the options of client-side caching, if it is on.
    #[inline]
    pub fn tracking(&self) -> Option<&Tracking> {
        self.tracking.as_deref()
    }

    pub fn tracking_mut(&mut self) -> Option<&mut Tracking> {
        self.tracking.as_deref_mut()
    }

    pub fn is_authenticated(&self) -> bool {
        self.is_authenticated
    }

    pub fn user(&self) -> &User {
        &self.user
    }

    /// Returns why the client may not send this request. Check every request before it is processed.
    #[inline]
    pub fn refusal<'a>(&self, request: &Request<'a>) -> Option<SessionRefusal<'a>> {
        match self.is_authenticated && !self.user.is_limited() {
            true => None,
            false => self.refusal_of_limited(request),
        }
    }

    fn refusal_of_limited<'a>(&self, request: &Request<'a>) -> Option<SessionRefusal<'a>> {
        if request.command.has(Flags::ALWAYS_PERMITTED) {
            return None;
        }
        match () {
            () if !self.is_authenticated => Some(SessionRefusal::NotAuthenticated),
            () if self.user.is_revoked() => Some(SessionRefusal::Revoked),
            () => self.user.check(request).err().map(SessionRefusal::Denied),
        }
    }

    pub fn no_auth(out: &mut Vec<u8>) {
        encode::error(NOAUTH, out);
    }

    /// Returns true if the request has a password.
    pub fn has_password(request: &Request<'_>) -> bool {
        let is_auth = |argument: &[u8]| argument.eq_ignore_ascii_case(b"auth");
        request.command.name == "auth" || request.command.name == "hello" && request.arguments().skip(2).any(is_auth)
    }

    /// Answers a command of `Routing::Node`.
    pub fn answer<'a>(&mut self, request: &Request<'a>, facts: &NodeFacts<'_>, out: &mut Vec<u8>) -> SessionResult<'a> {
        if let Some(SessionRefusal::NotAuthenticated) = self.refusal(request) {
            Session::no_auth(out);
            return SessionResult::Said;
        }
        let argument = |at| request.argument(at).unwrap_or_default();
        let version = self.version;
        match request.command.name {
            "ping" => match request.args {
                1 => encode::status("PONG", out),
                2 => encode::bulk(argument(1), out),
                _ => encode::error("ERR wrong number of arguments for 'ping' command", out),
            },
            "echo" => encode::bulk(argument(1), out),
            "time" => {
                encode::array_head(2, out);
                encode::bulk((facts.epoch_micros / 1_000_000).to_string().as_bytes(), out);
                encode::bulk((facts.epoch_micros % 1_000_000).to_string().as_bytes(), out);
            }
            "hello" => return self.hello(request, facts, out),
            "auth" => return self.auth(request, facts, out),
            "quit" => {
                encode::status("OK", out);
                return SessionResult::Close;
            }
            "reset" => {
                *self = Session::new(self.id, facts.users);
                encode::status("RESET", out);
                return SessionResult::Reset;
            }
            "acl whoami" => encode::bulk(self.user.name().as_bytes(), out),
            "acl load" => return SessionResult::LoadUsers,
            "acl help" => introspection::help("acl", out),
            name if name.starts_with("acl ") => acl::answer::answer(request, facts.users, version, out),
            "dyno_config:conn_consistency" => return SessionResult::Level(argument(1)),
            name if matches!(request.command.handler, Handler::Peer(_) | Handler::Scripts | Handler::Select) => {
                encode::error(&format!("ERR '{name}' is a command between nodes"), out);
            }
            "client id" => encode::integer(self.id as i64, out),
            "client getname" if self.name.is_empty() => encode::null(version, out),
            "client getname" => encode::bulk(&self.name, out),
            "client setname" => match is_name(argument(2)) {
                true => {
                    self.name = argument(2).into();
                    encode::status("OK", out);
                }
                false => encode::error(BAD_NAME, out),
            },
            "client setinfo" => self.set_info(argument(2), argument(3), out),
            "client no-evict" => switch(&mut self.no_evict, argument(2), out),
            "client no-touch" => switch(&mut self.no_touch, argument(2), out),
            "client reply" => match argument(2).to_ascii_lowercase().as_slice() {
                b"on" => return SessionResult::Mute(Mute::Nothing),
                b"off" => return SessionResult::Mute(Mute::Everything),
                b"skip" => return SessionResult::Mute(Mute::Next),
                _ => encode::error(SYNTAX, out),
            },
            "client tracking" => match Tracking::change(self.tracking(), request, facts.has_client) {
                Ok(tracking) => {
                    self.tracking = tracking.map(Box::new);
                    encode::status("OK", out);
                }
                Err(error) => encode::error(&error, out),
            },
            "client caching" => match Tracking::except(self.tracking_mut(), argument(2)) {
                Ok(()) => encode::status("OK", out),
                Err(error) => encode::error(error, out),
            },
            "client getredir" => encode::integer(Tracking::redirect_number(self.tracking()), out),
            "client trackinginfo" => Tracking::write_info(self.tracking(), facts.has_client, version, out),
            "client info" => return SessionResult::Clients(Selection::one(self.id)),
            "client list" => match Selection::of_list(request) {
                Ok(selection) => return SessionResult::Clients(selection),
                Err(error) => encode::error(&error, out),
            },
            "client kill" => match Selection::of_kill(request, self.id, facts.users) {
                Ok(selection) => return SessionResult::Kill(selection),
                Err(error) => encode::error(&error, out),
            },
            "client unblock" => match unblock(request) {
                Ok(answer) => return answer,
                Err(error) => encode::error(&error, out),
            },
            "client help" => introspection::help("client", out),
            "command help" => introspection::help("command", out),
            _ => introspection::answer(request, version, out),
        }
        SessionResult::Said
    }

    fn hello(&mut self, request: &Request<'_>, facts: &NodeFacts<'_>, out: &mut Vec<u8>) -> SessionResult<'static> {
        let mut refuse = |text: &str| {
            encode::error(text, out);
            SessionResult::Said
        };
        let mut arguments = request.arguments().skip(1);
        let version = match arguments.next().map(canonical) {
            None => self.version,
            Some(Some(2)) => Version::Resp2,
            Some(Some(3)) => Version::Resp3,
            Some(Some(_)) => return refuse("NOPROTO unsupported protocol version"),
            Some(None) => return refuse("ERR Protocol version is not an integer or out of range"),
        };
        let (mut login, mut name) = (None, None);
        while let Some(option) = arguments.next() {
            let is = |word: &str| option.eq_ignore_ascii_case(word.as_bytes());
            let mut next = || arguments.next();
            let value = match () {
                () if is("auth") => next().zip(next()).map(|pair| login = Some(pair)),
                () if is("setname") => next().map(|value| name = Some(value)),
                () => None,
            };
            if value.is_none() {
                let option = String::from_utf8_lossy(option).replace(['\r', '\n'], " ");
                return refuse(&format!("ERR Syntax error in HELLO option '{option}'"));
            }
        }
        if let Some((user, password)) = login
            && !self.log_in(user, password, facts)
        {
            refuse(WRONGPASS);
            return SessionResult::WrongPassword;
        }
        if !self.is_authenticated {
            return refuse(
                "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> \
                 <pass> option can be used to authenticate the client and select the RESP protocol version at the same \
                 time",
            );
        }
        if let Some(name) = name {
            if !is_name(name) {
                return refuse(BAD_NAME);
            }
            self.name = name.into();
        }
        self.version = version;
        encode::map_head(7, version, out);
        for (key, value) in [("server", "redis"), ("version", REDIS_VERSION)] {
            encode::bulk(key.as_bytes(), out);
            match learned::hello(key) {
                Some(value) => out.extend_from_slice(&value),
                None => encode::bulk(value.as_bytes(), out),
            }
        }
        encode::bulk(b"proto", out);
        encode::integer(if version == Version::Resp3 { 3 } else { 2 }, out);
        encode::bulk(b"id", out);
        encode::integer(self.id as i64, out);
        for (key, value) in [("mode", facts.mode), ("role", "master")] {
            encode::bulk(key.as_bytes(), out);
            encode::bulk(value.as_bytes(), out);
        }
        encode::bulk(b"modules", out);
        match learned::hello("modules") {
            Some(modules) if version == Version::Resp3 => resp3::convert(resp3::MAPS, &modules, out),
            Some(modules) => out.extend_from_slice(&modules),
            None => encode::array_head(0, out),
        }
        SessionResult::Said
    }

    fn auth(&mut self, request: &Request<'_>, facts: &NodeFacts<'_>, out: &mut Vec<u8>) -> SessionResult<'static> {
        let (user, password) = match request.args {
            2 => (acl::DEFAULT.as_bytes(), request.argument(1).unwrap_or_default()),
            3 => (request.argument(1).unwrap_or_default(), request.argument(2).unwrap_or_default()),
            _ => {
                encode::error(SYNTAX, out);
                return SessionResult::Said;
            }
        };
        if request.args == 2 && facts.users.of_new_clients().needs_no_password() {
            encode::error(
                "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
                 configuration is correct?",
                out,
            );
            return SessionResult::Said;
        }
        if !self.log_in(user, password, facts) {
            encode::error(WRONGPASS, out);
            return SessionResult::WrongPassword;
        }
        encode::status("OK", out);
        SessionResult::Said
    }

    /// Makes the client this user if the password is right.
    fn log_in(&mut self, user: &[u8], password: &[u8], facts: &NodeFacts<'_>) -> bool {
        let Some(user) = facts.users.log_in(user, password) else { return false };
        self.user = user.clone();
        self.is_authenticated = true;
        true
    }

    fn set_info(&mut self, what: &[u8], value: &[u8], out: &mut Vec<u8>) {
        let what = what.to_ascii_lowercase();
        if what != b"lib-name" && what != b"lib-ver" {
            let what = String::from_utf8_lossy(&what).replace(['\r', '\n'], " ");
            return encode::error(&format!("ERR Unrecognized option '{what}'"), out);
        }
        if !is_name(value) {
            let what = String::from_utf8_lossy(&what).into_owned();
            return encode::error(&format!("ERR {what} cannot contain spaces, newlines or special characters."), out);
        }
        let library = self.library.get_or_insert_default();
        let field = if what == b"lib-name" { &mut library.name } else { &mut library.version };
        *field = value.into();
        encode::status("OK", out);
    }

    /// Appends this client's line of CLIENT LIST.
    pub fn describe(&self, facts: &ClientFacts<'_>, text: &mut Vec<u8>) {
        let begun = facts.begun;
        let (tracking, redirect) = (self.tracking(), Tracking::redirect_number(self.tracking()));
        let is_broadcast = tracking.is_some_and(|tracking| tracking.is_broadcast);
        let flags: String = [
            (facts.is_monitor, 'O'),
            (begun.is_subscribed(), 'P'),
            (begun.queued.is_some(), 'x'),
            (facts.is_blocked, 'b'),
            (tracking.is_some(), 't'),
            (is_broadcast, 'B'),
        ]
        .into_iter()
        .filter_map(|(is_so, flag)| is_so.then_some(flag))
        .collect();
        let flags = if flags.is_empty() { "N" } else { &flags };
        let command = facts.command.map_or_else(|| "NULL".to_owned(), Command::full_name);
        let multi = begun.queued.map_or(-1, i64::from);
        // Writing to a Vec cannot fail.
        let _ = write!(text, "id={} addr={} laddr={} fd=-1 name=", self.id, facts.address, facts.local_address);
        text.extend_from_slice(&self.name);
        let (age, idle, database) = (facts.age_seconds, facts.idle_seconds, self.database.number());
        let StateSummary { channels, patterns, shard_channels, .. } = begun;
        let resp = if self.version == Version::Resp3 { 3 } else { 2 };
        let Sizes { unread, unsent, queued } = facts.sizes;
        let (total, events) = (unread + unsent + queued, if unsent > 0 { "rw" } else { "r" });
        let _ = write!(
            text,
            " age={age} idle={idle} flags={flags} db={database} sub={channels} psub={patterns} ssub={shard_channels} multi={multi} qbuf={unread} \
             qbuf-free=0 argv-mem=0 multi-mem={queued} rbs=0 rbp=0 obl=0 oll={} omem={unsent} tot-mem={total} events={events} cmd={command} user={} redir={redirect} \
             resp={resp} lib-name=",
            u8::from(unsent > 0),
            self.user.name()
        );
        text.extend_from_slice(self.library.as_ref().map_or(&[], |library| &library.name));
        text.extend_from_slice(b" lib-ver=");
        text.extend_from_slice(self.library.as_ref().map_or(&[], |library| &library.version));
        let Totals { bytes_in, bytes_out, requests } = facts.totals;
        let _ = writeln!(text, " tot-net-in={bytes_in} tot-net-out={bytes_out} tot-cmds={requests}");
    }

    /// Writes text for humans: the lines of CLIENT LIST and CLIENT INFO.
    pub fn write_text(&self, text: &[u8], out: &mut Vec<u8>) {
        encode::verbatim(text, self.version, out);
    }
}

fn unblock(request: &Request<'_>) -> Result<SessionResult<'static>, String> {
    if request.args > 4 {
        let spelled = String::from_utf8_lossy(request.argument(1).unwrap_or_default());
        return Err(format!("ERR unknown subcommand or wrong number of arguments for '{spelled}'. Try CLIENT HELP."));
    }
    let mut arguments = request.arguments().skip(2);
    let id = arguments.next().and_then(canonical).ok_or("ERR value is not an integer or out of range")?;
    let with_error = match arguments.next().map(<[u8]>::to_ascii_lowercase).as_deref() {
        None | Some(b"timeout") => false,
        Some(b"error") => true,
        Some(_) => return Err("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR".into()),
    };
    // No client has a negative number.
    Ok(SessionResult::Unblock { id: id.try_into().unwrap_or(0), with_error })
}

fn switch(flag: &mut bool, word: &[u8], out: &mut Vec<u8>) {
    match word.to_ascii_lowercase().as_slice() {
        b"on" => *flag = true,
        b"off" => *flag = false,
        _ => return encode::error(SYNTAX, out),
    }
    encode::status("OK", out);
}

/// Returns true for characters that cannot break a line of CLIENT LIST.
fn is_name(name: &[u8]) -> bool {
    name.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

#[cfg(test)]
mod tests;
