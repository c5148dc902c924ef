//! Looks up the names of hosts: one answer for the links, the guard and the stats port.
//! Owns: when a name is looked up, and the last addresses found. Knows nothing of: ports, nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynomite_base::lock;
use tokio::sync::Notify;
use tokio::task::JoinSet;

/// Time limit for one name.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two lookups of a name that has no address, or whose address was not reached.
const PAUSE: Duration = Duration::from_secs(1);
/// Interval for looking up all names again, because their addresses may change.
const PERIOD: Duration = Duration::from_secs(30);
/// Maximum number of lookups at the same time. Each one may block a thread.
const LOOKUPS_MAX: usize = 16;

/// The result of one lookup.
pub struct Resolution<'a> {
    pub host: &'a str,
    /// In the order of the resolver. Empty: the name has no address now. `Resolver::addresses` keeps the old ones.
    pub addresses: &'a [IpAddr],
    pub is_changed: bool,
}

type ResolutionCallback = Box<dyn Fn(&Resolution<'_>) + Send + Sync>;

#[derive(Default)]
pub struct Resolver {
    names: Mutex<BTreeMap<String, ResolvedName>>,
    wanted: Notify,
    listeners: Mutex<Vec<ResolutionCallback>>,
}

struct ResolvedName {
    addresses: Vec<IpAddr>,
    /// To be looked up at once.
    is_wanted: bool,
}

impl Resolver {
    /// Calls `listener` after every lookup, in the control thread.
    pub fn listen(&self, listener: impl Fn(&Resolution<'_>) + Send + Sync + 'static) {
        lock(&self.listeners).push(Box::new(listener));
    }

    /// Looks up this name from now on. Addresses need no lookup.
    pub fn follow(&self, host: &str) {
        if host.parse::<IpAddr>().is_err() && !lock(&self.names).contains_key(host) {
            lock(&self.names).insert(host.to_owned(), ResolvedName { addresses: Vec::new(), is_wanted: true });
            self.wanted.notify_one();
        }
    }

    /// Forgets all other names.
    pub fn keep_only(&self, hosts: &BTreeSet<&str>) {
        lock(&self.names).retain(|host, _| hosts.contains(host.as_str()));
    }

    /// Requests a lookup soon, because the host was not reached at its known address.
    pub fn request(&self, host: &str) {
        if let Some(name) = lock(&self.names).get_mut(host) {
            name.is_wanted = true;
            self.wanted.notify_one();
        }
    }

    /// Returns the last addresses that were found. Empty: not known yet.
    pub fn addresses(&self, host: &str) -> Vec<IpAddr> {
        match host.parse() {
            Ok(address) => vec![address],
            Err(_) => lock(&self.names).get(host).map_or_else(Vec::new, |name| name.addresses.clone()),
        }
    }

    /// Looks up names until it is cancelled.
    pub async fn run(self: Arc<Self>) {
        loop {
            let every_name = tokio::time::sleep(PERIOD);
            tokio::pin!(every_name);
            loop {
                let wanted: Vec<String> = {
                    let names = lock(&self.names);
                    names.iter().filter(|(_, name)| name.is_wanted).map(|(host, _)| host.clone()).collect()
                };
                if !wanted.is_empty() {
                    self.look_up(wanted).await;
                    tokio::time::sleep(PAUSE).await;
                }
                tokio::select! {
                    () = &mut every_name => break,
                    // A name that was not found is still wanted.
                    () = self.wanted.notified(), if !self.has_wanted() => {}
                    () = std::future::ready(()), if self.has_wanted() => {}
                }
            }
            let all = lock(&self.names).keys().cloned().collect();
            self.look_up(all).await;
        }
    }

    fn has_wanted(&self) -> bool {
        lock(&self.names).values().any(|name| name.is_wanted)
    }

    async fn look_up(&self, hosts: Vec<String>) {
        let mut lookups = JoinSet::new();
        for host in hosts {
            if lookups.len() >= LOOKUPS_MAX {
                self.take(lookups.join_next().await);
            }
            lookups.spawn(async move {
                let found = tokio::time::timeout(TIMEOUT, tokio::net::lookup_host((host.as_str(), 0))).await;
                let addresses = found.ok().and_then(Result::ok).into_iter().flatten().map(|address| address.ip());
                let addresses: Vec<IpAddr> = addresses.collect();
                (host, addresses)
            });
        }
        while let Some(found) = lookups.join_next().await {
            self.take(Some(found));
        }
    }

    fn take(&self, found: Option<Result<(String, Vec<IpAddr>), tokio::task::JoinError>>) {
        if let Some(Ok((host, addresses))) = found {
            self.found(&host, &addresses);
        }
    }

    pub(crate) fn found(&self, host: &str, addresses: &[IpAddr]) {
        let is_changed = {
            let mut names = lock(&self.names);
            let Some(name) = names.get_mut(host) else { return };
            name.is_wanted = addresses.is_empty();
            let sorted = |addresses: &[IpAddr]| addresses.iter().copied().collect::<BTreeSet<_>>();
            // Some resolvers give the same addresses in another order every time.
            let is_changed = !addresses.is_empty() && sorted(&name.addresses) != sorted(addresses);
            if is_changed {
                name.addresses = addresses.to_vec();
            }
            is_changed
        };
        for listener in &*lock(&self.listeners) {
            listener(&Resolution { host, addresses, is_changed });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(texts: &[&str]) -> Vec<IpAddr> {
        texts.iter().map(|text| text.parse().expect("an address")).collect()
    }

    #[test]
    fn a_failed_lookup_keeps_the_last_address() {
        let resolver = Resolver::default();
        let changes = Arc::new(Mutex::new(Vec::new()));
        let log = changes.clone();
        resolver.listen(move |found| log.lock().unwrap().push(found.is_changed));
        resolver.follow("one");
        resolver.follow("10.0.0.9");
        assert!(resolver.has_wanted() && resolver.addresses("one").is_empty());
        for found in [&["10.0.0.2", "fd00::2"][..], &["fd00::2", "10.0.0.2"], &[], &["10.0.0.3"]] {
            resolver.found("one", &addresses(found));
            assert_eq!(resolver.has_wanted(), found.is_empty());
        }
        assert_eq!(*changes.lock().unwrap(), [true, false, false, true]);
        assert_eq!(resolver.addresses("one"), addresses(&["10.0.0.3"]));
        assert_eq!(resolver.addresses("10.0.0.9"), addresses(&["10.0.0.9"]));
        resolver.keep_only(&BTreeSet::from(["two"]));
        resolver.found("one", &addresses(&["10.0.0.4"]));
        assert_eq!(resolver.addresses("one"), [] as [IpAddr; 0]);
    }

    #[test]
    fn names_are_looked_up_when_they_are_wanted() {
        let resolver = Arc::new(Resolver::default());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
        let found = async {
            resolver.follow("localhost");
            while resolver.addresses("localhost").is_empty() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        runtime.block_on(async {
            tokio::select! {
                () = resolver.clone().run() => unreachable!("it never ends"),
                () = found => {}
            }
        });
        assert!(resolver.addresses("localhost").iter().all(IpAddr::is_loopback));
    }
}
