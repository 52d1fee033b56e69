//! Compares the member lists that the members report.

use std::collections::{BTreeMap, BTreeSet};

use super::facts::{ClusterSurvey, SurveyedMember};
use etchd_state::usage::messages::ListedMember;
use etchd_stdx::text::visible;

/// The members that have caught up and reported a member list, each with its list.
pub(super) fn reported_lists(facts: &ClusterSurvey) -> Vec<(&SurveyedMember, &[ListedMember])> {
    let current = facts.members.iter().filter(|member| !member.is_behind());
    current.filter_map(|member| Some((member, member.response.as_ref().ok()?.list.as_deref()?))).collect()
}

/// Describes the entries on which the member lists disagree, if any.
pub(super) fn disagreement(facts: &ClusterSurvey) -> Option<String> {
    let lists = reported_lists(facts);
    let ids: BTreeSet<u64> = lists.iter().flat_map(|(_, list)| list.iter().map(|listed| listed.id)).collect();
    let about = |id: u64| {
        let mut views: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (member, list) in &lists {
            views
                .entry(describe_role(list.iter().find(|listed| listed.id == id)))
                .or_default()
                .push(member.name());
        }
        let views: Vec<String> =
            views.iter().map(|(role, names)| format!("{role} according to {}", names.join(", "))).collect();
        (views.len() > 1).then(|| format!("{id:x} is {}.", views.join("; but ")))
    };
    let differences: Vec<String> = ids.into_iter().filter_map(about).collect();
    (!differences.is_empty()).then(|| {
        format!(
            "The members have different member lists. {} If the membership just changed, run this command \
             again. If some members list a learner that was never promoted as a voter, remove that \
             learner. Otherwise, the incorrect members are those that list a voter as a learner, have an \
             outdated peer URL, or omit a running member. They can lose writes, so replace them now, one \
             at a time, with new members that have empty data directories. Remove any member that is not \
             running and appears in only some lists.",
            differences.join(" ")
        )
    })
}

/// Describes a member list entry by its role and peer URLs, or as "unknown" if the list lacks it.
fn describe_role(listed: Option<&ListedMember>) -> String {
    let Some(listed) = listed else { return "unknown".to_owned() };
    format!(
        "a {} at {}",
        if listed.is_learner { "learner" } else { "voter" },
        visible(listed.peer_urls.join(","))
    )
}
