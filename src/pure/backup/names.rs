//! The names of chains and objects. They hold everything needed to plan a restore, but no user data.

use std::fmt;

use etchd_stdx::types::Revision;

/// Milliseconds of Unix time. Objects and their names use the run's [steady clock](crate::clock).
pub type BackupTime = u64;

/// Revisions and times in names are below this, so that adding one cannot overflow.
const NUMBER_END: u64 = i64::MAX as u64;

/// One contiguous history of one cluster. Only the run that started it adds bases and changes to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChainId {
    /// When it began.
    pub began: BackupTime,
    /// The id of the cluster.
    pub cluster: u64,
    /// Distinguishes chains that began at the same time.
    pub random: u32,
}

impl fmt::Display for ChainId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:016x}/{:013}-{:08x}", self.cluster, self.began, self.random)
    }
}

/// What an object holds. A note is an empty object whose name carries all its information.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectKind {
    /// A snapshot, whose exact revision is unknown. Applying the changes between the two bounds yields the state
    /// at the upper bound.
    Base,
    /// All events after the lower bound, up to the upper bound. Equal bounds mean that nothing changed up to the
    /// object's time.
    Changes,
    /// A note that the base with the same upper bound and time also has every state from the lower bound on.
    History,
    /// A note that the system clock was stepped. Both bounds hold its reading at the note's time.
    Clock,
    /// A note that no other chain is known to continue this one, so its last state never expires. Any run may
    /// write it.
    Kept,
}

impl ObjectKind {
    const ALL: [ObjectKind; 5] =
        [ObjectKind::Base, ObjectKind::Changes, ObjectKind::History, ObjectKind::Clock, ObjectKind::Kept];

    /// The word for this kind in object names.
    fn as_str(self) -> &'static str {
        ["base", "changes", "history", "clock", "kept"][self as usize]
    }
}

/// A file in a backup. Objects sort by chain, then by kind, then by revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupObject {
    /// The chain that it belongs to.
    pub chain: ChainId,
    /// What it holds.
    pub kind: ObjectKind,
    /// The lower bound of its revisions, which [`ObjectKind`] explains.
    pub after: Revision,
    /// The upper bound.
    pub last: Revision,
    /// Revision `last` was committed at or before this time.
    pub time: BackupTime,
    /// True if it is encrypted with age.
    pub is_encrypted: bool,
}

impl fmt::Display for BackupObject {
    /// Writes its path in backup storage.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let BackupObject { chain, kind, after, last, time, is_encrypted } = self;
        let kind = kind.as_str();
        let age = if *is_encrypted { ".age" } else { "" };
        write!(formatter, "{chain}/{kind}-{after:019}-{last:019}-{time:013}.gz{age}")
    }
}

impl BackupObject {
    /// Parses a path. Returns `None` unless it is exactly what a run would have written.
    pub fn parse(path: &str) -> Option<BackupObject> {
        let mut parts = path.split(['/', '-', '.']);
        let [cluster, began, random, kind, after, last, time] =
            [(); 7].map(|()| parts.next().unwrap_or_default());
        let number = |digits: &str| digits.parse::<u64>().ok().filter(|number| *number < NUMBER_END);
        let (cluster, random) =
            (u64::from_str_radix(cluster, 16).ok()?, u32::from_str_radix(random, 16).ok()?);
        let object = BackupObject {
            chain: ChainId { began: number(began)?, cluster, random },
            kind: ObjectKind::ALL.into_iter().find(|it| it.as_str() == kind)?,
            after: number(after)?.cast_signed(),
            last: number(last)?.cast_signed(),
            time: number(time)?,
            is_encrypted: path.ends_with(".age"),
        };
        (object.after <= object.last && object.to_string() == path).then_some(object)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_a_run_are_objects() {
        let path = "00000000000000ab/1798500000000-0000cdef/base-0000000000000000007-0000000000000000009-1798500000123.gz.age";
        let object = BackupObject::parse(path).expect("it is one");
        assert_eq!(
            (object.chain.cluster, object.kind, object.after, object.last),
            (0xab, ObjectKind::Base, 7, 9)
        );
        for (good, bad) in [
            ("base", "bass"),
            (".age", ".age#1"),
            ("09-", "06-"),
            ("ab/", "AB/"),
            ("-000000", "-990000"),
            (".gz", ""),
        ] {
            assert_eq!(BackupObject::parse(&path.replace(good, bad)), None, "{bad}");
        }
    }
}
