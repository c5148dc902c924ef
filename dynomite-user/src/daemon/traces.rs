//! Sends traces to an OpenTelemetry collector: OTLP over HTTP, as JSON, every two seconds.
//! Owns: the document, whose attributes are those of OpenTelemetry's conventions for databases. Data that the collector does not take
//! is dropped: requests never wait for it.

use std::sync::Arc;
use std::time::Duration;

use dynomite_base::stats::render::NodeIdentity;
use dynomite_base::stats::spans::Span;
use dynomite_base::{Registry, http};
use dynomite_protocol::Protocol;
use serde_json::{Value, json};

use crate::config::value::HttpUrl;

const INTERVAL: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(5);
const ANSWER_BYTES_MAX: usize = 64 << 10;

pub struct Exporter {
    pub collector: HttpUrl,
    pub registry: Arc<Registry>,
    pub identity: NodeIdentity,
    pub protocol: Protocol,
}

impl Exporter {
    /// Runs until it is cancelled.
    pub async fn run(self) {
        let mut is_refused = false;
        loop {
            tokio::time::sleep(INTERVAL).await;
            let spans = self.registry.take_spans();
            if spans.is_empty() {
                continue;
            }
            let result = self.send(&spans).await;
            match &result {
                Err(why) if !is_refused => tracing::warn!("traces: the export to {} fails: {why}", self.collector),
                Ok(()) if is_refused => tracing::info!("traces: the export to {} works again", self.collector),
                _ => {}
            }
            is_refused = result.is_err();
        }
    }

    async fn send(&self, spans: &[Span]) -> Result<(), String> {
        let body = self.document(spans).to_string();
        let HttpUrl { host, port, path } = &self.collector;
        let head = hyper::Request::post(path).header("Host", format!("{host}:{port}"));
        let head = head.header("Content-Type", "application/json").header("Connection", "close");
        let exchange = async { http::send(http::connect(host, *port).await?, head, body, ANSWER_BYTES_MAX).await };
        http::within(TIMEOUT, exchange).await?.good().map(|_| ())
    }

    fn document(&self, spans: &[Span]) -> Value {
        let text = |key: &str, value: &str| json!({ "key": key, "value": { "stringValue": value } });
        let NodeIdentity { host_name, version, rack, datacenter, pool, .. } = &self.identity;
        let system = if self.protocol == Protocol::Resp { "redis" } else { "memcached" };
        let span = |span: &Span| {
            let name = span.command.to_uppercase();
            let nanos = |micros: u64| (u128::from(micros) * 1000).to_string();
            let mut attributes = vec![text("db.system.name", system), text("db.operation.name", &name)];
            if let Some(error) = &span.error {
                attributes.extend([text("error.type", error), text("db.response.status_code", error)]);
            }
            attributes.extend(span.stages.iter().map(|(stage, micros)| {
                let key = format!("dynomite.log.{}_seconds", stage.name());
                json!({ "key": key, "value": { "doubleValue": micros as f64 / 1e6 } })
            }));
            json!({
                "traceId": format!("{:032x}", span.context.trace),
                "spanId": format!("{:016x}", span.context.span),
                "parentSpanId": span.parent.map_or_else(String::new, |parent| format!("{parent:016x}")),
                "name": name,
                // SERVER.
                "kind": 2,
                "startTimeUnixNano": nanos(span.ended_at.saturating_sub(span.micros)),
                "endTimeUnixNano": nanos(span.ended_at),
                "attributes": attributes,
                // ERROR, or not set.
                "status": { "code": if span.error.is_some() { 2 } else { 0 } },
            })
        };
        json!({ "resourceSpans": [{
            "resource": { "attributes": [
                text("service.name", "dynomite"),
                text("service.namespace", pool),
                text("service.version", version),
                text("host.name", host_name),
                text("dynomite.datacenter", datacenter),
                text("dynomite.rack", rack),
            ] },
            "scopeSpans": [{ "scope": { "name": "dynomite", "version": version }, "spans": spans.iter().map(span).collect::<Vec<_>>() }],
        }] })
    }
}
