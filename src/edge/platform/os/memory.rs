//! The process's memory use and limits.
//!
//! Owns: reading the figures of the machine and of cgroups v1 and v2.
//! Always true: the page cache does not count as used, because the kernel can evict it. An unreadable limit is
//! ignored. Memory used by other processes lowers only the budget, never a limit.
//! Not here: what a member does when it is low on memory (`sequencer::node`).

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use crate::os::system::{self, field};
use crate::os::{heap, huge_pages, mapped};
use etchd_sequencer::node::MemoryUse;
use etchd_stdx::limits::memory::{EMPTY_MEMBER_BYTES, LIMIT_BYTES_MIN};
use etchd_stdx::time::Monotonic;

/// The minimum interval between two readings of the limits, which can change at run time, and between two heap
/// trims while usage does not grow.
const REFRESH: Duration = Duration::from_secs(1);

/// The value of `--memory-bytes`.
static CHOSEN: OnceLock<u64> = OnceLock::new();

/// Applies `--memory-bytes` to the whole process. A lower limit of the machine or a cgroup still holds.
pub fn set_memory_bytes(bytes: u64) {
    CHOSEN.get_or_init(|| bytes);
}

/// The parts of [`MemoryUse`] that do not depend on the process's usage, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MemoryLimits {
    hard: u64,
    soft: u64,
    budget: u64,
}

impl MemoryLimits {
    /// Reads the limits of the machine and the cgroups, and applies `--memory-bytes`. The budget (the memory to stay
    /// within by evicting records to their files) is lowered if other processes leave less than that.
    fn read() -> MemoryLimits {
        let (root, chosen) = (Path::new("/"), CHOSEN.get().copied());
        let MemoryLimits { hard, soft, budget } = limits_in(root);
        let soft = soft.min(chosen.filter(|chosen| *chosen >= LIMIT_BYTES_MIN).unwrap_or(u64::MAX));
        let (budget, left_by_others) =
            (chosen.unwrap_or(budget), used_in(root).saturating_add(available_in(root)));
        // Allow some slack: the kernel's figures differ a little even without other processes.
        MemoryLimits {
            hard,
            soft,
            budget: if left_by_others < budget - budget / 16 { left_by_others } else { budget },
        }
    }

    /// Combines the limits with the bytes in use. The result has no budget if segment files cannot be mapped, because
    /// no record can then be evicted from memory.
    fn with_usage(self, used: u64) -> MemoryUse {
        let budget = mapped::is_possible().then_some(self.budget);
        MemoryUse { hard_limit: self.hard, ..MemoryUse::within(self.soft, used, budget) }
    }
}

/// Measures a running member's memory periodically.
#[derive(Default)]
pub struct MemoryGauge {
    /// The limits, and when they were read.
    limit: Option<(MemoryLimits, Monotonic)>,
    /// The bytes in use after the last heap trim, and its time.
    trimmed: Option<(u64, Monotonic)>,
}

impl MemoryGauge {
    /// Measures memory use. If memory is low or the member is rejecting writes, first releases the allocator's cached
    /// memory, unless that was just done. `is_rejecting` counts separately, because resuming writes needs more free
    /// memory than it takes to not be low.
    pub fn measure(&mut self, is_rejecting: bool, now: Monotonic) -> MemoryUse {
        let known = self.limit.filter(|(_, at)| now.since(*at) < REFRESH);
        let (limit, _) = *self.limit.insert(known.unwrap_or_else(|| (MemoryLimits::read(), now)));
        let leaving = huge_pages::pending_unmap_bytes();
        let measure = || limit.with_usage(used_in(Path::new("/")).saturating_sub(leaving));
        let memory = measure();
        if !(is_rejecting || memory.is_short()) || !self.may_trim(memory, now) {
            return memory;
        }
        // Release the allocator's cached memory before rejecting a request.
        heap::empty_free_lists();
        system::return_freed_memory();
        let memory = measure();
        self.trimmed = Some((memory.used, now));
        memory
    }

    /// True if the allocator's cached memory may be released again: [`REFRESH`] has passed since the last release, or
    /// usage has grown by an eighth of the bytes that are kept free. Releasing is slow, but cannot wait after growth:
    /// the heap keeps the memory of a finished list request, and the records of a new write cannot reuse it.
    fn may_trim(&self, memory: MemoryUse, now: Monotonic) -> bool {
        self.trimmed
            .is_none_or(|(used, at)| now.since(at) >= REFRESH || memory.used >= used + memory.margin() / 8)
    }

    /// Measures how many more bytes responses may use.
    pub fn response_budget(&mut self, now: Monotonic) -> u64 {
        match self.measure(false, now).response_budget() {
            0 => {
                // Force a trim: the memory of a response that was just abandoned may be enough for the others.
                self.trimmed = None;
                self.measure(false, now).response_budget()
            }
            space => space,
        }
    }
}

/// The memory limit in bytes that the machine and the cgroups impose, regardless of `--memory-bytes`.
pub fn system_limit() -> u64 {
    limits_in(Path::new("/")).soft
}

/// Measures the memory once.
pub fn measure() -> MemoryUse {
    MemoryLimits::read().with_usage(used_in(Path::new("/")))
}

/// Returns how many more bytes this process can use without harming others, given the machine's memory and the
/// limit of each of its cgroups.
pub fn available() -> u64 {
    available_in(Path::new("/"))
}

/// The bytes (including swap) that can still be used before the kernel OOM-kills a process. Returns `None` if a running
/// server cannot be sharing this process's memory limit, because the other processes use too little.
pub fn free_if_shared() -> Option<u64> {
    free_if_shared_in(Path::new("/"))
}

/// Like `free_if_shared`, but reads `proc` and `sys` below `root`.
fn free_if_shared_in(root: &Path) -> Option<u64> {
    let (limits, available) = (limits_in(root), available_in(root));
    let swap = limits.soft.saturating_sub(limits.budget);
    let others = (limits.hard - swap).saturating_sub(available).saturating_sub(used_in(root));
    let swapped = groups(root).into_iter().find_map(|group| match group {
        Cgroup::V1(directory) => field(&read_or_empty(&directory.join("memory.stat")), "total_swap "),
        Cgroup::V2(directory) => read_number(&directory.join("memory.swap.current")),
    });
    let machine_swap =
        kib_field_as_bytes(&read_or_empty(&root.join("proc/meminfo")), "SwapFree:").unwrap_or(0);
    let free_swap = swap.saturating_sub(swapped.unwrap_or(0)).min(machine_swap);
    (others >= EMPTY_MEMBER_BYTES).then(|| available.saturating_add(free_swap))
}

/// The directory of a cgroup.
enum Cgroup {
    V1(PathBuf),
    V2(PathBuf),
}

/// Returns this process's cgroups and their ancestors. `root` contains `proc` and `sys`; it is `/` except in
/// tests.
fn groups(root: &Path) -> Vec<Cgroup> {
    let mut groups = Vec::new();
    for line in read_or_empty(&root.join("proc/self/cgroup")).lines() {
        // The line is "0::/path" in version 2, and "9:memory:/path" or "4:cpu,memory:/path" in version 1.
        let [_, controllers, path] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { continue };
        // A container may see the host's path here although its own group is mounted at the top.
        let paths = Path::new(path.trim_start_matches('/')).ancestors();
        if controllers.is_empty() {
            groups.extend(paths.map(|path| Cgroup::V2(root.join("sys/fs/cgroup").join(path))));
        } else if controllers.split(',').any(|name| name == "memory") {
            groups.extend(paths.map(|path| Cgroup::V1(root.join("sys/fs/cgroup/memory").join(path))));
        }
    }
    groups
}

/// Reads the lowest limits of the machine and the cgroups from `proc` and `sys` below `root`. `hard` is where the
/// kernel OOM-kills, and `soft` also respects `memory.high`. Both include usable swap; `budget` is `soft` without swap.
fn limits_in(root: &Path) -> MemoryLimits {
    let machine = read_or_empty(&root.join("proc/meminfo"));
    let mut memory = kib_field_as_bytes(&machine, "MemTotal:").unwrap_or(u64::MAX);
    let (mut swap, mut both, mut high) =
        (kib_field_as_bytes(&machine, "SwapTotal:").unwrap_or(0), u64::MAX, u64::MAX);
    let mut swappiness = None;
    for group in groups(root) {
        match group {
            // The hierarchical figures cover ancestor cgroups, which a container may not see.
            Cgroup::V1(directory) => {
                let stat = read_or_empty(&directory.join("memory.stat"));
                let inherited = |name| field(&stat, name).unwrap_or(u64::MAX);
                memory = memory
                    .min(limit(&directory, "memory.limit_in_bytes"))
                    .min(inherited("hierarchical_memory_limit "));
                both = both
                    .min(limit(&directory, "memory.memsw.limit_in_bytes"))
                    .min(inherited("hierarchical_memsw_limit "));
                swappiness = swappiness.or(read_number(&directory.join("memory.swappiness")));
            }
            Cgroup::V2(directory) => {
                memory = memory.min(limit(&directory, "memory.max"));
                high = high.min(limit(&directory, "memory.high"));
                swap = swap.min(limit(&directory, "memory.swap.max"));
            }
        }
    }
    // With a swappiness of 0, the kernel OOM-kills a process at a cgroup's limit instead of swapping.
    let shuns_swap = swappiness.or(read_number(&root.join("proc/sys/vm/swappiness"))) == Some(0);
    let is_locked = kib_field_as_bytes(&read_or_empty(&root.join("proc/self/status")), "VmLck:")
        .is_some_and(|bytes| bytes > 0);
    let with_swap =
        |bytes: u64| bytes.saturating_add(if shuns_swap || is_locked { 0 } else { swap }).min(both);
    MemoryLimits { hard: with_swap(memory), soft: with_swap(memory.min(high)), budget: memory.min(high) }
}

/// The bytes of this process's anonymous memory, swapped memory and page tables.
fn used_in(root: &Path) -> u64 {
    let status = read_or_empty(&root.join("proc/self/status"));
    ["RssAnon:", "VmSwap:", "VmPTE:"].iter().filter_map(|name| kib_field_as_bytes(&status, name)).sum()
}

/// Implements [`available`], reading `proc` and `sys` below `root`.
fn available_in(root: &Path) -> u64 {
    let of_machine =
        kib_field_as_bytes(&read_or_empty(&root.join("proc/meminfo")), "MemAvailable:").unwrap_or(u64::MAX);
    let of_groups = groups(root).into_iter().map(|group| {
        let (directory, most, used) = match group {
            Cgroup::V1(directory) => (directory, "memory.limit_in_bytes", "total_rss "),
            Cgroup::V2(directory) => (directory, "memory.max", "anon "),
        };
        limit(&directory, most)
            .saturating_sub(field(&read_or_empty(&directory.join("memory.stat")), used).unwrap_or(0))
    });
    of_groups.fold(of_machine, u64::min)
}

fn read_or_empty(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// The limit in a cgroup's file, or `u64::MAX` if the file is missing or says `max`.
fn limit(directory: &Path, name: &str) -> u64 {
    read_number(&directory.join(name)).unwrap_or(u64::MAX)
}

fn read_number(path: &Path) -> Option<u64> {
    read_or_empty(path).trim().parse().ok()
}

/// Parses a `/proc` field such as `MemTotal:`, which is in KiB, and returns it in bytes.
fn kib_field_as_bytes(text: &str, name: &str) -> Option<u64> {
    field(text, name)?.checked_mul(1 << 10)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::ScratchDir;

    fn write(scratch: &ScratchDir, path: &str, text: &str) {
        let path = scratch.0.join(path);
        std::fs::create_dir_all(path.parent().expect("is in a folder")).expect("makes a folder");
        std::fs::write(path, text).expect("writes a file");
    }

    #[test]
    fn growth_allows_a_trim_before_the_interval_has_passed() {
        let gauge = MemoryGauge { limit: None, trimmed: Some((70 << 20, Monotonic(0))) };
        for (mib, after, expected) in
            [(72, REFRESH / 2, false), (73, Duration::ZERO, true), (70, REFRESH, true)]
        {
            let memory = MemoryUse::within(96 << 20, mib << 20, None);
            assert_eq!(gauge.may_trim(memory, Monotonic(0) + after), expected, "{mib} MiB after {after:?}");
        }
    }

    #[test]
    fn the_least_limit_of_all_groups_counts() {
        let scratch = ScratchDir::new("groups");
        let write = |path, text| write(&scratch, path, text);
        let found = || (available_in(&scratch.0) >> 20, limits_in(&scratch.0).hard >> 20);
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
        // cgroup v1.
        write("proc/self/cgroup", "12:cpu,cpuacct:/\n4:hugetlb,memory:/docker/1\n1:name=systemd:/\n");
        write("sys/fs/cgroup/memory/memory.limit_in_bytes", "104857600\n");
        write("sys/fs/cgroup/memory/memory.stat", "rss 1\ntotal_rss 10485760\n");
        assert_eq!(found(), (90, 100));
        // An ancestor cgroup, which the container can't see.
        write("sys/fs/cgroup/memory/memory.stat", "hierarchical_memory_limit 52428800\ntotal_rss 10485760\n");
        assert_eq!(found().1, 50);
    }

    #[test]
    fn memory_is_shared_only_with_processes_under_the_same_limit() {
        let scratch = ScratchDir::new("shared");
        let write = |path, text| write(&scratch, path, text);
        let free = || free_if_shared_in(&scratch.0).map(|bytes| bytes >> 20);
        write("proc/meminfo", "MemTotal: 9216000 kB\nMemAvailable: 4096000 kB\n");
        assert_eq!(free(), Some(4_000));
        write("proc/self/cgroup", "0::/\n");
        write("sys/fs/cgroup/memory.max", "209715200\n");
        write("sys/fs/cgroup/memory.stat", "anon 104857600\n");
        assert_eq!(free(), Some(100));
        write("proc/meminfo", "SwapTotal: 1024000 kB\nSwapFree: 512000 kB\n");
        write("sys/fs/cgroup/memory.swap.max", "52428800\n");
        write("sys/fs/cgroup/memory.swap.current", "10485760\n");
        assert_eq!(free(), Some(140));
        write("proc/self/status", "RssAnon:\t 100000 kB\n");
        assert_eq!(free(), None);
    }

    #[test]
    fn swap_is_space_and_cached_files_take_none() {
        let scratch = ScratchDir::new("swap");
        let write = |path, text| write(&scratch, path, text);
        let limit = || limits_in(&scratch.0).hard >> 20;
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
        for (path, text) in [("proc/sys/vm/swappiness", "0\n"), ("proc/self/status", "VmLck:\t 4 kB\n")] {
            write(path, text);
            assert_eq!(limit(), 200, "{path}");
            write(path, "");
        }
        write("sys/fs/cgroup/memory.swap.max", "0\n");
        assert_eq!((limit(), limits_in(&scratch.0).soft >> 20), (200, 100));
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
}
