//! The certificate authority of one cluster, for `dynomite init`.

use jiff::{Timestamp, tz::TimeZone};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};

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

fn authority_params(cluster: &str) -> Result<CertificateParams, rcgen::Error> {
    let mut params = params(Vec::new(), &format!("Dynomite CA of {cluster}"), AUTHORITY_DAYS)?;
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
