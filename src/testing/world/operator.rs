//! The operator of the cluster. It adds machines, promotes learners and removes members, one change after the
//! other.
//!
//! Owns: nothing. The next step follows from the newest member list and from the machines that run a member.
//! Takes: that list.
//! Gives: requests through any client, and machines that join with an empty disk or are wiped.
//! Not here: whether a change is allowed, which the members decide.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::machine::SimMachine;
use super::network::peer_url;
use super::start::first_members;
use super::{ProcessDeath, RunPhase, SECOND, World, WorldEvent};
use crate::history::{AccessPeriod, RestrictedClient, SimTime};
use etchd_consensus::cluster::Member;
use etchd_sequencer::node::View;
use etchd_state::api::codec::encode;
use etchd_state::api::requests::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
    AuthUserRevokeRoleRequest, AuthenticateRequest, MemberAddRequest, MemberPromoteRequest,
    MemberRemoveRequest, Permission, Secret, UserAddOptions,
};
use etchd_state::auth::{AuthState, ROOT};
use etchd_stdx::types::Revision;

/// The user and the role of the client with restricted permissions.
pub(super) const GUEST: &str = "guest";
/// The smallest number of voters that remains. A single member keeps no log in memory, so that the next
/// member to join gets a snapshot.
const VOTERS_MIN: usize = 1;

/// The configuration that a machine got when it started to run a member.
#[derive(Clone, Debug)]
pub(super) struct MemberConfig {
    /// The id of the member.
    pub(super) id: u64,
    /// All members at that time.
    pub(super) cluster: Vec<Member>,
    /// True if the member joined an existing cluster.
    pub(super) joins: bool,
}

impl MemberConfig {
    /// The configuration of the founding member with index `member`, in a new cluster of `members` members.
    pub(super) fn first(member: usize, members: usize) -> MemberConfig {
        let cluster = first_members(members);
        MemberConfig { id: cluster[member].id, cluster, joins: false }
    }
}

impl World {
    /// Starts or wipes machines to match the member list, and may request a membership change during the fault phase.
    /// Schedules the next step.
    pub(super) fn step_membership_operator(&mut self) {
        let next = self.delay(SECOND / 4, 3 * self.plan.election);
        self.after(next, WorldEvent::Operator);
        for machine in 0..self.machines.len() {
            self.assign_member(machine);
        }
        if self.phase == RunPhase::Faults
            && let Some((path, message)) = self.draw_membership_change()
        {
            self.send_via_any_client(path, &message);
        }
    }

    /// Brings a machine in line with the member list. A spare starts to run the member that has its peer URL. A
    /// removed member is wiped, or left running to learn of its removal.
    pub(super) fn assign_member(&mut self, number: usize) {
        let listed =
            self.members.iter().find(|member| member.peer_urls == [peer_url(number)]).map(|member| member.id);
        let machine = &mut self.machines[number];
        match (&machine.member_config, listed) {
            (Some(member_config), _) if Some(member_config.id) != listed && member_config.id % 2 == 0 => {
                // Half of the removed members are left running and have to learn of their removal by
                // themselves.
                machine.left_alone.get_or_insert(self.now);
            }
            (Some(member_config), _) if Some(member_config.id) != listed => self.wipe(number),
            (None, Some(id)) => {
                machine.member_config =
                    Some(MemberConfig { id, cluster: self.members.to_vec(), joins: true });
                machine.down_until = self.now;
            }
            _ => {}
        }
    }

    /// Kills the process of a removed member, and then clears its machine.
    pub(super) fn wipe(&mut self, number: usize) {
        self.machines[number].is_given_up = true;
        if self.machines[number].running {
            self.begin_process_death(number, ProcessDeath::Kill);
        } else {
            self.reset_to_spare(number);
        }
    }

    /// True if the member that runs on a machine belongs to the cluster.
    pub(super) fn is_listed(&self, number: usize) -> bool {
        let member_config = self.machines[number].member_config.as_ref();
        member_config
            .is_some_and(|member_config| self.members.iter().any(|member| member.id == member_config.id))
    }

    /// Resets a machine to a spare with an empty disk. Its process must have ended.
    pub(super) fn reset_to_spare(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        let cores = machine.completions.len();
        *machine = SimMachine {
            wall_ahead: machine.wall_ahead,
            gains: machine.gains,
            fetches: machine.fetches,
            ..SimMachine::new(machine.life, cores)
        };
    }

    /// Picks a random membership change that is possible now, as its gRPC path and encoded request. `None` if there is
    /// none.
    fn draw_membership_change(&mut self) -> Option<(&'static str, Vec<u8>)> {
        let spare = (0..self.machines.len()).find(|number| self.machines[*number].member_config.is_none());
        let learner = self.members.iter().find(|member| member.is_learner).map(|member| member.id);
        let voters = self.voter_count();
        let dice = self.prng.below(4);
        match (learner, spare) {
            _ if self.plan.only_learners_join => {
                let peer_urls = vec![peer_url(spare?)];
                let request = MemberAddRequest { peer_urls, is_learner: true };
                Some(("/etcdserverpb.Cluster/MemberAdd", encode(&request)))
            }
            (Some(id), _) if dice > 0 => {
                Some(("/etcdserverpb.Cluster/MemberPromote", encode(&MemberPromoteRequest { id })))
            }
            (None, Some(spare)) if dice > 0 => {
                let request = MemberAddRequest { peer_urls: vec![peer_url(spare)], is_learner: dice > 1 };
                Some(("/etcdserverpb.Cluster/MemberAdd", encode(&request)))
            }
            _ if voters > VOTERS_MIN => {
                let nth = self.prng.below(self.members.len() as u64) as usize;
                let request = MemberRemoveRequest { id: self.members[nth].id };
                Some(("/etcdserverpb.Cluster/MemberRemove", encode(&request)))
            }
            _ => None,
        }
    }

    /// Sends the requests that create the plan's users and enable authentication, and repeats them periodically until
    /// they have taken effect. After that, if the plan revokes permissions, each step changes users and permissions
    /// instead.
    pub(super) fn step_auth_operator(&mut self) {
        let Some(RestrictedClient { since, .. }) = self.truth.guest else { return };
        if since.is_some() && !self.plan.revokes || self.phase == RunPhase::Rest {
            return;
        }
        self.after(SECOND / 4 + self.truth.slack, WorldEvent::Users);
        let ready = (0..self.clients.len()).filter(|client| self.is_ready(*client));
        let Some(client) = ready.into_iter().find(|client| self.plan.guest() != Some(*client)) else {
            return;
        };
        match since {
            Some(since) => {
                self.cycle_temporary_user(client);
                self.change_permissions(client, since);
            }
            None => self.set_up_auth(client),
        }
    }

    /// Sends the next request in a cycle that adds a user with a password, logs it in and deletes an earlier one,
    /// so that members have tokens to invalidate.
    fn cycle_temporary_user(&mut self, client: usize) {
        let (turn, password) = (self.now / (SECOND / 2), Secret("secret".to_owned()));
        let name = |age: SimTime| format!("visitor{}", turn.saturating_sub(age) / 3);
        let (method, message) = match turn % 3 {
            0 => ("UserAdd", encode(&AuthUserAddRequest { name: name(0), password, ..Default::default() })),
            1 => ("Authenticate", encode(&AuthenticateRequest { name: name(0), password })),
            _ => ("UserDelete", encode(&AuthUserDeleteRequest { name: name(3) })),
        };
        self.send_request(client, &format!("/etcdserverpb.Auth/{method}"), &message);
        self.flush(client);
    }

    /// Checker C11: no token outlives its user.
    pub(super) fn check_tokens(&mut self, member: usize, view: &View) {
        if let Some(user) = view.tokens.users().find(|user| view.auth.user(user).is_none()) {
            self.violation("C11", format!("member {member} accepts a token of the deleted user {user}"));
        }
    }

    /// Sends the requests that create root, the guest, its role and its permissions, and that enable
    /// authentication.
    fn set_up_auth(&mut self, client: usize) {
        let user = |name: &str| {
            let options = Some(UserAddOptions { no_password: true });
            encode(&AuthUserAddRequest { name: name.to_owned(), options, ..AuthUserAddRequest::default() })
        };
        let role = |name: &str| encode(&AuthRoleAddRequest { name: name.to_owned() });
        let grant =
            |name: &str| encode(&AuthUserGrantRoleRequest { user: name.to_owned(), role: name.to_owned() });
        let mut requests = vec![
            ("UserAdd", user(ROOT)),
            ("UserGrantRole", grant(ROOT)),
            ("UserAdd", user(GUEST)),
            ("RoleAdd", role(GUEST)),
            ("UserGrantRole", grant(GUEST)),
        ];
        for perm in self.plan.grants.clone() {
            let request = AuthRoleGrantPermissionRequest { name: GUEST.to_owned(), perm: Some(perm) };
            requests.push(("RoleGrantPermission", encode(&request)));
        }
        requests.push(("AuthEnable", Vec::new()));
        for (method, message) in requests {
            self.send_request(client, &format!("/etcdserverpb.Auth/{method}"), &message);
        }
        self.flush(client);
    }

    /// Occasionally revokes one or all permissions of the restricted user, or grants them again if the plan allows
    /// that. `client` sends the requests. Does nothing within an election timeout of `since`, when the permissions
    /// first took effect.
    fn change_permissions(&mut self, client: usize, since: SimTime) {
        if self.now < since + self.plan.election || !self.later.chance(1, 4) {
            return;
        }
        let guest = self.truth.guest.as_mut().expect("it has had permissions");
        if guest.until.is_some() && !self.plan.regrants {
            return;
        }
        guest.until.get_or_insert(self.now);
        let granted = guest.periods.last().and_then(|period| period.grants.as_ref()).map_or(0, Vec::len);
        if granted < guest.grants.len() && self.later.chance(3, 4) {
            return self.set_up_auth(client);
        }
        let Permission { key, range_end, .. } =
            guest.grants[self.later.below(guest.grants.len() as u64) as usize].clone();
        let (name, role) = (GUEST.to_owned(), GUEST.to_owned());
        let (method, message) = match self.later.below(5) {
            0 => ("UserRevokeRole", encode(&AuthUserRevokeRoleRequest { name, role })),
            1 => ("UserDelete", encode(&AuthUserDeleteRequest { name })),
            2 => ("RoleDelete", encode(&AuthRoleDeleteRequest { role })),
            _ => ("RoleRevokePermission", encode(&AuthRoleRevokePermissionRequest { role, key, range_end })),
        };
        self.send_request(client, &format!("/etcdserverpb.Auth/{method}"), &message);
        self.flush(client);
    }

    /// Records for the checkers when the restricted client's role first takes effect, and its permissions from now on
    /// whenever users or roles have changed.
    pub(super) fn record_permissions(&mut self, auth: &AuthState, revision: Revision) {
        let (now, Some(guest)) = (self.now, &mut self.truth.guest) else { return };
        let has_role = auth.user(GUEST).is_some_and(|user| user.has_role(GUEST));
        let granted = auth.role(GUEST).filter(|_| has_role).map_or(&[][..], |role| &role.permissions);
        if auth.is_enabled() && granted.len() == guest.grants.len() {
            guest.since.get_or_insert(now);
        }
        let seen = (auth.is_enabled(), auth.revision());
        let before = std::mem::replace(&mut self.auth_seen, seen);
        if before == seen {
            return;
        }
        // A member that lags behind may show the states in between.
        if seen.0 && seen.1 > before.1 + u64::from(before.0) {
            guest.periods.push(AccessPeriod { from: now, revision, grants: None });
        }
        let all = Permission { perm_type: Permission::READ, key: "".into(), range_end: "\0".into() };
        let grants = if auth.is_enabled() { granted.to_vec() } else { vec![all] };
        guest.periods.push(AccessPeriod { from: now, revision, grants: Some(grants) });
    }

    /// Records the members of a view, unless a newer list is known.
    pub(super) fn record_members(&mut self, view: &View) {
        // The first entries of the log add the first members one by one.
        if view.applied.0 < self.members_index.max(self.plan.members as u64) {
            return;
        }
        self.members_index = view.applied.0;
        let members = &view.members;
        let ids = |members: &[Member]| {
            members.iter().map(|member| (member.id, member.is_learner)).collect::<BTreeSet<_>>()
        };
        if ids(&self.members) != ids(members) {
            self.counts.changes += 1;
            // A removed member may have been the leader.
            self.excuse_late_leases_until(self.now);
        }
        self.members = Arc::clone(members);
    }
}
