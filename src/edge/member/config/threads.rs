//! The threads, and how they ask the kernel.

use super::Host;
use super::error::Findings;
use super::options::Options;
use super::requests::saturate;
use etchd_platform::reactor::pick::Preference;
use etchd_stdx::limits::shard::SHARDS_MAX;

/// The settings of the threads that serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Threads {
    /// The number of threads (`--shards`), by default the number of cores that the cgroup allows.
    pub shards: usize,
    /// Whether each thread is bound to a core (`--pin`).
    pub pin: bool,
    /// Whether the threads poll instead of sleeping (`--busy-poll`).
    pub polls: bool,
    /// How the kernel is called (`--io`).
    pub io: Preference,
    /// Whether CPU profiles are served (`--enable-pprof`).
    pub has_profiles: bool,
}

impl Threads {
    /// Reads the flags.
    pub(super) fn new(options: &Options, host: &Host<'_>, found: &mut Findings) -> Threads {
        let shards = match saturate(options.uint("shards")) {
            0 => host.cores.clamp(1, SHARDS_MAX),
            some => some,
        };
        if shards > SHARDS_MAX {
            found.refuse(format!("--shards must be <={SHARDS_MAX} (set to {shards})"));
        }
        let io = match options.text("io").as_str() {
            "uring" => Preference::Uring,
            "epoll" => Preference::Epoll,
            _ => Preference::Auto,
        };
        Threads {
            shards,
            pin: options.bool("pin"),
            polls: options.bool("busy-poll"),
            io,
            has_profiles: options.bool("enable-pprof"),
        }
    }
}
