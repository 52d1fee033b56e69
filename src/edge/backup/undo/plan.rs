//! Decides whether to write each selected key, and gives the reason for each one skipped.

use std::collections::btree_map::{BTreeMap, Entry};

use super::live::{KeyComparison, LiveCluster, NOW, cluster_read_error, has_code};
use super::options::UndoOptions;
use super::past::BackedUpState;
use super::preview::stale_preview_error;
use crate::commands::CommandFailure;
use etchd_backup_core::changes::KeyValue;
use etchd_state::api::status::Code;
use etchd_stdx::text::wrapped;
use etchd_stdx::types::Revision;

/// A key's backed-up version, and its current mod revision, which is 0 if it does not exist.
pub(super) type KeyRestore<'a> = (&'a KeyValue, Revision);

#[derive(Default)]
pub(super) struct UndoPlan<'a> {
    pub steps: Vec<KeyRestore<'a>>,
    /// One line for each key that differs.
    pub lines: String,
    /// The number of keys skipped only because they changed since the preview.
    pub unseen: usize,
}

impl<'a> UndoPlan<'a> {
    /// Plans to restore the selected keys that differ from the backup. `previewed_at` is the cluster's revision when
    /// the user saw a preview. If given, only keys that differed in the same way then are written.
    ///
    /// # Errors
    /// The cluster can't be read, or does not have the revision of the preview.
    pub(crate) fn make(
        live: &mut LiveCluster<'_>,
        past: &'a BackedUpState,
        options: &UndoOptions,
        previewed_at: Option<Revision>,
    ) -> Result<UndoPlan<'a>, CommandFailure> {
        let former: Vec<&KeyValue> =
            past.start.pairs.iter().filter(|pair| options.selection.has(&pair.key)).collect();
        let outcomes = live.compare_keys(&former, NOW).map_err(cluster_read_error)?;
        let previewed = match previewed_at.map(|revision| live.compare_keys(&former, revision)).transpose() {
            Err(error) if has_code(&error, Code::OutOfRange) => {
                return Err(stale_preview_error(
                    "nothing was written, because the cluster no longer has the revision of the preview",
                ));
            }
            read => read.map_err(cluster_read_error)?,
        };
        let (mut plan, mut leases) = (UndoPlan::default(), BTreeMap::new());
        for ((pair, &outcome), &shown) in
            former.into_iter().zip(&outcomes).zip(previewed.as_ref().unwrap_or(&outcomes))
        {
            let (action, seen) = match outcome {
                KeyComparison::Same => continue,
                KeyComparison::Missing => ("put back", 0),
                KeyComparison::Changed(revision) => ("overwrite", revision),
            };
            if let Entry::Vacant(unknown) = leases.entry(pair.lease) {
                unknown.insert(live.is_lease_usable(pair.lease)?);
            }
            let name = options.selection.display_name(&pair.key);
            let why = if past
                .end
                .as_ref()
                .is_some_and(|end| KeyComparison::of(pair, end.get(&pair.key)) != outcome)
            {
                "it was changed or deleted after the range to undo"
            } else if !leases[&pair.lease] {
                "its lease has expired or was revoked"
            } else if is_lock_key(pair) {
                "it is a lock or election key"
            } else if pair.lease != 0 && !options.includes_leased {
                "it has a lease and may be a lock; --include-leased restores it"
            } else if outcome != shown
                && (options.overwrites || [outcome, shown].contains(&KeyComparison::Missing))
            {
                plan.unseen += 1;
                "it was changed or deleted since the preview"
            } else if outcome != KeyComparison::Missing && !options.overwrites {
                "it has changed; --overwrite resets it"
            } else {
                plan.lines += &format!("{action:<11}{name}\n");
                plan.steps.push((pair, seen));
                continue;
            };
            plan.lines += &format!("leave      {name} ({why})\n");
        }
        Ok(plan)
    }

    /// The plan's last lines before the confirmation prompt, which say how many keys will be written.
    pub(crate) fn summary(&self) -> String {
        let text = match self.steps.len() {
            0 => "there is nothing to write".to_owned(),
            count => format!(
                "keys to write: {count}. They get new revisions and are not written atomically. Nothing \
                 is deleted."
            ),
        };
        wrapped(&format!("plan       {text}\n"), 11)
    }
}

/// True for a key named `NAME/LEASE` after its own lease, as in etcd's locks and elections. Writing one would
/// make a client hold a lock that it has released, for as long as its session lives.
fn is_lock_key(KeyValue { key, lease, .. }: &KeyValue) -> bool {
    // Go prints a negative lease ID with a sign, and other languages print its two's complement.
    let sign = if *lease < 0 { "-" } else { "" };
    let suffixes = || [format!("/{sign}{:x}", lease.unsigned_abs()), format!("/{lease:x}")];
    *lease != 0 && suffixes().iter().any(|suffix| key.ends_with(suffix.as_bytes()))
}
