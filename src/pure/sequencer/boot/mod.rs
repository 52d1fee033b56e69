//! Decides what a data directory is, before any command acts on it.
//!
//! Owns: the states of a data directory, and the conflicts that stop a start, with their messages and advice.
//! Always true: every command gets the same verdict on the same directory.
//! Not here: reading the directory and changing its state (`platform::datadir`), and checking the contents of the WAL
//! and the checkpoints (`member::recovery`).

mod conflict;
mod state;
mod survey;

pub use conflict::{CORRUPTION_ADVICE, Conflict, Salvage};
pub use state::{DataDirState, classify, classify_for_salvage};
pub use survey::{
    DataDirPaths, EtcdSurvey, FormerLayout, Generations, MirrorNote, Placeholder, ReceivedSnapshot,
    SecondCopy, Survey, Unreadable, WalLocation, WalSurvey,
};
