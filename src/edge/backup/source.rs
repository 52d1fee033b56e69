//! Fetches objects from backup storage, and unpacks their envelopes.

use std::io::{self, BufWriter, Write};
use std::os::fd::AsFd;

use bytes::Bytes;

use crate::envelope::{AgeIdentities, ObjectReadError, scratch_failed, scratch_file};
use crate::storage::BackupStorage;
use etchd_backup_core::changes::ChangeBatch;
use etchd_backup_core::names::BackupObject;
use etchd_backup_core::replay::{ObjectSource, ReadError};
use etchd_platform::log::progress::{ProgressDisplay, ProgressUnit};
use etchd_platform::os::system::MappedFile;
use etchd_sequencer::etcd::source::check_snapshot;

/// Backup storage, with the keys to decrypt its objects.
pub(crate) struct ObjectReader {
    pub storage: BackupStorage,
    pub identities: AgeIdentities,
    /// The limit on the decompressed size of a loaded base snapshot and its changes.
    pub bytes_max: usize,
}

/// Converts an error from unpacking `object`. A wrong key or a newer format affects the object's whole chain.
fn read_error(object: &BackupObject, unreadable: ObjectReadError) -> ReadError {
    match unreadable {
        ObjectReadError::Corrupt(why) => ReadError::Object(*object, why, false),
        ObjectReadError::Locked(why) => ReadError::Object(*object, why, true),
        ObjectReadError::Output(error) => ReadError::Other(scratch_failed(error)),
    }
}

/// Returns a closure for `map_err` that reports a failed download of `object` as a storage failure, not as corruption.
fn fetch_error(object: &BackupObject) -> impl Fn(String) -> ReadError {
    move |why| ReadError::Other(format!("{object} can't be fetched: {why}"))
}

impl ObjectReader {
    /// Writes the snapshot of a base to `output`, and returns its length.
    pub(crate) fn read_base(&self, object: &BackupObject, output: &mut impl Write) -> Result<u64, ReadError> {
        let (mut download, total) = self.storage.start_download(object).map_err(fetch_error(object))?;
        let mut progress = ProgressDisplay::on_terminal(ProgressUnit::Bytes);
        let counted = CountingReader {
            input: &mut download,
            done: 0,
            note: |done| progress.update("reading a base snapshot", done, total),
        };
        let read = self.identities.open(object, counted, output);
        progress.end();
        // A failed download looks like a truncated object, so its error takes precedence.
        read.map_err(|unreadable| {
            download.failure.map_or_else(|| read_error(object, unreadable), fetch_error(object))
        })
    }

    /// Downloads, decrypts and decompresses change objects, and yields each with its protobuf contents, in order.
    fn contents<'a>(
        &self,
        objects: &'a [BackupObject],
    ) -> impl Iterator<Item = (&'a BackupObject, Result<Bytes, ReadError>)> {
        self.storage.get_all(objects).map(|(object, sealed)| {
            let open = |sealed: Bytes| {
                let mut contents = Vec::new();
                let opened = self.identities.open(object, &sealed[..], &mut contents);
                opened.map(|_| contents.into()).map_err(|unreadable| read_error(object, unreadable))
            };
            (object, sealed.map_err(fetch_error(object)).and_then(open))
        })
    }
}

impl ObjectSource for ObjectReader {
    /// Unpacks the objects into a temporary file, and memory-maps it. Returns the base snapshot's verified database
    /// without its checksum, and the encoded contents of each change object.
    fn load(&self, base: &BackupObject, changes: &[BackupObject]) -> Result<(Bytes, Vec<Bytes>), ReadError> {
        let no_space = |error| ReadError::Other(scratch_failed(error));
        let mut file =
            BoundedWriter(BufWriter::new(scratch_file().map_err(ReadError::Other)?), self.bytes_max);
        let (base_bytes, mut lengths) = (self.read_base(base, &mut file)? as usize, Vec::new());
        let mut progress = ProgressDisplay::on_terminal(ProgressUnit::Objects);
        for ((_, contents), done) in self.contents(changes).zip(0..) {
            progress.update("reading changes", done, changes.len() as u64);
            let contents = contents?;
            file.write_all(&contents).map_err(no_space)?;
            lengths.push(contents.len());
        }
        progress.end();
        let file = file.0.into_inner().map_err(|error| no_space(error.into_error()))?;
        let mut rest = Bytes::from_owner(MappedBytes(MappedFile::new(file.as_fd()).map_err(no_space)?));
        let snapshot = rest.split_to(base_bytes);
        let database =
            check_snapshot(&snapshot).map_err(|error| ReadError::corrupt(base)(error.to_string()))?;
        Ok((snapshot.slice_ref(database), lengths.into_iter().map(|bytes| rest.split_to(bytes)).collect()))
    }

    fn changes(&self, objects: &[BackupObject]) -> impl Iterator<Item = Result<ChangeBatch, ReadError>> {
        self.contents(objects).map(|(object, contents)| {
            ChangeBatch::decode_object(object, contents?).map_err(ReadError::corrupt(object))
        })
    }
}

/// A writer that fails once its byte budget is used up.
struct BoundedWriter<W>(W, usize);

impl<W: Write> Write for BoundedWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1 = self.1.checked_sub(bytes.len()).ok_or(io::ErrorKind::FileTooLarge)?;
        self.0.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

struct MappedBytes(MappedFile);

impl AsRef<[u8]> for MappedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// A reader that reports its total byte count to `note`.
struct CountingReader<R, F> {
    input: R,
    done: u64,
    note: F,
}

impl<R: io::Read, F: FnMut(u64)> io::Read for CountingReader<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        self.done += length as u64;
        (self.note)(self.done);
        Ok(length)
    }
}
