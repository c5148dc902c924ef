//! Runs `dynomite admin check` within the node while somebody looks at `/ui` or `dynomite top`.
//! Owns: when the cluster is surveyed, and how long a result is valid. One task surveys for all viewers, and no viewer waits for it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dynomite_base::lock;
use tokio::sync::Notify;

use super::{Health, MemberData, MemberJob};
use crate::admin::status::{self, MemberRow};
use crate::admin::{Admin, api, check};

/// The least time between two surveys.
const PAUSE: Duration = Duration::from_secs(1);
/// A large cluster is surveyed less often, because every member costs the control thread several requests.
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(100);
/// A result is dropped if no viewer has come for this long after the pause.
const UNSEEN_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct HealthCache {
    state: Mutex<CacheState>,
    wanted: Notify,
}

#[derive(Default)]
struct CacheState {
    latest: Option<Health>,
    next: NextSurvey,
}

#[derive(Clone, Copy, Default)]
enum NextSurvey {
    #[default]
    First,
    Running,
    NotBefore(Instant),
}

/// Surveys the cluster whenever a viewer wants that.
pub async fn follow(admin: Arc<Admin>, stats_port: SocketAddr) {
    loop {
        admin.health.wanted.notified().await;
        admin.health.store(survey(stats_port).await, Instant::now());
    }
}

/// Surveys the cluster through this node's own stats port.
pub async fn survey(stats_port: SocketAddr) -> Health {
    let host = match stats_port.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.to_string(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.to_string(),
        address => address.to_string(),
    };
    health_of(status::survey(&host, stats_port.port(), false).await)
}

/// Returns the least time between two surveys of so many members.
pub fn pause(members: usize) -> Duration {
    PAUSE.max(PAUSE_PER_MEMBER * members as u32)
}

impl HealthCache {
    /// Returns the latest result, and starts a survey if one is due. A good result is void as soon as one of its members is down
    /// in `ring`.
    pub(super) fn look(&self, ring: &[api::OverviewMember], now: Instant) -> Option<Health> {
        let mut state = lock(&self.state);
        let is_due = match state.next {
            NextSurvey::First => true,
            NextSurvey::Running => false,
            NextSurvey::NotBefore(due) => {
                state.latest.take_if(|_| now > due + UNSEEN_MAX);
                now >= due
            }
        };
        if is_due {
            state.next = NextSurvey::Running;
            self.wanted.notify_one();
        }
        let health = state.latest.as_ref()?;
        let is_lost = |node: &api::OverviewMember| !node.member.up && health.member(&node.member.address).is_some();
        (!(health.check.healthy && ring.iter().any(is_lost))).then(|| health.clone())
    }

    fn store(&self, health: Health, now: Instant) {
        let next = NextSurvey::NotBefore(now + pause(health.members.len()));
        *lock(&self.state) = CacheState { latest: Some(health), next };
    }
}

fn health_of(survey: Result<Vec<MemberRow>, String>) -> Health {
    let check = survey.as_ref().map_or_else(|why| check::unanswered(why), |members| check::judge(members));
    let mut health = Health { summary: check::summary(&check).trim_end().to_owned(), check, ..Health::default() };
    for member in survey.unwrap_or_default() {
        let (address, report) = (member.address(), member.report.unwrap_or_default());
        let jobs = report.jobs.into_iter().filter(api::Job::is_unfinished);
        health.jobs.extend(jobs.map(|job| MemberJob { address: address.clone(), job }));
        let (keys, memory_bytes) = report.datastore.map(|of| (of.keys, of.memory_bytes)).unzip();
        health.members.push(MemberData { address, keys, memory_bytes });
    }
    health
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;
    use crate::admin::status::NodeReport;

    fn member() -> MemberRow {
        let report = NodeReport {
            state: "NORMAL".into(),
            datastore: Some(api::Datastore { keys: 7, memory_bytes: 900, ..api::Datastore::default() }),
            jobs: ["running", "done"].map(|state| api::Job { state: state.into(), ..api::Job::default() }).into(),
            ..NodeReport::default()
        };
        MemberRow { host: "a".into(), port: 1, report: Some(report), ..MemberRow::default() }
    }

    #[test]
    fn viewers_share_a_survey_and_never_see_an_old_result() {
        let (cache, start) = (HealthCache::default(), Instant::now());
        let at = |millis| start + Duration::from_millis(millis);
        // Returns whether a viewer gets a result, and whether it starts a survey.
        let look = |millis| (cache.look(&[], at(millis)).is_some(), pin!(cache.wanted.notified()).enable());
        let finish = |millis, members| cache.store(health_of(Ok(vec![member(); members])), at(millis));
        assert_eq!([0, 10].map(look), [(false, true), (false, false)]);
        finish(100, 3);
        assert_eq!([200, 1099, 1100, 9000].map(look), [(true, false), (true, false), (true, true), (true, false)]);
        finish(10_000, 200);
        assert_eq!([29_999, 35_001, 35_002].map(look), [(true, false), (false, true), (false, false)]);
    }

    #[test]
    fn a_good_result_is_void_when_a_member_goes_down() {
        let is_shown = |surveyed: MemberRow, up| {
            let (cache, now) = (HealthCache::default(), Instant::now());
            cache.store(health_of(Ok(vec![surveyed])), now);
            let member = api::Member { address: "a:1".into(), up, ..api::Member::default() };
            cache.look(&[api::OverviewMember { member, ..api::OverviewMember::default() }], now).is_some()
        };
        assert!(is_shown(member(), true) && !is_shown(member(), false));
        assert!(is_shown(MemberRow { report: None, ..member() }, false));
    }

    #[test]
    fn a_result_has_the_keys_and_the_unfinished_jobs() {
        let health = health_of(Ok(vec![member()]));
        assert_eq!(health.members, [MemberData { address: "a:1".into(), keys: Some(7), memory_bytes: Some(900) }]);
        assert_eq!(
            health.jobs.iter().map(|of| (&*of.address, &*of.job.state)).collect::<Vec<_>>(),
            [("a:1", "running")]
        );
        assert!(!health_of(Err("refused".into())).check.healthy);
    }
}
