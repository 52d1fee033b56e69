//! Shared code for the subcommands that connect to running members.
//!
//! They accept etcdctl's connection flags and environment variables. When TLS fails, the error names the flag that
//! fixes it.

use std::fmt;
use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use prost::Message;
use termion::input::TermRead;

use crate::command_line::{CommandLine, looks_like_private_key, parse_bool_flag};
use crate::messages::LeaseTimeToLiveResponse;
use crate::spans;
use etchd_platform::grpc_client::{
    AuthenticatedConnection, ClientOptions, LoginCredentials, OpenError, TOKEN,
};
use etchd_platform::tls::{self, TlsMismatch};
use etchd_protocol::wire::client::{CallResult, GrpcError};
use etchd_state::api::codec::encode;
use etchd_state::api::requests::LeaseTimeToLiveRequest;
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::{Code, NOT_SUPPORTED_FOR_LEARNER};
use etchd_state::credentials::pem::{ExpectedPem, PemMismatch};
use etchd_stdx::text::visible;
use etchd_stdx::types::LeaseId;

const SKIP_VERIFY: &str = "insecure-skip-tls-verify";

/// How long a server's handshake and login may take before the next server is tried in parallel.
const HEAD_START: Duration = Duration::from_millis(500);

/// The environment variable for an etcdctl flag.
pub fn variable_of(flag: &str) -> String {
    format!("ETCDCTL_{}", flag.to_uppercase().replace('-', "_"))
}

/// Reads an environment variable, converting it lossily. A value that is not UTF-8 must not count as missing,
/// because the default may be another server.
fn env_var_lossy(name: &str) -> Option<String> {
    std::env::var_os(name).map(|value| value.to_string_lossy().into_owned())
}

/// The value of an etcdctl flag, or else of its environment variable. Empty if neither is set.
///
/// # Errors
/// The flag is not UTF-8.
pub fn setting(line: &CommandLine, flag: &str) -> Result<String, String> {
    setting_in(line, flag, &env_var_lossy)
}

/// Like [`setting`], but reads environment variables through the function `variable`.
fn setting_in(
    line: &CommandLine,
    flag: &str,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<String, String> {
    Ok(line.text(flag)?.map(str::to_owned).or_else(|| variable(&variable_of(flag))).unwrap_or_default())
}

/// The error for the environment variable of a flag that only etcdctl supports.
pub fn unsupported_variable_error(flag: &str) -> String {
    format!("{} is set, but this command does not support it: unset it, or use etcdctl", variable_of(flag))
}

/// Checks that the environment variables of these flags are not set.
///
/// # Errors
/// A message that names the first one that is set.
pub fn reject_variables(flags: &[&str]) -> Result<(), String> {
    let is_set = |flag: &&&str| env_var_lossy(&variable_of(flag)).is_some_and(|value| !value.is_empty());
    flags.iter().find(is_set).map_or(Ok(()), |flag| Err(unsupported_variable_error(flag)))
}

/// Splits a comma-separated endpoint list. Environment files often leave quotes around it.
fn split_endpoints(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(|piece| piece.trim().trim_matches('"')).filter(|piece| !piece.is_empty())
}

/// Parses a list of endpoints. The empty string means `127.0.0.1:2379`. Fails if the list has only separators, or
/// if an address contains credentials.
fn parse_endpoints(list: &str) -> Result<Vec<String>, String> {
    if list.is_empty() {
        return Ok(vec!["127.0.0.1:2379".to_owned()]);
    }
    let endpoints: Vec<String> = split_endpoints(list).map(str::to_owned).collect();
    if endpoints.is_empty() {
        return Err("--endpoints contains no server address".to_owned());
    }
    if endpoints.iter().any(|it| it.contains('@') && !it.starts_with("unix:") && !it.starts_with("unixs:")) {
        return Err("--endpoints must not contain a user or password; use --user instead".to_owned());
    }
    Ok(endpoints)
}

/// Reads the endpoints and connection settings from the flags, or else from etcdctl's environment variables.
/// `default_timeout` is the default of `--command-timeout`.
fn read_connection_settings(
    line: &CommandLine,
    default_timeout: Duration,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<(Vec<String>, ClientOptions), String> {
    let flag = |name: &str| setting_in(line, name, variable);
    let endpoints = parse_endpoints(&flag("endpoints")?)?;
    let path = |name| match flag(name)? {
        value if looks_like_private_key(value.as_ref()) => {
            Err(format!("--{name} and {} take the name of a file, not its contents", variable_of(name)))
        }
        value => Ok(PathBuf::from(value)),
    };
    let security = tls::ClientSettings {
        identity: [path("cert")?, path("key")?],
        ca_file: Some(path("cacert")?).filter(|path| !path.as_os_str().is_empty()),
        trusts_all: parse_bool_flag(SKIP_VERIFY, &flag(SKIP_VERIFY)?)?,
    };
    match security.identity.each_ref().map(|path| path.as_os_str().is_empty()) {
        [false, true] => return Err("--cert needs --key, the file with its private key".to_owned()),
        [true, false] => return Err("--key needs --cert, the file with its certificate".to_owned()),
        _ => {}
    }
    let user = flag("user")?;
    let password = flag("password")?;
    let login = match user.split_once(':') {
        Some((user, own)) if password.is_empty() => {
            LoginCredentials { user: user.to_owned(), password: own.to_owned() }
        }
        _ => LoginCredentials { user, password },
    };
    let timeout = match flag("command-timeout")?.as_str() {
        "" => default_timeout,
        text => spans::above_zero("command-timeout", text)?,
    };
    let dial_timeout = match flag("dial-timeout")?.as_str() {
        "" => timeout.min(Duration::from_secs(5)),
        // In etcdctl, zero means no separate connect timeout.
        text if spans::parse(text) == Ok(Duration::ZERO) => timeout,
        text => spans::above_zero("dial-timeout", text)?,
    };
    let wants_tls = match flag("insecure-transport")?.as_str() {
        "" => false,
        text => !parse_bool_flag("insecure-transport", text)?,
    };
    let access = ClientOptions {
        dial_timeout,
        request_timeout: timeout,
        login: (!login.user.is_empty()).then_some(login),
        is_secure: wants_tls || security != tls::ClientSettings::default(),
        security,
    };
    Ok((endpoints, access))
}

/// The outcome of connecting to one server.
pub struct ConnectAttempt {
    /// Its address, as it was given.
    pub endpoint: String,
    /// The result of [`RemoteServers::connect`].
    pub connection: Result<AuthenticatedConnection, String>,
}

/// The servers that a subcommand connects to.
#[derive(Clone)]
pub struct RemoteServers {
    /// Their addresses, as they were given.
    pub endpoints: Vec<String>,
    access: ClientOptions,
    tls: Arc<tls::TlsClient>,
}

impl RemoteServers {
    /// Reads the endpoints and connection settings from the flags and the environment. Prompts for the password if
    /// only a user is given. `default_timeout` is the default of `--command-timeout`.
    ///
    /// # Errors
    /// An argument, or a file that one names, is invalid.
    pub fn of(line: &CommandLine, default_timeout: Duration) -> Result<RemoteServers, String> {
        reject_variables(&["discovery-srv", "auth-jwt-token"])?;
        let (endpoints, mut access) = read_connection_settings(line, default_timeout, &env_var_lossy)?;
        if let Some(login) = access.login.as_mut().filter(|login| login.password.is_empty()) {
            login.password = prompt_for_password()?;
        }
        let tls = tls::TlsClient::new(&access.security)
            .map_err(|why| prefix_with_tls_flags(&why, &access.security))?;
        Ok(RemoteServers { endpoints, tls: Arc::new(tls), access })
    }

    /// The user and password that connections log in with, if any.
    pub fn login(&self) -> Option<&LoginCredentials> {
        self.access.login.as_ref()
    }

    /// The request timeout.
    pub fn timeout(&self) -> Duration {
        self.access.request_timeout
    }

    /// Lazily connects to each server in order, and yields the results as they arrive. If one takes longer than
    /// `HEAD_START`, the next is tried in parallel. Only connecting and logging in overlap: no request is sent.
    pub fn attempts(&self) -> impl Iterator<Item = ConnectAttempt> {
        let (sender, results) = mpsc::sync_channel(self.endpoints.len());
        let mut untried = self.endpoints.iter().cloned();
        let next = move || {
            for endpoint in untried.by_ref() {
                let servers = self.clone();
                let sender = sender.clone();
                std::thread::spawn(move || {
                    let connection = servers.connect(&endpoint);
                    // The receiver is dropped if another server has already handled the request.
                    drop(sender.send(ConnectAttempt { endpoint, connection }));
                });
                if let Ok(attempt) = results.recv_timeout(HEAD_START) {
                    return Some(attempt);
                }
            }
            results.recv().ok()
        };
        std::iter::from_fn(next).take(self.endpoints.len())
    }

    /// Fails if credentials would go in plaintext to an address that is not in `--endpoints`, although one of the
    /// given endpoints uses TLS.
    fn check_credentials_allowed(&self, endpoint: &str) -> Result<(), String> {
        let uses_tls = self.endpoints.iter().any(|given| self.access.encrypts(given));
        let is_given = self.endpoints.iter().any(|given| given == endpoint);
        if uses_tls && !is_given && !self.access.encrypts(endpoint) {
            return Err("credentials are not sent without TLS unless this address is listed in --endpoints"
                .to_owned());
        }
        Ok(())
    }

    /// Connects to one server, reusing the auth token of another connection, if any.
    ///
    /// # Errors
    /// As for [`RemoteServers::connect`].
    pub fn connect_with_token(
        &self,
        endpoint: &str,
        token: Option<String>,
    ) -> Result<AuthenticatedConnection, String> {
        if token.is_some() {
            self.check_credentials_allowed(endpoint)?;
        }
        let mut connection = self.open(&ClientOptions { login: None, ..self.access.clone() }, endpoint)?;
        connection.add_metadata(token.map(|token| (TOKEN.to_owned(), token)));
        Ok(connection)
    }

    /// Connects to one server, and logs in. A learner rejects logins, so its token comes from another endpoint.
    ///
    /// # Errors
    /// Why connecting failed, as text that is safe to print in a terminal.
    pub fn connect(&self, endpoint: &str) -> Result<AuthenticatedConnection, String> {
        match self.open(&self.access, endpoint) {
            // A learner rejects logins, but accepts tokens that a voter has issued.
            Err(why) if why == NOT_SUPPORTED_FOR_LEARNER.message => {
                let mut others = self.endpoints.iter().filter(|other| *other != endpoint);
                let voter = others.find_map(|other| self.open(&self.access, other).ok());
                let voter = voter.ok_or_else(|| {
                    format!("{why}: add a voter to --endpoints so that the user can log in")
                })?;
                self.connect_with_token(endpoint, voter.token().map(str::to_owned))
            }
            opened => opened,
        }
    }

    /// Connects with these options, if their credentials may go to this endpoint. A TLS error names the flag that
    /// fixes it.
    fn open(&self, access: &ClientOptions, endpoint: &str) -> Result<AuthenticatedConnection, String> {
        if access.login.is_some() {
            self.check_credentials_allowed(endpoint)?;
        }
        AuthenticatedConnection::open(access, &self.tls, endpoint).map_err(|error| match error {
            OpenError::LoginRejected(why) | OpenError::Failed(why) => visible(why),
            OpenError::Tls(mismatch, why) => {
                visible(tls_mismatch_advice(&mismatch, &why, endpoint, &self.access.security))
            }
        })
    }
}

/// The member's TLS URLs if `is_secure`, and otherwise its plaintext URLs, or all if it has none of that kind. The
/// flags were chosen for one kind, and a TLS failure must not send the password to a plaintext URL.
pub fn usable_urls(urls: &[String], is_secure: bool) -> Vec<String> {
    let is_alike = |url: &&String| (url.starts_with("https:") || url.starts_with("unixs:")) == is_secure;
    let has_alike = urls.iter().any(|url| is_alike(&url));
    urls.iter().filter(|url| !has_alike || is_alike(url)).cloned().collect()
}

/// Why a call failed.
#[derive(Debug)]
pub enum CallError {
    /// The connection is no longer usable. The server may have executed the request.
    Failed(String),
    /// The server responded with an error.
    Rejected(GrpcError),
    /// The server does not implement the RPC.
    Unimplemented,
}

impl CallError {
    /// True if a learner rejected the call. It does so before processing the request, so the call had no effect.
    pub fn is_of_learner(&self) -> bool {
        matches!(self, CallError::Rejected(rejection) if rejection.text == NOT_SUPPORTED_FOR_LEARNER.message)
    }
}

impl fmt::Display for CallError {
    /// Writes text that is safe in a terminal.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallError::Failed(why) | CallError::Rejected(GrpcError { text: why, .. }) => {
                formatter.write_str(&visible(why))
            }
            CallError::Unimplemented => formatter.write_str("the server does not implement this RPC"),
        }
    }
}

/// Performs a unary call, and decodes its response.
///
/// # Errors
/// Why the call failed.
pub fn call<A: Message + Default>(
    connection: &mut AuthenticatedConnection,
    rpc: Rpc,
    request: &[u8],
) -> Result<A, CallError> {
    decode(connection.call(rpc.row().path, request))
}

/// Decodes what a connection returned for a call or a stream.
///
/// # Errors
/// Why the call failed.
pub fn decode<A: Message + Default>(response: Result<CallResult, String>) -> Result<A, CallError> {
    match response.map_err(CallError::Failed)? {
        Ok(response) => A::decode(&response[..])
            .map_err(|error| CallError::Failed(format!("cannot decode the response: {error}"))),
        Err(rejection) if rejection.code == Code::Unimplemented as u32 => Err(CallError::Unimplemented),
        Err(rejection) => Err(CallError::Rejected(rejection)),
    }
}

/// The TTL in seconds with which a lease was granted, or `None` if the lease no longer exists.
///
/// # Errors
/// Why the call failed.
pub fn granted_ttl(connection: &mut AuthenticatedConnection, id: LeaseId) -> Result<Option<i64>, CallError> {
    let response: LeaseTimeToLiveResponse =
        call(connection, Rpc::LeaseTimeToLive, &encode(&LeaseTimeToLiveRequest { id, keys: false }))?;
    Ok(Some(response.granted_ttl).filter(|ttl| *ttl > 0))
}

/// The `key` and `range_end` that cover all keys with a prefix.
pub fn range_of_prefix(prefix: Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    let end = match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
        // This means an unbounded range.
        None => vec![0],
    };
    (if prefix.is_empty() { vec![0] } else { prefix }, end)
}

/// Prefixes the error about an unusable TLS file with `--cacert`, or with `--cert and --key`.
fn prefix_with_tls_flags(why: &str, security: &tls::ClientSettings) -> String {
    let is_about = |path: &PathBuf| why.contains(&format!(" {}:", path.display()));
    let flags = if security.ca_file.as_ref().is_some_and(is_about) { "--cacert" } else { "--cert and --key" };
    format!("{flags}: {why}")
}

/// Describes a TLS mismatch, and the flag that fixes it. `why` is the connection's error.
fn tls_mismatch_advice(
    mismatch: &TlsMismatch,
    why: &str,
    endpoint: &str,
    security: &tls::ClientSettings,
) -> String {
    let (scheme, address) = endpoint.split_once("://").unwrap_or(("", endpoint));
    let plain = if scheme.starts_with("unix") { "unix" } else { "http" };
    match (mismatch, &security.ca_file) {
        (TlsMismatch::ServerIsPlain, _) => {
            format!("the server is not using TLS: try --endpoints {plain}://{address}")
        }
        (TlsMismatch::ServerIsEncrypted, ca_file) => {
            let more = if ca_file.is_none() && !security.trusts_all { " --cacert FILE" } else { "" };
            format!("the server seems to expect TLS: try --endpoints {plain}s://{address}{more}")
        }
        (TlsMismatch::UnknownCa, None) => {
            "the server's certificate is signed by an unknown authority: pass the CA certificate with \
             --cacert"
                .to_owned()
        }
        (TlsMismatch::UnknownCa, Some(file)) => {
            let cause = tls::read_pem_file(file)
                .and_then(|bytes| PemMismatch::find(&bytes, ExpectedPem::Certificate));
            let cause = cause.map(|cause| format!(": {cause}")).unwrap_or_default();
            format!("no CA in --cacert {} signed the server's certificate{cause}", file.display())
        }
        (TlsMismatch::OtherHosts(hosts), _) if hosts.is_empty() => {
            "the server's certificate lists no hosts: it needs the --endpoints host as a subjectAltName"
                .to_owned()
        }
        (TlsMismatch::OtherHosts(hosts), _) => {
            format!(
                "the server's certificate is valid only for {}: use a matching host in --endpoints",
                hosts.join(", ")
            )
        }
        (TlsMismatch::ClientRejected, _) if security.identity[0].as_os_str().is_empty() => {
            "the server requires a client certificate: add --cert and --key".to_owned()
        }
        (TlsMismatch::ClientRejected, _) => format!(
            "the server rejected --cert {} ({why}); see the server log for the reason",
            security.identity[0].display()
        ),
    }
}

/// Reads a password from stdin, as etcdctl does. A terminal does not echo it.
fn prompt_for_password() -> Result<String, String> {
    let mut input = std::io::stdin().lock();
    let line = if input.is_terminal() {
        eprint!("Password: ");
        let line = input.read_passwd(&mut std::io::stderr());
        eprintln!();
        line
    } else {
        TermRead::read_line(&mut input)
    };
    line.map_err(|error| format!("cannot read the password: {error}"))?
        .ok_or_else(|| "no password was given".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{CERT, Command, HelpRow, KEY, TIMEOUT, USER};

    fn parse(line: &str) -> Result<(Vec<String>, ClientOptions), String> {
        let variable = |name: &str| (name == "ETCDCTL_ENDPOINTS").then(|| "a:1, b:2".to_owned());
        let rows = &[HelpRow::Word("--endpoints", "LIST", ""), USER, CERT, KEY, TIMEOUT];
        let command = Command { name: "", arguments: "", summary: "", examples: &[], rows };
        let words: Vec<_> = line.split(' ').map(Into::into).collect();
        read_connection_settings(
            &CommandLine::parse(&command, &words)?.unwrap(),
            Duration::from_secs(9),
            &variable,
        )
    }

    #[test]
    fn flags_come_before_variables() {
        let (endpoints, access) = parse("--user=root:x").unwrap();
        assert_eq!(endpoints, ["a:1", "b:2"]);
        assert_eq!(access.login, Some(LoginCredentials { user: "root".into(), password: "x".into() }));
        assert_eq!(parse("--endpoints c:3").unwrap().0, ["c:3"]);
        assert_eq!(parse("--endpoints \"c:3\",d:4,").unwrap().0, ["c:3", "d:4"]);
        assert_eq!(parse("--endpoints ,").unwrap_err(), "--endpoints contains no server address");
        assert_eq!(
            parse("--command-timeout 5").unwrap_err(),
            "--command-timeout: \"5\" is not a duration such as 500ms, 90m or 7d"
        );
    }

    #[test]
    fn half_an_identity_names_the_other_flag() {
        assert!(parse("--cert a").unwrap_err().starts_with("--cert needs --key"));
        assert!(parse("--key a").unwrap_err().starts_with("--key needs --cert"));
    }

    #[test]
    fn a_prefix_ends_before_the_next_one() {
        let table: [[&[u8]; 3]; 4] = [
            [b"a/", b"a/", b"a0"],
            [b"a\xff\xff", b"a\xff\xff", b"b"],
            [b"\xff", b"\xff", b"\0"],
            [b"", b"\0", b"\0"],
        ];
        for [prefix, key, end] in table {
            assert_eq!(range_of_prefix(prefix.to_vec()), (key.to_vec(), end.to_vec()));
        }
    }
}
