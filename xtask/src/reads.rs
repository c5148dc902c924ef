//! `cargo xtask reads`: sends reads to the node of `cargo xtask run`, and prints how many of them the kernel has served.
//! The command needs no tool of Redis or memcached, and writes no key.

use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::pool::{ListenAddress, Pool};
use crate::run::{DEFAULT_CONF, fast_path};
use crate::{build, shell};

const READS: u64 = 10_000;
/// The reads ask for a key that does not exist, so each reply is one line.
const KEY: &str = "xtask-reads";
const TIMEOUT: Option<Duration> = Some(Duration::from_secs(10));

#[derive(clap::Args)]
pub struct Args {
    /// The configuration of the running node
    #[arg(long, default_value = DEFAULT_CONF)]
    conf: PathBuf,
}

pub fn run(args: Args) -> Result<()> {
    let pool = Pool::read(&shell::root().join(&args.conf))?;
    ensure!(pool.listen.answers(), "no node listens at {}: start `cargo xtask run` in another terminal", pool.listen);
    let daemon = build::newest_daemon().context("no daemon is built: start `cargo xtask run` in another terminal")?;
    let before = fast_path::report(&daemon, &args.conf);
    match &pool.listen {
        ListenAddress::Unix(path) => {
            let stream = UnixStream::connect(path)?;
            stream.set_read_timeout(TIMEOUT)?;
            send_reads(stream, &pool)
        }
        ListenAddress::Tcp(..) => {
            let stream = TcpStream::connect(pool.listen.to_reach())?;
            stream.set_read_timeout(TIMEOUT)?;
            send_reads(stream, &pool)
        }
    }?;
    print!("{}", summary(&before, &fast_path::report(&daemon, &args.conf)));
    Ok(())
}

/// Sends one read at a time, because the kernel leaves pipelines to the daemon.
fn send_reads(stream: impl Read + Write, pool: &Pool) -> Result<()> {
    let mut stream = BufReader::new(stream);
    let mut ask = |request: &str, expected: &str| {
        let mut reply = String::new();
        stream.get_mut().write_all(request.as_bytes())?;
        stream.read_line(&mut reply).context("the node does not reply")?;
        ensure!(reply == expected, "the node has replied {reply:?} instead of {expected:?}");
        Ok(())
    };
    let command = |name: &str, word: &str| format!("*2\r\n${}\r\n{name}\r\n${}\r\n{word}\r\n", name.len(), word.len());
    if let Some(password) = &pool.password {
        ask(&command("AUTH", password), "+OK\r\n")?;
    }
    let (read, miss) =
        if pool.memcache { (format!("get {KEY}\r\n"), "END\r\n") } else { (command("GET", KEY), "$-1\r\n") };
    (0..READS).try_for_each(|_| ask(&read, miss))
}

/// Compares two documents of `dynomite admin kernel`.
fn summary(before: &Value, after: &Value) -> String {
    if let Some(why) = fast_path::why_off(after) {
        return format!("The node has answered {READS} reads. {why}\n");
    }
    let increase =
        |now: &Value, earlier: &Value| now.as_u64().unwrap_or(0).saturating_sub(earlier.as_u64().unwrap_or(0));
    let (before, after) = (&before["usage"], &after["usage"]);
    let served = increase(&after["by_kernel"], &before["by_kernel"]);
    let mut text = format!("The kernel has served {served} of {READS} reads.\n");
    let rows = |usage: &Value| usage["by_daemon"].as_array().cloned().unwrap_or_default();
    for row in rows(after) {
        let earlier = rows(before).into_iter().find(|earlier| earlier["reason"] == row["reason"]).unwrap_or_default();
        if let count @ 1.. = increase(&row["requests"], &earlier["requests"]) {
            text += &format!("The daemon has served {count}: {}.\n", row["explanation"].as_str().unwrap_or_default());
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_summary_counts_only_the_new_requests() {
        let report = |by_kernel: u64, late: u64| {
            let by_daemon = json!([
                { "reason": "write", "requests": 3, "explanation": "a write" },
                { "reason": "not_adopted", "requests": late, "explanation": "the first reads" },
            ]);
            json!({ "route": { "on": true }, "usage": { "by_kernel": by_kernel, "by_daemon": by_daemon } })
        };
        assert_eq!(
            summary(&report(9_984, 16), &report(19_968, 32)),
            "The kernel has served 9984 of 10000 reads.\nThe daemon has served 16: the first reads.\n"
        );
        let off = json!({ "route": { "on": false, "why": "missing CAP_BPF" } });
        assert!(
            summary(&off, &off).starts_with("The node has answered 10000 reads. The eBPF fast path is off: missing")
        );
    }

    #[test]
    fn an_error_of_the_node_ends_the_reads() {
        let mut pool = Pool::read(&shell::root().join(DEFAULT_CONF)).unwrap();
        pool.password = Some("it is".into());
        let (client, mut node) = UnixStream::pair().unwrap();
        node.write_all(b"+OK\r\n$-1\r\n-ERR no datastore\r\n").unwrap();
        assert!(send_reads(client, &pool).unwrap_err().to_string().contains("-ERR no datastore"));
        let mut requests = String::new();
        node.read_to_string(&mut requests).unwrap();
        let read = "*2\r\n$3\r\nGET\r\n$11\r\nxtask-reads\r\n";
        assert_eq!(requests, format!("*2\r\n$4\r\nAUTH\r\n$5\r\nit is\r\n{read}{read}"));
    }
}
