//! The `etchd-backup` binary.

pub(crate) fn main() {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    std::process::exit(etchd_backup::execute(&arguments, etchd_commit::commit!()));
}
