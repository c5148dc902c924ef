//! The check of a handshake's signature, which is the same in every verifier of certificates.

use std::sync::LazyLock;

use rustls::crypto::WebPkiSupportedAlgorithms;

pub(crate) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| crate::provider().signature_verification_algorithms);

/// Implements the methods that `ServerCertVerifier` and `ClientCertVerifier` have for signatures.
macro_rules! signature_methods {
    () => {
        signature_methods!(verify_tls12_signature);
        signature_methods!(verify_tls13_signature);

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            crate::signatures::ALGORITHMS.supported_schemes()
        }
    };
    ($verify:ident) => {
        fn $verify(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            rustls::crypto::$verify(message, certificate, signed, &crate::signatures::ALGORITHMS)
        }
    };
}
pub(crate) use signature_methods;
