//! The metrics of a shadow. Other members do not have them.

use prometheus::proto::MetricType;

use super::{MetricFamilies, MetricSources, counter, number};

/// Adds the results of a `--shadow` member's data comparisons with the voters. Adds nothing for other members.
pub(super) fn add(families: &mut MetricFamilies, now: &MetricSources) {
    let Some(verdict) = &now.view.verdict else { return };
    let results = [("equal", verdict.equal), ("different", verdict.different), ("unknown", verdict.unknown)];
    families.add(
        "etchd_shadow_comparisons_total",
        "Comparisons of a shadow's data with the voters' data. The count survives restarts.",
        MetricType::COUNTER,
        results.into_iter().map(|(result, count)| counter(&[("result", result)], count)),
    );
    families.gauge(
        "etchd_shadow_equal_revision",
        "Highest revision at which a shadow's data matched.",
        number(verdict.equal_revision),
    );
    families.gauge(
        "etchd_shadow_last_equal_timestamp_seconds",
        "Unix time at which a shadow's data last matched.",
        number(verdict.last_equal_time),
    );
}
