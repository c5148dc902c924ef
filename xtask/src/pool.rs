//! Reads from a configuration what `run` needs: the addresses of the node and its datastore, and cargo features.
//! Errors are not reported here, because the daemon checks the file itself.

// The daemon's own code, so that both read a file in the same way without a build of the daemon's library.
#[path = "../../dynomite-user/crates/base/src/text_file.rs"]
mod text_file;
#[path = "../../dynomite-user/src/config/parse/variables.rs"]
#[cfg_attr(not(test), expect(dead_code, reason = "only the daemon warns"))]
mod variables;

use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use serde_yaml::Value;

use crate::shell;

const FILE_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, PartialEq, Eq)]
pub struct Pool {
    pub listen: ListenAddress,
    pub stats: ListenAddress,
    pub datastore: ListenAddress,
    pub memcache: bool,
    pub password: Option<String>,
    /// The cargo features of the daemon that this configuration uses.
    pub features: Vec<&'static str>,
}

/// Options that need a cargo feature, unless they are empty or `none`.
const FEATURES: &[(&str, &[&str])] = &[
    ("c-encryption", &["pem_key_file", "secure_server_option"]),
    ("otlp", &["trace_endpoint"]),
    ("tls", &["client_tls", "datastore_tls", "peer_tls", "stats_tls"]),
];

/// An address to listen on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenAddress {
    Tcp(String, u16),
    Unix(String),
}

impl Pool {
    pub fn read(file: &Path) -> Result<Pool> {
        let text = read(file)?;
        Pool::parse(&text).with_context(|| format!("cannot use {}", file.display()))
    }

    fn parse(text: &str) -> Result<Pool> {
        let Value::Mapping(top) = serde_yaml::from_str(text)? else { bail!("no pool in it") };
        // The other top-level keys hold anchors: they precede the pool, or start with `x-`.
        let is_pool = |key: &Value| !key.as_str().is_some_and(|key| key.starts_with("x-"));
        let (_, mut pool) = top.into_iter().max_by_key(|(key, _)| is_pool(key)).context("no pool in it")?;
        // One pass leaves the `<<` of a mapping that was merged.
        while pool.get("<<").is_some() {
            pool.apply_merge()?;
        }
        let word = |key: &str| scalar(key, &pool[key]).map_err(|why| anyhow!("`{key}` {why}"));
        let password = match word("requirepass_file")? {
            Some(path) => Some(read(&shell::root().join(path))?.trim_matches('\n').to_owned()),
            None => word("requirepass")?,
        };
        let listen = word("listen")?.context("no `listen` in it")?;
        let datastore = word("servers")?.context("no `servers` in it")?;
        // `host:port:weight name`: the weight and the name are not needed here.
        let datastore = datastore
            .split_whitespace()
            .next()
            .and_then(|entry| entry.rsplit_once(':'))
            .context("`servers` has no weight")?
            .0;
        Ok(Pool {
            listen: ListenAddress::parse(&listen)?,
            stats: ListenAddress::parse(word("stats_listen")?.as_deref().unwrap_or("0.0.0.0:22222"))?,
            datastore: ListenAddress::parse(datastore)?,
            memcache: word("data_store")?.as_deref() == Some("1"),
            password,
            features: FEATURES
                .iter()
                .filter(|(_, options)| options.iter().any(|option| is_set(&pool[*option])))
                .map(|(feature, _)| *feature)
                .collect(),
        })
    }
}

fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::String(text) => text != "none",
        Value::Mapping(entries) => entries.values().any(is_set),
        _ => true,
    }
}

fn read(file: &Path) -> Result<String> {
    text_file::read(file, FILE_BYTES_MAX).map_err(|why| anyhow!("{} {why}", file.display()))
}

/// Returns the value of an option with its environment variables expanded.
fn scalar(key: &str, value: &Value) -> Result<Option<String>, String> {
    let expand = if key == "requirepass" { variables::expand_secret } else { variables::expand };
    match value {
        Value::Sequence(list) => list.last().map_or(Ok(None), |last| scalar(key, last)),
        Value::Tagged(tagged) => match &tagged.value {
            Value::String(text) if tagged.tag == variables::LITERAL_TAG => Ok(Some(text.clone())),
            value => scalar(key, value),
        },
        Value::String(text) => expand(text, &variables::of_process).map(Some),
        Value::Number(number) => Ok(Some(number.to_string())),
        _ => Ok(None),
    }
}

impl ListenAddress {
    fn parse(text: &str) -> Result<ListenAddress> {
        if text.starts_with('/') {
            return Ok(ListenAddress::Unix(text.to_string()));
        }
        let Some((host, port)) = text.rsplit_once(':') else { bail!("`{text}` is not host:port") };
        Ok(ListenAddress::Tcp(host.to_string(), port.parse().with_context(|| format!("`{text}` has no port"))?))
    }

    /// Returns true if something accepts connections at this address.
    pub fn answers(&self) -> bool {
        match self {
            ListenAddress::Unix(path) => UnixStream::connect(path).is_ok(),
            ListenAddress::Tcp(..) => self
                .addresses()
                .iter()
                .any(|address| TcpStream::connect_timeout(address, Duration::from_secs(2)).is_ok()),
        }
    }

    /// Returns true if this program may start a server at this address.
    pub fn is_local(&self) -> bool {
        matches!(self, ListenAddress::Unix(_)) || self.addresses().iter().any(|address| address.ip().is_loopback())
    }

    /// Returns the address to which a client on this machine connects.
    pub fn to_reach(&self) -> (String, u16) {
        match self {
            ListenAddress::Unix(path) => (path.clone(), 0),
            ListenAddress::Tcp(host, port) if host == "0.0.0.0" || host == "::" => ("127.0.0.1".into(), *port),
            ListenAddress::Tcp(host, port) => (host.clone(), *port),
        }
    }

    fn addresses(&self) -> Vec<std::net::SocketAddr> {
        let (host, port) = self.to_reach();
        (host.as_str(), port).to_socket_addrs().map_or_default(Iterator::collect)
    }
}

impl std::fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ListenAddress::Unix(path) => write!(f, "{path}"),
            ListenAddress::Tcp(host, port) => write!(f, "{host}:{port}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: &str) {
        let said = match Pool::parse(text) {
            Ok(Pool { listen, stats, datastore, memcache, password, .. }) => {
                format!("{listen} {stats} {datastore} {memcache} {}", password.as_deref().unwrap_or("-"))
            }
            Err(error) => format!("{error:#}"),
        };
        assert_eq!(said, expected);
    }

    #[test]
    fn a_feature_is_built_if_the_configuration_uses_it() {
        let features =
            |lines: &str| Pool::parse(&format!("p:\n  listen: a:1\n  servers: a:2:1\n{lines}")).unwrap().features;
        assert_eq!(features("  secure_server_option: none\n  peer_tls:\n    ca:\n"), [""; 0]);
        assert_eq!(features("  secure_server_option: rack\n"), ["c-encryption"]);
        assert_eq!(features("  client_tls: {key: k.pem}\n  trace_endpoint: a:3\n"), ["otlp", "tls"]);
        let reference = read(&shell::root().join("conf/reference.yml")).unwrap();
        let options = reference.lines().filter_map(|line| Some(line.trim_start_matches([' ', '#']).split_once(':')?.0));
        for option in options.filter(|option| option.ends_with("_tls") && !option.contains(' ')) {
            assert_eq!(features(&format!("  {option}: {{ca: ca.pem}}\n")), ["tls"], "{option}");
        }
    }

    #[test]
    fn the_options_that_run_needs_are_found() {
        let start = "dyn_o_mite:\n  listen: 127.0.0.1:8102\n";
        check(
            &format!("{start}  servers:\n  - 127.0.0.1:6379:1 redis\n"),
            "127.0.0.1:8102 0.0.0.0:22222 127.0.0.1:6379 false -",
        );
        check(
            &format!("{start}  servers: ::1:6379:1\n  data_store: 1\n"),
            "127.0.0.1:8102 0.0.0.0:22222 ::1:6379 true -",
        );
        check(
            &format!("{start}  stats_listen: a:1\n  servers:\n  - /run/r.sock:1\n  requirepass: secret\n"),
            "127.0.0.1:8102 a:1 /run/r.sock false secret",
        );
        check(
            "a: &a {listen: 'a:1'}\nb: &b {<<: *a}\np:\n  <<: *b\n  servers: ${NO_SUCH_VARIABLE:-b}:2:1\n  \
             stats_listen: null\n  requirepass: !literal ${x}\nx-last: 1\n",
            "a:1 0.0.0.0:22222 b:2 false ${x}",
        );
        check("p:\n  listen: ${NO_SUCH_VARIABLE}\n", "`listen` needs the environment variable NO_SUCH_VARIABLE");
        check(start, "no `servers` in it");
        check("[]", "no pool in it");
    }
}
