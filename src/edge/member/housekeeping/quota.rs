//! Persists the quota: the flag's value for `etchd rollback`, and a value raised by `etchd set` for the next
//! startup.

use super::parse_two_numbers;
use crate::config::ServerConfig;
use etchd_platform::disk::{DataDirectory, NoteFile, NoteKind};
use etchd_stdx::limits::mvcc::QUOTA_BYTES_DEFAULT;

/// How the note file encodes an unlimited quota.
const UNLIMITED: u64 = u64::MAX;

/// The file that records a server's quota.
pub(crate) struct QuotaNote {
    file: NoteFile,
    of_flag: u64,
}

/// The previous run's quota flag and effective quota, in bytes. If `file` is missing or invalid, both are the default.
fn read_recorded_quotas(file: &NoteFile) -> (u64, u64) {
    let found = file.read().ok().flatten().and_then(|text| parse_two_numbers(&text));
    found.unwrap_or((QUOTA_BYTES_DEFAULT, QUOTA_BYTES_DEFAULT))
}

/// Converts a recorded quota in bytes to an `Option`, where `None` means unlimited.
fn decode_quota(bytes: u64) -> Option<u64> {
    Some(bytes).filter(|bytes| *bytes != UNLIMITED)
}

/// The `--quota-backend-bytes` that the server last ran with. `None` means unlimited.
pub fn of_last_start(data: &DataDirectory) -> Option<u64> {
    decode_quota(read_recorded_quotas(&data.note(NoteKind::Quota)).0)
}

impl QuotaNote {
    pub(crate) fn new(config: &ServerConfig, data: &DataDirectory) -> QuotaNote {
        let file = data.note(NoteKind::Quota);
        QuotaNote { file, of_flag: config.sequencer.quota_bytes.unwrap_or(UNLIMITED) }
    }

    /// The quota to start with, or `None` if unlimited. A quota raised at runtime is kept while the flag is unchanged.
    pub(crate) fn at_start(&self) -> Option<u64> {
        let (of_flag, in_effect) = read_recorded_quotas(&self.file);
        decode_quota(if of_flag == self.of_flag { in_effect.max(of_flag) } else { self.of_flag })
    }

    /// Chooses and records the quota to serve with, given the data size after WAL replay. A quota raised at runtime
    /// is kept if the data fills at least 90% of the flag's value, because the next few writes could otherwise
    /// raise the alarm. `None` means unlimited.
    pub(crate) fn choose_after_replay(&self, data_bytes: u64) -> Option<u64> {
        let is_needed = data_bytes >= self.of_flag / 10 * 9;
        let quota = if is_needed { self.at_start() } else { decode_quota(self.of_flag) };
        if quota != decode_quota(self.of_flag) {
            tracing::warn!(
                quota_size_bytes = quota,
                flag_bytes = self.of_flag,
                data_bytes,
                what_to_do = "raise --quota-backend-bytes, or delete and compact data",
                "keeping the quota that was raised at runtime, because the data still needs it"
            );
        }
        self.record(quota);
        quota
    }

    /// Records the flag's value and the quota in effect, if either has changed. A quota below the flag's is
    /// recorded as the flag's.
    pub(super) fn record(&self, quota: Option<u64>) {
        let (of_flag, raised) = (self.of_flag, quota.unwrap_or(UNLIMITED).max(self.of_flag));
        if read_recorded_quotas(&self.file) != (of_flag, raised)
            && let Err(error) = self.file.write(&format!("{of_flag} {raised}\n"))
        {
            tracing::warn!(%error, file = %self.file.path().display(), "failed to record the quota");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_platform::disk::ScratchDir;

    #[test]
    fn a_raised_quota_lasts_while_the_flag_is_unchanged_and_the_data_needs_it() {
        let scratch = ScratchDir::new("quota");
        let data = scratch.open();
        let with_flag = |of_flag| QuotaNote { file: data.note(NoteKind::Quota), of_flag };
        assert_eq!(of_last_start(&data), Some(QUOTA_BYTES_DEFAULT));
        for (set, flag, data_bytes, expected) in [
            (Some(200), 100, 120, Some(200)),
            (Some(200), 100, 90, Some(200)),
            (None, 100, 120, None),
            (Some(200), 100, 89, Some(100)),
            (Some(200), 110, 120, Some(110)),
            (Some(50), 100, 95, Some(100)),
        ] {
            with_flag(100).record(set);
            assert_eq!(with_flag(flag).choose_after_replay(data_bytes), expected);
            assert_eq!((with_flag(flag).at_start(), of_last_start(&data)), (expected, Some(flag)));
        }
    }
}
