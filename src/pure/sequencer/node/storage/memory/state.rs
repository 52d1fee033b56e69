//! The states of the memory policy, and what each means for writes and for the cleaner.

/// The state of the memory policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum MemoryState {
    #[default]
    Normal,
    /// Writes are too far ahead of the checkpoints, or the next entry waits for a checkpoint to free memory.
    Holding,
    /// New and rewritten records together have used up the backlog.
    Crowded,
    /// Less than the margin is left.
    Short,
    /// The memory is short, and the checkpoints lag as well.
    Jammed,
    /// The next entry does not fit, and no more memory can be freed.
    Exhausted,
}

/// How a write is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WritePolicy {
    /// It is accepted if it fits.
    Taken,
    /// It waits for a checkpoint. An entry is dropped, and its leader sends it again.
    Delayed,
    Rejected,
}

/// What the cleaner does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CleaningPolicy {
    Usual,
    /// It removes all dead records after each compaction.
    Thorough,
    /// It waits, because it copies records into memory.
    Paused,
}

/// How writes and the cleaner behave in a state.
#[derive(Clone, Copy)]
pub(crate) struct StateRules {
    /// For a request of this member's client that adds data.
    pub put: WritePolicy,
    /// For a leader's entry, and for the put of another member's client.
    pub entry: WritePolicy,
    pub cleaning: CleaningPolicy,
}

impl MemoryState {
    /// How writes and the cleaner are treated in this state.
    pub(super) fn rules(self) -> StateRules {
        use {CleaningPolicy::*, WritePolicy::*};
        let (put, entry, cleaning) = match self {
            MemoryState::Normal => (Taken, Taken, Usual),
            MemoryState::Holding => (Delayed, Delayed, Usual),
            MemoryState::Crowded => (Delayed, Delayed, Paused),
            MemoryState::Short => (Rejected, Taken, Thorough),
            MemoryState::Jammed => (Rejected, Delayed, Paused),
            MemoryState::Exhausted => (Rejected, Rejected, Thorough),
        };
        StateRules { put, entry, cleaning }
    }
}
