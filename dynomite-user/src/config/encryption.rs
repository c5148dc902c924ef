//! Checks which connections are to be encrypted, and whether what this needs is there.
//! Owns: conflicts between the options of encryption. `lookup` reads the files.

use std::path::Path;

use dynomite_base::{ConfiguredAddress, HostPort};
use dynomite_cluster::{Seed, SeedProvider};
use dynomite_protocol::peer::encryption;
use dynomite_tls::{ClientTls, DatastoreTls, Files, Migration, OperatorTls, PeerTls, Policy, pem_key};

use super::Config;
use super::nodes::LineOf;
use super::problem::Problem;
use super::value::{KernelMode, Secure};

pub fn check(config: &Config, line: LineOf<'_>, warnings: &mut Vec<Problem>) -> Vec<Problem> {
    let mut problems = links(config, line, warnings);
    let mut refuse = |key: &str, text: &str| {
        problems.push(Problem { line: line(key), text: format!("directive \"{key}\" {text}") });
    };
    match (&config.tls_listen, &config.client_tls) {
        (Some(_), Files { certificate: Some(_), key: Some(_), .. }) => {}
        (Some(_), _) => refuse("tls_listen", "needs \"client_tls\" with certificate and key"),
        (None, files) if files.are_absent() => {}
        (None, _) => {
            let text = "directive \"client_tls\" has no effect without \"tls_listen\"".to_owned();
            warnings.extend(line("client_tls").map(|at| Problem::at(at, text)));
        }
    }
    if config.has_datastore_tls() {
        if config.datastore_tls.files.ca.is_none() {
            refuse("datastore_tls", "needs ca");
        }
        if let ConfiguredAddress::Unix(_) = config.datastore.address {
            refuse("datastore_tls", "is for a datastore with host and port, not for a unix socket");
        }
        if config.kernel.mode == KernelMode::Required {
            refuse("datastore_tls", "excludes \"kernel: {mode: required}\": the kernel cannot talk TLS to a datastore");
        }
    }
    if !config.stats_tls.are_absent() && !config.stats_tls.are_complete() {
        refuse("stats_tls", "needs certificate, key and ca");
    }
    if config.datastore_user.is_some() && line("requirepass").or(line("requirepass_file")).is_none() {
        refuse("datastore_user", "needs its password in \"requirepass\"");
    }
    problems
}

fn links(config: &Config, line: LineOf<'_>, warnings: &mut Vec<Problem>) -> Vec<Problem> {
    let files = &config.peer_tls.files;
    let mut warn = |key: &str, text: String| {
        let text = format!("directive \"{key}\" {text}");
        warnings.extend(line(key).map(|at| Problem::at(at, text)));
    };
    if files.are_absent() {
        let option = config.secure.name();
        match encrypted_links(config) {
            _ if config.secure == Secure::None => {}
            None => warn("secure_server_option", "has no effect: there are no such links".to_owned()),
            Some(links) => warn(
                "secure_server_option",
                format!(
                    "'{option}' gives {links} C Dynomite's encryption, with which anybody can still connect, and anybody with the key can \
                 read and change everything; write \"peer_tls\" when there are no C nodes"
                ),
            ),
        }
        if config.tls_migration != Migration::Require {
            warn("tls_migration", "has no effect without \"peer_tls\"".to_owned());
        }
        return Vec::new();
    }
    if !files.are_complete() {
        let text = "directive \"peer_tls\" needs certificate, key and ca".to_owned();
        return vec![Problem { line: line("peer_tls"), text }];
    }
    if config.secure == Secure::None {
        let text = "is only used by nodes that connect to this one: its own links are not encrypted while \
                    secure_server_option is none";
        warn("peer_tls", text.to_owned());
    } else if config.tls_migration != Migration::Require {
        let text = "lets any host connect in plaintext; write \"tls_migration: require\" when all nodes have TLS";
        warn("tls_migration", text.to_owned());
    }
    Vec::new()
}

impl Config {
    pub fn has_datastore_tls(&self) -> bool {
        self.datastore_tls != super::DatastoreTlsOptions::default()
    }

    /// Reads the certificate for clients, if any may connect with TLS.
    pub fn load_client_tls(&self) -> Result<Option<ClientTls>, String> {
        self.tls_listen.as_ref().map(|_| ClientTls::new(self.client_tls.clone())).transpose()
    }

    /// Reads the certificate for the stats port, if there is one.
    pub fn load_stats_tls(&self) -> Result<Option<OperatorTls>, String> {
        (!self.stats_tls.are_absent()).then(|| OperatorTls::new(self.stats_tls.clone())).transpose()
    }

    /// Reads the files for connections to the datastore, if these use TLS.
    pub fn load_datastore_tls(&self) -> Result<Option<DatastoreTls>, String> {
        let ConfiguredAddress::Tcp(HostPort { host, .. }) = &self.datastore.address else { return Ok(None) };
        if !self.has_datastore_tls() {
            return Ok(None);
        }
        let super::DatastoreTlsOptions { files, server_name } = &self.datastore_tls;
        DatastoreTls::new(files.clone(), server_name.as_ref().unwrap_or(host)).map(Some)
    }

    /// Reads the key of C Dynomite's encryption, if links may use it. A link that is to be encrypted and cannot be would never
    /// be used, and its peer would miss every write. So this is an error. Otherwise the key only serves nodes that encrypt
    /// although this one does not.
    pub fn load_c_encryption(&self) -> Result<Option<encryption::CipherSettings>, String> {
        let links = encrypted_links(self);
        let path = match (&self.pem_key_file, &links) {
            _ if !self.peer_tls.files.are_absent() => return Ok(None),
            (None, None) => return Ok(None),
            (Some(path), _) => path.as_path(),
            (None, Some(_)) => Path::new(PEM_KEY_FILE),
        };
        match (pem_key::read(path), links) {
            (Ok(shared_key), _) => Ok(Some(encryption::CipherSettings { shared_key, buffer_bytes: self.mbuf_size })),
            (Err(_), None) => Ok(None),
            (Err(why), Some(links)) => Err(format!(
                "{why}; secure_server_option '{}' encrypts {links}, which needs this key or \"peer_tls\"; write \
                 \"secure_server_option: none\" on every node if their network is safe without encryption",
                self.secure.name()
            )),
        }
    }

    /// Reads the certificate for links between nodes, if there is one.
    pub fn load_peer_tls(&self) -> Result<Option<PeerTls>, String> {
        let super::PeerTlsOptions { files, verify_name } = &self.peer_tls;
        if files.are_absent() {
            return Ok(None);
        }
        let secures_links = self.secure != Secure::None;
        let policy = Policy { secures_links, migration: self.tls_migration, verify_name: *verify_name };
        PeerTls::new(files.clone(), policy).map(Some)
    }
}

/// Where C Dynomite looks for the key.
const PEM_KEY_FILE: &str = "conf/dynomite.pem";

/// Describes the links that `secure_server_option` covers, if there are any.
fn encrypted_links(config: &Config) -> Option<String> {
    if config.secure == Secure::None {
        return None;
    }
    let is_covered = |seed: &&Seed| {
        let same_datacenter = seed.datacenter == config.datacenter;
        config.secure.covers(same_datacenter, seed.rack == config.rack)
    };
    let Some(first) = config.seeds.iter().find(is_covered) else {
        return match config.seed_provider {
            SeedProvider::Simple | SeedProvider::Unknown if config.enable_gossip => {
                Some("links to nodes that gossip finds".to_owned())
            }
            SeedProvider::Simple | SeedProvider::Unknown => None,
            provider => Some(format!("links to nodes of {}", provider.name())),
        };
    };
    let others = match config.seeds.iter().filter(is_covered).count() - 1 {
        0 => String::new(),
        1 => " and one other peer".to_owned(),
        others => format!(" and {others} other peers"),
    };
    Some(format!("the link to {}{others}", first.address()))
}
