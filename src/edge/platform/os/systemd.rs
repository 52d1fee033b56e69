//! Sends notifications to systemd, and uses its descriptor store to keep sockets open across restarts.

use std::env;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How long systemd waits for the next notification during startup. Without any, it allows 90 s for the whole
/// startup.
const START_EXTENSION: Duration = Duration::from_secs(300);

/// True if systemd was given a status text, which `systemctl status` shows.
static HAS_STATUS: AtomicBool = AtomicBool::new(false);

/// True if systemd expects startup notifications, because `NOTIFY_SOCKET` is set.
pub fn expects_notifications() -> bool {
    notify_socket().is_some()
}

/// Notifies systemd that the server is ready, if `NOTIFY_SOCKET` is set.
///
/// # Errors
/// Sending failed. The server can continue.
pub fn notify_ready() -> io::Result<()> {
    let Some(path) = notify_socket() else { return Ok(()) };
    let status = if HAS_STATUS.load(Ordering::Relaxed) { "\nSTATUS=serving" } else { "" };
    notify(&path, &format!("READY=1{status}"))
}

/// Reports `what` to systemd as the startup status, and extends the startup timeout, which is otherwise 90 s.
///
/// # Errors
/// Sending failed. The server can continue, but systemd may kill it.
pub fn notify_starting(what: &str) -> io::Result<()> {
    let Some(path) = notify_socket() else { return Ok(()) };
    HAS_STATUS.store(true, Ordering::Relaxed);
    notify(&path, &format!("EXTEND_TIMEOUT_USEC={}\nSTATUS={what}", START_EXTENSION.as_micros()))
}

/// The name of our sockets in systemd's store. Those of socket activation have other names, and are left
/// alone.
const HELD: &str = "etchd-held";

/// True if systemd can keep sockets open across a restart, as the `FDSTORE` variable shows. systemd sets it from
/// version 254 on, and etchd's unit sets it, too.
pub fn has_fd_store() -> bool {
    expects_notifications()
        && env::var("FDSTORE").is_ok_and(|space| space.parse::<u32>().is_ok_and(|space| space > 0))
}

/// Puts a socket into systemd's descriptor store, so that it stays open for the next start. systemd closes it if no
/// start follows.
///
/// # Errors
/// Sending failed.
pub fn hold(socket: BorrowedFd<'_>) -> io::Result<()> {
    /// A control message with one descriptor.
    #[repr(C)]
    struct Rights {
        head: libc::cmsghdr,
        descriptor: libc::c_int,
    }
    let (path, text) = (notify_socket().ok_or(io::ErrorKind::NotFound)?, format!("FDSTORE=1\nFDNAME={HELD}"));
    let sender = UnixDatagram::unbound()?;
    sender.connect_addr(&address(&path)?)?;
    let mut part = libc::iovec { iov_base: text.as_ptr().cast_mut().cast(), iov_len: text.len() };
    // SAFETY: zeros are valid for both structures. A control message's data follows its header without padding,
    // and the kernel only reads memory that outlives the call.
    let sent = unsafe {
        let (mut rights, mut message) = (std::mem::zeroed::<Rights>(), std::mem::zeroed::<libc::msghdr>());
        rights.head.cmsg_level = libc::SOL_SOCKET;
        rights.head.cmsg_type = libc::SCM_RIGHTS;
        rights.descriptor = socket.as_raw_fd();
        rights.head.cmsg_len = (size_of::<libc::cmsghdr>() + size_of::<libc::c_int>()) as _;
        message.msg_iov = &raw mut part;
        message.msg_iovlen = 1;
        message.msg_control = (&raw mut rights).cast();
        message.msg_controllen = size_of::<Rights>() as _;
        libc::sendmsg(sender.as_raw_fd(), &raw const message, libc::MSG_NOSIGNAL)
    };
    if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Takes the sockets that the previous run left in systemd's descriptor store, and removes them from the store, so that
/// a crash or a failed start closes them. Only the first call returns any.
pub fn take_from_fd_store() -> Vec<OwnedFd> {
    /// The first descriptor that systemd passes on.
    const FIRST: libc::c_int = 3;
    static IS_TAKEN: AtomicBool = AtomicBool::new(false);
    let is_ours = env::var("LISTEN_PID").is_ok_and(|pid| pid == std::process::id().to_string());
    if !is_ours || IS_TAKEN.swap(true, Ordering::Relaxed) {
        return Vec::new();
    }
    let names = env::var("LISTEN_FDNAMES").unwrap_or_default();
    let held = names.split(':').zip(FIRST..).filter(|(name, _)| *name == HELD);
    // SAFETY: `fcntl` fails for a descriptor that is not open. An open one was inherited, and has no other owner.
    let own = |descriptor| unsafe {
        (libc::fcntl(descriptor, libc::F_SETFD, libc::FD_CLOEXEC) == 0)
            .then(|| OwnedFd::from_raw_fd(descriptor))
    };
    let held: Vec<OwnedFd> = held.filter_map(|(_, descriptor)| own(descriptor)).collect();
    if let Some(path) = notify_socket()
        && !held.is_empty()
    {
        // If this fails, systemd closes them when the service stops.
        drop(notify(&path, &format!("FDSTOREREMOVE=1\nFDNAME={HELD}")));
    }
    held
}

fn notify_socket() -> Option<OsString> {
    env::var_os("NOTIFY_SOCKET").filter(|path| !path.is_empty())
}

/// Parses a socket path, or an abstract name after `@`.
fn address(path: &OsStr) -> io::Result<SocketAddr> {
    path.as_encoded_bytes()
        .strip_prefix(b"@")
        .map_or_else(|| SocketAddr::from_pathname(path), SocketAddr::from_abstract_name)
}

fn notify(path: &OsStr, message: &str) -> io::Result<()> {
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address(path)?).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_gets_messages() {
        let directory = std::env::temp_dir().join(format!("etchd-notify-{}", std::process::id()));
        std::fs::create_dir_all(&directory).unwrap();
        let path = directory.join("socket");
        let receiver = UnixDatagram::bind(&path).unwrap();
        notify(path.as_os_str(), "READY=1").unwrap();
        let mut buffer = [0; 32];
        let length = receiver.recv(&mut buffer).unwrap();
        assert_eq!(&buffer[..length], b"READY=1");
        std::fs::remove_dir_all(&directory).unwrap();

        let name = format!("etchd-notify-{}", std::process::id());
        let receiver = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        notify(OsStr::new(&format!("@{name}")), "READY=1").unwrap();
        assert_eq!(receiver.recv(&mut buffer).unwrap(), 7);
    }
}
