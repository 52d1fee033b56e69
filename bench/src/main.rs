//! The program `etchd-bench`.

use std::process::ExitCode;

fn main() -> ExitCode {
    // Only this crate knows whether the program is linked statically.
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    etchd_bench::system::disable_nss_modules();
    etchd_bench::cli::main()
}
