//! The source's reports of written keys.

use std::collections::HashSet;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use dynomite_log::Value;
use dynomite_replication::Conversation;

use crate::tools::copy::retry::Interruption;
use crate::tools::copy::{self, Key};

pub const POLL_PERIOD: Duration = Duration::from_millis(20);

pub type Reports = mpsc::Receiver<anyhow::Result<Written>>;

/// The keys that the source has written up to some moment.
#[derive(Default)]
pub struct Written {
    pub keys: HashSet<Key>,
    pub until: Option<Instant>,
}

impl Written {
    pub fn add(&mut self, reports: impl Iterator<Item = anyhow::Result<Written>>) -> anyhow::Result<()> {
        for report in reports {
            let later = report?;
            self.keys.extend(later.keys);
            self.until = later.until;
        }
        Ok(())
    }
}

/// Reads the source's reports on a thread of its own, because the source disconnects a subscriber that falls behind.
pub fn follow(mut source: Conversation) -> anyhow::Result<Reports> {
    let mut subscribe = || {
        let id = source.ask(&["CLIENT", "ID"])?;
        source.ask(&["CLIENT", "TRACKING", "on", "BCAST", "REDIRECT", &id])?;
        source.ask(&["SUBSCRIBE", "__redis__:invalidate"])
    };
    subscribe().context("the source does not report its writes, which needs Redis 6 and the channel __redis__:invalidate; --once copies without that")?;
    let (sender, receiver) = mpsc::channel();
    std::thread::Builder::new().spawn(move || {
        loop {
            let report = next_report(&mut source);
            let has_failed = report.is_err();
            if sender.send(report).is_err() || has_failed {
                return;
            }
            std::thread::sleep(POLL_PERIOD);
        }
    })?;
    Ok(receiver)
}

fn next_report(source: &mut Conversation) -> anyhow::Result<Written> {
    let mut written = Written { keys: HashSet::new(), until: Some(Instant::now()) };
    // The source sends its reports at the end of a turn of its event loop, so possibly behind the first reply.
    for _ in 0..2 {
        source.send(&["PING"])?;
        loop {
            let frame = copy::receive(source).context("the source no longer reports its writes")?;
            match Value::of(&frame).list() {
                [_, _, Value::List(keys)] => {
                    written.keys.extend(keys.iter().filter_map(Value::text).map(<[u8]>::to_vec));
                }
                [_, _, _] => bail!(Interruption("a database of the source was flushed or loaded anew")),
                _ => break,
            }
        }
    }
    Ok(written)
}
