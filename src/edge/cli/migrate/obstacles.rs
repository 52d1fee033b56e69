//! What is in the way of a migration, and what should be known about its next step.

use std::time::Duration;

use super::advice::Stage;
use super::facts::{Agreement, Facts, Member};
use crate::messages::StatusResponse;
use crate::units::{bytes, span};
use etchd_consensus::cluster::{ETCD_VERSION, major_minor};
use etchd_state::api::status::USER_EMPTY;
use etchd_stdx::text::visible;

/// What helps if a server does not answer everybody.
pub(super) const USER_ADVICE: &str = "If authentication is on, name a user with the role root, with --user.";

/// The oldest version of etcd that forms a cluster with etchd.
const OLDEST: (u64, u64) = (3, 5);

/// What has to be mended first, each with what to do. `awaited` is a learner that the present step has added.
pub(super) fn obstacles(facts: &Facts, awaited: Option<&Member>, goes_back: bool) -> Vec<String> {
    let mut found = Vec::new();
    if facts.leader == 0 {
        found.push("The cluster has no leader. Bring a majority of its voters back.".to_owned());
    }
    for member in facts
        .members
        .iter()
        .filter(|member| !awaited.is_some_and(|it| it.listed.id == member.listed.id && !it.has_run()))
    {
        found.extend(of_member(member, awaited.is_some_and(|it| it.listed.id == member.listed.id)));
    }
    let statuses = || facts.voters().filter_map(Member::status);
    for (alarm, remedy) in [
        (
            "NOSPACE",
            "Delete keys, compact and defragment, or raise the quota, and then run `etcdctl alarm disarm`.",
        ),
        (
            "CORRUPT",
            "Replace the damaged member, which `etcdctl alarm list` names, and then run `etcdctl alarm disarm`.",
        ),
    ] {
        if statuses().flat_map(|status| &status.errors).any(|error| error.contains(alarm)) {
            found.push(format!("The alarm {alarm} is active. {remedy}"));
        }
    }
    if !goes_back {
        if statuses().any(|status| status.downgrade_info.enabled) {
            found.push("A downgrade is under way. Finish it, or run `etcdctl downgrade cancel`.".to_owned());
        }
        found.extend(facts.managers.iter().map(|manager| {
            format!(
                "{manager} manages this cluster, as its keys show. It promotes every learner and removes one that stalls, so do \
                 not add a shadow. Try etchd on a snapshot instead, with `etchd import`."
            )
        }));
        found.extend(of_shadow(facts));
    }
    found
}

fn of_member(member: &Member, is_awaited: bool) -> Vec<String> {
    let (name, removal) = (member.name(), format!("`etcdctl member remove {:x}`", member.listed.id));
    let answer = match &member.answer {
        Ok(answer) => answer,
        Err(why) if why.contains(&*USER_EMPTY.message) => {
            return vec![format!("{name} asks for a user. {USER_ADVICE}")];
        }
        Err(_) if !member.has_run() && !member.listed.is_learner => {
            return vec![format!(
                "The voter {name} has never run. Start it. If it was meant to be a learner, remove it with {removal}."
            )];
        }
        Err(why) if member.listed.is_learner => {
            return vec![format!(
                "The learner {name} does not answer ({}). Start it, or remove it with {removal}.",
                visible(why)
            )];
        }
        Err(why) => {
            return vec![format!(
                "{name} does not answer ({}). Start it, or wait until it has started.",
                visible(why)
            )];
        }
    };
    let (mut found, version) = (Vec::new(), major_minor(&answer.status.version));
    if version < Some(OLDEST) {
        found.push(format!(
            "{name} is etcd {}. Upgrade the cluster to 3.5 first.",
            visible(&answer.status.version)
        ));
    } else if version > major_minor(ETCD_VERSION) {
        found.push(format!(
            "{name} is etcd {}, and this etchd knows only {ETCD_VERSION}.",
            visible(&answer.status.version)
        ));
    }
    if member.listed.is_learner && !member.is_shadow() && !is_awaited {
        let restart = if member.is_etchd() {
            "Restart it with --shadow if it is meant to be one. Otherwise promote"
        } else {
            "Promote"
        };
        found.push(format!("{name} is a learner but no shadow. {restart} it, or remove it with {removal}."));
    }
    if !member.listed.is_learner && member.verdict().is_some() {
        found.push(format!(
            "{name} runs with --shadow, but has a vote. Remove it with {removal}, or restart it without that flag."
        ));
    }
    // All members list the alarms of the cluster.
    let own_errors = answer.status.errors.iter().filter(|error| !error.contains("alarm:"));
    found.extend(own_errors.map(|error| format!("{name} says: {}.", visible(error))));
    found
}

fn of_shadow(facts: &Facts) -> Vec<String> {
    let Some((shadow, verdict)) = facts.shadow() else { return Vec::new() };
    let (mut found, name) = (Vec::new(), shadow.name());
    if verdict.different > 0 {
        found.push(format!(
            "The data of {name} differed from the cluster's at revision {}, {} ago. Do not migrate. The cluster is not affected. \
             Stop the shadow, and keep its log and data directory as evidence; a new trial needs a new shadow.",
            verdict.different_revision,
            span(Duration::from_secs(facts.now.saturating_sub(verdict.different_time))),
        ));
    }
    if verdict.disputed_revision > 0 {
        found.push(format!(
            "The voters differ among themselves at revision {}. The log of {name} has the id of one that differs from it. If they agree again, a later compaction shows that.",
            verdict.disputed_revision
        ));
    }
    for (what, agreement) in [("leases", facts.leases), ("users and roles", facts.users)] {
        if agreement == Agreement::Different {
            found.push(format!("The {what} of {name} differ from the cluster's. Do not migrate."));
        }
    }
    found
}

/// What should be known at this stage, although it is not in the way.
pub(super) fn warnings(facts: &Facts, stage: Stage, goes_back: bool) -> Vec<String> {
    let mut found = Vec::new();
    let is_replacing = matches!(stage, Stage::Ready | Stage::Mixed);
    if stage == Stage::NoShadow {
        found.extend(COSTS_OF_A_LEARNER.map(str::to_owned));
    }
    if is_replacing
        && facts.voters().count() < 3
        && !goes_back
        && facts.voters().any(|voter| !voter.is_etchd())
    {
        found.push(
            "With fewer than three voters, the cluster does not answer while one is replaced.".to_owned(),
        );
    }
    if stage == Stage::Ready && facts.leases == Agreement::Unknown && !goes_back {
        found.push(
            "The leases have changed during each attempt to compare them, so nothing is known about them."
                .to_owned(),
        );
    }
    if stage == Stage::Done && facts.voters().count().is_multiple_of(2) {
        found.push("The number of voters is even. If you have removed one, add it again.".to_owned());
    }
    let is_early = |status: &StatusResponse| ["3.5.0", "3.5.1", "3.5.2"].contains(&&*status.version);
    if stage != Stage::Done && facts.voters().filter_map(Member::status).any(is_early) {
        found.push(
            "etcd before 3.5.3 refuses the simple tokens of all later releases, and so those of etchd. If clients log in with a \
             password at several members, upgrade etcd first."
                .to_owned(),
        );
    }
    for member in &facts.members {
        let Some(status) = member.status().filter(|it| it.db_size_quota > 0) else { continue };
        if status.db_size >= status.db_size_quota / 10 * 9 {
            let (size, quota) = (bytes(status.db_size as f64), bytes(status.db_size_quota as f64));
            found.push(format!(
                "{} has {size} of data and a quota of {quota}. Raise its --quota-backend-bytes.",
                member.name()
            ));
        }
    }
    let is_older = facts.cluster_version() < major_minor(ETCD_VERSION) && facts.cluster_version().is_some();
    let lets_rise = |voter: &&Member| voter.report().is_some_and(|report| !report.keeps_cluster_version);
    for voter in facts.voters().filter(lets_rise).filter(|_| is_older && !goes_back) {
        found.push(format!(
            "{} runs without --keep-cluster-version. The cluster's version may rise, and its older etcd can't come back then.",
            voter.name()
        ));
    }
    found
}

const COSTS_OF_A_LEARNER: [&str; 5] = [
    "A shadow is a learner. The leader sends it all data once, and then every write.",
    "While there is a learner, `etcdctl endpoint health --cluster` fails, and so does monitoring that uses it. Clients that find \
     the members by themselves may try the learner, which refuses them.",
    "A cluster takes one learner, so kubeadm can't add a node meanwhile. A learner that is down keeps the cluster's version from \
     rising.",
    "If one voter of three is damaged, etcd's check of compactions blames all members, because the shadow shows no hash.",
    "A program that manages the cluster may promote or remove a learner. Do not use a shadow there.",
];
