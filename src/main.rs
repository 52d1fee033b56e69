//! The program `etchd`. It chooses the server or one of the other programs; `README.md` is the map of their crates.

use std::ffi::OsString;

use etchd_cli::{inspect, manual, rescue, set, top};
use etchd_member::{import, server};
use etchd_platform::os::heap::Heap;
use etchd_platform::os::signals;

#[global_allocator]
static HEAP: Heap = Heap;

pub(crate) fn main() {
    // This comes before anything that may take long, such as an import.
    signals::end_at_once();
    let arguments: Vec<OsString> = std::env::args_os().collect();
    std::process::exit(match () {
        () if import::is_asked(&arguments) => import::run(&arguments),
        () if inspect::is_asked(&arguments) => inspect::run(&arguments),
        () if rescue::is_asked(&arguments) => rescue::run(&arguments),
        () if set::is_asked(&arguments) => set::run(&arguments),
        () if top::is_asked(&arguments) => top::run(&arguments),
        () if manual::is_asked(&arguments) => manual::run(&arguments),
        () => server::run(arguments, etchd_commit::commit!(), server::serve),
    });
}
