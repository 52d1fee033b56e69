//! Generates the tables of `docs/metrics.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prometheus::proto::MetricFamily;

use super::{FeatureMetric, ProcessStats, add_apply_durations, collect, tests, usage};
use crate::status::http::{self, HttpStep, MemberStatus};
use etchd_sequencer::node::ApplyStats;
use etchd_state::api::rpcs::Rpc;
use etchd_state::usage::{PeriodCounters, UsageStats};
use etchd_stdx::generated_docs::{assert_current, cell};
use etchd_stdx::histogram::Histogram;
use etchd_stdx::time::Monotonic;

/// Every metric family by name, from a fake member that uses every feature. Each family must have a series, from which
/// the documentation takes its label names.
fn all_families() -> BTreeMap<String, MetricFamily> {
    let seconds = Histogram::doubling(1.0, 1);
    let mut now = tests::sources();
    now.data_age = Some(Duration::ZERO);
    now.view.verdict = Some(Arc::default());
    now.features.push(FeatureMetric { name: "", stage: "", is_on: true });
    now.counters.memory_budget = Some(1);
    now.counters.rejected_promotions.insert(String::new(), 1);
    now.shards.seconds.push(seconds.clone());
    now.shards.durations[Rpc::Put as usize].succeeded.observe(1.0);
    let HttpStep::Response(checked) = http::handle("GET", "/readyz/non_learner", &MemberStatus::default())
    else {
        panic!("this check needs no read")
    };
    now.shards.health.record(&checked);
    let mut families = collect(&now, Some(&ProcessStats::default()));
    add_apply_durations(&mut families, &[ApplyStats { operation: "Put", success: true, seconds }]);

    let (usage_stats, mut period) = (UsageStats::default(), PeriodCounters::default());
    period.clients.add(b"client", &[1; 5]);
    period.prefixes.add(b"/prefix/", &[1; 5]);
    usage_stats.add(0, Duration::from_secs(1), period, &[], Monotonic(0));
    families.0.extend(usage::collect(&usage_stats, true, Monotonic(0)).0);
    families.0.into_iter().map(|family| (family.name().to_owned(), family)).collect()
}

fn markdown_row(family: &MetricFamily) -> String {
    let name = family.name();
    let series =
        family.get_metric().first().unwrap_or_else(|| panic!("give {name} a series in all_families"));
    let labels: Vec<String> = series.get_label().iter().map(|label| format!("`{}`", label.name())).collect();
    let kind = format!("{:?}", family.get_field_type()).to_lowercase();
    format!("| `{name}` | {kind} | {} | {} |\n", labels.join(", "), cell(family.help()))
}

#[test]
fn the_metric_reference_is_current() {
    let families = all_families();
    let table = |is_own: bool| -> String {
        let rows = families
            .values()
            .filter(|family| family.name().starts_with("etchd_") == is_own)
            .map(markdown_row);
        format!("| metric | type | labels | description |\n|---|---|---|---|\n{}", rows.collect::<String>())
    };
    let text =
        format!("## Metrics shared with etcd\n\n{}\n## etchd's own metrics\n\n{}", table(false), table(true));
    assert_current("metrics.md", "server", &text);
}
