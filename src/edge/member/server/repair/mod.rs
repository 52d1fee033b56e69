//! Decides at startup whether corrupt data is repaired from the peers, and waits for them.
//!
//! Owns: the record of recent repairs.
//! Always true: while it waits, the data directory is unchanged, liveness probes pass, and readiness probes
//! fail. Data is set aside only on a diagnosis made after the last wait. A disk that needs a third repair within a
//! day stops the member.
//! Not here: the steps of a repair (`recovery::repair`).

mod listener;

use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::AsFd;
use std::thread;
use std::time::Duration;

use self::listener::{HeardPeers, PeerListener, lacks_end_mark_path};
use super::early_listener::EarlyListener;
use crate::config::ServerConfig;
use crate::listeners::ClientListeners;
use crate::peer_client::{SHORT_TIMEOUT, get, request_members};
use crate::recovery::{self, RecoveredData, RepairDecision, RepairDiagnosis, RepairStore};
use crate::start::{CORRUPTION_ADVICE, StartError, data_error};
use etchd_consensus::cluster::Member;
use etchd_consensus::repair::{RepairBlocker, RepairMarker, RepairStage};
use etchd_platform::disk::{DataDirectory, NoteKind};
use etchd_platform::log::progress::StartupNotifier;
use etchd_platform::os::clock::Clock;
use etchd_platform::os::{restart, system};
use etchd_sequencer::boot::Survey;
use etchd_state::api::availability::Condition;
use etchd_stdx::limits::import::FREE_SPACE_BYTES;

/// The number of repairs within [`DAY`] after which a disk counts as failing.
const REPAIRS_MAX: usize = 2;
const DAY: Duration = Duration::from_secs(24 * 3_600);
/// How many election timeouts a member listens for peers if its member list is unreadable.
const LISTEN_ELECTIONS: u32 = 5;
/// The initial and the maximum interval between rechecks of the files while the member waits.
const RECHECK_MIN: Duration = Duration::from_secs(2);
const RECHECK_MAX: Duration = Duration::from_secs(60);
/// The time between two requests to the same peer.
const POLL: Duration = Duration::from_millis(200);

/// Recovers the member's data, or begins or resumes its repair. Returns the marker of a repair in progress. `early`
/// is closed if corrupt data or an unfinished repair makes it necessary to consult the peers.
///
/// # Errors
/// Why the data can neither be used nor repaired.
pub(super) fn open(
    config: &ServerConfig,
    data: &DataDirectory,
    survey: &Survey,
    listeners: &mut ClientListeners,
    early: &mut Option<EarlyListener>,
) -> Result<(RecoveredData, Option<RepairMarker>), StartError> {
    if config.cluster.force_new_cluster && survey.has_repair_marker {
        return Err(recovery::under_repair(data));
    }
    let mut waiter = RepairWaiter {
        config,
        data,
        is_allowed: is_allowed(config, survey),
        listeners,
        heard: HeardPeers::default(),
        confirming: None,
        recheck: RECHECK_MIN,
        has_begun: false,
    };
    let mut stop = None;
    let opened = recovery::open(config, data, survey, |diagnosis| {
        // The waiter has to bind the peer addresses itself.
        drop(early.take().map(EarlyListener::finish));
        waiter.decide(diagnosis).unwrap_or_else(|error| {
            stop = Some(error);
            RepairDecision::Stop
        })
    });
    let (log, marker) = opened.map_err(|error| stop.unwrap_or(error))?;
    // A fault that only the running member sees could otherwise restart it forever.
    if restart::has_restarted_for_repair() && !waiter.has_begun {
        check_disk_health(data)?;
    }
    if restart::has_restarted_for_repair() || waiter.has_begun {
        record_repair(data);
    }
    if let Some(marker) = &marker {
        let evidence = data.evidence().directories().pop().unwrap_or_default();
        tracing::warn!(reason = marker.reason, evidence = %evidence.display(), "repairing this member from its peers");
        listeners.reject_all(config, Condition::Repairing)?;
    }
    Ok((log, marker))
}

/// True if self-repair may replace corrupt data from the peers. It may not after a restore, when peers with the
/// same cluster ID may be the rest of the old cluster. A repair that has already begun may always continue.
pub(super) fn is_allowed(config: &ServerConfig, survey: &Survey) -> bool {
    let is_restored = config.cluster.force_new_cluster || survey.is_restored;
    survey.has_repair_marker || config.sequencer.self_repair && !is_restored
}

/// Writes the repair marker, so that the next startup replaces the data from the peers. Called after the member has
/// stopped because it detected corrupt data.
///
/// # Errors
/// The repair must not begin.
pub(super) fn request(data: &DataDirectory, marker: &RepairMarker) -> Result<(), StartError> {
    check_disk(data, marker)?;
    data.write_marker(marker).map_err(data_error)
}

/// Fails if the disk has needed too many repairs or, after a hash mismatch, has no space for a second copy.
fn check_disk(data: &DataDirectory, marker: &RepairMarker) -> Result<(), StartError> {
    check_disk_health(data)?;
    let directory = data.files().path();
    let available = File::open(directory).and_then(|directory| system::available_bytes(directory.as_fd()));
    let needed = data.evidence().data_bytes() + FREE_SPACE_BYTES;
    match available {
        Ok(available) if marker.is_mismatch && available < needed => Err(StartError::Preflight {
            what: format!(
                "{}, and {} has no space for a second copy of the data: {} MiB are free, but {} MiB are needed",
                marker.reason,
                directory.display(),
                available >> 20,
                needed.div_ceil(1 << 20)
            ),
            advice: "free space on that disk, or save the data directory and replace this member".to_owned(),
        }),
        _ => Ok(()),
    }
}

/// The Unix times of the repairs within the last day.
fn recent_repairs(data: &DataDirectory) -> Vec<u64> {
    let text = data.note(NoteKind::Repairs).read().ok().flatten().unwrap_or_default();
    let now = Clock.unix_time().as_secs();
    text.lines()
        .filter_map(|line| line.parse().ok())
        .filter(|at: &u64| at.abs_diff(now) < DAY.as_secs())
        .collect()
}

/// Adds the current time to the file of recent repairs, and drops older times. A failure is only logged.
fn record_repair(data: &DataDirectory) {
    let times = recent_repairs(data).into_iter().chain([Clock.unix_time().as_secs()]);
    let text: String = times.map(|at| format!("{at}\n")).collect();
    if let Err(error) = data.note(NoteKind::Repairs).write(&text) {
        tracing::warn!(%error, "failed to record the repair");
    }
}

/// Fails if the disk has needed too many repairs for another one.
pub(super) fn check_disk_health(data: &DataDirectory) -> Result<(), StartError> {
    if recent_repairs(data).len() < REPAIRS_MAX {
        return Ok(());
    }
    Err(StartError::Preflight {
        what: format!(
            "the disk with {} and {} has corrupted data for the third time in 24 hours",
            data.files().path().display(),
            data.log().path().display()
        ),
        advice: format!(
            "replace the disk and this member. To allow further repairs on this disk instead, delete {}",
            data.note(NoteKind::Repairs).path().display()
        ),
    })
}

/// Warns that the member starts with a WAL whose end it cannot verify, for the reason `why`.
fn trust_wal(marker: &RepairMarker, why: &str) -> RepairDecision {
    tracing::warn!(error = marker.reason, "starting with the WAL as it is, because {why}");
    RepairDecision::TrustWal
}

/// The member list from each peer URL, or `None` where this cluster did not respond.
type MemberLists = BTreeMap<String, Option<Vec<Member>>>;

/// Waits at startup for the peers to confirm a repair.
struct RepairWaiter<'a> {
    config: &'a ServerConfig,
    data: &'a DataDirectory,
    /// See [`is_allowed`].
    is_allowed: bool,
    listeners: &'a mut ClientListeners,
    /// Peers that have connected to this member.
    heard: HeardPeers,
    /// The responses that confirmed a repair only after a wait. They apply to the next diagnosis.
    confirming: Option<MemberLists>,
    /// How long the next call of [`RepairWaiter::decide`] waits for known peers. It doubles after each wait.
    recheck: Duration,
    /// True once this start has begun a new repair, as opposed to resuming one.
    has_begun: bool,
}

impl RepairWaiter<'_> {
    /// Polls the peers for a limited time, and rejects clients meanwhile. Returns `Repair` if they confirm the repair
    /// at once, `Stop` if it is not allowed or no peers could complete it, and otherwise `Recheck`. A WAL that only lacks
    /// its end mark is trusted if that of every other voter does too, because no peer could then repair it.
    fn decide(
        &mut self,
        RepairDiagnosis { marker, has_all_members, lacks_only_end_mark }: &RepairDiagnosis,
    ) -> Result<RepairDecision, StartError> {
        let (config, is_new) = (self.config, marker.stage == RepairStage::MovingData);
        if *lacks_only_end_mark
            && (config.cluster.force_new_cluster || marker.other_voters().next().is_none())
        {
            return Ok(trust_wal(marker, "no other voter could confirm it"));
        }

        // Log this only on the first attempt.
        if is_new && self.recheck == RECHECK_MIN && self.confirming.is_none() {
            tracing::error!(error = marker.reason, "found corrupt data");
        }
        let flags = config.cluster.bootstrap.iter().flat_map(|bootstrap| {
            bootstrap.members.iter().filter(|member| member.id != bootstrap.member_id).cloned()
        });
        let flags: Vec<Member> = flags.collect();
        // The flags may be outdated, so they justify waiting only if the data lists no members.
        let has_peers = marker.peers().next().is_some() || marker.members.is_empty() && !flags.is_empty();
        if !self.is_allowed && !lacks_only_end_mark || *has_all_members && !has_peers {
            return Ok(RepairDecision::Stop);
        }
        self.listeners.reject_all(config, Condition::Repairing)?;
        let _waiting = StartupNotifier::begin(Condition::Repairing.reason());
        let elections = if marker.members.is_empty() { LISTEN_ELECTIONS } else { 1 };
        let until =
            Clock.now() + if has_peers { self.recheck } else { config.sequencer.election * elections };

        let (diagnosed, mut listener) = (Clock.now(), None);
        let blocked = loop {
            if *lacks_only_end_mark {
                let listener = self.listener(&mut listener)?;
                if self.do_all_voters_lack_end_mark(marker, listener) {
                    return Ok(trust_wal(marker, "every other voter lacks that file too"));
                }
            }

            let members = [&self.heard.members[..], &marker.members, &flags].concat();
            let (is_confirming, mut lists) =
                (self.confirming.is_some(), self.confirming.take().unwrap_or_default());
            let blocked = match self.confirm(&RepairMarker { members, ..marker.clone() }, &mut lists) {
                Ok(_) if !self.is_allowed => return Ok(RepairDecision::Stop),
                // The fault may have passed during the wait, and intact data must not be set aside.
                Ok(_) if is_new && !is_confirming && Clock.now().since(diagnosed) >= POLL => {
                    self.confirming = Some(lists);
                    return Ok(RepairDecision::Recheck);
                }
                Ok(confirmed) => return self.begin(confirmed),
                Err(blocked) => blocked,
            };
            if blocked == RepairBlocker::TooFewVoters || Clock.now() >= until {
                break blocked;
            }
            self.listener(&mut listener)?.collect(
                marker.identity.cluster_id,
                *lacks_only_end_mark,
                POLL,
                &mut self.heard,
            );
        };

        let what_to_do = match blocked {
            _ if *lacks_only_end_mark => {
                format!("start those members. Or, {}", recovery::end_mark_consent(self.data))
            }
            RepairBlocker::NotListed => {
                "if this member was removed, stop it and move its data aside".to_owned()
            }
            RepairBlocker::SilentVoters(_) => format!(
                "start those members. If one is lost or corrupt too, and the rest have a quorum, run `etcdctl member remove` on it. \
                 Otherwise: {CORRUPTION_ADVICE}"
            ),
            _ => format!("start those members. If they are lost or corrupt too: {CORRUPTION_ADVICE}"),
        };
        let waits_for = match blocked {
            RepairBlocker::NotListed => "a peer that lists this member".to_owned(),
            RepairBlocker::NoPeer if has_peers || !self.heard.members.is_empty() => {
                "any peer with intact data".to_owned()
            }
            RepairBlocker::SilentVoters(voters) => {
                voters.iter().flat_map(|voter| &voter.peer_urls).cloned().collect::<Vec<_>>().join(", ")
            }
            RepairBlocker::NoPeer => return Ok(RepairDecision::Stop),
            RepairBlocker::TooFewVoters => {
                tracing::error!(
                    "cannot repair this member: the other voters cannot elect a leader without it"
                );
                return Ok(RepairDecision::Stop);
            }
        };
        tracing::warn!(
            error = marker.reason,
            waits_for,
            what_to_do,
            "the repair of this member is waiting for its peers"
        );
        self.recheck = (self.recheck * 2).min(RECHECK_MAX);
        Ok(RepairDecision::Recheck)
    }

    /// Returns the listener in `slot`, and binds it first if there is none.
    fn listener<'l>(&self, slot: &'l mut Option<PeerListener>) -> Result<&'l mut PeerListener, StartError> {
        Ok(match slot {
            Some(listener) => listener,
            none => none.insert(PeerListener::bind(self.config, self.listeners.members.as_ref())?),
        })
    }

    /// Tells the other voters that this member lacks its end mark, and returns true once all have said the same. One request
    /// informs both sides, so no member that starts leaves another one waiting.
    fn do_all_voters_lack_end_mark(&mut self, marker: &RepairMarker, listener: &mut PeerListener) -> bool {
        let (path, secure) = (lacks_end_mark_path(marker.identity), self.listeners.members.as_ref());
        let is_alike = |voter: &&Member| {
            voter.peer_urls.iter().any(|url| get(url, &path, secure, SHORT_TIMEOUT).is_ok())
        };

        // The others are waiting for responses, too.
        let alike = thread::scope(|scope| {
            let requests = scope
                .spawn(|| marker.other_voters().filter(is_alike).map(|voter| voter.id).collect::<Vec<_>>());
            while !requests.is_finished() {
                listener.collect(marker.identity.cluster_id, true, POLL / 20, &mut self.heard);
            }
            requests.join().expect("a request does not panic")
        });

        self.heard.without_end_mark.extend(alike);
        marker.other_voters().all(|voter| self.heard.without_end_mark.contains(&voter.id))
    }

    /// Checks that the member lists at the marker's peer URLs permit the repair, and adds those that it has to fetch to
    /// `lists`. See [`RepairMarker::confirm`].
    fn confirm(&self, marker: &RepairMarker, lists: &mut MemberLists) -> Result<RepairMarker, RepairBlocker> {
        let fetch = |url: &String| {
            if self.config.addresses.advertise_peer_urls.contains(url) {
                return None;
            }
            let (cluster_id, members) =
                request_members(url, self.listeners.members.as_ref(), SHORT_TIMEOUT).ok()?;
            (cluster_id == marker.identity.cluster_id).then_some(members)
        };
        marker.confirm(|url| lists.entry(url.to_owned()).or_insert_with_key(fetch).clone())
    }

    /// Returns the decision to repair with `marker`. A new repair must first pass [`check_disk`].
    fn begin(&mut self, marker: RepairMarker) -> Result<RepairDecision, StartError> {
        if marker.stage == RepairStage::MovingData {
            check_disk(self.data, &marker)?;
            self.has_begun = true;
        }
        Ok(RepairDecision::Repair(marker))
    }
}
