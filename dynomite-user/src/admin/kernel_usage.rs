//! The kernel's share of the requests as text, for `dynomite admin kernel` and `dynomite top`.

use std::fmt::Write as _;

use serde_json::{Map, Value};

use super::api::{DaemonRequests, KernelUsage};
use super::text;

impl KernelUsage {
    fn summary(&self) -> String {
        format!("The kernel has served {} of {} requests since the start.", self.by_kernel, self.requests)
    }

    /// Returns the most frequent reason since an earlier sample, or `None` if the daemon has served nothing since then.
    pub fn main_reason_since(&self, before: &KernelUsage) -> Option<&DaemonRequests> {
        let added = |row: &&DaemonRequests| {
            let earlier = before.by_daemon.iter().find(|earlier| earlier.reason == row.reason);
            row.requests.saturating_sub(earlier.map_or(0, |earlier| earlier.requests))
        };
        self.by_daemon.iter().filter(|row| added(row) > 0).max_by_key(added)
    }

    fn lines(&self) -> Vec<String> {
        let state = self.why_off.as_ref().map_or_else(|| "on".to_owned(), |why| format!("off: {why}"));
        let mut lines = vec![format!("The fast path is {state}."), self.summary()];
        if let Some(largest) = self.by_daemon.first() {
            lines.push("The daemon has served the others:".to_owned());
            let digits = largest.requests.to_string().len();
            for DaemonRequests { reason, requests, explanation } in &self.by_daemon {
                lines.push(format!("  {requests:>digits$} {reason}: {explanation}"));
            }
        }
        lines.extend_from_slice(&self.guard);
        lines
    }
}

/// Returns the text for `/v1/kernel`. The usage is last, where a terminal still shows it.
pub fn readable(document: &str) -> String {
    let mut fields: Map<String, Value> = serde_json::from_str(document).unwrap_or_default();
    let Some(Ok(usage)) = fields.shift_remove("usage").map(serde_json::from_value::<KernelUsage>) else {
        return text::readable(document);
    };
    let mut out = text::readable(&Value::Object(fields).to_string()) + "\n";
    for line in usage.lines() {
        let _ = writeln!(out, "{}", text::printable(&line));
    }
    out
}
