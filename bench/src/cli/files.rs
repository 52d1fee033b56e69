//! The files that results are written to.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use clap::ArgMatches;

/// Checks that the files these options name are writable, so that a typo loses no measurement. Modifies nothing.
///
/// # Errors
/// Fails if a file is not writable, or is the scenario file.
pub fn check(arguments: &ArgMatches, options: &[&str]) -> Result<(), String> {
    let identity = |file: &PathBuf| fs::metadata(file).ok().map(|about| (about.dev(), about.ino()));
    let scenario = arguments.try_get_one::<PathBuf>("scenario").ok().flatten().filter(|file| file.is_file());
    let scenario = scenario.and_then(identity);
    options.iter().try_for_each(|option| match arguments.get_one::<PathBuf>(option) {
        Some(file) if scenario.is_some() && identity(file) == scenario => {
            Err(format!("--{option} {}: this would overwrite the scenario file", file.display()))
        }
        Some(file) => check_writable(file).map_err(|error| format!("--{option} {}: {error}", file.display())),
        None => Ok(()),
    })
}

/// Checks that a file is writable, without modifying it.
///
/// # Errors
/// Returns the error that writing it would cause.
pub fn check_writable(file: &Path) -> io::Result<()> {
    match File::create_new(file) {
        Ok(_) => fs::remove_file(file),
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        Err(_) if file.is_file() || file.is_dir() => File::options().append(true).open(file).map(drop),
        // Don't probe a pipe: its reader would see EOF.
        Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite::directory::TempDirectory;

    #[test]
    fn the_scenario_is_not_overwritten_under_another_name() {
        let directory = TempDirectory::new(&std::env::temp_dir()).expect("it can be made");
        let named = |name: &str| directory.path().join(name).into_os_string();
        fs::write(named("s.toml"), "").expect("it can be written");
        let checked = |html| {
            let words = ["run".into(), named("s.toml"), "--html".into(), named(html)];
            check(&crate::cli::run::command().get_matches_from(words), &["html"])
        };
        assert!(checked("./s.toml").is_err_and(|why| why.contains("would overwrite the scenario")));
        assert_eq!(checked("s.html"), Ok(()));
    }

    #[test]
    fn a_try_changes_nothing() {
        let directory = TempDirectory::new(&std::env::temp_dir()).expect("it can be made");
        let tried = |name: &str| check_writable(&directory.path().join(name)).map_err(|error| error.kind());
        fs::write(directory.path().join("old"), "kept").expect("it can be written");
        assert_eq!([tried("old"), tried("new")], [Ok(()), Ok(())]);
        assert_eq!([tried("no/new"), tried(".")], [Err(ErrorKind::NotFound), Err(ErrorKind::IsADirectory)]);
        let sizes: Vec<u64> = directory.files().iter().map(|(_, about)| about.len()).collect();
        assert_eq!(sizes, [4]);
    }
}
