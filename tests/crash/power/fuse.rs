//! A file system with one file, whose content the caller provides. It implements only the part of the FUSE
//! protocol that this needs.
//!
//! The kernel's requests are read from `/dev/fuse`, one message at a time. All numbers are in native byte order.
//! The layouts are those of the kernel's header `fuse.h`, version 7.31.

use std::ffi::CString;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::channel;
use std::thread::JoinHandle;

use super::super::system::unmount;
use super::space::{leave_with, mount};

/// The name of the file, as messages contain it.
const NAME: &[u8] = b"image\0";
/// The inode number of the file. The root directory is inode 1.
const FILE: u64 = 2;

/// The largest write in bytes. The kernel's own limit is 256 pages.
const WRITE_BYTES_MAX: usize = 1 << 20;
/// The length of the two headers before the data of a write, in bytes.
const HEADS_BYTES: usize = 40 + 40;
/// How long the kernel may cache attributes, in seconds.
const VALID_SECONDS: u64 = 3_600;

/// The FUSE opcodes.
mod operation {
    pub(crate) const LOOKUP: u32 = 1;
    pub(crate) const FORGET: u32 = 2;
    pub(crate) const GETATTR: u32 = 3;
    pub(crate) const OPEN: u32 = 14;
    pub(crate) const READ: u32 = 15;
    pub(crate) const WRITE: u32 = 16;
    pub(crate) const RELEASE: u32 = 18;
    pub(crate) const FSYNC: u32 = 20;
    pub(crate) const FLUSH: u32 = 25;
    pub(crate) const INIT: u32 = 26;
    pub(crate) const INTERRUPT: u32 = 36;
    pub(crate) const DESTROY: u32 = 38;
    pub(crate) const BATCH_FORGET: u32 = 42;
}

/// The content of the file. Calls are sequential, in the order of the kernel's requests.
pub(crate) trait Content: Send + 'static {
    /// The size of the file in bytes, which never changes.
    const BYTES: u64;
    /// Reads a part of the content.
    fn read(&mut self, offset: u64, bytes: usize) -> Vec<u8>;
    /// Writes bytes at this offset.
    fn write(&mut self, offset: u64, bytes: &[u8]);
    /// Makes everything durable that was written.
    fn sync(&mut self);
}

/// The mounted file system. It is unmounted when this value is dropped.
pub(crate) struct OneFile {
    directory: PathBuf,
    server: Option<JoinHandle<io::Result<()>>>,
}

impl OneFile {
    /// Mounts the file system at this directory.
    ///
    /// # Errors
    /// The reason why this machine or user can't do it.
    pub(crate) fn new(directory: &Path, content: impl Content) -> io::Result<OneFile> {
        let device = OpenOptions::new().read(true).write(true).open("/dev/fuse")?;
        let target = CString::new(directory.as_os_str().as_bytes())?;
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0", device.as_raw_fd());
        mount(c"etchd-test", &target, Some(c"fuse"), 0, Some(&CString::new(options)?))?;
        let (began, has_begun) = channel();
        let number = device.as_raw_fd();
        let server = std::thread::spawn(move || {
            let (device, begun) = match leave_with(number) {
                Ok(device) => (Some(device), Ok(())),
                Err(error) => (None, Err(error)),
            };
            began.send(begun).expect("is waited for");
            device.map_or(Ok(()), |device| serve(&device, content))
        });
        let file = OneFile { directory: directory.to_owned(), server: Some(server) };
        has_begun.recv().expect("the server begins")?;
        // The thread of the server has its own copy of this file descriptor, and no other thread may keep
        // one.
        drop(device);
        Ok(file)
    }

    /// The path of the file.
    pub(crate) fn path(&self) -> PathBuf {
        self.directory.join("image")
    }
}

impl Drop for OneFile {
    fn drop(&mut self) {
        let unmounted = unmount(&self.directory);
        let server = self.server.take().expect("taken here only");
        match unmounted {
            // Unmounting makes the server thread exit.
            Ok(()) => {
                let ended = server.join();
                if !std::thread::panicking() {
                    ended.expect("does not panic").expect("the kernel asks what it should");
                }
            }
            Err(error) => eprintln!("{} stays mounted: {error}", self.directory.display()),
        }
    }
}

/// The bytes of a message, built number by number.
#[derive(Default)]
struct Message(Vec<u8>);

impl Message {
    fn u16(mut self, number: u16) -> Message {
        self.0.extend(number.to_ne_bytes());
        self
    }

    fn u32(mut self, number: u32) -> Message {
        self.0.extend(number.to_ne_bytes());
        self
    }

    fn u64(mut self, number: u64) -> Message {
        self.0.extend(number.to_ne_bytes());
        self
    }

    fn attributes(self, node: u64, size: u64) -> Message {
        let mode = if node == FILE { libc::S_IFREG | 0o600 } else { libc::S_IFDIR | 0o700 };
        // The inode number, the size and the number of blocks; then three timestamps, in seconds and in
        // nanoseconds.
        let times = self.u64(node).u64(size).u64(size / 512).u64(0).u64(0).u64(0).u32(0).u32(0).u32(0);
        // The mode, the number of links, the user, the group, the device, the preferred size of a read, and
        // the flags.
        times.u32(mode).u32(1).u32(0).u32(0).u32(0).u32(4_096).u32(0)
    }
}

fn u32_at(message: &[u8], at: usize) -> u32 {
    u32::from_ne_bytes(message[at..at + 4].try_into().expect("4 bytes"))
}

fn u64_at(message: &[u8], at: usize) -> u64 {
    u64::from_ne_bytes(message[at..at + 8].try_into().expect("8 bytes"))
}

/// Serves requests until the file system is unmounted.
fn serve<C: Content>(mut device: &File, mut content: C) -> io::Result<()> {
    let mut buffer = vec![0; HEADS_BYTES + WRITE_BYTES_MAX];
    loop {
        let length = match device.read(&mut buffer) {
            Ok(length) => length,
            // The requesting process was interrupted before the request was read.
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::EINTR)) => continue,
            Err(error) if is_unmounted(&error) => return Ok(()),
            Err(error) => return Err(error),
        };
        let (head, body) = buffer[..length].split_at(40);
        let (operation, id, node) = (u32_at(head, 4), u64_at(head, 8), u64_at(head, 16));
        let Some(respond) = respond(operation, node, body, &mut content) else { continue };
        let (error, respond) = match respond {
            Ok(Message(respond)) => (0, respond),
            Err(error) => (-error, Vec::new()),
        };
        let head = Message::default().u32(16 + respond.len() as u32).u32(error.cast_unsigned()).u64(id);
        match device.write(&[head.0, respond].concat()) {
            // No process waits for the response any more.
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => {}
            Err(error) if is_unmounted(&error) => return Ok(()),
            written => drop(written?),
        }
    }
}

/// The kernel returns `ECONNABORTED` instead of `ENODEV` if a message was in flight during the unmount.
fn is_unmounted(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENODEV | libc::ECONNABORTED))
}

/// The response to a request. Some requests get none.
fn respond<C: Content>(
    operation: u32,
    node: u64,
    body: &[u8],
    content: &mut C,
) -> Option<Result<Message, i32>> {
    let empty = Message::default();
    let size = |node| if node == FILE { C::BYTES } else { 0 };
    Some(Ok(match operation {
        // The version; the read-ahead; the flags, which allow writes of many pages; the limits of background
        // requests; the granularity of times; the largest write in pages; the rest is 0.
        operation::INIT => {
            let begun = empty.u32(7).u32(31).u32(u32_at(body, 8)).u32(1 << 5 | 1 << 22).u16(0).u16(0);
            let sizes = begun.u32(WRITE_BYTES_MAX as u32).u32(1).u16(256).u16(0);
            (0..8).fold(sizes, |message, _| message.u32(0))
        }
        // The inode number, the generation, how long both are valid; then the attributes.
        operation::LOOKUP if body == NAME => {
            let entry = empty.u64(FILE).u64(0).u64(VALID_SECONDS).u64(VALID_SECONDS).u32(0).u32(0);
            entry.attributes(FILE, C::BYTES)
        }
        operation::LOOKUP => return Some(Err(libc::ENOENT)),
        operation::GETATTR => empty.u64(VALID_SECONDS).u64(0).attributes(node, size(node)),
        // The handle, and the flag that bypasses the page cache. The file system on this disk has a page
        // cache of its own.
        operation::OPEN => empty.u64(0).u32(1).u32(0),
        operation::READ => {
            let (offset, bytes) = (u64_at(body, 8), u32_at(body, 16));
            let bytes = u64::from(bytes).min(C::BYTES.saturating_sub(offset));
            Message(content.read(offset, bytes as usize))
        }
        operation::WRITE => {
            let bytes = u32_at(body, 16);
            content.write(u64_at(body, 8), &body[40..40 + bytes as usize]);
            empty.u32(bytes).u32(0)
        }
        operation::FSYNC => {
            content.sync();
            empty
        }
        operation::RELEASE | operation::FLUSH | operation::DESTROY => empty,
        operation::FORGET | operation::BATCH_FORGET | operation::INTERRUPT => return None,
        // The kernel continues without the operation.
        _ => return Some(Err(libc::ENOSYS)),
    }))
}
