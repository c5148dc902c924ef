//! The connections of the sentinel port, with or without TLS, and their limits.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::Stat;
use dynomite_protocol::{Decoded, Decoder, Limits, Protocol};
use dynomite_proxy::connection::descriptors::{DescriptorUse, Descriptors};
use dynomite_tls::ClientTls;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;

use super::commands::Client;
use super::view::View;
use crate::daemon::cluster::Cluster;

const LIMITS: Limits = Limits { request_bytes_max: 16 << 10, arguments_max: 256, line_bytes_max: 16 << 10 };
/// A client has this time to log in, and to take each reply.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
/// A subscriber may send nothing, so only TCP finds out that its host is gone.
const KEEPALIVE_TIME: Duration = Duration::from_secs(60);
/// The pause after a failed accept, usually because of too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The first byte of a TLS connection. No request begins with it.
const TLS_HANDSHAKE: u8 = 0x16;

type Views = watch::Receiver<Arc<View>>;

pub struct Port {
    pub cluster: Arc<Cluster>,
    pub tls: Option<Arc<ClientTls>>,
    pub descriptors: Arc<Descriptors>,
}

impl Port {
    pub async fn accept(self: Arc<Self>, listener: TcpListener, views: Views) {
        loop {
            let Ok((stream, address)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let Some(lease) = self.descriptors.take(DescriptorUse::Client) else {
                self.cluster.stats.bump(Stat::client_connections_refused);
                continue;
            };
            let (port, views) = (self.clone(), views.clone());
            tokio::spawn(async move {
                if let Err(error) = port.open(stream, address, views).await {
                    tracing::debug!("sentinel port: {address}: {error}");
                }
                drop(lease);
            });
        }
    }

    async fn open(&self, stream: TcpStream, address: SocketAddr, views: Views) -> io::Result<()> {
        stream.set_nodelay(true)?;
        SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_TIME))?;
        let login_by = Instant::now() + CLIENT_TIMEOUT;
        if let Some(tls) = &self.tls {
            let mut first = [0];
            // A client without TLS may send its first request much later.
            if timeout_at(login_by, stream.peek(&mut first)).await.is_ok() && first == [TLS_HANDSHAKE] {
                let stream = timeout_at(login_by, TlsAcceptor::from(tls.server()).accept(stream)).await??;
                return serve(stream, Client::new(&self.cluster, address, true), views, login_by).await;
            }
        }
        serve(stream, Client::new(&self.cluster, address, false), views, login_by).await
    }
}

async fn serve(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    mut client: Client<'_>,
    mut views: Views,
    login_by: Instant,
) -> io::Result<()> {
    let (mut decoder, mut inbox) = (Decoder::new(Protocol::Resp), Vec::new());
    let mut view = views.borrow_and_update().clone();
    while !client.is_closing {
        let mut out = Vec::new();
        let consumed = match decoder.decode(&inbox, &LIMITS) {
            Decoded::Request { consumed, request } => {
                client.answer(&request, &view, &mut out);
                consumed
            }
            Decoded::Refused { consumed, error } => {
                out = error;
                consumed
            }
            Decoded::Skip { consumed } => consumed,
            Decoded::Broken { error } => {
                out = error;
                client.is_closing = true;
                0
            }
            Decoded::Incomplete { .. } => {
                inbox.reserve(512);
                tokio::select! {
                    biased;
                    () = sleep_until(login_by), if !client.is_authenticated() => break,
                    changed = views.changed() => {
                        let before = std::mem::replace(&mut view, views.borrow_and_update().clone());
                        client.announce(&before, &view, &mut out);
                        client.is_closing |= changed.is_err();
                    }
                    read = stream.read_buf(&mut inbox) => client.is_closing = read? == 0,
                }
                0
            }
        };
        inbox.drain(..consumed);
        timeout(CLIENT_TIMEOUT, stream.write_all(&out)).await??;
        timeout(CLIENT_TIMEOUT, stream.flush()).await??;
    }
    timeout(CLIENT_TIMEOUT, stream.shutdown()).await?
}
