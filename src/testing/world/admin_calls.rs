//! The administrative calls of the runs with operator mistakes, and the effect that each has to leave.

use super::World;
use super::network::peer_url;
use crate::history::RecordedRequest;
use etchd_sequencer::node::View;
use etchd_state::api::codec::encode;
use etchd_state::api::requests::{
    AlarmRequest, AuthUserAddRequest, CompactionRequest, DowngradeRequest, MemberAddRequest,
    MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest, UserAddOptions,
};
use etchd_state::apply::alarms::kind;
use etchd_stdx::types::Revision;

/// The member id under which the operator raises the alarm. No member has it, so none disarms it.
const ALARM_MEMBER: u64 = 1;

/// An administrative call. Members are named by their ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AdminCall {
    Add {
        machine: usize,
        is_learner: bool,
    },
    Promote(u64),
    Remove(u64),
    /// Sets the URL that the member already has, because a machine has only one.
    Update {
        id: u64,
        machine: usize,
    },
    AddUser(u64),
    Alarm {
        is_on: bool,
    },
    Compact(Revision),
    Downgrade {
        is_on: bool,
    },
}

impl AdminCall {
    /// The events that count the restarts after each kind of call.
    pub(super) const EVENTS: [&str; 8] = [
        "restarts after member add",
        "restarts after member promote",
        "restarts after member remove",
        "restarts after member update",
        "restarts after user add",
        "restarts after alarms",
        "restarts after compactions",
        "restarts after downgrades",
    ];

    /// The name of the statistics counter for restarts after this kind of call.
    pub(super) fn event(self) -> &'static str {
        AdminCall::EVENTS[match self {
            AdminCall::Add { .. } => 0,
            AdminCall::Promote(_) => 1,
            AdminCall::Remove(_) => 2,
            AdminCall::Update { .. } => 3,
            AdminCall::AddUser(_) => 4,
            AdminCall::Alarm { .. } => 5,
            AdminCall::Compact(_) => 6,
            AdminCall::Downgrade { .. } => 7,
        }]
    }

    /// The call that reverses an alarm or a downgrade, so that the cluster accepts writes and new members again. `None`
    /// for any other call.
    pub(super) fn undo(self) -> Option<AdminCall> {
        match self {
            AdminCall::Alarm { is_on: true } => Some(AdminCall::Alarm { is_on: false }),
            AdminCall::Downgrade { is_on: true } => Some(AdminCall::Downgrade { is_on: false }),
            _ => None,
        }
    }

    /// True if `view`, a member's applied state, shows this call's effect.
    pub(super) fn is_in_effect(self, view: &View) -> bool {
        let member = |id: u64| view.members.iter().find(|member| member.id == id);
        match self {
            AdminCall::Add { machine, .. } | AdminCall::Update { machine, .. } => {
                view.members.iter().any(|member| member.peer_urls == [peer_url(machine)])
            }
            AdminCall::Promote(id) => member(id).is_some_and(|member| !member.is_learner),
            AdminCall::Remove(id) => member(id).is_none(),
            AdminCall::AddUser(number) => view.auth.user(&user_name(number)).is_some(),
            AdminCall::Alarm { is_on } => {
                view.alarms.list(kind::NO_SPACE).iter().any(|alarm| alarm.member_id == ALARM_MEMBER) == is_on
            }
            AdminCall::Compact(revision) => view.kv.compact_revision() >= revision,
            AdminCall::Downgrade { is_on } => view.downgrade_target.is_some() == is_on,
        }
    }
}

fn user_name(number: u64) -> String {
    format!("user{number}")
}

impl World {
    /// Randomly picks the next call that grows the cluster if `grows`, and otherwise shrinks it. An existing learner is
    /// promoted or removed first. `None` if the cluster should grow and has no spare machine.
    pub(super) fn draw_resize(&mut self, grows: bool) -> Option<AdminCall> {
        let learner = self.members.iter().find(|member| member.is_learner).map(|member| member.id);
        match learner {
            Some(id) if grows => Some(AdminCall::Promote(id)),
            Some(id) => Some(AdminCall::Remove(id)),
            None if grows => {
                let machine = self.machines.iter().position(|machine| machine.member_config.is_none())?;
                Some(AdminCall::Add { machine, is_learner: self.later.chance(1, 2) })
            }
            None => {
                Some(AdminCall::Remove(self.members[self.later.below(self.members.len() as u64) as usize].id))
            }
        }
    }

    /// Randomly picks a call that does not change the size of the cluster.
    pub(super) fn draw_admin_call(&mut self) -> AdminCall {
        match self.later.below(5) {
            0 => {
                let machine = self.draw_member_machine();
                AdminCall::Update { id: self.id_of(machine), machine }
            }
            1 => AdminCall::AddUser(self.now),
            2 => AdminCall::Alarm { is_on: true },
            3 => AdminCall::Compact(self.truth.revision()),
            _ => AdminCall::Downgrade { is_on: true },
        }
    }

    /// Queues a call on a client's connection, and returns its HTTP/2 stream ID.
    pub(super) fn send_admin_call(&mut self, client: usize, call: AdminCall) -> u32 {
        // Both kinds of request number their actions like this.
        let action = |is_on| if is_on { 1 } else { 2 };
        let (method, message) = match call {
            AdminCall::Add { machine, is_learner } => (
                "Cluster/MemberAdd",
                encode(&MemberAddRequest { peer_urls: vec![peer_url(machine)], is_learner }),
            ),
            AdminCall::Promote(id) => ("Cluster/MemberPromote", encode(&MemberPromoteRequest { id })),
            AdminCall::Remove(id) => ("Cluster/MemberRemove", encode(&MemberRemoveRequest { id })),
            AdminCall::Update { id, machine } => (
                "Cluster/MemberUpdate",
                encode(&MemberUpdateRequest { id, peer_urls: vec![peer_url(machine)] }),
            ),
            AdminCall::AddUser(number) => {
                let (name, options) = (user_name(number), Some(UserAddOptions { no_password: true }));
                ("Auth/UserAdd", encode(&AuthUserAddRequest { name, options, ..Default::default() }))
            }
            AdminCall::Alarm { is_on } => {
                let request =
                    AlarmRequest { action: action(is_on), member_id: ALARM_MEMBER, alarm: kind::NO_SPACE };
                ("Maintenance/Alarm", encode(&request))
            }
            AdminCall::Downgrade { is_on } => (
                "Maintenance/Downgrade",
                encode(&DowngradeRequest { action: action(is_on), version: "3.6".to_owned() }),
            ),
            // The checkers of reads and watches need it in the history.
            AdminCall::Compact(revision) => {
                return self
                    .call(client, RecordedRequest::Compact(CompactionRequest { revision, physical: false }));
            }
        };
        self.send_request(client, &format!("/etcdserverpb.{method}"), &message)
    }
}
