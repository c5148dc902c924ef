//! Gets the RDB file of a member's datastore for a backup.

use std::io::{self, BufReader, Write as _};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use dynomite_base::{ConfiguredAddress, HostPort};
use dynomite_protocol::peer::{self, Message};
use dynomite_replication::Duplex;
use dynomite_tls::{Connector as _, MemberNames, Migration, ToMember};
use rustls::StreamOwned;

use crate::admin::status::MemberRow;
use crate::config::Config;
use crate::daemon::conversation::datastore_stream;
use crate::daemon::peer_call::connect;
use crate::daemon::rdb::{self, Connection, TIMEOUT, line};
use crate::private_files;

/// Writes the file, and returns the name and the version of the datastore.
pub fn save(config: &Config, member: &MemberRow, path: &Path) -> anyhow::Result<String> {
    rdb::fetch(config, open(config, member)?, &mut private_files::create(path)?)
}

/// Names the timeout that a blocking socket reports as `WouldBlock`.
pub fn explain(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref::<io::Error>().map(io::Error::kind) {
        Some(io::ErrorKind::WouldBlock) => anyhow::anyhow!("the datastore has sent nothing for {TIMEOUT:?}"),
        _ => error,
    }
}

/// Connects to the datastore: directly to that of this node and to one with TLS, and otherwise through its node.
fn open(config: &Config, member: &MemberRow) -> anyhow::Result<Connection> {
    let direct = |address: &ConfiguredAddress| {
        let stream = datastore_stream(config, address, TIMEOUT).with_context(|| format!("its datastore at {address}"));
        stream.map(BufReader::new)
    };
    match &config.datastore.address {
        own if member.is_asked => return direct(own),
        ConfiguredAddress::Tcp(own) if config.has_datastore_tls() => {
            return direct(&ConfiguredAddress::Tcp(HostPort { host: member.host.clone(), port: own.port }));
        }
        _ => {}
    }
    let socket = connect(&HostPort { host: member.host.clone(), port: member.port }.resolve()?, TIMEOUT)?;
    let is_secured = config.secure.covers(member.datacenter == config.datacenter, member.rack == config.rack);
    let stream: Box<dyn Duplex> = match config.load_peer_tls().map_err(anyhow::Error::msg)? {
        Some(tls) if is_secured && config.tls_migration != Migration::Accept => {
            let member =
                MemberNames::new(&member.host, &member.datacenter, &member.rack, member.tokens.iter().copied());
            Box::new(StreamOwned::new(ToMember { tls: Arc::new(tls), member }.connect()?, socket))
        }
        _ => Box::new(socket),
    };
    let (mut connection, mut request) = (BufReader::new(stream), Vec::new());
    peer::encode::write(Message::Replication, 0, true, b"\n", &mut request);
    let answer = connection.get_mut().write_all(&request).and_then(|()| line(&mut connection));
    ensure!(answer.context("the node does not connect to its datastore")? == "+OK", "the node cannot pass on a backup");
    Ok(connection)
}
