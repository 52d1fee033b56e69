//! Chooses the next step of a replacement from the state of the cluster. It does no I/O.

use super::state::MemberReplacement;
use crate::migrate::facts::{ClusterSurvey, SurveyedMember};
use etchd_stdx::text::{quoted, visible};

/// The command's arguments.
pub(super) struct ReplaceOptions {
    pub name: String,
    /// The old member's ID. It confirms a removal, and unlike `--yes` it cannot apply to the new member too.
    pub id: Option<u64>,
    /// The new member's peer URLs, sorted.
    pub peer_urls: Option<Vec<String>>,
}

/// What to do next. The numbers are member IDs.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ReplaceStep {
    TransferLeadership {
        to: u64,
    },
    Remove(MemberReplacement),
    AddLearner(MemberReplacement),
    AwaitStart(u64),
    Promote(u64),
    Finish {
        replacement: MemberReplacement,
        new_id: u64,
    },
    /// Records that another member's replacement was finished without this command.
    FinishOther(MemberReplacement),
}

/// Why no step is possible now.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ReplaceBlocker {
    /// The operator has to act.
    Fatal(String),
    /// The condition usually clears within seconds.
    Transient(String),
    /// The new member is not ready for promotion.
    CatchingUp,
}

/// Sorts the URLs, and removes duplicates.
pub(super) fn sorted_unique(mut urls: Vec<String>) -> Vec<String> {
    urls.sort_unstable();
    urls.dedup();
    urls
}

fn fatal<T>(text: String) -> Result<T, ReplaceBlocker> {
    Err(ReplaceBlocker::Fatal(text))
}

/// Chooses the step that begins, resumes or finishes a replacement, from the member list. `saved` is the latest
/// replacement in the state file.
pub(super) fn next_step(
    facts: &ClusterSurvey,
    saved: Option<&MemberReplacement>,
    options: &ReplaceOptions,
) -> Result<ReplaceStep, ReplaceBlocker> {
    // Without a leader the member list may be stale, so nothing is concluded from it.
    if facts.leader == 0 {
        let (responding, voters) =
            (facts.voters().filter_map(SurveyedMember::status).count(), facts.voters().count());
        if responding > voters / 2 {
            return Err(ReplaceBlocker::Transient("the cluster has no leader".to_owned()));
        }
        return fatal(format!(
            "the cluster has no quorum: {responding} of {voters} voters respond. Restart the others, or see \
             etchd recover --help if they are lost."
        ));
    }
    let has_begun =
        |saved: &&MemberReplacement| facts.members.iter().all(|member| member.listed.id != saved.old_id);
    let Some(saved) = saved.filter(has_begun) else { return begin_replacement(facts, options) };
    let new = facts.members.iter().find(|member| member.listed.name == saved.name).or_else(|| {
        facts.members.iter().find(|member| sorted_unique(member.listed.peer_urls.clone()) == saved.peer_urls)
    });
    let promoted = new.filter(|new| !new.listed.is_learner && new.has_run());
    let is_same = saved.name == options.name && options.id.is_none_or(|id| id == saved.old_id);
    match promoted {
        Some(new) if is_same => finish_replacement(saved, new, options),
        _ if saved.is_finished => begin_replacement(facts, options),
        Some(_) => Ok(ReplaceStep::FinishOther(saved.clone())),
        None if is_same => resume_replacement(facts, saved, new, options),
        None => fatal(format!(
            "the replacement of {} ({:x}) is unfinished. Finish it first with: etchd member replace {}",
            visible(&saved.name),
            saved.old_id,
            quoted(&saved.name)
        )),
    }
}

/// Checks that the old member can be removed, and that the new one can be added afterwards. Returns the removal, or
/// first a leadership transfer if the old member leads.
fn begin_replacement(facts: &ClusterSurvey, options: &ReplaceOptions) -> Result<ReplaceStep, ReplaceBlocker> {
    let old = find_voter(facts, options)?;
    let (name, old_id) = (old.name(), old.listed.id);
    let others = || facts.members.iter().filter(|member| member.listed.id != old_id);
    let Some(successor) = others().find(|member| !member.listed.is_learner) else {
        return fatal(format!(
            "{name} is the only voter, so removing it would end the cluster. Add another member first, or \
             restore a snapshot."
        ));
    };
    for other in others() {
        check_remaining_member(other)?;
    }
    let peer_urls = options.peer_urls.clone().unwrap_or_else(|| sorted_unique(old.listed.peer_urls.clone()));
    check_urls_are_free(others(), &peer_urls)?;
    if options.id.is_none() {
        check_needs_no_confirmation(facts, old)?;
    }
    // A leader that removes itself forces an election, and can exit before the others know of the removal.
    if facts.is_leader(old) {
        return Ok(ReplaceStep::TransferLeadership { to: successor.listed.id });
    }
    Ok(ReplaceStep::Remove(MemberReplacement {
        name: options.name.clone(),
        old_id,
        peer_urls,
        is_finished: false,
    }))
}

/// The voter with the given name. Fails if the name is unknown or ambiguous, or does not match `--id`.
fn find_voter<'a>(
    facts: &'a ClusterSurvey,
    options: &ReplaceOptions,
) -> Result<&'a SurveyedMember, ReplaceBlocker> {
    let name = visible(&options.name);
    let named: Vec<_> = facts.members.iter().filter(|member| member.listed.name == options.name).collect();
    match named[..] {
        [] => {
            let names: Vec<_> = facts.members.iter().map(SurveyedMember::name).collect();
            fatal(format!(
                "no member is named {name}; the members are {}. To resume a replacement, run this command as \
                 the same user on the machine where it began.",
                names.join(", ")
            ))
        }
        [member] if options.id.is_some_and(|id| id != member.listed.id) => fatal(format!(
            "--id does not match {name}, whose ID is {:x}. It may have been replaced already.",
            member.listed.id
        )),
        [member] if member.listed.is_learner => fatal(format!(
            "{name} is a learner, and this command replaces only voters. To promote it, run: etcdctl member \
             promote {:x}",
            member.listed.id
        )),
        [member] => Ok(member),
        _ => fatal(format!("several members are named {name}. Give them distinct names first.")),
    }
}

/// Checks a member that stays: it must have started, and a voter must also respond, have a leader and be caught up.
/// The cluster then has as much redundancy as is possible without the old member.
fn check_remaining_member(member: &SurveyedMember) -> Result<(), ReplaceBlocker> {
    let name = member.name();
    if !member.has_run() {
        return fatal(format!("member {name} was added but has not started. Start or remove it first."));
    }
    match &member.response {
        _ if member.listed.is_learner => Ok(()),
        Err(error) => fatal(format!(
            "{name} does not respond ({}), so removing another member could cost the quorum. Restart {name} \
             first, or remove it with etcdctl if it is lost too.",
            visible(error)
        )),
        Ok(response) if response.status.leader == 0 => {
            Err(ReplaceBlocker::Transient(format!("{name} has no leader")))
        }
        Ok(response) if response.is_behind => {
            Err(ReplaceBlocker::Transient(format!("{name} has not caught up")))
        }
        Ok(_) => Ok(()),
    }
}

/// Fails if any of `members` already uses one of these peer URLs.
fn check_urls_are_free<'a>(
    mut members: impl Iterator<Item = &'a SurveyedMember>,
    urls: &[String],
) -> Result<(), ReplaceBlocker> {
    match members.find(|member| member.listed.peer_urls.iter().any(|url| urls.contains(url))) {
        Some(owner) => {
            fatal(format!("{} already uses that peer URL. Choose another --peer-urls.", owner.name()))
        }
        None => Ok(()),
    }
}

/// Fails, telling the operator to confirm with `--id`, if the old member is running or the cluster already has a
/// learner.
fn check_needs_no_confirmation(facts: &ClusterSurvey, old: &SurveyedMember) -> Result<(), ReplaceBlocker> {
    let mut reasons = Vec::new();
    // It may be the result of a replacement that this machine has no record of.
    if old.response.is_ok() {
        reasons.push(format!("{} is running.", old.name()));
    }
    // The API does not report the limit, and the new learner would be rejected only after the removal.
    let learners = facts.members.len() - facts.voters().count();
    if learners > 0 {
        reasons.push(format!(
            "{} will rejoin as one more learner, so --max-learners must be at least {}.",
            old.name(),
            learners + 1
        ));
    }
    if reasons.is_empty() {
        return Ok(());
    }
    fatal(format!("{} To confirm the replacement, add --id={:x}", reasons.join(" "), old.listed.id))
}

/// Chooses the step after the old member's removal: add, await or promote the learner. `new` is that learner, if it
/// has been added. It never chooses a removal.
fn resume_replacement(
    facts: &ClusterSurvey,
    saved: &MemberReplacement,
    new: Option<&SurveyedMember>,
    options: &ReplaceOptions,
) -> Result<ReplaceStep, ReplaceBlocker> {
    let peer_urls = options.peer_urls.as_ref().unwrap_or(&saved.peer_urls);
    let Some(new) = new else {
        check_urls_are_free(facts.members.iter(), peer_urls)?;
        return Ok(ReplaceStep::AddLearner(MemberReplacement {
            peer_urls: peer_urls.clone(),
            ..saved.clone()
        }));
    };
    if *peer_urls != saved.peer_urls {
        return fatal(format!(
            "the new member was already added at {}. To change that, first run: etcdctl member remove {:x}",
            visible(new.listed.peer_urls.join(",")),
            new.listed.id
        ));
    }
    match &new.response {
        _ if !new.has_run() => Ok(ReplaceStep::AwaitStart(new.listed.id)),
        // The leader would also promote a learner that caught up and then died, which can cost the quorum.
        Err(error) => fatal(format!(
            "the new member does not respond ({}). Check that it is running, then run this command again.",
            visible(error)
        )),
        Ok(response) if response.is_behind => Err(ReplaceBlocker::CatchingUp),
        Ok(_) => Ok(ReplaceStep::Promote(new.listed.id)),
    }
}

/// Returns the `Finish` step once the new member is a voter. Fails if that member is down or `--peer-urls` has
/// changed, because replacing it again has to be requested explicitly.
fn finish_replacement(
    saved: &MemberReplacement,
    new: &SurveyedMember,
    options: &ReplaceOptions,
) -> Result<ReplaceStep, ReplaceBlocker> {
    let has_other_urls = options.peer_urls.as_ref().is_some_and(|urls| *urls != saved.peer_urls);
    if new.response.is_ok() && !has_other_urls {
        return Ok(ReplaceStep::Finish { replacement: saved.clone(), new_id: new.listed.id });
    }
    let problem = if has_other_urls { "has other peer URLs" } else { "does not respond" };
    fatal(format!(
        "{} was already replaced, but the new member {problem}. To replace that one too, add --id={:x}",
        visible(&saved.name),
        new.listed.id
    ))
}
