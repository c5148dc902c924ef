//! Parses the values of a configuration: addresses, datastores, seeds, choices.
//! Owns: the types in a `Config` and their text forms. Knows nothing of: the option to which a text belongs.

use dynomite_base::address::{host_port, host_text, port, unix};
use dynomite_base::{ConfiguredAddress, HostPort, ValueError};

/// The local datastore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfiguredDatastore {
    pub address: ConfiguredAddress,
    /// Its name in the stats document.
    pub name: String,
}

/// Parses `host:port:weight [name]` or `/path:weight [name]`. The weight exists for compatibility and is ignored.
pub fn datastore(text: &str) -> Result<ConfiguredDatastore, ValueError> {
    let format = || {
        ValueError::of(
            "has an invalid \"hostname:port:weight [name]\"or \"/path/unix_socket:weight [name]\" format string",
        )
    };
    let is_datastore = |word: &&str| {
        let (place, weight) = word.rsplit_once(':').unwrap_or_default();
        weight.parse::<u32>().is_ok() && (place.starts_with('/') || host_port(place).is_ok())
    };
    if text.split(|c: char| c.is_whitespace() || ",;".contains(c)).filter(is_datastore).count() > 1 {
        return Err(ValueError::of("has more than one datastore: a node has one"));
    }
    let (place, name) = match text.split_once(char::is_whitespace) {
        Some((place, name)) => (place, Some(name.trim())),
        None => (text, None),
    };
    let (place, weight) = place.rsplit_once(':').ok_or_else(format)?;
    if weight.is_empty() || place.is_empty() {
        return Err(format());
    }
    if place.starts_with('/') {
        // Dashboards expect the name to end with a colon.
        let name = name.map_or_else(|| format!("{place}:"), str::to_owned);
        return Ok(ConfiguredDatastore { address: unix(place)?, name });
    }
    let (host, port_text) = place.rsplit_once(':').ok_or_else(format)?;
    let port = port(port_text)
        .ok_or_else(|| ValueError::of("has an invalid port in \"hostname:port:weight [name]\" format string"))?;
    let host = host_text(host).ok_or_else(format)?;
    let name = name.map_or_else(|| format!("{host}:{port}"), str::to_owned);
    Ok(ConfiguredDatastore { address: ConfiguredAddress::Tcp(HostPort { host, port }), name })
}

macro_rules! choices {
    ($($(#[$meta:meta])* $name:ident { $($(#[$variant_meta:meta])* $variant:ident = $text:literal,)* })*) => {$(
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
        pub enum $name { $($(#[$variant_meta])* $variant,)* }

        impl $name {
            pub const NAMES: &[&str] = &[$($text,)*];

            pub fn name(self) -> &'static str {
                Self::NAMES[self as usize]
            }

            pub fn parse(text: &str) -> Option<$name> {
                match text {
                    $($text => Some($name::$variant),)*
                    _ => None,
                }
            }
        }
    )*};
}

choices! {
    /// The connections to peers that are encrypted.
    Secure {
        #[default]
        None = "none",
        /// Those to other racks and other datacenters.
        Rack = "rack",
        /// Those to other datacenters.
        Datacenter = "datacenter",
        All = "all",
    }
    /// The hosts that may connect to `dyn_listen` without a certificate.
    PeerAllow {
        /// Any host, unless clients need a password. Then members, and the nodes that know that password.
        #[default]
        Auto = "auto",
        Any = "any",
        /// Those at the address of a member.
        Members = "members",
    }
    LogFormat {
        #[default]
        Text = "text",
        /// An object for each line.
        Json = "json",
    }
    /// The paths of C Dynomite that are served although they change something.
    StatsLegacy {
        /// All, from everywhere.
        Any = "any",
        #[default]
        Local = "local",
        Off = "off",
    }
    /// Where a read is sent when the owner in this rack is down.
    ReadFailover {
        /// Nowhere.
        Off = "off",
        #[default]
        Racks = "racks",
        Datacenters = "datacenters",
    }
    /// How writes reach the other replicas.
    Replication {
        /// The log while the cluster has several racks and all nodes support it.
        #[default]
        Auto = "auto",
        Plain = "plain",
        Log = "log",
    }
    /// Whether a quorum write waits for the disks.
    Durability {
        #[default]
        Sync = "sync",
        Relaxed = "relaxed",
    }
    LocalClients {
        /// As far as the kernel passes the self-test.
        Auto = "auto",
        /// Also if FIONREAD does not count what clients receive over TCP.
        IgnoreFionread = "ignore_fionread",
        #[default]
        Off = "off",
    }
    HotKeysMode {
        /// Unless the datastore does not report changes.
        Auto = "auto",
        #[default]
        Off = "off",
    }
    KernelMode {
        /// As far as the kernel supports it.
        #[default]
        Auto = "auto",
        Off = "off",
        /// The node does not start without it.
        Required = "required",
    }
    Xdp {
        /// Native mode if possible, otherwise generic mode.
        #[default]
        Auto = "auto",
        Native = "native",
        Generic = "generic",
        Off = "off",
    }
    GuardMode {
        /// Only count packets that would be dropped.
        #[default]
        Observe = "observe",
        /// Drop packets that the guard rejects.
        Enforce = "enforce",
    }
}

impl Secure {
    /// Returns true if connections to a peer are encrypted, given whether it has the same datacenter and the same rack
    /// name.
    pub fn covers(self, same_datacenter: bool, same_rack: bool) -> bool {
        match self {
            Secure::None => false,
            Secure::Rack => !same_datacenter || !same_rack,
            Secure::Datacenter => !same_datacenter,
            Secure::All => true,
        }
    }
}

/// The address of a program that takes requests by HTTP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpUrl {
    pub host: String,
    pub port: u16,
    pub path: String,
}

impl std::fmt::Display for HttpUrl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "http://{}:{}{}", self.host, self.port, self.path)
    }
}

impl std::str::FromStr for HttpUrl {
    type Err = ValueError;

    /// Without a path it is the one at which collectors take traces.
    fn from_str(text: &str) -> Result<HttpUrl, ValueError> {
        let rest =
            text.strip_prefix("http://").ok_or_else(|| ValueError::of("is not a URL that begins with http://"))?;
        let (address, path) = rest.split_once('/').map_or((rest, ""), |(address, path)| (address, path));
        let HostPort { host, port } = host_port(address)?;
        let path = if path.is_empty() { "/v1/traces".to_owned() } else { format!("/{path}") };
        if path.contains(|c: char| c.is_whitespace() || c.is_control()) {
            return Err(ValueError::of("has a blank in its path"));
        }
        Ok(HttpUrl { host, port, path })
    }
}

#[cfg(test)]
mod tests {
    use dynomite_base::address::{address, advertised};
    use dynomite_ring::{Token, tokens_of};

    use super::*;

    fn check_address(text: &str, wanted: Result<&str, &str>) {
        match (address(text), wanted) {
            (Ok(address), Ok(wanted)) => assert_eq!(format!("{address:?}"), wanted, "{text}"),
            (Err(ValueError::Of(reason)), Err(wanted)) => assert_eq!(reason, wanted, "{text}"),
            (got, _) => panic!("{text}: {got:?}"),
        }
    }

    #[test]
    fn addresses() {
        check_address("0.0.0.0:8102", Ok(r#"Tcp(HostPort { host: "0.0.0.0", port: 8102 })"#));
        check_address("::1:8102", Ok(r#"Tcp(HostPort { host: "::1", port: 8102 })"#));
        check_address("[::1]:8102", Ok(r#"Tcp(HostPort { host: "::1", port: 8102 })"#));
        check_address("/tmp/s.sock", Ok(r#"Unix("/tmp/s.sock")"#));
        let format = Err("has an invalid \"hostname:port\" format string");
        let port = Err("has an invalid port in \"hostname:port\" format string");
        check_address("localhost", format);
        check_address("localhost:", port);
        check_address("localhost:0", port);
        check_address("localhost:65536", port);
        check_address("localhost:+1", port);
        check_address(":8102", Err("has an invalid value"));
    }

    #[test]
    fn an_advertised_address_leads_to_one_node() {
        let check = |text: &str, host: &str, port| {
            assert_eq!(advertised(text), Ok(HostPort { host: host.to_owned(), port }), "{text}");
        };
        check("10.0.0.1", "10.0.0.1", 0);
        check("node1.example.com:8103", "node1.example.com", 8103);
        check("fd00::1", "fd00::1", 0);
        check("[fd00::1]", "fd00::1", 0);
        check("[fd00::1]:8101", "fd00::1", 8101);
        for text in
            ["0.0.0.0", "0.0.0.0:8101", "::", "[::]:8101", "n:0", "n:", "a b", ":8101", "$POD_IP", "$(POD_IP)", "a,b"]
        {
            assert!(advertised(text).is_err(), "{text}");
        }
    }

    fn check_datastore(text: &str, address: &str, name: &str) {
        let datastore = datastore(text).unwrap_or_else(|reason| panic!("{text}: {reason:?}"));
        assert_eq!((datastore.address.to_string().as_str(), datastore.name.as_str()), (address, name), "{text}");
    }

    #[test]
    fn datastores() {
        check_datastore("127.0.0.1:6379:1", "127.0.0.1:6379", "127.0.0.1:6379");
        check_datastore("127.0.0.1:6379:1 redis", "127.0.0.1:6379", "redis");
        check_datastore("::1:6379:1", "::1:6379", "::1:6379");
        check_datastore("127.0.0.1:11211:1", "127.0.0.1:11211", "127.0.0.1:11211");
        check_datastore("/tmp/redis.sock:1", "/tmp/redis.sock", "/tmp/redis.sock:");
        check_datastore("/tmp/redis.sock:1 redis", "/tmp/redis.sock", "redis");
        for text in ["127.0.0.1", "127.0.0.1:6379", "127.0.0.1:6379:", ":6379:1", "/tmp/redis.sock", "a:0:1", "a:b:1"] {
            assert!(datastore(text).is_err(), "{text}");
        }
    }

    #[test]
    fn tokens_are_numbers() {
        assert_eq!(tokens_of("1,4294967295"), Ok(vec![Token(u32::MAX), Token(1)]));
        assert_eq!(tokens_of("00"), Ok(vec![Token(0)]));
        for text in ["", "1,", "a", "-5", "4294967296", "1 2"] {
            assert!(tokens_of(text).is_err(), "{text}");
        }
    }

    #[test]
    fn encryption_follows_the_distance() {
        let covers =
            |secure: Secure| [(true, true), (true, false), (false, true)].map(|(dc, rack)| secure.covers(dc, rack));
        assert_eq!(covers(Secure::None), [false, false, false]);
        assert_eq!(covers(Secure::Datacenter), [false, false, true]);
        assert_eq!(covers(Secure::Rack), [false, true, true]);
        assert_eq!(covers(Secure::All), [true, true, true]);
    }
}
