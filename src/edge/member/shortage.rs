//! Messages for the operator about data that does not fit in memory.

use etchd_platform::os::mapped;
use etchd_sequencer::node::MemoryUse;

/// The advice for a memory shortage.
pub fn advice() -> &'static str {
    match mapped::is_possible() {
        true => "etchd keeps all keys in memory: raise the memory limit",
        false => {
            "with --memory-mlock, etchd keeps all data in memory: raise the memory limit or remove that flag"
        }
    }
}

/// Returns a warning if all data must stay in memory, but data up to the quota would not fit.
pub fn quota_warning(quota: Option<u64>, memory: MemoryUse) -> Option<String> {
    let quota =
        quota.filter(|quota| memory.budget.is_none() && MemoryUse { used: *quota, ..memory }.is_short())?;
    Some(format!(
        "the quota of {} MiB does not fit within this process's memory limit of {} MiB, and --memory-mlock keeps all \
         data in memory: writes will be rejected before the quota is reached. Set --quota-backend-bytes to half of the \
         memory limit, or raise the limit",
        quota >> 20,
        memory.limit >> 20
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_quota_that_can_not_fit_is_warned_of() {
        let warning = |quota, limit, budget| quota_warning(quota, MemoryUse::within(limit, 0, budget));
        assert!(
            warning(Some(2 << 30), 128 << 20, None)
                .is_some_and(|text| text.contains("2048 MiB") && text.contains("128 MiB"))
        );
        assert_eq!(warning(Some(2 << 30), 128 << 20, Some(128 << 20)), None);
        assert_eq!(warning(Some(2 << 30), 3 << 30, None), None);
        assert_eq!(warning(None, 3 << 30, None), None);
    }
}
