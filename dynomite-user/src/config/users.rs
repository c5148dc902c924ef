//! The users of clients: `acl_file`, `requirepass`.

use dynomite_base::text_file;
use dynomite_protocol::Protocol;
use dynomite_protocol::resp::acl::{AclSettings, Users, hashed, words};

use super::nodes::LineOf;
use super::parse::variables;
use super::problem::Problem;
use super::{Config, LoadedConfig};

/// Longer files are refused: a line for each of 10 000 users is shorter.
const FILE_BYTES_MAX: usize = 16 << 20;

pub fn check(config: &Config, line: LineOf<'_>, problems: &mut Vec<Problem>) {
    for key in ["requirepass", "requirepass_file", "acl_file"] {
        if let (Protocol::Memcache, Some(at)) = (config.protocol, line(key)) {
            problems.push(Problem::at(at, format!("directive \"{key}\" is for Redis, not for memcached")));
        }
    }
}

/// Reads the file. Returns a warning.
pub fn look_up(loaded: &LoadedConfig, problems: &mut Vec<Problem>) -> Option<Problem> {
    let problem = |text| Problem { line: loaded.line("acl_file"), text: format!("directive \"acl_file\": {text}") };
    loaded.config.acl_file.as_ref()?;
    match loaded.config.load_users() {
        Ok(users) if users.is_open() => {
            let text = "clients that do not log in may do everything, since the user 'default' needs no password";
            Some(problem(text.to_owned()))
        }
        Ok(_) => None,
        Err(error) => {
            problems.push(problem(error));
            None
        }
    }
}

impl Config {
    /// Reads the users of clients.
    pub fn load_users(&self) -> Result<Users, String> {
        let passwords = self.passwords();
        let terms = AclSettings {
            password: passwords.as_ref().map(|passwords| passwords.current.as_str()),
            next_password: passwords.as_ref().and_then(|passwords| passwords.next.as_deref()),
            trusts_scripts: self.acl_scripts,
        };
        let Some(path) = &self.acl_file else { return Ok(Users::of_settings(terms)) };
        let text = text_file::read(path, FILE_BYTES_MAX).map_err(|why| format!("{} {why}", path.display()))?;
        let text = with_passwords(&text).map_err(|why| format!("{}: {why}", path.display()))?;
        Users::parse(&text, terms).map_err(|lines| {
            let lines: Vec<String> = lines.iter().map(|line| format!("line {}: {}", line.number, line.why)).collect();
            format!("{}: {}", path.display(), lines.join("; "))
        })
    }
}

/// Replaces each password `>${NAME}` by the hash of that environment variable.
fn with_passwords(text: &str) -> Result<String, String> {
    let mut lines = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let word = |word: &str| match word.strip_prefix('>').filter(|password| password.starts_with("${")) {
            Some(password) => variables::expand_secret(password, &variables::of_process).map(|text| hashed(&text)),
            None => Ok(word.to_owned()),
        };
        let words: Result<Vec<String>, String> = words(line).map(word).collect();
        lines.push(words.map_err(|why| format!("line {number}: a password {why}"))?.join(" "));
    }
    Ok(lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn passwords_may_be_in_the_environment() {
        let path = std::env::var("PATH").expect("a variable");
        let text = with_passwords("user a on >${PATH} >$x\nuser b # >${NO_SUCH_VARIABLE}").expect("it is there");
        assert_eq!(text, format!("user a on {} >$x\nuser b", hashed(&path)));
        let users = Users::parse(&text, AclSettings::default()).expect("valid");
        assert!(users.log_in(b"a", path.as_bytes()).is_some());
    }

    #[test]
    fn the_file_is_checked() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("users.acl");
        let check = |users: &str, more: &str, wanted: &str| {
            fs::write(&path, users).expect("written");
            let text = format!(
                "p:\n  listen: 127.0.0.1:1\n  dyn_listen: 127.0.0.1:2\n  tokens: 7\n  servers: 127.0.0.1:3:1\n  acl_file: {}\n{more}",
                path.display()
            );
            let (loaded, mut problems) = crate::config::check::examine(&text);
            problems.extend(look_up(&loaded, &mut Vec::new()));
            look_up(&loaded, &mut problems);
            let shown: Vec<String> = problems
                .iter()
                .map(|problem| problem.to_string().replace(&path.display().to_string(), "FILE"))
                .collect();
            assert_eq!(shown.join(" | "), wanted, "{users}");
        };
        check("user default off", "", "");
        check("user a on", "  requirepass: x", "");
        check(
            "user a on",
            "",
            "line 6: directive \"acl_file\": clients that do not log in may do everything, since the user 'default' needs no \
             password",
        );
        check(
            "user a on\nfoo\nuser b +x",
            "",
            "line 6: directive \"acl_file\": FILE: line 2: a line starts with 'user' and a name; line 3: '+x': there is no such \
             command or category",
        );
        check(
            "user default off\nuser a on >${NO_SUCH_VARIABLE}",
            "",
            "line 6: directive \"acl_file\": FILE: line 2: a password needs the environment variable NO_SUCH_VARIABLE",
        );
        check("user default off", "  data_store: 1", "line 6: directive \"acl_file\" is for Redis, not for memcached");
    }
}
