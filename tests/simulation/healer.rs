//! The healer of a simulated node, and the further threads that its jobs start: the code of the daemon, on `threads`.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use dynomite_base::{Moment, Stat, lock};
use dynomite_mode::{Comparisons, ModeEnvironment as _};
use dynomite_replication::Environment as _;
use dynomite_replication::healing::absence;
use dynomite_replication::healing::healer::{self, ComparisonJob, PERIOD};
use dynomite_state::Change;

use crate::site::Site;
use crate::threads::{Call, Threads};

pub struct Healer {
    /// Of the node's process.
    pub life: u32,
    pub site: Arc<Site>,
    pub threads: Threads,
    /// Why it had to try again the last time.
    failure: Arc<Mutex<String>>,
}

impl Healer {
    pub fn start(life: u32, site: Site, now: Moment) -> Healer {
        let (site, failure) = (Arc::new(site), Arc::<Mutex<String>>::default());
        site.exchange.tasks.lock().heals = true;
        let weak = Arc::downgrade(&site.exchange);
        site.control.changes.listen(move |change| match (change, weak.upgrade()) {
            (Change::Hints, Some(exchange)) => exchange.tasks.lock().heals = true,
            (Change::Gained, Some(exchange)) => exchange.tasks.lock().repair = Some(ComparisonJob::Rebuild),
            _ => {}
        });
        let (mut threads, own) = (Threads::new(site.exchange.clone(), now), (site.clone(), failure.clone()));
        // As in the daemon, the links to other nodes come first.
        let at = if site.log.is_some() { now + PERIOD / 100 } else { now + PERIOD * 2 };
        threads.start(Box::new(move || run(&own.0, &own.1)), at);
        Healer { life, site, threads, failure }
    }

    pub fn wakes_at(&self) -> Moment {
        self.threads.wakes_at()
    }

    pub fn skew(&self, skew: i64) {
        self.site.skew.store(skew, Ordering::Relaxed);
    }

    pub fn repair(&self, repair: ComparisonJob) {
        self.site.exchange.tasks.lock().repair = Some(repair);
    }

    /// Returns true if it has met a key of which all replicas had missed writes, and differed.
    pub fn has_conflict(&self) -> bool {
        self.stat(Stat::heal_conflicts) > 0
    }

    pub fn failure(&self) -> String {
        lock(&self.failure).clone()
    }

    pub fn stat(&self, stat: Stat) -> u64 {
        self.site.stats().get(stat)
    }
}

fn run(site: &Site, failure: &Mutex<String>) {
    while !site.control.fence.knows_ring() || site.log.is_some() && !site.has_tried_links() {
        site.sleep(PERIOD / 100);
    }
    let (mut healer, tasks, mut was_cut_off) = (healer::Healer::new(site.now()), &site.exchange.tasks, false);
    let mut comparisons = Comparisons::default();
    loop {
        site.exchange.call(Call::Rest(PERIOD));
        let is_cut_off = absence::is_cut_off(site);
        tasks.lock().is_back |= std::mem::replace(&mut was_cut_off, is_cut_off) && !is_cut_off;
        while site.shared().mode.is_changing() {
            site.sleep(PERIOD / 200);
        }
        if let Err(why) = healer.round(site, tasks) {
            *lock(failure) = why;
            site.sleep(PERIOD);
        }
        comparisons.run(site, &mut healer, tasks);
    }
}
