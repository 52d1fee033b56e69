//! A blocking gRPC client, for programs such as `etchd set` that have nothing else to do meanwhile.
//!
//! Owns: one connection, on which the user has logged in.
//! Always true: every call has a timeout, and a stream ends if its server stops responding.
//! Not here: the client's side of HTTP/2 (`protocol::wire::client`), and the meaning of messages.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::time::Duration;

use crate::net::{
    Deadline, DeadlineStream, NO_RESPONSE, addresses, dial, dial_address, finish_call, is_timeout, reason,
};
use crate::tls::{self, TlsMismatch};
use etchd_consensus::cluster::urls;
use etchd_consensus::peers::DialFailed;
use etchd_protocol::wire::client::{CallResult, GrpcClient};
use etchd_state::api::login;
use etchd_state::api::status::{AUTH_FAILED, AUTH_NOT_ENABLED};

/// The metadata key of the auth token.
pub const TOKEN: &str = "token";
/// The error text if nothing listens at an address.
pub const CONNECTION_REFUSED: &str = "connection refused";
/// The error text if a name does not resolve, or an address is unreachable.
pub const NOT_CONNECTED: &str = "no connection";
const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

/// Connection settings that apply to every endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientOptions {
    /// The timeout for connecting.
    pub dial_timeout: Duration,
    /// The timeout for a response.
    pub request_timeout: Duration,
    /// The user that logs in, if the server needs one.
    pub login: Option<LoginCredentials>,
    /// The settings for TLS.
    pub security: tls::ClientSettings,
    /// True if TLS is used for addresses without a scheme.
    pub is_secure: bool,
}

impl ClientOptions {
    /// True if a connection to this endpoint uses TLS.
    pub fn encrypts(&self, endpoint: &str) -> bool {
        if has_scheme(endpoint) {
            url_of(endpoint).is_ok_and(|url| url.scheme.is_secure())
        } else {
            self.is_secure
        }
    }
}

fn has_scheme(endpoint: &str) -> bool {
    endpoint.contains("://") || endpoint.starts_with("unix:")
}

/// Parses an endpoint, with `http` as the default scheme. As in Go, a port without a host means localhost.
fn url_of(endpoint: &str) -> Result<urls::Url, urls::UrlError> {
    let url = if has_scheme(endpoint) { endpoint.to_owned() } else { format!("http://{endpoint}") };
    let url = if url.starts_with("http") { url.replacen("://:", "://127.0.0.1:", 1) } else { url };
    urls::parse(url.trim_end_matches('/'))
}

/// A user and the password.
#[derive(Clone, PartialEq, Eq)]
pub struct LoginCredentials {
    /// The name of the user.
    pub user: String,
    /// The password.
    pub password: String,
}

impl fmt::Debug for LoginCredentials {
    /// Leaves out the password.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

/// Why a connection could not be opened.
pub enum OpenError {
    /// The server rejected the user or the password, with this text.
    LoginRejected(String),
    /// The TLS settings do not match the server's. The text says what happened.
    Tls(TlsMismatch, String),
    /// A later attempt may succeed.
    Failed(String),
}

enum TransportStream {
    Plain(DeadlineStream),
    Tls(Box<tls::ClientStream<DeadlineStream>>),
}

impl TransportStream {
    /// Returns the stream, with `end` as the deadline of its reads and writes.
    fn with_deadline(&mut self, end: Deadline) -> &mut dyn ReadWrite {
        match self {
            TransportStream::Plain(stream) => {
                stream.end = end;
                stream
            }
            TransportStream::Tls(stream) => {
                stream.sock.end = end;
                stream
            }
        }
    }

    /// Converts an I/O error that occurred before the server's first bytes arrived. The result is `OpenError::Tls` if
    /// client and server seem to disagree about TLS.
    fn to_open_error(&self, error: &io::Error) -> OpenError {
        let (mismatch, text) = match self {
            TransportStream::Plain(_) => {
                ((!is_timeout(error)).then_some(TlsMismatch::ServerIsEncrypted), None)
            }
            TransportStream::Tls(stream) => TlsMismatch::find(stream, error),
        };
        let text = text.unwrap_or_else(|| match error.kind() {
            _ if is_timeout(error) => NO_RESPONSE.to_owned(),
            io::ErrorKind::UnexpectedEof => "the server closed the connection".to_owned(),
            _ => reason(error),
        });
        match mismatch {
            Some(mismatch) => OpenError::Tls(mismatch, text),
            None => OpenError::Failed(text),
        }
    }
}

fn dial_failure(reason: DialFailed) -> OpenError {
    OpenError::Failed(match reason {
        DialFailed::ConnectionRefused => CONNECTION_REFUSED.to_owned(),
        DialFailed::Other => NOT_CONNECTED.to_owned(),
    })
}

fn as_str_pairs(metadata: &[(String, String)]) -> Vec<(&str, &str)> {
    metadata.iter().map(|(name, value)| (&name[..], &value[..])).collect()
}

/// A connection on which the user has logged in.
pub struct AuthenticatedConnection {
    client: GrpcClient,
    stream: TransportStream,
    /// `None` for a unix socket.
    address: Option<SocketAddr>,
    /// The metadata of each call, such as the auth token.
    metadata: Vec<(String, String)>,
    timeout: Duration,
}

impl AuthenticatedConnection {
    /// Connects to an endpoint, such as `127.0.0.1:2379` or `https://example.com:2379`, and logs in. `tls` must be
    /// built from the settings in `access`. The timeouts apply separately to each address of a name.
    ///
    /// # Errors
    /// Connecting or logging in failed.
    pub fn open(
        access: &ClientOptions,
        tls: &tls::TlsClient,
        endpoint: &str,
    ) -> Result<AuthenticatedConnection, OpenError> {
        let failed = |why: &dyn ToString| OpenError::Failed(why.to_string());
        let url = url_of(endpoint).map_err(|error| failed(&error))?;
        let is_secure = access.encrypts(endpoint);
        let host = url.host_port().map_or("localhost", |(host, _)| host);
        let authority = if url.scheme.is_unix() && url.authority.is_empty() { host } else { &url.authority };
        let greet = |socket: OwnedFd| {
            let stream =
                DeadlineStream { stream: TcpStream::from(socket), end: Deadline::after(access.dial_timeout) };
            let stream = if is_secure {
                TransportStream::Tls(Box::new(tls.open(host, stream).map_err(|why| failed(&why))?))
            } else {
                TransportStream::Plain(stream)
            };
            let client = GrpcClient::new(authority.to_owned(), is_secure);
            let mut connection = AuthenticatedConnection {
                client,
                stream,
                address: None,
                metadata: Vec::new(),
                timeout: access.request_timeout,
            };
            connection.greet().map(|()| connection)
        };
        let mut connection = if url.scheme.is_unix() {
            greet(dial(url.as_str(), access.dial_timeout).map_err(dial_failure)?)?
        } else {
            AuthenticatedConnection::first_to_respond(authority, access.dial_timeout, greet)?
        };
        if let Some(login) = &access.login {
            // etcd's client counts the login as part of connecting, so its users raise the dial timeout for it.
            connection.timeout = access.request_timeout.max(access.dial_timeout);
            connection.log_in(login)?;
            connection.timeout = access.request_timeout;
        }
        Ok(connection)
    }

    /// Tries the addresses of `authority` in turn, and returns the first connection on which `greet` succeeds.
    /// Connecting alone proves nothing, because the kernel accepts connections even for a hung process.
    fn first_to_respond(
        authority: &str,
        dial_timeout: Duration,
        greet: impl Fn(OwnedFd) -> Result<AuthenticatedConnection, OpenError>,
    ) -> Result<AuthenticatedConnection, OpenError> {
        let (mut of_dial, mut of_greeting) = (DialFailed::Other, None);
        for address in addresses::resolve(authority) {
            match dial_address(address, None, dial_timeout).map(&greet) {
                Ok(Ok(connection)) => {
                    return Ok(AuthenticatedConnection { address: Some(address), ..connection });
                }
                Ok(Err(error)) => of_greeting = of_greeting.or(Some(error)),
                Err(reason) => of_dial = reason,
            }
            addresses::note_failure(address);
        }
        // The error from an address that accepted the connection is more informative.
        Err(of_greeting.unwrap_or_else(|| dial_failure(of_dial)))
    }

    /// Adds metadata to all later calls.
    pub fn add_metadata(&mut self, metadata: impl IntoIterator<Item = (String, String)>) {
        self.metadata.extend(metadata);
    }

    /// The token of the user who has logged in.
    pub fn token(&self) -> Option<&str> {
        self.metadata.iter().find(|(name, _)| name == TOKEN).map(|(_, token)| &token[..])
    }

    /// The encoded `google.rpc.Status` of the last error response; empty if there was none.
    pub fn details(&self) -> Vec<u8> {
        self.client.details()
    }

    /// True if the connection is encrypted.
    pub fn is_secure(&self) -> bool {
        matches!(self.stream, TransportStream::Tls(_))
    }

    /// Sends the HTTP/2 preface and waits for the server's first bytes. Only these prove that both sides agree
    /// about TLS, because a TLS 1.3 server rejects a client after the handshake.
    fn greet(&mut self) -> Result<(), OpenError> {
        /// The first bytes of a TLS alert record. Read as an HTTP/2 frame length, they would be too large.
        const ALERT: [u8; 2] = [21, 3];
        let (preface, mut first) = (self.client.take_output(), [0; 5]);
        let stream = self.stream.with_deadline(Deadline::after(self.timeout));
        let sent = stream.write_all(&preface).and_then(|()| stream.flush());
        if let Err(error) = sent.and_then(|()| stream.read_exact(&mut first)) {
            return Err(self.stream.to_open_error(&error));
        }
        if first.starts_with(&ALERT) && !self.is_secure() {
            return Err(OpenError::Tls(
                TlsMismatch::ServerIsEncrypted,
                "the server responded with TLS".to_owned(),
            ));
        }
        if first == *b"HTTP/" {
            return Err(OpenError::Failed("the server does not speak gRPC at this port".to_owned()));
        }
        self.client.receive(&first).map(drop).map_err(|why| OpenError::Failed(why.to_owned()))
    }

    /// Authenticates, and adds the token to all later calls. Succeeds without one if authentication is off.
    fn log_in(&mut self, user: &LoginCredentials) -> Result<(), OpenError> {
        let request = login::encode_login_request(&user.user, &user.password);
        let login_failed = |why: String| match &*why {
            NO_RESPONSE => OpenError::Failed(format!("{why} to the login request, which needs a quorum")),
            _ => OpenError::Failed(why),
        };
        match self.call(AUTHENTICATE, &request).map_err(login_failed)? {
            Ok(response) => {
                self.add_metadata(login::read_token(&response).map(|token| (TOKEN.to_owned(), token)))
            }
            // Authentication is off, so no token is needed.
            Err(rejection) if rejection.text == AUTH_NOT_ENABLED.message => {}
            Err(rejection) if rejection.text == AUTH_FAILED.message => {
                return Err(OpenError::LoginRejected(rejection.text));
            }
            Err(rejection) => return Err(OpenError::Failed(rejection.text)),
        }
        Ok(())
    }

    /// Makes a unary call. The inner result is the server's response or error status.
    ///
    /// # Errors
    /// Returns the reason why the connection can't be used any more.
    pub fn call(&mut self, path: &str, request: &[u8]) -> Result<CallResult, String> {
        self.client.call(path, &as_str_pairs(&self.metadata), request)?;
        self.wait_for_response(self.timeout).inspect_err(|_| self.note_failure())
    }

    /// Sets the maximum size of a response. The default is 1 MiB.
    pub fn set_response_bytes_max(&mut self, bytes_max: usize) {
        self.client.set_response_bytes_max(bytes_max);
    }

    /// Starts a streaming call, and waits for the first response. The server ends the stream with an error if it
    /// loses its leader, because it might then miss changes.
    ///
    /// # Errors
    /// Returns the reason why the connection can't be used any more.
    pub fn open_stream(&mut self, path: &str, request: &[u8]) -> Result<CallResult, String> {
        let mut metadata = as_str_pairs(&self.metadata);
        metadata.push(("hasleader", "true"));
        self.client.open_stream(path, &metadata, request, false)?;
        self.wait_for_response(self.timeout).inspect_err(|_| self.note_failure())
    }

    /// Starts a server-streaming call with an empty request, and waits for the first response. Pings the server
    /// whenever nothing has arrived for the time `quiet`, as [`AuthenticatedConnection::next_message`] does.
    ///
    /// # Errors
    /// Returns the reason why the connection can't be used any more.
    pub fn open_download(&mut self, path: &str, quiet: Duration) -> Result<CallResult, String> {
        self.client.open_stream(path, &as_str_pairs(&self.metadata), &[], true)?;
        self.next_message(quiet)
    }

    /// A duplicate of the socket, with which another thread can shut down the connection.
    ///
    /// # Errors
    /// The process has no more descriptors.
    pub fn socket(&self) -> io::Result<TcpStream> {
        match &self.stream {
            TransportStream::Plain(plain) => plain.stream.try_clone(),
            TransportStream::Tls(tls) => tls.sock.stream.try_clone(),
        }
    }

    /// Waits for the stream's next response for as long as the server is alive. Whenever no response has arrived for
    /// the time `quiet`, pings the server, which must react within the request timeout.
    ///
    /// # Errors
    /// Returns the reason why the connection can't be used any more.
    pub fn next_message(&mut self, quiet: Duration) -> Result<CallResult, String> {
        if let Some(response) = self.client.receive(&[])? {
            return Ok(response);
        }
        loop {
            match self.wait_for_response(quiet) {
                Err(why) if why == NO_RESPONSE => self.client.ping(),
                other => return other,
            }
            match self.wait_for_response(self.timeout) {
                Err(why) if why == NO_RESPONSE && !self.client.is_silent() => {}
                Err(why) if why == NO_RESPONSE => {
                    self.note_failure();
                    return Err("the server stopped responding".to_owned());
                }
                other => return other,
            }
        }
    }

    /// Records this connection's address as failed, so that the next connection tries other addresses first. Connecting
    /// would not reveal the failure, because a partitioned member still accepts connections.
    fn note_failure(&self) {
        self.address.into_iter().for_each(addresses::note_failure);
    }

    /// Sends the pending output, and waits up to `time` for a response.
    fn wait_for_response(&mut self, time: Duration) -> Result<CallResult, String> {
        finish_call(&mut self.client, self.stream.with_deadline(Deadline::after(time)))
    }
}

trait ReadWrite: Read + Write {}

impl<S: Read + Write> ReadWrite for S {}
