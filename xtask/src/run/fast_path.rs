//! Asks a node whether its fast path is on, and tells the user of `cargo xtask run` how to see its effect.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{DEFAULT_CONF, START_LIMIT};
use crate::shell;

/// Returns the document of `dynomite admin kernel`, or null if the node does not answer. Waits for the node's self-test,
/// which runs while the node already serves.
pub fn report(daemon: &Path, conf: &Path) -> Value {
    let ask = || -> Option<Value> {
        let mut command = shell::program(&daemon.to_string_lossy());
        command.args(["admin", "kernel", "--json", "-c"]).arg(conf);
        serde_json::from_slice(&command.output().ok()?.stdout).ok()
    };
    let deadline = Instant::now() + START_LIMIT;
    let mut document = ask().unwrap_or_default();
    while document["route"]["testing"] == true && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(100));
        document = ask().unwrap_or_default();
    }
    document
}

/// Returns why the daemon serves all requests. `None`: the fast path is on.
pub fn why_off(report: &Value) -> Option<String> {
    match report["route"]["why"].as_str() {
        Some(why) => {
            Some(format!("The eBPF fast path is off: {why}. The daemon serves all requests; see docs/fast-path.md."))
        }
        None if report["route"]["on"] == true => None,
        None => Some("The stats port has not said whether the eBPF fast path is on.".to_owned()),
    }
}

pub fn describe(report: &Value, conf: &Path) -> String {
    if let Some(why) = why_off(report) {
        return why + "\n";
    }
    let mut command = "cargo xtask reads".to_owned();
    if conf != Path::new(DEFAULT_CONF) {
        command += &format!(" --conf {}", shell::quoted(conf));
    }
    format!(
        "The eBPF fast path is on. In another terminal, send reads and see how many the kernel serves:\n\n  {command}\n"
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_state_comes_with_a_command_or_a_reason() {
        for (route, conf, part) in [
            (json!({ "on": true }), DEFAULT_CONF, "  cargo xtask reads\n"),
            (json!({ "on": true }), "it's.yml", r"  cargo xtask reads --conf 'it'\''s.yml'"),
            (json!({ "on": false, "why": "missing CAP_BPF" }), DEFAULT_CONF, "is off: missing CAP_BPF."),
            (Value::Null, DEFAULT_CONF, "has not said"),
        ] {
            let text = describe(&json!({ "route": route }), Path::new(conf));
            assert!(text.contains(part), "{text}");
        }
    }
}
