//! Records the losses that `dynomite admin check` reports at the end of a run.

use anyhow::{Context, Result};
use serde::Deserialize;

use super::Recorder;
use crate::history::Event;

#[derive(Deserialize)]
struct Check {
    findings: Vec<Finding>,
}

#[derive(Deserialize)]
struct Finding {
    finding: String,
    action: String,
}

impl Recorder<'_> {
    /// Only the log reports losses. The stats ports listen on loopback addresses, so each node is checked on its own host.
    pub(super) fn record_reported_losses(&mut self) -> Result<()> {
        let mut losses = Vec::new();
        for index in &self.ring.members {
            let host = &self.hosts[*index];
            if !host.runs_upgraded_program() || host.has_log() != Some(true) {
                return Ok(());
            }
            let output = host.admin(&["check", "--json"])?;
            let check: Check = serde_json::from_slice(&output.stdout)
                .with_context(|| format!("`admin check` has no result at node {index}: {output:?}"))?;
            for Finding { finding, action } in check.findings {
                if action.contains("accept-loss") {
                    losses.push(finding);
                }
            }
        }
        self.record(Event::Checked { losses });
        Ok(())
    }
}
