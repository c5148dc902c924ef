//! Decides under which address the other nodes know this one.
//! Owns: the order of the sources. An address that means every address of a machine is never given to others.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use dynomite_base::{ConfiguredAddress, HostPort};
use dynomite_cluster::{Provider, ProviderSettings, Seed, Variable};
use dynomite_protocol::Protocol;

use crate::config::Config;

/// Returns the address that `advertise` names, else the name in the environment, else that of `dyn_listen`. If the node listens
/// at every address of its machine, it is the one from which the node reaches the others.
pub fn address(config: &Config, variable: Variable<'_>) -> HostPort {
    let port = &config.dyn_listen.port;
    let named = || variable(&config.environment.variable("PUBLIC_HOSTNAME")).filter(|name| !name.is_empty());
    if let Some(advertise) = &config.advertise {
        return advertise.clone();
    }
    if let Some(host) = named() {
        return HostPort { host, port: *port };
    }
    if !config.dyn_listen.is_wildcard() {
        return config.dyn_listen.clone();
    }
    let seeds = config.seeds.iter().filter_map(|seed| seed.host.parse::<IpAddr>().ok());
    let found = seeds.chain(ELSEWHERE).find_map(source_towards);
    // Without any network, others are on this machine.
    HostPort { host: found.unwrap_or(Ipv4Addr::LOCALHOST.into()).to_string(), port: *port }
}

/// Returns where clients reach this node, if those of Redis Cluster or Sentinel ask for that: what `advertise_clients` names, else the host that other
/// nodes know, with the port of `listen`. If that is a unix socket, `tls_listen` takes its place.
pub fn clients(config: &Config, variable: Variable<'_>) -> Option<(String, u16)> {
    let listen =
        if let ConfiguredAddress::Tcp(listen) = &config.listen { listen } else { config.tls_listen.as_ref()? };
    let HostPort { host, port } = for_clients(listen, config, variable);
    let named_port = config.advertise_clients.as_ref().map(|named| named.port).filter(|port| *port != 0);
    (config.protocol == Protocol::Resp).then(|| (host, named_port.unwrap_or(port)))
}

/// Returns where clients reach one of this node's listeners.
pub fn for_clients(listener: &HostPort, config: &Config, variable: Variable<'_>) -> HostPort {
    let host = match &config.advertise_clients {
        Some(named) => named.host.clone(),
        None if listener.is_wildcard() || config.advertise.is_some() => address(config, variable).host,
        None => listener.host.clone(),
    };
    HostPort { host, port: listener.port }
}

/// Addresses that no machine has (RFC 5737 and 3849): the way there begins at the interface that leads to other networks.
const ELSEWHERE: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// Returns the address from which this machine would send to another. Nothing is sent.
fn source_towards(ip: IpAddr) -> Option<IpAddr> {
    let any: SocketAddr = if ip.is_ipv4() { ([0; 4], 0).into() } else { ([0_u16; 8], 0).into() };
    let socket = UdpSocket::bind(any).ok()?;
    socket.connect((ip, 9)).ok()?;
    socket.local_addr().ok().map(|address| address.ip()).filter(|ip| !ip.is_unspecified())
}

/// Returns the seed provider of a configuration, unless that has only `dyn_seeds`. The error names a wrong variable.
pub fn seed_provider(config: &Config, variable: Variable<'_>) -> Result<Option<Provider>, String> {
    let HostPort { host, port } = address(config, variable);
    let own = Seed {
        name: host.clone(),
        host,
        port,
        rack: config.rack.clone(),
        datacenter: config.datacenter.clone(),
        tokens: config.tokens.clone(),
        line: 0,
    };
    let (provider, file, period) = (config.seed_provider, config.seed_file.clone(), config.gossip_interval);
    Provider::of(ProviderSettings { provider, file, period, stats_port: config.stats_listen.port, own }, variable)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::check;

    fn check_address(dyn_listen: &str, lines: &str, variables: &[(&str, &str)], wanted: &str) {
        let text = format!(
            "p:\n  listen: 127.0.0.1:8102\n  dyn_listen: {dyn_listen}\n  tokens: 7,9\n  servers: 127.0.0.1:1:1\n{lines}"
        );
        let config = check(&text).unwrap_or_else(|problems| panic!("{text}: {problems:?}")).config;
        let variable =
            |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, text)| text.to_string());
        assert_eq!(address(&config, &variable).to_string(), wanted, "{text}");
    }

    #[test]
    fn the_most_explicit_source_counts() {
        let aws = [("EC2_PUBLIC_HOSTNAME", "ec2-1"), ("PUBLIC_HOSTNAME", "other")];
        check_address("10.0.0.1:8101", "", &[], "10.0.0.1:8101");
        check_address("10.0.0.1:8101", "", &aws, "ec2-1:8101");
        check_address("10.0.0.1:8101", "  env: network\n", &aws, "other:8101");
        check_address("10.0.0.1:8101", "  advertise: n1\n", &aws, "n1:8101");
        check_address("10.0.0.1:8101", "  advertise: n1:9\n", &[], "n1:9");
    }

    #[test]
    fn cluster_clients_get_the_advertised_address() {
        let check_clients = |listen: &str, lines: &str, wanted: Option<&str>| {
            let text = format!(
                "p:\n  listen: {listen}\n  dyn_listen: 10.0.0.1:8101\n  tokens: 7\n  servers: 127.0.0.1:1:1\n{lines}"
            );
            let config = check(&text).unwrap_or_else(|problems| panic!("{text}: {problems:?}")).config;
            let announced = clients(&config, &|_| None).map(|(host, port)| format!("{host}:{port}"));
            assert_eq!(announced.as_deref(), wanted, "{text}");
        };
        check_clients("10.0.0.9:8102", "", Some("10.0.0.9:8102"));
        check_clients("10.0.0.9:8102", "  data_store: 1\n", None);
        check_clients("10.0.0.9:8102", "  hash: redis_cluster\n", Some("10.0.0.9:8102"));
        check_clients("0.0.0.0:8102", "  hash: redis_cluster\n", Some("10.0.0.1:8102"));
        check_clients("0.0.0.0:8102", "  hash: redis_cluster\n  advertise_clients: x\n", Some("x:8102"));
        check_clients("0.0.0.0:8102", "  hash: redis_cluster\n  advertise_clients: x:9\n", Some("x:9"));
        let tls = "  hash: redis_cluster\n  tls_listen: 10.0.0.7:8104\n  client_tls: {certificate: a, key: b}\n";
        check_clients("/run/dynomite.sock", tls, Some("10.0.0.7:8104"));
        check_clients("/run/dynomite.sock", &format!("{tls}  advertise_clients: x\n"), Some("x:8104"));
    }

    #[test]
    fn a_node_that_listens_everywhere_names_the_address_from_which_it_reaches_others() {
        let seeds = "  dyn_seeds:\n  - name:8101:r:d:1\n  - 127.0.0.2:8111:s:d:1\n";
        check_address("0.0.0.0:8101", seeds, &[], "127.0.0.1:8101");
        check_address("0.0.0.0:8101", seeds, &[("EC2_PUBLIC_HOSTNAME", "")], "127.0.0.1:8101");
    }
}
