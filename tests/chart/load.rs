//! A client of a release's Service. It keeps a connection to every pod that the Service has offered, until that pod closes it, and
//! uses them in turn. It increments counters, so a lost, doubled or stale write shows in the next reply.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::release::Release;
use crate::resp::{Connection, Reply};

pub const KEYS: usize = 600;
const PAUSE: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// No request may fail. A node that stops closes its connections, and has then executed no request without a reply.
    Planned,
    /// Requests may fail, and may have been executed then.
    Failure,
}

pub struct Load<'a> {
    release: &'a Release,
    /// The value of each counter, and how many further increments may have been executed.
    counters: Vec<(u64, u64)>,
}

#[derive(Default)]
struct Counts {
    replies: u64,
    failures: u64,
    longest: Duration,
}

impl<'a> Load<'a> {
    pub fn new(release: &'a Release) -> Result<Load<'a>> {
        let (keys, mut words) = ((0..KEYS).map(key).collect::<Vec<_>>(), vec!["MSET"]);
        words.extend(keys.iter().flat_map(|key| [key.as_str(), "1"]));
        release.client()?.query(&words)?;
        Ok(Load { release, counters: vec![(1, 0); KEYS] })
    }

    /// Sends requests while `act` runs, and reads all keys afterwards.
    pub fn during(&mut self, what: &str, event: Event, act: impl FnOnce() -> Result<()>) -> Result<()> {
        let (is_over, began) = (AtomicBool::new(false), Instant::now());
        let counts = thread::scope(|scope| {
            let client = scope.spawn(|| self.send(event, &is_over));
            let acted = act();
            is_over.store(true, Ordering::Relaxed);
            acted.and(client.join().expect("a panic ends the process"))
        });
        let Counts { replies, failures, longest } = counts.with_context(|| what.to_owned())?;
        ensure!(replies > 0, "{what}: no request was answered");
        self.read_all(self.release).with_context(|| format!("after {what}"))?;
        println!(
            "{:>4} s  {what}: {replies} replies, {failures} failures, longest wait {longest:.1?}",
            began.elapsed().as_secs()
        );
        Ok(())
    }

    pub fn read_all(&mut self, from: &Release) -> Result<()> {
        let keys: Vec<String> = (0..KEYS).map(key).collect();
        let words: Vec<&str> = ["MGET"].into_iter().chain(keys.iter().map(String::as_str)).collect();
        let reply = from.client()?.query(&words)?;
        ensure!(reply.texts().len() == KEYS, "only {} of {KEYS} keys exist", reply.texts().len());
        reply.texts().iter().enumerate().try_for_each(|(number, value)| self.judge(number, 0, value))
    }

    fn judge(&mut self, number: usize, added: u64, value: &str) -> Result<()> {
        let (value, (known, unsure)) = (value.parse::<u64>()?, self.counters[number]);
        let possible = known + added..=known + added + unsure;
        ensure!(possible.contains(&value), "{} is {value} instead of {possible:?}", key(number));
        self.counters[number] = (value, possible.end() - value);
        Ok(())
    }

    fn send(&mut self, event: Event, is_over: &AtomicBool) -> Result<Counts> {
        let (mut open, mut counts) = (VecDeque::<(IpAddr, Connection)>::new(), Counts::default());
        while !is_over.load(Ordering::Relaxed) {
            thread::sleep(PAUSE);
            let new = self.release.endpoints().into_iter().find(|one| open.iter().all(|(known, _)| known != one));
            match new
                .map(|address| self.release.connect(address).map(|connection| open.push_back((address, connection))))
            {
                Some(Err(why)) if event == Event::Planned => return Err(why),
                _ => {}
            }
            let Some((address, mut connection)) = open.pop_front() else {
                ensure!(event == Event::Failure, "the Service has no endpoint");
                continue;
            };
            let (number, added, began) = (fastrand::usize(..KEYS), fastrand::u64(..2), Instant::now());
            let reply = connection.query(&[["GET", "INCR"][added as usize], &key(number)]);
            counts.longest = counts.longest.max(began.elapsed());
            match reply {
                Ok(Reply::Text(value)) => {
                    self.judge(number, added, &value).with_context(|| format!("at {address}"))?;
                    counts.replies += 1;
                    open.push_back((address, connection));
                }
                Ok(other) => bail!("{} is {other:?} at {address}", key(number)),
                Err(_) if event == Event::Failure => {
                    self.counters[number].1 += added;
                    counts.failures += 1;
                }
                Err(why) if matches!(why.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => {}
                Err(why) => bail!("a request has failed at {address}: {why}"),
            }
        }
        Ok(counts)
    }
}

fn key(number: usize) -> String {
    format!("counter:{number}")
}
