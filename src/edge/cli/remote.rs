//! What the programs have in common that ask running members: `etchd set`, `etchd top` and `etchd size`.
//!
//! They take the flags and variables with which etcdctl reaches a server.

use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::time::Duration;

use termion::input::TermRead;

use etchd_member::config::command_line::{CommandLine, is_true};
use etchd_member::config::values::parse_duration;
use etchd_platform::grpc_client::{Access, Connection, Login, OpenError};
use etchd_platform::tls;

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
    let (user, password) = (flag("user")?, flag("password")?);
    let (user, password) = match user.split_once(':').filter(|_| password.is_empty()) {
        Some((user, password)) => (user.to_owned(), password.to_owned()),
        None => (user, password),
    };
    let timeout = match flag("command-timeout")?.as_str() {
        "" => usual_timeout,
        text => parse_duration(text)
            .ok()
            .and_then(|nanoseconds| u64::try_from(nanoseconds).ok())
            .filter(|nanoseconds| *nanoseconds > 0)
            .map(Duration::from_nanos)
            .ok_or_else(|| format!("--command-timeout: {text:?} is no time such as 5s"))?,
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
pub(crate) struct Servers {
    /// Their addresses, as they were given.
    pub(crate) endpoints: Vec<String>,
    access: Access,
    tls: tls::Client,
}

impl Servers {
    /// The servers that the arguments name. This asks for the password if only a user is given.
    ///
    /// # Errors
    /// What is wrong with the arguments, or with the files that they name.
    pub(crate) fn of(line: &CommandLine, usual_timeout: Duration) -> Result<Servers, String> {
        let (endpoints, mut access) = read(line, usual_timeout, &|name| std::env::var(name).ok())?;
        if let Some(login) = access.login.as_mut().filter(|login| login.password.is_empty()) {
            login.password = ask_password()?;
        }
        Ok(Servers { endpoints, tls: tls::Client::new(&access.security)?, access })
    }

    /// Connects to one of them, and logs in.
    ///
    /// # Errors
    /// Returns the reason why there is no connection.
    pub(crate) fn connect(&self, endpoint: &str) -> Result<Connection, String> {
        Connection::open(&self.access, &self.tls, endpoint)
            .map_err(|(OpenError::LoginRefused(why) | OpenError::Failed(why))| why)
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
            "--command-timeout: \"5\" is no time such as 5s"
        );
    }
}
