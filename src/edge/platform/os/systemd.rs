//! Sends messages to systemd.

use std::env;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// systemd waits this long for the next message of a server that starts. Without any message it waits 90 s
/// for the whole start.
const START_EXTENSION: Duration = Duration::from_secs(300);

/// True if systemd was given a status text, which `systemctl status` shows.
static HAS_STATUS: AtomicBool = AtomicBool::new(false);

/// True if systemd wants to hear about the start, because `NOTIFY_SOCKET` is set.
pub fn is_notified() -> bool {
    notify_socket().is_some()
}

/// Tells systemd that the server is ready, if `NOTIFY_SOCKET` names its socket.
///
/// # Errors
/// Returns the error of the kernel. The server can continue.
pub fn notify_ready() -> io::Result<()> {
    let Some(path) = notify_socket() else { return Ok(()) };
    let status = if HAS_STATUS.load(Ordering::Relaxed) { "\nSTATUS=serving" } else { "" };
    notify(&path, &format!("READY=1{status}"))
}

/// Tells systemd what the start does or waits for, and asks for more time. Without a message systemd ends a
/// start after 90 s.
///
/// # Errors
/// Returns the error of the kernel. The server can continue, but systemd may end it.
pub fn notify_starting(what: &str) -> io::Result<()> {
    let Some(path) = notify_socket() else { return Ok(()) };
    HAS_STATUS.store(true, Ordering::Relaxed);
    notify(&path, &format!("EXTEND_TIMEOUT_USEC={}\nSTATUS={what}", START_EXTENSION.as_micros()))
}

fn notify_socket() -> Option<OsString> {
    env::var_os("NOTIFY_SOCKET").filter(|path| !path.is_empty())
}

/// A path, or behind `@` a name of the abstract kind.
fn notify(path: &OsStr, message: &str) -> io::Result<()> {
    let bytes = path.as_encoded_bytes();
    let address = match bytes.strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(path)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address)?;
    Ok(())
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
