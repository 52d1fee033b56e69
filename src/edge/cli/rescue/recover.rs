//! `etchd recover` creates a new cluster from the surviving data after a majority of members is lost.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::evidence::FormerData;
use super::prompt::confirm;
use super::safeguards::SafeguardPlan;
use super::{OfflineDataDir, OfflineState, RecoverySafeguards, lease_ttl_min, read, with_progress};
use etchd_consensus::cluster::survivors::{InvalidSurvivors, Survivor, SurvivorVerdict, evaluate};
use etchd_consensus::cluster::{Member, context};
use etchd_consensus::raft::{ConfChange, ConfChangeKind, MemberId};
use etchd_consensus::wal;
use etchd_member::former_peers::FormerPeers;
use etchd_member::recovery::{self, DataDirContent, recover_error, replace_state};
use etchd_platform::datadir::{DataDirLayout, Relocation, open};
use etchd_platform::disk::{DataDirectory, NoteKind, SyncPolicy, is_inside};
use etchd_platform::os::clock::Clock;
use etchd_sequencer::boot::{SecondCopy, running_quorum_without};
use etchd_state::apply::Applier;
use etchd_state::auth::AuthState;
use etchd_stdx::text::quoted;
use etchd_stdx::types::Revision;
use etchd_store::mvcc::LogCursor;
use etchd_tool::command_line::CommandLine;
use etchd_tool::output::print;

/// A data directory, and its WAL directory if that is separate.
type DataLocation = (PathBuf, Option<PathBuf>);

/// A directory on the command line.
struct SurvivingDirectory {
    member: OfflineDataDir,
    /// The data that stands in for the member's own during a repair.
    former: Option<FormerData>,
}

impl SurvivingDirectory {
    fn data(&self) -> &DataDirectory {
        &self.former.as_ref().map_or(&self.member, |former| &former.offline).data
    }
}

/// Runs the command and returns the exit code: 0 if there is now a single-member cluster, and 1 if nothing was
/// changed.
///
/// # Errors
/// The arguments are invalid.
pub fn run(line: &CommandLine) -> Result<i32, String> {
    let result = recover(&parse_locations(line)?, &RecoverySafeguards::parse(line)?, line.is_set("yes")?);
    Ok(i32::from(result.inspect_err(|problem| eprintln!("etchd recover: {problem}")).is_err()))
}

/// The directories on the command line, each with the `--wal-dir` that follows it.
fn parse_locations(line: &CommandLine) -> Result<Vec<DataLocation>, String> {
    let mut directories: Vec<DataLocation> = Vec::new();
    for (flag, value) in &line.0 {
        match (*flag, directories.last_mut()) {
            (None, _) => directories.push((value.into(), None)),
            (Some("wal-dir"), Some((_, log @ None))) => *log = Some(value.into()),
            (Some("wal-dir"), _) => {
                return Err("each --wal-dir must follow the data directory it belongs to".to_owned());
            }
            (Some(_), _) => {}
        }
    }
    if directories.is_empty() {
        return Err("specify the data directory of at least one surviving member".to_owned());
    }
    Ok(directories)
}

/// Picks the directory with the newest data, reports what may be lost, and makes it a single-member cluster. It
/// prompts for confirmation unless `is_confirmed`.
fn recover(
    directories: &[DataLocation],
    safeguards: &RecoverySafeguards,
    is_confirmed: bool,
) -> Result<(), String> {
    let mut found = Vec::new();
    for (directory, log) in directories {
        // Lock all directories before reporting on any, because one running server invalidates the whole result.
        let offline = OfflineDataDir::lock(DataDirLayout::resolve(directory, log.as_deref()))?;
        offline.check()?;
        found.push((directory, offline));
    }
    let (mut survivors, mut places, mut auths) = (Vec::new(), Vec::new(), Vec::new());
    let mut has_outdated_copy = false;
    for (directory, offline) in found {
        print(&format!("{}\n", directory.display()));
        let former = FormerData::find(&offline);
        if let Some(former) = &former {
            print(&format!(
                "  its repair is unfinished, but {} is intact\n",
                former.offline.layout.data_dir.display()
            ));
        }

        let offline = SurvivingDirectory { member: offline, former };
        match summarize_member(offline.data()) {
            Ok(MemberSummary { survivor, change, auth, is_outdated_copy }) => {
                has_outdated_copy |=
                    is_outdated_copy || offline.former.as_ref().is_some_and(FormerData::may_be_outdated);
                print(&describe_survivor(&survivor));
                survivors.push(survivor);
                places.push((directory, offline, change));
                auths.push(auth);
            }
            Err(problem) => _ = print(&format!("  can't be used: {problem}\n")),
        }
    }
    let reported = |invalid| match invalid {
        InvalidSurvivors::Nobody => {
            "none of these directories can be used. Salvage the readable data from one with etchd inspect \
             --export, or restore a backup"
                .to_owned()
        }
        InvalidSurvivors::Apart(one, other) => format!(
            "{} and {} belong to different clusters: specify directories from one cluster only",
            places[one].0.display(),
            places[other].0.display()
        ),
        InvalidSurvivors::Twice(one, other) => format!(
            "{} and {} have the WAL of the same member: specify each member once, with its own WAL",
            places[one].0.display(),
            places[other].0.display()
        ),
        InvalidSurvivors::Histories(one, other) => format!(
            "{} and {} have different histories, so neither is newer. One of them predates a restore or \
             recovery that kept the IDs. Nothing was changed: specify only the directories that the \
             cluster used most recently",
            places[one].0.display(),
            places[other].0.display()
        ),
    };
    let verdict = evaluate(&survivors).map_err(reported)?;
    if places.len() > 1 {
        // Divergent histories can have consistent terms, indexes and revisions, so compare records too. The newest
        // data is read again, because the data of all members may not fit in memory at once.
        let mut newest = read(places[verdict.newest].1.data())?;
        for (other, (survivor, (_, _, change))) in survivors.iter().zip(&places).enumerate() {
            let in_newest = first_record_at(&mut newest, survivor.committed.1);
            if change.is_some() && in_newest.is_some() && *change != in_newest {
                return Err(reported(InvalidSurvivors::Histories(other, verdict.newest)));
            }
        }
    }
    let survivor = &survivors[verdict.newest];
    let revision = survivor.revision;
    let (directory, offline, _) = places.swap_remove(verdict.newest);
    let Some(own) = survivor.members.iter().find(|member| member.id == survivor.id) else {
        return Err(format!("{} belongs to a member that was removed from its cluster", directory.display()));
    };
    let others: Vec<&Member> = survivor.members.iter().filter(|member| member.id != own.id).collect();
    check_quorum_is_lost(survivor)?;

    let (auth, may_lack_writes) = (&auths[verdict.newest], !verdict.is_complete || has_outdated_copy);
    let plan = safeguards.plan(revision, auth, may_lack_writes, may_lack_writes && auth.has_users());
    let is_alone = others.is_empty() && !own.is_learner;
    if is_alone
        && offline.former.is_none()
        && plan.as_ref().is_ok_and(SafeguardPlan::is_empty)
        && !read(offline.data())?.has_uncommitted_change
    {
        print(&format!("\n{} has no other members: start it with its usual flags.\n", directory.display()));
        return Ok(());
    }
    print(&format!("\nThe newest data is in {}, at revision {revision}.\n", directory.display()));
    print(&describe_possible_losses(&verdict, has_outdated_copy));
    let plan = plan?;
    plan.notes.iter().for_each(|note| _ = print(&format!("In the new cluster, {note}.\n")));
    let query = format!("Make {} a new cluster, without the other members?", directory.display());
    match is_confirmed.then_some(true).or_else(|| confirm(&query)) {
        Some(true) => {}
        Some(false) => return Err("nothing was changed".to_owned()),
        None => {
            return Err(
                "nothing was changed: there is no terminal for the confirmation prompt. Add --yes to confirm"
                    .to_owned(),
            );
        }
    }
    let wal = offline.member.survey.paths.wal.clone();
    remove_other_members(offline, own, &others, &plan)?;
    print(&next_steps(directory, own, &others, chown_command(directory, &wal).as_deref()));
    Ok(())
}

/// Fails if the other members are running as a cluster, because the recovered member would make them exit. Peers that
/// require TLS cannot be queried from here, so the member's first start checks again.
fn check_quorum_is_lost(survivor: &Survivor) -> Result<(), String> {
    let own = wal::WalIdentity { cluster_id: survivor.cluster, member_id: survivor.id };
    let query = |peer: &Member| FormerPeers::default().query(own, peer);
    match running_quorum_without(survivor.id, &survivor.members, &query) {
        None => {
            let is_secure = |member: &Member| member.peer_urls.iter().any(|url| url.starts_with("https:"));
            if survivor.members.iter().any(|member| member.id != survivor.id && is_secure(member)) {
                print(
                    "\nMembers with peer TLS can't be queried from here. Make sure that all of them are stopped.\n",
                );
            }
            Ok(())
        }
        Some(running) => Err(format!(
            "nothing was changed: {running} other voters are running, which is a quorum. To bring this member back, start it \
             as usual, or run `etchd member replace`. To leave the others anyway, stop them first. To make a clone \
             from a copy, start its original first"
        )),
    }
}

/// The summary of a member's data that is kept after the data is unloaded.
struct MemberSummary {
    survivor: Survivor,
    /// The first record of its last committed revision.
    change: Option<Vec<u8>>,
    auth: AuthState,
    is_outdated_copy: bool,
}

/// Reads the data of a member. Fails if it is corrupt, even if that could be repaired.
fn summarize_member(data: &DataDirectory) -> Result<MemberSummary, String> {
    let mut contents = read(data)?;
    if let Some(corruption) = contents.lost.first().or(contents.repaired.first()) {
        return Err(format!("it is corrupt ({corruption})"));
    }
    let identity = contents.identity.ok_or("it does not record which member it belongs to")?;
    let members = contents.state.members().to_vec();
    let revision = contents.state.store().revision();
    let committed = match contents.committed_revision {
        Some(revision) => (contents.committed, revision),
        None => (contents.last.1, revision),
    };
    let survivor = Survivor {
        id: identity.member_id,
        cluster: identity.cluster_id,
        last: contents.last,
        revision,
        committed,
        members,
    };
    let (change, auth) = (first_record_at(&mut contents, committed.1), contents.state.auth().clone());
    Ok(MemberSummary { survivor, change, auth, is_outdated_copy: contents.is_outdated_copy })
}

/// Returns the stored bytes of a revision's first record. `None` if there is none, or if a compaction may have removed
/// some of the revision's records.
fn first_record_at(contents: &mut OfflineState, revision: Revision) -> Option<Vec<u8>> {
    let view = contents.state.store_mut().view();
    let record = view.next_record(&mut LogCursor::at(revision));
    let record = record.filter(|record| record.main() == revision && revision > view.compact_revision())?;
    Some(record.stored_value().to_vec())
}

/// One line with a surviving member's name, cluster, revision and last WAL entry.
fn describe_survivor(survivor: &Survivor) -> String {
    let revision = survivor.revision;
    let own = survivor.members.iter().find(|member| member.id == survivor.id);
    let name = own.map_or_else(|| format!("{:x}", survivor.id), name_and_id);
    let (term, index) = survivor.last;
    format!(
        "  {name} of the cluster {:x}: revision {revision}, entries up to {} of term {}\n",
        survivor.cluster, index.0, term.0
    )
}

/// Describes which acknowledged writes the newest data may lack. `has_outdated_copy` is true if one of the directories
/// is a copy whose original had later writes.
fn describe_possible_losses(verdict: &SurvivorVerdict, has_outdated_copy: bool) -> String {
    if has_outdated_copy && verdict.is_complete {
        return "A copy lacks the last writes of its original, which would be lost. If you still have the \
                original, stop its member and copy it again.\n"
            .to_owned();
    }
    let missing: Vec<String> = verdict.missing.iter().map(name_and_id).collect();
    let missing = missing.join(", ");
    if verdict.missing.is_empty() {
        return "All members are present, so this directory has every acknowledged write.\n".to_owned();
    }
    if verdict.is_complete {
        return format!(
            "Not here: {missing}. The missing members can't form a quorum, so the survivors have every \
             acknowledged write.\n"
        );
    }
    format!(
        "Not here: {missing}. They may have had newer acknowledged writes, which would be lost. If you \
         still have any of their data directories, specify those too.\n"
    )
}

/// Removes `others` from the stored membership and applies `plan`, in one atomic step. `own` is the member that stays.
fn remove_other_members(
    SurvivingDirectory { member, former }: SurvivingDirectory,
    own: &Member,
    others: &[&Member],
    plan: &SafeguardPlan,
) -> Result<(), String> {
    let OfflineDataDir { layout, survey, _locks: locks, .. } = member;
    // The next steps need these locks exclusively.
    drop(locks);
    former.map_or(Ok(()), |former| former.reinstate(&layout))?;

    // A copy that dereferenced the symlink holds the data twice, and the two must not diverge.
    if survey.former_layout.is_some_and(|former| former.second_copy != SecondCopy::Absent) {
        let relocated =
            Relocation::begin(&layout).and_then(|found| found.map(Relocation::move_data).transpose());
        relocated.map_err(|error| error.to_string())?;
    }

    let (data, _) = open(&layout, SyncPolicy::On).map_err(|error| error.to_string())?;
    let found = with_progress(|on_progress| {
        recovery::recover(wal::WalConfig::standard(), &data, Clock.entropy_u64(), on_progress)
    });
    let DataDirContent::Log(log) = found.map_err(|error| recover_error(error, &data).to_string())? else {
        return Err(format!("{} no longer has a WAL", layout.data_dir.display()));
    };
    let change = |kind, member: u64, context: Vec<u8>| ConfChange {
        id: 0,
        kind,
        member: MemberId(member),
        context: context.into(),
    };
    // There must always be a voter, so a learner is promoted first.
    let promotion =
        own.is_learner.then(|| change(ConfChangeKind::AddNode, own.id, context::encode_promotion(own.id)));
    let removals = others.iter().map(|member| change(ConfChangeKind::RemoveNode, member.id, Vec::new()));
    let edit = |state: &mut Applier| {
        for change in promotion.into_iter().chain(removals) {
            // `usize::MAX` lifts the limit on learners.
            state.change_members(&change, usize::MAX).expect("these members were read from the same data");
        }
        plan.apply(state);
    };
    let former: Vec<Member> = others.iter().copied().chain([own]).cloned().collect();
    data.write_note(NoteKind::Restored, &context::encode_list(&former)).map_err(|error| error.to_string())?;
    replace_state(&data, *log, lease_ttl_min(), edit).map_err(|error| error.to_string())
}

/// Returns a `chown` command if the new files do not belong to the directory's owner, in which case the server
/// could not open them.
fn chown_command(directory: &Path, log: &Path) -> Option<String> {
    let owner = fs::metadata(directory).ok()?;
    let owner = (owner.uid(), owner.gid());
    let mut files = fs::read_dir(log).ok()?.filter_map(|file| file.ok()?.metadata().ok());
    let is_wrong = files.any(|file| file.uid() != owner.0);
    let places = [Some(directory), Some(log).filter(|log| !is_inside(log, directory))];
    let places: Vec<String> =
        places.iter().flatten().map(|place| quoted(&place.display().to_string())).collect();
    is_wrong.then(|| format!("chown -R {}:{} {}", owner.0, owner.1, places.join(" ")))
}

/// The operator's instructions after a recovery. They cover every member's machine, because the recovered directory
/// may be started on any of them. `chown` is a command to run first, if any.
fn next_steps(directory: &Path, own: &Member, others: &[&Member], chown: Option<&str>) -> String {
    let chown = chown.map_or_else(String::new, |command| format!("\n   Before that: {command}"));
    let scheme = if own.peer_urls.iter().any(|url| url.starts_with("https:")) { "https" } else { "http" };
    let name = |member: &Member| quoted(if member.name.is_empty() { "NAME" } else { &member.name });
    let urls = |member: &Member| quoted(&member.peer_urls.join(","));
    let update = |place: &str, urls: &str| {
        format!("   on {place}:\n     etcdctl member update {:x} --peer-urls={urls}\n", own.id)
    };
    let add = |member: &Member| {
        format!(
            "   unless it runs on {0}:\n     etcdctl member add {0} --learner --peer-urls={1}\n",
            name(member),
            urls(member)
        )
    };
    let updates: String = others.iter().map(|member| update(&name(member), &urls(member))).collect();
    let elsewhere = update("a new machine", &format!("{scheme}://ADDRESS:2380"));
    let additions: String = others.iter().copied().chain([own]).map(add).collect();
    format!(
        "
{directory} is now a single-member cluster. Next:

1. Move the old data of all members aside, except this directory. Never start
   them with it: together they would form the old cluster again.
2. Make this directory the data directory of one machine, and start the server
   there with that machine's usual flags. --force-new-cluster is not needed.{chown}
3. The data belongs to {own}. On another machine, update its peer URL:
{updates}{elsewhere}4. Add the other machines again, one at a time:
{additions}   Start each with an empty data directory, the settings that this prints, and
   --auto-promote. A configuration file overrides flags, so there they have to
   be keys, such as auto-promote: true.
",
        directory = directory.display(),
        own = name(own)
    )
}

/// A member's name and ID, for display.
fn name_and_id(member: &Member) -> String {
    match member.name.as_str() {
        "" => format!("{:x}", member.id),
        name => format!("{} ({:x})", name.escape_debug(), member.id),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_belongs_to_the_directory_before_it() {
        let parsed = |line: &str| {
            parse_locations(&etchd_member::config::commands::line_of(&format!("recover {line}"))?)
        };
        let place = |directory: &str, log: Option<&str>| (directory.into(), log.map(PathBuf::from));
        let expected = vec![place("a", Some("x")), place("b", None), place("c", Some("y"))];
        assert_eq!(parsed("a --wal-dir x b -y c --wal-dir=y"), Ok(expected));
        for wrong in ["--wal-dir x a", "a --wal-dir x --wal-dir y", "a --wal-dir", "a --wal", "-y"] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn control_characters_in_names_are_escaped() {
        let member = Member { id: 0xab, name: "\u{1b}[2Jx".to_owned(), ..Member::default() };
        assert_eq!(name_and_id(&member), r"\u{1b}[2Jx (ab)");
    }
}
