//! The four requests that the upgrade's hook sends to the Kubernetes API, with the pod's service account.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use dynomite_base::{HostPort, http};
use dynomite_tls::{DatastoreTls, Files};
use hyper::Request;
use serde_json::{Value, json};
use tokio_rustls::TlsConnector;

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TIMEOUT: Duration = Duration::from_secs(30);
const ANSWER_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatefulSet {
    pub replicas: usize,
    /// The checksum of the chart's values.
    pub revision: String,
    /// The revision of its pods' template. `None`: its controller has not seen the last change yet.
    pub template: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pod {
    pub name: String,
    pub uid: String,
    pub template: String,
    pub is_ready: bool,
    pub is_ending: bool,
}

pub struct Api {
    server: HostPort,
    tls: DatastoreTls,
    namespace: String,
    /// The query that selects the nodes of the release.
    selector: String,
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

impl Api {
    pub fn of_pod(release: &str) -> anyhow::Result<Api> {
        let variable = |name: &'static str| std::env::var(name).context(name);
        let server = HostPort {
            host: variable("KUBERNETES_SERVICE_HOST")?,
            port: variable("KUBERNETES_SERVICE_PORT")?.parse()?,
        };
        let files = Files { ca: Some(Path::new(ACCOUNT).join("ca.crt")), ..Files::default() };
        let tls = DatastoreTls::new(files, &server.host).map_err(anyhow::Error::msg)?;
        Ok(Api {
            server,
            tls,
            namespace: account("namespace")?,
            selector: format!("labelSelector=dynomite/node-of%3D{release}"),
        })
    }

    pub async fn stateful_sets(&self) -> anyhow::Result<Vec<StatefulSet>> {
        self.list("apis/apps/v1", "statefulsets", |set| StatefulSet {
            replicas: set["spec"]["replicas"].as_u64().unwrap_or(0) as usize,
            revision: text(&set["metadata"]["annotations"]["dynomite/revision"]),
            template: (set["status"]["observedGeneration"] == set["metadata"]["generation"])
                .then(|| text(&set["status"]["updateRevision"])),
        })
        .await
    }

    pub async fn pods(&self) -> anyhow::Result<Vec<Pod>> {
        let is_ready = |condition: &Value| condition["type"] == "Ready" && condition["status"] == "True";
        self.list("api/v1", "pods", |pod| Pod {
            name: text(&pod["metadata"]["name"]),
            uid: text(&pod["metadata"]["uid"]),
            template: text(&pod["metadata"]["labels"]["controller-revision-hash"]),
            is_ready: pod["status"]["conditions"].as_array().is_some_and(|all| all.iter().any(is_ready)),
            is_ending: !pod["metadata"]["deletionTimestamp"].is_null(),
        })
        .await
    }

    /// Fails while the disruption budget is used up, for example by the drain of a machine.
    pub async fn evict(&self, pod: &Pod) -> anyhow::Result<()> {
        let eviction = json!({
            "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": pod.name },
            "deleteOptions": { "preconditions": { "uid": pod.uid } },
        });
        self.send("POST", "api/v1", &format!("pods/{}/eviction", pod.name), eviction.to_string()).await.map(drop)
    }

    pub async fn delete(&self, pod: &Pod) -> anyhow::Result<()> {
        let options = json!({ "preconditions": { "uid": pod.uid } });
        self.send("DELETE", "api/v1", &format!("pods/{}", pod.name), options.to_string()).await.map(drop)
    }

    async fn list<T>(&self, group: &str, kind: &str, read: impl Fn(&Value) -> T) -> anyhow::Result<Vec<T>> {
        let list = self.send("GET", group, &format!("{kind}?{}", self.selector), String::new()).await?;
        Ok(list["items"].as_array().context("the Kubernetes API has sent no list")?.iter().map(read).collect())
    }

    async fn send(&self, method: &str, group: &str, resource: &str, body: String) -> anyhow::Result<Value> {
        let head = Request::builder()
            .method(method)
            .uri(format!("/{group}/namespaces/{}/{resource}", self.namespace))
            .header("Host", self.server.to_string())
            // The kubelet replaces the token before it expires.
            .header("Authorization", format!("Bearer {}", account("token")?))
            .header("Content-Type", "application/json");
        let exchange = async {
            let (stream, (config, name)) =
                (http::connect(&self.server.host, self.server.port).await?, self.tls.settings());
            let stream = TlsConnector::from(config).connect(name, stream).await.map_err(|error| error.to_string())?;
            http::send(stream, head, body, ANSWER_BYTES_MAX).await
        };
        let answer = http::within(TIMEOUT, exchange)
            .await
            .map_err(|why| anyhow!("the Kubernetes API does not answer: {why}"))?;
        let document: Value = serde_json::from_str(&answer.text()).unwrap_or_default();
        ensure!(answer.code / 100 == 2, "the Kubernetes API answers {}: {}", answer.code, text(&document["message"]));
        Ok(document)
    }
}

fn account(file: &str) -> anyhow::Result<String> {
    let path = Path::new(ACCOUNT).join(file);
    Ok(fs::read_to_string(&path).with_context(|| path.display().to_string())?.trim().to_owned())
}
