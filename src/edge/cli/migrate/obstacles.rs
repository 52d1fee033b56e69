//! Obstacles to a migration, and warnings about its next step.

use std::time::Duration;

use super::advice::MigrationStage;
use super::facts::{ClusterSurvey, ComparisonResult, SurveyedMember};
use super::{lists, releases};
use etchd_consensus::cluster::{ETCD_VERSION, major_minor};
use etchd_platform::tls;
use etchd_state::api::status::{PERMISSION_DENIED, USER_EMPTY};
use etchd_stdx::text::visible;
use etchd_tool::units::{bytes, span};

/// The advice for a server that requires authentication.
pub(super) const USER_ADVICE: &str =
    "If authentication is enabled, use --user to authenticate as a user with the root role.";

/// The oldest etcd version that can form a cluster with etchd.
const OLDEST: (u64, u64) = (3, 5);

/// True if the error means that the request had no user, or one without permission.
pub(super) fn is_auth_error(why: &str) -> bool {
    [USER_EMPTY, PERMISSION_DENIED].iter().any(|status| why.contains(&*status.message))
}

/// The problems that block the next step, each with its remedy. `awaited` is a learner that was just added, and so
/// need not have started yet. `goes_back` is true for a rollback to etcd.
pub(super) fn obstacles(
    facts: &ClusterSurvey,
    awaited: Option<&SurveyedMember>,
    stage: MigrationStage,
    goes_back: bool,
) -> Vec<String> {
    let mut found = Vec::new();
    if facts.leader == 0 {
        found.push("The cluster has no leader. Bring a majority of its voters back online.".to_owned());
    }
    // Only a shadow and a rollback need the learner slot.
    let has_begun = !goes_back && matches!(stage, MigrationStage::Mixed | MigrationStage::Done);
    for member in &facts.members {
        let is_awaited = awaited.is_some_and(|it| it.listed.id == member.listed.id);
        if !is_awaited || member.has_run() {
            found.extend(member_obstacles(facts, member, is_awaited || has_begun && member.is_etchd()));
        }
    }
    found.extend(alarm_obstacles(facts));
    if stage == MigrationStage::Done {
        found.extend(facts.voters().filter_map(rejection_obstacle));
    }
    let statuses = || facts.voters().filter_map(SurveyedMember::status);
    if !goes_back {
        if statuses().any(|status| status.downgrade_info.enabled) {
            found
                .push("A downgrade is in progress. Finish it, or run `etcdctl downgrade cancel`.".to_owned());
        }
        found.extend(facts.managers.iter().map(|manager| {
            format!(
                "{manager} manages this cluster, judging by the stored keys. It promotes every learner \
                 and removes stalled learners, so do not add a shadow. Instead, use `etchd import` to try \
                 etchd on a snapshot."
            )
        }));
        if stage != MigrationStage::Done {
            found.extend(facts.members.iter().flat_map(url_obstacles));
        }
        found.extend(shadow_obstacles(facts));
        if is_last_etcd_left(facts) {
            found.extend(version_upgrade_warnings(facts));
        }
    }
    found
}

/// An obstacle for each kind of alarm that a voter reports, with its remedy.
fn alarm_obstacles(facts: &ClusterSurvey) -> Vec<String> {
    let remedies = [
        (
            "NOSPACE",
            "Delete keys, compact and defragment, or raise the quota, and then run `etcdctl alarm disarm`.",
        ),
        (
            "CORRUPT",
            "Replace the corrupt member shown by `etcdctl alarm list`, and then run `etcdctl alarm \
             disarm`.",
        ),
    ];
    // The format is `memberID:ID alarm:NAME`. An alarm that blames the whole cluster has no ID.
    let is_of_removed = |error: &&String| {
        let id =
            error.split_whitespace().find_map(|word| word.strip_prefix("memberID:")?.parse::<u64>().ok());
        id.is_some_and(|id| facts.members.iter().all(|member| member.listed.id != id))
    };
    let of_alarm = |(alarm, remedy): (&str, &str)| {
        let errors = facts.voters().filter_map(SurveyedMember::status).flat_map(|status| &status.errors);
        let errors: Vec<&String> = errors.filter(|error| error.contains(alarm)).collect();
        let left = "It is left over from a removed member. Run `etcdctl alarm disarm`.";
        let remedy = if errors.iter().all(is_of_removed) { left } else { remedy };
        (!errors.is_empty()).then(|| format!("The {alarm} alarm is active. {remedy}"))
    };
    remedies.into_iter().filter_map(of_alarm).collect()
}

/// An obstacle for each of the member's URLs whose host etchd would reject as a TLS server name.
fn url_obstacles(member: &SurveyedMember) -> impl Iterator<Item = String> {
    let update =
        format!("with `etcdctl member update {:x}` and --initial-advertise-peer-urls", member.listed.id);
    let peer_urls = member.listed.peer_urls.iter().map(move |url| (url, update.clone()));
    let client_urls =
        member.listed.client_urls.iter().map(|url| (url, "in --advertise-client-urls".to_owned()));
    peer_urls.chain(client_urls).filter(|(url, _)| tls::has_invalid_server_name(url)).map(|(url, how)| {
        format!(
            "{} has the URL {}, whose host etchd rejects as a TLS server name. Change it {how} to an IP address, or \
             to a name whose last label is not a number and whose labels do not end in a hyphen.",
            member.name(),
            visible(url)
        )
    })
}

/// A message with a remedy if the voter failed the survey's login and read.
fn rejection_obstacle(voter: &SurveyedMember) -> Option<String> {
    let why = voter.rejection()?;
    let advice = if is_auth_error(why) { USER_ADVICE } else { "Check its log for the cause." };
    Some(format!("{} failed to serve a client request ({}). {advice}", voter.name(), visible(why)))
}

/// True if exactly one voter is not known to run etchd.
fn is_last_etcd_left(facts: &ClusterSurvey) -> bool {
    facts.voters().filter(|voter| !voter.is_etchd()).count() == 1
}

/// A message for each etchd voter that would raise the cluster version.
fn version_upgrade_warnings(facts: &ClusterSurvey) -> impl Iterator<Item = String> {
    let is_older = facts.cluster_version().is_some_and(|version| Some(version) < major_minor(ETCD_VERSION));
    let lets_rise = move |voter: &&SurveyedMember| {
        is_older && voter.report().is_some_and(|report| !report.keeps_cluster_version)
    };
    facts.voters().filter(lets_rise).map(|voter| {
        format!(
            "{} will upgrade the cluster version once all members are etchd, because it has \
             --keep-cluster-version=false or is older than 0.7. After that, you can't roll back to an older etcd \
             or add one as a member. Restart this member with --keep-cluster-version.",
            voter.name()
        )
    })
}

/// The problems with one member that block the next step, each with its remedy. Being a learner without `--shadow`
/// counts as a problem unless `may_be_learner`.
fn member_obstacles(facts: &ClusterSurvey, member: &SurveyedMember, may_be_learner: bool) -> Vec<String> {
    let (name, removal) = (member.name(), format!("`etcdctl member remove {:x}`", member.listed.id));
    // A single list cannot be cross-checked. It may have the wrong role or address for a healthy member.
    let doubt = match lists::reported_lists(facts).len() {
        ..2 => " If it is running, add its address to --endpoints and do not remove any member.",
        _ => "",
    };
    let response = match &member.response {
        Ok(response) => response,
        Err(why) if is_auth_error(why) => {
            return vec![format!("{name} requires authentication. {USER_ADVICE}")];
        }
        Err(_) if !member.has_run() && !member.listed.is_learner => {
            return vec![format!(
                "The voter {name} has never run.{doubt} Start it. If it was meant to be a learner, remove it with {removal}."
            )];
        }
        Err(why) if member.listed.is_learner => {
            return vec![format!(
                "The learner {name} is not responding ({}).{doubt} Start it, or remove it with {removal}.",
                visible(why)
            )];
        }
        Err(why) => {
            return vec![format!(
                "{name} is not responding ({}).{doubt} Start it, or check its log to see why it is not \
                 serving yet. If it is permanently lost, remove it with {removal}.",
                visible(why)
            )];
        }
    };
    let (mut found, version) = (Vec::new(), major_minor(&response.status.version));
    if version < Some(OLDEST) {
        found.push(format!(
            "{name} is etcd {}. Upgrade the cluster to 3.5 first.",
            visible(&response.status.version)
        ));
    } else if version > major_minor(ETCD_VERSION) {
        found.push(format!(
            "{name} is etcd {}, but this etchd release supports etcd only up to {ETCD_VERSION}.",
            visible(&response.status.version)
        ));
    }
    if member.listed.is_learner && !member.is_shadow() && !may_be_learner {
        let restart = if member.is_etchd() {
            "Restart it with --shadow if it is meant to be one. Otherwise promote"
        } else {
            "Promote"
        };
        found.push(format!(
            "{name} is a learner but not a shadow. {restart} it, or remove it with {removal}."
        ));
    }
    if !member.listed.is_learner && member.verdict().is_some() {
        found.push(format!(
            "{name} runs with --shadow, but is a voter. Remove it with {removal}, or restart it without \
             that flag."
        ));
    }
    // Every member repeats the cluster's alarms, so skip them here.
    let own_errors = response.status.errors.iter().filter(|error| !error.contains("alarm:"));
    found.extend(own_errors.map(|error| format!("{name} reports: {}.", visible(error))));
    found
}

/// A blocking message for each difference found between the shadow member and the cluster, in data, leases or users,
/// and for voters that differ among themselves.
fn shadow_obstacles(facts: &ClusterSurvey) -> Vec<String> {
    let Some((shadow, verdict)) = facts.shadow() else { return Vec::new() };
    let (mut found, name) = (Vec::new(), shadow.name());
    if verdict.different > 0 {
        found.push(format!(
            "The data on {name} differed from the cluster's at revision {}, {} ago. Do not migrate. The \
             cluster is not affected. Stop the shadow, and keep its log and data directory as evidence; a \
             new trial needs a new shadow.",
            verdict.different_revision,
            span(Duration::from_secs(facts.now.saturating_sub(verdict.different_time))),
        ));
    }
    if verdict.disputed_revision > 0 {
        found.push(format!(
            "The voters differ among themselves at revision {}. The log of {name} shows the ID of a voter \
             whose data differs from the shadow's. A later compaction will show whether they agree again.",
            verdict.disputed_revision
        ));
    }
    for (what, agreement) in [("leases", facts.leases), ("users and roles", facts.users)] {
        if agreement == ComparisonResult::Different {
            found.push(format!("The {what} of {name} differ from the cluster's. Do not migrate."));
        }
    }
    found
}

/// Warnings for this stage, which do not block the next step. `goes_back` is true for a rollback to etcd.
pub(super) fn warnings(facts: &ClusterSurvey, stage: MigrationStage, goes_back: bool) -> Vec<String> {
    let mut found = Vec::new();
    let is_replacing = matches!(stage, MigrationStage::Ready | MigrationStage::Mixed);
    if stage == MigrationStage::NoShadow {
        found.extend(COSTS_OF_A_LEARNER.map(str::to_owned));
    }
    if is_replacing
        && facts.voters().count() < 3
        && !goes_back
        && facts.voters().any(|voter| !voter.is_etchd())
    {
        found.push(
            "With fewer than three voters, the cluster is unavailable while a voter is being replaced."
                .to_owned(),
        );
    }
    if stage == MigrationStage::Ready && facts.leases == ComparisonResult::Unknown && !goes_back {
        found.push("The leases could not be compared, because they changed during every attempt.".to_owned());
    }
    if stage == MigrationStage::Done && facts.voters().count().is_multiple_of(2) {
        found.push("The number of voters is even. If you have removed one, add it again.".to_owned());
    }
    if stage != MigrationStage::Done {
        found.extend(releases::known_bugs(facts));
    }
    if goes_back && stage == MigrationStage::Ready && facts.voters().count() > 1 {
        found.push(format!(
            "Use the latest etcd patch release. Releases before {} apply requests that etchd rejects.",
            releases::earliest_compatible(facts)
        ));
    }
    if let Some((shadow, _)) = facts.shadow()
        && !goes_back
    {
        found.push(format!(
            "The shadow occupies the only learner slot, which `kubeadm join` needs. Before you join a \
             node, remove the shadow with `etcdctl member remove {:x}`.",
            shadow.listed.id
        ));
    }
    for member in &facts.members {
        let Some(status) = member.status().filter(|it| it.db_size_quota > 0) else { continue };
        // etcd's quota counts whole bbolt pages, which can be half empty.
        let (growth, advice) = if goes_back && member.is_etchd() {
            (2, "etcd can need twice that size, so start it with a higher --quota-backend-bytes")
        } else {
            (1, "Raise its --quota-backend-bytes")
        };
        if status.db_size >= status.db_size_quota / 10 * 9 / growth {
            let (size, quota) = (bytes(status.db_size as f64), bytes(status.db_size_quota as f64));
            found.push(format!("{} has {size} of data and a quota of {quota}. {advice}.", member.name()));
        }
    }
    if !goes_back && !is_last_etcd_left(facts) {
        found.extend(version_upgrade_warnings(facts));
    }
    found
}

const COSTS_OF_A_LEARNER: [&str; 5] = [
    "A shadow is a learner. The leader sends it all data once, and then every write.",
    "While the cluster has a learner, `etcdctl endpoint health --cluster` fails, and so does monitoring \
     that uses it. Clients that discover members automatically may try the shadow, which makes them retry \
     on another member.",
    "A cluster allows one learner, so remove the shadow before `kubeadm join`. A learner that is down \
     blocks cluster version upgrades.",
    "If one of three voters is corrupt, etcd's compaction hash check blames all members, because the \
     shadow reports no hash.",
    "Cluster management software may promote or remove a learner. Do not use a shadow in a managed \
     cluster.",
];
