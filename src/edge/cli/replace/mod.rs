//! `etchd member replace`, which replaces a voter with a new member that joins as a learner.
//!
//! Owns: the command's arguments and output, and the state file that lets it resume.
//! Always true: each request is chosen from a fresh survey of the cluster, so one whose outcome is unknown is
//! never repeated blindly. The state file is durable before a member is removed. No data is deleted.
//! Not here: how the cluster is surveyed (`migrate::survey`), and the server's own checks of a membership
//! change (`sequencer::node`).
//!
//! `plan` chooses the next step, and `state` stores the replacement in progress.

mod plan;
mod state;
#[cfg(test)]
mod tests;

use std::thread;
use std::time::Duration;

use self::plan::{ReplaceBlocker, ReplaceOptions, ReplaceStep};
use self::state::{MemberReplacement, StateFile};
use crate::migrate::facts::{ClusterSurvey, SurveyedMember};
use crate::migrate::survey::survey;
use etchd_consensus::cluster::urls;
use etchd_platform::os::clock::Clock;
use etchd_state::api::codec::{Encode, encode};
use etchd_state::api::requests::{
    MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, MoveLeaderRequest,
};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::{self, Code};
use etchd_stdx::text::{quoted, visible};
use etchd_stdx::time::Monotonic;
use etchd_tool::command_line::CommandLine;
use etchd_tool::output::{complain, print};
use etchd_tool::remote::{CallError, RemoteServers, call};

/// How long a step is retried. Members reject changes until they have been connected for five seconds.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The exit code for "run it again later", as in `etchd migrate`.
const EXIT_PENDING: i32 = 3;

/// Runs the command and returns the exit code: 0 if the member is replaced, 3 if the new member has yet to
/// start or catch up, and 1 on failure.
///
/// # Errors
/// The arguments are invalid.
pub fn run(line: &CommandLine) -> Result<i32, String> {
    let options = parse_options(line)?;
    let servers = RemoteServers::of(line, Duration::from_secs(5))?;
    Ok(replace(servers, &options).unwrap_or_else(|error| {
        complain(&format!("etchd member replace: {error}"));
        1
    }))
}

fn parse_options(line: &CommandLine) -> Result<ReplaceOptions, String> {
    let name = match line.texts()?[..] {
        ["replace", name, ..] if !name.is_empty() => name.to_owned(),
        ["replace", ..] => return Err("replace needs the NAME of a member".to_owned()),
        _ => return Err("expected replace NAME; run etcdctl member for the other member commands".to_owned()),
    };
    line.limit_words(2)?;
    let id = |text: &str| {
        u64::from_str_radix(text, 16).map_err(|_| format!("--id: {text:?} is not a hexadecimal member ID"))
    };
    let peer_urls = |list: &str| {
        let checked = list.split(',').map(|text| match urls::parse_member_url(text.trim()) {
            Some(url) => Ok(url.as_str().to_owned()),
            None => Err(format!("--peer-urls: {text:?} is not a URL such as http://node3:2380")),
        });
        checked.collect::<Result<_, _>>().map(plan::sorted_unique)
    };
    Ok(ReplaceOptions {
        name,
        id: line.text("id")?.map(id).transpose()?,
        peer_urls: line.text("peer-urls")?.map(peer_urls).transpose()?,
    })
}

/// Repeatedly surveys the cluster and executes the next step of the replacement, until it is done or needs the
/// operator. Returns the exit code. Gives up after `RETRY_TIMEOUT` without progress.
fn replace(mut servers: RemoteServers, options: &ReplaceOptions) -> Result<i32, String> {
    let mut facts = survey_cluster(&servers)?;
    let cluster_id = cluster_id(&facts).ok_or("no member reported its status")?;
    // The given endpoints may all lead to the member that is about to be removed.
    let voters = facts.voters().filter(|voter| voter.listed.name != options.name);
    let mut endpoints: Vec<String> =
        voters.filter_map(|voter| responding_endpoint(voter).ok().cloned()).collect();
    servers.endpoints.retain(|given| !endpoints.contains(given));
    endpoints.append(&mut servers.endpoints);
    servers.endpoints = endpoints;

    let mut replacer = Replacer { servers, options, state: StateFile::open(cluster_id)? };
    let (mut deadline, mut last_reason) = (Clock.now() + RETRY_TIMEOUT, String::new());
    loop {
        let step = plan::next_step(&facts, replacer.state.replacement.as_ref(), options);
        // A member with --avoid-leading passes leadership on, so transfers could repeat forever.
        let is_progress = !matches!(step, Ok(ReplaceStep::TransferLeadership { .. }));
        let is_promotion = matches!(step, Ok(ReplaceStep::Promote(_)) | Err(ReplaceBlocker::CatchingUp));
        let reason = match step.and_then(|step| replacer.execute(step, &facts)) {
            Ok(Some(exit_code)) => return Ok(exit_code),
            Ok(None) if is_progress => {
                deadline = Clock.now() + RETRY_TIMEOUT;
                None
            }
            Ok(None) => None,
            Err(ReplaceBlocker::Fatal(error)) => return Err(error),
            Err(ReplaceBlocker::Transient(reason)) => Some(reason),
            Err(ReplaceBlocker::CatchingUp) => Some("the new member has not caught up".to_owned()),
        };
        if Clock.now() > deadline {
            let reason = reason.unwrap_or_else(|| "the member keeps becoming the leader".to_owned());
            let text = format!("still waiting: {reason}. Run this command again to continue.");
            return if is_promotion { Ok(print_line(&text).max(EXIT_PENDING)) } else { Err(text) };
        }
        if let Some(reason) = reason {
            if reason != last_reason {
                print_line(&format!("Waiting: {reason}."));
            }
            last_reason = reason;
            thread::sleep(RETRY_INTERVAL);
        }
        facts = survey_again(&replacer.servers, cluster_id, deadline)?;
    }
}

/// Surveys the cluster, if possible through a voter that has a leader, because other member lists may be stale.
fn survey_cluster(servers: &RemoteServers) -> Result<ClusterSurvey, String> {
    let facts = survey(servers).map_err(|failures| {
        format!(
            "no voter returned a member list. The cluster needs a quorum, --endpoints must include a voter \
             that stays, and with authentication --user needs the root role.\n{}",
            failures.join("\n")
        )
    })?;
    let has_leader = |voter: &&SurveyedMember| voter.status().is_some_and(|status| status.leader != 0);
    let connected = facts.voters().find(has_leader).and_then(|voter| responding_endpoint(voter).ok());
    match connected.filter(|_| facts.leader == 0).cloned() {
        Some(endpoint) => {
            let mut servers = servers.clone();
            servers.endpoints.insert(0, endpoint);
            Ok(survey(&servers).unwrap_or(facts))
        }
        None => Ok(facts),
    }
}

/// Retries the survey until `deadline`. Fails at once if another cluster responds.
fn survey_again(
    servers: &RemoteServers,
    expected_cluster: u64,
    deadline: Monotonic,
) -> Result<ClusterSurvey, String> {
    loop {
        match survey_cluster(servers) {
            Ok(facts) if cluster_id(&facts).is_some_and(|id| id != expected_cluster) => {
                return Err("--endpoints lists members of different clusters".to_owned());
            }
            Err(_) if Clock.now() <= deadline => thread::sleep(RETRY_INTERVAL),
            result => return result,
        }
    }
}

fn cluster_id(facts: &ClusterSurvey) -> Option<u64> {
    facts.members.iter().find_map(SurveyedMember::status).map(|status| status.header.cluster_id)
}

/// The endpoint at which the member responded, or why it did not.
fn responding_endpoint(member: &SurveyedMember) -> Result<&String, &String> {
    member.response.as_ref().map(|response| &response.endpoint)
}

/// Prints a line, and returns the exit code: 1 if stdout failed, and otherwise 0.
fn print_line(line: &str) -> i32 {
    print(&format!("{line}\n"))
}

/// Carries out the steps of a replacement.
struct Replacer<'a> {
    servers: RemoteServers,
    options: &'a ReplaceOptions,
    state: StateFile,
}

impl Replacer<'_> {
    /// Sends the step's request, updates the state file, and reports the step. Returns the exit code if this run
    /// has nothing more to do.
    fn execute(&mut self, step: ReplaceStep, facts: &ClusterSurvey) -> Result<Option<i32>, ReplaceBlocker> {
        let name = visible(&self.options.name);
        match step {
            ReplaceStep::TransferLeadership { to } => {
                self.send_to_leader(facts, Rpc::MoveLeader, &MoveLeaderRequest { target_id: to })?;
                print_line(&format!("Transferred leadership from {name} to member {to:x}."));
            }
            ReplaceStep::Remove(replacement) => {
                let id = replacement.old_id;
                self.save(replacement)?;
                self.send_to_leader(facts, Rpc::MemberRemove, &MemberRemoveRequest { id })?;
                print_line(&format!("Removed {name} ({id:x})."));
            }
            ReplaceStep::AddLearner(replacement) => {
                let request = MemberAddRequest { peer_urls: replacement.peer_urls.clone(), is_learner: true };
                self.save(replacement)?;
                self.send_to_leader(facts, Rpc::MemberAdd, &request)?;
                print_line(&format!("Added a learner at {}.", visible(request.peer_urls.join(","))));
            }
            ReplaceStep::AwaitStart(id) => {
                return Ok(Some(if print(&start_instructions(facts, id, self.options)) == 0 {
                    EXIT_PENDING
                } else {
                    1
                }));
            }
            ReplaceStep::Promote(id) => {
                self.send_to_leader(facts, Rpc::MemberPromote, &MemberPromoteRequest { id })?;
                print_line(&format!("Promoted {name} to a voter."));
            }
            ReplaceStep::Finish { replacement, new_id } => {
                let verb = if replacement.is_finished { "was already replaced" } else { "has been replaced" };
                self.save(MemberReplacement { is_finished: true, ..replacement })?;
                return Ok(Some(print_line(&format!("{name} {verb}. The new member is {new_id:x}."))));
            }
            ReplaceStep::FinishOther(replacement) => {
                self.save(MemberReplacement { is_finished: true, ..replacement })?
            }
        }
        Ok(None)
    }

    /// Records the replacement in the state file. Failing to do so is fatal.
    fn save(&mut self, replacement: MemberReplacement) -> Result<(), ReplaceBlocker> {
        self.state.save(replacement).map_err(ReplaceBlocker::Fatal)
    }

    /// Sends a request to the leader, because a follower forwards a promotion without the client's certificate.
    fn send_to_leader(
        &self,
        facts: &ClusterSurvey,
        rpc: Rpc,
        request: &impl Encode,
    ) -> Result<(), ReplaceBlocker> {
        let leader = facts
            .voters()
            .find(|voter| facts.is_leader(voter))
            .and_then(|leader| responding_endpoint(leader).ok());
        let leader =
            leader.ok_or_else(|| ReplaceBlocker::Transient("the leader does not respond".to_owned()))?;
        let mut connection = self.servers.connect(leader).map_err(ReplaceBlocker::Transient)?;
        call::<()>(&mut connection, rpc, &encode(request)).map_err(|error| classify_failure(&error))
    }
}

/// Classifies a failed membership request: fatal, transient, or waiting for the learner to catch up.
fn classify_failure(error: &CallError) -> ReplaceBlocker {
    let CallError::Rejected(rejection) = error else { return ReplaceBlocker::Transient(error.to_string()) };
    if rejection.text == status::LEARNER_NOT_READY.message {
        ReplaceBlocker::CatchingUp
    } else if rejection.text == status::TOO_MANY_LEARNERS.message {
        ReplaceBlocker::Fatal(format!(
            "{error}. Promote or remove another learner, then run this command again."
        ))
    } else if [status::PERMISSION_DENIED, status::USER_EMPTY].iter().any(|it| rejection.text == it.message) {
        ReplaceBlocker::Fatal(format!("{error}. Use --user to authenticate as a user with the root role."))
    } else if rejection.code == Code::InvalidArgument as u32 {
        ReplaceBlocker::Fatal(error.to_string())
    } else {
        ReplaceBlocker::Transient(error.to_string())
    }
}

/// What the operator has to do to start the learner with this ID.
fn start_instructions(facts: &ClusterSurvey, learner: u64, options: &ReplaceOptions) -> String {
    let (mut cluster, mut own_urls) = (Vec::new(), String::new());
    for member in &facts.members {
        let name = if member.listed.id == learner {
            own_urls = member.listed.peer_urls.join(",");
            options.name.clone()
        } else if member.has_run() {
            member.listed.name.clone()
        } else {
            member.name()
        };
        cluster.extend(member.listed.peer_urls.iter().map(|url| format!("{name}={url}")));
    }
    let voters: Vec<&str> =
        facts.voters().filter_map(|voter| Some(&**responding_endpoint(voter).ok()?)).collect();
    format!(
        "
The new member {learner:x} has not joined yet. Unless it is already
starting, do this on its machine:

1. Stop the old server, if there is one.
2. Move its data directory aside, and its --wal-dir if it has one.
3. Start the server with its usual settings and these:

     ETCD_NAME={}
     ETCD_INITIAL_CLUSTER={}
     ETCD_INITIAL_ADVERTISE_PEER_URLS={}
     ETCD_INITIAL_CLUSTER_STATE=existing

   Remove any flags that set them too. With --config-file, set them in that
   file instead, as in `initial-cluster-state: existing`.

Then run this command again to promote the member, with --endpoints={}
",
        quoted(&options.name),
        quoted(&cluster.join(",")),
        quoted(&own_urls),
        quoted(&voters.join(",")),
    )
}
