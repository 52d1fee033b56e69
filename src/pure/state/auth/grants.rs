//! The keys that a user's roles allow, as merged intervals, so that a check is a binary search.

use bytes::Bytes;

use super::Role;
use crate::api::requests::{Permission, RangeEnd};
use crate::lease::AttachedKey;
use etchd_stdx::cow::CowMap;

/// The kind of access to keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessKind {
    /// Reading, which the permissions READ and READWRITE allow.
    Read,
    /// Writing, which the permissions WRITE and READWRITE allow.
    Write,
}

/// The end of an interval: before a key, or never.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum GrantEnd {
    Before(Bytes),
    Never,
}

/// Half-open intervals in ascending order, neither overlapping nor adjacent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct GrantIntervals(Vec<(Bytes, GrantEnd)>);

/// The intervals that may be read, and those that may be written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Grants {
    read: GrantIntervals,
    write: GrantIntervals,
}

impl Grants {
    /// The union of these roles' permissions.
    pub(crate) fn of<'a>(roles: impl Iterator<Item = &'a Role>) -> Grants {
        let (mut read, mut write) = (Vec::new(), Vec::new());
        for permission in roles.flat_map(|role| &role.permissions) {
            let Some(interval) = interval(permission) else { continue };
            if matches!(permission.perm_type, Permission::READ | Permission::READWRITE) {
                read.push(interval.clone());
            }
            if matches!(permission.perm_type, Permission::WRITE | Permission::READWRITE) {
                write.push(interval);
            }
        }
        Grants { read: GrantIntervals::merge(read), write: GrantIntervals::merge(write) }
    }

    /// True if `access` is allowed for the whole key range of a request.
    #[inline]
    pub(crate) fn allow(&self, access: AccessKind, key: &[u8], range_end: &[u8]) -> bool {
        match access {
            AccessKind::Read => self.read.cover(key, range_end),
            AccessKind::Write => self.write.cover(key, range_end),
        }
    }
}

impl Grants {
    /// True if `access` is allowed for each of these keys. The work grows with the number of intervals, not of keys.
    pub(crate) fn allow_all(&self, access: AccessKind, keys: &CowMap<Bytes, AttachedKey>) -> bool {
        let intervals = match access {
            AccessKind::Read => &self.read,
            AccessKind::Write => &self.write,
        };
        let mut next = keys.iter().next();
        while let Some((key, _)) = next {
            match intervals.end_of_containing(key) {
                None => return false,
                Some(GrantEnd::Never) => return true,
                Some(GrantEnd::Before(end)) => next = keys.iter_from(|key| key < end).next(),
            }
        }
        true
    }
}

/// The key interval of a permission, or `None` if it is empty. Old releases accepted such permissions.
fn interval(permission: &Permission) -> Option<(Bytes, GrantEnd)> {
    let key = permission.key.clone();
    if key.is_empty() {
        return None;
    }
    let end = match RangeEnd::of(&permission.range_end) {
        RangeEnd::OneKey => GrantEnd::Before([&key[..], &[0]].concat().into()),
        RangeEnd::Never => GrantEnd::Never,
        RangeEnd::Before(end) if end <= &key[..] => return None,
        RangeEnd::Before(_) => GrantEnd::Before(permission.range_end.clone()),
    };
    Some((key, end))
}

impl GrantIntervals {
    fn merge(mut all: Vec<(Bytes, GrantEnd)>) -> GrantIntervals {
        all.sort_unstable();
        let mut merged: Vec<(Bytes, GrantEnd)> = Vec::with_capacity(all.len());
        for (begin, end) in all {
            match merged.last_mut() {
                Some((_, last)) if *last >= GrantEnd::Before(begin.clone()) => {
                    if end > *last {
                        *last = end;
                    }
                }
                _ => merged.push((begin, end)),
            }
        }
        merged.shrink_to_fit();
        GrantIntervals(merged)
    }

    /// True if all keys of the interval are covered. For an interval without keys (`range_end` is not after
    /// `key`) the first key has to be covered, as in etcd.
    #[inline]
    fn cover(&self, key: &[u8], range_end: &[u8]) -> bool {
        match (self.end_of_containing(key), RangeEnd::of(range_end)) {
            (None, _) => false,
            (Some(GrantEnd::Never), _) | (Some(GrantEnd::Before(_)), RangeEnd::OneKey) => true,
            (Some(GrantEnd::Before(_)), RangeEnd::Never) => false,
            (Some(GrantEnd::Before(end)), RangeEnd::Before(wanted)) => wanted <= &end[..],
        }
    }

    /// The end of the interval that contains `key`.
    #[inline]
    fn end_of_containing(&self, key: &[u8]) -> Option<&GrantEnd> {
        let after = self.0.partition_point(|(begin, _)| &begin[..] <= key);
        let (_, end) = &self.0[after.checked_sub(1)?];
        match end {
            GrantEnd::Before(end) if &end[..] <= key => None,
            end => Some(end),
        }
    }
}
