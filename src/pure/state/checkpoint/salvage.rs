//! Rebuilds a state from the readable remains of a corrupt checkpoint.

use super::ReplicatedState;
use etchd_stdx::append::PageSource;
use etchd_stdx::limits::request::LEASE_TTL_SECONDS_MAX;
use etchd_stdx::workers::Workers;
use etchd_store::mvcc::{CheckedImage, Store, StoreLoader, StoreMetadata};
use etchd_store::revfile::DeadRecords;

/// The TTL in seconds of a lease that is known only from its keys. It is the maximum, so that no key expires.
pub const LEASE_TTL_UNKNOWN: i64 = LEASE_TTL_SECONDS_MAX;

/// The readable records of a segment, and the marks of the dead ones among them.
type ReadableSegment = (CheckedImage, DeadRecords);

/// Selects a consistent set of segments from a directory without a manifest, and returns it in revision order.
/// Each input segment is paired with its file number. Where two overlap, the newer file supersedes the older.
pub fn select_segments(mut segments: Vec<(u64, ReadableSegment)>) -> Vec<ReadableSegment> {
    segments.sort_unstable_by_key(|(file, _)| std::cmp::Reverse(*file));
    let mut chosen: Vec<ReadableSegment> = Vec::new();
    for (_, segment) in segments {
        let [first, last] = segment.0.span();
        let is_apart = |other: &ReadableSegment| {
            let [other_first, other_last] = other.0.span();
            last < other_first || other_last < first
        };
        if chosen.iter().all(is_apart) {
            chosen.push(segment);
        }
    }
    chosen.sort_unstable_by_key(|segment| segment.0.span());
    chosen
}

/// Builds the store and the replicated state from segments in revision order. `marks` has the store's revisions. If the
/// state file was lost, `state` is `None`, and the leases are inferred from the keys.
///
/// # Panics
/// Panics if the segments are not in order, or newer than `marks`.
pub fn rebuild(
    marks: StoreMetadata,
    segments: Vec<ReadableSegment>,
    state: Option<ReplicatedState>,
    hash_seed: u64,
    pages: PageSource,
) -> (Store, ReplicatedState) {
    let mut loader = StoreLoader::new(hash_seed, pages, marks);
    for (image, dead) in segments {
        loader.add_checked(image, dead).expect("the segments are in order");
    }
    let is_lost = state.is_none();
    let mut replicated = state.unwrap_or_default();
    let leases = &mut replicated.leases;
    let store = loader.finish(Workers::ALONE, |lease, key| {
        if is_lost && leases.get(lease).is_none() {
            leases.grant(lease, LEASE_TTL_UNKNOWN);
        }
        leases.attach(lease, key);
    });
    (store, replicated)
}
