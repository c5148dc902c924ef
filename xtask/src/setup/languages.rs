//! Provides PHP and Go from conda-forge, and their libraries from Debian.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use super::{conda, install_once};
use crate::apt::Apt;
use crate::shell;

pub fn php() -> Result<PathBuf> {
    Ok(conda::install("php", &["php=8.5"])?.join("bin/php"))
}

/// Returns the include path of Predis 2.4.
pub fn predis() -> Result<PathBuf> {
    Ok(unpack(Some("trixie"), "php-predis")?.join("usr/share/php"))
}

/// Returns the command of `go` or `gofmt`. It finds go-redis 5.2, and downloads no modules.
pub fn go(program: &str) -> Result<Command> {
    let place = conda::install("go", &["go-nocgo=1.26"])?;
    let mut command = shell::program(&place.join("bin").join(program).to_string_lossy());
    command.env("GOPATH", unpack(None, "golang-gopkg-redis.v5-dev")?.join("usr/share/gocode"));
    command.env("GOCACHE", place.join("cache")).env("GO111MODULE", "off").env("CGO_ENABLED", "0");
    // Without optimization the first build of the standard library is shorter.
    command.env("GOFLAGS", "'-gcflags=all=-N -l'").env_remove("GOROOT");
    Ok(command)
}

/// Returns the tree of a package that has only source files. `None` is the release of this machine.
pub fn unpack(release: Option<&'static str>, package: &str) -> Result<PathBuf> {
    install_once(package, release.unwrap_or("own"), |place| Apt::new(release)?.unpack(&[package], place))
        .with_context(|| format!("cannot get {package} from Debian"))
}
