//! The steps of a rollout.

use super::*;
use crate::admin::status::NodeReport;

/// Returns a healthy cluster whose pods are all outdated.
fn outdated(layout: &Layout) -> Situation {
    let pod = |name| Pod { name, template: "old".into(), is_ready: true, ..Pod::default() };
    let member = |name: String| MemberRow {
        rack: layout.node(&name).unwrap().rack,
        host: layout.host(&name),
        seen: Some("UP".into()),
        report: Some(NodeReport { state: "NORMAL".into(), ..NodeReport::default() }),
        ..MemberRow::default()
    };
    Situation {
        sets: vec![StatefulSet { template: Some("new".into()), ..StatefulSet::default() }],
        pods: layout.pods().map(pod).collect(),
        members: layout.pods().map(member).collect(),
        ..Situation::default()
    }
}

#[track_caller]
fn check(change: impl FnOnce(&mut Situation), expected: &str) {
    let layout = Layout::sample(1);
    let mut situation = outdated(&layout);
    change(&mut situation);
    let step = match situation.next_step(&layout) {
        Step::Wait(why) => why,
        Step::Replace(pod) => format!("replace {}", pod.name),
        Step::Evict(pod) => format!("evict {}", pod.name),
        step => format!("{step:?}"),
    };
    assert_eq!(step.trim_end(), expected);
}

fn crash(situation: &mut Situation, at: usize) {
    (situation.pods[at].is_ready, situation.members[at].report) = (false, None);
}

#[test]
fn a_pod_that_works_stops_only_while_all_others_work() {
    check(|_| {}, "evict c-r1-0");
    check(|it| it.pods[0].template = "new".into(), "evict c-r2-0");
    check(|it| it.pods.iter_mut().for_each(|pod| pod.template = "new".into()), "Finish");
    check(|it| it.sets[0].template = None, "Kubernetes has not seen the new StatefulSets");
    check(|it| it.pods[2].is_ending = true, "pod c-r3-0 has not ended");
    check(|it| it.pods[2].is_ready = false, "pod c-r3-0 is no ready member");
    check(|it| _ = it.pods.pop(), "pod c-r3-0 is no ready member");
    check(|it| it.members.clear(), "pod c-r1-0 is no ready member");
    check(|it| it.members[1].lag = Some(1), "c-r2-0.d:0 lacks writes");
}

#[test]
fn a_bad_upgrade_stops_at_its_first_pod_and_the_next_upgrade_repairs_that_one() {
    let with_template = |template: &'static str| {
        move |it: &mut Situation| {
            crash(it, 1);
            it.pods[1].template = template.into();
        }
    };
    check(with_template("new"), "pod c-r2-0 is no ready member");
    check(with_template("bad"), "replace c-r2-0");
}

#[test]
fn a_pod_that_has_left_in_an_abandoned_shrink_joins_again() {
    let leave = |it: &mut Situation| {
        crash(it, 2);
        it.pods[2].template = "new".into();
        it.unready.insert("c-r3-0".into(), api::Server { state: "LEFT".into(), ..api::Server::default() });
    };
    check(leave, "replace c-r3-0");
}

#[test]
fn only_members_of_this_release_are_removed() {
    let add = |it: &mut Situation| {
        it.members
            .extend(["c-r4-0.d", "c-r4-0.far"].map(|host| MemberRow { host: host.into(), ..MemberRow::default() }));
    };
    check(add, r#"Remove({"c-r4-0.d:0"})"#);
}
