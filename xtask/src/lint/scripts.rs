//! Lints Python and JavaScript files with ruff and eslint, and checks the types of those that are not tests with mypy
//! and tsc. PHP files get phpcs, and Go files gofmt and go vet. A tool is installed in the user's cache when the first
//! file needs it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, bail};

use crate::setup::{self, clients, conda, languages};
use crate::{shell, tidy};

/// These files are older than the checks, and stay as they are. Add no file here.
const EXEMPT: &[&str] = &[
    "tests/e2e/clients/ioredis.js",
    "tests/e2e/clients/ioredis_cluster.js",
    "tests/e2e/clients/page.js",
    "tests/e2e/clients/pymemcache_py.py",
    "tests/e2e/clients/redis_py.py",
    "tests/e2e/clients/redis_py_cluster.py",
    "tests/e2e/clients/redis_py_pool.py",
];

/// A program that checks files.
struct Checker {
    name: &'static str,
    extensions: &'static [&'static str],
    checks_tests: bool,
    /// Installs the program if it is missing, and returns its command without the file. The flag is `--fix`.
    command: fn(bool) -> Result<Command>,
}

const PYTHON: &[&str] = &["py", "pyi"];
const JAVASCRIPT: &[&str] = &["js", "cjs", "mjs"];

const CHECKERS: &[Checker] = &[
    Checker { name: "ruff", extensions: PYTHON, checks_tests: true, command: ruff },
    Checker { name: "mypy", extensions: PYTHON, checks_tests: false, command: mypy },
    Checker { name: "eslint", extensions: JAVASCRIPT, checks_tests: true, command: eslint },
    Checker { name: "tsc", extensions: JAVASCRIPT, checks_tests: false, command: tsc },
    Checker { name: "phpcs", extensions: &["php"], checks_tests: true, command: phpcs },
    Checker { name: "gofmt", extensions: &["go"], checks_tests: true, command: gofmt },
    Checker { name: "go vet", extensions: &["go"], checks_tests: true, command: go_vet },
];

/// The rules of eslint. The file is written beside the packages that it imports.
const ESLINT_CONFIG: &str = "\
import js from '@eslint/js';
import globals from 'globals';
export default [js.configs.recommended, { languageOptions: { globals: { ...globals.node, ...globals.browser } } }];
";

impl Checker {
    fn checks(&self, path: &Path) -> bool {
        self.extensions.iter().any(|extension| path.extension() == Some(extension.as_ref()))
            && !EXEMPT.iter().any(|exempt| path == Path::new(exempt))
            && (self.checks_tests || !path.iter().any(|part| part == "tests"))
    }
}

/// Runs every checker on every file that it applies to, and reports all failures.
pub fn check(fix: bool) -> Result<()> {
    let mut failed = Vec::new();
    for path in tidy::files()?.iter().filter(|path| shell::root().join(path).is_file()) {
        let text = fs::read_to_string(shell::root().join(path)).unwrap_or_default();
        let interpreter = text.strip_prefix("#!").and_then(|rest| rest.lines().next()).unwrap_or_default();
        if path.extension().is_none() && ["python", "node"].iter().any(|name| interpreter.contains(name)) {
            failed.push(format!("{} needs an extension, by which its checkers are chosen", path.display()));
        }
        // One file at a time: scripts are programs of their own, and may use the same names.
        for checker in CHECKERS.iter().filter(|checker| checker.checks(path)) {
            if shell::run((checker.command)(fix)?.arg(Path::new(".").join(path))).is_err() {
                failed.push(format!("{} rejects {}", checker.name, path.display()));
            }
        }
    }
    if !failed.is_empty() {
        bail!("{}", failed.join("; "));
    }
    Ok(())
}

fn ruff(fix: bool) -> Result<Command> {
    let mut command = shell::program(&pip_install("ruff==0.17.9")?.join("bin/ruff").to_string_lossy());
    command.args(["check", "--quiet", "--isolated", "--no-cache", "--line-length=120"]);
    command.args(["--select=E,F,W,B,I,UP", "--target-version=py39"]).args(fix.then_some("--fix"));
    Ok(command)
}

fn mypy(_: bool) -> Result<Command> {
    let place = pip_install("mypy==2.5.0")?;
    let mut command = shell::program("python3");
    command.env("PYTHONPATH", &place).args(["-m", "mypy", "--strict", "--ignore-missing-imports", "--cache-dir"]);
    command.arg(place.join("cache"));
    Ok(command)
}

fn eslint(fix: bool) -> Result<Command> {
    let place = npm_install(&["eslint@10.17.0", "@eslint/js@10.0.1", "globals@17.16.0"])?;
    let config = place.join("eslint.config.mjs");
    fs::write(&config, ESLINT_CONFIG)?;
    let mut command = shell::program(&place.join("node_modules/.bin/eslint").to_string_lossy());
    command.arg("--config").arg(config).arg("--max-warnings=0").args(fix.then_some("--fix"));
    Ok(command)
}

fn tsc(_: bool) -> Result<Command> {
    let modules = npm_install(&["typescript@7.1.2", "@types/node@26.6.13"])?.join("node_modules");
    let mut command = shell::program(&modules.join(".bin/tsc").to_string_lossy());
    command.args(["--noEmit", "--allowJs", "--checkJs", "--strict", "--skipLibCheck", "--target", "es2025"]);
    command.args(["--module", "nodenext", "--types", "node", "--typeRoots"]).arg(modules.join("@types"));
    Ok(command)
}

fn phpcs(_: bool) -> Result<Command> {
    let place = languages::unpack(None, "php-codesniffer")?;
    let mut command = shell::program(&languages::php()?.to_string_lossy());
    command.arg("-d").arg(format!("include_path=\"{}\"", place.join("usr/share/php").display()));
    // The code of phpcs itself uses forms that this newer PHP deprecates.
    command.args(["-d", "error_reporting=E_ALL&~E_DEPRECATED"]);
    command.arg(place.join("usr/bin/phpcs")).arg("--standard=PSR12");
    Ok(command)
}

fn gofmt(fix: bool) -> Result<Command> {
    let mut command = languages::go("gofmt")?;
    command.arg(if fix { "-w" } else { "-d" });
    Ok(command)
}

fn go_vet(_: bool) -> Result<Command> {
    let mut command = languages::go("go")?;
    command.arg("vet");
    Ok(command)
}

fn pip_install(package: &str) -> Result<PathBuf> {
    install_once(package, |place| {
        conda::python()?;
        shell::run(clients::pip_install(place).args(["--no-compile", package]))
    })
}

fn npm_install(packages: &[&str]) -> Result<PathBuf> {
    install_once(&packages.join(" "), |place| {
        conda::node()?;
        fs::write(place.join("package.json"), "{ \"private\": true }\n")?;
        let mut command = shell::program("npm");
        command.arg("--prefix").arg(place).args(["install", "--no-audit", "--no-fund", "--ignore-scripts"]);
        shell::run(command.args(packages))
    })
}

/// Returns the directory of these packages, which is named after them and their versions.
fn install_once(packages: &str, install: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    let words = packages.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '.');
    let name = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-");
    setup::install_once(&name, packages, install)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_scripts_get_a_linter_and_programs_a_type_checker() {
        let check = |path: &str, expected: &[&str]| {
            let checkers = CHECKERS.iter().filter(|checker| checker.checks(Path::new(path)));
            assert_eq!(checkers.map(|checker| checker.name).collect::<Vec<_>>(), expected, "{path}");
        };
        check("packaging/tool.py", &["ruff", "mypy"]);
        check("tests/e2e/clients/new.py", &["ruff"]);
        check("dynomite-user/src/admin/page/page.mjs", &["eslint", "tsc"]);
        check("tests/e2e/clients/new.js", &["eslint"]);
        check("tests/e2e/clients/page.js", &[]);
        check("tests/apps/php/new.php", &["phpcs"]);
        check("tests/apps/go/new.go", &["gofmt", "go vet"]);
        check("conf/dashboard.json", &[]);
    }

    #[test]
    fn exempt_files_exist() {
        for path in EXEMPT {
            assert!(shell::root().join(path).is_file(), "remove {path} from the list");
        }
    }
}
