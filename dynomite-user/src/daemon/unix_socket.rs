//! Finds the unix socket of a Redis that is configured with a loopback address: it takes less processor time than TCP.
//! Owns: the proof that both lead to the same server. Knows nothing of: the connections of workers.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::{ConfiguredAddress, Registry, Stat};
use dynomite_protocol::Protocol;
use dynomite_proxy::connection::transport::UnixSocket;

use crate::config::Config;
use crate::daemon::conversation;
use crate::net::stream::Stream;

const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// Returns true if a unix socket may replace this address. TLS needs TCP, and memcached never listens at both.
pub fn is_wanted(config: &Config, address: SocketAddr) -> bool {
    let needs_tcp = config.has_datastore_tls() || config.protocol != Protocol::Resp;
    config.prefer_unix_socket && address.ip().is_loopback() && !needs_tcp
}

/// Searches at the start and after lost connections, since the datastore may have been restarted. Never returns.
pub fn follow(config: &Config, address: SocketAddr, stats: &Registry, found: impl Fn(Arc<UnixSocket>)) {
    let (mut searched_at, mut known) = (None, None);
    loop {
        let losses = Some(stats.total(Stat::server_eof) + stats.total(Stat::server_err));
        if losses != searched_at && stats.total(Stat::datastore_connections) > 0 {
            searched_at = losses;
            match announced(config, address) {
                Ok(Some(server)) if known.as_ref() != Some(&server) => {
                    let (socket, run_id) = known.insert(server);
                    let path = socket.path.display();
                    match verify(config, socket, run_id) {
                        Ok(()) => {
                            tracing::info!("using the unix socket {path} of the datastore at {address}");
                            found(Arc::new(socket.clone()));
                        }
                        Err(error) => tracing::info!("not using the datastore's unix socket {path}: {error}"),
                    }
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "cannot ask the datastore for its unix socket"),
            }
        }
        std::thread::sleep(CHECK_PERIOD);
    }
}

/// Returns the socket that the server names over TCP, and the server's `run_id`.
fn announced(config: &Config, address: SocketAddr) -> io::Result<Option<(UnixSocket, String)>> {
    let mut server = conversation::with_datastore(config, &config.datastore.address)?;
    let setting = server.ask(&["CONFIG", "GET", "unixsocket"])?;
    let Some(path) = setting.lines().nth(1).filter(|path| path.starts_with('/')) else { return Ok(None) };
    // A proxy in between must not be bypassed: it may lead to another server later.
    if field(&server.ask(&["CLIENT", "INFO"])?, "laddr=")?.parse() != Ok(address) {
        return Ok(None);
    }
    let info = server.ask(&["INFO", "server"])?;
    let pid = field(&info, "process_id:")?.parse().map_err(io::Error::other)?;
    Ok(Some((UnixSocket { instead_of: address, path: path.into(), pid }, field(&info, "run_id:")?.to_owned())))
}

/// Checks the process first, so that no other one gets the password.
fn verify(config: &Config, socket: &UnixSocket, run_id: &str) -> io::Result<()> {
    Stream::dial_process(socket)?;
    let mut server = conversation::with_datastore(config, &ConfiguredAddress::Unix(socket.path.clone()))?;
    match field(&server.ask(&["INFO", "server"])?, "run_id:")? == run_id {
        true => Ok(()),
        false => Err(io::Error::other("it belongs to another server")),
    }
}

fn field<'a>(text: &'a str, prefix: &str) -> io::Result<&'a str> {
    let value = text.split_whitespace().find_map(|word| word.strip_prefix(prefix));
    value.ok_or_else(|| io::Error::other(format!("the reply lacks {prefix}")))
}
