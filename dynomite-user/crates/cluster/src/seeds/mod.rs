//! Seed providers: the other nodes of the cluster, from a source that may change while the node runs.
//! Owns: when a provider is asked, and what is said and counted about it. In reading order: `list` (text → seeds), `pace`,
//! then the providers: `file`, `florida`, `dns` (`dns_client`, `introduction`). Next: the seeds are passed to the membership.
//!
//! A provider that does not answer changes nothing: members stay members. Seeds are added, or take the place of the node that had
//! their token; that a list no longer has a node does not mean that the node has left.

mod dns;
mod dns_client;
pub mod file;
pub mod florida;
mod introduction;
pub mod list;
mod pace;
pub mod seed;
pub mod source;

use std::sync::Arc;
use std::time::Duration;

use dynomite_base::{Stat, Stats};
use dynomite_state::Verifier;
use tokio::sync::{mpsc, oneshot};

use self::dns::Dns;
use self::file::File;
use self::florida::Florida;
use self::list::SeedList;
use self::pace::{Pace, PollResult, ProviderNotice};
use self::source::{ProviderSettings, SeedProvider};
use crate::seeds::seed::Seed;

/// How long a start may wait for the first list, and clients for the first complete one.
pub const TIMEOUT_FIRST: Duration = Duration::from_secs(3);

/// Reads a variable of the environment.
pub type Variable<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The environment of this process.
pub fn environment(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// The answer of a seed provider.
#[derive(Debug)]
pub struct SeedReply {
    list: SeedList,
    /// Why some nodes are not in the list although they should be.
    missing: Option<String>,
}

impl SeedReply {
    fn complete(list: SeedList) -> SeedReply {
        SeedReply { list, missing: None }
    }
}

#[derive(Debug)]
pub struct Provider {
    name: &'static str,
    source: SeedSource,
    period: Duration,
    /// The answer that `start` got. `follow` begins with it.
    first: Option<SeedReply>,
    /// Leaves nodes of other clusters out of a list of addresses. `None`: the configuration is only checked.
    pub verifier: Option<Arc<Verifier>>,
}

#[derive(Debug)]
enum SeedSource {
    File(File),
    Florida(Florida),
    Dns(Dns),
}

impl Provider {
    /// Returns the provider that the configuration names, if it is another one than the list in the file. The error says which
    /// variable of the environment is wrong.
    pub fn of(settings: ProviderSettings, variable: Variable<'_>) -> Result<Option<Provider>, String> {
        let set = |name: &str| variable(name).filter(|text| !text.is_empty());
        let source = match settings.provider {
            SeedProvider::Simple | SeedProvider::Unknown => return Ok(None),
            SeedProvider::Florida => SeedSource::Florida(Florida::of(&set)?),
            SeedProvider::Dns => SeedSource::Dns(Dns::of(&set, settings.own, settings.stats_port)?),
            SeedProvider::File => match &settings.file {
                Some(path) => SeedSource::File(File::new(path)),
                None => return Ok(None),
            },
        };
        let period = match source {
            SeedSource::File(_) => file::PERIOD,
            _ => settings.period,
        };
        Ok(Some(Provider { name: settings.provider.name(), source, period, first: None, verifier: None }))
    }

    /// `None`: nothing new.
    async fn ask(&mut self) -> Result<Option<SeedReply>, String> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }
        match &mut self.source {
            SeedSource::File(file) => file.ask().await,
            SeedSource::Florida(florida) => florida.ask().await.map(Some),
            SeedSource::Dns(dns) => dns.ask(self.verifier.as_ref()).await.map(Some),
        }
    }

    /// Asks once and returns what an operator should know, for a check of the configuration. Blocks.
    pub fn check(self) -> Vec<String> {
        let name = self.name;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let found = runtime.map_or_else(|error| vec![error.to_string()], |runtime| runtime.block_on(self.ask_once()));
        found.into_iter().map(|text| format!("{name}: {text}")).collect()
    }

    async fn ask_once(mut self) -> Vec<String> {
        if let SeedSource::File(file) = &self.source {
            let read = file.check();
            return read.err().into_iter().collect();
        }
        match self.ask().await {
            Ok(None) => Vec::new(),
            Ok(Some(SeedReply { list, missing })) => list.refused.into_iter().chain(missing).collect(),
            Err(why) => vec![why],
        }
    }

    /// Asks for the first list, which a node needs before it serves clients: they would write to it alone. Blocks for
    /// `TIMEOUT_FIRST` at most. The error says why there is none.
    pub fn start(&mut self) -> Result<Vec<Seed>, String> {
        let ask = async {
            loop {
                match self.ask().await {
                    // A file that is being written.
                    Ok(None) => tokio::time::sleep(file::PERIOD).await,
                    Ok(Some(answer)) => return Ok(answer),
                    Err(why) => return Err(why),
                }
            }
        };
        let late = |_| Err(format!("no list within {} s", TIMEOUT_FIRST.as_secs()));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let found = runtime.map_err(|error| error.to_string()).and_then(|runtime| {
            runtime.block_on(async { tokio::time::timeout(TIMEOUT_FIRST, ask).await.unwrap_or_else(late) })
        });
        match found {
            Ok(answer) => Ok(self.first.insert(answer).list.seeds.clone()),
            Err(why) => Err(format!("{}: {why}", self.name)),
        }
    }

    /// Asks again and again, and sends every new list, for as long as it is polled. `first` gets the first complete one.
    pub async fn follow(
        mut self,
        stats: Arc<Stats>,
        lists: mpsc::Sender<Vec<Seed>>,
        first: oneshot::Sender<Vec<Seed>>,
    ) {
        let mut first = Some(first);
        let mut pace = Pace::new(self.period);
        let mut known: Option<SeedList> = None;
        loop {
            let (outcome, why) = match self.ask().await {
                Ok(None) => {
                    tokio::time::sleep(self.period).await;
                    continue;
                }
                Ok(Some(SeedReply { list, missing })) => {
                    stats.bump(Stat::seed_answers);
                    // The receiver is gone only when the process ends.
                    if known.as_ref() != Some(&list) {
                        self.count(&list, missing.as_deref(), &stats);
                        let _ = lists.send(list.seeds.clone()).await;
                    }
                    if let Some(first) = first.take_if(|_| missing.is_none()) {
                        let _ = first.send(list.seeds.clone());
                    }
                    known = Some(list);
                    (if missing.is_none() { PollResult::Complete } else { PollResult::Incomplete }, missing)
                }
                Err(why) => {
                    stats.bump(Stat::seed_failures);
                    if let SeedSource::File(_) = self.source {
                        pace.forget();
                    }
                    (PollResult::Failed, Some(why))
                }
            };
            let (pause, news) = pace.after(outcome);
            match news {
                Some(ProviderNotice::Fails) => tracing::warn!(
                    "{}: {}; retrying, and keeping the known members",
                    self.name,
                    why.unwrap_or_default()
                ),
                Some(ProviderNotice::Works) => tracing::info!("{}: it works again", self.name),
                None => {}
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// `missing`: why the list is not complete.
    fn count(&self, SeedList { seeds, refused }: &SeedList, missing: Option<&str>, stats: &Stats) {
        stats.set(Stat::seeds_known, seeds.len() as u64);
        stats.add(Stat::seeds_refused, refused.len() as u64);
        match refused.as_slice() {
            [] => {
                let why = missing.map_or_default(|why| format!("; {why}"));
                tracing::info!("{}: {} nodes{why}", self.name, seeds.len());
            }
            [first, ..] => tracing::warn!(
                "{}: {} nodes; {} entries are left out, of which the first {first}",
                self.name,
                seeds.len(),
                refused.len()
            ),
        }
    }
}
