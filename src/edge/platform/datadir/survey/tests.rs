//! An example on disk of each state and each conflict.

use std::os::unix::fs::symlink;

use super::*;
use crate::disk::ScratchDir;
use etchd_sequencer::boot::{Conflict, DataDirState, classify, classify_for_salvage};

/// A member that has served. A file's content follows its name after `=`.
const MEMBER: &str = "member/etchd/raft/0000000000000001.entries member/etchd/log-path=/old/member/etchd/raft \
    member/etchd/members-checked member/etchd/generation=7 member/etchd/generation-7 member/etchd-mirror member/snap/db/README";
/// What changes if it has a `--wal-dir`.
const SEPARATE: &str =
    "-member/etchd/raft ../wal/0000000000000001.entries ../wal/generation=7 member/etchd/log-path=/old/wal";
const IMPORTED: &str =
    "member/etchd/raft/0000000000000001.entries=imported member/etchd/members-checked member/snap/db/README";
const ETCD: &str = "member/snap/db=bolt member/wal/0-0.wal";
const MANIFEST: &str = "member/etchd/data/0000000000000001.checkpoint";
const ACCEPTED: &str = "member/received-snapshot/ready=1_2_3_4";

/// Creates the files, or removes those after `-`, and surveys the result. `--wal-dir` is a word, too.
fn survey_of(words: &[&str]) -> Survey {
    let scratch = ScratchDir::new("survey");
    let (data_dir, wal_dir) = (scratch.0.join("server/db/etcd"), scratch.0.join("server/db/wal"));
    fs::create_dir_all(&data_dir).expect("creates");

    let mut flag = None;
    for word in words.iter().flat_map(|words| words.split_whitespace()) {
        if word == "--wal-dir" {
            flag = Some(&*wal_dir);
        } else if let Some(name) = word.strip_prefix('-') {
            crate::disk::remove_if_there(&data_dir.join(name)).expect("removes");
        } else if let Some((name, target)) = word.split_once("->") {
            symlink(target, data_dir.join(name)).expect("links");
        } else {
            let (name, content) = word.split_once('=').unwrap_or((word, ""));
            let path = data_dir.join(name);
            fs::create_dir_all(path.parent().expect("has one")).expect("creates");
            fs::write(path, content.replace('_', " ").replace(';', "\n")).expect("writes");
        }
    }
    survey(&DataDirLayout::resolve(&data_dir, flag))
}

/// The name of a conflict's variant.
fn name(conflict: &Conflict) -> String {
    format!("{conflict:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}

#[test]
fn each_state_is_recognized() {
    let former = "etchd/log/0000000000000001.log";
    let examples: &[(DataDirState, &[&str])] = &[
        (DataDirState::Empty, &[]),
        (DataDirState::Empty, &["member/etchd/LOCK member/etchd-mirror member/snap/db/README"]),
        (
            DataDirState::Empty,
            &["member/wal/LOCK member/wal/lost+found member/received-snapshot/db imported/member/snap/db"],
        ),
        (DataDirState::Etcd, &[ETCD]),
        (DataDirState::Etcd, &[ETCD, "member/unfinished-takeover/etchd/LOCK unfinished-import/source"]),
        (DataDirState::Etcd, &["--wal-dir member/snap/db=bolt ../wal/0-0.wal"]),
        (
            DataDirState::TakeoverStaged,
            &["member/unfinished-takeover/etchd/LOCK member/snap/db/README member/wal/0-0.wal"],
        ),
        (DataDirState::TakeoverStaged, &[former, "unfinished-import/source member/wal/0-0.wal"]),
        (DataDirState::Installing, &[MEMBER, ACCEPTED, "-member/etchd/raft"]),
        (DataDirState::Installing, &[MEMBER, ACCEPTED, "-member/etchd"]),
        (DataDirState::Installing, &[MEMBER, "member/received-snapshot/ready=corrupt"]),
        (DataDirState::FormerLayout, &[former]),
        (DataDirState::FormerLayout, &[former, "member/etchd/log/0000000000000001.log"]),
        (
            DataDirState::FormerLayout,
            &[former, "member/etchd/other member/snap/db=The_data_here_belongs_to_etchd_and_lies_in"],
        ),
        (DataDirState::Repairing, &[MEMBER, "member/repair -member/etchd/raft"]),
        (DataDirState::Repairing, &[MEMBER, SEPARATE, "--wal-dir -../wal ../wal/0000000000000000.entries"]),
        (DataDirState::Imported, &[IMPORTED]),
        (DataDirState::Imported, &[IMPORTED, "--wal-dir"]),
        (DataDirState::Imported, &[IMPORTED, "--wal-dir ../wal/0000000000000001.entries=imported"]),
        (DataDirState::Member, &[MEMBER]),
        (DataDirState::Member, &[MEMBER, SEPARATE, "--wal-dir"]),
        (DataDirState::Member, &[MEMBER, MANIFEST, "-member/etchd/raft"]),
        (
            DataDirState::Member,
            &[MEMBER, "member/etchd/generation-7=5; member/etchd/log/0000000000000001.log"],
        ),
        (
            DataDirState::Member,
            &[MEMBER, SEPARATE, "member/etchd/raft/0000000000000001.entries member/etchd/raft/generation=7"],
        ),
        (
            DataDirState::Member,
            &[MEMBER, "member/etchd/generation-18446744073709551615 member/etchd/raft/0000000000000002.log"],
        ),
        (
            DataDirState::Member,
            &[MEMBER, "member/etchd/generation-7=5;3; member/etchd/generation-5 member/etchd/generation-2"],
        ),
        (DataDirState::Member, &[MEMBER, "member/etchd/generation-7=1 member/etchd/generation-5"]),
        (DataDirState::Member, &[MEMBER, "name member/snap/unfinished-rollback/db"]),
        (DataDirState::Member, &[MEMBER, "-member/snap/db member/snap/placeholder.tmp"]),
        (
            DataDirState::Member,
            &[MEMBER, "-member/snap member/etchd-mirror=wal/_holds_a_copy_of_etchd member/wal/0-0.wal"],
        ),
    ];
    for (state, files) in examples {
        assert_eq!(classify(&survey_of(files)), Ok(*state), "{files:?}");
    }
}

#[test]
fn each_conflict_is_recognized() {
    let examples: &[(&str, &[&str])] = &[
        (
            "UnfinishedRollback",
            &["member/snap/db/README member/snap/unfinished-rollback/db member/rolled-back/LOCK"],
        ),
        ("Unreadable", &[MEMBER, "-member/etchd/log-path member/etchd/log-path/directory"]),
        ("Rke2", &[ETCD, "name"]),
        ("OnlyMirror", &["member/etchd-mirror=wal/_holds_a_copy_of_etchd member/wal/0-0.wal"]),
        ("OwnMissing", &[MEMBER, "-member/etchd"]),
        ("LinkedDatabase", &[ETCD, "-member/snap/db member/snap/db->elsewhere"]),
        ("TwoEtcdWals", &[ETCD, "--wal-dir ../wal/0-0.wal"]),
        ("UnfinishedImport", &["member/unfinished-import/source --wal-dir ../wal/0000000000000001.entries"]),
        ("WalWithoutData", &["--wal-dir ../wal/0000000000000001.entries"]),
        ("WalWithoutData", &["--wal-dir ../wal/0-0.wal"]),
        ("EtcdBesideOwn", &[MEMBER, "-member/snap/db", ETCD]),
        ("EtcdBesideOwn", &[MEMBER, "member/snap/db/backup.db"]),
        ("EtcdBesideOwn", &[MEMBER, "member/snap/1-2.snap"]),
        ("OlderWal", &[MEMBER, SEPARATE, "--wal-dir ../wal/generation=6"]),
        ("OlderCopy", &[MEMBER, "member/etchd/generation=6 member/etchd/generation-6"]),
        ("OlderCopy", &[MEMBER, "member/etchd-mirror=No_data_of_etcd"]),
        ("OlderCopy", &[MEMBER, ACCEPTED, "member/etchd/generation=6"]),
        ("TwoHistories", &[MEMBER, "member/etchd/generation-7=5;3; member/etchd/generation-4"]),
        ("TwoWals", &[MEMBER, "member/etchd/log/0000000000000002.log"]),
        ("TwoWals", &[MEMBER, SEPARATE, "--wal-dir ../wal/0000000000000001.log"]),
        ("LeftoverWal", &[MEMBER, SEPARATE, "member/etchd/raft/0000000000000001.entries"]),
        ("PlaceholderDeleted", &[MEMBER, "-member/snap"]),
        ("TwoStates", &[MEMBER, "etchd/log/0000000000000001.log"]),
        ("ForeignWal", &[IMPORTED, "--wal-dir ../wal/0000000000000001.entries=earlier"]),
        ("WalMissing", &[MEMBER, "-member/etchd/raft"]),
        ("WalMissing", &[MEMBER, MANIFEST, SEPARATE]),
        ("WalMissing", &[MEMBER, MANIFEST, SEPARATE, "--wal-dir -../wal"]),
    ];
    for (expected, files) in examples {
        assert_eq!(
            classify(&survey_of(files)).map_err(|conflict| name(&conflict)),
            Err((*expected).to_owned()),
            "{files:?}"
        );
    }
}

#[test]
fn a_salvage_reports_every_conflict_and_accepts_no_foreign_wal() {
    let salvage = |files| {
        let names =
            |(_, conflicts): (_, Vec<Conflict>)| conflicts.iter().map(name).collect::<Vec<_>>().join(" ");
        classify_for_salvage(&survey_of(files)).map(names).map_err(|conflict| name(&conflict))
    };
    assert_eq!(
        salvage(&[MEMBER, "-member/snap member/etchd/generation=6"]),
        Ok("OlderCopy PlaceholderDeleted".into())
    );
    assert_eq!(salvage(&[MEMBER, SEPARATE, "-member/snap"]), Err("WalMissing".into()));
    assert_eq!(
        salvage(&[IMPORTED, "member/wal/0-0.wal --wal-dir ../wal/0000000000000001.entries"]),
        Err("ForeignWal".into())
    );
}
