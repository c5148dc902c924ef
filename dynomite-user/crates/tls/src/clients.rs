//! TLS for clients.

use std::sync::Arc;

use rustls::ServerConfig;

use super::files::{Files, Reloadable, TlsConfig};
use super::trust::{self, ClientCertificate};
use super::{Reload, Watched, provider, reason};

#[derive(Debug)]
pub struct ClientTls {
    server: Reloadable<TlsConfig<ServerConfig>>,
}

impl ClientTls {
    /// Reads the files.
    pub fn new(files: Files) -> Result<ClientTls, String> {
        Ok(ClientTls { server: Reloadable::new(files, server)? })
    }

    /// Returns the settings of connections that clients open.
    pub fn server(&self) -> Arc<ServerConfig> {
        self.server.get().config.clone()
    }
}

impl Reload for ClientTls {
    fn files(&self) -> &dyn Watched {
        &self.server
    }

    fn audience(&self) -> &'static str {
        "clients"
    }
}

fn server(files: &Files) -> Result<TlsConfig<ServerConfig>, String> {
    let loaded = files.load()?;
    let identity = loaded.identity.ok_or("certificate and key are needed")?;
    let text = |error: rustls::Error| format!("certificate and key cannot be used: {}", reason(&error));
    // TLS 1.2 and 1.3: clients may be old.
    let builder =
        ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().map_err(text)?;
    let builder = match loaded.roots {
        None => builder.with_no_client_auth(),
        Some(roots) => builder.with_client_cert_verifier(trust::client_verifier(roots, ClientCertificate::Required)?),
    };
    let config = builder.with_single_cert(identity.chain.clone(), identity.key()).map_err(text)?;
    Ok(TlsConfig { config: Arc::new(config), chain: identity.chain })
}
