//! The machine on which the suite runs.

use std::path::Path;
use std::time::SystemTime;

use hdrhistogram::Histogram;
use serde_derive::Serialize;

/// A description of the machine, for readers of the results.
#[derive(Default, Serialize)]
pub struct Machine {
    /// The day of the run, such as `2026-12-25`.
    pub date: String,
    /// The CPU model.
    pub processor: String,
    /// The number of CPUs that the tool and the servers may use.
    pub processors: usize,
    /// Gibibytes of memory.
    pub memory_gib: f64,
    /// The version of the kernel.
    pub kernel: String,
    /// The fraction of CPU time that other programs used right before the run.
    pub busy: f64,
    /// p50 and p99 of a write of 4 KiB with its sync, in microseconds.
    pub sync_us: [f64; 2],
}

impl Machine {
    /// Inspects the machine, samples its CPU load for half a second, and measures the disk that holds `directory`.
    ///
    /// # Errors
    /// The directory is not writable.
    pub fn inspect(directory: &Path) -> Result<Machine, String> {
        let mut syncs = Histogram::new_with_max(60_000_000_000, 3).expect("the bounds are valid");
        crate::disk::measure(directory, &mut syncs)
            .map_err(|error| format!("{}: {error}", directory.display()))?;
        let before = idle_and_total_ticks();
        std::thread::sleep(std::time::Duration::from_millis(500));
        let after = idle_and_total_ticks();
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let memory_kib =
            proc_field("/proc/meminfo", "MemTotal").trim_end_matches(" kB").parse().unwrap_or(0.0);
        let kernel = read("/proc/sys/kernel/osrelease");
        Ok(Machine {
            date: crate::report::html::date(now.as_secs())[..10].to_owned(),
            processor: proc_field("/proc/cpuinfo", "model name"),
            processors: std::thread::available_parallelism().map_or(1, usize::from),
            memory_gib: memory_kib / 1_048_576.0,
            kernel: kernel.trim().split('-').next().unwrap_or_default().to_owned(),
            busy: 1.0 - (after.0 - before.0) / (after.1 - before.1).max(1.0),
            sync_us: [0.5, 0.99].map(|quantile| syncs.value_at_quantile(quantile) as f64 / 1e3),
        })
    }
}

fn read(file: &str) -> String {
    std::fs::read_to_string(file).unwrap_or_default()
}

/// The value of the first `name: value` line in a file.
fn proc_field(file: &str, name: &str) -> String {
    let text = read(file);
    let mut lines = text.lines().filter_map(|line| line.split_once(':'));
    lines.find(|(own, _)| own.trim() == name).map_or("", |(_, value)| value.trim()).to_owned()
}

/// The idle plus iowait ticks of all CPUs, and their total ticks.
fn idle_and_total_ticks() -> (f64, f64) {
    let text = read("/proc/stat");
    let ticks: Vec<f64> =
        text.split_whitespace().skip(1).take(8).filter_map(|word| word.parse().ok()).collect();
    (ticks.iter().skip(3).take(2).sum(), ticks.iter().sum())
}
