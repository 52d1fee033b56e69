//! Caches the number of keys that follow each recently read page of a list.
//!
//! Clients list a large interval page by page, all at the revision of the first page. Each response reports the
//! number of keys from its page to the end of the interval. The index counts them quickly, unless many keys were
//! created or deleted after the revision, in which case it would rescan many keys for every page. But a revision
//! is immutable, so the next page's count is the previous count minus the keys on the previous page.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use super::KeyRange;
use etchd_stdx::types::Revision;

/// Cached page counts, across all clients. Beyond this the oldest are evicted, and the next page of such a list,
/// if it is not at the newest revision, costs as much as the whole rest of the list.
const PAGES_REMEMBERED_MAX: usize = 256;
/// A page whose last key is longer than this is not cached.
const PAGE_KEY_BYTES_MAX: usize = 4 << 10;

/// The counts for the most recently read pages, shared by readers on all threads.
#[derive(Debug, Default)]
pub(super) struct PageCountCache(Mutex<VecDeque<PageCount>>);

#[derive(Debug)]
struct PageCount {
    revision: Revision,
    keys: KeyRange,
    count: i64,
}

impl PageCountCache {
    /// The cached number of keys in `keys` at `revision`. It is known only if `keys` is the rest of a list after a
    /// page that was read recently.
    pub(crate) fn count(&self, revision: Revision, keys: &KeyRange) -> Option<i64> {
        let pages = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        pages.iter().find(|page| page.revision == revision && page.keys == *keys).map(|page| page.count)
    }

    /// Records that a page of the interval `keys` ended with the key `last`, and that `count` keys follow it.
    /// Nothing is cached for a single key, or for very long bounds.
    pub(crate) fn remember(&self, revision: Revision, keys: &KeyRange, last: &[u8], count: i64) {
        let next = [last, &[0]].concat().into();
        let keys = match keys {
            KeyRange::Between(_, end) if end.len() <= PAGE_KEY_BYTES_MAX => {
                KeyRange::Between(next, end.clone())
            }
            KeyRange::From(_) => KeyRange::From(next),
            KeyRange::Between(..) | KeyRange::Point(_) => return,
        };
        if last.len() > PAGE_KEY_BYTES_MAX {
            return;
        }
        let mut pages = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if pages.iter().any(|page| page.revision == revision && page.keys == keys) {
            return;
        }
        pages.truncate(PAGES_REMEMBERED_MAX - 1);
        pages.push_front(PageCount { revision, keys, count });
    }
}
