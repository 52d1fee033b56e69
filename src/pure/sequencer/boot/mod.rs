//! Decides what a data directory is, and how its member starts.
//!
//! Owns: the states of a data directory, the conflicts that stop a start, with their messages and advice, and the rules
//! for `--force-new-cluster`.
//! Always true: every command gets the same verdict on the same directory. The server, `--check` and the simulator plan a
//! start in the same way.
//! Not here: reading the directory and changing its state (`platform::datadir`), and checking the contents of the WAL
//! and the checkpoints (`member::recovery`).

mod conflict;
mod plan;
mod state;
mod survey;

pub use conflict::{CORRUPTION_ADVICE, Conflict, Salvage};
pub use plan::{
    Absence, BootError, BootFacts, BootFlags, BootNotes, BootPlan, Origin, PeerReply, QueryPeer,
    StoredMembers, WRONG_LIST_ADVICE, plan, running_quorum_without,
};
pub use state::{DataDirState, classify, classify_for_salvage};
pub use survey::{
    DataDirPaths, EtcdSurvey, FormerLayout, Generations, MirrorNote, Placeholder, ReceivedSnapshot,
    SecondCopy, Survey, Unreadable, WalLocation, WalSurvey,
};
