//! Tells the user of `cargo xtask run` whether the fast path is on, and how to see its effect.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::START_LIMIT;
use crate::pool::{ListenAddress, Pool};
use crate::shell;

/// Waits for the node's self-test, which runs while the node already serves.
pub fn describe(daemon: &Path, conf: &Path, pool: &Pool) -> String {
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
    let daemon = daemon.strip_prefix(shell::root()).unwrap_or(daemon);
    let admin = format!("{} admin -c {} kernel", quoted(&daemon.to_string_lossy()), quoted(&conf.to_string_lossy()));
    text(&document["route"], &admin, pool)
}

fn text(route: &Value, admin: &str, pool: &Pool) -> String {
    if let Some(why) = route["why"].as_str() {
        return format!(
            "The eBPF fast path is off: {why}. The daemon serves all requests; see docs/fast-path.md.\n\n  {admin}\n"
        );
    }
    if route["on"] != true {
        return format!("The stats port has not said whether the eBPF fast path is on.\n\n  {admin}\n");
    }
    if let ListenAddress::Unix(_) = pool.listen {
        return format!("The eBPF fast path is on, but serves no client of a unix socket.\n\n  {admin}\n");
    }
    let (host, port) = pool.listen.to_reach();
    let reads = if pool.memcache {
        format!(
            "bash -c 'exec 3<>/dev/tcp/{host}/{port}; for _ in {{1..1000}}; do printf \"get none\\r\\n\" >&3; read <&3; done'"
        )
    } else {
        let password = pool.password.as_ref().map_or_default(|password| format!(" -a {}", quoted(password)));
        format!("redis-cli -h {host} -p {port}{password} -r 1000 get greeting > /dev/null")
    };
    format!(
        "The eBPF fast path is on. Send 1000 reads, and see how many the kernel has served:\n\n  {reads}\n  {admin}\n"
    )
}

/// Returns a text as one word of a shell.
fn quoted(text: &str) -> String {
    if text.chars().all(|letter| letter.is_ascii_alphanumeric() || "/._-".contains(letter)) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_state_comes_with_a_command() {
        let mut pool = Pool::read(&shell::root().join("conf/dynomite.yml")).unwrap();
        pool.password = Some("it's".into());
        for (route, part) in [
            (json!({ "on": true }), r"redis-cli -h 127.0.0.1 -p 8102 -a 'it'\''s' -r 1000 get"),
            (json!({ "on": false, "why": "missing CAP_BPF" }), "is off: missing CAP_BPF."),
            (Value::Null, "has not said"),
        ] {
            let text = text(&route, "ADMIN", &pool);
            assert!(text.contains(part) && text.ends_with("  ADMIN\n"), "{text}");
        }
    }
}
