//! Checks a configuration against this machine: host names, paths of unix sockets, and certificates.
//! Separate from `check`, because the results depend on the machine and DNS lookups may take long.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use dynomite_base::{ConfiguredAddress, HostPort};
use dynomite_tls::{self as tls, MemberNames, Reload};

use super::problem::Problem;
use super::{Config, LoadedConfig, nodes, secrets, users};

/// Optional checks. The addresses to listen on and the files are always checked, because no node starts without them.
#[derive(Clone, Copy, Debug)]
pub struct Lookup {
    pub datastore: bool,
    /// Also check the names of peers. A node starts without them and keeps looking them up.
    pub seeds: bool,
}

pub(super) fn look_up(loaded: &mut LoadedConfig, problems: &mut Vec<Problem>, wanted: Lookup) {
    nodes::names::check(loaded, problems);
    secrets::look_up(loaded, problems);
    let config = &loaded.config;
    let listen = ("listen", tcp(&config.listen));
    let datastore = ("servers", tcp(&config.datastore.address).filter(|_| wanted.datastore));
    let others = [
        ("tls_listen", config.tls_listen.as_ref()),
        ("sentinel_listen", config.sentinel_listen.as_ref()),
        ("dyn_listen", Some(&config.dyn_listen)),
        ("stats_listen", Some(&config.stats_listen)),
    ];
    for (key, address) in [listen, datastore].into_iter().chain(others) {
        let error = address.and_then(unresolved);
        let text = |error| format!("directive \"{key}\" has an invalid value: {error}");
        problems.extend(error.map(|error| Problem { line: loaded.line(key), text: text(error) }));
    }
    if let ConfiguredAddress::Unix(path) = &config.listen {
        let text = |error| format!("directive \"listen\" has an invalid value: {error}");
        problems.extend(no_place(path).map(|error| Problem { line: loaded.line("listen"), text: text(error) }));
    }
    if wanted.datastore
        && let Some(listener) = own_datastore(config)
    {
        let text =
            format!("directive \"servers\" has the address of \"{listener}\": the node would be its own datastore");
        if problems.iter().all(|problem| problem.text != text) {
            problems.push(Problem { line: loaded.line("servers"), text });
        }
    }
    let mut warnings = certificates(loaded, problems);
    warnings.extend(users::look_up(loaded, problems));
    problems.sort_by_key(|problem| problem.line.unwrap_or(usize::MAX));
    loaded.warnings.extend(warnings);
    if wanted.seeds {
        for seed in &loaded.config.seeds {
            let text = |error| format!("directive \"dyn_seeds\" has a host that cannot be found now: {error}");
            loaded.warnings.extend(unresolved(&seed.address()).map(|error| Problem::at(seed.line, text(error))));
        }
        loaded.warnings.sort_by_key(|warning| warning.line.unwrap_or(usize::MAX));
    }
}

/// Reads the certificates, unless some are missing, which was reported before. Returns warnings.
fn certificates(loaded: &LoadedConfig, problems: &mut Vec<Problem>) -> Vec<Problem> {
    let config = &loaded.config;
    type Read = Result<Option<Box<dyn Reload>>, String>;
    fn boxed<T: Reload + 'static>(read: Option<T>) -> Option<Box<dyn Reload>> {
        read.map(|read| Box::new(read) as _)
    }
    let when = |is_complete: bool, read: &dyn Fn() -> Read| if is_complete { read() } else { Ok(None) };
    let has_identity = config.client_tls.certificate.is_some() && config.client_tls.key.is_some();
    let mut warnings = Vec::new();
    for (key, read) in [
        ("pem_key_file", config.load_c_encryption().map(|_| None)),
        ("stats_tls", when(config.stats_tls.are_complete(), &|| config.load_stats_tls().map(boxed))),
        ("peer_tls", when(config.peer_tls.files.are_complete(), &|| config.load_peer_tls().map(boxed))),
        ("client_tls", when(has_identity, &|| config.load_client_tls().map(boxed))),
        ("datastore_tls", when(config.datastore_tls.files.ca.is_some(), &|| config.load_datastore_tls().map(boxed))),
    ] {
        let problem = |text| Problem { line: loaded.line(key), text: format!("directive \"{key}\": {text}") };
        match read {
            Ok(Some(tls)) => warnings.extend(tls::warnings(&*tls).into_iter().map(problem)),
            Ok(None) => {}
            Err(error) => problems.push(problem(error)),
        }
    }
    warnings.extend(certificate_of_another(loaded));
    warnings
}

/// Returns a warning if the certificate for links between nodes has none of the names by which others may know this one.
fn certificate_of_another(loaded: &LoadedConfig) -> Option<Problem> {
    let config = &loaded.config;
    let tls = config.peer_tls.files.are_complete().then(|| config.load_peer_tls().ok()?)??;
    // Which address others use for a node that listens at all of its own is not known here.
    let named = || std::env::var(config.environment.variable("PUBLIC_HOSTNAME")).ok().filter(|name| !name.is_empty());
    let listens_at = || (!config.dyn_listen.is_wildcard()).then(|| config.dyn_listen.host.clone());
    let host = config.advertise.as_ref().map(|at| at.host.clone()).or_else(named).or_else(listens_at)?;
    let tokens = config.tokens.iter().map(|token| token.0);
    let own = MemberNames::new(&host, &config.datacenter, &config.rack, tokens);
    let names = tls.names_of_another(&own)?;
    // It may be known by a name that leads here.
    let address = HostPort { host: host.clone(), port: 0 }.resolve().ok();
    let leads_here = |name: &str| {
        let found = HostPort { host: name.to_owned(), port: 0 }.resolve().ok();
        found.is_some() && found == address
    };
    if names.split(", ").any(leads_here) {
        return None;
    }
    let text = format!(
        "directive \"peer_tls\": the certificate is for {names}, and this node is {host} and dynomite://{}/{}/{}: other nodes will \
         refuse it, unless their dyn_seeds have it by a name in the certificate",
        config.datacenter,
        config.rack,
        config.tokens.first().map_or(0, |token| token.0),
    );
    Some(Problem { line: loaded.line("peer_tls"), text })
}

fn tcp(address: &ConfiguredAddress) -> Option<&HostPort> {
    match address {
        ConfiguredAddress::Tcp(address) => Some(address),
        ConfiguredAddress::Unix(_) => None,
    }
}

fn unresolved(address: &HostPort) -> Option<String> {
    // Missing or invalid, which was reported before.
    if address.host.is_empty() || address.host.parse::<IpAddr>().is_ok() {
        return None;
    }
    let error = address.resolve().err()?;
    Some(format!("{}: {error}", address.host))
}

/// Returns why a unix socket cannot be created at this path.
fn no_place(path: &Path) -> Option<String> {
    let directory = path.parent().unwrap_or(path);
    match fs::metadata(directory) {
        Ok(found) if found.is_dir() => {}
        Ok(_) => return Some(format!("{} is not a directory", directory.display())),
        Err(error) => return Some(format!("{}: {error}", directory.display())),
    }
    let is_taken = fs::metadata(path).is_ok_and(|found| !found.file_type().is_socket());
    is_taken.then(|| format!("{} exists and is not a socket", path.display()))
}

/// Returns the option of our own listener to which the datastore's address leads on this machine.
fn own_datastore(config: &Config) -> Option<&'static str> {
    let ConfiguredAddress::Tcp(datastore) = &config.datastore.address else { return None };
    let listeners = [
        ("listen", tcp(&config.listen)),
        ("dyn_listen", Some(&config.dyn_listen)),
        ("stats_listen", Some(&config.stats_listen)),
    ];
    let listeners = listeners.into_iter().filter_map(|(name, listener)| Some((name, listener?)));
    let mut listeners = listeners.filter(|(_, listener)| listener.port == datastore.port).peekable();
    listeners.peek()?;
    let ip = datastore.resolve().ok()?.ip();
    // Names of the same address may differ.
    let leads_here = |listener: &HostPort| match listener.is_wildcard() {
        true => ip.is_loopback() || is_of_this_machine(ip),
        false => listener.resolve().is_ok_and(|address| address.ip() == ip),
    };
    listeners.find(|(_, listener)| leads_here(listener)).map(|(name, _)| name)
}

fn is_of_this_machine(ip: IpAddr) -> bool {
    let Ok(interfaces) = nix::ifaddrs::getifaddrs() else { return false };
    interfaces.filter_map(|interface| interface.address).any(|address| match ip {
        IpAddr::V4(ip) => address.as_sockaddr_in().is_some_and(|address| address.ip() == ip),
        IpAddr::V6(ip) => address.as_sockaddr_in6().is_some_and(|address| address.ip() == ip),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_datastore_that_is_the_node_itself_is_found_by_any_name() {
        let check = |datastore: &str, listener: Option<&str>| {
            let text = format!(
                "p:\n  listen: 0.0.0.0:8102\n  dyn_listen: 127.0.0.1:8101\n  tokens: 7\n  servers: {datastore}:1\n"
            );
            let config = crate::config::check::examine(&text).0.config;
            assert_eq!(own_datastore(&config), listener, "{datastore}");
        };
        check("127.0.0.1:8102", Some("listen"));
        check("127.0.0.1:8103", None);
        check("localhost:8101", Some("dyn_listen"));
        check("127.0.0.2:8101", None);
        // Reserved for documentation, so no machine has this address.
        check("192.0.2.1:8102", None);
    }
}
