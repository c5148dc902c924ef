//! The certificate authority of one cluster, for `dynomite init`.

use jiff::{Timestamp, tz::TimeZone};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

/// A certificate and its private key, in PEM format.
pub struct KeyedCertificate {
    pub certificate: String,
    pub key: String,
}

const AUTHORITY_DAYS: i64 = 20 * 365;
const NODE_DAYS: i64 = 5 * 365;

/// Returns the fields that all certificates have. The validity begins yesterday, for clocks that are behind.
fn params(names: Vec<String>, subject: &str, days: i64) -> Result<CertificateParams, rcgen::Error> {
    let midnight = |days: i64| {
        let date = (Timestamp::now() + jiff::SignedDuration::from_hours(24 * days)).to_zoned(TimeZone::UTC);
        date_time_ymd(date.year().into(), date.month() as u8, date.day() as u8)
    };
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, subject);
    (params.not_before, params.not_after) = (midnight(-1), midnight(days));
    Ok(params)
}

pub fn subject(cluster: &str) -> String {
    format!("Dynomite CA of {cluster}")
}

/// Returns true if one of these authorities has the name of a certificate's issuer. All are in PEM format.
pub fn has_issuer(authorities: &str, certificate: &str) -> bool {
    let Ok(certificate) = CertificateDer::from_pem_slice(certificate.as_bytes()) else { return false };
    let Ok(certificate) = webpki::EndEntityCert::try_from(&certificate) else { return false };
    CertificateDer::pem_slice_iter(authorities.as_bytes()).flatten().any(|authority| {
        webpki::anchor_from_trusted_cert(&authority).is_ok_and(|anchor| *anchor.subject == *certificate.issuer())
    })
}

fn authority_params(cluster: &str) -> Result<CertificateParams, rcgen::Error> {
    let mut params = params(Vec::new(), &subject(cluster), AUTHORITY_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok(params)
}

pub fn create(cluster: &str) -> Result<KeyedCertificate, rcgen::Error> {
    let key = KeyPair::generate()?;
    Ok(KeyedCertificate { certificate: authority_params(cluster)?.self_signed(&key)?.pem(), key: key.serialize_pem() })
}

/// Issues the certificate of a node. `cluster` and `authority_key` are those of `create`.
pub fn issue(cluster: &str, authority_key: &str, host: &str) -> Result<KeyedCertificate, rcgen::Error> {
    let issuer = Issuer::new(authority_params(cluster)?, KeyPair::from_pem(authority_key)?);
    let (mut params, key) = (params(vec![host.to_owned()], host, NODE_DAYS)?, KeyPair::generate()?);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    Ok(KeyedCertificate { certificate: params.signed_by(&key, &issuer)?.pem(), key: key.serialize_pem() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_authority_with_another_name_is_no_issuer() {
        let [own, other] = ["own", "other"].map(|cluster| create(cluster).unwrap());
        let issued = issue("own", &own.key, "host").unwrap().certificate;
        assert!(!has_issuer(&other.certificate, &issued));
        assert!(has_issuer(&(other.certificate + &own.certificate), &issued));
    }
}
