//! Alarms: replicated conditions under which requests are rejected. An alarm is raised for a member, and cleared
//! by an operator.

use std::sync::Arc;

use super::ApplyError;
use crate::api::requests::AlarmRequest;
use crate::api::responses::AlarmMember;

/// The kinds of alarms, by their numbers on the wire.
pub mod kind {
    /// Selects all kinds in a request. No alarm of this kind can be raised.
    pub const NONE: i32 = 0;
    /// A member's data has reached its quota. Requests that add data are rejected.
    pub const NO_SPACE: i32 = 1;
    /// The members' data differs. All changes are rejected.
    pub const CORRUPT: i32 = 2;
}

/// The actions of a request, by their numbers on the wire.
pub mod action {
    /// Lists the active alarms.
    pub const GET: i32 = 0;
    /// Raises an alarm.
    pub const ACTIVATE: i32 = 1;
    /// Clears an alarm.
    pub const DEACTIVATE: i32 = 2;
}

/// The active alarms, ordered by kind and member. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alarms {
    active: Arc<Vec<AlarmMember>>,
    /// The error that a put gets now, if there is one.
    rejection: Option<ApplyError>,
}

/// The sort key of an alarm.
fn sort_key(alarm: &AlarmMember) -> (i32, u64) {
    (alarm.alarm, alarm.member_id)
}

impl Alarms {
    /// Restores the active alarms from a checkpoint.
    pub fn new(mut active: Vec<AlarmMember>) -> Alarms {
        active.sort_unstable_by_key(sort_key);
        let mut alarms = Alarms { active: Arc::new(active), rejection: None };
        alarms.update_rejection();
        alarms
    }

    /// Recomputes the cached error for puts from the active alarms. CORRUPT takes precedence over NOSPACE.
    fn update_rejection(&mut self) {
        self.rejection = match (self.has(kind::CORRUPT), self.has(kind::NO_SPACE)) {
            (true, _) => Some(ApplyError::Corrupt),
            (false, true) => Some(ApplyError::NoSpace),
            (false, false) => None,
        };
    }

    /// The active alarms of one kind, or all of them for `kind::NONE`.
    pub fn list(&self, kind: i32) -> Vec<AlarmMember> {
        self.active.iter().filter(|alarm| kind == kind::NONE || alarm.alarm == kind).copied().collect()
    }

    /// True if an alarm of this kind is active.
    pub fn has(&self, kind: i32) -> bool {
        self.active.iter().any(|alarm| alarm.alarm == kind)
    }

    /// Applies a request, and returns the alarms that it listed or affected.
    pub(super) fn apply(&mut self, request: &AlarmRequest) -> Vec<AlarmMember> {
        let alarm = AlarmMember { member_id: request.member_id, alarm: request.alarm };
        let found = self.active.binary_search_by_key(&sort_key(&alarm), sort_key);
        match (request.action, found) {
            (action::GET, _) => return self.list(request.alarm),
            (action::ACTIVATE, _) if request.alarm == kind::NONE => return Vec::new(),
            (action::ACTIVATE, Err(at)) => Arc::make_mut(&mut self.active).insert(at, alarm),
            // The alarm is already active, so there is nothing to do.
            (action::ACTIVATE, Ok(_)) => {}
            (action::DEACTIVATE, Ok(at)) => drop(Arc::make_mut(&mut self.active).remove(at)),
            (_, _) => return Vec::new(),
        }
        self.update_rejection();
        vec![alarm]
    }

    /// The error for requests that add data, if an alarm rejects them.
    pub fn growth_error(&self) -> Option<ApplyError> {
        self.rejection
    }

    /// The error for requests that change anything, if an alarm rejects them.
    pub fn change_error(&self) -> Option<ApplyError> {
        self.rejection.filter(|error| *error == ApplyError::Corrupt)
    }
}
