//! The certificates of the cluster's nodes: signed by the cluster's CA, and issued for a member.
//!
//! A certificate is a member's if it has the member's host as in `dyn_seeds` (a DNS name or an IP address), or the URI
//! `dynomite://datacenter/rack/token`. A connecting node may be any member; the node that is connected must be the one
//! that was meant.

use std::error::Error;
use std::fmt;
use std::sync::{Arc, Mutex};

use dynomite_base::lock;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DistinguishedName, OtherError, RootCertStore};
use webpki::EndEntityCert;

use super::validity;
use crate::signatures::signature_methods;

/// The names of one node, of which a certificate needs one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberNames {
    /// `None`: it is neither an address nor a valid DNS name.
    pub host: Option<ServerName<'static>>,
    uris: Vec<String>,
}

impl MemberNames {
    pub fn new(host: &str, datacenter: &str, rack: &str, tokens: impl IntoIterator<Item = u32>) -> MemberNames {
        let uri = |token: u32| format!("dynomite://{datacenter}/{rack}/{token}");
        MemberNames { host: ServerName::try_from(host.to_owned()).ok(), uris: tokens.into_iter().map(uri).collect() }
    }

    pub fn has(&self, certificate: &EndEntityCert<'_>) -> bool {
        let is_host = |host| certificate.verify_is_valid_for_subject_name(host).is_ok();
        self.host.as_ref().is_some_and(is_host)
            || certificate.valid_uri_names().any(|uri| self.uris.iter().any(|own| own == uri))
    }
}

/// All members of the cluster at this time.
#[derive(Debug, Default)]
pub struct CertifiedMembers {
    present: Mutex<Arc<[MemberNames]>>,
    /// Nodes that have left and may come back.
    expected: Mutex<Arc<[MemberNames]>>,
}

impl CertifiedMembers {
    pub fn set(&self, members: impl IntoIterator<Item = MemberNames>) {
        *lock(&self.present) = members.into_iter().collect();
    }

    pub fn set_expected(&self, members: impl IntoIterator<Item = MemberNames>) {
        *lock(&self.expected) = members.into_iter().collect();
    }

    fn all(&self) -> Vec<MemberNames> {
        let (present, expected) = (lock(&self.present).clone(), lock(&self.expected).clone());
        present.iter().chain(&*expected).cloned().collect()
    }
}

/// The certificate is valid, but issued for another host.
#[derive(Debug)]
struct NotAMember {
    wanted: String,
    names: String,
}

impl fmt::Display for NotAMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the certificate is for {}, which is not {}", self.names, self.wanted)
    }
}

impl Error for NotAMember {}

/// Checks that the certificate is that of one of `members`.
fn check_name(certificate: &CertificateDer<'_>, members: &[MemberNames], wanted: &str) -> Result<(), rustls::Error> {
    let parsed = EndEntityCert::try_from(certificate).map_err(|_| CertificateError::BadEncoding)?;
    if members.iter().any(|member| member.has(&parsed)) {
        return Ok(());
    }
    let error = NotAMember { wanted: wanted.to_owned(), names: validity::names(&parsed) };
    Err(CertificateError::Other(OtherError(Arc::new(error))).into())
}

/// Checks a node that connects to us.
#[derive(Debug)]
pub struct AnyMember {
    /// Checks the certificate's issuer and validity period.
    pub chain: Arc<dyn ClientCertVerifier>,
    /// `None`: the certificate may have any name.
    pub members: Option<Arc<CertifiedMembers>>,
}

impl ClientCertVerifier for AnyMember {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self.chain.verify_client_cert(certificate, intermediates, now)?;
        if let Some(members) = &self.members {
            check_name(certificate, &members.all(), "a node of this cluster")?;
        }
        Ok(verified)
    }

    signature_methods!();
}

/// Checks a node to which we connect.
#[derive(Debug)]
pub struct OneMember {
    pub roots: Arc<RootCertStore>,
    pub algorithms: WebPkiSupportedAlgorithms,
    /// `None`: the certificate may have any name.
    pub member: Option<MemberNames>,
    /// A certificate that is accepted regardless of its issuer.
    pub trusted: Option<CertificateDer<'static>>,
}

impl OneMember {
    /// Checks the certificate's issuer and validity period.
    pub(crate) fn is_signed(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, self.algorithms.all)
    }
}

impl ServerCertVerifier for OneMember {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.trusted.as_ref() == Some(certificate) {
            return Ok(ServerCertVerified::assertion());
        }
        self.is_signed(certificate, intermediates, now)?;
        if let Some(member) = &self.member {
            let wanted = format!("{} and has no URI {}", host_text(member), member.uris.join(" or "));
            check_name(certificate, std::slice::from_ref(member), &wanted)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!();
}

fn host_text(member: &MemberNames) -> String {
    member.host.as_ref().map_or_else(|| "its host".to_owned(), |host| host.to_str().into_owned())
}
