//! A log file that is replaced by a new one when it is full (`--enable-log-rotation`). The names, settings
//! and defaults are those of the library that etcd uses: `etcd.log` becomes
//! `etcd-2026-12-17T14-05-04.123.log`. Times are in UTC.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::thread;

use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::civil::DateTime;
use serde_json::Value;

use etchd_stdx::time::timestamp;

/// When to rotate the file, and which old files to keep (`--log-rotation-config-json`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRotation {
    /// The maximum size of a file.
    pub bytes_max: u64,
    /// The number of old files to keep. 0 keeps all of them.
    pub old_max: usize,
    /// The days for which old files are kept. 0 keeps them for ever.
    pub days_max: u64,
    /// Whether old files are compressed.
    pub compress: bool,
}

const STAMP_FORMAT: &str = "%FT%H-%M-%S%.3f";
const MEBIBYTES_DEFAULT: u64 = 100;
const DAY_MILLISECONDS: u64 = 86_400_000;

impl LogRotation {
    /// Parses `--log-rotation-config-json`.
    ///
    /// # Errors
    /// Returns an error if the text is not JSON, or if a field has the wrong type.
    pub fn parse(json: &str) -> Result<LogRotation, String> {
        let value: Value = serde_json::from_str(json)
            .map_err(|error| format!("improperly formatted log rotation config: {error}"))?;
        let field = |name: &str| value.get(name).filter(|value| !value.is_null());
        let wrong = |name: &str| format!("invalid log rotation config: {name} has the wrong type");
        let number = |name: &str| match field(name) {
            None => Ok(0),
            Some(number) => number.as_u64().ok_or_else(|| wrong(name)),
        };
        let flag = |name: &str| match field(name) {
            None => Ok(false),
            Some(flag) => flag.as_bool().ok_or_else(|| wrong(name)),
        };
        // Local time is not supported.
        flag("localtime")?;
        let mebibytes = match number("maxsize")? {
            0 => MEBIBYTES_DEFAULT,
            number => number,
        };
        Ok(LogRotation {
            bytes_max: mebibytes.saturating_mul(1 << 20),
            old_max: usize::try_from(number("maxbackups")?).unwrap_or(usize::MAX),
            days_max: number("maxage")?,
            compress: flag("compress")?,
        })
    }
}

/// The current log file and its rotation settings.
pub(crate) struct RotatedFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    rotation: LogRotation,
}

impl RotatedFile {
    /// Opens the file for appending, or creates it.
    ///
    /// # Errors
    /// The file can't be opened.
    pub(crate) fn open(path: &Path, rotation: LogRotation) -> io::Result<RotatedFile> {
        let file = open(path)?;
        let bytes = file.metadata()?.len();
        Ok(RotatedFile { path: path.to_path_buf(), file, bytes, rotation })
    }

    /// Writes a line, rotating first if it would not fit. If rotation fails, the old file grows. `now` is in
    /// milliseconds since 1970.
    ///
    /// # Errors
    /// The write failed.
    pub(crate) fn write(&mut self, line: &[u8], now: u64) -> io::Result<()> {
        let length = line.len() as u64;
        if self.bytes > 0 && self.bytes + length > self.rotation.bytes_max {
            drop(self.rotate(now));
        }
        self.bytes += length;
        self.file.write_all(line)
    }

    /// Renames the file with the timestamp `now` (milliseconds since 1970), opens a new file, and starts a thread that
    /// prunes and compresses the old files.
    fn rotate(&mut self, now: u64) -> io::Result<()> {
        match fs::rename(&self.path, rotated_path(&self.path, now)) {
            // The file is missing if it was deleted, or if the previous rotation could not open a new one.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => self.file = open(&self.path)?,
        }
        self.bytes = 0;
        let (path, rotation) = (self.path.clone(), self.rotation);
        // Compression is slow, so it runs on its own thread. After a failure, the next rotation retries it.
        let tidy = move || drop(prune_and_compress(&path, rotation, now));
        thread::Builder::new().name("log-rotation".to_owned()).spawn(tidy).map(drop)
    }
}

/// Opens a file that only its owner can read, as in etcd.
fn open(path: &Path) -> io::Result<File> {
    File::options().append(true).create(true).mode(0o600).open(path)
}

/// The parts of a rotated file's name before and after its timestamp.
fn rotated_name_affixes(path: &Path) -> (String, String) {
    let text = |part: Option<&std::ffi::OsStr>| part.unwrap_or_default().to_string_lossy().into_owned();
    let extension = path.extension().map_or(String::new(), |_| format!(".{}", text(path.extension())));
    (format!("{}-", text(path.file_stem())), extension)
}

fn rotated_path(path: &Path, unix_milliseconds: u64) -> PathBuf {
    let (before, behind) = rotated_name_affixes(path);
    path.with_file_name(format!("{before}{}{behind}", file_name_timestamp(unix_milliseconds)))
}

/// A timestamp such as `2026-12-17T14-05-04.123`. These sort chronologically.
fn file_name_timestamp(unix_milliseconds: u64) -> String {
    timestamp(std::time::Duration::from_millis(unix_milliseconds)).strftime(STAMP_FORMAT).to_string()
}

/// Removes the rotated copies of `path` that exceed the count or age limit, and compresses the rest if `rotation` says
/// so. `now` is in milliseconds since 1970.
fn prune_and_compress(path: &Path, rotation: LogRotation, now: u64) -> io::Result<()> {
    const COMPRESSED: &str = ".gz";
    let (before, behind) = rotated_name_affixes(path);
    let directory =
        path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut old = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let plain = name.strip_suffix(COMPRESSED).unwrap_or(&name);
        let time = plain.strip_prefix(&before).and_then(|rest| rest.strip_suffix(&behind));
        if let Some(time) = time.filter(|time| DateTime::strptime(STAMP_FORMAT, time).is_ok()) {
            old.push((time.to_owned(), directory.join(&name)));
        }
    }
    // The newest file comes first.
    old.sort_unstable_by(|a, b| b.cmp(a));
    let oldest = file_name_timestamp(now.saturating_sub(rotation.days_max.saturating_mul(DAY_MILLISECONDS)));
    for (position, (time, path)) in old.iter().enumerate() {
        let is_surplus = rotation.old_max > 0 && position >= rotation.old_max;
        let is_old = rotation.days_max > 0 && *time < oldest;
        let is_compressed = path.extension().is_some_and(|extension| extension == "gz");
        if is_surplus || is_old {
            fs::remove_file(path)?;
        } else if rotation.compress && !is_compressed {
            let target = open(&path.with_added_extension("gz"))?;
            // An interrupted compression may have left a part.
            target.set_len(0)?;
            let mut encoder = GzEncoder::new(target, Compression::default());
            io::copy(&mut File::open(path)?, &mut encoder)?;
            encoder.finish()?;
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::disk::ScratchDir;

    const KEPT: LogRotation = LogRotation { bytes_max: 10, old_max: 0, days_max: 0, compress: false };

    fn names(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).expect("lists");
        let mut names: Vec<String> =
            entries.map(|entry| entry.expect("lists").file_name().into_string().expect("UTF-8")).collect();
        names.sort();
        names
    }

    #[test]
    fn settings() {
        let default =
            r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#;
        let rotation = LogRotation { bytes_max: 100 << 20, ..KEPT };
        assert_eq!(LogRotation::parse(default), Ok(rotation));
        assert_eq!(LogRotation::parse("{}"), Ok(rotation));
        let some = r#"{"maxsize": 1, "maxage": 3, "maxbackups": 2, "compress": true}"#;
        let rotation = LogRotation { bytes_max: 1 << 20, old_max: 2, days_max: 3, compress: true };
        assert_eq!(LogRotation::parse(some), Ok(rotation));
        assert!(LogRotation::parse("{").is_err_and(|error| error.starts_with("improperly formatted")));
        assert!(LogRotation::parse(r#"{"maxsize": "1"}"#).is_err_and(|error| error.starts_with("invalid")));
    }

    #[test]
    fn a_full_file_makes_space_and_nothing_is_lost() {
        let scratch = ScratchDir::new("rotation");
        let path = scratch.0.join("etcd.log");
        fs::write(&path, "before\n").expect("writes");
        let mut file = RotatedFile::open(&path, KEPT).expect("opens");
        for (now, line) in [(1, "one\n"), (2, "a line that is longer than a file\n")] {
            file.write(line.as_bytes(), now).expect("writes");
        }
        let names = names(&scratch.0);
        assert_eq!(names.len(), 3, "{names:?}");
        let content = |name: &str| fs::read_to_string(scratch.0.join(name)).expect("reads");
        assert_eq!((content(&names[0]), content(&names[1])), ("before\n".to_owned(), "one\n".to_owned()));
        assert_eq!((names[2].as_str(), content(&names[2]).len()), ("etcd.log", 34));
    }

    #[test]
    fn old_files_go_or_are_compressed() {
        let scratch = ScratchDir::new("old");
        let path = scratch.0.join("etcd.log");
        let now = 1_795_263_013_699;
        for days in 0..5 {
            fs::write(rotated_path(&path, now - days * DAY_MILLISECONDS), "old").expect("writes");
        }
        for other in ["etcd.log", "etcd-production-cluster-node.log", "other-2026-11-21T12-10-13.699.log"] {
            fs::write(scratch.0.join(other), "other").expect("writes");
        }
        prune_and_compress(&path, LogRotation { days_max: 3, ..KEPT }, now).expect("removes");
        assert_eq!(names(&scratch.0).len(), 3 + 4);
        prune_and_compress(&path, LogRotation { old_max: 2, compress: true, ..KEPT }, now)
            .expect("compresses");
        let expected = [
            "etcd-2026-11-20T12-10-13.699.log.gz",
            "etcd-2026-11-21T12-10-13.699.log.gz",
            "etcd-production-cluster-node.log",
            "etcd.log",
            "other-2026-11-21T12-10-13.699.log",
        ];
        assert_eq!(names(&scratch.0), expected);
        let mode = fs::metadata(scratch.0.join(expected[0])).expect("exists").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn rotation_replaces_a_deleted_file() {
        let scratch = ScratchDir::new("deleted");
        let path = scratch.0.join("etcd.log");
        let mut file = RotatedFile::open(&path, KEPT).expect("opens");
        file.write(b"first line\n", 1).expect("writes");
        fs::remove_file(&path).expect("removes");
        file.write(b"second\n", 2).expect("writes");
        assert_eq!(fs::read_to_string(&path).expect("exists again"), "second\n");
    }
}
