//! The serving threads and their I/O backend.

use super::HostFacts;
use super::error::ConfigFindings;
use super::options::FlagOptions;
use super::requests::saturating_usize;
use etchd_platform::reactor::pick::ReactorPreference;
use etchd_stdx::limits::memory::LIMIT_BYTES_MIN;
use etchd_stdx::limits::shard::{RECEIVE_BUFFERS, RECEIVE_BUFFERS_MIN, SHARDS_MAX};

/// The maximum number of shards without `--shards`. Each revision wakes every shard with a watcher, and seven
/// shards already have more CPU than a saturated sequencer can keep busy.
const DEFAULT_SHARDS_MAX: usize = 8;
/// Without `--shards`, a member has at most one shard per this many bytes of its memory limit.
const MEMORY_BYTES_PER_SHARD: u64 = 32 << 20;
/// A shard has a ring or an epoll, and an eventfd.
const DESCRIPTORS_PER_SHARD: u64 = 2;

/// The settings of the serving threads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ThreadConfig {
    /// The number of threads (`--shards`).
    pub shards: usize,
    /// Why that number was chosen, for the log.
    pub shards_reason: &'static str,
    /// The number of cores that the process may use.
    pub cores: usize,
    /// Whether each thread is pinned to a core (`--pin`).
    pub pin: bool,
    /// Whether the threads poll instead of sleeping (`--busy-poll`).
    pub polls: bool,
    /// The I/O backend (`--io`).
    pub io: ReactorPreference,
    /// Whether CPU profiles are served (`--enable-pprof`).
    pub has_profiles: bool,
}

impl ThreadConfig {
    /// Reads the flags.
    pub(super) fn new(
        options: &FlagOptions,
        host: &HostFacts<'_>,
        found: &mut ConfigFindings,
    ) -> ThreadConfig {
        let (shards, shards_reason) = match saturating_usize(options.uint("shards")) {
            0 => default_shards(host, options.uint("memory-bytes")),
            some => (some, "set by --shards"),
        };
        if shards > SHARDS_MAX {
            found.reject(format!("--shards must be <={SHARDS_MAX} (set to {shards})"));
        }
        let io = match options.text("io").as_str() {
            "uring" => ReactorPreference::Uring,
            "epoll" => ReactorPreference::Epoll,
            _ => ReactorPreference::Auto,
        };
        ThreadConfig {
            shards,
            shards_reason,
            cores: host.cores,
            pin: options.bool("pin"),
            polls: options.bool("busy-poll"),
            io,
            has_profiles: options.bool("enable-pprof"),
        }
    }

    /// The number of receive buffers for each shard except the first, which also receives from peers. Every buffer
    /// eventually becomes resident, so the total is capped at what the default maximum number of shards would use.
    pub fn receive_buffers(&self) -> u16 {
        let all = DEFAULT_SHARDS_MAX * usize::from(RECEIVE_BUFFERS);
        let part = all / (self.shards - 1).max(DEFAULT_SHARDS_MAX);
        1 << part.max(RECEIVE_BUFFERS_MIN).ilog2()
    }

    /// The number of file descriptors needed by the shards beyond `DEFAULT_SHARDS_MAX`. They come on top of the
    /// descriptors that etcd reserves for internal use.
    pub fn extra_descriptors(&self) -> u64 {
        self.shards.saturating_sub(DEFAULT_SHARDS_MAX) as u64 * DESCRIPTORS_PER_SHARD
    }
}

/// The number of shards without `--shards`, and the reason. `chosen_bytes` is the value of `--memory-bytes`.
fn default_shards(host: &HostFacts<'_>, chosen_bytes: u64) -> (usize, &'static str) {
    let limit = match chosen_bytes {
        ..LIMIT_BYTES_MIN => host.memory_bytes,
        _ => host.memory_bytes.min(chosen_bytes),
    };
    let bounds = [
        (host.cores, "one per core"),
        (DEFAULT_SHARDS_MAX, "the maximum without --shards"),
        (saturating_usize(limit / MEMORY_BYTES_PER_SHARD).max(1), "one per 32 MiB of the memory limit"),
    ];
    bounds.into_iter().min_by_key(|(shards, _)| *shards).expect("there are three")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::arguments::from_arguments;

    #[test]
    fn the_default_follows_the_cores_and_the_memory() {
        for (cores, limit_mib, chosen_mib, shards) in [
            (2, 1_024, 0, 2),
            (8, 256, 0, 8),
            (64, 1_024, 0, 8),
            (64, 192, 0, 6),
            (64, 16, 0, 1),
            (64, 1_024, 64, 2),
            (64, 1_024, 1, 8),
        ] {
            let host =
                HostFacts { default_address: None, cores, memory_bytes: limit_mib << 20, resolve: &|_| None };
            assert_eq!(default_shards(&host, chosen_mib << 20).0, shards, "{cores} cores, {limit_mib} MiB");
        }
    }

    #[test]
    fn many_shards_divide_their_buffers_and_count_their_descriptors() {
        for (shards, buffers, descriptors) in
            [(1, 256, 0), (8, 256, 0), (10, 128, 4), (64, 32, 112), (1_024, 16, 2_032)]
        {
            let threads = from_arguments(&[format!("--shards={shards}")]).expect("it is allowed").threads;
            assert_eq!((threads.receive_buffers(), threads.extra_descriptors()), (buffers, descriptors));
        }
    }
}
