//! A cgroup that limits the memory of one server, including its page cache.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

/// A v1 or v2 cgroup. It is removed on drop, if it has no processes left.
pub struct ControlGroup {
    directory: PathBuf,
    /// Its limit in bytes.
    pub bytes: u64,
}

impl ControlGroup {
    /// Creates a cgroup with this limit. In v1 it is nested in the tool's own cgroup, which v2 forbids.
    ///
    /// # Errors
    /// The user may not create cgroups.
    pub fn new(bytes: u64) -> Result<ControlGroup, String> {
        static MADE: AtomicU32 = AtomicU32::new(0);
        let (top, own) =
            (Path::new("/sys/fs/cgroup"), fs::read_to_string("/proc/self/cgroup").unwrap_or_default());
        let own = own
            .lines()
            .find_map(|line| line.split_once(":memory:/"))
            .map(|(_, path)| top.join("memory").join(path));
        let parent =
            own.into_iter().chain([top.join("memory")]).find(|path| path.is_dir()).unwrap_or(top.to_owned());
        let directory = parent.join(format!(
            "etchd-bench-{}-{}",
            std::process::id(),
            MADE.fetch_add(1, Ordering::Relaxed)
        ));
        fs::create_dir(&directory)
            .map_err(|error| format!("cannot create a cgroup in {}: {error}", parent.display()))?;
        let mut group = ControlGroup { directory, bytes };
        group.set_limit(bytes).map(|()| group)
    }

    /// Sets the limit.
    ///
    /// # Errors
    /// The cgroup has no memory controller.
    pub fn set_limit(&mut self, bytes: u64) -> Result<(), String> {
        let is_v2 = self.directory.join("memory.max").exists();
        let file = self.directory.join(if is_v2 { "memory.max" } else { "memory.limit_in_bytes" });
        self.bytes = bytes;
        fs::write(&file, bytes.to_string()).map_err(|error| format!("{}: {error}", file.display()))
    }

    /// The file to which a process writes its PID to join the cgroup.
    pub fn procs_file(&self) -> PathBuf {
        self.directory.join("cgroup.procs")
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        drop(fs::remove_dir(&self.directory));
    }
}
