//! What the programs have in common that ask running members: `etchd set`, `etchd top` and `etchd size`.
//!
//! They take the flags and variables with which etcdctl reaches a server.

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::time::Duration;

use termion::input::TermRead;

use etchd_member::config::commands;
use etchd_member::config::values::parse_duration;
use etchd_platform::grpc_client::{Access, Connection, Login, OpenError};
use etchd_platform::tls;

/// The flags with a value that all these programs take, and the one without.
const VALUES: [&str; 7] = ["endpoints", "user", "password", "cacert", "cert", "key", "command-timeout"];
const SKIP_VERIFY: &str = "insecure-skip-tls-verify";

/// The flags that a program takes besides those.
pub(crate) struct OwnFlags {
    /// Flags that need a value.
    pub(crate) values: &'static [&'static str],
    /// Flags that need none.
    pub(crate) switches: &'static [&'static str],
    /// The default of `--command-timeout`.
    pub(crate) timeout: Duration,
}

/// The arguments of such a program.
#[derive(Debug)]
pub(crate) struct Arguments {
    /// The arguments that are no flags.
    pub(crate) words: Vec<String>,
    flags: Vec<(String, String)>,
    /// The servers that are asked.
    pub(crate) endpoints: Vec<String>,
    /// How they are reached.
    pub(crate) access: Access,
}

impl Arguments {
    /// Reads the arguments after the program's word, and the variables of etcdctl. Returns `None` if only help is wanted.
    ///
    /// # Errors
    /// Returns a text that names the wrong argument.
    pub(crate) fn parse(
        arguments: &[&str],
        own: &OwnFlags,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<Arguments>, String> {
        let (mut words, mut flags) = (Vec::new(), Vec::new());
        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            let flag = match *argument {
                "--" => {
                    words.extend(rest.by_ref().map(|word| (*word).to_owned()));
                    break;
                }
                "-h" | "--help" => return Ok(None),
                "-w" => "write-out",
                word => match word.strip_prefix("--") {
                    Some(flag) => flag,
                    None if word.starts_with('-') => return Err(format!("unknown flag {word}")),
                    None => {
                        words.push(word.to_owned());
                        continue;
                    }
                },
            };
            let (name, value) =
                flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)));
            let value = if name == SKIP_VERIFY || own.switches.contains(&name) {
                let value = value.unwrap_or("true");
                is_true(name, value).map(|_| value)?
            } else if VALUES.contains(&name) || own.values.contains(&name) {
                value.or_else(|| rest.next().copied()).ok_or_else(|| format!("--{name} needs a value"))?
            } else {
                return Err(format!("unknown flag --{name}"));
            };
            flags.push((name.to_owned(), value.to_owned()));
        }
        let flag = |name: &str| {
            let of_etcdctl = || variable(&format!("ETCDCTL_{}", name.to_uppercase().replace('-', "_")));
            last(&flags, name).map(str::to_owned).or_else(of_etcdctl).unwrap_or_default()
        };
        let endpoints = match flag("endpoints") {
            none if none.is_empty() => vec!["127.0.0.1:2379".to_owned()],
            list => list.split(',').map(|endpoint| endpoint.trim().to_owned()).collect(),
        };
        let access = access(&flag, own.timeout)?;
        Ok(Some(Arguments { words, flags, endpoints, access }))
    }

    /// The value of one of the program's own flags. That of a switch is `true` or `false`.
    pub(crate) fn flag(&self, name: &str) -> Option<&str> {
        last(&self.flags, name)
    }

    /// What the value of a flag stands for. Without the flag it is the first choice.
    ///
    /// # Errors
    /// Returns a text with the choices.
    pub(crate) fn choice<T: Copy>(&self, name: &str, choices: &[(T, &str)]) -> Result<T, String> {
        let given = self.flag(name).unwrap_or(choices[0].1);
        choices.iter().find(|(_, word)| *word == given).map(|(choice, _)| *choice).ok_or_else(|| {
            let mut words: Vec<&str> = choices.iter().map(|(_, word)| *word).collect();
            words.sort_unstable();
            format!("invalid value {given:?} for --{name}: one of {}", words.join(", "))
        })
    }
}

fn last<'a>(flags: &'a [(String, String)], name: &str) -> Option<&'a str> {
    flags.iter().rev().find(|(given, _)| given == name).map(|(_, value)| value.as_str())
}

fn is_true(name: &str, value: &str) -> Result<bool, String> {
    match value {
        "true" => Ok(true),
        "" | "false" => Ok(false),
        other => Err(format!("invalid value {other:?} for --{name}: true or false")),
    }
}

fn access(flag: &dyn Fn(&str) -> String, usual_timeout: Duration) -> Result<Access, String> {
    let path = |name| PathBuf::from(flag(name));
    let security = tls::ClientSettings {
        identity: [path("cert"), path("key")],
        authorities: Some(path("cacert")).filter(|path| !path.as_os_str().is_empty()),
        trusts_all: is_true(SKIP_VERIFY, &flag(SKIP_VERIFY))?,
    };
    let (user, password) = (flag("user"), flag("password"));
    let (user, password) = match user.split_once(':').filter(|_| password.is_empty()) {
        Some((user, password)) => (user.to_owned(), password.to_owned()),
        None => (user, password),
    };
    let timeout = match flag("command-timeout").as_str() {
        "" => usual_timeout,
        text => parse_duration(text)
            .ok()
            .and_then(|nanoseconds| u64::try_from(nanoseconds).ok())
            .filter(|nanoseconds| *nanoseconds > 0)
            .map(Duration::from_nanos)
            .ok_or_else(|| format!("--command-timeout: {text:?} is no time such as 5s"))?,
    };
    Ok(Access {
        dial_timeout: timeout.min(Duration::from_secs(5)),
        request_timeout: timeout,
        login: (!user.is_empty()).then_some(Login { user, password }),
        is_secure: security != tls::ClientSettings::default(),
        security,
    })
}

/// The servers that a program asks.
pub(crate) struct Servers {
    /// Their addresses, as they were given.
    pub(crate) endpoints: Vec<String>,
    access: Access,
    tls: tls::Client,
}

impl Servers {
    /// Connects to one of them, and logs in.
    ///
    /// # Errors
    /// Returns the reason why there is no connection.
    pub(crate) fn connect(&self, endpoint: &str) -> Result<Connection, String> {
        Connection::open(&self.access, &self.tls, endpoint)
            .map_err(|(OpenError::LoginRefused(why) | OpenError::Failed(why))| why)
    }
}

/// Runs the program `name`, whose arguments follow the first two. `read` makes its request of them, and `work` carries that out
/// and returns the exit code. Wrong arguments give the exit code 2.
pub(crate) fn run<R>(
    name: &str,
    arguments: &[OsString],
    own: &OwnFlags,
    read: impl FnOnce(&Arguments) -> Result<R, String>,
    work: impl FnOnce(R, Servers) -> i32,
) -> i32 {
    let arguments: Option<Vec<&str>> = arguments.iter().skip(2).map(|argument| argument.to_str()).collect();
    let parsed = arguments.ok_or_else(|| "an argument is not UTF-8".to_owned());
    let parsed =
        parsed.and_then(|arguments| Arguments::parse(&arguments, own, &|name| std::env::var(name).ok()));
    let with_request = |arguments: Arguments| Ok((read(&arguments)?, arguments));
    let (request, Arguments { endpoints, mut access, .. }) =
        match parsed.and_then(|parsed| parsed.map(with_request).transpose()) {
            Ok(Some(found)) => found,
            Ok(None) => return print(&commands::help(name)),
            Err(text) => {
                eprintln!("etchd {name}: {text}; etchd {name} --help tells more");
                return 2;
            }
        };
    let login = access.login.as_mut().filter(|login| login.password.is_empty());
    let asked = login.map_or(Ok(()), |login| ask_password().map(|password| login.password = password));
    match asked.and_then(|()| tls::Client::new(&access.security)) {
        Ok(tls) => work(request, Servers { endpoints, access, tls }),
        Err(error) => {
            eprintln!("etchd {name}: {error}");
            2
        }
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

/// Writes to the standard output, and returns the exit code. A reader such as `head` may have gone, which is no failure.
pub(crate) fn print(text: &str) -> i32 {
    match std::io::Write::write_all(&mut std::io::stdout(), text.as_bytes()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            eprintln!("etchd: failed to write the output: {error}");
            1
        }
        _ => 0,
    }
}

/// Checks that the help page of a program has all its flags.
#[cfg(test)]
pub(crate) fn check_help(name: &str, own: &OwnFlags) {
    let page = commands::help(name);
    for flag in VALUES.iter().chain([&SKIP_VERIFY]).chain(own.values).chain(own.switches) {
        assert!(page.contains(&format!("\n  --{flag}")), "{name}: {flag}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Option<Arguments>, String> {
        let own = OwnFlags { values: &["write-out"], switches: &["once"], timeout: Duration::from_secs(9) };
        let variable = |name: &str| (name == "ETCDCTL_ENDPOINTS").then(|| "a:1, b:2".to_owned());
        Arguments::parse(&line.split_whitespace().collect::<Vec<_>>(), &own, &variable)
    }

    #[test]
    fn flags_come_before_variables_and_words_may_be_anywhere() {
        let read = |line| parse(line).expect("it is right").expect("it is no call for help");
        let arguments = read("one --user=root:x --once -w json two -- --three");
        assert_eq!(
            (arguments.words.join(" "), arguments.endpoints.join(" ")),
            ("one two --three".into(), "a:1 b:2".into())
        );
        assert_eq!(arguments.access.login, Some(Login { user: "root".into(), password: "x".into() }));
        assert_eq!(arguments.flag("once"), Some("true"));
        assert_eq!(arguments.choice("write-out", &[(1, "table"), (2, "json")]), Ok(2));
        assert!(arguments.choice("write-out", &[(1, "table")]).is_err());
        assert_eq!(read("--endpoints c:3").endpoints, ["c:3"]);
        assert!(parse("x -h").expect("it is right").is_none());
    }

    #[test]
    fn errors_name_the_argument() {
        for (line, text) in [
            ("--endpoint x", "unknown flag --endpoint"),
            ("-x", "unknown flag -x"),
            ("--endpoints", "--endpoints needs a value"),
            ("--once=often", "invalid value \"often\" for --once: true or false"),
            ("--command-timeout 5", "--command-timeout: \"5\" is no time such as 5s"),
        ] {
            assert_eq!(parse(line).expect_err(line), text);
        }
    }
}
