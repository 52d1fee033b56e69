//! How much memory the process has, and how much it may have.
//!
//! Owns: how the figures of the machine and of control groups, in versions 1 and 2, are read.
//! Always true: cached files do not count as used, because the kernel drops them. A limit that can't be read is ignored. [`measure`]
//! errs on the side of too much room: it counts no other process, and counts swap space as memory.
//! Not here: what a member does when its memory is short (`sequencer::node`).

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use crate::os::system::{self, field};
use crate::os::{heap, huge_pages, mapped};
use etchd_sequencer::etcd::source::Source;
use etchd_sequencer::node::MemoryUse;
use etchd_stdx::limits::memory::LIMIT_BYTES_MIN;
use etchd_stdx::time::Monotonic;

/// The least time between two readings of the limits, which can change while the process runs, and between two searches for freed memory.
const REFRESH: Duration = Duration::from_secs(1);

/// The value of `--memory-bytes`.
static CHOSEN: OnceLock<u64> = OnceLock::new();

/// Overrides the limits of the machine and of the control groups for the whole process. A limit that is lower still holds.
pub fn choose(bytes: u64) {
    CHOSEN.get_or_init(|| bytes);
}

/// What an operator can do about data that does not fit.
pub fn advice() -> &'static str {
    match mapped::is_possible() {
        true => "etchd keeps all keys in memory: raise the limit of memory",
        false => {
            "with --memory-mlock, etchd keeps all data in memory: raise the limit of memory or leave that flag out"
        }
    }
}

/// The bytes that the process may have, and those that it should stay within.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Limits {
    most: u64,
    budget: u64,
}

impl Limits {
    /// Reads those of the machine and of the control groups.
    fn read() -> Limits {
        limits_in(Path::new("/"))
    }

    /// Applies `--memory-bytes`.
    fn chosen(self) -> Limits {
        let Some(&chosen) = CHOSEN.get() else { return self };
        Limits {
            most: if chosen < LIMIT_BYTES_MIN { self.most } else { self.most.min(chosen) },
            budget: chosen,
        }
    }

    fn with(self, used: u64) -> MemoryUse {
        MemoryUse { limit: self.most, used, budget: mapped::is_possible().then_some(self.budget) }
    }
}

/// Measures the memory of a running member again and again.
#[derive(Default)]
pub struct Gauge {
    /// The limits, and when they were read.
    limit: Option<(Limits, Monotonic)>,
    returned_at: Option<Monotonic>,
}

impl Gauge {
    /// Measures the memory. If it is short, or if the member `is_refusing` writes, what the allocator has kept is given back first. A
    /// member needs more than its margin to take writes again.
    pub fn measure(&mut self, is_refusing: bool, now: Monotonic) -> MemoryUse {
        self.measure_within(Limits::chosen, is_refusing, now)
    }

    /// Measures the bytes that answers may still take. `--memory-bytes` does not count, because no process is killed for that.
    pub fn room_for_answers(&mut self, now: Monotonic) -> u64 {
        let room = |gauge: &mut Gauge| gauge.measure_within(|limits| limits, false, now).room_for_request();
        match room(self) {
            0 => {
                // The memory of an answer that was just given up may be enough for the others.
                self.returned_at = None;
                room(self)
            }
            room => room,
        }
    }

    fn measure_within(
        &mut self,
        lower: fn(Limits) -> Limits,
        is_refusing: bool,
        now: Monotonic,
    ) -> MemoryUse {
        let known = self.limit.filter(|(_, at)| now.since(*at) < REFRESH);
        let (limit, _) = *self.limit.insert(known.unwrap_or_else(|| (Limits::read(), now)));
        let leaving = huge_pages::leaving_bytes();
        let measure = || lower(limit).with(used_in(Path::new("/")).saturating_sub(leaving));
        let memory = measure();
        if !(is_refusing || memory.is_short()) || self.returned_at.is_some_and(|at| now.since(at) < REFRESH) {
            return memory;
        }
        // What the allocator keeps for later is no reason to refuse a request.
        self.returned_at = Some(now);
        heap::empty_free_lists();
        system::return_freed_memory();
        measure()
    }
}

/// Measures the memory once.
pub fn measure() -> MemoryUse {
    Limits::read().chosen().with(used_in(Path::new("/")))
}

/// Returns the memory that a member would need with the data of a source, if that is more than the limit. `bytes` is the size of the
/// source's database, and `before` the memory without any data.
pub fn lacks_room_for(source: &Source<'_>, bytes: u64, before: MemoryUse) -> Option<u64> {
    /// Even the smallest keys take less than this many times their bytes in a database. Data that fits so need not be read.
    const GROWTH_MAX: u64 = 8;
    let with = |bytes| MemoryUse { used: before.used.saturating_add(bytes), ..before };
    let after = with(bytes.saturating_mul(GROWTH_MAX))
        .is_short()
        .then(|| with(source.memory_bytes(before.budget.is_some())))?;
    (after.is_short() && after.is_due_to(after.used - before.used)).then(|| after.needed())
}

/// Says that something does not fit, with both figures.
pub fn shortage(what: &str, needed: u64, limit: u64) -> String {
    format!(
        "{what} needs about {} MiB of memory, and this process may have {} MiB",
        needed.div_ceil(1 << 20),
        limit >> 20
    )
}

/// Returns a warning if data up to the quota could not fit into the memory, and has to.
pub fn quota_warning(quota: Option<u64>, memory: MemoryUse) -> Option<String> {
    let quota =
        quota.filter(|quota| memory.budget.is_none() && MemoryUse { used: *quota, ..memory }.is_short())?;
    Some(format!(
        "the quota of {} MiB is more than fits into the {} MiB of memory that this process may have, and --memory-mlock keeps all data \
         in memory: writes will be refused before the quota is reached. Set --quota-backend-bytes to half of the memory, or raise its limit",
        quota >> 20,
        memory.limit >> 20
    ))
}

/// Returns how many bytes this process may still take without harm to others. It considers the machine's memory and the limit of each
/// control group that the process is in.
pub fn available() -> u64 {
    available_in(Path::new("/"))
}

/// The folder of a control group.
enum Group {
    V1(PathBuf),
    V2(PathBuf),
}

/// Returns the groups of this process and all above them. `root` has `proc` and `sys`; tests use another one than `/`.
fn groups(root: &Path) -> Vec<Group> {
    let mut groups = Vec::new();
    for line in read(&root.join("proc/self/cgroup")).lines() {
        // The line is "0::/path" in version 2, and "9:memory:/path" or "4:cpu,memory:/path" in version 1.
        let [_, controllers, path] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { continue };
        // A container may see the host's path here although its own group is mounted at the top.
        let paths = Path::new(path.trim_start_matches('/')).ancestors();
        if controllers.is_empty() {
            groups.extend(paths.map(|path| Group::V2(root.join("sys/fs/cgroup").join(path))));
        } else if controllers.split(',').any(|name| name == "memory") {
            groups.extend(paths.map(|path| Group::V1(root.join("sys/fs/cgroup/memory").join(path))));
        }
    }
    groups
}

fn limits_in(root: &Path) -> Limits {
    let machine = read(&root.join("proc/meminfo"));
    let mut memory = kilobytes(&machine, "MemTotal:").unwrap_or(u64::MAX);
    let (mut swap, mut both, mut high) = (kilobytes(&machine, "SwapTotal:").unwrap_or(0), u64::MAX, u64::MAX);
    for group in groups(root) {
        match group {
            Group::V1(folder) => {
                memory = memory.min(limit(&folder, "memory.limit_in_bytes"));
                both = both.min(limit(&folder, "memory.memsw.limit_in_bytes"));
            }
            Group::V2(folder) => {
                memory = memory.min(limit(&folder, "memory.max"));
                high = high.min(limit(&folder, "memory.high"));
                swap = swap.min(limit(&folder, "memory.swap.max"));
            }
        }
    }
    Limits { most: memory.saturating_add(swap).min(both), budget: memory.min(high) }
}

fn used_in(root: &Path) -> u64 {
    let status = read(&root.join("proc/self/status"));
    ["RssAnon:", "VmSwap:", "VmPTE:"].iter().filter_map(|name| kilobytes(&status, name)).sum()
}

fn available_in(root: &Path) -> u64 {
    let of_machine = kilobytes(&read(&root.join("proc/meminfo")), "MemAvailable:").unwrap_or(u64::MAX);
    let of_groups = groups(root).into_iter().map(|group| {
        let (folder, most, used) = match group {
            Group::V1(folder) => (folder, "memory.limit_in_bytes", "total_rss "),
            Group::V2(folder) => (folder, "memory.max", "anon "),
        };
        limit(&folder, most).saturating_sub(field(&read(&folder.join("memory.stat")), used).unwrap_or(0))
    });
    of_groups.fold(of_machine, u64::min)
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn limit(folder: &Path, name: &str) -> u64 {
    read(&folder.join(name)).trim().parse().unwrap_or(u64::MAX)
}

/// Returns the bytes of a field that counts kilobytes.
fn kilobytes(text: &str, name: &str) -> Option<u64> {
    field(text, name)?.checked_mul(1 << 10)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Scratch;

    fn write(scratch: &Scratch, path: &str, text: &str) {
        let path = scratch.0.join(path);
        std::fs::create_dir_all(path.parent().expect("is in a folder")).expect("makes a folder");
        std::fs::write(path, text).expect("writes a file");
    }

    #[test]
    fn the_least_limit_of_all_groups_counts() {
        let scratch = Scratch::new("groups");
        let write = |path, text| write(&scratch, path, text);
        let found = || (available_in(&scratch.0) >> 20, limits_in(&scratch.0).most >> 20);
        assert_eq!(found(), (u64::MAX >> 20, u64::MAX >> 20), "nothing is known");
        write("proc/meminfo", "MemTotal: 9216000 kB\nMemAvailable:    4096000 kB\n");
        assert_eq!(found(), (4_000, 9_000));
        // A systemd unit in a slice that has a limit of its own.
        write("proc/self/cgroup", "0::/system.slice/etcd.service\n");
        write("sys/fs/cgroup/system.slice/etcd.service/memory.max", "max\n");
        write("sys/fs/cgroup/system.slice/memory.max", "1048576000\n");
        write("sys/fs/cgroup/system.slice/memory.stat", "anon 104857600\nfile 5\n");
        assert_eq!(found(), (900, 1_000));
        write("sys/fs/cgroup/system.slice/etcd.service/memory.max", "524288000\n");
        assert_eq!(found(), (500, 500));
        // A container that sees the host's path, with its own group at the top.
        write("proc/self/cgroup", "0::/../../kubepods/pod1/container\n");
        write("sys/fs/cgroup/memory.max", "209715200\n");
        assert_eq!(found(), (200, 200));
        // Version 1 of control groups.
        write("proc/self/cgroup", "12:cpu,cpuacct:/\n4:hugetlb,memory:/docker/1\n1:name=systemd:/\n");
        write("sys/fs/cgroup/memory/memory.limit_in_bytes", "104857600\n");
        write("sys/fs/cgroup/memory/memory.stat", "rss 1\ntotal_rss 10485760\n");
        assert_eq!(found(), (90, 100));
    }

    #[test]
    fn swap_is_room_and_cached_files_take_none() {
        let scratch = Scratch::new("swap");
        let write = |path, text| write(&scratch, path, text);
        let limit = || limits_in(&scratch.0).most >> 20;
        write("proc/meminfo", "MemTotal: 9216000 kB\nSwapTotal: 1024000 kB\n");
        write("proc/self/cgroup", "0::/\n");
        write("sys/fs/cgroup/memory.max", "209715200\n");
        assert_eq!(
            (limit(), limits_in(&scratch.0).budget >> 20),
            (1_200, 200),
            "files are better than swap space"
        );
        write("sys/fs/cgroup/memory.high", "104857600\n");
        assert_eq!((limit(), limits_in(&scratch.0).budget >> 20), (1_200, 100));
        write("sys/fs/cgroup/memory.swap.max", "0\n");
        assert_eq!(limit(), 200);
        write("proc/self/cgroup", "4:memory:/\n");
        write("sys/fs/cgroup/memory/memory.limit_in_bytes", "104857600\n");
        assert_eq!(limit(), 1_100);
        write("sys/fs/cgroup/memory/memory.memsw.limit_in_bytes", "209715200\n");
        assert_eq!(limit(), 200);
        write(
            "proc/self/status",
            "VmRSS:\t 900 kB\nRssAnon:\t 100 kB\nRssFile:\t 800 kB\nVmPTE:\t 3 kB\nVmSwap:\t 20 kB\n",
        );
        assert_eq!(used_in(&scratch.0), 123 << 10);
    }

    #[test]
    fn only_a_quota_that_can_not_fit_is_warned_of() {
        let warning = |quota, limit, budget| quota_warning(quota, MemoryUse { limit, used: 0, budget });
        assert!(
            warning(Some(2 << 30), 128 << 20, None)
                .is_some_and(|text| text.contains("2048 MiB") && text.contains("128 MiB"))
        );
        assert_eq!(warning(Some(2 << 30), 128 << 20, Some(128 << 20)), None);
        assert_eq!(warning(Some(2 << 30), 3 << 30, None), None);
        assert_eq!(warning(None, 3 << 30, None), None);
    }
}
