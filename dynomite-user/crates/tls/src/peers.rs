//! TLS between nodes: both ends show a certificate.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig};
use webpki::EndEntityCert;

use super::files::{Files, LoadedFiles, PresentedConfig, Reloadable};
use super::members::{AnyMember, CertifiedMembers, MemberNames, OneMember};
use super::{Connector, Reload, Watched, provider, reason, validity};

/// How far a cluster has come on its way from plaintext to TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Migration {
    /// Connect in plaintext, accept both.
    Accept,
    /// Connect with TLS, and in plaintext where the other end has none. Accept both.
    Prefer,
    /// Neither connect nor accept in plaintext.
    Require,
}

impl Migration {
    pub const NAMES: &[&str] = &["accept", "prefer", "require"];

    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    pub fn parse(text: &str) -> Option<Migration> {
        [Migration::Accept, Migration::Prefer, Migration::Require].into_iter().find(|one| one.name() == text)
    }
}

/// Keys and certificates for new connections, from one reading of the files.
struct Ready {
    server: Arc<ServerConfig>,
    /// The same certificate for the stats port, whose callers show none.
    for_operators: Arc<ServerConfig>,
    client: ClientConfig,
    roots: Arc<RootCertStore>,
    chain: Vec<CertificateDer<'static>>,
    authorities: Vec<CertificateDer<'static>>,
    /// The one of them that has signed `chain`.
    issuer: Option<CertificateDer<'static>>,
    /// Checks the certificates of connecting nodes, but not their names.
    verifier: Arc<dyn ClientCertVerifier>,
}

/// Stands for a host that has no valid name.
fn unnamed() -> ServerName<'static> {
    ServerName::from(IpAddr::V4(Ipv4Addr::UNSPECIFIED))
}

/// Which connections are to be encrypted.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// False: this node connects to all others in plaintext, and accepts it.
    pub secures_links: bool,
    pub migration: Migration,
    /// False: any certificate of the CA is good, whatever its name.
    pub verify_name: bool,
}

#[derive(Debug)]
pub struct PeerTls {
    policy: Policy,
    ready: Reloadable<Ready>,
    members: Arc<CertifiedMembers>,
}

impl PeerTls {
    /// Reads the files.
    pub fn new(files: Files, policy: Policy) -> Result<PeerTls, String> {
        let members = Arc::new(CertifiedMembers::default());
        let known = policy.verify_name.then(|| members.clone());
        let ready = Reloadable::new(files, move |files| ready(files.load()?, known.clone()))?;
        Ok(PeerTls { policy, ready, members })
    }

    /// Returns true if this node connects to others with TLS.
    pub fn connects(&self) -> bool {
        self.policy.migration != Migration::Accept
    }

    pub fn secures_links(&self) -> bool {
        self.policy.secures_links
    }

    /// Returns true if any host may connect in plaintext.
    pub fn accepts_plaintext(&self) -> bool {
        !self.secures_links() || self.policy.migration != Migration::Require
    }

    pub fn set_members(&self, members: impl IntoIterator<Item = MemberNames>) {
        self.members.set(members);
    }

    /// Sets nodes that are no members now, but may connect to become ones.
    pub fn set_expected(&self, members: impl IntoIterator<Item = MemberNames>) {
        self.members.set_expected(members);
    }

    /// Returns the names in our certificate if none of them is ours.
    pub fn names_of_another(&self, own: &MemberNames) -> Option<String> {
        let ready = self.ready.get();
        let certificate = EndEntityCert::try_from(ready.chain.first()?).ok()?;
        (self.policy.verify_name && !own.has(&certificate)).then(|| validity::names(&certificate))
    }

    /// Returns the names of the CAs that this node trusts, and of the one that has signed its certificate.
    pub fn authorities(&self) -> (Vec<String>, Option<String>) {
        let ready = self.ready.get();
        (
            ready.authorities.iter().filter_map(validity::key_name).collect(),
            ready.issuer.as_ref().and_then(validity::key_name),
        )
    }

    /// Returns the settings of connections that other nodes open.
    pub fn server(&self) -> Arc<ServerConfig> {
        self.ready.get().server.clone()
    }

    pub fn server_for_operators(&self) -> Arc<ServerConfig> {
        self.ready.get().for_operators.clone()
    }
}

impl Reload for PeerTls {
    fn files(&self) -> &dyn Watched {
        &self.ready
    }

    fn audience(&self) -> &'static str {
        "other nodes"
    }
}

impl PresentedConfig for Ready {
    fn chain(&self) -> &[CertificateDer<'static>] {
        &self.chain
    }

    fn issuer(&self) -> Option<&CertificateDer<'static>> {
        self.issuer.as_ref()
    }

    fn refusal(&self) -> Option<String> {
        let (first, rest) = self.chain.split_first()?;
        let now = UnixTime::now();
        let as_server = for_member(&self.roots, None).verify_server_cert(first, rest, &unnamed(), &[], now).map(drop);
        let as_client = || self.verifier.verify_client_cert(first, rest, now).map(drop);
        as_server.and_then(|()| as_client()).err().map(|error| reason(&error))
    }
}

/// Connects to one member.
#[derive(Debug)]
pub struct ToMember {
    pub tls: Arc<PeerTls>,
    pub member: MemberNames,
}

impl Connector for ToMember {
    fn connect(&self) -> Result<ClientConnection, rustls::Error> {
        let ready = self.tls.ready.get();
        let mut config = ready.client.clone();
        let member = self.tls.policy.verify_name.then(|| self.member.clone());
        config.dangerous().set_certificate_verifier(for_member(&ready.roots, member));
        // The verifier knows the name. This one is only sent along, if it is a DNS name.
        let name = self.member.host.clone().unwrap_or_else(unnamed);
        ClientConnection::new(Arc::new(config), name)
    }

    fn may_be_plain(&self) -> bool {
        self.tls.policy.migration == Migration::Prefer
    }
}

fn for_member(roots: &Arc<RootCertStore>, member: Option<MemberNames>) -> Arc<OneMember> {
    let algorithms = provider().signature_verification_algorithms;
    Arc::new(OneMember { roots: roots.clone(), algorithms, member, trusted: None })
}

fn ready(loaded: LoadedFiles, members: Option<Arc<CertifiedMembers>>) -> Result<Ready, String> {
    let (Some(identity), Some(roots)) = (loaded.identity, loaded.roots) else {
        return Err("certificate, key and ca are needed".to_owned());
    };
    let text = |error: rustls::Error| format!("certificate and key cannot be used: {}", reason(&error));
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider())
        .build()
        .map_err(|error| format!("ca cannot be used: {error}"))?;
    let mut server = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(text)?
        .with_client_cert_verifier(Arc::new(AnyMember { chain: verifier.clone(), members }))
        .with_single_cert(identity.chain.clone(), identity.key())
        .map_err(text)?;
    // A resumed session would skip the check of the certificate. Links are few and last long.
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    let for_operators = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(text)?
        .with_no_client_auth()
        .with_single_cert(identity.chain.clone(), identity.key())
        .map_err(text)?;
    let mut client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(text)?
        .dangerous()
        .with_custom_certificate_verifier(for_member(&roots, None))
        .with_client_auth_cert(identity.chain.clone(), identity.key())
        .map_err(text)?;
    client.resumption = Resumption::disabled();
    let (authorities, chain) = (loaded.authorities, identity.chain);
    let issuer = authorities.iter().find(|authority| has_signed(authority, &chain)).cloned();
    Ok(Ready {
        server: Arc::new(server),
        for_operators: Arc::new(for_operators),
        client,
        roots,
        chain,
        authorities,
        issuer,
        verifier,
    })
}

fn has_signed(authority: &CertificateDer<'static>, chain: &[CertificateDer<'static>]) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates([authority.clone()]);
    let verifier = for_member(&Arc::new(roots), None);
    chain.split_first().is_some_and(|(first, rest)| verifier.is_signed(first, rest, UnixTime::now()).is_ok())
}

#[cfg(test)]
mod tests;
