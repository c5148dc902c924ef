//! TLS at the stats port. Operators may show a certificate, which then permits them to change the node.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::pki_types::UnixTime;
use rustls::{ClientConfig, ServerConfig};

use super::files::{Files, Reloadable, TlsConfig};
use super::members::OneMember;
use super::trust::{self, ClientCertificate};
use super::{Reload, Watched, provider, reason};

#[derive(Debug)]
pub struct OperatorTls {
    server: Reloadable<TlsConfig<ServerConfig>>,
}

impl OperatorTls {
    /// Reads the files.
    pub fn new(files: Files) -> Result<OperatorTls, String> {
        Ok(OperatorTls { server: Reloadable::new(files, server)? })
    }

    /// Returns the settings of connections to the stats port.
    pub fn server(&self) -> Arc<ServerConfig> {
        self.server.get().config.clone()
    }
}

impl Reload for OperatorTls {
    fn files(&self) -> &dyn Watched {
        &self.server
    }

    fn audience(&self) -> &'static str {
        "operators"
    }
}

const INCOMPLETE: &str = "certificate, key and ca are needed";

fn unusable(error: &rustls::Error) -> String {
    format!("certificate and key cannot be used: {}", reason(error))
}

fn server(files: &Files) -> Result<TlsConfig<ServerConfig>, String> {
    let loaded = files.load()?;
    let (identity, roots) = loaded.identity.zip(loaded.roots).ok_or(INCOMPLETE)?;
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| unusable(&error))?
        .with_client_cert_verifier(trust::client_verifier(roots, ClientCertificate::Optional)?)
        .with_single_cert(identity.chain.clone(), identity.key())
        .map_err(|error| unusable(&error))?;
    Ok(TlsConfig { config: Arc::new(config), chain: identity.chain })
}

/// Returns the settings with which `dynomite admin` connects to a node. It accepts the node of this configuration, and every node whose
/// certificate is of the same CA: nodes are often asked by another address than their certificate has. It shows the certificate of the
/// configuration if that is of the CA. Otherwise the node would refuse the connection, and the operator needs the token.
pub fn client(files: &Files) -> Result<Arc<ClientConfig>, String> {
    let loaded = files.load()?;
    let (identity, roots) = loaded.identity.zip(loaded.roots).ok_or(INCOMPLETE)?;
    let algorithms = provider().signature_verification_algorithms;
    let own = identity.chain.first().cloned().ok_or(INCOMPLETE)?;
    let of_node = trust::client_verifier(roots.clone(), ClientCertificate::Optional)?;
    let is_operators = of_node.verify_client_cert(&own, &identity.chain[1..], UnixTime::now()).is_ok();
    let verifier = OneMember { roots, algorithms, member: None, trusted: Some(own) };
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| unusable(&error))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let config = match is_operators {
        true => {
            builder.with_client_auth_cert(identity.chain.clone(), identity.key()).map_err(|error| unusable(&error))?
        }
        false => builder.with_no_client_auth(),
    };
    Ok(Arc::new(config))
}

/// Returns the same for nodes that show the certificates of their peer ports, which this CA has signed.
pub fn client_of_members(ca: Option<PathBuf>) -> Result<Arc<ClientConfig>, String> {
    let roots = Files { ca, ..Files::default() }.load()?.roots.ok_or(INCOMPLETE)?;
    let algorithms = provider().signature_verification_algorithms;
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| unusable(&error))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(OneMember { roots, algorithms, member: None, trusted: None }));
    Ok(Arc::new(builder.with_no_client_auth()))
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::ServerName;
    use rustls::{ClientConnection, ServerConnection};

    use super::*;
    use crate::testing::{Authority, Issued};

    /// Returns whether the node accepts the certificate of `dynomite admin`, if the handshake succeeds.
    fn shake_hands(node: &Issued, of_admin: &Issued, authority: &Authority) -> Result<bool, String> {
        let directory = tempfile::tempdir().expect("a directory");
        let files = |name: &str, issued: &Issued| {
            let path = |end: &str| directory.path().join(format!("{name}.{end}"));
            let write = |end: &str, text: &str| {
                std::fs::write(path(end), text).expect("written");
                Some(path(end))
            };
            Files {
                certificate: write("crt", &issued.certificate),
                key: write("key", &issued.key),
                ca: write("ca", &authority.certificate),
            }
        };
        let server = OperatorTls::new(files("node", node))?.server();
        let name = ServerName::try_from("127.0.0.1").expect("an address");
        let mut admin =
            ClientConnection::new(client(&files("admin", of_admin))?, name).map_err(|why| why.to_string())?;
        let mut server = ServerConnection::new(server).map_err(|why| why.to_string())?;
        while admin.is_handshaking() || server.is_handshaking() {
            let mut bytes = Vec::new();
            admin.write_tls(&mut bytes).expect("memory");
            server.read_tls(&mut &bytes[..]).expect("memory");
            server.process_new_packets().map_err(|why| why.to_string())?;
            bytes.clear();
            server.write_tls(&mut bytes).expect("memory");
            admin.read_tls(&mut &bytes[..]).expect("memory");
            admin.process_new_packets().map_err(|why| why.to_string())?;
        }
        Ok(server.peer_certificates().is_some())
    }

    #[test]
    fn the_token_is_enough_if_the_node_has_a_certificate_of_another_authority() {
        let (operators, others) = (Authority::create(), Authority::create());
        let (node, other) = (others.issue(&["node"]), others.issue(&["other"]));
        assert_eq!(shake_hands(&node, &node, &operators), Ok(false));
        assert!(shake_hands(&node, &other, &operators).is_err(), "it is not the node of this configuration");
        let node = operators.issue(&["node"]);
        assert_eq!(shake_hands(&node, &node, &operators), Ok(true));
        assert_eq!(shake_hands(&node, &operators.issue(&["me"]), &operators), Ok(true));
    }
}
