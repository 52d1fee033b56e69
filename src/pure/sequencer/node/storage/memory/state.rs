//! The states of the memory policy, and what each means for writes and for the cleaner.

/// The state of the memory policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum State {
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
pub(crate) enum Write {
    /// It is accepted if it fits.
    Taken,
    /// It waits for a checkpoint. An entry is dropped, and its leader sends it again.
    Delayed,
    Rejected,
}

/// What the cleaner does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cleaning {
    Usual,
    /// It removes all dead records after each compaction.
    Thorough,
    /// It waits, because it copies records into memory.
    Paused,
}

/// How writes and the cleaner behave in a state.
#[derive(Clone, Copy)]
pub(crate) struct Rules {
    /// For a request of this member's client that adds data.
    pub put: Write,
    /// For a leader's entry, and for the put of another member's client.
    pub entry: Write,
    pub cleaning: Cleaning,
}

impl State {
    pub(super) fn rules(self) -> Rules {
        use {Cleaning::*, Write::*};
        let (put, entry, cleaning) = match self {
            State::Normal => (Taken, Taken, Usual),
            State::Holding => (Delayed, Delayed, Usual),
            State::Crowded => (Delayed, Delayed, Paused),
            State::Short => (Rejected, Taken, Thorough),
            State::Jammed => (Rejected, Delayed, Paused),
            State::Exhausted => (Rejected, Rejected, Thorough),
        };
        Rules { put, entry, cleaning }
    }
}
