//! Remembers how many keys follow the pages that were read recently.
//!
//! Clients list a large interval page by page, all at the revision of the first page. Each answer states the
//! number of keys from its page on. The index counts them quickly, unless many keys were created or deleted
//! after the revision. Then it would have to look at many keys again for each page. But what a revision shows
//! never changes, so the count of the next page is that of the last page, less the keys on it.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use super::KeyRange;
use etchd_stdx::types::Revision;

/// Pages of lists, of all clients, after which the number of keys that follow is remembered. When there are
/// more, the oldest are forgotten, and the next pages of those lists at a revision that is not the newest
/// cost as much as the whole rest of the list.
const PAGES_REMEMBERED_MAX: usize = 256;
/// Bytes of a key at which such a page may end. For a longer key nothing is remembered.
const PAGE_KEY_BYTES_MAX: usize = 4 << 10;

/// The pages that were read last. Readers on all threads share them.
#[derive(Debug, Default)]
pub(super) struct Pages(Mutex<VecDeque<Page>>);

#[derive(Debug)]
struct Page {
    revision: Revision,
    keys: KeyRange,
    count: i64,
}

impl Pages {
    /// The number of live keys in an interval at a revision, if the interval follows a page that was read
    /// recently.
    pub(crate) fn count(&self, revision: Revision, keys: &KeyRange) -> Option<i64> {
        let pages = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        pages.iter().find(|page| page.revision == revision && page.keys == *keys).map(|page| page.count)
    }

    /// Notes that a page of the interval `keys` ended with the key `last`, and that `count` keys follow it.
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
        pages.push_front(Page { revision, keys, count });
    }
}
