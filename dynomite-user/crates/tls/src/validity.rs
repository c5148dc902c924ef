//! The validity and the names of a certificate.

use std::time::Duration;

use jiff::Timestamp;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};
use sha1::{Digest as _, Sha1};
use webpki::EndEntityCert;

use super::provider;

/// How long before its end an operator is reminded of a certificate.
const REMINDER: Duration = Duration::from_hours(30 * 24);

/// Returns why others refuse this certificate at this time, if its own time is the reason. Those that lead to its issuer
/// count, too.
pub fn fault(chain: &[CertificateDer<'_>], now: UnixTime) -> Option<String> {
    chain.iter().find_map(|certificate| match check_time(certificate, now) {
        Some(Error::InvalidCertificate(error)) => describe(&error),
        _ => None,
    })
}

/// Returns a reminder if the certificate ends soon.
pub(crate) fn reminder(chain: &[CertificateDer<'_>], now: UnixTime) -> Option<String> {
    let then = UnixTime::since_unix_epoch(Duration::from_secs(now.as_secs()) + REMINDER);
    let end = chain.iter().find_map(|certificate| match check_time(certificate, then) {
        Some(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => Some(not_after),
        _ => None,
    })?;
    Some(format!("the certificate expires on {}", date(end)))
}

/// The same for a CA. Nodes go on accepting one that has expired, but other programs do not.
pub(crate) fn reminder_of_authority(authority: &CertificateDer<'_>, now: UnixTime) -> Option<String> {
    let end = end(authority).filter(|end| *end < now.as_secs() + REMINDER.as_secs())?;
    let verb = if end < now.as_secs() { "has expired" } else { "expires" };
    Some(format!("the CA {verb} on {}", date(UnixTime::since_unix_epoch(Duration::from_secs(end)))))
}

/// Returns the end of a certificate's validity, in seconds since 1970.
pub(crate) fn end(certificate: &CertificateDer<'_>) -> Option<u64> {
    match check_time(certificate, UnixTime::since_unix_epoch(Duration::from_secs(1 << 40)))? {
        Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => Some(not_after.as_secs()),
        _ => None,
    }
}

/// Returns a short name for the key of a CA. It tells CAs apart, and proves nothing.
pub(crate) fn key_name(authority: &CertificateDer<'_>) -> Option<String> {
    let anchor = webpki::anchor_from_trusted_cert(authority).ok()?;
    Some(dynomite_base::hex(&Sha1::digest(&*anchor.subject_public_key_info)[..8]))
}

/// Without any issuer the check always fails, but it begins with the time.
fn check_time(certificate: &CertificateDer<'_>, now: UnixTime) -> Option<Error> {
    let parsed = ParsedCertificate::try_from(certificate).ok()?;
    let algorithms = provider().signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&parsed, &RootCertStore::empty(), &[], now, algorithms).err()
}

/// Returns the text for an error that concerns the time.
pub fn describe(error: &CertificateError) -> Option<String> {
    match error {
        CertificateError::Expired => Some("the certificate has expired".to_owned()),
        CertificateError::ExpiredContext { not_after, .. } => {
            Some(format!("the certificate has expired on {}", date(*not_after)))
        }
        CertificateError::NotValidYet => Some("the certificate is not valid yet".to_owned()),
        CertificateError::NotValidYetContext { not_before, .. } => {
            Some(format!("the certificate is not valid before {}", date(*not_before)))
        }
        _ => None,
    }
}

fn date(time: UnixTime) -> String {
    let second = i64::try_from(time.as_secs()).ok().and_then(|second| Timestamp::from_second(second).ok());
    second.map_or_else(|| "an invalid date".to_owned(), |time| time.strftime("%Y-%m-%d").to_string())
}

/// Returns all names that the certificate has for a log: DNS names, addresses and URIs.
pub fn names(certificate: &EndEntityCert<'_>) -> String {
    // No certificate has this name, and the error lists those that it has.
    let nobody = ServerName::try_from("nobody.invalid").map(|name| certificate.verify_is_valid_for_subject_name(&name));
    match nobody {
        Ok(Err(webpki::Error::CertNotValidForName(names))) => plain(&names.presented),
        _ => plain(&[]),
    }
}

/// Returns names without the kind that the library writes around each: `DnsName("a.example")`.
pub fn plain(presented: &[String]) -> String {
    let value = |name: &String| {
        let (_, value) = name.split_once('(')?;
        Some(value.trim_end_matches(')').trim_matches('"').to_owned())
    };
    match presented.iter().filter_map(value).collect::<Vec<_>>().as_slice() {
        [] => "no name (it has no subject alternative name)".to_owned(),
        names => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::pem::PemObject as _;

    use super::*;
    use crate::testing::Authority;

    fn certificate(names: &[&str], year: i32) -> CertificateDer<'static> {
        let issued = Authority::create().issue_until(names, year);
        CertificateDer::from_pem_slice(issued.certificate.as_bytes()).expect("valid")
    }

    #[test]
    fn an_operator_learns_when_a_certificate_ends() {
        let chain = [certificate(&["a.example"], 2030)];
        let at = |date: &str| {
            let time: Timestamp = format!("{date}T12:00:00Z").parse().expect("a date");
            UnixTime::since_unix_epoch(Duration::from_secs(time.as_second() as u64))
        };
        assert_eq!((fault(&chain, at("2029-11-01")), reminder(&chain, at("2029-11-01"))), (None, None));
        assert_eq!(fault(&chain, at("2029-12-20")), None);
        assert_eq!(reminder(&chain, at("2029-12-20")).as_deref(), Some("the certificate expires on 2030-01-01"));
        assert_eq!(fault(&chain, at("2030-02-01")).as_deref(), Some("the certificate has expired on 2030-01-01"));
        assert_eq!(fault(&chain, at("1970-02-01")).as_deref(), Some("the certificate is not valid before 1975-01-01"));
    }

    #[test]
    fn all_names_are_listed() {
        let certificate = certificate(&["a.example", "10.0.0.2", "fd00::7", "dynomite://dc1/r1/7"], 2100);
        let parsed = EndEntityCert::try_from(&certificate).expect("valid");
        assert_eq!(names(&parsed), "a.example, 10.0.0.2, fd00::7, dynomite://dc1/r1/7");
    }
}
