//! The memory, the clock and the signals of the process, and system calls that the standard library lacks.
//!
//! Owns: the allocator, mapped memory, and the signal handlers.
//! Always true: only `clock` reads time and entropy.
//! Not here: sockets (`net`) and files (`disk`).

pub mod background;
pub mod buffer;
pub mod clock;
pub mod heap;
pub mod huge_pages;
pub mod mapped;
pub mod memory;
pub mod restart;
pub mod shrinking;
pub mod signals;
pub mod stack;
pub mod system;
pub mod systemd;
