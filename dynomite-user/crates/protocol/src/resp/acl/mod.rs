//! Users and what they may do, in the syntax of Redis' ACL file.
//! Owns: users, their passwords, and who may log in. Knows nothing of: files, connections.
//! In reading order: `rules` (what a user may do), `answer` (the ACL commands).

pub mod answer;
pub mod log;
mod newer;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dynomite_base::hex;
use dynomite_common::permit::Permit;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use crate::Database;
use crate::commands::Command;
use crate::request::Request;
use crate::resp::glob::matches;
pub use rules::Denied;
use rules::Selector;

/// The user of clients that have not said another name.
pub(crate) const DEFAULT: &str = "default";

const SHA256_OUTPUT_LEN: usize = 32;

type Hash = [u8; SHA256_OUTPUT_LEN];

fn hash(password: &[u8]) -> Hash {
    Sha256::digest(password).into()
}

/// The users of a node.
#[derive(Debug)]
pub struct Users {
    by_name: BTreeMap<String, Arc<User>>,
}

/// Settings about users, beside their rules.
#[derive(Clone, Copy, Debug, Default)]
pub struct AclSettings<'a> {
    /// The password of the user `default`, if no rules name this user.
    pub password: Option<&'a str>,
    /// That user's second password during a rotation.
    pub next_password: Option<&'a str>,
    /// Users that may not do everything may run scripts. The datastore runs these with all rights.
    pub trusts_scripts: bool,
}

/// An invalid line of an ACL file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidLine {
    pub number: usize,
    pub why: String,
}

#[derive(Debug)]
pub struct User {
    name: String,
    is_on: bool,
    needs_no_password: bool,
    passwords: Vec<Hash>,
    /// Redis' flag about RESTORE, which is only shown.
    sanitizes: &'static str,
    /// The first one has the rules outside of parentheses. A request is permitted if one of them permits it.
    selectors: Vec<Selector>,
    trusts_scripts: bool,
    permit: Option<Permit>,
    /// Its requests must be checked: it may not do everything, or was changed.
    is_limited: AtomicBool,
    /// It was changed or removed, so that its clients must log in again.
    is_revoked: AtomicBool,
    /// Its passwords are those of `AclSettings`. A change of them disconnects no client.
    has_settings_password: bool,
    /// The same user with its former passwords, which clients may still hold.
    predecessor: Option<Arc<User>>,
}

impl Default for Users {
    /// No password is needed, and every client may do everything.
    fn default() -> Users {
        Users::open(None)
    }
}

impl Users {
    /// One user that may do everything after this password.
    pub fn open(password: Option<&str>) -> Users {
        Users::of_settings(AclSettings { password, ..AclSettings::default() })
    }

    /// The same with the passwords of these settings.
    pub fn of_settings(terms: AclSettings<'_>) -> Users {
        let mut user = User::open(terms.password);
        user.passwords.extend(terms.next_password.map(|password| hash(password.as_bytes())));
        Users { by_name: BTreeMap::from([(user.name.clone(), Arc::new(user))]) }
    }

    /// Parses an ACL file. The error has every invalid line.
    pub fn parse(text: &str, terms: AclSettings<'_>) -> Result<Users, Vec<InvalidLine>> {
        let (mut users, mut invalid) = (Users::of_settings(terms), Vec::new());
        let mut lines = BTreeMap::new();
        for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| words(line).next().is_some()) {
            match User::parse(line, terms.trusts_scripts) {
                Ok(user) => match lines.insert(user.name.clone(), number) {
                    None => _ = users.by_name.insert(user.name.clone(), Arc::new(user)),
                    Some(first) => {
                        let why = format!("the user '{}' is already in line {first}", user.name);
                        invalid.push(InvalidLine { number, why });
                    }
                },
                Err(why) => invalid.push(InvalidLine { number, why }),
            }
        }
        if invalid.is_empty() { Ok(users) } else { Err(invalid) }
    }

    /// Returns true if clients may do everything without logging in.
    pub fn is_open(&self) -> bool {
        let user = self.of_new_clients();
        user.is_open() && !user.is_limited()
    }

    /// Returns true if the user `default` logs in with a password from its rules, instead of those of `AclSettings`.
    pub fn overrides_password(&self) -> bool {
        let user = self.of_new_clients();
        user.is_on && !user.has_settings_password && !user.passwords.is_empty()
    }

    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(std::str::from_utf8(name).ok()?)
    }

    /// Returns the user of clients that have not logged in.
    pub(crate) fn of_new_clients(&self) -> &Arc<User> {
        &self.by_name[DEFAULT]
    }

    /// Returns the user if the password is right. The time that this takes reveals nothing about the password, nor whether
    /// there is such a user.
    pub fn log_in(&self, name: &[u8], password: &[u8]) -> Option<&Arc<User>> {
        const NONE: &[Hash] = &[[0; SHA256_OUTPUT_LEN]];
        let (given, user) = (hash(password), self.get(name));
        let expected = user.map_or(NONE, |user| &user.passwords);
        let mut is_right = user.is_some_and(|user| user.needs_no_password);
        for expected in expected {
            is_right |= bool::from(expected.ct_eq(&given));
        }
        user.filter(|user| is_right && user.is_on)
    }

    /// Takes the place of `before`. Users that are the same stay the same objects. All others are revoked, unless only
    /// the password of the settings has changed.
    pub fn succeed(&mut self, before: &Users) {
        for (name, old) in &before.by_name {
            match self.by_name.get_mut(name) {
                Some(new) if new.is_same(old) => *new = old.clone(),
                Some(new) if new.has_settings_password && old.has_settings_password => match Arc::get_mut(new) {
                    Some(new) => new.predecessor = Some(old.clone()),
                    None => old.revoke(),
                },
                _ => old.revoke(),
            }
        }
    }
}

impl User {
    fn new(name: String) -> User {
        User {
            name,
            is_on: false,
            needs_no_password: false,
            passwords: Vec::new(),
            sanitizes: "",
            selectors: vec![Selector::default()],
            trusts_scripts: false,
            permit: None,
            is_limited: AtomicBool::new(true),
            is_revoked: AtomicBool::new(false),
            has_settings_password: false,
            predecessor: None,
        }
    }

    fn open(password: Option<&str>) -> User {
        User {
            is_on: true,
            needs_no_password: password.is_none(),
            has_settings_password: password.is_some(),
            passwords: password.iter().map(|password| hash(password.as_bytes())).collect(),
            selectors: vec![Selector::everything()],
            permit: Some(Permit::default()),
            is_limited: AtomicBool::new(false),
            ..User::new(DEFAULT.to_owned())
        }
    }

    /// Parses `user NAME RULE…`.
    fn parse(line: &str, trusts_scripts: bool) -> Result<User, String> {
        let mut words = words(line);
        let (Some("user"), Some(name)) = (words.next(), words.next()) else {
            return Err("a line starts with 'user' and a name".to_owned());
        };
        if name.contains(|char: char| char.is_whitespace() || char.is_control()) {
            return Err("the name has characters that names cannot have".to_owned());
        }
        let mut user = User { trusts_scripts, ..User::new(name.to_owned()) };
        while let Some(word) = words.next() {
            let Some(first) = word.strip_prefix('(') else {
                user.apply(word)?;
                continue;
            };
            let mut selector = Selector::default();
            let mut inside = first;
            loop {
                let (rule, is_last) = match inside.strip_suffix(')') {
                    Some(rule) => (rule, true),
                    None => (inside, false),
                };
                if !rule.is_empty() {
                    selector.apply(rule)?;
                }
                if is_last {
                    break;
                }
                inside = words.next().ok_or_else(|| format!("'{word}' has no closing parenthesis"))?;
            }
            user.selectors.push(selector);
        }
        if !user.may_select(Database::FIRST) {
            return Err("its rules exclude database 0, in which every connection begins".to_owned());
        }
        let mut known = BTreeSet::new();
        user.passwords.retain(|password| known.insert(*password));
        user.is_limited = AtomicBool::new(!user.selectors.iter().any(Selector::permits_everything));
        user.permit = user.selectors.iter().find_map(Selector::permit_for_kernel);
        Ok(user)
    }

    fn apply(&mut self, rule: &str) -> Result<(), String> {
        // Errors are logged, so they do not quote passwords.
        let removed = |passwords: &mut Vec<Hash>, hash: Hash| {
            let before = passwords.len();
            passwords.retain(|known| *known != hash);
            if passwords.len() < before { Ok(()) } else { Err("a password to remove is not there before") }
        };
        match rule.to_ascii_lowercase().as_str() {
            "on" => self.is_on = true,
            "off" => self.is_on = false,
            "nopass" => {
                self.needs_no_password = true;
                self.passwords.clear();
            }
            "resetpass" => {
                self.needs_no_password = false;
                self.passwords.clear();
            }
            "sanitize-payload" => self.sanitizes = "sanitize-payload",
            "skip-sanitize-payload" => self.sanitizes = "skip-sanitize-payload",
            "clearselectors" => self.selectors.truncate(1),
            "reset" => {
                let (name, trusts_scripts) = (std::mem::take(&mut self.name), self.trusts_scripts);
                *self = User { trusts_scripts, sanitizes: "sanitize-payload", ..User::new(name) };
            }
            _ => match rule.split_at_checked(1) {
                Some((">", password)) => self.add_password(hash(password.as_bytes())),
                Some(("#", text)) => self.add_password(parse_hash(text)?),
                Some(("<", password)) => removed(&mut self.passwords, hash(password.as_bytes()))?,
                Some(("!", text)) => removed(&mut self.passwords, parse_hash(text)?)?,
                _ => self.selectors[0].apply(rule)?,
            },
        }
        Ok(())
    }

    /// `parse` removes repeated passwords at the end.
    fn add_password(&mut self, hash: Hash) {
        self.needs_no_password = false;
        self.passwords.push(hash);
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn needs_no_password(&self) -> bool {
        self.needs_no_password
    }

    /// Returns true if clients are this user without logging in.
    pub fn is_open(&self) -> bool {
        self.is_on && self.needs_no_password
    }

    /// Returns true if `check` must be asked about every request.
    #[inline]
    pub fn is_limited(&self) -> bool {
        self.is_limited.load(Ordering::Relaxed)
    }

    /// Returns true if its clients must log in again.
    pub fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::Relaxed)
    }

    fn revoke(&self) {
        self.is_revoked.store(true, Ordering::Relaxed);
        self.is_limited.store(true, Ordering::Relaxed);
        self.predecessor.iter().for_each(|predecessor| predecessor.revoke());
    }

    fn is_same(&self, other: &User) -> bool {
        self.describe() == other.describe()
            && self.databases() == other.databases()
            && self.trusts_scripts == other.trusts_scripts
    }

    fn databases(&self) -> u16 {
        self.selectors.iter().fold(u16::MAX, |all, selector| all & selector.databases())
    }

    /// Returns true if all its selectors permit the database.
    pub fn may_select(&self, database: Database) -> bool {
        self.databases() >> database.number() & 1 == 1
    }

    /// Returns true if its rules name this key, so that it may hear of its changes.
    pub fn may_know_of(&self, key: &[u8]) -> bool {
        !self.is_limited() || !self.is_revoked() && self.selectors.iter().any(|selector| selector.may_read(key))
    }

    /// Returns the requests of this user that the kernel may answer.
    pub fn permit(&self) -> Option<&Permit> {
        self.permit.as_ref().filter(|_| !self.is_revoked())
    }

    /// Returns true if it may send this command with every key.
    pub(crate) fn may_use(&self, command: &Command) -> bool {
        !self.is_revoked() && self.selectors.iter().any(|selector| selector.permits_on_all_keys(command))
    }

    /// Checks whether it may send this request.
    pub fn check<'a>(&self, request: &Request<'a>) -> Result<(), Denied<'a>> {
        self.check_rules(request)?;
        if let Some(option) = rules::option_with_other_keys(request)
            && !self.may_use(request.command)
        {
            return Err(Denied::Sort(option));
        }
        // The datastore's password is that of a user with all rights.
        let secrets = [&b"requirepass"[..], b"masterauth", b"masteruser"];
        let is_secret = |pattern: &[u8]| secrets.iter().any(|secret| matches(&pattern.to_ascii_lowercase(), secret));
        if request.command.name == "config get"
            && request.arguments().skip(2).any(is_secret)
            && !self.selectors.iter().any(Selector::permits_everything)
        {
            return Err(Denied::Command(request.command));
        }
        if request.command.runs_script() && !self.trusts_scripts {
            return match self.selectors.iter().any(Selector::permits_everything) {
                true => Ok(()),
                false => Err(Denied::Script),
            };
        }
        Ok(())
    }

    fn check_rules<'a>(&self, request: &Request<'a>) -> Result<(), Denied<'a>> {
        let mut denied: Option<Denied<'a>> = None;
        for selector in &self.selectors {
            match selector.check(request) {
                Ok(()) => return Ok(()),
                // The reason that came closest to a permission.
                Err(why) if denied.as_ref().is_none_or(|denied| why.progress() > denied.progress()) => {
                    denied = Some(why);
                }
                Err(_) => {}
            }
        }
        denied.map_or(Ok(()), Err)
    }

    fn flags(&self) -> Vec<&'static str> {
        let on = if self.is_on { "on" } else { "off" };
        let nopass = if self.needs_no_password { "nopass" } else { "" };
        [on, nopass, self.sanitizes].into_iter().filter(|flag| !flag.is_empty()).collect()
    }

    /// Returns its line of an ACL file, with hashes instead of passwords.
    fn describe(&self) -> String {
        let mut text = format!("user {} {}", self.name, self.flags().join(" "));
        for password in &self.passwords {
            // Writing to a String cannot fail.
            let _ = write!(text, " #{}", hex(password));
        }
        let (root, others) = self.selectors.split_first().expect("the rules outside of parentheses");
        let _ = write!(text, " {}", root.describe());
        others.iter().for_each(|selector| _ = write!(text, " ({})", selector.describe()));
        text
    }
}

/// Returns the words of a line without its comment. After the first word, only a `#` that stands alone starts a comment,
/// because the hash of a password starts with `#`, too.
pub fn words(line: &str) -> impl Iterator<Item = &str> {
    let line = if line.trim_start().starts_with('#') { "" } else { line };
    line.split([' ', '\t']).map(str::trim).filter(|word| !word.is_empty()).take_while(|word| *word != "#")
}

/// Returns the word that stands for a password in a line of rules.
pub fn hashed(password: &str) -> String {
    format!("#{}", hex(&hash(password.as_bytes())))
}

fn parse_hash(text: &str) -> Result<Hash, String> {
    base16ct::lower::decode_vec(text).ok().and_then(|bytes| bytes.try_into().ok()).ok_or_else(|| {
        let is_text = !text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let hint = if is_text { "; a comment after rules starts with '# '" } else { "" };
        format!("the hash of a password must have 64 lowercase hexadecimal digits{hint}")
    })
}

#[cfg(test)]
mod tests;
