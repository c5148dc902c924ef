//! TLS to the datastore, or to another server with a CA and a name.

use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};

use super::files::{Files, Reloadable, TlsConfig};
use super::{Connector, Reload, Watched, provider, reason, trust};

#[derive(Debug)]
pub struct DatastoreTls {
    client: Reloadable<TlsConfig<ClientConfig>>,
    /// The name that its certificate must have.
    name: ServerName<'static>,
}

impl DatastoreTls {
    /// Reads the files.
    pub fn new(files: Files, name: &str) -> Result<DatastoreTls, String> {
        let name = ServerName::try_from(name.to_owned())
            .map_err(|_| format!("'{name}' is neither a DNS name nor an address: set server_name"))?;
        Ok(DatastoreTls { client: Reloadable::new(files, client)?, name })
    }

    /// Returns the settings of a connection, and the server's name.
    pub fn settings(&self) -> (Arc<ClientConfig>, ServerName<'static>) {
        (self.client.get().config.clone(), self.name.clone())
    }
}

impl Connector for DatastoreTls {
    fn connect(&self) -> Result<ClientConnection, rustls::Error> {
        let (config, name) = self.settings();
        ClientConnection::new(config, name)
    }
}

impl Reload for DatastoreTls {
    fn files(&self) -> &dyn Watched {
        &self.client
    }

    fn audience(&self) -> &'static str {
        "the datastore"
    }
}

fn client(files: &Files) -> Result<TlsConfig<ClientConfig>, String> {
    let loaded = files.load()?;
    let roots = loaded.roots.ok_or("ca is needed")?;
    let text = |error: rustls::Error| format!("certificate and key cannot be used: {}", reason(&error));
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(text)?
        .dangerous()
        .with_custom_certificate_verifier(trust::server_verifier(roots));
    let (config, chain) = match loaded.identity {
        None => (builder.with_no_client_auth(), Vec::new()),
        Some(identity) => {
            (builder.with_client_auth_cert(identity.chain.clone(), identity.key()).map_err(text)?, identity.chain)
        }
    };
    Ok(TlsConfig { config: Arc::new(config), chain })
}
