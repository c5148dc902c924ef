//! Passwords and tokens, which may be in files of their own or in the environment, so that the configuration can be shown.

use std::fs;
use std::path::Path;

use super::problem::Problem;
use super::{Config, LoadedConfig};

/// Replaces each reference by the secret itself.
pub fn look_up(loaded: &mut LoadedConfig, problems: &mut Vec<Problem>) {
    for (key, why) in loaded.config.read_secrets() {
        let line = loaded.line(key).or_else(|| loaded.line(key.strip_suffix("_file").unwrap_or(key)));
        problems.push(Problem { line, text: format!("directive \"{key}\" {why}") });
    }
}

impl Config {
    /// Reads secrets from where the configuration says that they are. Returns keys with their errors.
    pub fn read_secrets(&mut self) -> Vec<(&'static str, String)> {
        let secrets = [
            ("requirepass", "requirepass_file", &mut self.requirepass, &mut self.requirepass_file),
            ("admin_token", "admin_token_file", &mut self.admin_token, &mut self.admin_token_file),
        ];
        let mut errors = Vec::new();
        for (key, file_key, value, file) in secrets {
            let read = match (value.as_deref(), file.take()) {
                (Some(_), Some(_)) => Err((file_key, format!("excludes \"{key}\""))),
                (None, Some(path)) => from_file(&path).map(Some).map_err(|why| (file_key, why)),
                (Some(text), None) => from_environment(text).map(Some).map_err(|why| (key, why)),
                (None, None) => Ok(None),
            };
            match read {
                Ok(secret) => *value = secret,
                Err(error) => errors.push(error),
            }
        }
        errors
    }
}

/// A secret has one line. Editors and `echo` end it, which is not a part of it.
fn from_file(path: &Path) -> Result<String, String> {
    let text = fs::read_to_string(path).map_err(|error| format!("cannot be read: {}: {error}", path.display()))?;
    let text = text.strip_suffix('\n').unwrap_or(&text);
    let text = text.strip_suffix('\r').unwrap_or(text);
    match text.is_empty() || text.contains('\n') {
        true => Err(format!("must have one line: {}", path.display())),
        false => Ok(text.to_owned()),
    }
}

/// `${NAME}` is the value of a variable. Everything else is the secret itself.
pub fn from_environment(text: &str) -> Result<String, String> {
    let name = text.strip_prefix("${").and_then(|rest| rest.strip_suffix('}'));
    let Some(name) = name else { return Ok(text.to_owned()) };
    match std::env::var(name) {
        Ok(secret) if !secret.is_empty() => Ok(secret),
        _ => Err(format!("needs the environment variable {name}")),
    }
}

#[cfg(test)]
mod tests {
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
            Err("line 6: directive \"requirepass\" needs the environment variable NO_SUCH_VARIABLE"),
        );
        let home = std::env::var("PATH").expect("a variable");
        check("  requirepass: ${PATH}", Ok(&home));
        for (content, wanted) in [
            ("secret\n", Ok("secret")),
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
        let missing =
            "line 6: directive \"requirepass_file\" cannot be read: FILE: No such file or directory (os error 2)";
        check("  requirepass_file: FILE", Err(missing));
    }
}
