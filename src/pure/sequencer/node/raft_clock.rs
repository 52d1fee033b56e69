//! Raft's clock, with one tick in each heartbeat interval. A member that leads alone needs no ticks, and
//! therefore has no timer.

use super::core::SharedNodeState;
use etchd_stdx::time::Monotonic;

/// The state of Raft's clock.
#[derive(Default)]
pub(super) struct RaftClock {
    next_tick: Option<Monotonic>,
}

impl RaftClock {
    /// The time of Raft's next tick; `None` while this member leads alone.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        self.next_tick
    }

    /// Ticks Raft if a heartbeat interval has passed, and counts late heartbeats. Returns true if Raft was ticked.
    pub(super) fn turn(&mut self, core: &mut SharedNodeState) -> bool {
        if core.is_alone && core.leads() {
            self.next_tick = None;
            return false;
        }
        let (now, heartbeat) = (core.now, core.config.heartbeat);
        let at = *self.next_tick.get_or_insert(now + heartbeat);
        if at > now {
            return false;
        }
        // As in etcd, a heartbeat is late if it is sent more than two intervals after the one before.
        if now.since(at) > heartbeat && core.leads() {
            core.counters.late_heartbeats += core.members().len() as u64 - 1;
        }
        // Tick only once, even if several ticks were missed, so that a member that was paused for a while first
        // processes its incoming messages.
        core.raft.handle_tick();
        self.next_tick = Some(now + heartbeat);
        true
    }
}
