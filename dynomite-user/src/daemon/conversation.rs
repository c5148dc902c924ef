//! Opens connections for commands of this node's own, with TLS and login.

use std::io;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use dynomite_base::ConfiguredAddress;
use dynomite_replication::conversation::greet_node;
use dynomite_replication::{Conversation, Duplex};
use dynomite_tls::Connector as _;
use rustls::StreamOwned;

use crate::config::{Config, DatastoreTlsOptions};
use crate::daemon::peer_call::{Callee, connect};
use crate::daemon::workers::greeting;

/// For each read and write. A datastore that has much to do may take its time.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Connects to this node's datastore, or to another one that wants the same login.
pub fn with_datastore(config: &Config, address: &ConfiguredAddress) -> io::Result<Conversation> {
    with_server(config, address, TIMEOUT)
}

/// The same with another time limit for each read and write.
pub fn with_server(config: &Config, address: &ConfiguredAddress, timeout: Duration) -> io::Result<Conversation> {
    let mut conversation = Conversation::of_datastore(datastore_stream(config, address, timeout)?, config.protocol);
    greeting(config).iter().try_for_each(|frame| conversation.greet(frame))?;
    Ok(conversation.serving(config.served_databases()))
}

/// Connects without a login.
pub fn datastore_stream(
    config: &Config,
    address: &ConfiguredAddress,
    timeout: Duration,
) -> io::Result<Box<dyn Duplex>> {
    Ok(match address {
        ConfiguredAddress::Tcp(address) => {
            let stream = connect(&address.resolve()?, timeout)?;
            match config.has_datastore_tls() {
                false => Box::new(stream),
                true => {
                    let DatastoreTlsOptions { files, server_name } = &config.datastore_tls;
                    let name = server_name.as_ref().unwrap_or(&address.host);
                    let tls = dynomite_tls::DatastoreTls::new(files.clone(), name).map_err(io::Error::other)?;
                    Box::new(StreamOwned::new(tls.connect().map_err(io::Error::other)?, stream))
                }
            }
        }
        ConfiguredAddress::Unix(path) => {
            let stream = UnixStream::connect(path)?;
            stream.set_read_timeout(Some(timeout))?;
            stream.set_write_timeout(Some(timeout))?;
            Box::new(stream)
        }
    })
}

pub fn with_node(callee: &Callee, is_near: bool) -> io::Result<Conversation> {
    let (stream, codec) =
        callee.call(TIMEOUT, |stream| greet_node(stream, callee.protocol, is_near, &callee.handshake))?;
    Ok(Conversation::of_node(stream, codec))
}
