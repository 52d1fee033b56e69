//! Model-checks version lists with their writer and one reader, in every interleaving.

use ::loom::thread;

use super::super::versions::{ChunkChain, EntryRef, KeyEntry, UnlinkedMemory};
use super::super::{KeyVersion, RecordAddress};
use etchd_stdx::append::PageSource;
use etchd_stdx::mesh::{EpochReader, Publisher, published};
use etchd_stdx::pool::MemoryPool;
use etchd_stdx::sync::check;
use etchd_stdx::types::Revision;

const fn live(main: Revision) -> KeyVersion {
    KeyVersion { main, create: main, version: main * 10, lease: main * 100, addr: RecordAddress(main as u64) }
}

const fn tombstone(main: Revision) -> KeyVersion {
    KeyVersion { create: 0, version: 0, lease: 0, ..live(main) }
}

fn heap() -> MemoryPool {
    MemoryPool::new(PageSource::HEAP)
}

/// An entry as the store owns it, with the epochs that guard unlinked chunks. The published value is the newest
/// revision that readers may request.
struct Stage {
    entry: EntryRef,
    publisher: Publisher<Revision, UnlinkedMemory>,
}

fn stage(versions: &[KeyVersion]) -> (Stage, EntryRef, EpochReader<Revision>) {
    let entry = EntryRef::alloc(b"k", versions[0], &heap());
    versions[1..].iter().for_each(|version| _ = entry.entry().append(*version, &heap()));
    let newest = entry.entry().newest().main;
    let (publisher, mut readers) = published(newest, 1);
    (Stage { entry, publisher }, entry, readers.pop().expect("one was made"))
}

impl Stage {
    fn cut(&mut self, up_to: Revision, former: Revision) -> bool {
        let mut cut: Vec<ChunkChain> = Vec::new();
        let kept = self.entry.entry().cut(up_to, former, &mut cut, &heap()).kept;
        for chain in cut {
            self.publisher.retire(UnlinkedMemory::Chunks { _chain: chain });
        }
        self.publisher.collect();
        kept
    }

    fn end(mut self, reader: EpochReader<Revision>) {
        drop(reader);
        self.publisher.collect();
        drop(UnlinkedMemory::Entry { entry: self.entry });
    }
}

fn assert_at(entry: KeyEntry<'_>, revision: Revision, expected: Option<KeyVersion>) {
    let got = entry.at(revision).filter(KeyVersion::is_live);
    assert_eq!(got, expected.filter(KeyVersion::is_live), "at {revision}");
}

/// Appends during a read: the reader finds the complete version of its revision while newer ones are added, to the
/// same chunk and to new ones. With a new view it also finds the new one.
#[test]
fn a_reader_sees_its_revision_while_newer_come() {
    check(3, || {
        let (mut stage, entry, mut reader) = stage(&[live(1), live(2)]);
        let thread = thread::spawn(move || {
            for _ in 0..2 {
                let views = reader.enter();
                let newest = *views.load();
                for revision in 1..=newest {
                    assert_at(entry.entry(), revision, Some(live(revision)));
                }
            }
            reader
        });
        // The chunk has four slots, and this version goes into it.
        stage.entry.entry().append(live(3), &heap());
        stage.publisher.publish(3);
        let reader = thread.join().expect("the reader ends");
        stage.end(reader);
    });
}

/// Appends during a read, where the list needs its first chunk.
#[test]
fn a_reader_sees_its_revision_while_the_list_grows_a_chunk() {
    check(3, || {
        let (mut stage, entry, mut reader) = stage(&[live(1)]);
        let thread = thread::spawn(move || {
            let views = reader.enter();
            for revision in 1..=*views.load() {
                assert_at(entry.entry(), revision, Some(live(revision)));
            }
            drop(views);
            reader
        });
        stage.entry.entry().append(live(2), &heap());
        stage.publisher.publish(2);
        let reader = thread.join().expect("the reader ends");
        stage.end(reader);
    });
}

/// Cuts during a read: every revision at or above `up_to` reads the same during a cut, for every shape of the list
/// and of the cut, and no chunk is freed while the reader uses it.
#[test]
fn a_cut_takes_nothing_from_readers_above_its_bound() {
    // The first version is stored inline in the entry. The chunks are [2, 3, 4, 5] and [6].
    const LISTS: [&[KeyVersion]; 5] = [
        &[live(1), live(2), live(3), live(4), live(5), live(6)],
        // The tombstone is the newest version at `up_to`, so older versions must not become visible.
        &[live(1), tombstone(2), live(4), live(5)],
        &[live(1), live(2), live(3), live(4), tombstone(5), live(6)],
        &[live(1), tombstone(2), live(3)],
        &[tombstone(1), live(2), live(3)],
    ];
    for (list, bounds) in LISTS.into_iter().zip([&[3, 5][..], &[2, 3], &[4, 5], &[2], &[1, 2]]) {
        for up_to in bounds.iter().copied() {
            check(2, move || {
                let (mut stage, entry, mut reader) = stage(list);
                let thread = thread::spawn(move || {
                    let views = reader.enter();
                    for revision in up_to..=*views.load() {
                        let expected = list.iter().rev().find(|version| version.main <= revision);
                        assert_at(entry.entry(), revision, expected.copied());
                    }
                    drop(views);
                    reader
                });
                assert!(stage.cut(up_to, 0));
                let reader = thread.join().expect("the reader ends");
                stage.end(reader);
            });
        }
    }
}

/// Moves a record while it is looked up: the reader sees either the old address or the new one. If it sees
/// the new one, it also sees the record there.
#[test]
fn an_address_swings_as_a_whole() {
    use etchd_stdx::append::{BufAppender, PageSource, SlotDirectory};
    use std::sync::Arc;
    check(3, || {
        let (stage, entry, mut reader) = stage(&[live(1)]);
        let directory: Arc<SlotDirectory<_>> = Arc::default();
        let mut first = BufAppender::new(1, PageSource::HEAP);
        first.append(&[b"r"]);
        directory.set(1, Arc::clone(first.buffer()));
        let thread = {
            let directory = Arc::clone(&directory);
            thread::spawn(move || {
                let views = reader.enter();
                let version = entry.entry().at(*views.load()).expect("it is there");
                let segment = directory.get(version.addr.0 as u32).expect("an address leads to a segment");
                assert_eq!(segment.bytes(), b"r", "the record is there before its address");
                drop(views);
                reader
            })
        };
        let mut second = BufAppender::new(1, PageSource::HEAP);
        directory.set(2, Arc::clone(second.buffer()));
        second.append(&[b"r"]);
        assert_eq!(stage.entry.entry().repoint_version(1, RecordAddress(1), RecordAddress(2)), (true, 1));
        let reader = thread.join().expect("the reader ends");
        stage.end(reader);
    });
}
