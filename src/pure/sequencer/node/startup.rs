//! The progress of a member's startup.

/// The steps from the first turn until clients may be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartupSequence {
    /// The member applies what is in the log, or waits for a leader.
    Replaying,
    /// The data differs from that of the other members, so that this member must not serve.
    DataDiffers,
    /// It differs from that of a majority, so that this member is about to be repaired.
    Outvoted,
    /// The data matches that of the other members, so startup continues at once.
    DataCompared,
    /// The member removes all other members (`--force-new-cluster`).
    RemovingFormerMembers,
    /// The member publishes its attributes. This many of its entries are still unapplied.
    Publishing(u32),
    /// The member serves.
    Ready,
}
