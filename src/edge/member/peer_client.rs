//! Blocking HTTP requests to other members, for a member that does not serve yet.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use etchd_consensus::cluster::context::decode_list;
use etchd_consensus::cluster::{Member, urls};
use etchd_consensus::peers::DialFailed;
use etchd_platform::net::{Deadline, DeadlineStream, dial, reason};
use etchd_platform::tls::{PeerTls, TlsFailure};
use etchd_protocol::wire::http1::{ResponseHead, take_response};
use etchd_stdx::limits::peers::FRAME_BYTES_MAX;

/// The timeout for a member that may well be down.
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends a GET request to a member. Any status other than 200 is a failure.
pub(crate) fn get(
    url: &str,
    path: &str,
    secure: Option<&PeerTls>,
    timeout: Duration,
) -> Result<(ResponseHead, Vec<u8>), TlsFailure> {
    let (head, body) = request("GET", url, path, secure, timeout)?;
    if head.status == 200 { Ok((head, body)) } else { Err(not_a_member()) }
}

/// Requests the cluster ID and the member list from a member.
pub(crate) fn request_members(
    url: &str,
    secure: Option<&PeerTls>,
    timeout: Duration,
) -> Result<(u64, Vec<Member>), TlsFailure> {
    let (response, members) = get(url, "/members", secure, timeout)?;
    decode_cluster(&response, &members).ok_or_else(not_a_member)
}

/// Extracts the cluster ID and the member list from a response to `/members`. `None` if it is malformed.
pub(crate) fn decode_cluster(response: &ResponseHead, members: &[u8]) -> Option<(u64, Vec<Member>)> {
    let cluster = std::str::from_utf8(response.field("x-etcd-cluster-id")?).ok()?;
    let cluster = u64::from_str_radix(cluster, 16).ok()?;
    Some((cluster, decode_list(members)?))
}

/// Sends a request without a body to a member, and returns the response's headers and body. `timeout` limits the
/// connection attempt and each wait for data, not the whole request.
pub(crate) fn request(
    method: &str,
    url: &str,
    path: &str,
    secure: Option<&PeerTls>,
    timeout: Duration,
) -> Result<(ResponseHead, Vec<u8>), TlsFailure> {
    let socket = dial(url, timeout).map_err(|why| match why {
        DialFailed::ConnectionRefused => "connection refused".to_owned(),
        _ => "the host is unknown or does not respond".to_owned(),
    })?;
    // The functions that are called here work for Unix sockets, too.
    let mut stream = DeadlineStream { stream: TcpStream::from(socket), end: Deadline::after(timeout) };
    let (host, is_secure) = (urls::authority(url), urls::is_secure(url));
    let request = format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    let mut tunnel = match secure.filter(|_| is_secure) {
        Some(secure) => Some(secure.connect(url)?),
        None if is_secure => {
            return Err(failure_with_advice(
                "this member has no peer certificate",
                "set --peer-cert-file, --peer-key-file and --peer-trusted-ca-file",
            ));
        }
        None => None,
    };
    let first = tunnel.as_mut().map_or(Some(request.clone().into_bytes()), |tunnel| tunnel.records(false));
    stream.write_all(&first.unwrap_or_default()).map_err(connection_failure)?;
    let (mut input, mut content, mut head) = (Vec::new(), Vec::new(), None);
    // Don't read to EOF: the connection may stay open after the response.
    let response = loop {
        let mut part = [0; 4_096];
        let length = stream.read(&mut part).map_err(connection_failure)?;
        if length == 0 {
            return Err(connection_failure(ErrorKind::UnexpectedEof.into()));
        }
        // This is an idle timeout, because TLS needs several round trips on a slow link.
        stream.end = Deadline::after(timeout);
        match &mut tunnel {
            None => input.extend_from_slice(&part[..length]),
            Some(tunnel) => {
                // Writes block, so all earlier records have been sent.
                tunnel.sent();
                let received = tunnel.receive(&part[..length]).map_err(|failure| {
                    // Send the TLS alert, so that the peer can log the reason if it is still reading.
                    drop(stream.write_all(&tunnel.records(false).unwrap_or_default()));
                    TlsFailure { advice: failure.advice.or_else(|| Some(TLS_ADVICE.to_owned())), ..failure }
                })?;
                received
                    .records
                    .iter()
                    .try_for_each(|records| stream.write_all(records))
                    .map_err(connection_failure)?;
                if received.has_opened {
                    tunnel.sent();
                    stream
                        .write_all(&tunnel.write(request.as_bytes())?.unwrap_or_default())
                        .map_err(connection_failure)?;
                }
                input.extend(received.plain);
            }
        }
        if head.is_none() {
            head = take_response(&mut input).map_err(|_| not_a_member())?;
        }
        let Some((_, body)) = &mut head else { continue };
        let space = FRAME_BYTES_MAX - content.len();
        if body.take(&mut input, space, |part| content.extend_from_slice(part)).map_err(|_| not_a_member())? {
            break head.take().expect("it has come").0;
        }
    };
    Ok((response, content))
}

const TLS_ADVICE: &str = "the peers are reachable, but TLS fails (see the preceding warnings): compare this member's \
                          --peer-cert-file and --peer-trusted-ca-file with theirs";

fn failure_with_advice(error: &str, advice: &str) -> TlsFailure {
    TlsFailure { error: error.to_owned(), advice: Some(advice.to_owned()) }
}

/// The error for a response that does not come from a member's peer endpoint.
pub(crate) fn not_a_member() -> TlsFailure {
    failure_with_advice(
        "the response is not from a peer endpoint",
        "--initial-cluster must list the members' peer URLs, with the scheme that `etcdctl member list` shows",
    )
}

/// The failure of an established connection. A peer that rejects a certificate after the handshake closes the
/// connection without an alert.
fn connection_failure(error: io::Error) -> TlsFailure {
    match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => failure_with_advice(
            "the connection was closed without a response",
            "the peers are reachable, but close the connection: look for `rejected connection on peer endpoint` in their logs",
        ),
        _ => reason(&error).into(),
    }
}
