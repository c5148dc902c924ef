//! Chooses the next step after the chart's objects have changed. The StatefulSets restart no pod by themselves, because each would
//! take one down at the same time, and so end the quorums. The step depends on the present state alone. Pure.

use std::collections::BTreeMap;

use super::kubernetes::{Pod, StatefulSet};
use super::release::Layout;
use crate::admin::decommission::Leavers;
use crate::admin::status::MemberRow;
use crate::admin::{api, rolling};

#[derive(Default)]
pub struct Situation {
    pub sets: Vec<StatefulSet>,
    pub pods: Vec<Pod>,
    /// Empty: no node answers.
    pub members: Vec<MemberRow>,
    /// The own reports of the pods that are not ready, by the pods' names.
    pub unready: BTreeMap<String, api::Server>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step<'a> {
    Wait(String),
    /// The pod counts toward no quorum, and only a new pod can change that.
    Replace(&'a Pod),
    Evict(&'a Pod),
    /// The pods of these members are gone.
    Remove(Leavers),
    Finish,
}

impl Situation {
    pub fn next_step(&self, layout: &Layout) -> Step<'_> {
        let Some(templates) = self.sets.iter().map(|set| set.template.as_ref()).collect::<Option<Vec<_>>>() else {
            return Step::Wait("Kubernetes has not seen the new StatefulSets".to_owned());
        };
        let is_outdated = |pod: &&Pod| !templates.contains(&&pod.template);
        let is_wanted = |pod: &&Pod| !pod.is_ending && layout.pods().any(|name| name == pod.name);
        let member = |pod: &Pod| self.members.iter().find(|member| member.host == layout.host(&pod.name));
        let works = |pod: &Pod| {
            let figures = member(pod).and_then(|member| Some(&member.report.as_ref()?.figures));
            pod.is_ready
                || figures.is_some_and(|figures| figures.is_datastore_up != Some(false) && !figures.is_excluded)
        };
        let has_left = |pod: &Pod| self.unready.get(&pod.name).is_some_and(|server| server.state == "LEFT");
        if let Some(pod) =
            self.pods.iter().filter(is_wanted).find(|pod| has_left(pod) || is_outdated(pod) && !works(pod))
        {
            return Step::Replace(pod);
        }
        if let Some(pod) = self.pods.iter().find(|pod| !is_wanted(pod)) {
            return Step::Wait(format!("pod {} has not ended", pod.name));
        }
        let dropped: Leavers =
            self.members.iter().filter(|member| layout.drops(member)).map(MemberRow::address).collect();
        if !dropped.is_empty() {
            return Step::Remove(dropped);
        }
        let serves =
            |name: &String| self.pods.iter().any(|pod| pod.name == *name && pod.is_ready && member(pod).is_some());
        if let Some(name) = layout.pods().find(|name| !serves(name)) {
            let why = self.unready.get(&name).and_then(|server| server.not_ready.first());
            return Step::Wait(format!(
                "pod {name} is no ready member{}",
                why.map_or_default(|why| format!(": {why}"))
            ));
        }
        match (rolling::obstacle(&self.members), self.pods.iter().find(is_outdated)) {
            (Some(why), _) => Step::Wait(why),
            (None, Some(pod)) => Step::Evict(pod),
            (None, None) => Step::Finish,
        }
    }
}

#[cfg(test)]
mod tests;
