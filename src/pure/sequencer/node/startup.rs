//! The progress of a member's start.

/// The steps from the first turn until clients may be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Startup {
    /// The member applies what is in the log, or waits for a leader.
    Replaying,
    /// The data differs from that of the other members, so that this member must not serve.
    DataDiffers,
    /// It differs from that of a majority, so that this member is about to be repaired.
    Outvoted,
    /// The data was compared with that of the other members and is the same, so that the start continues at
    /// once.
    DataCompared,
    /// The member removes the members without which it continues (`--force-new-cluster`).
    RemovingFormerMembers,
    /// The member publishes itself. This number of its entries was not applied yet.
    Publishing(u32),
    /// The member serves.
    Ready,
}
