//! Passwords and tokens, which may be in files of their own or in the environment, so that the configuration can be shown.

use std::path::Path;

use super::nodes::LineOf;
use super::passwords::{PasswordFile, Passwords};
use super::problem::Problem;
use super::{Config, LoadedConfig};

/// Refuses a secret that has both a value and a file.
pub fn check(config: &Config, line: LineOf<'_>, problems: &mut Vec<Problem>) {
    for (key, value, file) in [
        ("requirepass", &config.requirepass, &config.requirepass_file),
        ("admin_token", &config.admin_token, &config.admin_token_file),
    ] {
        if value.is_some() && file.is_some() {
            let text = format!("directive \"{key}_file\" excludes \"{key}\"");
            problems.push(Problem { line: line(&format!("{key}_file")), text });
        }
    }
}

/// Replaces each file of a secret by the secret itself.
pub fn look_up(loaded: &mut LoadedConfig, problems: &mut Vec<Problem>) {
    for (key, why) in loaded.config.read_secrets() {
        let line = loaded.line(key).or_else(|| loaded.line(key.strip_suffix("_file").unwrap_or(key)));
        problems.push(Problem { line, text: format!("directive \"{key}\" {why}") });
    }
    for (key, secret) in [("requirepass", &loaded.config.requirepass), ("admin_token", &loaded.config.admin_token)] {
        if secret.as_ref().is_some_and(|secret| secret.trim() != secret) {
            let line = loaded.line(key).or_else(|| loaded.line(&format!("{key}_file")));
            let text = format!("directive \"{key}\" starts or ends with white space, which is a part of the secret");
            loaded.warnings.push(Problem { line, text });
        }
    }
}

impl Config {
    /// Reads the secrets that are in files. Returns keys with their errors.
    pub fn read_secrets(&mut self) -> Vec<(&'static str, String)> {
        let mut errors = Vec::new();
        if let Some(path) = self.requirepass_file.take().filter(|_| self.requirepass.is_none()) {
            match PasswordFile::open(path) {
                Ok(file) => (self.requirepass, self.password_file) = (Some(file.in_use().current), Some(file.into())),
                Err(why) => errors.push(("requirepass_file", why)),
            }
        }
        if let Some(path) = self.admin_token_file.take().filter(|_| self.admin_token.is_none()) {
            match from_file(&path) {
                Ok(token) => self.admin_token = Some(token),
                Err(why) => errors.push(("admin_token_file", why)),
            }
        }
        errors
    }
}

/// A secret has one line. Its line end and empty lines around it are not a part of it.
fn from_file(path: &Path) -> Result<String, String> {
    match Passwords::read(path)? {
        Passwords { current, next: None } => Ok(current),
        Passwords { next: Some(_), .. } => Err(format!("must have one line: {}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn secrets_are_in_files_or_in_the_environment() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("secret");
        let check = |keys: &str, wanted: Result<&str, &str>| {
            let keys = keys.replace("FILE", &path.display().to_string());
            let text = format!(
                "p:\n  listen: 127.0.0.1:1\n  dyn_listen: 127.0.0.1:2\n  tokens: 7\n  servers: 127.0.0.1:3:1\n{keys}"
            );
            let (mut loaded, mut problems) = crate::config::check::examine(&text);
            look_up(&mut loaded, &mut problems);
            let shown: Vec<String> = problems.iter().map(ToString::to_string).collect();
            let shown = shown.join(" | ").replace(&path.display().to_string(), "FILE");
            let got = if shown.is_empty() { Ok(loaded.config.requirepass.expect("a password")) } else { Err(shown) };
            assert_eq!(got.as_deref().map_err(String::as_str), wanted, "{keys}");
        };
        check("  requirepass: a", Ok("a"));
        check("  requirepass: a${b}", Ok("a${b}"));
        check(
            "  requirepass: ${NO_SUCH_VARIABLE}",
            Err(
                "line 6: directive \"requirepass\" needs the environment variable NO_SUCH_VARIABLE; to use the text as it \
                 is, write !literal before it",
            ),
        );
        let home = std::env::var("PATH").expect("a variable");
        check("  requirepass: ${PATH}", Ok(&home));
        for (content, wanted) in [
            ("secret\n", Ok("secret")),
            ("\u{feff}secret\r\n\r\n", Ok("secret")),
            ("${PATH}", Ok("${PATH}")),
            ("two words\r\n", Ok("two words")),
            ("\n", Err("line 6: directive \"requirepass_file\" must have one line: FILE")),
            ("a\nb\n", Err("line 6: directive \"requirepass_file\" must have one line: FILE")),
        ] {
            fs::write(&path, content).expect("written");
            check("  requirepass_file: FILE", wanted);
        }
        check(
            "  requirepass_file: FILE\n  requirepass: a",
            Err("line 6: directive \"requirepass_file\" excludes \"requirepass\""),
        );
        fs::remove_file(&path).expect("it was there");
        let missing = "line 6: directive \"requirepass_file\" names FILE, which cannot be read: No such file or directory (os error 2)";
        check("  requirepass_file: FILE", Err(missing));
    }
}
