//! The program `etchd-backup`.

fn main() {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    std::process::exit(etchd_backup::main(&arguments, etchd_commit::commit!()));
}
