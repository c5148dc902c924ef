//! TLS: certificates and keys from files, and the certificate that each party must have.
//! Owns: the settings of new connections, rebuilt when a file changes. Knows nothing of: sockets (`net::tls` is one
//! connection), config.

#[cfg(feature = "authority")]
pub mod authority;
mod clients;
mod datastore;
mod files;
mod members;
pub mod operators;
mod peers;
pub mod pem_key;
mod signatures;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod trust;
mod validity;

use std::fmt::Debug;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::{AlertDescription, CertificateError, ClientConnection, Error, OtherError};

pub use clients::ClientTls;
pub use datastore::DatastoreTls;
pub use files::{FileChange, Files, pem_text};
pub use members::MemberNames;
pub use operators::OperatorTls;
pub use peers::{Migration, PeerTls, Policy, ToMember};

/// Starts the TLS of outgoing connections.
pub trait Connector: Debug + Send + Sync {
    fn connect(&self) -> Result<ClientConnection, rustls::Error>;

    /// Returns true if a connection in plaintext may follow one on which the other end did not answer in TLS.
    fn may_be_plain(&self) -> bool {
        false
    }
}

/// Settings that are rebuilt when a file changes.
pub trait Reload: Send + Sync {
    fn files(&self) -> &dyn Watched;

    /// The parties to which the certificate is presented.
    fn audience(&self) -> &'static str;

    fn refresh(&self) -> FileChange {
        self.files().refresh()
    }

    fn refusal(&self) -> Option<String> {
        self.files().refusal()
    }
}

/// Files with our certificate, and what was made of them.
pub trait Watched: Send + Sync {
    /// Looks at the files, and reads them if they have changed.
    fn refresh(&self) -> FileChange;

    /// Returns why others will refuse our certificate.
    fn refusal(&self) -> Option<String>;

    /// Returns a reminder if our certificate ends soon.
    fn reminder(&self) -> Option<String>;

    /// Returns why the present files are not in use.
    fn unusable_change(&self) -> Option<String>;

    fn expiry(&self) -> Expiry;
}

/// The ends of the validity of our certificate and of its CA, in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    pub certificate: Option<u64>,
    pub authority: Option<u64>,
}

/// Returns what an operator should know about our certificate.
pub fn warnings(tls: &dyn Reload) -> Option<String> {
    let refused = tls.refusal().map(|error| format!("{} will refuse this node's certificate: {error}", tls.audience()));
    let unusable = || Some(format!("the files have changed and cannot be used: {}", tls.files().unusable_change()?));
    refused.or_else(unusable).or_else(|| tls.files().reminder())
}

/// Returns why a connection failed, in words for the log of either end.
pub fn reason(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(error) => match error {
            CertificateError::Other(OtherError(error)) => match error.downcast_ref::<webpki::Error>() {
                Some(webpki::Error::CaUsedAsEndEntity) => {
                    "the certificate is marked as a CA, and is not trusted itself: add it to ca, or use one that it has signed".to_owned()
                }
                Some(webpki::Error::UnsupportedCertVersion) => {
                    "the certificate is of X.509 version 1: issue it again with the extension subjectAltName".to_owned()
                }
                Some(error) => format!("the certificate is not valid: {error}"),
                None => error.to_string(),
            },
            // Two CAs may have the same name.
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "the certificate is not signed by the configured ca".to_owned()
            }
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                "the certificate is not for this purpose: nodes need the extended key usages serverAuth and clientAuth"
                    .to_owned()
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                wrong_name(error)
            }
            CertificateError::BadEncoding | CertificateError::UnhandledCriticalExtension => {
                "the certificate is not valid: it cannot be read".to_owned()
            }
            error => validity::describe(error).unwrap_or_else(|| format!("the certificate is not valid: {error}")),
        },
        Error::NoCertificatesPresented => "it has no certificate".to_owned(),
        Error::AlertReceived(
            alert @ (AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateRequired
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateUnknown
            | AlertDescription::DecryptError
            | AlertDescription::UnknownCA
            | AlertDescription::UnsupportedCertificate),
        ) => format!("it refuses our certificate ({alert:?}); its log says why"),
        Error::AlertReceived(AlertDescription::ProtocolVersion | AlertDescription::HandshakeFailure)
        | Error::PeerIncompatible(_) => {
            "the two ends have no TLS version or cipher in common: this node speaks TLS 1.3, and TLS 1.2 with clients and \
             datastores"
                .to_owned()
        }
        Error::AlertReceived(alert) => format!("it ended the handshake ({alert:?}); its log may say why"),
        Error::InvalidMessage(_) => "its data is not TLS".to_owned(),
        Error::DecryptError => "its data was damaged or changed in transit".to_owned(),
        Error::InconsistentKeys(_) => "the key is not that of the certificate".to_owned(),
        error => format!("TLS failed: {error}"),
    }
}

/// Returns the text for a certificate that is valid and has other names.
fn wrong_name(error: &CertificateError) -> String {
    match error {
        CertificateError::NotValidForNameContext { expected, presented } => {
            format!("the certificate is for {}, which is not {}", validity::plain(presented), expected.to_str())
        }
        _ => "the certificate is for another name".to_owned(),
    }
}

/// The cryptography of every connection.
#[cfg(feature = "tls")]
fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: std::sync::OnceLock<Arc<CryptoProvider>> = std::sync::OnceLock::new();
    let seeded = || {
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        // The first random byte collects entropy, which would block a worker within the timeout of the first handshake.
        // If this call fails, each handshake reports the error.
        let _ = provider.secure_random.fill(&mut [0]);
        Arc::new(provider)
    };
    PROVIDER.get_or_init(seeded).clone()
}

#[cfg(not(feature = "tls"))]
fn provider() -> Arc<CryptoProvider> {
    unreachable!("every use of TLS begins with `Files::load`, which fails without the feature tls")
}

/// Returns true if this text of `reason` says that the other node knows no member with our certificate.
pub fn is_disowning(reason: &str) -> bool {
    reason == self::reason(&Error::AlertReceived(AlertDescription::CertificateUnknown))
}
