//! Addresses of sockets, as a configuration writes them and as they are after a lookup.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::{fmt, io};

use crate::log::shown;
use crate::value_error::ValueError;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort {
    pub host: String,
    pub port: u16,
}

impl HostPort {
    /// Returns the first address from the resolver. Blocks during the lookup.
    pub fn resolve(&self) -> io::Result<SocketAddr> {
        let mut addresses = (self.host.as_str(), self.port).to_socket_addrs()?;
        addresses.next().ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the name has no address"))
    }

    /// Returns the host at which a program on this machine reaches a listener with this address.
    pub fn local_host(&self) -> &str {
        if self.is_wildcard() { "127.0.0.1" } else { &self.host }
    }

    /// Returns true if it means all addresses of the machine.
    pub fn is_wildcard(&self) -> bool {
        matches!(self.host.as_str(), "0.0.0.0" | "::" | "*")
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// The address of a socket.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ConfiguredAddress {
    Tcp(HostPort),
    Unix(PathBuf),
}

impl Default for ConfiguredAddress {
    fn default() -> ConfiguredAddress {
        ConfiguredAddress::Tcp(HostPort::default())
    }
}

impl fmt::Display for ConfiguredAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConfiguredAddress::Tcp(address) => address.fmt(f),
            ConfiguredAddress::Unix(path) => path.display().fmt(f),
        }
    }
}

/// Parses `host:port`. It is split at the last colon, so IPv6 addresses may have brackets but do not need them.
pub fn host_port(text: &str) -> Result<HostPort, ValueError> {
    let (host_part, port_text) =
        text.rsplit_once(':').ok_or_else(|| ValueError::of("has an invalid \"hostname:port\" format string"))?;
    let port =
        port(port_text).ok_or_else(|| ValueError::of("has an invalid port in \"hostname:port\" format string"))?;
    Ok(HostPort { host: host(host_part)?, port })
}

/// Parses `host` or `host:port`. The port is 0 if there is none.
pub fn advertised(text: &str) -> Result<HostPort, ValueError> {
    let is_host_alone = text.parse::<IpAddr>().is_ok() || text.ends_with(']') || !text.contains(':');
    let address = match is_host_alone {
        true => HostPort { host: host(text)?, port: 0 },
        false => host_port(text)?,
    };
    match address.is_wildcard() {
        true => Err(ValueError::of("must be an address that leads to this node alone")),
        false => Ok(address),
    }
}

pub fn address(text: &str) -> Result<ConfiguredAddress, ValueError> {
    match text.starts_with('/') {
        true => unix(text),
        false => host_port(text).map(ConfiguredAddress::Tcp),
    }
}

/// Linux stores the path of a unix socket in 108 bytes, including a final zero.
const UNIX_PATH_BYTES_MAX: usize = 107;

pub fn unix(path: &str) -> Result<ConfiguredAddress, ValueError> {
    match path.len() {
        ..=UNIX_PATH_BYTES_MAX => Ok(ConfiguredAddress::Unix(path.into())),
        len => Err(ValueError::of(format!(
            "has a path of {len} bytes: Linux takes at most {UNIX_PATH_BYTES_MAX} for a unix socket"
        ))),
    }
}

pub fn port(text: &str) -> Option<u16> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok()).flatten().filter(|port| *port != 0)
}

/// Rejects what is left of quotes, lists, URLs and variables: no resolver would find such a host.
pub fn host_text(text: &str) -> Option<String> {
    let host = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    let is_foreign = |c: char| c.is_whitespace() || is_invisible(c) || "\"'“”‘’,;|/$#()[]{}<>".contains(c);
    let is_valid = !host.is_empty() && !host.contains(is_foreign) && (!host.contains(':') || is_ipv6(host));
    is_valid.then(|| host.to_owned())
}

fn host(text: &str) -> Result<String, ValueError> {
    host_text(text).ok_or_else(|| match text {
        "" => ValueError::of("has an invalid value"),
        _ => ValueError::of(format!("has an invalid value: '{}' is neither a host name nor an address", shown(text))),
    })
}

/// The address may have a zone: `fe80::1%eth0`.
pub fn is_ipv6(text: &str) -> bool {
    text.split_once('%').map_or(text, |(address, _)| address).parse::<Ipv6Addr>().is_ok()
}

/// Returns true for control characters, and for those without width that come along when text is copied from a web page.
pub fn is_invisible(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{ad}' | '\u{61c}' | '\u{feff}')
        || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}')
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Address {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Address::Tcp(address) => address.fmt(f),
            Address::Unix(path) => path.display().fmt(f),
        }
    }
}
