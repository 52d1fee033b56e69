//! Fetches objects from backup storage, and unpacks their envelopes.

use std::io::{self, BufWriter, Write};
use std::os::fd::AsFd;

use bytes::Bytes;

use crate::envelope::{Identities, Unreadable, scratch_failed, scratch_file};
use crate::storage::BackupStorage;
use etchd_backup_core::changes::Changes;
use etchd_backup_core::names::Object;
use etchd_backup_core::replay::{Problem, Source};
use etchd_platform::log::progress::{Progress, Unit};
use etchd_platform::os::system::MappedFile;
use etchd_sequencer::etcd::source::check_snapshot;

/// Backup storage, with the keys to decrypt its objects.
pub(crate) struct Reader {
    pub storage: BackupStorage,
    pub identities: Identities,
    /// The limit on the decompressed size of a loaded base snapshot and its changes.
    pub bytes_max: usize,
}

fn problem(object: &Object, unreadable: Unreadable) -> Problem {
    match unreadable {
        Unreadable::Corrupt(why) => Problem::Object(*object, why, false),
        Unreadable::Locked(why) => Problem::Object(*object, why, true),
        Unreadable::Output(error) => Problem::Other(scratch_failed(error)),
    }
}

fn unfetched(object: &Object) -> impl Fn(String) -> Problem {
    move |why| Problem::Other(format!("{object} can't be fetched: {why}"))
}

impl Reader {
    /// Writes the snapshot of a base to `output`, and returns its length.
    pub(crate) fn read_base(&self, object: &Object, output: &mut impl Write) -> Result<u64, Problem> {
        let (mut download, total) = self.storage.open(object).map_err(unfetched(object))?;
        let mut progress = Progress::on_terminal(Unit::Bytes);
        let counted = Counted {
            input: &mut download,
            done: 0,
            note: |done| progress.note("reading a base snapshot", done, total),
        };
        let read = self.identities.open(object, counted, output);
        progress.end();
        read.map_err(|unreadable| {
            download.failure.map_or_else(|| problem(object, unreadable), unfetched(object))
        })
    }

    /// The encoded contents of change objects, in order.
    fn contents<'a>(
        &self,
        objects: &'a [Object],
    ) -> impl Iterator<Item = (&'a Object, Result<Bytes, Problem>)> {
        self.storage.get_all(objects).map(|(object, sealed)| {
            let open = |sealed: Bytes| {
                let mut contents = Vec::new();
                let opened = self.identities.open(object, &sealed[..], &mut contents);
                opened.map(|_| contents.into()).map_err(|unreadable| problem(object, unreadable))
            };
            (object, sealed.map_err(unfetched(object)).and_then(open))
        })
    }
}

impl Source for Reader {
    /// Reads the objects into a temporary file, and maps that.
    fn load(&self, base: &Object, changes: &[Object]) -> Result<(Bytes, Vec<Bytes>), Problem> {
        let no_space = |error| Problem::Other(scratch_failed(error));
        let mut file = Bounded(BufWriter::new(scratch_file().map_err(Problem::Other)?), self.bytes_max);
        let (base_bytes, mut lengths) = (self.read_base(base, &mut file)? as usize, Vec::new());
        let mut progress = Progress::on_terminal(Unit::Objects);
        for ((_, contents), done) in self.contents(changes).zip(0..) {
            progress.note("reading changes", done, changes.len() as u64);
            let contents = contents?;
            file.write_all(&contents).map_err(no_space)?;
            lengths.push(contents.len());
        }
        progress.end();
        let file = file.0.into_inner().map_err(|error| no_space(error.into_error()))?;
        let mut rest = Bytes::from_owner(Mapped(MappedFile::new(file.as_fd()).map_err(no_space)?));
        let snapshot = rest.split_to(base_bytes);
        let database =
            check_snapshot(&snapshot).map_err(|error| Problem::corrupt(base)(error.to_string()))?;
        Ok((snapshot.slice_ref(database), lengths.into_iter().map(|bytes| rest.split_to(bytes)).collect()))
    }

    fn changes(&self, objects: &[Object]) -> impl Iterator<Item = Result<Changes, Problem>> {
        self.contents(objects)
            .map(|(object, contents)| Changes::of(object, contents?).map_err(Problem::corrupt(object)))
    }
}

/// A writer that fails once its byte budget is used up.
struct Bounded<W>(W, usize);

impl<W: Write> Write for Bounded<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1 = self.1.checked_sub(bytes.len()).ok_or(io::ErrorKind::FileTooLarge)?;
        self.0.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

struct Mapped(MappedFile);

impl AsRef<[u8]> for Mapped {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// A reader that reports its total byte count to `note`.
struct Counted<R, F> {
    input: R,
    done: u64,
    note: F,
}

impl<R: io::Read, F: FnMut(u64)> io::Read for Counted<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        self.done += length as u64;
        (self.note)(self.done);
        Ok(length)
    }
}
