//! Fetches a server's metrics from its client port.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use etchd_protocol::wire::h2::frame::{
    self, FrameHead, HEAD_BYTES, INITIAL_WINDOW, PREFACE, flag, kind, setting,
};

use crate::control::{ClientCredentials, ServerEndpoint};
use crate::wire::get_request_header_block;

const PATH: &str = "/metrics";
/// The timeout for connecting and for each read.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum response size.
const RESPONSE_BYTES_MAX: u32 = 64 << 20;
/// The only stream of a connection.
const STREAM: u32 = 1;

/// The text of a server's metrics.
///
/// # Errors
/// The server is unreachable, or does not respond in time.
pub fn read(endpoint: &ServerEndpoint, access: &ClientCredentials) -> io::Result<String> {
    let socket = TcpStream::connect_timeout(&endpoint.address, TIMEOUT)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    // Without TLS, etcd treats all HTTP/2 as gRPC. With TLS, the tool's sessions negotiate only HTTP/2.
    let text = match access.session(endpoint).map_err(io::Error::other)? {
        Some(session) => fetch_over_http2(rustls::StreamOwned::new(session, socket), &endpoint.authority)?,
        None => fetch_over_http1(socket, &endpoint.authority)?,
    };
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Detects `etchd` or `etcd` from a server's metrics. Empty if they are unreadable or from another server.
pub fn product(endpoint: &ServerEndpoint, access: &ClientCredentials) -> &'static str {
    let text = read(endpoint, access).unwrap_or_default();
    let known = [("\netchd_", "etchd"), ("\netcd_server_go_version{server_go_version=\"go", "etcd")];
    known.iter().find(|(sign, _)| text.contains(sign)).map_or("", |(_, name)| name)
}

/// Fetches the metrics over HTTP/1.1. Returns the raw response, including its status line and headers.
fn fetch_over_http1(mut socket: TcpStream, authority: &str) -> io::Result<Vec<u8>> {
    write!(socket, "GET {PATH} HTTP/1.1\r\nHost: {authority}\r\nConnection: close\r\n\r\n")?;
    let mut text = Vec::new();
    socket.take(RESPONSE_BYTES_MAX.into()).read_to_end(&mut text)?;
    Ok(text)
}

/// Fetches the metrics over HTTP/2. Returns the response body, whatever the status.
fn fetch_over_http2(mut stream: impl Read + Write, authority: &str) -> io::Result<Vec<u8>> {
    let mut request = PREFACE.to_vec();
    frame::write_settings(&mut request, &[(setting::INITIAL_WINDOW_SIZE, RESPONSE_BYTES_MAX)]);
    frame::write_window_update(&mut request, 0, RESPONSE_BYTES_MAX - INITIAL_WINDOW);
    frame::write_headers(&mut request, STREAM, &get_request_header_block(authority, PATH), true);
    stream.write_all(&request).and_then(|()| stream.flush())?;
    let (mut response, mut text) = (stream.take(RESPONSE_BYTES_MAX.into()), Vec::new());
    loop {
        let mut head = [0; HEAD_BYTES];
        response.read_exact(&mut head)?;
        let head = FrameHead::parse(&head);
        let mut payload = vec![0; head.length as usize];
        response.read_exact(&mut payload)?;
        match head.kind {
            kind::DATA => {
                text.extend(frame::without_padding(head, &payload).map_err(|_| io::ErrorKind::InvalidData)?);
            }
            kind::HEADERS => {}
            kind::RST_STREAM | kind::GOAWAY => return Err(io::ErrorKind::ConnectionReset.into()),
            _ => continue,
        }
        if head.has(flag::END_STREAM) {
            return Ok(text);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use rustls::{ServerConnection, StreamOwned};

    use super::*;
    use crate::control::ClientSettings;
    use crate::suite::certificates::{KeyAlgorithm, TestCertificates};

    #[test]
    fn metrics_over_tls_come_in_several_frames() {
        let certificates =
            TestCertificates::new(&std::env::temp_dir(), KeyAlgorithm::P256).expect("they can be written");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("https://{}", listener.local_addr().expect("it has one"));
        let session = ServerConnection::new(certificates.server_config()).expect("the settings are whole");
        let server = std::thread::spawn(move || {
            let mut stream = StreamOwned::new(session, listener.accept().expect("a client comes").0);
            let (mut request, mut response) = (vec![0; 1_000], Vec::new());
            let count = stream.read(&mut request).expect("the request comes");
            // The ACK flag has the same bit as END_STREAM.
            frame::write_settings_ack(&mut response);
            frame::write_headers(&mut response, STREAM, &[0x88], false);
            for (part, is_last) in [("syncs 1", false), ("2\n", true)] {
                frame::write_data_head(&mut response, STREAM, part.len(), is_last);
                response.extend(part.bytes());
            }
            stream.write_all(&response).expect("the client waits");
            String::from_utf8_lossy(&request[..count]).into_owned()
        });
        let endpoints = [url.parse().expect("an address")];
        let security = ClientSettings { trusts_all: true, ..ClientSettings::default() };
        let access = ClientCredentials::new(&endpoints, &security, None).expect("it needs no file");
        assert_eq!(read(&endpoints[0], &access).expect("the server answers"), "syncs 12\n");
        assert!(server.join().expect("it has answered").contains(PATH));
    }
}
