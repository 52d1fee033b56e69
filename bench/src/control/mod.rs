//! The blocking control client used before and after a run. It authenticates, queries versions and members, and
//! reads keys.
//!
//! Owns: how servers are reached ([`ServerEndpoint`], [`ClientCredentials`]), and a connection that makes one call
//! at a time.
//! Always true: an endpoint that can't be used is named in the error, with the reason.
//! Not here: loads with many requests in flight.

mod hints;

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs};
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use etchd_platform::tls;
use etchd_protocol::wire::protobuf::{FieldValue, put_bytes_field, put_int_field, put_uint_field};
use etchd_state::api::login;
use etchd_state::api::status::{AUTH_NOT_ENABLED, PERMISSION_DENIED};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};

pub use etchd_platform::grpc_client::LoginCredentials;
pub use etchd_platform::tls::ClientSettings;
use socket2::{Domain, Socket, Type};

use crate::checks::FinalKeyState;
use crate::load::keys::{key_number, range_end};
use crate::load::kinds::{bytes_field, for_each_field, int_field, path, revision};
use crate::load::order::WatchBaseline;
use crate::wire::gateway::CommonHeaders;
use crate::wire::{AnyConnection, GrpcConnection, GrpcError, HeaderEncoder, ResponseHandler, WireProtocol};

const STATUS: &str = "/etcdserverpb.Maintenance/Status";
const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";
const CLOSED: &str = "the server closed the connection";
/// The timeout for connecting and for quick calls.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The read timeout for expensive calls, such as a page of keys.
const LONG_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of keys per page.
const PAGE_KEYS: usize = 2_000;
/// The target size of a page with values.
const PAGE_BYTES: usize = 2 << 20;
/// The size of a key-value pair in a response, excluding the key and the value.
const KEY_OVERHEAD_BYTES: usize = 64;
const READ_BYTES: usize = 64 << 10;

/// A server endpoint given by the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerEndpoint {
    /// The host and port, such as `example.com:2379`.
    pub authority: String,
    /// The resolved address.
    pub address: SocketAddr,
    /// True if the connection is encrypted.
    pub is_secure: bool,
    /// The source address to bind; `None` lets the kernel choose.
    pub source: Option<IpAddr>,
}

impl ServerEndpoint {
    /// Creates a socket for connecting to this endpoint.
    ///
    /// # Errors
    /// Fails if the process is out of file descriptors, or the source address is not local.
    pub fn socket(&self) -> std::io::Result<Socket> {
        let socket = Socket::new(Domain::for_address(self.address), Type::STREAM, None)?;
        if let Some(source) = self.source {
            socket.bind(&SocketAddr::new(source, 0).into())?;
        }
        Ok(socket)
    }

    /// The name that the server's certificate must match.
    pub fn host(&self) -> &str {
        let host = self.authority.rsplit_once(':').map_or(self.authority.as_str(), |(host, _)| host);
        host.trim_start_matches('[').trim_end_matches(']')
    }
}

impl std::str::FromStr for ServerEndpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<ServerEndpoint, String> {
        let (is_secure, rest) = match text.strip_prefix("https://") {
            Some(rest) => (true, rest),
            None => (false, text.strip_prefix("http://").unwrap_or(text)),
        };
        let authority = rest.trim_end_matches('/');
        if authority.contains("://") {
            return Err(format!("{text}: only `http://`, `https://` and `HOST:PORT` are supported"));
        }
        let mut addresses = authority.to_socket_addrs().map_err(|error| format!("{text}: {error}"))?;
        let address = addresses
            .next()
            .ok_or_else(|| format!("{text}: the host name does not resolve to an address"))?;
        Ok(ServerEndpoint { authority: authority.to_owned(), address, is_secure, source: None })
    }
}

/// The client's credentials, and how it verifies servers.
#[derive(Clone, Default)]
pub struct ClientCredentials {
    login: Option<LoginCredentials>,
    settings: ClientSettings,
    secure: Option<ClientTls>,
}

/// The TLS configuration for new connections.
#[derive(Clone)]
enum ClientTls {
    /// etchd's own TLS client, which always negotiates HTTP/2.
    Grpc(Arc<tls::TlsClient>),
    Gateway(Arc<ClientConfig>),
}

/// The TLS configuration of a gateway client: trusted CAs and the client certificate.
fn gateway_config(settings: &ClientSettings) -> Result<ClientConfig, Box<dyn std::error::Error>> {
    let ca_file = match &settings.ca_file {
        Some(ca_file) if !settings.trusts_all => ca_file,
        _ => return Err("--cacert is required, and --insecure-skip-tls-verify is not supported".into()),
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_file_iter(ca_file)?.flatten());
    let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    let [certificate, key] = &settings.identity;
    let mut config = if certificate.as_os_str().is_empty() {
        builder.with_no_client_auth()
    } else {
        let chain = CertificateDer::pem_file_iter(certificate)?.collect::<Result<_, _>>()?;
        builder.with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(key)?)?
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

impl ClientCredentials {
    /// Reads the certificates, if one of the endpoints needs them.
    ///
    /// # Errors
    /// Fails if a file is unusable.
    pub fn new(
        endpoints: &[ServerEndpoint],
        security: &ClientSettings,
        login: Option<LoginCredentials>,
    ) -> Result<ClientCredentials, String> {
        let is_needed = endpoints.iter().any(|endpoint| endpoint.is_secure);
        let secure = is_needed.then(|| tls::TlsClient::new(security).map(Arc::new)).transpose()?;
        Ok(ClientCredentials { login, settings: security.clone(), secure: secure.map(ClientTls::Grpc) })
    }

    /// Replaces the TLS configuration, if any, with one that negotiates HTTP/1.1 for the JSON gateway.
    ///
    /// # Errors
    /// Fails if a required option is missing, or a file is unusable.
    pub fn for_gateway(mut self) -> Result<ClientCredentials, String> {
        if self.secure.is_some() {
            let config =
                gateway_config(&self.settings).map_err(|why| format!("the gateway over TLS: {why}"))?;
            self.secure = Some(ClientTls::Gateway(Arc::new(config)));
        }
        Ok(self)
    }

    /// Starts a TLS session with an endpoint; `None` if it is plaintext.
    ///
    /// # Errors
    /// Fails if the host is not a valid TLS server name.
    pub fn session(&self, endpoint: &ServerEndpoint) -> Result<Option<rustls::ClientConnection>, String> {
        if !endpoint.is_secure {
            return Ok(None);
        }
        let Some(secure) = self.secure.as_ref() else { return Ok(None) };
        let session = match secure {
            ClientTls::Grpc(client) => client.open(endpoint.host(), std::io::empty())?.into_parts().0,
            ClientTls::Gateway(config) => {
                let name = ServerName::try_from(endpoint.host().to_owned()).map_err(|why| why.to_string())?;
                rustls::ClientConnection::new(config.clone(), name).map_err(|why| why.to_string())?
            }
        };
        Ok(Some(session))
    }
}

trait BlockingStream: Read + Write + Send {}

impl<S: Read + Write + Send> BlockingStream for S {}

/// The control client's connection.
pub struct ControlConnection {
    connection: AnyConnection<()>,
    stream: Box<dyn BlockingStream>,
    /// The socket underlying `stream`.
    socket: TcpStream,
    authority: String,
    is_secure: bool,
    /// True as soon as the server has sent a message or the end of a call.
    has_responded: bool,
    token: Option<String>,
    buffer: Vec<u8>,
}

impl AsRawFd for ControlConnection {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

/// A callback for each message. It returns true to stop waiting for more.
type MessageCallback<'a> = dyn FnMut(&[u8]) -> bool + 'a;

/// Collects the response of one call.
#[derive(Default)]
struct ResponseCollector<'a> {
    look: Option<&'a mut MessageCallback<'a>>,
    is_enough: bool,
    /// The last message, unless `look` consumes them.
    message: Vec<u8>,
    messages: usize,
    /// The call's final status. With several calls, a success takes precedence.
    end: Option<Result<(), GrpcError>>,
}

impl ResponseHandler<()> for ResponseCollector<'_> {
    /// Passes the message to the callback if there is one, and otherwise keeps it as the latest.
    fn message(&mut self, (): &mut (), message: &[u8]) {
        match &mut self.look {
            Some(look) => self.is_enough |= look(message),
            None => self.message = message.to_vec(),
        }
        self.messages += 1;
    }

    /// Stores the call's status, unless an earlier call has succeeded.
    fn end(&mut self, (): (), result: Result<(), GrpcError>) {
        if !matches!(self.end, Some(Ok(()))) {
            self.end = Some(result);
        }
    }
}

impl ControlConnection {
    /// Connects to a server, and logs in if there is a user.
    ///
    /// # Errors
    /// Fails if the endpoint is unusable. The error names it.
    pub fn open(endpoint: &ServerEndpoint, access: &ClientCredentials) -> Result<ControlConnection, String> {
        let mut control = ControlConnection::dial(endpoint, access, None)?;
        let Some(user) = &access.login else { return Ok(control) };
        match control.try_call(AUTHENTICATE, &login::encode_login_request(&user.user, &user.password))? {
            Ok(response) => {
                let token = login::read_token(&response)
                    .map_err(|_| format!("{}: malformed authentication response", endpoint.authority))?;
                ControlConnection::dial(endpoint, access, Some(token))
            }
            // Auth is disabled, so no token is needed.
            Err(rejection) if rejection.text == AUTH_NOT_ENABLED.message => Ok(control),
            Err(rejection) => Err(format!("{}: {}", endpoint.authority, rejection.text)),
        }
    }

    /// Connects without logging in. All calls will carry `token`.
    fn dial(
        endpoint: &ServerEndpoint,
        access: &ClientCredentials,
        token: Option<String>,
    ) -> Result<ControlConnection, String> {
        let authority = endpoint.authority.clone();
        let connect = |new: Socket| {
            new.connect_timeout(&endpoint.address.into(), TIMEOUT).map(|()| TcpStream::from(new))
        };
        let socket = endpoint.socket().and_then(connect).map_err(|error| match error.kind() {
            ErrorKind::ConnectionRefused => format!("{authority}: connection refused"),
            _ => format!("{authority}: {error}"),
        })?;
        let set = socket.set_read_timeout(Some(TIMEOUT)).and_then(|()| socket.set_nodelay(true));
        let kept = set.and_then(|()| socket.try_clone()).map_err(|error| format!("{authority}: {error}"))?;
        let stream: Box<dyn BlockingStream> = match access.session(endpoint)? {
            Some(mut session) => {
                // Start the handshake now. The first call completes it.
                session.write_tls(&mut &socket).map_err(|error| format!("{authority}: {error}"))?;
                Box::new(rustls::StreamOwned::new(session, socket))
            }
            None => Box::new(socket),
        };
        let headers = HeaderEncoder::new(&authority, endpoint.is_secure, token.as_deref());
        let (connection, buffer) = (AnyConnection::new(headers.into()), vec![0; READ_BYTES]);
        let is_secure = endpoint.is_secure;
        Ok(ControlConnection {
            connection,
            stream,
            socket: kept,
            authority,
            is_secure,
            has_responded: false,
            token,
            buffer,
        })
    }

    fn set_timeout(&self, time: Duration) -> Result<(), String> {
        self.socket.set_read_timeout(Some(time)).map_err(|error| format!("{}: {error}", self.authority))
    }

    /// Switches to the long read timeout, for slow responses.
    ///
    /// # Errors
    /// The connection is lost.
    pub fn with_long_timeout(self) -> Result<ControlConnection, String> {
        self.set_timeout(LONG_TIMEOUT).map(|()| self)
    }

    /// Limits each stream's flow-control window to 64 KiB.
    pub fn limit_stream_windows(&mut self) {
        self.grpc().limit_stream_windows();
    }

    /// Switches an unused plaintext connection to JSON over HTTP/1.1.
    pub fn into_gateway(self) -> ControlConnection {
        let head = CommonHeaders::new(&self.authority, self.token.as_deref());
        ControlConnection { connection: AnyConnection::new(WireProtocol::Gateway(head)), ..self }
    }

    /// The underlying gRPC connection. Panics after `into_gateway`.
    fn grpc(&mut self) -> &mut GrpcConnection<()> {
        let AnyConnection::Grpc(connection) = &mut self.connection else {
            panic!("the gateway has no streams")
        };
        connection
    }

    /// The user's auth token.
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// Flushes pending output. On a new connection, this completes the TLS handshake and sends the preface.
    ///
    /// # Errors
    /// The connection is lost.
    pub fn send(&mut self) -> Result<(), String> {
        let output = self.connection.take_output(Vec::new(), &mut Vec::new());
        let sent = self.stream.write_all(&output).and_then(|()| self.stream.flush());
        sent.map_err(|error| self.describe_io_error(&error))
    }

    /// Formats an I/O error with the endpoint's name and, where TLS settings may be the cause, a hint.
    fn describe_io_error(&self, error: &std::io::Error) -> String {
        let of_tls = error.get_ref().and_then(|inner| inner.downcast_ref());
        match (error.kind(), of_tls.map(hints::for_error)) {
            (ErrorKind::WouldBlock, _) => format!("{}: the server did not respond", self.authority),
            (_, Some(Some(hint))) => format!("{}: {error}. {hint}", self.authority),
            (_, Some(None)) => format!("{}: {error}", self.authority),
            (ErrorKind::UnexpectedEof, None) => self.describe_loss(CLOSED),
            (_, None) => self.describe_loss(&error.to_string()),
        }
    }

    /// Formats the error for a lost connection, with a TLS hint if the server never responded.
    fn describe_loss(&self, why: &str) -> String {
        if self.has_responded {
            format!("{}: {why}", self.authority)
        } else {
            format!("{}: {why}. {}", self.authority, hints::for_early_close(self.is_secure))
        }
    }

    /// Flushes pending output, and reads once into `response`. Returns false on a timeout.
    fn exchange(&mut self, response: &mut ResponseCollector<'_>) -> Result<bool, String> {
        self.send()?;
        let count = match self.stream.read(&mut self.buffer) {
            Ok(0) => return Err(self.describe_loss(CLOSED)),
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(true),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            result => result.map_err(|error| self.describe_io_error(&error))?,
        };
        let received = self.connection.receive(&self.buffer[..count], response);
        self.has_responded |= response.messages > 0 || response.end.is_some();
        match received {
            // If the call has ended, its own result takes precedence over the connection's error.
            Err(why) if response.end.is_none() => Err(self.describe_loss(why)),
            _ => Ok(true),
        }
    }

    /// Receives until a call ends, or `messages` messages have arrived.
    fn receive(&mut self, messages: usize) -> Result<ResponseCollector<'static>, String> {
        self.receive_into(ResponseCollector::default(), messages)
    }

    /// Receives into `response` until a call ends, `messages` messages have arrived, or the collector's callback
    /// returns true. A read timeout is an error.
    fn receive_into<'a>(
        &mut self,
        mut response: ResponseCollector<'a>,
        messages: usize,
    ) -> Result<ResponseCollector<'a>, String> {
        while response.end.is_none() && response.messages < messages && !response.is_enough {
            if !self.exchange(&mut response)? {
                return Err(self.describe_io_error(&ErrorKind::WouldBlock.into()));
            }
        }
        self.send()?;
        Ok(response)
    }

    /// Makes a unary call. The outer error is a failed connection or a timeout, and the inner one is a rejection.
    fn try_call(&mut self, path: &'static str, message: &[u8]) -> Result<Result<Vec<u8>, GrpcError>, String> {
        self.connection.call(path, message, true, ());
        let ResponseCollector { message, end, .. } = self.receive(usize::MAX)?;
        Ok(end.expect("only the end stops it").map(|()| message))
    }

    /// Repeats a call at the interval `every`, without waiting for earlier attempts, until one succeeds.
    ///
    /// # Errors
    /// Fails if no attempt succeeds within `LONG_TIMEOUT`, or the connection is lost.
    pub fn retry_until_success(
        mut self,
        path: &'static str,
        message: &[u8],
        every: Duration,
    ) -> Result<(), String> {
        self.set_timeout(every)?;
        let (began, mut due, mut response) = (Instant::now(), Instant::now(), ResponseCollector::default());
        while !matches!(response.end, Some(Ok(()))) {
            if began.elapsed() > LONG_TIMEOUT {
                return Err(self.describe_io_error(&ErrorKind::WouldBlock.into()));
            }
            if due <= Instant::now() {
                self.connection.call(path, message, true, ());
                due = Instant::now() + every;
            }
            self.exchange(&mut response)?;
        }
        Ok(())
    }

    /// Sends watch create requests and waits for their responses. Without `on_new_stream`, they go on the most recent
    /// stream. Events are read only during calls, so the watched keys must not change meanwhile.
    ///
    /// # Errors
    /// The server does not respond, or closes the stream.
    pub fn watch(&mut self, creates: &[Vec<u8>], on_new_stream: bool) -> Result<(), String> {
        let mut rest = creates.iter().map(Vec::as_slice);
        if on_new_stream && let Some(first) = rest.next() {
            self.begin(path::WATCH, first);
        }
        if rest.len() > 0 {
            self.grpc().send_on_last(rest);
        }
        match self.receive(creates.len())?.end {
            None => Ok(()),
            Some(_) => Err(format!("{}: the server closed a watch", self.authority)),
        }
    }

    /// Queues a streaming call with its first message. The request side stays open if the RPC is client-streaming.
    pub fn begin(&mut self, path: &'static str, message: &[u8]) {
        self.connection.call(path, message, !crate::wire::rpc(path).request.1, ());
    }

    /// Sends further messages on the most recently started gRPC stream.
    ///
    /// # Errors
    /// The connection is lost.
    pub fn send_more(&mut self, messages: &[Vec<u8>]) -> Result<(), String> {
        self.grpc().send_on_last(messages.iter().map(Vec::as_slice));
        self.send()
    }

    /// Passes a stream's messages to `is_last` until it returns true.
    ///
    /// # Errors
    /// The server does not respond, or closes the stream too early.
    pub fn receive_until(&mut self, mut is_last: impl FnMut(&[u8]) -> bool) -> Result<(), String> {
        let response = self.receive_into(
            ResponseCollector { look: Some(&mut is_last), ..ResponseCollector::default() },
            usize::MAX,
        )?;
        response
            .is_enough
            .then_some(())
            .ok_or_else(|| format!("{}: the server closed a stream", self.authority))
    }

    /// Makes a call whose response may be a stream, passes each message to `on_message`, and waits for its end.
    ///
    /// # Errors
    /// The server does not respond, or rejects the call.
    pub fn download(
        &mut self,
        path: &'static str,
        message: &[u8],
        mut on_message: impl FnMut(&[u8]),
    ) -> Result<(), String> {
        self.connection.call(path, message, true, ());
        let mut look = |message: &[u8]| {
            on_message(message);
            false
        };
        let end = self
            .receive_into(
                ResponseCollector { look: Some(&mut look), ..ResponseCollector::default() },
                usize::MAX,
            )?
            .end;
        end.expect("only the end stops it")
            .map_err(|rejection| format!("{}: {}", self.authority, rejection.text))
    }

    /// Waits for messages on any open stream, and returns the newest. Returns no bytes if a stream ends first.
    ///
    /// # Errors
    /// The server does not respond.
    pub fn receive_message(&mut self) -> Result<Vec<u8>, String> {
        Ok(self.receive(1)?.message)
    }

    /// Makes a call and returns its response.
    ///
    /// # Errors
    /// The server does not respond, or rejects the call.
    pub fn call(&mut self, path: &'static str, message: &[u8]) -> Result<Vec<u8>, String> {
        let response = self.try_call(path, message)?;
        response.map_err(|rejection| format!("{}: {}", self.authority, rejection.text))
    }

    /// The version that the server reports. It is empty if the server rejects the status call.
    ///
    /// # Errors
    /// The server does not respond.
    pub fn version(&mut self) -> Result<String, String> {
        let status = self.try_call(STATUS, &[])?.unwrap_or_default();
        Ok(String::from_utf8_lossy(bytes_field(&status, 2)).into_owned())
    }

    /// True if the server leads its cluster.
    ///
    /// # Errors
    /// The server does not respond, or rejects the call.
    pub fn is_leader(&mut self) -> Result<bool, String> {
        let status = self.call(STATUS, &[])?;
        Ok(int_field(&status, 4) == int_field(bytes_field(&status, 1), 2))
    }

    /// The server's member ID.
    ///
    /// # Errors
    /// The server does not respond, or rejects the call.
    pub fn member_id(&mut self) -> Result<u64, String> {
        Ok(int_field(bytes_field(&self.call(STATUS, &[])?, 1), 2).cast_unsigned())
    }

    /// The newest revision.
    ///
    /// # Errors
    /// The server does not respond, or rejects the call.
    pub fn revision(&mut self) -> Result<i64, String> {
        let mut get = Vec::new();
        put_bytes_field(&mut get, 1, b"/any");
        Ok(revision(&self.call(path::RANGE, &get)?))
    }

    /// The client URLs of all members.
    ///
    /// # Errors
    /// The server does not respond, or rejects the call.
    pub fn client_urls(&mut self) -> Result<Vec<String>, String> {
        let (members, mut urls) = (self.call(MEMBER_LIST, &[])?, Vec::new());
        for_each_field(&members, |number, value| {
            let (2, FieldValue::Bytes(member)) = (number, value) else { return };
            for_each_field(member, |number, value| {
                if let (4, FieldValue::Bytes(url)) = (number, value) {
                    urls.push(String::from_utf8_lossy(url).into_owned());
                }
            });
        });
        Ok(urls)
    }

    /// The first key under `prefix` that satisfies `predicate`. Finds nothing if the user may not read the whole
    /// prefix. Switches to the long read timeout.
    ///
    /// # Errors
    /// The server does not respond, or rejects the call for another reason.
    pub fn find_key(
        &mut self,
        prefix: &str,
        predicate: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<Vec<u8>>, String> {
        self.set_timeout(LONG_TIMEOUT)?;
        // Servers reject an empty start key, and no key is empty.
        let mut from = if prefix.is_empty() { vec![0] } else { prefix.as_bytes().to_vec() };
        loop {
            let response =
                match self.try_call(path::RANGE, &page_request(prefix, &from, PAGE_KEYS, 0, true))? {
                    Ok(response) => response,
                    Err(rejection) if rejection.text == PERMISSION_DENIED.message => return Ok(None),
                    Err(rejection) => return Err(format!("{}: {}", self.authority, rejection.text)),
                };
            let mut found = None;
            let next = read_page(&response, |kv| {
                let key = bytes_field(kv, 1);
                if found.is_none() && predicate(key) {
                    found = Some(key.to_vec());
                }
            });
            match next {
                Some(next) if found.is_none() => from = next,
                _ => return Ok(found),
            }
        }
    }

    /// Pages through the numbered keys under `prefix` at one revision, passes each to `on_key`, and returns their
    /// versions. `value_bytes` is the expected value size, or `None` to skip values. Switches to the long read
    /// timeout.
    ///
    /// # Errors
    /// The server does not respond, or rejects the call.
    pub fn read_keys(
        &mut self,
        prefix: &str,
        value_bytes: Option<usize>,
        mut on_key: impl FnMut(FinalKeyState<'_>),
    ) -> Result<WatchBaseline, String> {
        self.set_timeout(LONG_TIMEOUT)?;
        let (mut baseline, mut from) = (WatchBaseline::default(), prefix.as_bytes().to_vec());
        let page = value_bytes.map_or(PAGE_KEYS, |bytes| {
            (PAGE_BYTES / (bytes + prefix.len() + KEY_OVERHEAD_BYTES)).clamp(1, PAGE_KEYS)
        });
        loop {
            let request = page_request(prefix, &from, page, baseline.revision, value_bytes.is_none());
            let response = self.call(path::RANGE, &request)?;
            if baseline.revision == 0 {
                baseline.revision = revision(&response);
            }
            let next = read_page(&response, |kv| {
                if let Some(key) = key_number(prefix, bytes_field(kv, 1)) {
                    let version = int_field(kv, 4);
                    baseline.versions.insert(key, version);
                    on_key(FinalKeyState {
                        key,
                        revision: int_field(kv, 3),
                        version,
                        value: bytes_field(kv, 5),
                    });
                }
            });
            match next {
                Some(next) => from = next,
                None => return Ok(baseline),
            }
        }
    }
}

/// The request for up to `count` keys with a prefix, beginning at `from`. The revision 0 is the newest.
fn page_request(prefix: &str, from: &[u8], count: usize, revision: i64, is_keys_only: bool) -> Vec<u8> {
    let mut request = Vec::new();
    put_bytes_field(&mut request, 1, from);
    put_bytes_field(&mut request, 2, &range_end(prefix.as_bytes()));
    put_uint_field(&mut request, 3, count as u64);
    put_int_field(&mut request, 4, revision);
    put_uint_field(&mut request, 8, u64::from(is_keys_only));
    request
}

/// Passes each key-value pair of a page to `on_kv`, and returns the start key of the next page, if any.
fn read_page(response: &[u8], mut on_kv: impl FnMut(&[u8])) -> Option<Vec<u8>> {
    let (mut has_more, mut next) = (false, None);
    for_each_field(response, |number, value| match (number, value) {
        (2, FieldValue::Bytes(kv)) => {
            next = Some([bytes_field(kv, 1), &[0]].concat());
            on_kv(kv);
        }
        (3, FieldValue::Varint(more)) => has_more = more != 0,
        _ => {}
    });
    if has_more { next } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stub::{StubServer, listen, listen_secure};
    use crate::suite::certificates::{KeyAlgorithm, TestCertificates};

    #[test]
    fn endpoints() {
        let read =
            |text: &str| text.parse::<ServerEndpoint>().map(|one| (one.host().to_owned(), one.is_secure));
        assert_eq!(read("127.0.0.1:2379"), Ok(("127.0.0.1".to_owned(), false)));
        assert_eq!(read("http://127.0.0.1:2379/"), Ok(("127.0.0.1".to_owned(), false)));
        assert_eq!(read("https://[::1]:2379"), Ok(("::1".to_owned(), true)));
        for text in ["", "127.0.0.1", "ftp://127.0.0.1:1", "127.0.0.1:99999"] {
            assert!(read(text).is_err(), "{text}");
        }
    }

    /// The kernel accepts the connection, but no server responds.
    #[test]
    fn a_server_that_is_silent() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("it has one").to_string();
        let endpoint = address.parse().expect("an address");
        let mut control =
            ControlConnection::open(&endpoint, &ClientCredentials::default()).expect("it connects");
        assert_eq!(control.version(), Err(format!("{address}: the server did not respond")));
    }

    #[test]
    fn mistakes_with_tls_get_a_hint() {
        let certificates =
            TestCertificates::new(&std::env::temp_dir(), KeyAlgorithm::P256).expect("they can be written");
        let plain = listen(StubServer::new(0, &[], None));
        let secure = listen_secure(StubServer::new(0, &[], None), certificates.server_config());
        for (scheme, server, authority, hint) in [
            ("https", &plain, "ca.pem", "replace https:// with http://"),
            ("http", &secure, "ca.pem", "prefix the endpoint with https://"),
            ("https", &secure, "root.pem", "Set --cacert to the CA"),
        ] {
            let endpoints = [format!("{scheme}://{}", server.endpoint).parse().expect("an address")];
            let ca_file = Some(certificates.file(authority));
            let security = ClientSettings { ca_file, ..ClientSettings::default() };
            let access = ClientCredentials::new(&endpoints, &security, None).expect("the file is there");
            let version =
                ControlConnection::open(&endpoints[0], &access).and_then(|mut control| control.version());
            assert!(version.as_ref().is_err_and(|why| why.contains(hint)), "{version:?}");
        }
    }
}
