//! Certificates for tests.

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CertifiedKey, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    SanType, date_time_ymd, generate_simple_self_signed,
};

pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    /// In PEM format, as everything here.
    pub certificate: String,
}

pub struct Issued {
    pub certificate: String,
    pub key: String,
}

impl Authority {
    pub fn create() -> Authority {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        // OpenSSL takes a certificate with the name of its issuer for a self-signed one.
        params.distinguished_name.push(DnType::CommonName, "test authority");
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("signed");
        Authority { certificate: issuer.pem(), issuer }
    }

    /// Issues a certificate with these addresses, host names and URIs.
    pub fn issue(&self, names: &[&str]) -> Issued {
        self.issue_until(names, 2100)
    }

    /// The same, valid until the start of this year.
    pub(crate) fn issue_until(&self, names: &[&str], year: i32) -> Issued {
        let (uris, names): (Vec<&str>, Vec<&str>) = names.iter().partition(|name| name.contains("://"));
        let names: Vec<String> = names.into_iter().map(str::to_owned).collect();
        let mut params = CertificateParams::new(names).expect("valid names");
        let uri = |uri: &str| SanType::URI(uri.to_owned().try_into().expect("ASCII"));
        params.subject_alt_names.extend(uris.into_iter().map(uri));
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.not_after = date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("signed");
        Issued { certificate: certificate.pem(), key: key.serialize_pem() }
    }
}

impl Issued {
    pub fn self_signed(name: &str) -> Issued {
        let CertifiedKey { cert, signing_key } = generate_simple_self_signed([name.to_owned()]).expect("signed");
        Issued { certificate: cert.pem(), key: signing_key.serialize_pem() }
    }
}
