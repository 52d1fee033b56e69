//! The reasons why a member can't continue. Unless a repair from its peers helps, it exits again after each start
//! until an operator has solved the problem.

use etchd_consensus::raft::MemberId;
use etchd_stdx::types::{LogIndex, Revision};
use etchd_store::files::FileName;

/// The reason why a member can't continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FatalError {
    /// This member has committed entries alone that the rest of its cluster does not have.
    Diverged {
        /// The leader of the other members.
        leader: MemberId,
    },
    /// A part of the member's log is gone. Its vote could elect a leader that lacks acknowledged writes.
    LogLost {
        /// The member has acknowledged its log up to at least this entry.
        acknowledged: LogIndex,
        /// The last entry that it has now.
        last: LogIndex,
    },
    /// The cluster has decided on this version, which is above the member's own. Its log may hold entries
    /// that this member does not know.
    TooOld(String),
    /// The member has caught up, and a peer still contradicts its member list. It could mistake a minority for a
    /// quorum.
    OtherList {
        /// A member that has another list.
        reporter: MemberId,
        /// The member about which the lists differ.
        member: MemberId,
    },
    /// A majority of the voters agrees on another hash.
    HashMismatch {
        /// The revision that was compared.
        revision: Revision,
    },
    /// A file is corrupt, and its records are no longer in memory.
    Corrupt {
        /// The file's name.
        name: FileName,
        /// What is wrong with it.
        corruption: String,
    },
}
