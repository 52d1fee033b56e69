//! The envelope around each object's contents: a header line with the format and the name, a checksum, gzip, and
//! optionally age encryption.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::PathBuf;

use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, EncryptError, Encryptor, IdentityFile};
use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN as SUM_BYTES};
use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;

use etchd_backup_core::names::BackupObject;
use etchd_platform::tls::normalize_pem;
use etchd_stdx::text::visible;
use etchd_tool::command_line::{CommandLine, looks_like_private_key};

/// The magic word that starts an object, and the format version.
const MAGIC: &str = "etchd-backup";
const VERSION: &str = "1";

/// The first line of an object's envelope: the magic word, the format version and the object's name.
fn header_line(object: &BackupObject) -> String {
    format!("{MAGIC} {VERSION} {object}\n")
}

/// An anonymous temporary file, for data that may not fit in memory. It avoids `/tmp`, which is often a tmpfs.
///
/// # Errors
/// Fails if the file can't be created. The error suggests a remedy.
pub(crate) fn scratch_file() -> Result<File, String> {
    tempfile::tempfile_in(scratch_dir()).map_err(scratch_failed)
}

fn scratch_dir() -> PathBuf {
    std::env::var_os("TMPDIR")
        .filter(|directory| !directory.is_empty())
        .map_or("/var/tmp".into(), PathBuf::from)
}

/// The message for an I/O error on a [`scratch_file`], with a remedy.
pub(crate) fn scratch_failed(error: io::Error) -> String {
    format!(
        "can't write a temporary file in {:?}: {error}; set TMPDIR to use another directory",
        scratch_dir()
    )
}

/// The public keys that a run encrypts to. With none, it does not encrypt.
pub(crate) struct AgeRecipients(Vec<Box<dyn age::Recipient + Send + Sync>>);

/// Parses an age public key, classic or post-quantum. `None` if it is neither.
#[allow(deprecated, reason = "the age-keygen of most distributions makes only classic keys")]
fn parse_recipient(key: &str) -> Option<Box<dyn age::Recipient + Send + Sync>> {
    let classic = key.parse::<age::x25519::Recipient>().ok().map(|key| Box::new(key) as _);
    classic.or_else(|| key.parse::<age::pq::Recipient>().ok().map(|key| Box::new(key) as _))
}

impl AgeRecipients {
    /// Parses all `--recipient` values. The error omits the value, which may be a secret key.
    pub(crate) fn of(line: &CommandLine) -> Result<AgeRecipients, String> {
        let values = line.0.iter().filter(|(flag, _)| *flag == Some("recipient"));
        let keys = values.map(|(_, key)| parse_recipient(key.to_str()?.trim())).collect::<Option<_>>();
        let recipients = keys
            .map(AgeRecipients)
            .ok_or("--recipient takes a public key from age-keygen, which begins with age1")?;
        // An encryptor generates a random key, for which a static binary needs /dev/urandom.
        if !recipients.is_encrypting() {
            return Ok(recipients);
        }
        match recipients.encryptor() {
            Ok(_) => Ok(recipients),
            Err(EncryptError::IncompatibleRecipients { .. }) => {
                Err("--recipient: post-quantum keys (age1pq1...) can't be mixed with classic ones; give keys of one kind".to_owned())
            }
            Err(error) => Err(format!("--recipient: {error}")),
        }
    }

    fn encryptor(&self) -> Result<Encryptor, EncryptError> {
        Encryptor::with_recipients(self.0.iter().map(|key| &**key as _))
    }

    pub(crate) fn is_encrypting(&self) -> bool {
        !self.0.is_empty()
    }

    /// Returns a writer for an object's contents, which it compresses and, if there are keys, encrypts into
    /// `output`. The header line is already written.
    pub(crate) fn seal<W: Write>(&self, object: &BackupObject, output: W) -> io::Result<ObjectWriter<W>> {
        let output = if self.is_encrypting() {
            ObjectOutput::Encrypted(self.encryptor().map_err(io::Error::other)?.wrap_output(output)?)
        } else {
            ObjectOutput::Plain(output)
        };
        let mut sealer =
            ObjectWriter { output: GzEncoder::new(output, Compression::fast()), sum: Context::new(&SHA256) };
        sealer.write(header_line(object).as_bytes())?;
        Ok(sealer)
    }
}

enum ObjectOutput<W: Write> {
    Plain(W),
    Encrypted(StreamWriter<W>),
}

impl<W: Write> Write for ObjectOutput<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            ObjectOutput::Plain(output) => output.write(bytes),
            ObjectOutput::Encrypted(output) => output.write(bytes),
        }
    }

    /// Does nothing. Only [`ObjectWriter::finish`] completes the output.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An object that is being written.
pub(crate) struct ObjectWriter<W: Write> {
    output: GzEncoder<ObjectOutput<W>>,
    sum: Context,
}

impl<W: Write> ObjectWriter<W> {
    pub(crate) fn write(&mut self, contents: &[u8]) -> io::Result<()> {
        self.sum.update(contents);
        self.output.write_all(contents)
    }

    /// Appends the checksum, ends the gzip and age streams, and returns the underlying writer.
    pub(crate) fn finish(mut self) -> io::Result<W> {
        self.output.write_all(self.sum.finish().as_ref())?;
        match self.output.finish()? {
            ObjectOutput::Plain(output) => Ok(output),
            ObjectOutput::Encrypted(output) => output.finish(),
        }
    }
}

/// Why an object could not be read. Each text is worded to follow the object's name, and is safe in a terminal.
#[derive(Debug)]
pub(crate) enum ObjectReadError {
    Corrupt(String),
    /// No object of its chain can be read: the key is wrong, or the format is a later one.
    Locked(String),
    /// Writing the output failed. The object may be fine.
    Output(io::Error),
}

/// The secret keys of `--identity`.
#[derive(Default)]
pub(crate) struct AgeIdentities(Vec<Box<dyn age::Identity + Send + Sync>>);

impl AgeIdentities {
    /// Reads every file that `--identity` names. Fails if one of them is unreadable or has no key.
    pub(crate) fn of(line: &CommandLine) -> Result<AgeIdentities, String> {
        let mut keys = Vec::new();
        for path in line.values("identity") {
            keys.extend(AgeIdentities::read(path)?.0);
        }
        Ok(AgeIdentities(keys))
    }

    /// Reads one identity file. Rejects a secret key that was given in place of the path.
    fn read(path: &OsStr) -> Result<AgeIdentities, String> {
        if looks_like_private_key(path) {
            return Err("--identity takes the name of a file, not the secret key itself".to_owned());
        }
        let contents =
            fs::read(path).map_err(|error| format!("--identity: {path:?} can't be read: {error}"))?;
        let keys = IdentityFile::from_buffer(&normalize_pem(contents)[..])
            .ok()
            .and_then(|file| file.into_identities().ok());
        let keys = keys.filter(|keys| !keys.is_empty());
        keys.map(AgeIdentities).ok_or_else(|| {
            format!(
                "--identity: {path:?} is not an age-keygen identity file; expected a line that begins \
                 with AGE-SECRET-KEY"
            )
        })
    }

    /// Decrypts, decompresses and verifies the stored object in `input`. Writes its contents to `output`, and
    /// returns their length. After an error, the output must be discarded.
    pub(crate) fn open(
        &self,
        object: &BackupObject,
        input: impl Read,
        output: &mut impl Write,
    ) -> Result<u64, ObjectReadError> {
        if !object.is_encrypted {
            return unpack(object, input, output);
        }
        let keys = self.0.iter().map(|key| &**key as _);
        match Decryptor::new_buffered(BufReader::new(input)).and_then(|decryptor| decryptor.decrypt(keys)) {
            Ok(plain) => unpack(object, plain, output),
            Err(_) if self.0.is_empty() => Err(ObjectReadError::Locked(
                "is encrypted: pass its secret key file with --identity".to_owned(),
            )),
            Err(DecryptError::NoMatchingKeys) => {
                Err(ObjectReadError::Locked("is not encrypted to the key in --identity".to_owned()))
            }
            Err(error) => Err(corrupt(error)),
        }
    }
}

/// The error for an object that is corrupt or truncated, with `why` escaped for a terminal.
fn corrupt(why: impl ToString) -> ObjectReadError {
    ObjectReadError::Corrupt(format!("is corrupt or truncated: {}", visible(why.to_string())))
}

/// Decompresses a decrypted object, checks its header line and checksum, and writes its contents to `output`.
/// Returns their length. The checksum is verified only after they are written.
fn unpack(object: &BackupObject, input: impl Read, output: &mut impl Write) -> Result<u64, ObjectReadError> {
    let (mut input, expected, mut first) =
        (BufReader::with_capacity(256 << 10, MultiGzDecoder::new(input)), header_line(object), Vec::new());
    input.by_ref().take(expected.len() as u64).read_until(b'\n', &mut first).map_err(corrupt)?;
    if first != expected.as_bytes() {
        // Read to the end, so that gzip's checksum distinguishes corruption from a later format.
        io::copy(&mut input, &mut io::sink()).map_err(corrupt)?;
        return Err(match String::from_utf8_lossy(&first).split(' ').collect::<Vec<_>>()[..] {
            [MAGIC, VERSION, ..] => ObjectReadError::Corrupt("was written under another name".to_owned()),
            [MAGIC, version, ..] => ObjectReadError::Locked(format!(
                "has format version {version:?}, which needs a newer etchd-backup"
            )),
            _ => corrupt("invalid object header"),
        });
    }
    let (mut sum, mut held, mut length) = (Context::new(&SHA256), Vec::new(), 0);
    sum.update(&first);
    while let part @ [_, ..] = input.fill_buf().map_err(corrupt)? {
        let taken = part.len();
        held.extend_from_slice(part);
        input.consume(taken);
        // Hold back the last bytes, which may be the checksum.
        let contents = held.drain(..held.len().saturating_sub(SUM_BYTES));
        sum.update(contents.as_slice());
        output.write_all(contents.as_slice()).map_err(ObjectReadError::Output)?;
        length += contents.len() as u64;
    }
    if sum.finish().as_ref() == held { Ok(length) } else { Err(corrupt("checksum mismatch")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "00000000000000ab/1798500000000-0000cdef/changes-0000000000000000007-0000000000000000009-1798500000123.gz";

    /// Decrypts and unpacks the stored bytes `sealed`, and returns the contents or the error as text.
    fn opened(identities: &AgeIdentities, object: &BackupObject, sealed: &[u8]) -> Result<Vec<u8>, String> {
        let mut contents = Vec::new();
        identities.open(object, sealed, &mut contents).map(|_| contents).map_err(|error| format!("{error:?}"))
    }

    #[test]
    fn an_object_is_read_whole_or_not_at_all() {
        let key = age::pq::Identity::generate();
        let public = parse_recipient(&key.to_public().to_string()).unwrap();
        let identities = AgeIdentities(vec![Box::new(key)]);
        for recipients in [AgeRecipients(Vec::new()), AgeRecipients(vec![public])] {
            let object = BackupObject {
                is_encrypted: recipients.is_encrypting(),
                ..BackupObject::parse(NAME).unwrap()
            };
            let mut sealer = recipients.seal(&object, Vec::new()).unwrap();
            sealer.write(b"contents").unwrap();
            let sealed = sealer.finish().unwrap();
            assert_eq!(opened(&identities, &object, &sealed).unwrap(), b"contents");
            for at in (0..sealed.len()).step_by(if object.is_encrypted { 97 } else { 1 }) {
                assert!(opened(&identities, &object, &sealed[..at]).is_err(), "cut at {at}");
                let mut flipped = sealed.clone();
                flipped[at] ^= 4;
                // A flip may go undetected, because some gzip header fields are ignored.
                assert!(
                    opened(&identities, &object, &flipped).ok().is_none_or(|read| read == b"contents"),
                    "flipped at {at}"
                );
            }
            assert!(
                opened(&identities, &BackupObject { time: 1, ..object }, &sealed)
                    .unwrap_err()
                    .contains("another name")
            );
            let other = AgeIdentities(vec![Box::new(age::pq::Identity::generate())]);
            assert_eq!(
                opened(&other, &object, &sealed).is_err_and(|why| why.contains("not encrypted to")),
                object.is_encrypted
            );
        }
    }

    #[test]
    fn a_later_format_and_a_wrong_checksum_are_named() {
        for (plain, said) in [
            (format!("etchd-backup 2 {NAME}\n"), "a newer etchd-backup"),
            (format!("etchd-backup 1 {NAME}\n{:40}", ""), "checksum"),
        ] {
            let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
            packed.write_all(plain.as_bytes()).unwrap();
            let why = opened(
                &AgeIdentities(Vec::new()),
                &BackupObject::parse(NAME).unwrap(),
                &packed.finish().unwrap(),
            )
            .unwrap_err();
            assert!(why.contains(said), "{why}");
        }
    }
}
