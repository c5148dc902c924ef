//! The certificate authority of one cluster, for `dynomite init`.

use jiff::{Timestamp, tz::TimeZone};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData as _, date_time_ymd,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::validity;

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
        let date = (Timestamp::now() + jiff::SignedDuration::from_hours(24 * days)).to_zoned_datetime(TimeZone::UTC);
        date_time_ymd(date.year().into(), date.month() as u8, date.day() as u8)
    };
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, subject);
    (params.not_before, params.not_after) = (midnight(-1), midnight(days));
    Ok(params)
}

/// Creates a CA. Its subject is unique, because some programs try only the first of two CAs with one name.
pub fn create(cluster: &str) -> Result<KeyedCertificate, rcgen::Error> {
    let key = KeyPair::generate()?;
    let suffix = dynomite_base::hex(key.der_bytes().last_chunk::<4>().unwrap_or(&[0; 4]));
    let mut params = params(Vec::new(), &format!("Dynomite CA {suffix} of {cluster:.40}"), AUTHORITY_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok(KeyedCertificate { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
}

/// A CA with its private key.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// Its certificate alone, in PEM format.
    pub certificate: String,
    /// The name under which nodes report it.
    pub name: String,
}

impl Authority {
    /// Takes the one of these certificates that belongs to the key. Both are in PEM format.
    pub fn of(certificates: &str, key: &str) -> Result<Authority, String> {
        let key =
            KeyPair::from_pem(key).map_err(|_| "the key is not a private key in PEM format without a password")?;
        let has_key = |(_, certificate): &(&str, CertificateDer<'_>)| {
            let anchor = webpki::anchor_from_trusted_cert(certificate);
            anchor.is_ok_and(|anchor| anchor.subject_public_key_info.ends_with(key.der_bytes()))
        };
        let blocks = certificates.split_inclusive("-----END CERTIFICATE-----\n");
        let mut parsed = blocks.filter_map(|text| Some((text, CertificateDer::from_pem_slice(text.as_bytes()).ok()?)));
        let (text, certificate) = parsed.find(has_key).ok_or("no certificate belongs to the key")?;
        let issuer = Issuer::from_ca_cert_der(&certificate, key).map_err(|error| error.to_string())?;
        Ok(Authority {
            issuer,
            certificate: text.to_owned(),
            name: validity::key_name(&certificate).unwrap_or_default(),
        })
    }

    /// Issues the certificate of a node.
    pub fn issue(&self, host: &str) -> Result<KeyedCertificate, rcgen::Error> {
        let (mut params, key) = (params(vec![host.to_owned()], host, NODE_DAYS)?, KeyPair::generate()?);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        Ok(KeyedCertificate { certificate: params.signed_by(&key, &self.issuer)?.pem(), key: key.serialize_pem() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_selects_its_certificate() {
        let [own, other] = ["one", "one"].map(|cluster| create(cluster).unwrap());
        assert_eq!(Authority::of(&other.certificate, &own.key).err().unwrap(), "no certificate belongs to the key");
        let both = other.certificate + &own.certificate;
        let [found, second] = [&own.key, &other.key].map(|key| Authority::of(&both, key).unwrap());
        assert_eq!(found.certificate, own.certificate);
        assert_ne!(found.name, second.name);
    }
}
