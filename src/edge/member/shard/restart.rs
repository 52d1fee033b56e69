//! The restart of a member within its process, after it has received the state of another member.
//!
//! ```text
//! None --received--> Due --time--> Preparing --prepared--> Draining --no clients, or time--> the loop ends
//! ```

use std::time::Duration;

use super::first::Condition;
use etchd_stdx::time::Monotonic;

/// The time that clients have to end their connections. It is short, because nobody is served until the
/// restart.
pub(super) const DRAIN_BEFORE_RESTART: Duration = Duration::from_millis(100);

/// How far the restart has come.
pub(super) struct Restart {
    stage: Stage,
    is_prepared: Option<Condition>,
}

#[derive(Clone, Copy)]
enum Stage {
    None,
    /// The sender of the state gets its answer until then.
    Due(Monotonic),
    /// The next start is being prepared, and clients read the former state.
    Preparing,
    /// The remaining connections are closed at this time.
    Draining(Monotonic),
}

/// What the loop has to do for the restart in this turn.
pub(super) enum Step {
    /// Go on as usual.
    Serve,
    /// Ask the clients to leave within [`DRAIN_BEFORE_RESTART`].
    Part,
    /// End, so that the member can restart.
    End,
}

impl Restart {
    /// `is_prepared` prepares the restart. It is called in each turn of the stage `Preparing`.
    pub(super) fn new(is_prepared: Option<Condition>) -> Restart {
        Restart { stage: Stage::None, is_prepared }
    }

    /// The member has received a state, and restarts with it at the earliest at `due`.
    pub(super) fn begin(&mut self, due: Monotonic) {
        if matches!(self.stage, Stage::None) {
            self.stage = Stage::Due(due);
        }
    }

    pub(super) fn turn(&mut self, has_clients: bool, now: Monotonic) -> Step {
        if matches!(self.stage, Stage::Due(due) if due <= now) {
            self.stage = Stage::Preparing;
        }
        match self.stage {
            Stage::Preparing if self.is_prepared.as_mut().is_none_or(|is_prepared| is_prepared()) => {
                self.stage = Stage::Draining(now + DRAIN_BEFORE_RESTART);
                Step::Part
            }
            Stage::Draining(until) if !has_clients || until <= now => Step::End,
            Stage::None | Stage::Due(_) | Stage::Preparing | Stage::Draining(_) => Step::Serve,
        }
    }

    /// True if the clients were already asked to leave.
    pub(super) fn is_draining(&self) -> bool {
        matches!(self.stage, Stage::Draining(_))
    }

    /// The time at which the next stage begins, if it does not depend on anything else.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        match self.stage {
            Stage::Due(at) | Stage::Draining(at) => Some(at),
            Stage::None | Stage::Preparing => None,
        }
    }
}
