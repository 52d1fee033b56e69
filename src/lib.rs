#![doc = include_str!("README.md")]
// Without features the library opens `run` and `Heap` alone, so that the compiler reports what nothing uses. Tests and benches see
// the rooms by the feature `internals`, and there the compiler reports unused imports: re-exports for them do no harm.
#![cfg_attr(not(any(test, feature = "internals")), allow(unused_imports))]

#[cfg(not(any(test, feature = "internals")))]
mod edge;
#[cfg(any(test, feature = "internals"))]
pub mod edge;
#[cfg(not(any(test, feature = "internals")))]
mod limits;
#[cfg(any(test, feature = "internals"))]
pub mod limits;
#[cfg(not(any(test, feature = "internals")))]
mod pure;
#[cfg(any(test, feature = "internals"))]
pub mod pure;
#[cfg(not(any(test, feature = "internals")))]
#[allow(dead_code, reason = "containers are complete, whoever uses them")]
mod stdx;
#[cfg(any(test, feature = "internals"))]
pub mod stdx;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use edge::heap::Heap;

/// Runs the program that the arguments request: an import, an inspection, a recovery, a change of settings, a view of the load, help
/// for shells, or the server. The first argument is the name of the program. `commit` names the source that the program is built from. Returns
/// the exit code.
pub fn run(arguments: Vec<std::ffi::OsString>, commit: &'static str) -> i32 {
    use edge::{import, inspect, manual, rescue, server, set, signals, top};
    // This comes before anything that may take long, such as an import.
    signals::end_at_once();
    match () {
        () if import::is_asked(&arguments) => import::run(&arguments),
        () if inspect::is_asked(&arguments) => inspect::run(&arguments),
        () if rescue::is_asked(&arguments) => rescue::run(&arguments),
        () if set::is_asked(&arguments) => set::run(&arguments),
        () if top::is_asked(&arguments) => top::run(&arguments),
        () if manual::is_asked(&arguments) => manual::run(&arguments),
        () => server::run(arguments, commit, server::serve),
    }
}
