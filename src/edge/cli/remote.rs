//! What the programs have in common that ask running members.
//!
//! They take the flags and variables with which etcdctl reaches a server. When TLS fails, the error names the flag that helps.

use std::fmt;
use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::time::Duration;

use prost::Message;
use termion::input::TermRead;

use etchd_member::config::command_line::{CommandLine, is_true};
use etchd_member::config::spans;
use etchd_platform::grpc_client::{Access, Connection, Login, OpenError, TOKEN};
use etchd_platform::tls::{self, Mismatch};
use etchd_protocol::wire::client::{Answer, Refusal};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::{Code, NOT_SUPPORTED_FOR_LEARNER};
use etchd_stdx::text::visible;

const SKIP_VERIFY: &str = "insecure-skip-tls-verify";

/// Reads the servers and the way to them from the flags, or else from the variables of etcdctl. `usual_timeout` is the default
/// of `--command-timeout`.
fn read(
    line: &CommandLine,
    usual_timeout: Duration,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<(Vec<String>, Access), String> {
    let flag = |name: &str| {
        let of_etcdctl = || variable(&format!("ETCDCTL_{}", name.to_uppercase().replace('-', "_")));
        line.text(name).map(|value| value.map(str::to_owned).or_else(of_etcdctl).unwrap_or_default())
    };
    let endpoints = match flag("endpoints")? {
        none if none.is_empty() => vec!["127.0.0.1:2379".to_owned()],
        list => list.split(',').map(|endpoint| endpoint.trim().to_owned()).collect(),
    };
    let path = |name| flag(name).map(PathBuf::from);
    let security = tls::ClientSettings {
        identity: [path("cert")?, path("key")?],
        authorities: Some(path("cacert")?).filter(|path| !path.as_os_str().is_empty()),
        trusts_all: is_true(SKIP_VERIFY, &flag(SKIP_VERIFY)?)?,
    };
    match security.identity.each_ref().map(|path| path.as_os_str().is_empty()) {
        [false, true] => return Err("--cert needs --key, the file with its private key".to_owned()),
        [true, false] => return Err("--key needs --cert, the file with its certificate".to_owned()),
        _ => {}
    }
    let (user, password) = (flag("user")?, flag("password")?);
    let (user, password) = match user.split_once(':').filter(|_| password.is_empty()) {
        Some((user, password)) => (user.to_owned(), password.to_owned()),
        None => (user, password),
    };
    let timeout = match flag("command-timeout")?.as_str() {
        "" => usual_timeout,
        text => spans::above_zero("command-timeout", text)?,
    };
    let access = Access {
        dial_timeout: timeout.min(Duration::from_secs(5)),
        request_timeout: timeout,
        login: (!user.is_empty()).then_some(Login { user, password }),
        is_secure: security != tls::ClientSettings::default(),
        security,
    };
    Ok((endpoints, access))
}

/// The servers that a program asks.
pub struct Servers {
    /// Their addresses, as they were given.
    pub endpoints: Vec<String>,
    access: Access,
    tls: tls::Client,
}

impl Servers {
    /// The servers that the arguments name. This asks for the password if only a user is given.
    ///
    /// # Errors
    /// What is wrong with the arguments, or with the files that they name.
    pub fn of(line: &CommandLine, usual_timeout: Duration) -> Result<Servers, String> {
        let (endpoints, mut access) = read(line, usual_timeout, &|name| std::env::var(name).ok())?;
        if let Some(login) = access.login.as_mut().filter(|login| login.password.is_empty()) {
            login.password = ask_password()?;
        }
        let tls = tls::Client::new(&access.security).map_err(|why| with_flag(&why, &access.security))?;
        Ok(Servers { endpoints, tls, access })
    }

    /// Connects to one of them with the token of another connection, if that has one.
    ///
    /// # Errors
    /// As for [`Servers::connect`].
    pub(crate) fn connect_with_token(
        &self,
        endpoint: &str,
        token: Option<String>,
    ) -> Result<Connection, String> {
        let mut connection = self.open(&Access { login: None, ..self.access.clone() }, endpoint)?;
        connection.add_metadata(token.map(|token| (TOKEN.to_owned(), token)));
        Ok(connection)
    }

    /// Connects to one of them, and logs in.
    ///
    /// # Errors
    /// Returns the reason why there is no connection, as text that is safe in a terminal.
    pub fn connect(&self, endpoint: &str) -> Result<Connection, String> {
        match self.open(&self.access, endpoint) {
            // A learner refuses logins, but knows the tokens that a voter has given out.
            Err(why) if why == NOT_SUPPORTED_FOR_LEARNER.message => {
                let mut others = self.endpoints.iter().filter(|other| *other != endpoint);
                let voter = others.find_map(|other| self.open(&self.access, other).ok());
                let voter = voter.ok_or_else(|| {
                    format!("{why}: add a voter to --endpoints, at which the user can log in")
                })?;
                self.connect_with_token(endpoint, voter.token().map(str::to_owned))
            }
            opened => opened,
        }
    }

    fn open(&self, access: &Access, endpoint: &str) -> Result<Connection, String> {
        Connection::open(access, &self.tls, endpoint).map_err(|error| match error {
            OpenError::LoginRefused(why) | OpenError::Failed(why) => visible(why),
            OpenError::Tls(mismatch, why) => {
                visible(advice(&mismatch, &why, endpoint, &self.access.security))
            }
        })
    }
}

/// The addresses of a member that are tried. The flags were chosen for one kind of address, and a password must not go to a plain
/// one because TLS has failed.
pub(crate) fn usable_urls(urls: &[String], is_secure: bool) -> Vec<String> {
    let is_alike = |url: &&String| (url.starts_with("https:") || url.starts_with("unixs:")) == is_secure;
    let has_alike = urls.iter().any(|url| is_alike(&url));
    urls.iter().filter(|url| !has_alike || is_alike(url)).cloned().collect()
}

/// Why a call has no answer.
#[derive(Debug)]
pub enum CallError {
    /// The connection can't be used any more. The server may have done what was asked.
    Failed(String),
    /// The server has answered with an error.
    Refused(Refusal),
    /// The server does not know the call.
    Unimplemented,
}

impl fmt::Display for CallError {
    /// Writes text that is safe in a terminal.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallError::Failed(why) | CallError::Refused(Refusal { text: why, .. }) => {
                formatter.write_str(&visible(why))
            }
            CallError::Unimplemented => formatter.write_str("the server does not know this call"),
        }
    }
}

/// Makes a call, and reads its answer.
///
/// # Errors
/// Why there is no answer.
pub fn call<A: Message + Default>(
    connection: &mut Connection,
    rpc: Rpc,
    request: &[u8],
) -> Result<A, CallError> {
    decode(connection.call(rpc.row().path, request))
}

/// Reads what a connection has returned for a call, or for a stream.
///
/// # Errors
/// Why there is no answer.
pub fn decode<A: Message + Default>(answer: Result<Answer, String>) -> Result<A, CallError> {
    match answer.map_err(CallError::Failed)? {
        Ok(answer) => A::decode(&answer[..])
            .map_err(|error| CallError::Failed(format!("the answer can't be read: {error}"))),
        Err(refusal) if refusal.code == Code::Unimplemented as u32 => Err(CallError::Unimplemented),
        Err(refusal) => Err(CallError::Refused(refusal)),
    }
}

/// Puts the flags in front of the reason why one of their files can't be used.
fn with_flag(why: &str, security: &tls::ClientSettings) -> String {
    let is_about = |path: &PathBuf| why.contains(&format!(" {}:", path.display()));
    let flags =
        if security.authorities.as_ref().is_some_and(is_about) { "--cacert" } else { "--cert and --key" };
    format!("{flags}: {why}")
}

/// Says what does not fit, and which flag mends it. `why` is what has happened on the connection.
fn advice(mismatch: &Mismatch, why: &str, endpoint: &str, security: &tls::ClientSettings) -> String {
    let (scheme, address) = endpoint.split_once("://").unwrap_or(("", endpoint));
    let plain = if scheme.starts_with("unix") { "unix" } else { "http" };
    match (mismatch, &security.authorities) {
        (Mismatch::ServerIsPlain, _) => {
            format!("the server does not answer with TLS: try --endpoints {plain}://{address}")
        }
        (Mismatch::ServerIsEncrypted, authorities) => {
            let more = if authorities.is_none() && !security.trusts_all { " --cacert FILE" } else { "" };
            format!("the server seems to expect TLS: try --endpoints {plain}s://{address}{more}")
        }
        (Mismatch::UnknownAuthority, None) => {
            "the server's certificate is signed by an unknown authority: name its file with --cacert"
                .to_owned()
        }
        (Mismatch::UnknownAuthority, Some(file)) => {
            format!("no authority in --cacert {} has signed the server's certificate", file.display())
        }
        (Mismatch::OtherHosts(hosts), _) if hosts.is_empty() => {
            "the server's certificate names no host: it needs that of --endpoints as a subjectAltName"
                .to_owned()
        }
        (Mismatch::OtherHosts(hosts), _) => {
            format!(
                "the server's certificate is only for {}: use such a host in --endpoints",
                hosts.join(", ")
            )
        }
        (Mismatch::ClientRefused, _) if security.identity[0].as_os_str().is_empty() => {
            "the server wants a certificate of its client: add --cert and --key".to_owned()
        }
        (Mismatch::ClientRefused, _) => format!(
            "the server does not accept --cert {} ({why}); its log says why",
            security.identity[0].display()
        ),
    }
}

/// Reads a password from the standard input, as etcdctl does. A terminal does not show it.
fn ask_password() -> Result<String, String> {
    let mut input = std::io::stdin().lock();
    let line = if input.is_terminal() {
        eprint!("Password: ");
        let line = input.read_passwd(&mut std::io::stderr());
        eprintln!();
        line
    } else {
        TermRead::read_line(&mut input)
    };
    line.map_err(|error| format!("the password can't be read: {error}"))?
        .ok_or_else(|| "no password was given".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<(Vec<String>, Access), String> {
        let variable = |name: &str| (name == "ETCDCTL_ENDPOINTS").then(|| "a:1, b:2".to_owned());
        read(&CommandLine::of(line)?, Duration::from_secs(9), &variable)
    }

    #[test]
    fn flags_come_before_variables() {
        let (endpoints, access) = parse("top --user=root:x").unwrap();
        assert_eq!(endpoints, ["a:1", "b:2"]);
        assert_eq!(access.login, Some(Login { user: "root".into(), password: "x".into() }));
        assert_eq!(parse("top --endpoints c:3").unwrap().0, ["c:3"]);
        assert_eq!(
            parse("top --command-timeout 5").unwrap_err(),
            "--command-timeout: \"5\" is no span such as 500ms, 90m or 7d"
        );
    }

    #[test]
    fn half_an_identity_names_the_other_flag() {
        assert!(parse("size --cert a").unwrap_err().starts_with("--cert needs --key"));
        assert!(parse("size --key a").unwrap_err().starts_with("--key needs --cert"));
    }
}
