//! Certificates are read again when their files change. Open connections are not affected.

use std::sync::Arc;
use std::time::Duration;

use dynomite_tls::{FileChange, Reload, warnings};

const INTERVAL: Duration = Duration::from_secs(1);

/// Looks at the files of these options regularly until it is cancelled.
pub async fn follow(options: Vec<(&'static str, Arc<dyn Reload>)>) {
    options.iter().for_each(|(key, files)| warn_of(key, &**files));
    while !options.is_empty() {
        tokio::time::sleep(INTERVAL).await;
        for (key, files) in &options {
            match files.refresh() {
                FileChange::None => {}
                FileChange::Loaded => {
                    tracing::info!("{key}: the files have changed and are used from now on");
                    warn_of(key, &**files);
                }
                FileChange::Invalid(error) => {
                    tracing::error!("{key}: the files have changed and cannot be used, the earlier ones stay: {error}");
                }
            }
        }
    }
}

fn warn_of(key: &str, files: &dyn Reload) {
    if let Some(warning) = warnings(files) {
        tracing::error!("{key}: {warning}");
    }
}
