//! Sends the requests of the library.
//!
//! Its own client bounds the whole time of a request, and takes no other rules for certificates. This one
//! gives up on silence, and goes to the next address of the storage's name after each failure.

use std::net::SocketAddr;
use std::ops::Range;
use std::pin::pin;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use futures_util::stream::{self, TryStreamExt};
use http::header::CONTENT_LENGTH;
use http_body_util::{BodyExt, StreamBody};
use object_store::client::{
    ClientConfigKey as Key, ClientOptions, HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest,
    HttpResponse, HttpResponseBody, HttpService,
};
use reqwest::dns::{Name, Resolve, Resolving};
use reqwest::{Body, Client, ClientBuilder, NoProxy, Proxy};
use rustls::ClientConfig;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::timeouts::{AdaptiveTimeout, Sort};
use super::{responses, store_error, trust};
use etchd_platform::os::clock::Clock;
use etchd_tool::spans;

/// Bytes of a body that are handed to the connection at once. Each piece that it takes is a sign of life.
const PIECE_BYTES: usize = 16 << 10;
/// The maximum frame sizes that HTTP/2 allows. The library panics on any other.
const FRAME_BYTES: Range<u32> = 1 << 14..1 << 24;

#[derive(Debug)]
pub(super) struct Connector {
    timeout: Option<Duration>,
    /// The library asks for several clients, and the certificates are read once.
    tls: OnceLock<ClientConfig>,
}

impl Connector {
    /// `timeout` is a fixed bound on silence.
    pub(crate) fn new(timeout: Option<Duration>) -> Connector {
        // This fails only if there is a provider already.
        drop(rustls::crypto::aws_lc_rs::default_provider().install_default());
        Connector { timeout, tls: OnceLock::new() }
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let tls = self.tls.get_or_init(|| trust::config(!is_on(options, Key::NoSystemCertificates))).clone();
        let turn = if is_on(options, Key::RandomizeAddresses) { Clock.entropy_u64() as usize } else { 0 };
        let current = Mutex::new((turn, client(options, &tls, turn)?));
        let link =
            Link { options: options.clone(), tls, current, timeout: AdaptiveTimeout::new(self.timeout) };
        Ok(HttpClient::new(Service(Arc::new(link))))
    }
}

#[derive(Debug)]
struct Link {
    options: ClientOptions,
    tls: ClientConfig,
    /// The number of the address that is tried first, and the client that does so.
    current: Mutex<(usize, Client)>,
    timeout: AdaptiveTimeout,
}

#[derive(Debug)]
struct Service(Arc<Link>);

#[async_trait::async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type="));
        let (link, sort) = (Arc::clone(&self.0), Sort::of(&request));
        let (turn, client) = link.current.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut exchange =
            Exchange { timeout: link.timeout.with(&sort), link, sort, turn, silence: Duration::ZERO };
        let (head, body) = http::Response::from(exchange.send(&client, request).await?).into_parts();
        let frames = stream::try_unfold((exchange, body), |(mut exchange, mut body)| async move {
            let frame =
                exchange.wait(body.frame()).await?.transpose().map_err(|error| exchange.broken(error))?;
            Ok(frame.map(|frame| (frame, (exchange, body))))
        });
        let body = HttpResponseBody::new(StreamBody::new(frames));
        responses::clean(HttpResponse::from_parts(head, body), is_listing).await
    }
}

/// One request and its answer.
struct Exchange {
    link: Arc<Link>,
    sort: Sort,
    turn: usize,
    timeout: Duration,
    /// The longest one so far.
    silence: Duration,
}

impl Exchange {
    async fn send(&mut self, client: &Client, request: HttpRequest) -> Result<reqwest::Response, HttpError> {
        let ((mut head, body), moved) = (request.into_parts(), Arc::new(Notify::new()));
        // A redirection is followed only with a body that is not a stream. Only the contents of objects are
        // long.
        let body = body.as_bytes().cloned().map(Body::from).unwrap_or_else(|| {
            head.headers.insert(CONTENT_LENGTH, body.content_length().into());
            let (moved, parts) = (Arc::clone(&moved), body.into_data_stream());
            let pieces = parts.map_ok(|part| stream::iter(pieces(part))).try_flatten();
            Body::wrap_stream(pieces.inspect_ok(move |_| moved.notify_one()))
        });
        let request = http::Request::from_parts(head, body).try_into().map_err(|error| self.broken(error))?;
        let mut response = pin!(client.execute(request));
        loop {
            if let Either::Left((response, _)) =
                self.wait(select(&mut response, pin!(moved.notified()))).await?
            {
                return response.map_err(|error| self.broken(error));
            }
        }
    }

    /// Waits for a sign of life.
    async fn wait<T>(&mut self, sign: impl Future<Output = T>) -> Result<T, HttpError> {
        let began = Clock.now();
        let arrived = timeout(self.timeout, sign).await;
        self.silence = self.silence.max(Clock.now().since(began));
        arrived.map_err(|_| {
            self.leave_address();
            let why = format!(
                "the backup storage did not respond for {:.1?}; AWS_TIMEOUT sets this timeout",
                self.timeout
            );
            // The library repeats a request after a timeout, and tells nobody. Any other kind reaches the
            // caller.
            let kind = if self.sort.is_step() {
                tracing::warn!(error = why, "a backup storage request timed out");
                HttpErrorKind::Timeout
            } else {
                HttpErrorKind::Unknown
            };
            HttpError::new_boxed(kind, why.into())
        })
    }

    fn broken(&self, error: reqwest::Error) -> HttpError {
        self.leave_address();
        // The library repeats each request after this kind, and all those of a backup bear that.
        HttpError::new(HttpErrorKind::Request, error.without_url())
    }

    /// Replaces the client, whose idle connections lead to the same address. Requests that fail together
    /// count once.
    fn leave_address(&self) {
        let mut current = self.link.current.lock().unwrap_or_else(PoisonError::into_inner);
        let next = self.turn.wrapping_add(1);
        if current.0 == self.turn
            && let Ok(client) = client(&self.link.options, &self.link.tls, next)
        {
            *current = (next, client);
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.link.timeout.note(&self.sort, self.silence);
    }
}

fn pieces(mut part: Bytes) -> impl Iterator<Item = Result<Bytes, HttpError>> {
    std::iter::from_fn(move || (!part.is_empty()).then(|| Ok(part.split_to(part.len().min(PIECE_BYTES)))))
}

/// Gives the addresses of a name, from the one with the number `turn` on.
struct Resolver {
    turn: usize,
    /// Name servers change the order with each answer.
    sorts: bool,
}

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let Resolver { turn, sorts } = *self;
        Box::pin(async move {
            let mut addresses: Vec<SocketAddr> = tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
            if sorts {
                addresses.sort();
            }
            let first = turn % addresses.len().max(1);
            addresses.rotate_left(first);
            Ok(Box::new(addresses.into_iter()) as _)
        })
    }
}

/// Makes a client that follows the library's variables, such as `AWS_PROXY_URL`.
fn client(options: &ClientOptions, tls: &ClientConfig, turn: usize) -> object_store::Result<Client> {
    let text = |key| options.get_config_value(&key);
    let wrong = |key: Key| store_error(format!("AWS_{} has an invalid value", key.as_ref().to_uppercase()));
    let span = |key| text(key).map(|it| spans::parse(&it).map_err(|_| wrong(key))).transpose();
    let mut builder = Client::builder()
        .user_agent(text(Key::UserAgent).unwrap_or_else(|| "etchd-backup".to_owned()))
        .https_only(!is_on(options, Key::AllowHttp))
        .dns_resolver(Resolver { turn, sorts: is_on(options, Key::RandomizeAddresses) });
    let mut tls = tls.clone();
    (builder, tls.alpn_protocols) = match (is_on(options, Key::Http2Only), is_on(options, Key::Http1Only)) {
        (true, _) => (builder.http2_prior_knowledge(), vec!["h2".into()]),
        (_, true) => (builder.http1_only(), vec!["http/1.1".into()]),
        _ => (builder, vec!["h2".into(), "http/1.1".into()]),
    };
    builder = match is_on(options, Key::AllowInvalidCertificates) {
        true => builder.tls_danger_accept_invalid_certs(true),
        false => builder.tls_backend_preconfigured(tls),
    };
    if let Some(url) = text(Key::ProxyUrl) {
        let excluded = text(Key::ProxyExcludes).and_then(|hosts| NoProxy::from_string(&hosts));
        builder = builder.proxy(Proxy::all(url).map_err(|_| wrong(Key::ProxyUrl))?.no_proxy(excluded));
    }
    if let Some(count) = text(Key::PoolMaxIdlePerHost) {
        builder = builder.pool_max_idle_per_host(count.parse().map_err(|_| wrong(Key::PoolMaxIdlePerHost))?);
    }
    if let Some(bytes) = text(Key::Http2MaxFrameSize) {
        let bytes = bytes.parse().ok().filter(|bytes| FRAME_BYTES.contains(bytes));
        builder = builder.http2_max_frame_size(bytes.ok_or_else(|| wrong(Key::Http2MaxFrameSize))?);
    }
    let spans: [(_, fn(_, Duration) -> _); 5] = [
        (Key::ConnectTimeout, ClientBuilder::connect_timeout),
        (Key::ReadTimeout, ClientBuilder::read_timeout),
        (Key::PoolIdleTimeout, ClientBuilder::pool_idle_timeout),
        (Key::Http2KeepAliveInterval, ClientBuilder::http2_keep_alive_interval),
        (Key::Http2KeepAliveTimeout, ClientBuilder::http2_keep_alive_timeout),
    ];
    for (key, set) in spans {
        if let Some(span) = span(key)? {
            builder = set(builder, span);
        }
    }
    builder
        .http2_keep_alive_while_idle(is_on(options, Key::Http2KeepAliveWhileIdle))
        .build()
        .map_err(store_error)
}

fn is_on(options: &ClientOptions, key: Key) -> bool {
    let value = options.get_config_value(&key).unwrap_or_default().to_lowercase();
    matches!(value.as_str(), "1" | "true" | "on" | "yes" | "y")
}
