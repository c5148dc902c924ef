//! The stats port of a pod that has no node yet. It passes the liveness probe, fails the readiness probe with the reason, and tells
//! the other pods whether this one may begin a cluster.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context as _;
use dynomite_base::{HostPort, lock};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;

use super::release::{FOUNDER_PATH, Layout};
use crate::admin::api;
use crate::tools::say;

const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub enum Standing {
    /// The datastore has keys, or has not answered yet.
    #[default]
    Unknown,
    Empty(Layout),
    Left,
}

#[derive(Clone, Default)]
pub struct Waiting(Arc<Mutex<(Standing, String)>>);

impl Waiting {
    /// Serves until the process ends or becomes a node.
    pub async fn serve(address: &HostPort) -> anyhow::Result<Waiting> {
        let listener =
            TcpListener::bind(address.resolve()?).await.with_context(|| format!("cannot listen at {address}"))?;
        let waiting = Waiting::default();
        tokio::spawn(waiting.clone().accept(listener));
        Ok(waiting)
    }

    pub fn set_standing(&self, standing: Standing) {
        lock(&self.0).0 = standing;
    }

    /// Logs the reason if it is new.
    pub fn set_reason(&self, why: &str) {
        if std::mem::replace(&mut lock(&self.0).1, why.to_owned()) != why {
            say!("The node does not start yet: {why}");
        }
    }

    async fn accept(self, listener: TcpListener) {
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let waiting = self.clone();
            let service = service_fn(move |request: Request<Incoming>| {
                std::future::ready(Ok::<_, !>(waiting.reply(request.uri().path())))
            });
            let connection = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
            tokio::spawn(tokio::time::timeout(CONNECTION_TIMEOUT, connection));
        }
    }

    fn reply(&self, path: &str) -> Response<String> {
        let (standing, why) = &*lock(&self.0);
        match (path, standing) {
            ("/healthz", _) => Response::new("OK\n".to_owned()),
            (FOUNDER_PATH, Standing::Empty(layout)) => Response::new(api::to_line(layout)),
            ("/v1/server", _) => {
                let state = if matches!(standing, Standing::Left) { "LEFT" } else { "INIT" }.to_owned();
                Response::new(api::to_line(&api::Server {
                    state,
                    not_ready: vec![why.clone()],
                    ..api::Server::default()
                }))
            }
            _ => {
                let mut response = Response::new(format!("the node has not started: {why}\n"));
                *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
                response
            }
        }
    }
}
