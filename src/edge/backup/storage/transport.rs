//! The HTTP client for `object_store`.
//!
//! The library's own client limits a request's total time, and allows no custom certificate verification. This one
//! uses an idle timeout, and fails over to the host's next address after each failure.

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

use super::timeouts::{AdaptiveTimeout, RequestClass};
use super::{responses, store_error, trust};
use etchd_platform::os::clock::Clock;
use etchd_tool::spans;

/// The size of the body chunks passed to the connection. Each chunk that it accepts resets the idle timeout.
const PIECE_BYTES: usize = 16 << 10;
/// The maximum frame sizes that HTTP/2 allows. The library panics on any other.
const FRAME_BYTES: Range<u32> = 1 << 14..1 << 24;

#[derive(Debug)]
pub(super) struct StorageConnector {
    timeout: Option<Duration>,
    /// Cached, because the library requests several clients and the certificates should be read only once.
    tls: OnceLock<ClientConfig>,
}

impl StorageConnector {
    /// Creates the connector. `timeout` is a fixed idle timeout; with `None` it adapts.
    pub(crate) fn new(timeout: Option<Duration>) -> StorageConnector {
        // This fails only if there is a provider already.
        drop(rustls::crypto::aws_lc_rs::default_provider().install_default());
        StorageConnector { timeout, tls: OnceLock::new() }
    }
}

impl HttpConnector for StorageConnector {
    /// Builds an HTTP client for these options. It opens no connection yet.
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let tls = self
            .tls
            .get_or_init(|| trust::config(!is_option_enabled(options, Key::NoSystemCertificates)))
            .clone();
        let turn = if is_option_enabled(options, Key::RandomizeAddresses) {
            Clock.entropy_u64() as usize
        } else {
            0
        };
        let current = Mutex::new((turn, client(options, &tls, turn)?));
        let link = HttpTransport {
            options: options.clone(),
            tls,
            current,
            timeout: AdaptiveTimeout::new(self.timeout),
        };
        Ok(HttpClient::new(TransportService(Arc::new(link))))
    }
}

#[derive(Debug)]
struct HttpTransport {
    options: ClientOptions,
    tls: ClientConfig,
    /// The index of the address to try first, and the client that starts with it.
    current: Mutex<(usize, Client)>,
    timeout: AdaptiveTimeout,
}

#[derive(Debug)]
struct TransportService(Arc<HttpTransport>);

#[async_trait::async_trait]
impl HttpService for TransportService {
    /// Sends one request under the idle timeout, which also covers reading the response body, and sanitizes the
    /// response.
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type="));
        let (link, sort) = (Arc::clone(&self.0), RequestClass::of(&request));
        let (turn, client) = link.current.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut exchange = HttpExchange {
            timeout: link.timeout.for_class(&sort),
            link,
            sort,
            turn,
            silence: Duration::ZERO,
        };
        let (head, body) = http::Response::from(exchange.send(&client, request).await?).into_parts();
        let frames = stream::try_unfold((exchange, body), |(mut exchange, mut body)| async move {
            let frame = exchange
                .wait(body.frame())
                .await?
                .transpose()
                .map_err(|error| exchange.fail_over_with(error))?;
            Ok(frame.map(|frame| (frame, (exchange, body))))
        });
        let body = HttpResponseBody::new(StreamBody::new(frames));
        responses::clean(HttpResponse::from_parts(head, body), is_listing).await
    }
}

/// One request and its response.
struct HttpExchange {
    link: Arc<HttpTransport>,
    sort: RequestClass,
    turn: usize,
    timeout: Duration,
    /// The longest idle period so far.
    silence: Duration,
}

impl HttpExchange {
    /// Sends the request, and waits for the response's headers. Upload progress resets the idle timeout.
    async fn send(&mut self, client: &Client, request: HttpRequest) -> Result<reqwest::Response, HttpError> {
        let ((mut head, body), moved) = (request.into_parts(), Arc::new(Notify::new()));
        // Redirects are followed only if the body is not a stream, so stream only object contents, the only large
        // bodies.
        let body = body.as_bytes().cloned().map(Body::from).unwrap_or_else(|| {
            head.headers.insert(CONTENT_LENGTH, body.content_length().into());
            let (moved, parts) = (Arc::clone(&moved), body.into_data_stream());
            let pieces = parts.map_ok(|part| stream::iter(split_into_pieces(part))).try_flatten();
            Body::wrap_stream(pieces.inspect_ok(move |_| moved.notify_one()))
        });
        let request =
            http::Request::from_parts(head, body).try_into().map_err(|error| self.fail_over_with(error))?;
        let mut response = pin!(client.execute(request));
        loop {
            if let Either::Left((response, _)) =
                self.wait(select(&mut response, pin!(moved.notified()))).await?
            {
                return response.map_err(|error| self.fail_over_with(error));
            }
        }
    }

    /// Awaits `sign`, the next progress of the request, within the idle timeout, and records how long that took. On a
    /// timeout, fails over to the host's next address.
    async fn wait<T>(&mut self, sign: impl Future<Output = T>) -> Result<T, HttpError> {
        let began = Clock.now();
        let arrived = timeout(self.timeout, sign).await;
        self.silence = self.silence.max(Clock.now().since(began));
        arrived.map_err(|_| {
            self.switch_to_next_address();
            let why = format!(
                "the backup storage did not respond for {:.1?}; AWS_TIMEOUT sets this timeout",
                self.timeout
            );
            // The library silently retries after the `Timeout` kind, so log it here. Any other kind reaches the
            // caller.
            let kind = if self.sort.is_part_of_long_operation() {
                tracing::warn!(error = why, "a backup storage request timed out");
                HttpErrorKind::Timeout
            } else {
                HttpErrorKind::Unknown
            };
            HttpError::new_boxed(kind, why.into())
        })
    }

    /// Fails over to the next address, and converts the error to one that the library retries.
    fn fail_over_with(&self, error: reqwest::Error) -> HttpError {
        self.switch_to_next_address();
        // The library retries every request after this kind, which is safe for all of a backup's requests.
        HttpError::new(HttpErrorKind::Request, error.without_url())
    }

    /// Fails over to the next address by replacing the client, whose idle connections lead to the failed one.
    /// Concurrent failures advance only once.
    fn switch_to_next_address(&self) {
        let mut current = self.link.current.lock().unwrap_or_else(PoisonError::into_inner);
        let next = self.turn.wrapping_add(1);
        if current.0 == self.turn
            && let Ok(client) = client(&self.link.options, &self.link.tls, next)
        {
            *current = (next, client);
        }
    }
}

impl Drop for HttpExchange {
    /// Reports the request's longest idle period, so that the timeout adapts.
    fn drop(&mut self) {
        self.link.timeout.record_idle_period(&self.sort, self.silence);
    }
}

/// Splits a part of a request body into chunks of at most `PIECE_BYTES`. It never yields an error.
fn split_into_pieces(mut part: Bytes) -> impl Iterator<Item = Result<Bytes, HttpError>> {
    std::iter::from_fn(move || (!part.is_empty()).then(|| Ok(part.split_to(part.len().min(PIECE_BYTES)))))
}

/// Resolves a host, and rotates its addresses to start at index `turn`.
struct RotatingResolver {
    turn: usize,
    /// Whether to sort the addresses, since DNS servers change their order in each response.
    sorts: bool,
}

impl Resolve for RotatingResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let RotatingResolver { turn, sorts } = *self;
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

/// Builds a client that honours the library's environment variables, such as `AWS_PROXY_URL`. It tries a host's
/// addresses from index `turn` on.
fn client(options: &ClientOptions, tls: &ClientConfig, turn: usize) -> object_store::Result<Client> {
    let text = |key| options.get_config_value(&key);
    let wrong = |key: Key| store_error(format!("AWS_{} has an invalid value", key.as_ref().to_uppercase()));
    let span = |key| text(key).map(|it| spans::parse(&it).map_err(|_| wrong(key))).transpose();
    let mut builder = Client::builder()
        .user_agent(text(Key::UserAgent).unwrap_or_else(|| "etchd-backup".to_owned()))
        .https_only(!is_option_enabled(options, Key::AllowHttp))
        .dns_resolver(RotatingResolver { turn, sorts: is_option_enabled(options, Key::RandomizeAddresses) });
    let mut tls = tls.clone();
    (builder, tls.alpn_protocols) =
        match (is_option_enabled(options, Key::Http2Only), is_option_enabled(options, Key::Http1Only)) {
            (true, _) => (builder.http2_prior_knowledge(), vec!["h2".into()]),
            (_, true) => (builder.http1_only(), vec!["http/1.1".into()]),
            _ => (builder, vec!["h2".into(), "http/1.1".into()]),
        };
    builder = match is_option_enabled(options, Key::AllowInvalidCertificates) {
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
        .http2_keep_alive_while_idle(is_option_enabled(options, Key::Http2KeepAliveWhileIdle))
        .build()
        .map_err(store_error)
}

/// True if the boolean client option `key` is set to true, in any accepted spelling.
fn is_option_enabled(options: &ClientOptions, key: Key) -> bool {
    let value = options.get_config_value(&key).unwrap_or_default().to_lowercase();
    matches!(value.as_str(), "1" | "true" | "on" | "yes" | "y")
}
