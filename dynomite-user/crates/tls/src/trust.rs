//! Verifies the certificates of datastores, clients and operators against `ca`.
//! Owns: the one exception to the rules of webpki. A self-signed certificate that stands in `ca` is accepted although it is
//! marked as a CA, as `openssl req -x509` makes it and as OpenSSL accepts it. Its key could sign any other certificate
//! anyway.

use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DistinguishedName, Error, OtherError, RootCertStore};

use super::provider;
use crate::signatures::signature_methods;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCertificate {
    Required,
    Optional,
}

pub(crate) fn server_verifier(roots: Arc<RootCertStore>) -> Arc<dyn ServerCertVerifier> {
    Arc::new(ServerTrust { roots, algorithms: provider().signature_verification_algorithms })
}

pub(crate) fn client_verifier(
    roots: Arc<RootCertStore>,
    need: ClientCertificate,
) -> Result<Arc<dyn ClientCertVerifier>, String> {
    let chain = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider()).build();
    Ok(Arc::new(ClientTrust { chain: chain.map_err(|error| format!("ca cannot be used: {error}"))?, roots, need }))
}

/// Returns true if the certificate has the subject and the key of a CA that may sign any name.
fn is_root(roots: &RootCertStore, certificate: &CertificateDer<'_>) -> bool {
    webpki::anchor_from_trusted_cert(certificate)
        .is_ok_and(|anchor| anchor.name_constraints.is_none() && roots.roots.contains(&anchor))
}

/// Makes the exception. webpki checks the validity period first, so a certificate with this error has not expired.
fn or_root(result: Result<(), Error>, roots: &RootCertStore, certificate: &CertificateDer<'_>) -> Result<(), Error> {
    match &result {
        Err(Error::InvalidCertificate(CertificateError::Other(OtherError(error))))
            if matches!(error.downcast_ref::<webpki::Error>(), Some(webpki::Error::CaUsedAsEndEntity))
                && is_root(roots, certificate) =>
        {
            Ok(())
        }
        _ => result,
    }
}

#[derive(Debug)]
struct ServerTrust {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ServerTrust {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let signed =
            verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, self.algorithms.all);
        or_root(signed, &self.roots, certificate)?;
        match verify_server_name(&parsed, name) {
            // `openssl req -x509` writes no subject alternative name. The key in `ca` identifies the server.
            Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext { presented, .. }))
                if presented.is_empty() && is_root(&self.roots, certificate) => {}
            result => result?,
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!();
}

#[derive(Debug)]
struct ClientTrust {
    chain: Arc<dyn ClientCertVerifier>,
    roots: Arc<RootCertStore>,
    need: ClientCertificate,
}

impl ClientCertVerifier for ClientTrust {
    fn client_auth_mandatory(&self) -> bool {
        self.need == ClientCertificate::Required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let signed = self.chain.verify_client_cert(certificate, intermediates, now).map(drop);
        or_root(signed, &self.roots, certificate).map(|()| ClientCertVerified::assertion())
    }

    signature_methods!();
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};
    use rustls::pki_types::pem::PemObject as _;

    use super::*;
    use crate::reason;
    use crate::testing::Authority;

    /// All of these have the same subject.
    fn self_signed(names: &[&str], until_year: i32) -> CertificateDer<'static> {
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(names).expect("valid names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(until_year, 1, 1);
        params.self_signed(&KeyPair::generate().expect("a key")).expect("signed").der().clone()
    }

    /// Returns the results for the server `redis.example` and for a client that show this certificate.
    fn verify(shown: &CertificateDer<'_>, ca: &CertificateDer<'_>) -> [Result<(), String>; 2] {
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone()).expect("valid");
        let (roots, now) = (Arc::new(roots), UnixTime::now());
        let name = ServerName::try_from("redis.example").expect("a name");
        let server = server_verifier(roots.clone()).verify_server_cert(shown, &[], &name, &[], now).map(drop);
        let clients = client_verifier(roots, ClientCertificate::Required).expect("a CA");
        [server, clients.verify_client_cert(shown, &[], now).map(drop)].map(|result| result.map_err(|e| reason(&e)))
    }

    #[test]
    fn a_self_signed_certificate_in_ca_is_accepted() {
        for names in [&[][..], &["redis.example"]] {
            let certificate = self_signed(names, 2100);
            assert_eq!(verify(&certificate, &certificate), [Ok(()), Ok(())], "{names:?}");
        }
    }

    #[test]
    fn its_key_its_validity_period_and_its_names_are_checked() {
        let (listed, other_key) = (self_signed(&[], 2100), self_signed(&[], 2100));
        assert!(verify(&other_key, &listed).iter().all(Result::is_err));
        let expired = self_signed(&[], 2020);
        let error = Err("the certificate has expired on 2020-01-01".to_owned());
        assert_eq!(verify(&expired, &expired), [error.clone(), error]);
        let other_name = self_signed(&["other.example"], 2100);
        let error = Err("the certificate is for other.example, which is not redis.example".to_owned());
        assert_eq!(verify(&other_name, &other_name), [error, Ok(())]);
    }

    #[test]
    fn a_server_certificate_that_a_ca_has_signed_needs_the_name() {
        let authority = Authority::create();
        let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).expect("PEM");
        let [server, _] = verify(&der(&authority.issue(&[]).certificate), &der(&authority.certificate));
        assert!(server.is_err_and(|why| why.contains("no subject alternative name")));
    }
}
