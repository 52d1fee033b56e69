//! The metrics for data sets that are larger than memory.

use prometheus::proto::MetricType;

use super::{MetricFamilies, MetricSources, gauge, number};
use etchd_platform::reactor::fetches::fetch_seconds;

/// Adds the metrics about the memory budget, and about values that are read from disk.
pub(super) fn add(families: &mut MetricFamilies, now: &MetricSources) {
    if let Some(budget) = now.counters.memory_budget {
        families.gauge(
            "etchd_memory_budget_bytes",
            "Memory budget of this member, if it has one.",
            number(budget),
        );
    }
    let in_files = now.counters.bytes_in_files.min(now.view.db_bytes);
    let places = [("memory", now.view.db_bytes - in_files), ("file", in_files)];
    families.add(
        "etchd_store_bytes",
        "Size of the data that is held in memory (memory) or read from files (file).",
        MetricType::GAUGE,
        places.into_iter().map(|(place, bytes)| gauge(&[("place", place)], number(bytes))),
    );
    families.histogram(
        "etchd_fetch_duration_seconds",
        "Time that reads waited for values from disk.",
        &fetch_seconds(),
    );
    families.counter(
        "etchd_core_major_faults_total",
        "Major page faults on event loop threads.",
        now.shards.major_faults,
    );
}
