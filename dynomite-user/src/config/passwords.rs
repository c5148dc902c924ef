//! The passwords of `requirepass_file`, which change while a node runs.
//! Owns: the file's format. Its first line is the password. During a rotation a second line `next: PASSWORD` follows.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use dynomite_base::{lock, text_file};

use super::Config;

/// A longer file is not a password.
pub const FILE_BYTES_MAX: usize = 64 << 10;
const NEXT: &str = "next: ";

#[derive(Clone, PartialEq, Eq)]
pub struct Passwords {
    /// The node logs in to its datastore with this one.
    pub current: String,
    /// Clients may use this one, too.
    pub next: Option<String>,
}

impl Passwords {
    /// The error continues a sentence that starts with the option. Lines with only blanks do not count.
    pub fn read(path: &Path) -> Result<Passwords, String> {
        let text =
            text_file::read(path, FILE_BYTES_MAX).map_err(|why| format!("names {}, which {why}", path.display()))?;
        Passwords::parse(&text).ok_or_else(|| format!("must have one line: {}", path.display()))
    }

    fn parse(text: &str) -> Option<Passwords> {
        let mut lines = text.split('\n').filter(|line| !line.trim().is_empty());
        let current = lines.next()?.to_owned();
        let next = match lines.next() {
            Some(line) => Some(line.strip_prefix(NEXT).filter(|next| !next.is_empty())?.to_owned()),
            None => None,
        };
        lines.next().is_none().then_some(Passwords { current, next })
    }

    /// Returns the content of the file.
    pub fn text(&self) -> String {
        self.next.iter().fold(format!("{}\n", self.current), |text, next| format!("{text}{NEXT}{next}\n"))
    }

    pub fn all(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.current.as_str()).chain(self.next.as_deref())
    }

    /// Returns true if both have a password in common, so that a change from one to the other is a step of a rotation.
    pub fn overlap(&self, other: &Passwords) -> bool {
        self.all().any(|one| other.all().any(|known| known == one))
    }
}

/// The file with the passwords that are in use. All copies of a `Config` share it.
pub struct PasswordFile {
    pub path: PathBuf,
    in_use: Mutex<Passwords>,
}

impl PasswordFile {
    pub fn open(path: PathBuf) -> Result<PasswordFile, String> {
        Ok(PasswordFile { in_use: Mutex::new(Passwords::read(&path)?), path })
    }

    pub fn in_use(&self) -> Passwords {
        lock(&self.in_use).clone()
    }

    pub fn set(&self, passwords: Passwords) {
        *lock(&self.in_use) = passwords;
    }
}

impl PartialEq for PasswordFile {
    fn eq(&self, other: &PasswordFile) -> bool {
        self.path == other.path
    }
}

impl fmt::Debug for PasswordFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}

impl Config {
    /// Returns the passwords in use. `requirepass` itself keeps the one of the node's start.
    pub fn passwords(&self) -> Option<Passwords> {
        let of_option = || Some(Passwords { current: self.requirepass.clone()?, next: None });
        self.password_file.as_ref().map(|file| file.in_use()).or_else(of_option)
    }

    /// Returns the same settings with another login for the datastore.
    pub fn with_login(&self, datastore_user: Option<String>, requirepass: Option<String>) -> Config {
        Config { datastore_user, requirepass, password_file: None, ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_marked_second_line_is_a_password() {
        let both = Passwords::parse("\na b\nnext: c\n\n").unwrap();
        assert_eq!((both.all().collect::<Vec<_>>(), &*both.text()), (vec!["a b", "c"], "a b\nnext: c\n"));
        assert!(both.overlap(&Passwords::parse("c").unwrap()) && !both.overlap(&Passwords::parse("d").unwrap()));
        assert!(Passwords::parse(" \na b\nnext: c\n \t\n  ") == Some(both));
        for text in ["", " ", "a\nb", "a\nnext: ", "a\nnext: b\nnext: c"] {
            assert!(Passwords::parse(text).is_none(), "{text}");
        }
    }
}
