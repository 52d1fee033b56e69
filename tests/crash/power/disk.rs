//! A disk that records everything that is written to it, and what it may contain after a power cut.
//!
//! The disk is a file in our own FUSE file system, and backs a loop device. The record has all writes and flushes
//! in order. One run therefore yields any number of power cuts, each with a known history.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};

use etchd_stdx::prng::Prng;

use super::fuse::{Content, OneFile};

const BLOCK_BYTES: usize = 4_096;
const SECTOR_BYTES: usize = 512;

type Block = Arc<[u8; BLOCK_BYTES]>;

/// A shared block of zeros, which new WAL segments consist of.
static ZEROS: LazyLock<Block> = LazyLock::new(|| Arc::new([0; BLOCK_BYTES]));

/// The content of a disk. Copies share their blocks.
#[derive(Clone, Default)]
pub(crate) struct Medium {
    /// The blocks that are not all zero, by their numbers.
    blocks: HashMap<u64, Block>,
}

impl Medium {
    fn read(&self, offset: u64, bytes: usize) -> Vec<u8> {
        let mut read = vec![0; bytes];
        for (number, range, at) in parts(offset, bytes) {
            if let Some(block) = self.blocks.get(&number) {
                read[at..at + range.len()].copy_from_slice(&block[range]);
            }
        }
        read
    }

    fn write(&mut self, number: u64, block: Block) {
        if *block == [0; BLOCK_BYTES] {
            self.blocks.remove(&number);
        } else {
            self.blocks.insert(number, block);
        }
    }

    /// Writes the content into a file.
    pub(crate) fn save(&self, path: &Path) -> io::Result<()> {
        let file = File::create(path)?;
        file.set_len(Recorder::BYTES)?;
        self.blocks
            .iter()
            .try_for_each(|(number, block)| file.write_all_at(&block[..], number * BLOCK_BYTES as u64))
    }

    fn block(&self, number: u64) -> [u8; BLOCK_BYTES] {
        self.blocks.get(&number).map_or([0; BLOCK_BYTES], |block| **block)
    }
}

/// The blocks that a range of the disk touches: the number of each block, the range within the block, and the
/// offset within the whole range.
fn parts(offset: u64, bytes: usize) -> impl Iterator<Item = (u64, Range<usize>, usize)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let at = offset + done as u64;
        let begin = (at % BLOCK_BYTES as u64) as usize;
        let length = (bytes - done).min(BLOCK_BYTES - begin);
        let part = (at / BLOCK_BYTES as u64, begin..begin + length, done);
        done += length;
        (length > 0).then_some(part)
    })
}

enum Op {
    Write(u64, Block),
    /// All earlier writes are durable.
    Flush,
}

/// Everything that happened to a disk.
pub(crate) struct Record {
    first: Medium,
    last: Medium,
    ops: Vec<Op>,
}

impl Record {
    /// The content of the disk if nothing is lost.
    pub(crate) fn last(&self) -> &Medium {
        &self.last
    }

    /// Picks a random moment for a power cut. Each interval between two flushes is equally likely, however much
    /// was written in it. Half of the picks are restricted to intervals with more than one block, because these
    /// may reach the disk in any order.
    pub(crate) fn moment(&self, random: &mut Prng) -> u64 {
        let mut begin = 0;
        let mut windows = Vec::new();
        for (index, op) in (0..).zip(&self.ops) {
            if matches!(op, Op::Flush) {
                windows.push(begin..=index);
                begin = index + 1;
            }
        }
        if random.chance(1, 2) {
            windows.retain(|window| window.end() - window.start() > 1);
        }
        let window = &windows[random.below(windows.len() as u64) as usize];
        window.start() + random.below(window.end() - window.start() + 1)
    }

    /// What the disk may contain after a power cut at this moment. Everything that was flushed is there, and
    /// each sector that was written later may be there or not. Also returns the number of writes that may
    /// have been lost.
    pub(crate) fn cut(&self, moment: u64, random: &mut Prng) -> (Medium, usize) {
        let before = &self.ops[..moment as usize];
        let flushed = before.iter().rposition(|op| matches!(op, Op::Flush)).unwrap_or(0);
        let mut medium = self.first.clone();
        let (kept_of_4, tears) = (random.below(5), random.chance(1, 2));
        for (index, op) in before.iter().enumerate() {
            let Op::Write(number, block) = op else { continue };
            if index < flushed {
                medium.write(*number, Arc::clone(block));
            } else if tears && !is_whole(*number, block) {
                let mut torn = medium.block(*number);
                for at in (0..BLOCK_BYTES).step_by(SECTOR_BYTES) {
                    if random.chance(kept_of_4, 4) {
                        torn[at..at + SECTOR_BYTES].copy_from_slice(&block[at..at + SECTOR_BYTES]);
                    }
                }
                medium.write(*number, Arc::new(torn));
            } else if random.chance(kept_of_4, 4) {
                medium.write(*number, Arc::clone(block));
            }
        }
        (medium, before.len() - flushed)
    }
}

/// True for blocks that ext4 itself expects to be written atomically: its superblock and its journal blocks.
fn is_whole(number: u64, block: &Block) -> bool {
    const JOURNAL_MAGIC: [u8; 4] = 0xc03b_3998_u32.to_be_bytes();
    number == 0 || block.starts_with(&JOURNAL_MAGIC)
}

#[derive(Default)]
pub(crate) struct State {
    now: Medium,
    ops: Vec<Op>,
}

/// The record so far. All clones share one record.
#[derive(Clone, Default)]
pub(crate) struct Recorder(Arc<Mutex<State>>);

impl Recorder {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The current moment, as a position in the record. Every response that a client has received so far relies on
    /// flushes before this moment.
    pub(crate) fn now(&self) -> u64 {
        self.state().ops.len() as u64
    }
}

impl Content for Recorder {
    const BYTES: u64 = 512 << 20;

    fn read(&mut self, offset: u64, bytes: usize) -> Vec<u8> {
        self.state().now.read(offset, bytes)
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) {
        let mut state = self.state();
        for (number, range, at) in parts(offset, bytes.len()) {
            let mut block = state.now.block(number);
            let part = &bytes[at..at + range.len()];
            block[range].copy_from_slice(part);
            let block = if block == [0; BLOCK_BYTES] { Arc::clone(&ZEROS) } else { Arc::new(block) };
            state.now.write(number, Arc::clone(&block));
            state.ops.push(Op::Write(number, block));
        }
    }

    fn sync(&mut self) {
        self.state().ops.push(Op::Flush);
    }
}

/// A disk that is in use.
pub(crate) struct Disk {
    first: Medium,
    recorder: Recorder,
    file: OneFile,
}

impl Disk {
    /// Creates a disk with this content, as a file below `space`.
    ///
    /// # Errors
    /// The reason why this machine or user can't do it.
    pub(crate) fn new(space: &Path, medium: Medium) -> io::Result<Disk> {
        let directory = space.join("disk");
        fs::create_dir_all(&directory)?;
        let recorder = Recorder::default();
        recorder.state().now = medium.clone();
        let file = OneFile::new(&directory, recorder.clone())?;
        Ok(Disk { first: medium, recorder, file })
    }

    /// The path of the file.
    pub(crate) fn image(&self) -> PathBuf {
        self.file.path()
    }

    /// The recorder of this disk.
    pub(crate) fn recorder(&self) -> Recorder {
        self.recorder.clone()
    }

    /// Removes the disk, which must no longer be in use, and returns its record.
    pub(crate) fn take_away(self) -> Record {
        drop(self.file);
        let State { now, ops } = std::mem::take(&mut *self.recorder.state());
        Record { first: self.first, last: now, ops }
    }
}
