//! The members that `etchd top` shows, their endpoints, and their responses.

use super::client::{StatsFailure, UsageClient};
use super::state::{MemberCondition, state_of};
use etchd_state::api::status::NOT_SUPPORTED_FOR_LEARNER;
use etchd_state::usage::ReportWindow;
use etchd_state::usage::messages::{ListedMember, MemberState, TopResponse};
use etchd_tool::messages::StatusResponse;
use etchd_tool::remote::{RemoteServers, usable_urls};

/// A member to show.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TargetMember {
    /// Its addresses, in the order in which they are tried. A member that has never run has none.
    pub(super) endpoints: Vec<String>,
    /// Its ID and name, if it came from the member list.
    listed: Option<(u64, String)>,
}

impl TargetMember {
    /// One target for each of `--endpoints`.
    pub(super) fn from_endpoints(servers: &RemoteServers) -> Vec<TargetMember> {
        servers
            .endpoints
            .iter()
            .map(|endpoint| TargetMember { endpoints: vec![endpoint.clone()], listed: None })
            .collect()
    }

    /// A sample without statistics, which shows `failure` for this member.
    pub(super) fn placeholder(&self, failure: StatsFailure) -> MemberSample {
        self.with_listed_identity(MemberSample::new(
            self.endpoints.first().map_or("", String::as_str),
            Err(failure),
            None,
        ))
    }

    /// Replaces the sample's ID and name with those from the member list, if the target came from it.
    fn with_listed_identity(&self, response: MemberSample) -> MemberSample {
        match self.listed.clone() {
            Some((id, name)) => MemberSample { id: Some(id), name: Some(name), ..response },
            None => response,
        }
    }
}

/// The member list from the first of `--endpoints` that returns one.
///
/// # Errors
/// One line per endpoint, saying why it returned no list.
pub(super) fn list(servers: &RemoteServers) -> Result<Vec<TargetMember>, String> {
    let mut failures = Vec::new();
    for endpoint in &servers.endpoints {
        let mut requester = UsageClient::new(servers, endpoint);
        match request_member_list(&mut requester) {
            Ok((own, members)) => return Ok(to_targets(members, own, endpoint, requester.is_secure())),
            Err(failure) => failures.push(format!("{endpoint}: {failure}")),
        }
    }
    Err(failures.join("\n"))
}

/// Returns the ID of the queried member, and the member list. A learner rejects `MemberList`, so its list comes
/// from its usage report.
fn request_member_list(requester: &mut UsageClient<'_>) -> Result<(u64, Vec<ListedMember>), StatsFailure> {
    let other = |why: &str| StatsFailure::Other(why.to_owned());
    match requester.members() {
        Ok(list) if !list.members.is_empty() => Ok((list.header.member_id, list.members)),
        Ok(_) | Err(StatsFailure::IsEtcd) => Err(other("this server lists no members")),
        Err(StatsFailure::Other(why)) if why == NOT_SUPPORTED_FOR_LEARNER.message => {
            match requester.top(ReportWindow::Now) {
                Ok(report) if !report.members.is_empty() => Ok((report.member_id, report.members)),
                _ => Err(other("this learner lists no members: specify a voter in --endpoints")),
            }
        }
        Err(failure) => Err(failure),
    }
}

/// Turns a member list into targets, sorted by name. The list came from member `own` at `endpoint`, over TLS if
/// `is_secure`.
fn to_targets(
    mut members: Vec<ListedMember>,
    own: u64,
    endpoint: &str,
    is_secure: bool,
) -> Vec<TargetMember> {
    members.sort_by(|a, b| (a.name.is_empty(), &a.name, a.id).cmp(&(b.name.is_empty(), &b.name, b.id)));
    let target = |ListedMember { id, name, client_urls, .. }| {
        let mut endpoints = usable_urls(&client_urls, is_secure);
        // The advertised addresses may be unreachable from here, for example through a tunnel.
        if id == own {
            endpoints.insert(0, endpoint.to_owned());
        }
        TargetMember { endpoints, listed: Some((id, name)) }
    };
    members.into_iter().map(target).collect()
}

/// The result of polling a member once.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct MemberSample {
    /// The endpoint that was queried, or empty if the member has none.
    pub(super) endpoint: String,
    pub(super) id: Option<u64>,
    pub(super) name: Option<String>,
    pub(super) state: Option<MemberState>,
    pub(super) figures: Result<TopResponse, StatsFailure>,
}

impl MemberSample {
    /// Builds a sample from a member's statistics. If they lack its ID or state, those come from `status`.
    pub(super) fn new(
        endpoint: &str,
        figures: Result<TopResponse, StatsFailure>,
        status: Option<StatusResponse>,
    ) -> MemberSample {
        let (report, status) = (figures.as_ref().ok(), status.as_ref());
        MemberSample {
            endpoint: endpoint.to_owned(),
            id: report.map(|report| report.member_id).or_else(|| Some(status?.header.member_id)),
            name: report.map(|report| report.member_name.clone()),
            state: report.and_then(|report| report.state).or_else(|| status.map(state_of)),
            figures,
        }
    }

    pub(super) fn is_leader(&self) -> bool {
        match &self.figures {
            Ok(report) => report.is_leader,
            Err(_) => self.state.is_some_and(|state| Some(state.leader_id) == self.id),
        }
    }

    /// The conditions, such as NOSPACE, that make this member reject requests. Empty if its state is unknown.
    pub(super) fn conditions(&self) -> impl Iterator<Item = MemberCondition> {
        MemberCondition::ALL
            .into_iter()
            .filter(|condition| self.state.is_some_and(|state| condition.applies_to(&state)))
    }
}

/// Polls one member, and sticks to the endpoint that last responded.
pub(super) struct MemberPoller<'a> {
    target: &'a TargetMember,
    /// One client per endpoint, in the order in which they are tried.
    requesters: Vec<(&'a str, UsageClient<'a>)>,
}

impl<'a> MemberPoller<'a> {
    pub(super) fn new(servers: &'a RemoteServers, target: &'a TargetMember) -> MemberPoller<'a> {
        let requesters =
            target.endpoints.iter().map(|endpoint| (endpoint.as_str(), UsageClient::new(servers, endpoint)));
        MemberPoller { target, requesters: requesters.collect() }
    }

    /// Fetches the member's statistics and state. If every endpoint fails, the sample has the first error.
    pub(super) fn sample(&mut self, window: ReportWindow) -> MemberSample {
        let mut failed = None;
        for _ in 0..self.requesters.len() {
            let (endpoint, requester) = &mut self.requesters[0];
            let figures = requester.top(window);
            // etcd and members on other machines still report their status.
            let needs_status = matches!(figures, Err(StatsFailure::IsEtcd | StatsFailure::NotLocal));
            let status = needs_status.then(|| requester.status().ok()).flatten();
            let mut response = MemberSample::new(endpoint, figures, status);
            match (response.id, &self.target.listed) {
                (None, _) => {}
                // Members that keep the default of --advertise-client-urls all have the same address.
                (Some(id), Some((listed, _))) if id != *listed => {
                    let why = "another member responds there; check --advertise-client-urls";
                    response = MemberSample::new(endpoint, Err(StatsFailure::Other(why.to_owned())), None);
                }
                (Some(_), _) if response.name.is_some() => return response,
                (Some(_), _) => return self.target.with_listed_identity(response),
            }
            failed.get_or_insert(response);
            self.requesters.rotate_left(1);
        }
        failed.map_or_else(
            || self.target.placeholder(StatsFailure::NotStarted),
            |response| self.target.with_listed_identity(response),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_member_is_tried_at_the_addresses_that_fit_the_flags() {
        let member = |id, name: &str, urls: &[&str]| ListedMember {
            id,
            name: name.to_owned(),
            client_urls: urls.iter().map(ToString::to_string).collect(),
            ..ListedMember::default()
        };
        let members = vec![
            member(1, "", &[]),
            member(2, "c", &["http://c:1"]),
            member(3, "b", &["http://b:1", "https://b:2", "https://b:3"]),
            member(4, "a", &["https://a:2"]),
        ];
        let found = |is_secure| {
            let targets = to_targets(members.clone(), 4, "tunnel:9", is_secure);
            targets.iter().map(|target| target.endpoints.join(" ")).collect::<Vec<_>>()
        };
        assert_eq!(found(true), ["tunnel:9 https://a:2", "https://b:2 https://b:3", "http://c:1", ""]);
        assert_eq!(found(false)[1], "http://b:1");
    }
}
