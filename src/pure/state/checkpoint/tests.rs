//! Tests that write a key space, corrupt its files, and read it again.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::*;
use crate::api::requests::Permission;
use crate::auth::{AuthState, PasswordHash, Role, User};
use etchd_consensus::cluster::{Member, RemovedMembers};
use etchd_consensus::wal::{RecoveryStart, WalIdentity};
use etchd_stdx::append::{BufAppender, PageSource};
use etchd_stdx::prng::Prng;
use etchd_stdx::types::{LogIndex, Revision, Term};
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_stdx::workers::Workers;
use etchd_store::files::{FileJob, FileName, NoSpace};
use etchd_store::mvcc::{
    HashWalk, KeyRange, KvView, LogCursor, RangeQuery, RangeWalk, SegmentCorruption, Store,
};

const IDENTITY: WalIdentity = WalIdentity { cluster_id: 3, member_id: 4 };

/// A disk that completes each job at once.
#[derive(Clone, Default)]
struct Disk(BTreeMap<FileName, Vec<u8>>);

impl Disk {
    fn names(&self) -> Vec<FileName> {
        self.0.keys().copied().collect()
    }

    fn carry_out(&mut self, job: FileJob) {
        match job {
            FileJob::Write { files, .. } => {
                for (name, content) in files {
                    assert!(
                        !matches!(name, FileName::Manifest(_)),
                        "a manifest gets its name when all is durable"
                    );
                    content.with_bytes(|bytes| self.0.insert(name, bytes.to_vec()));
                }
            }
            FileJob::Rename { source, target } => {
                let content = self.0.remove(&source).expect("was written before");
                self.0.insert(target, content);
            }
            FileJob::SyncNames => {}
            FileJob::Remove { name, .. } => drop(self.0.remove(&name)),
            FileJob::MakeLogSegment { .. }
            | FileJob::RemoveLogSegment { .. }
            | FileJob::WriteEndMark { .. }
            | FileJob::MakeReserve { .. }
            | FileJob::FreeReserve
            | FileJob::Check { .. }
            | FileJob::Find { .. }
            | FileJob::KeepEvidence { .. }
            | FileJob::WriteRepairMarker(_)
            | FileJob::Map { .. }
            | FileJob::WriteVerdict(_)
            | FileJob::Receive(_) => panic!("not a checkpoint's"),
        }
    }

    /// Runs all remaining jobs.
    fn finish(&mut self, checkpointer: &mut Checkpointer) {
        let mut durable = 0;
        while let Some(job) = checkpointer.poll_job(false) {
            self.carry_out(job);
            durable += u32::from(checkpointer.handle_done(Ok(())) != CheckpointJobResult::Step);
        }
        assert_eq!(durable, 1, "one checkpoint was in progress");
    }

    fn bytes(&self) -> usize {
        self.0.values().map(Vec::len).sum()
    }

    /// Runs all remaining jobs on a disk of `capacity` bytes, and returns the checkpoint's result.
    fn finish_within(&mut self, checkpointer: &mut Checkpointer, capacity: usize) -> CheckpointJobResult {
        let mut ended = CheckpointJobResult::Step;
        while let Some(job) = checkpointer.poll_job(false) {
            let mut after = self.clone();
            after.carry_out(job);
            let has_space = after.bytes() <= capacity.max(self.bytes());
            if has_space {
                *self = after;
            }
            let done = checkpointer.handle_done(if has_space { Ok(()) } else { Err(NoSpace) });
            ended = if done == CheckpointJobResult::Step { ended } else { done };
        }
        ended
    }

    fn restore(&self) -> Result<RestoredState, CorruptFile> {
        let names = self.names();
        let Some(newest) = CheckpointReader::newest(&names) else {
            return Ok(RestoredState::empty(1, PageSource::HEAP, &names));
        };
        let mut restore = CheckpointReader::new(newest, &self.0[&newest], 1, PageSource::HEAP)?;
        restore.add_state(&self.0[&FileName::State(newest.number())])?;
        for (nth, name, _) in restore.next_segments() {
            let mut appender = BufAppender::new(self.0[&name].len(), PageSource::HEAP);
            appender.append(&[&self.0[&name]]);
            restore.add_segment(restore.scan(nth).finish(Arc::clone(appender.buffer())))?;
        }
        Ok(restore.finish(&names, Workers::ALONE))
    }
}

fn snapshot(store: &mut Store, replicated: ReplicatedState, index: u64) -> StateSnapshot {
    let applied = (Term(2), LogIndex(index));
    StateSnapshot {
        identity: IDENTITY,
        applied,
        kv: store.seal_for_checkpoint(),
        replicated,
        log: RecoveryStart::WHOLE,
    }
}

/// Everything that readers can see from the compact revision on.
fn seen(view: &KvView) -> Vec<String> {
    let mut seen = vec![format!("{} {} {}", view.revision(), view.compact_revision(), view.live_keys())];
    let first = view.compact_revision().max(1);
    let mut cursor = LogCursor::at(first);
    while let Some(record) = view.next_record(&mut cursor) {
        seen.push(format!("{record:?} {}.{} {}", record.create(), record.version(), record.lease()));
    }
    for revision in [first, first.midpoint(view.revision()), view.revision()] {
        let query = RangeQuery::plain(KeyRange::From(bytes::Bytes::from_static(b"\0")), revision);
        let SliceStep::Done(found) = RangeWalk::new(query).step(view, &mut WorkBudget::new(u32::MAX)) else {
            panic!("there is work enough")
        };
        seen.push(format!("{} at {revision}: {:?}", found.count, found.records));
        let SliceStep::Done(hash) = HashWalk::new(view, revision).step(view, &mut WorkBudget::new(u32::MAX))
        else {
            panic!("there is work enough")
        };
        seen.push(format!("hash {hash}"));
    }
    seen
}

fn change(store: &mut Store, prng: &mut Prng) {
    for _ in 0..1 + prng.below(3) {
        let key = format!("key{}", prng.below(12));
        if prng.chance(1, 3) {
            store.delete(key.as_bytes());
        } else {
            store.put(key.as_bytes(), &vec![b'v'; prng.below(200) as usize], 0);
        }
    }
    store.end_txn();
}

/// A checkpoint can be taken at any time, even in the middle of cleaning and with segments that are mostly dead.
/// The restored state must be equal, and behave the same afterwards.
#[test]
fn what_is_restored_looks_and_goes_on_the_same() {
    for seed in 0..3 {
        let mut prng = Prng::new(seed);
        let (mut disk, mut checkpointer) = (Disk::default(), Checkpointer::default());
        let mut store = Store::new(1);
        store.set_segment_bytes(1_500);
        for round in 1..60 {
            (0..prng.below(12)).for_each(|_| change(&mut store, &mut prng));
            let span = store.revision() - store.compact_revision();
            if span > 5 && prng.chance(1, 2) {
                store.compact(store.revision() - prng.below(5) as Revision);
            }
            let slice = WorkBudget::new(prng.below(150) as u32);
            let up_to = store.compact_revision();
            _ = store.clean(up_to, prng.chance(1, 4), &mut { slice });
            drop(store.take_retired());
            if prng.chance(1, 3) {
                continue;
            }
            checkpointer.begin(snapshot(&mut store, ReplicatedState::default(), round));
            let expected = seen(&store.view());
            // Changes after the cut must not affect the checkpoint.
            let mut later = Prng::new(round);
            (0..3).for_each(|_| change(&mut store, &mut later));
            disk.finish(&mut checkpointer);
            let restored = disk.restore().expect("nothing is damaged");
            assert_eq!(restored.applied, (Term(2), LogIndex(round)));
            let mut again = restored.store;
            again.set_segment_bytes(1_500);
            assert_eq!(seen(&again.view()), expected, "seed {seed}, round {round}");
            let mut later = Prng::new(round);
            (0..3).for_each(|_| change(&mut again, &mut later));
            assert_eq!(seen(&again.view()), seen(&store.view()), "seed {seed}, round {round}, later");
            if prng.chance(1, 2) {
                store = again;
                checkpointer = restored.checkpointer;
            }
        }
        // In the end only live data is left, in memory and on disk.
        change(&mut store, &mut prng);
        store.put(b"last", b"v", 0);
        store.end_txn();
        store.compact(store.revision());
        let up_to = store.revision();
        while store.clean(up_to, true, &mut WorkBudget::new(100)) != SliceStep::Done(()) {}
        let bytes = store.bytes();
        assert_eq!(bytes.total, bytes.retained);
        checkpointer.begin(snapshot(&mut store, ReplicatedState::default(), 1_000));
        disk.finish(&mut checkpointer);
        let records = disk.0.iter().filter(|(name, _)| matches!(name, FileName::Records(_)));
        let on_disk: usize = records.map(|(_, content)| content.len() - 4_096).sum();
        assert_eq!(on_disk as u64, bytes.total, "seed {seed}");
        assert_eq!(disk.restore().expect("whole").store.bytes(), bytes);
    }
}

#[test]
fn cleaning_frees_the_space_wherever_a_restart_interrupts_it() {
    let (mut disk, mut checkpointer, mut store) = (Disk::default(), Checkpointer::default(), Store::new(1));
    store.set_segment_bytes(5_000);
    (0..200).for_each(|_| _ = (store.put(b"key", &[b'v'; 1_000], 0), store.end_txn()));
    let up_to = store.revision();
    store.compact(up_to);
    while store.clean(up_to, false, &mut WorkBudget::new(10)) == SliceStep::More {
        checkpointer.begin(snapshot(&mut store, ReplicatedState::default(), 1));
        disk.finish(&mut checkpointer);
        let mut again = disk.restore().expect("is whole").store;
        while again.clean(up_to, false, &mut WorkBudget::new(1_000)) == SliceStep::More {}
        assert!(again.bytes().total < 15_000, "{:?}", again.bytes());
    }
}

/// Deletes that are spread over all segments leave no file without live records.
#[test]
fn a_store_that_has_filled_its_disk_shrinks_in_steps() {
    let (mut disk, mut checkpointer, mut store) = (Disk::default(), Checkpointer::default(), Store::new(1));
    store.set_segment_bytes(50_000);
    let keys = || (0..2_000).map(|number| (number % 10, format!("{number}").into_bytes()));
    keys().for_each(|(_, key)| _ = (store.put(&key, &[b'v'; 1_000], 0), store.end_txn()));
    checkpointer.begin(snapshot(&mut store, ReplicatedState::default(), 1));
    disk.finish(&mut checkpointer);
    let capacity = disk.bytes() + 150_000;
    let mut checkpoints = 0;
    // The second compaction runs while segments of the first still wait to be written.
    for (tenths, most) in [(0..6, 2), (6..7, 20)] {
        keys().filter(|(tenth, _)| tenths.contains(tenth)).for_each(|(_, key)| _ = store.delete(&key));
        let revision = store.end_txn();
        store.compact(revision);
        while store.clean(revision, true, &mut WorkBudget::new(1_000)) != SliceStep::Done(()) {}
        for _ in 0..most {
            checkpoints += 1;
            checkpointer.begin(snapshot(&mut store, ReplicatedState::default(), 1 + checkpoints));
            match disk.finish_within(&mut checkpointer, capacity) {
                CheckpointJobResult::Durable(_) => {
                    store.retain_usable_originals(|file| checkpointer.has_file(file))
                }
                CheckpointJobResult::TooLarge => continue,
                other => panic!("{other:?} at checkpoint {checkpoints}"),
            }
            assert!(
                seen(&disk.restore().expect("is whole").store.view()) == seen(&store.view()),
                "{checkpoints}"
            );
            if !checkpointer.is_deferring_segments() {
                break;
            }
        }
        assert_eq!(
            checkpointer.is_deferring_segments(),
            tenths.start == 0,
            "after {checkpoints} checkpoints"
        );
    }
    assert!(disk.bytes() < capacity * 2 / 5, "{} of {capacity}", disk.bytes());
    assert_eq!(disk.restore().expect("is whole").store.bytes(), store.bytes());
}

/// Records die, and segments are rewritten again or found corrupt, while their originals stand in for them.
#[test]
fn originals_stand_in_for_segments_without_space() {
    let mut stood_in = 0;
    for seed in 0..4 {
        let mut prng = Prng::new(seed);
        let (mut disk, mut checkpointer, mut store) =
            (Disk::default(), Checkpointer::default(), Store::new(1));
        store.set_segment_bytes(1_500);
        for round in 1..100 {
            for _ in 0..prng.below(30) {
                let key = format!("{}", prng.below(200));
                if prng.chance(1, 4) {
                    store.delete(key.as_bytes());
                } else {
                    store.put(key.as_bytes(), &vec![b'v'; prng.below(100) as usize], 0);
                }
                store.end_txn();
            }
            if store.revision() > store.compact_revision() {
                store.compact(store.revision());
            }
            let mut slice = WorkBudget::new(prng.below(1_500) as u32);
            _ = store.clean(store.compact_revision(), prng.chance(1, 2), &mut slice);
            drop(store.take_retired());
            if let Some(name @ FileName::Records(file)) =
                disk.names().into_iter().nth(prng.below(100) as usize)
            {
                disk.0.get_mut(&name).expect("is listed").fill(0);
                store.replace_file(file);
            }
            checkpointer.begin(snapshot(&mut store, ReplicatedState::default(), round));
            let capacity = disk.bytes() + prng.below(30_000) as usize;
            if let CheckpointJobResult::Durable(_) = disk.finish_within(&mut checkpointer, capacity) {
                store.retain_usable_originals(|file| checkpointer.has_file(file));
                let mut again = disk.restore().expect("no damaged file is named").store;
                assert!(seen(&again.view()) == seen(&store.view()), "seed {seed}, round {round}");
                assert_eq!(again.bytes().retained, store.bytes().retained, "seed {seed}, round {round}");
                stood_in += u32::from(checkpointer.is_deferring_segments());
            }
        }
    }
    assert!(stood_in > 20, "{stood_in}");
}

fn auth(is_enabled: bool) -> AuthState {
    let permission = Permission { perm_type: 2, key: "a".into(), range_end: "c".into() };
    let role = Role { name: "r".into(), permissions: vec![permission, Permission::default()] };
    let user = |name: &str, roles: &[&str]| User {
        name: name.into(),
        password: PasswordHash("$2a$10$".into()),
        roles: roles.iter().map(|role| (*role).into()).collect(),
        no_password: name == "v",
    };
    AuthState::restore(is_enabled, 5, vec![user("root", &["r", "root"]), user("v", &[])], vec![role])
}

fn parts(auth: &AuthState) -> (bool, u64, Vec<&User>, Vec<&Role>) {
    (auth.is_enabled(), auth.revision(), auth.users().collect(), auth.roles().collect())
}

/// Releases without authentication read only version 1.
#[test]
fn a_state_that_requires_users_has_its_own_version() {
    for (is_enabled, version) in [(false, 1), (true, 2)] {
        let file = ReplicatedState { auth: auth(is_enabled), ..ReplicatedState::default() }.encode();
        assert_eq!(file[8], version);
        assert_eq!(parts(&ReplicatedState::decode(&file).expect("known").auth), parts(&auth(is_enabled)));
    }
}

#[test]
fn a_manifest_with_many_marks_has_them_as_lists() {
    let segment = |file: u64, step: usize| {
        let mut dead = etchd_store::revfile::DeadRecords::default();
        (4_096..8 << 20).step_by(step).for_each(|offset| dead.mark(offset));
        SegmentEntry { file, bytes: 8 << 20, dead: Some(Arc::new(dead)) }
    };
    let StateSnapshot { identity, applied, kv, log, .. } =
        snapshot(&mut Store::new(1), ReplicatedState::default(), 1);
    for (count, version, bytes) in [(100, 1, 4_000_000..4_500_000), (200, 3, 80_000..100_000)] {
        let segments = (0..count).map(|file| segment(file, if file == 0 { 48 } else { 100_000 })).collect();
        let manifest = Manifest { identity, applied, marks: kv.marks, segments, log };
        let file = manifest.encode();
        assert!(
            file[8] == version && bytes.contains(&file.len()),
            "version {}, {} bytes",
            file[8],
            file.len()
        );
        assert!(Manifest::decode(&file) == Ok(manifest));
    }
}

#[test]
fn leases_and_members_come_back() {
    let mut store = Store::new(1);
    let member = Member {
        id: 4,
        name: "m".into(),
        peer_urls: vec!["http://localhost:2380".into()],
        client_urls: vec![],
        is_learner: false,
    };
    let mut replicated = ReplicatedState {
        members: Arc::new(vec![member]),
        cluster_version: Some(Arc::from("3.7.0")),
        downgrade_target: Some(Arc::from("3.6.0")),
        auth: auth(true),
        removed_members: Arc::new(RemovedMembers { ids: vec![9, u64::MAX] }),
        ..ReplicatedState::default()
    };
    for (id, ttl) in [(7, 60), (-8, 5)] {
        replicated.leases.grant(id, ttl);
    }
    replicated.leases.checkpoint(7, 31);
    for (key, lease) in [("b", 7), ("a", 7), ("gone", 7), ("free", 0)] {
        store.put(key.as_bytes(), b"v", lease);
        store.end_txn();
    }
    store.delete(b"gone");
    store.end_txn();
    let (mut disk, mut checkpointer) = (Disk::default(), Checkpointer::default());
    checkpointer.begin(snapshot(&mut store, replicated.clone(), 9));
    disk.finish(&mut checkpointer);
    let again = disk.restore().expect("whole").replicated;
    assert_eq!((&again.members, &again.cluster_version), (&replicated.members, &replicated.cluster_version));
    assert_eq!(
        (again.downgrade_target, again.removed_members),
        (replicated.downgrade_target, replicated.removed_members)
    );
    assert_eq!(parts(&again.auth), parts(&replicated.auth));
    let leases: Vec<_> = again
        .leases
        .iter()
        .map(|lease| {
            (
                lease.id,
                lease.ttl,
                lease.remaining_ttl,
                lease.keys.iter().map(|(key, _)| key.clone()).collect(),
            )
        })
        .collect();
    let keys: Vec<bytes::Bytes> = vec!["a".into(), "b".into()];
    assert_eq!(leases, [(-8, 5, 0, vec![]), (7, 60, 31, keys)]);
}

/// If a checkpoint is interrupted at any step, the one before remains complete, and the new files are
/// removed.
#[test]
fn an_unfinished_checkpoint_changes_nothing() {
    let mut store = Store::new(1);
    store.set_segment_bytes(200);
    let mut prng = Prng::new(5);
    let (mut disk, mut checkpointer) = (Disk::default(), Checkpointer::default());
    (0..20).for_each(|_| change(&mut store, &mut prng));
    checkpointer.begin(snapshot(&mut store, ReplicatedState::default(), 1));
    disk.finish(&mut checkpointer);
    let before = seen(&store.view());
    for steps in 0.. {
        let (mut disk, restored) = (disk.clone(), disk.restore().expect("whole"));
        let (mut store, mut checkpointer) = (restored.store, restored.checkpointer);
        assert_eq!(seen(&store.view()), before);
        let mut prng = Prng::new(6);
        // This needs several batches of files.
        store.set_segment_bytes(200);
        (0..600).for_each(|_| change(&mut store, &mut prng));
        checkpointer.begin(snapshot(&mut store, ReplicatedState::default(), 2));
        let mut done = CheckpointJobResult::Step;
        for _ in 0..steps {
            disk.carry_out(checkpointer.poll_job(false).expect("is not over"));
            done = checkpointer.handle_done(Ok(()));
        }
        if done != CheckpointJobResult::Step {
            assert!(steps > 5);
            assert_eq!(seen(&disk.restore().expect("whole").store.view()), seen(&store.view()));
            break;
        }
        // The checkpoint ends here either because the disk is full or because the process ends. The last step
        // can't run out of space.
        let mut tidying = vec![disk.restore().expect("whole").checkpointer];
        assert!(checkpointer.poll_job(false).is_some());
        let is_renamed = disk.0.contains_key(&FileName::Manifest(2));
        if !is_renamed {
            assert_eq!(checkpointer.handle_done(Err(NoSpace)), CheckpointJobResult::NoSpace);
            tidying.push(checkpointer);
        }
        for mut checkpointer in tidying {
            let mut disk = disk.clone();
            while let Some(job) = checkpointer.poll_job(false) {
                disk.carry_out(job);
                assert_eq!(checkpointer.handle_done(Ok(())), CheckpointJobResult::Step);
            }
            let found = seen(&disk.restore().expect("whole").store.view());
            assert!(found == before || is_renamed, "after {steps} steps");
            let named = 2 + disk.0.keys().filter(|name| matches!(name, FileName::Records(_))).count();
            assert_eq!(disk.0.len(), named, "only what is named is left");
        }
    }
}

#[test]
fn corruption_is_named() {
    let mut store = Store::new(1);
    store.set_segment_bytes(300);
    let mut prng = Prng::new(5);
    let (mut disk, mut checkpointer) = (Disk::default(), Checkpointer::default());
    (0..20).for_each(|_| change(&mut store, &mut prng));
    checkpointer.begin(snapshot(&mut store, ReplicatedState::default(), 1));
    disk.finish(&mut checkpointer);
    for name in disk.names() {
        let bytes = disk.0[&name].len();
        for _ in 0..60 {
            let mut corrupt = disk.clone();
            let (byte, bit) = (prng.below(bytes as u64) as usize, prng.below(8));
            corrupt.0.get_mut(&name).expect("listed")[byte] ^= 1 << bit;
            let corruption = corrupt.restore().map(|_| ()).expect_err("a flipped bit is found");
            assert_eq!(corruption.file, name, "byte {byte}");
        }
        let mut short = disk.clone();
        short.0.get_mut(&name).expect("listed").truncate(bytes - 1);
        assert_eq!(short.restore().map(|_| ()).expect_err("is too short").file, name);
    }
    // These are valid bytes in a file with the wrong name.
    let names = disk.names();
    let records: Vec<_> = names.iter().filter(|name| matches!(name, FileName::Records(_))).collect();
    let mut swapped = disk.clone();
    let other = disk.0[records[1]].clone();
    swapped.0.insert(*records[0], other);
    let corruption = swapped.restore().map(|_| ()).expect_err("is another's");
    let CorruptionKind::Records(SegmentCorruption::Header(_)) = corruption.kind else {
        assert!(matches!(corruption.kind, CorruptionKind::Size { .. }), "{corruption:?}");
        return;
    };
}

/// A checkpoint that runs out of space leaves no files, and the next one writes the same segments again.
#[test]
fn a_second_attempt_writes_its_files_again() {
    let mut store = Store::new(1);
    change(&mut store, &mut Prng::new(3));
    let (mut disk, mut checkpointer) = (Disk::default(), Checkpointer::default());
    checkpointer.begin(snapshot(&mut store, ReplicatedState::default(), 1));
    disk.carry_out(checkpointer.poll_job(false).expect("records"));
    assert_eq!(checkpointer.handle_done(Ok(())), CheckpointJobResult::Step);
    assert!(checkpointer.poll_job(false).is_some());
    assert_eq!(checkpointer.handle_done(Err(NoSpace)), CheckpointJobResult::NoSpace);
    while let Some(job) = checkpointer.poll_job(false) {
        disk.carry_out(job);
        assert_eq!(checkpointer.handle_done(Ok(())), CheckpointJobResult::Step);
    }
    assert!(disk.0.is_empty());
    checkpointer.begin(snapshot(&mut store, ReplicatedState::default(), 2));
    disk.finish(&mut checkpointer);
    assert_eq!(seen(&disk.restore().expect("whole").store.view()), seen(&store.view()));
}
