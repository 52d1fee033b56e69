//! Converts arguments and the environment to [`FlagOptions`], by the rules of Go's `flag` package and of etcd.
//!
//! This does not use clap, whose grammar differs from Go's: long names can have one dash, boolean flags never
//! consume the next argument, `--x=false` is valid, numbers and durations use Go's notation, and the error
//! messages are fixed.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use super::file;
use super::flags::{self, FLAGS, FeatureGate, Flag, FlagKind, FlagSupport, GATES, HelpGroup, STAGES};
use super::values::{
    ValueError, parse_bool, parse_duration, parse_int, parse_signed_size, parse_size, parse_uint,
    parse_uint32,
};
use super::{hints, ignored};
use etchd_consensus::cluster::urls::{self, Url};
use etchd_platform::log::{self, ROUTINE};
use etchd_platform::net::reason;
use etchd_stdx::text::{visible, wrapped};
use etchd_tool::command::examples_section;
use etchd_tool::command_line::looks_like_private_key;

/// A parsed flag value.
#[derive(Clone, Debug, PartialEq, Eq)]
enum FlagValue {
    Text(String),
    Bool(bool),
    Int(i64),
    Uint(u64),
    /// The number of nanoseconds.
    Duration(i64),
    Urls(Vec<Url>),
    /// The state of each gate, in the order of the table.
    Gates(Vec<bool>),
}

/// The values of all flags, whether set or default. Their combination has not been validated.
#[derive(Clone, Debug, Default)]
pub struct FlagOptions {
    set: BTreeMap<&'static str, FlagValue>,
    /// The items of the values that a configuration file has as lists.
    lists: BTreeMap<&'static str, Vec<String>>,
    /// True if the values come from a configuration file.
    from_file: bool,
    /// See [`FlagOptions::ignored_data_dir`].
    ignored_data_dir: Option<PathBuf>,
}

/// The action that the command line requests.
#[derive(Debug)]
pub enum RequestedCommand {
    /// Starts the server.
    Serve(Box<FlagOptions>, Vec<ConfigNotice>),
    /// Reports what startup would do with these options.
    Check(Box<FlagOptions>, Vec<ConfigNotice>, CheckFormat),
    /// Prints the version.
    Version,
    /// Prints the usage and all flags.
    Help,
}

/// The output format of `--check` (`--write-out`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckFormat {
    /// Human-readable lines.
    Text,
    /// One JSON object.
    Json,
}

/// The file system access that parsing needs.
pub struct ConfigFiles<'a> {
    /// Reads a whole file.
    pub read: &'a dyn Fn(&str) -> io::Result<Vec<u8>>,
    /// Whether a file or directory exists at this path.
    pub exists: &'a dyn Fn(&str) -> bool,
}

impl ConfigFiles<'static> {
    /// The real file system.
    pub fn of_this_machine() -> ConfigFiles<'static> {
        ConfigFiles { read: &|path| std::fs::read(path), exists: &|path| std::path::Path::new(path).exists() }
    }

    /// An empty file system.
    pub fn none() -> ConfigFiles<'static> {
        ConfigFiles { read: &|_| Err(io::ErrorKind::NotFound.into()), exists: &|_| false }
    }
}

/// Why the arguments do not start a server.
#[derive(Debug, PartialEq, Eq)]
pub enum OptionsError {
    /// Go's flag parser would fail here. The text goes to standard error, and the exit code is 2. Its first line
    /// is etcd's.
    Usage(String),
    /// etcd would log these errors and exit with code 1.
    Rejected(Vec<String>, Vec<ConfigNotice>),
    /// An argument is not a flag. etcd would log this and exit with code 1.
    Word {
        /// etcd's error, which names the argument.
        text: String,
        /// What the operator may have meant.
        hint: String,
    },
    /// A flag and its variable are both set.
    Conflict {
        /// The name of the variable.
        variable: String,
        /// The other messages to log.
        notices: Vec<ConfigNotice>,
    },
}

/// A message to log once logging is set up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigNotice {
    /// The variable `ETCD_VERSION` is set.
    SpecialVariable(String),
    /// The name of a variable without a flag. Its value may be a secret, such as `ETCD_ROOT_PASSWORD`.
    UnknownVariable(String),
    /// A variable that was used.
    UsedVariable {
        /// The name of the variable.
        variable: String,
        /// The value of the variable.
        value: String,
    },
    /// Flags and feature gates that have no effect in etchd.
    Ignored(Vec<&'static str>),
    /// A flag is set under two names. The second one wins.
    Shadowed(&'static str, &'static str),
    /// The flag `--bootstrap-defrag-threshold-megabytes` is set.
    NothingToDefragment,
    /// The path of the configuration file that was read.
    File(String),
    /// A setting that etcd also warns about or changes.
    Adjusted(String),
}

impl ConfigNotice {
    /// Writes the message to the log.
    pub fn log(&self) {
        match self {
            ConfigNotice::SpecialVariable(value) => {
                tracing::warn!(key = "ETCD_VERSION", %value, "cannot set special environment variable");
            }
            ConfigNotice::UnknownVariable(variable) => {
                let what_to_do = log::is_human_readable().then(|| hints::for_variable(variable)).flatten();
                tracing::warn!(environment_variable = %variable, what_to_do, "unrecognized environment variable");
            }
            ConfigNotice::UsedVariable { variable, value } => {
                tracing::info!(
                    target: ROUTINE,
                    variable_name = %variable,
                    variable_value = %value,
                    "recognized and used environment variable"
                );
            }
            ConfigNotice::Ignored(flags) => {
                tracing::warn!(?flags, "these flags have no effect in etchd and are ignored");
            }
            ConfigNotice::Shadowed(loser, winner) => {
                tracing::warn!(ignored = %loser, used = %winner, "both a flag and its deprecated alias are \
                                                                  set");
            }
            ConfigNotice::NothingToDefragment => tracing::info!(
                reason = "unused space is reclaimed while the server runs",
                "Skipping defragmentation"
            ),
            ConfigNotice::File(path) => tracing::info!(
                %path,
                "loaded server configuration, other configuration command line flags and environment variables will \
                 be ignored if provided"
            ),
            ConfigNotice::Adjusted(text) => tracing::warn!("{text}"),
        }
    }
}

impl FlagOptions {
    /// True if the flag was set by an argument, a variable or the configuration file.
    pub fn is_set(&self, name: &str) -> bool {
        self.set.contains_key(name)
    }

    /// True if the values come from a configuration file, for which some rules differ.
    pub fn is_from_file(&self) -> bool {
        self.from_file
    }

    /// The data directory, which is `NAME.etcd` by default.
    pub fn data_dir(&self) -> PathBuf {
        match self.text("data-dir") {
            text if text.is_empty() => PathBuf::from(format!("{}.etcd", self.text("name"))),
            text => PathBuf::from(text),
        }
    }

    /// The data directory that flags or variables specify, if a configuration file overrides them without naming one.
    pub fn ignored_data_dir(&self) -> Option<PathBuf> {
        self.ignored_data_dir.clone().filter(|_| self.text("data-dir").is_empty())
    }

    /// The value of a string flag.
    pub fn text(&self, name: &str) -> String {
        match self.value(name) {
            FlagValue::Text(text) => text,
            other => unreachable!("--{name} is no text: {other:?}"),
        }
    }

    /// The items of a string flag: those of a list in the configuration file as they are, or else its trimmed,
    /// comma-separated parts. An empty value has none.
    pub fn items(&self, name: &str) -> Vec<String> {
        match (self.lists.get(name), self.text(name)) {
            (Some(items), _) => items.clone(),
            (None, text) if text.is_empty() => Vec::new(),
            (None, text) => text.split(',').map(|item| item.trim().to_owned()).collect(),
        }
    }

    /// The value of a boolean flag.
    pub fn bool(&self, name: &str) -> bool {
        match self.value(name) {
            FlagValue::Bool(value) => value,
            other => unreachable!("--{name} is no switch: {other:?}"),
        }
    }

    /// The state of a feature gate.
    pub fn gate(&self, name: &str) -> bool {
        let FlagValue::Gates(gates) = self.value("feature-gates") else {
            unreachable!("its flag has them all")
        };
        GATES.iter().zip(gates).any(|(gate, is_on)| gate.name == name && is_on)
    }

    /// True if the feature gate `gate` is on, or if the boolean flag `former`, which the gate replaced in etcd 3.6, is
    /// true.
    pub fn is_on(&self, gate: &str, former: &str) -> bool {
        self.gate(gate) || self.bool(former)
    }

    /// The state of each feature gate, in the order of [`GATES`].
    pub fn gates(&self) -> Vec<bool> {
        let FlagValue::Gates(gates) = self.value("feature-gates") else {
            unreachable!("its flag has them all")
        };
        gates
    }

    /// The value of an unsigned integer flag.
    pub fn uint(&self, name: &str) -> u64 {
        match self.value(name) {
            FlagValue::Uint(value) => value,
            other => unreachable!("--{name} is no unsigned number: {other:?}"),
        }
    }

    /// The value of a duration flag in nanoseconds, which may be negative.
    pub fn nanoseconds(&self, name: &str) -> i64 {
        match self.value(name) {
            FlagValue::Duration(value) => value,
            other => unreachable!("--{name} is no duration: {other:?}"),
        }
    }

    /// The value of a duration flag, if it is positive.
    pub fn positive_duration(&self, name: &str) -> Option<Duration> {
        let nanoseconds = u64::try_from(self.nanoseconds(name)).ok()?;
        (nanoseconds > 0).then(|| Duration::from_nanos(nanoseconds))
    }

    /// The value of a signed integer flag.
    pub fn int(&self, name: &str) -> i64 {
        match self.value(name) {
            FlagValue::Int(value) => value,
            other => unreachable!("--{name} is no signed number: {other:?}"),
        }
    }

    /// The value of a URL list flag.
    pub fn urls(&self, name: &str) -> Vec<Url> {
        match self.value(name) {
            FlagValue::Urls(urls) => urls,
            other => unreachable!("--{name} is no list of URLs: {other:?}"),
        }
    }

    /// A flag's value as JSON for display, with any password removed. Durations are numbers of nanoseconds, and
    /// lists are joined with commas.
    pub fn display_value(&self, name: &str) -> serde_json::Value {
        match self.value(name) {
            FlagValue::Text(text) if is_password(name, &text) => {
                text.split_once(':').filter(|_| name == "discovery-user").map_or("", |(user, _)| user).into()
            }
            FlagValue::Text(text) => text.into(),
            FlagValue::Bool(value) => value.into(),
            FlagValue::Int(number) | FlagValue::Duration(number) => number.into(),
            FlagValue::Uint(number) => number.into(),
            FlagValue::Urls(urls) => urls.iter().map(Url::as_str).collect::<Vec<_>>().join(",").into(),
            FlagValue::Gates(gates) => {
                let gate = |(gate, is_on): (&FeatureGate, &bool)| format!("{}={is_on}", gate.name);
                GATES.iter().zip(&gates).map(gate).collect::<Vec<_>>().join(",").into()
            }
        }
    }

    /// The value that was set, or else the default. Panics if there is no such flag.
    fn value(&self, name: &str) -> FlagValue {
        self.set.get(name).cloned().unwrap_or_else(|| {
            let flag = flags::find(name).unwrap_or_else(|| unreachable!("--{name} is not in the table"));
            read(flag, flag.default).unwrap_or_else(|error| unreachable!("default of --{name}: {error}"))
        })
    }
}

/// Reads the arguments (without the program's name) and the environment, or the configuration file that they
/// name.
///
/// # Errors
///
/// Returns an [`OptionsError`]. The order of the checks is that of etcd.
pub fn parse(
    arguments: &[String],
    environment: &[(String, String)],
    files: &ConfigFiles<'_>,
) -> Result<RequestedCommand, OptionsError> {
    parse_into(&mut FlagOptions::default(), arguments, environment, files)
}

/// Like [`parse`], but leaves the parsed values in `options`, even after an error.
///
/// # Errors
///
/// Those of [`parse`].
pub fn parse_into(
    options: &mut FlagOptions,
    arguments: &[String],
    environment: &[(String, String)],
    files: &ConfigFiles<'_>,
) -> Result<RequestedCommand, OptionsError> {
    let rest = match parse_arguments(arguments, options)? {
        ParsedArguments::Help => return Ok(RequestedCommand::Help),
        ParsedArguments::Rest(rest) => rest,
    };
    let rejected = |text: String| Err(OptionsError::Rejected(vec![text], Vec::new()));
    if let Some(program @ ("gateway" | "grpc-proxy")) = arguments.first().map(String::as_str) {
        return rejected(format!(
            "'etcd {program}' is not a server but a separate etcd tool, which etchd does not include: run \
             `etcd {program}` from an etcd release and point its endpoints at etchd"
        ));
    }
    if let Some(positional) = rest.first() {
        let before = arguments[..arguments.len() - rest.len()].last().map(String::as_str);
        let text = format!("{positional:?} is not a valid flag");
        return Err(OptionsError::Word { text, hint: hints::for_word(positional, before) });
    }
    if options.bool("version") {
        return Ok(RequestedCommand::Version);
    }
    let form = options.bool("check").then(|| match options.text("write-out").as_str() {
        "json" => CheckFormat::Json,
        _ => CheckFormat::Text,
    });
    let command = |options: FlagOptions, notices| match form {
        None => RequestedCommand::Serve(Box::new(options), notices),
        Some(form) => RequestedCommand::Check(Box::new(options), notices, form),
    };
    let variable =
        |name: &str| environment.iter().rev().find(|(key, _)| key == name).map(|(_, v)| v.as_str());
    let mut notices = Vec::new();
    let named = match options.text("config-file") {
        name if name.is_empty() => variable("ETCD_CONFIG_FILE").unwrap_or_default().to_owned(),
        name => name,
    };
    let named = without_quotes("config-file", named, files, &mut notices);
    let errors = if named.is_empty() {
        let errors = read_environment(environment, options, &mut notices)?;
        resolve_aliases(options, &mut notices);
        errors
    } else {
        let bytes = match (files.read)(&named) {
            Ok(bytes) => bytes,
            Err(error) => return rejected(format!("open {named}: {}", reason(&error))),
        };
        notices.push(ConfigNotice::File(named));
        let contents = file::read(&bytes).map_err(|text| OptionsError::Rejected(vec![text], Vec::new()))?;
        notices.extend(contents.warnings.into_iter().map(ConfigNotice::Adjusted));
        let (mut settings, mut errors) = read_settings(contents.settings);
        settings.lists = contents.lists;
        errors.extend(merge_flags_beside_file(&mut settings, options, &variable, &mut notices));
        let is_needed =
            |flag: &_, text: &_| read(flag, text).is_ok_and(|value| is_stricter(flag, value, &settings));
        let needed = contents.misplaced.iter().filter(|(_, (flag, text))| is_needed(flag, text));
        errors.extend(needed.map(|(key, (flag, _))| {
            ignored_security_setting_error(&format!("{key} has no effect in the configuration file"), flag)
        }));
        *options = settings;
        errors
    };
    for (name, value) in &mut options.set {
        if let (Some(FlagKind::Path), FlagValue::Text(path)) =
            (flags::find(name).map(|flag| flag.kind), value)
        {
            *path = without_quotes(name, std::mem::take(path), files, &mut notices);
        }
    }
    check_flag_support(options, notices, errors).map(|notices| command(options.clone(), notices))
}

/// Flags that control the program itself, and are not server settings.
const OF_THE_COMMAND: [&str; 4] = ["check", "config-file", "version", "write-out"];
/// Flags that still apply alongside a configuration file. Operators add the first four to the command line of an
/// etcd whose file an installer generates, and etcd has no documented key for the others.
const BESIDE_FILE: [&str; 6] = [
    "shadow",
    "keep-cluster-version",
    "allow-older-etcd",
    "placeholder-file",
    "client-crl-file",
    "peer-crl-file",
];

/// Copies the [`BESIDE_FILE`] flags from the arguments or the environment to the file's `settings`, unless the file
/// sets them. Other flags are ignored, as in etcd, with a warning only for etchd's own. Returns errors for invalid
/// values, and for ignored values that are more secure than the file's. `variable` looks up an environment variable.
fn merge_flags_beside_file<'a>(
    settings: &mut FlagOptions,
    arguments: &FlagOptions,
    variable: &dyn Fn(&str) -> Option<&'a str>,
    notices: &mut Vec<ConfigNotice>,
) -> Vec<String> {
    let (mut errors, mut ignored) = (Vec::new(), FlagOptions::default());
    for flag in FLAGS.iter().filter(|flag| !OF_THE_COMMAND.contains(&flag.name)) {
        let (source, value) = match (arguments.set.get(flag.name), variable(&flag.variable())) {
            (Some(value), _) => (format!("--{}", flag.name), Ok(value.clone())),
            (None, Some(text)) if !text.is_empty() => (flag.variable(), read(flag, text)),
            (None, _) => continue,
        };
        ignored.set.extend(value.iter().map(|value| (flag.name, value.clone())));
        let no_effect = |source: &str| format!("{source} has no effect when a configuration file is used");
        match value {
            Ok(value) if settings.set.get(flag.name) == Some(&value) => {}
            Ok(value) if BESIDE_FILE.contains(&flag.name) && !settings.is_set(flag.name) => {
                drop(settings.set.insert(flag.name, value))
            }
            Err(error) if BESIDE_FILE.contains(&flag.name) => {
                errors.push(format!("invalid value for {}: {error}", flag.variable()))
            }
            Ok(value) if is_stricter(flag, value.clone(), settings) => {
                errors.push(ignored_security_setting_error(&no_effect(&source), flag))
            }
            _ if flag.group == HelpGroup::Etchd => notices.push(ConfigNotice::Adjusted(format!(
                "{}: set it in that file",
                no_effect(&format!("--{}", flag.name))
            ))),
            _ => {}
        }
    }

    settings.ignored_data_dir =
        (ignored.is_set("data-dir") || ignored.is_set("name")).then(|| ignored.data_dir());
    errors
}

/// True if `value`, an ignored setting of `flag`, is more secure than the `effective` settings.
fn is_stricter(flag: &Flag, value: FlagValue, effective: &FlagOptions) -> bool {
    let alone = FlagOptions { set: BTreeMap::from([(flag.name, value)]), ..FlagOptions::default() };
    ignored::is_stricter(flag.name, &alone, effective)
}

/// The error about an ignored setting that [is stricter](is_stricter) than the effective one. `no_effect` is the
/// start of the message, which says why it is ignored.
fn ignored_security_setting_error(no_effect: &str, flag: &Flag) -> String {
    format!(
        "{no_effect}, and the member would be less secure than it specifies: set {} in the file, or remove it",
        file::key_of(flag)
    )
}

/// Strips quotes around a whole path, which `docker --env-file` and some supervisors pass on as part of the value.
/// Other values keep their quotes, because etcd derives IDs from them. A path that exists with its quotes is kept
/// too, such as the data directory of an earlier run.
fn without_quotes(
    flag: &str,
    path: String,
    files: &ConfigFiles<'_>,
    notices: &mut Vec<ConfigNotice>,
) -> String {
    let inner = ['"', '\''].iter().find_map(|quote| path.strip_prefix(*quote)?.strip_suffix(*quote));
    let Some(inner) = inner else { return path };
    if (files.exists)(&path) {
        return path;
    }
    notices.push(ConfigNotice::Adjusted(format!("--{flag}: {path} is in quotes; using {inner} instead")));
    inner.to_owned()
}

/// Parses the settings of a configuration file. Also returns errors for invalid values.
fn read_settings(settings: Vec<file::FileSetting>) -> (FlagOptions, Vec<String>) {
    let mut options = FlagOptions { from_file: true, ..FlagOptions::default() };
    let mut errors = Vec::new();
    for (flag, text) in settings {
        match read(flag, &text) {
            Ok(value) => drop(options.set.insert(flag.name, value)),
            // etcd accepts any word here.
            Err(_) if flag.name == "v2-deprecation" => {}
            Err(_) if flag.name == "initial-cluster-state" => {
                errors.push(format!("unexpected clusterState {text:?} (expected {})", flag.kind.expected()));
            }
            Err(error) if flag.kind == FlagKind::Urls => {
                errors.push(format!("unexpected error setting up {}: {error}", flag.name));
            }
            Err(error) => errors.push(format!("invalid value {text:?} for {}: {error}", flag.name)),
        }
    }
    resolve_aliases(&mut options, &mut Vec::new());
    (options, errors)
}

enum ParsedArguments<'a> {
    Help,
    Rest(&'a [String]),
}

/// Works like Go's `FlagSet.Parse`: it stops at the first argument that is not a flag, or after `--`.
fn parse_arguments<'a>(
    mut rest: &'a [String],
    options: &mut FlagOptions,
) -> Result<ParsedArguments<'a>, OptionsError> {
    let usage = |text: String| Err(OptionsError::Usage(text));
    while let Some((argument, after)) = rest.split_first() {
        if argument.len() < 2 || !argument.starts_with('-') {
            break;
        }
        rest = after;
        if argument == "--" {
            break;
        }
        let body = argument.strip_prefix("--").unwrap_or(&argument[1..]);
        if body.starts_with(['-', '=']) {
            return usage(format!("bad flag syntax: {argument}"));
        }
        let (name, inline) = match body.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (body, None),
        };
        let Some(flag) = flags::find(name) else {
            if matches!(name, "h" | "help") {
                return Ok(ParsedArguments::Help);
            }
            let hint = hints::for_flag(name).map(|hint| format!("\n{hint}")).unwrap_or_default();
            // The rest may be a password meant for a subcommand, as in `-uroot:PASSWORD`.
            let name = name.split([':', ' ']).next().unwrap_or_default();
            return usage(format!("flag provided but not defined: -{}{hint}", visible(name.as_bytes())));
        };
        if flag.kind == FlagKind::Bool {
            let text = inline.unwrap_or("true");
            match read(flag, text) {
                Ok(value) => options.set.insert(flag.name, value),
                Err(error) => return usage(format!("invalid boolean value {text:?} for -{name}: {error}")),
            };
            continue;
        }
        let text = match (inline, rest.split_first()) {
            (Some(text), _) => text,
            (None, Some((next, after))) => {
                rest = after;
                next
            }
            (None, None) => return usage(format!("flag needs an argument: -{name}")),
        };
        match read(flag, text) {
            Ok(value) => options.set.insert(flag.name, value),
            Err(error) => return usage(format!("invalid value {text:?} for flag -{name}: {error}")),
        };
    }
    Ok(ParsedArguments::Rest(rest))
}

/// Reads environment variables for the flags that no argument has set. Returns errors for invalid values. Fails if
/// a flag is set both by an argument and by its variable.
fn read_environment(
    environment: &[(String, String)],
    options: &mut FlagOptions,
    notices: &mut Vec<ConfigNotice>,
) -> Result<Vec<String>, OptionsError> {
    let mut errors = Vec::new();
    let mut used = Vec::new();
    let already: Vec<String> = FLAGS.iter().filter(|f| options.is_set(f.name)).map(Flag::variable).collect();
    let mut sorted: Vec<&Flag> = FLAGS.iter().collect();
    sorted.sort_by_key(|flag| flag.name);
    let lookup = |name: &str| environment.iter().rev().find(|(key, _)| key == name).map(|(_, v)| v.as_str());
    if let Some(value) = lookup("ETCD_VERSION").filter(|value| !value.is_empty()) {
        notices.push(ConfigNotice::SpecialVariable(value.to_owned()));
    }
    for flag in sorted {
        let variable = flag.variable();
        if ["check", "version", "write-out"].contains(&flag.name)
            || matches!(flag.class, FlagSupport::Gone(_))
            || already.contains(&variable)
        {
            continue;
        }
        let Some(value) = lookup(&variable).filter(|value| !value.is_empty()) else { continue };
        match read(flag, value) {
            Ok(read) => {
                options.set.insert(flag.name, read);
                let value =
                    if is_password(flag.name, value) { "(hidden)" } else { redact_private_key(flag, value) };
                notices
                    .push(ConfigNotice::UsedVariable { variable: variable.clone(), value: value.to_owned() });
            }
            // etcd 3.7 ignores these variables, because it has no flags for them.
            Err(_) if matches!(flag.class, FlagSupport::Alias(_)) => continue,
            Err(error) => errors.push(format!("invalid value {value:?} for {variable}: {error}")),
        }
        used.push(variable);
    }
    for (variable, _) in environment {
        if used.contains(variable) || KNOWN_VARIABLES.contains(&variable.as_str()) {
            continue;
        }
        if already.contains(variable) {
            return Err(OptionsError::Conflict {
                variable: variable.clone(),
                notices: std::mem::take(notices),
            });
        }
        if variable.starts_with("ETCD_") {
            notices.push(ConfigNotice::UnknownVariable(variable.clone()));
        }
    }
    Ok(errors)
}

/// Variables that belong to no flag and need no warning. There is another message for `ETCD_VERSION`; the
/// other two belong to etcd's platform check and to its self-tests.
const KNOWN_VARIABLES: &[&str] = &["ETCD_VERSION", "ETCD_UNSUPPORTED_ARCH", "ETCD_VERIFY"];

/// Moves the values of deprecated aliases to the current flags.
fn resolve_aliases(options: &mut FlagOptions, notices: &mut Vec<ConfigNotice>) {
    for flag in FLAGS {
        let FlagSupport::Alias(of) = flag.class else { continue };
        let Some(value) = options.set.remove(flag.name) else { continue };
        if options.is_set(of) {
            notices.push(ConfigNotice::Shadowed(flag.name, of));
        } else {
            options.set.insert(of, value);
        }
    }
}

/// Checks each flag that was set against its level of support. Returns `notices` plus those about ignored and
/// deprecated flags, or fails with `errors` plus any new ones.
fn check_flag_support(
    options: &FlagOptions,
    mut notices: Vec<ConfigNotice>,
    mut errors: Vec<String>,
) -> Result<Vec<ConfigNotice>, OptionsError> {
    let mut ignored = Vec::new();
    for (name, value) in &options.set {
        let flag = flags::find(name).unwrap_or_else(|| unreachable!("only flags of the table are set"));
        if let Some((_, warning)) = DEPRECATED.iter().find(|(name, _)| *name == flag.name) {
            notices.push(ConfigNotice::Adjusted((*warning).to_owned()));
        }
        match (flag.class, value) {
            (FlagSupport::Works | FlagSupport::Alias(_), FlagValue::Gates(gates)) => {
                check_gates(gates, &mut ignored, &mut errors);
            }
            (FlagSupport::Works | FlagSupport::Alias(_), _) => {}
            (FlagSupport::Ignored | FlagSupport::Legacy, _) => match error_for_ignored(flag, value) {
                Some(fault) => errors.push(fault),
                None if flag.class != FlagSupport::Legacy && equals_any(flag, value, &[flag.default]) => {}
                None if flag.name == "bootstrap-defrag-threshold-megabytes" => {
                    notices.push(ConfigNotice::NothingToDefragment);
                }
                None => ignored.push(flag.name),
            },
            (FlagSupport::Gone(harmless), _) => {
                if !equals_any(flag, value, &[flag.default]) && !equals_any(flag, value, harmless) {
                    errors.push(removed_flag_error(flag));
                }
            }
        }
    }
    if !ignored.is_empty() {
        notices.push(ConfigNotice::Ignored(ignored));
    }
    if errors.is_empty() { Ok(notices) } else { Err(OptionsError::Rejected(errors, notices)) }
}

/// The flags that etcd 3.7 warns about, with its messages.
const DEPRECATED: [(&str, &str); 2] = [
    ("max-snapshots", "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8."),
    (
        "v2-deprecation",
        "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring \
         user input. etchd still reads it to decide whether a takeover or a join may drop v2 keys.",
    ),
];

/// True if one of `texts`, parsed as a value of `flag`, equals `value`.
fn equals_any(flag: &Flag, value: &FlagValue, texts: &[&str]) -> bool {
    texts.iter().any(|text| read(flag, text).is_ok_and(|other| other == *value))
}

/// Adds invalid combinations of feature gates to `errors`, and changed gates that have no effect to `ignored`. `gates`
/// has the state of each gate, in the order of `GATES`.
fn check_gates(gates: &[bool], ignored: &mut Vec<&'static str>, errors: &mut Vec<String>) {
    let is_on = |name: &str| GATES.iter().zip(gates).any(|(gate, on)| gate.name == name && *on);
    if is_on("LeaseCheckpointPersist") && !is_on("LeaseCheckpoint") {
        errors.push(
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint"
                .to_owned(),
        );
    }
    for (gate, _) in GATES.iter().zip(gates).filter(|(gate, on)| gate.default != **on) {
        match gate.class {
            FlagSupport::Works => {}
            _ => ignored.push(gate.name),
        }
    }
}

/// Validates the value of a flag that etchd ignores. Returns etcd's error if etcd would reject the value.
fn error_for_ignored(flag: &Flag, value: &FlagValue) -> Option<String> {
    match (flag.name, value) {
        ("discovery-fallback", FlagValue::Text(word)) if word == "proxy" => Some(
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"".to_owned(),
        ),
        _ => None,
    }
}

/// The error for using a flag that etcd has removed.
fn removed_flag_error(flag: &Flag) -> String {
    let default = if flag.default.is_empty() { "''" } else { flag.default };
    format!("--{} no longer exists in etcd 3.7: remove it or set it to its default, {default}", flag.name)
}

/// Parses a value according to the flag's type. An error has etcd's text, followed by the expected syntax.
fn read(flag: &Flag, text: &str) -> Result<FlagValue, ValueError> {
    read_as_kind(flag, text)
        .map_err(|error| ValueError(format!("{error} (expected {})", flag.kind.expected())))
}

/// True if this value of a flag is or contains a password.
pub(crate) fn is_password(flag: &str, value: &str) -> bool {
    flag == "discovery-password" || flag == "discovery-user" && value.contains(':')
}

/// Redacts a private key that was given instead of its file name, so that no message can leak it. As in etcd,
/// startup fails only if the file is needed.
fn redact_private_key<'a>(flag: &Flag, text: &'a str) -> &'a str {
    let names_key = flag.name.ends_with("key-file") || flag.name == "discovery-key";
    if names_key && looks_like_private_key(text.as_ref()) {
        "(key contents instead of a file name)"
    } else {
        text
    }
}

/// Parses a value according to the flag's type. An error has only etcd's text.
fn read_as_kind(flag: &Flag, text: &str) -> Result<FlagValue, ValueError> {
    // These old switches accepted any value.
    if flag.class == FlagSupport::Legacy {
        return Ok(FlagValue::Bool(true));
    }
    Ok(match flag.kind {
        FlagKind::Text | FlagKind::Path => FlagValue::Text(redact_private_key(flag, text).to_owned()),
        FlagKind::Bool => FlagValue::Bool(parse_bool(text)?),
        FlagKind::Int => FlagValue::Int(parse_int(text)?),
        FlagKind::Uint => FlagValue::Uint(parse_uint(text)?),
        FlagKind::Uint32 => FlagValue::Uint(u64::from(parse_uint32(text)?)),
        FlagKind::Size => FlagValue::Uint(parse_size(text)?),
        FlagKind::SignedSize => FlagValue::Int(parse_signed_size(text)?),
        FlagKind::Duration => FlagValue::Duration(parse_duration(text)?),
        // An empty list means the default, but the flag counts as set.
        FlagKind::Urls if text.is_empty() && flag.default.is_empty() => FlagValue::Urls(Vec::new()),
        FlagKind::Urls if text.is_empty() => FlagValue::Urls(urls::parse_list(flag.default)?),
        FlagKind::Urls => FlagValue::Urls(urls::parse_list(text)?),
        FlagKind::Origins if text.is_empty() || text == "*" => FlagValue::Text(text.to_owned()),
        FlagKind::Origins => urls::parse_list(text).map(|_| FlagValue::Text(text.to_owned()))?,
        FlagKind::OneOf(words) if words.contains(&text) => FlagValue::Text(text.to_owned()),
        FlagKind::OneOf(_) => return Err(ValueError("invalid value".to_owned())),
        FlagKind::SomeOf(words) => match text.split(',').find(|word| !words.contains(word)) {
            None => FlagValue::Text(text.to_owned()),
            Some(word) => return Err(ValueError(format!("invalid value {word:?}"))),
        },
        FlagKind::Gates => FlagValue::Gates(read_gates(text)?),
    })
}

/// Parses `A=true,B=false` into the state of each gate, in the order of `GATES`. A gate that is not named takes the
/// value given for its stage (`AllAlpha` or `AllBeta`), or else its default.
fn read_gates(text: &str) -> Result<Vec<bool>, ValueError> {
    let mut gates = BTreeMap::new();
    for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
        let (name, value) =
            pair.split_once('=').ok_or_else(|| ValueError(format!("missing bool value for {pair}")))?;
        let (name, value) = (name.trim(), value.trim());
        if !STAGES.contains(&name) && !GATES.iter().any(|gate| gate.name == name) {
            return Err(ValueError(format!("unrecognized feature gate: {name}")));
        }
        let on = parse_bool(value).map_err(|_| {
            let reason = format!("strconv.ParseBool: parsing {value:?}: invalid syntax");
            ValueError(format!("invalid value of {name}={value}, err: {reason}"))
        })?;
        gates.insert(name, on);
    }
    let state =
        |gate: &FeatureGate| gates.get(gate.name).or(gates.get(gate.stage)).copied().unwrap_or(gate.default);
    Ok(GATES.iter().map(state).collect())
}

/// Example server arguments for the help and the man page. A newline marks a continuation line.
pub const EXAMPLES: &[&str] = &[
    "--data-dir /var/lib/etchd/data --auto-compaction-retention 8h",
    "--name node1 --data-dir /var/lib/etchd/data\n\
     --listen-client-urls http://10.0.0.1:2379\n\
     --advertise-client-urls http://10.0.0.1:2379",
];

/// All flags with their defaults, ordered by heading, and the examples, as `--help` prints them.
pub fn help() -> String {
    let mut page = String::new();
    for group in HelpGroup::ALL {
        page.push_str(&format!("\n{}:\n", group.title()));
        for flag in FLAGS.iter().filter(|flag| flag.group == group && flag.class != FlagSupport::Legacy) {
            page.push_str(&format!("  --{} '{}'\n    {}", flag.name, flag.default, flag.help));
            page.push_str(match flag.class {
                FlagSupport::Works | FlagSupport::Legacy | FlagSupport::Alias(_) => "\n",
                FlagSupport::Ignored => " (ignored)\n",
                FlagSupport::Gone(_) => " (removed from etcd)\n",
            });
        }
    }
    format!("{}{}", wrapped(&page, 4), examples_section("etchd", EXAMPLES))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The files that exist in these tests.
    const FILES: ConfigFiles<'static> = ConfigFiles {
        read: &|path| match path {
            "x.yml" => Ok(b"name: y\nlisten-client-urls: http://127.0.0.1:1\nmax-snapshots: 3".to_vec()),
            "bad.yml" => Ok(b"initial-cluster-state: foo\nlisten-metrics-urls: foo".to_vec()),
            _ => Err(io::Error::from_raw_os_error(libc::ENOENT)),
        },
        exists: &|path| path == "'old'",
    };

    fn parse(
        arguments: &[String],
        environment: &[(String, String)],
    ) -> Result<RequestedCommand, OptionsError> {
        super::parse(arguments, environment, &FILES)
    }

    /// Only paths lose their quotes, and only if the quoted path does not exist.
    #[test]
    fn quotes_around_paths() {
        for quoted in ["\"/d\"", "'/d'"] {
            let (options, notices) = serve(&[], &[("ETCD_DATA_DIR", quoted), ("ETCD_NAME", quoted)]);
            assert_eq!((options.text("data-dir").as_str(), options.text("name").as_str()), ("/d", quoted));
            assert!(
                notices
                    .iter()
                    .any(|notice| matches!(notice, ConfigNotice::Adjusted(text) if text.contains("quotes")))
            );
        }
        for kept in ["'old'", "\"/d", "/d'", "\"/d'", "\""] {
            assert_eq!(serve(&["--data-dir", kept], &[]).0.text("data-dir"), kept);
        }
        assert_eq!(serve(&["--config-file", "'x.yml'"], &[]).0.text("name"), "y");
    }

    #[test]
    fn a_check_is_requested() {
        for (words, expected) in [
            (&["--check", "--name=z"][..], CheckFormat::Text),
            (&["--check", "--write-out", "json", "--config-file=x.yml"], CheckFormat::Json),
        ] {
            match parse(&strings(words), &[]) {
                Ok(RequestedCommand::Check(options, _, form)) => {
                    assert_eq!(form, expected);
                    assert_ne!(options.text("name"), "default");
                }
                other => panic!("{words:?} gave {other:?}"),
            }
        }
        let variable = [("ETCD_CHECK", "true")];
        assert_eq!(serve(&[], &variable).1, [ConfigNotice::UnknownVariable("ETCD_CHECK".to_owned())]);
    }

    /// Flags and variables have no effect alongside a file.
    #[test]
    fn a_file_of_options() {
        let file = ConfigNotice::File("x.yml".to_owned());
        for (words, variables) in [
            (
                &["--config-file=x.yml", "--name=z"][..],
                &[("ETCD_NAME", "z"), ("ETCD_HEARTBEAT_INTERVAL", "bad")][..],
            ),
            (&[], &[("ETCD_CONFIG_FILE", "x.yml")]),
        ] {
            let (options, notices) = serve(words, variables);
            assert_eq!(options.text("name"), "y");
            assert!(options.is_from_file() && options.is_set("listen-client-urls"));
            assert_eq!(notices[0], file);
            assert_eq!(notices.len(), 3, "etcd deprecates a flag, and it has no effect: {notices:?}");
        }
        assert_eq!(rejected(&["--config-file", "none"], &[]), "open none: no such file or directory");
        assert_eq!(
            rejected(&["--config-file", "bad.yml"], &[]),
            format!(
                "unexpected clusterState \"foo\" (expected one of new, existing); \
                 unexpected error setting up listen-metrics-urls: URL scheme must be \
             http, https, unix, or unixs: foo (expected {})",
                FlagKind::Urls.expected()
            )
        );
    }

    #[test]
    fn the_flags_of_a_migration_count_beside_a_file() {
        let (options, notices) = serve(
            &["--config-file=x.yml", "--keep-cluster-version", "--pin"],
            &[("ETCD_SHADOW", "true"), ("ETCD_SHARDS", "2")],
        );
        assert!(options.bool("keep-cluster-version") && options.bool("shadow"));
        assert!(!options.is_set("pin") && !options.is_set("shards"));
        let is_warned = |notices: &[ConfigNotice], flag: &str| {
            notices.iter().any(|it| matches!(it, ConfigNotice::Adjusted(text) if text.starts_with(&format!("--{flag} has no effect"))))
        };
        let warned = ["pin", "shards", "shadow", "config-file"].map(|flag| is_warned(&notices, flag));
        assert_eq!(warned, [true, true, false, false]);

        let files = ConfigFiles { read: &|_| Ok(b"shadow: false".to_vec()), exists: &|_| true };
        let parsed = super::parse(&strings(&["--config-file=x.yml", "--shadow"]), &[], &files);
        let Ok(RequestedCommand::Serve(options, notices)) = parsed else { panic!("{parsed:?}") };
        assert!(!options.bool("shadow") && is_warned(&notices, "shadow"), "the file decides");
    }

    fn strings(words: &[&str]) -> Vec<String> {
        words.iter().map(|word| (*word).to_owned()).collect()
    }

    fn variables(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    fn serve(words: &[&str], pairs: &[(&str, &str)]) -> (FlagOptions, Vec<ConfigNotice>) {
        match parse(&strings(words), &variables(pairs)) {
            Ok(RequestedCommand::Serve(options, notices)) => (*options, notices),
            other => panic!("{words:?} {pairs:?} gave {other:?}"),
        }
    }

    fn rejected(words: &[&str], pairs: &[(&str, &str)]) -> String {
        match parse(&strings(words), &variables(pairs)) {
            Err(OptionsError::Rejected(texts, _)) => texts.join("; "),
            Err(OptionsError::Word { text, .. }) => text,
            other => panic!("{words:?} {pairs:?} gave {other:?}"),
        }
    }

    #[test]
    fn defaults_can_be_read() {
        for flag in FLAGS {
            assert!(read(flag, flag.default).is_ok(), "default of {}", flag.name);
            if let FlagSupport::Gone(harmless) = flag.class {
                for text in harmless {
                    assert!(read(flag, text).is_ok(), "{text:?} of {}", flag.name);
                }
            }
        }
    }

    /// These messages come from a real etcd 3.5.1, which exits with code 2 after each.
    #[test]
    fn usage_errors() {
        let table: &[(&[&str], &str)] = &[
            (&["--bogus"], "flag provided but not defined: -bogus"),
            (&["-bogus=3"], "flag provided but not defined: -bogus"),
            (&["---x"], "bad flag syntax: ---x"),
            (&["--=x"], "bad flag syntax: --=x"),
            (&["--name"], "flag needs an argument: -name"),
            (&["--heartbeat-interval", "x"], "invalid value \"x\" for flag -heartbeat-interval: parse error"),
            (&["--heartbeat-interval=-1"], "invalid value \"-1\" for flag -heartbeat-interval: parse error"),
            (
                &["--heartbeat-interval", "99999999999999999999999"],
                "invalid value \"99999999999999999999999\" for flag -heartbeat-interval: value out of range",
            ),
            (
                &["--grpc-keepalive-min-time", "5"],
                "invalid value \"5\" for flag -grpc-keepalive-min-time: parse error",
            ),
            (&["--pre-vote=maybe"], "invalid boolean value \"maybe\" for -pre-vote: parse error"),
            (&["--pre-vote="], "invalid boolean value \"\" for -pre-vote: parse error"),
            (
                &["--listen-client-urls", "foo"],
                "invalid value \"foo\" for flag -listen-client-urls: URL scheme must be http, https, unix, or \
                 unixs: foo",
            ),
            (
                &["--initial-cluster-state", "foo"],
                "invalid value \"foo\" for flag -initial-cluster-state: invalid value",
            ),
            (
                &["--v2-deprecation=not-yet"],
                "invalid value \"not-yet\" for flag -v2-deprecation: invalid value \"not-yet\"",
            ),
            (
                &["--feature-gates", "Foo=true"],
                "invalid value \"Foo=true\" for flag -feature-gates: unrecognized feature gate: Foo",
            ),
            (
                &["--feature-gates", "AllBeta"],
                "invalid value \"AllBeta\" for flag -feature-gates: missing bool value for AllBeta",
            ),
            // The first invalid flag ends the parsing, whatever follows it.
            (&["--bogus", "--help"], "flag provided but not defined: -bogus"),
        ];
        for (words, expected) in table {
            match parse(&strings(words), &[]) {
                Err(OptionsError::Usage(text)) => {
                    let (of_etcd, hint) = text.split_once(" (expected ").unwrap_or((&text, ""));
                    assert_eq!(
                        (of_etcd, !hint.is_empty()),
                        (*expected, text.starts_with("invalid")),
                        "{words:?}"
                    );
                }
                other => panic!("{words:?} gave {other:?}"),
            }
        }
    }

    #[test]
    fn spellings() {
        for words in [&["-name", "x"][..], &["--name", "x"], &["--name=x"], &["--name", "y", "-name=x"]] {
            assert_eq!(serve(words, &[]).0.text("name"), "x", "{words:?}");
        }
        assert!(serve(&["--unsafe-no-fsync"], &[]).0.bool("unsafe-no-fsync"));
        assert!(!serve(&["--unsafe-no-fsync=F"], &[]).0.bool("unsafe-no-fsync"));
        assert_eq!(serve(&["--name=a=b"], &[]).0.text("name"), "a=b");
        // Like in Go, the next argument is the value even if it begins with a dash.
        assert_eq!(serve(&["--name", "--pre-vote"], &[]).0.text("name"), "--pre-vote");
        assert_eq!(serve(&["--heartbeat-interval", "0b11"], &[]).0.uint("heartbeat-interval"), 3);
        assert_eq!(serve(&["--"], &[]).0.text("name"), "default");
    }

    #[test]
    fn positional_arguments() {
        assert_eq!(rejected(&["extra"], &[]), "\"extra\" is not a valid flag");
        assert_eq!(rejected(&["--pre-vote", "false"], &[]), "\"false\" is not a valid flag");
        assert_eq!(rejected(&["--", "extra"], &[]), "\"extra\" is not a valid flag");
        assert_eq!(rejected(&["-", "extra"], &[]), "\"-\" is not a valid flag");
        assert_eq!(rejected(&["--version", "extra"], &[]), "\"extra\" is not a valid flag");
        assert!(rejected(&["gateway", "start"], &[]).starts_with("'etcd gateway' is not a server"));
        assert!(rejected(&["grpc-proxy"], &[]).starts_with("'etcd grpc-proxy' is not a server"));
    }

    #[test]
    fn help_and_version() {
        for words in [&["-h"][..], &["--help"], &["--help=false", "--bogus"], &["--name", "x", "-help"]] {
            assert!(matches!(parse(&strings(words), &[]), Ok(RequestedCommand::Help)), "{words:?}");
        }
        assert!(matches!(parse(&strings(&["--version"]), &[]), Ok(RequestedCommand::Version)));
        // Invalid variables do not prevent this, and `ETCD_VERSION` does not request the version.
        assert!(matches!(
            parse(&strings(&["--version"]), &variables(&[("ETCD_HEARTBEAT_INTERVAL", "x")])),
            Ok(RequestedCommand::Version)
        ));
        let (_, notices) = serve(&[], &[("ETCD_VERSION", "1")]);
        assert_eq!(notices, [ConfigNotice::SpecialVariable("1".to_owned())]);
        let page = help();
        assert!(page.contains("  --listen-client-urls 'http://localhost:2379'\n"));
        assert!(!page.contains("--vv"));
    }

    #[test]
    fn variables_are_read() {
        let (options, notices) = serve(&[], &[("ETCD_NAME", "x"), ("HOME", "/"), ("ETCD_WAL_DIR", "")]);
        assert_eq!(options.text("name"), "x");
        assert!(!options.is_set("wal-dir"), "an empty variable is not set");
        let used = ConfigNotice::UsedVariable { variable: "ETCD_NAME".to_owned(), value: "x".to_owned() };
        assert_eq!(notices, [used, ConfigNotice::UnknownVariable("ETCD_WAL_DIR".to_owned())]);
        let (_, notices) = serve(&[], &[("ETCD_PORT", "tcp://10.0.0.1:2379"), ("ETCD_VERIFY", "all")]);
        assert_eq!(notices, [ConfigNotice::UnknownVariable("ETCD_PORT".to_owned())]);
    }

    #[test]
    fn secrets_in_variables_reach_no_message() {
        let key = "-----BEGIN PRIVATE KEY-----\nsecret";
        let variables = [
            ("ETCD_KEY_FILE", key),
            ("ETCD_DISCOVERY_PASSWORD", "secret"),
            ("ETCD_DISCOVERY_USER", "u:secret"),
        ];
        let (options, notices) = serve(&[], &variables);
        assert!(!format!("{notices:?} {}", options.text("key-file")).contains("secret"), "{notices:?}");
        assert_eq!(options.text("discovery-password"), "secret");
    }

    #[test]
    fn bad_variables() {
        assert_eq!(
            rejected(&[], &[("ETCD_GRPC_KEEPALIVE_MIN_TIME", "5"), ("ETCD_HEARTBEAT_INTERVAL", "zz")]),
            "invalid value \"5\" for ETCD_GRPC_KEEPALIVE_MIN_TIME: parse error (expected a duration with a unit (ns, us, ms, s, \
             m or h), such as 500ms or 1h30m); invalid value \"zz\" for ETCD_HEARTBEAT_INTERVAL: parse error (expected a \
             non-negative integer of up to 64 bits, without a unit)"
        );
    }

    /// This is an error even if both have the same value, or the variable is empty.
    #[test]
    fn a_flag_and_its_variable_conflict() {
        for value in ["x", ""] {
            match parse(&strings(&["--name", "x"]), &variables(&[("ETCD_NAME", value)])) {
                Err(OptionsError::Conflict { variable, .. }) => assert_eq!(variable, "ETCD_NAME"),
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn classes() {
        // An ignored flag causes a warning, unless it has its default value.
        let words = ["--backend-batch-limit", "3", "--memory-mlock=false", "--vv=whatever", "--snapshot"];
        assert_eq!(
            serve(&words, &[]).1,
            [ConfigNotice::Ignored(vec!["backend-batch-limit", "snapshot", "vv"])]
        );
        let words = ["--downgrade-check-time=2s", "--feature-gates=StopGRPCServiceOnDefrag=true"];
        let ignored = vec!["downgrade-check-time", "StopGRPCServiceOnDefrag"];
        assert_eq!(serve(&words, &[]).1, [ConfigNotice::Ignored(ignored)]);
        for words in [
            &["--cert-file="][..],
            &["--auth-token", "simple", "--logger=zap", "--metrics=basic"],
            &["--log-outputs=stderr"],
            &["--corrupt-check-time", "0ms"],
            &["--listen-metrics-urls", ""],
            &["--feature-gates", "InitialCorruptCheck=false"],
            &["--strict-reconfig-check=true", "--pre-vote"],
            &["--auto-compaction-retention=0", "--auto-compaction-mode=revision"],
        ] {
            assert_eq!(serve(words, &[]).1, [], "{words:?}");
        }
        assert_eq!(
            rejected(&["--enable-v2"], &[]),
            "--enable-v2 no longer exists in etcd 3.7: remove it or set it to its default, false"
        );
        assert_eq!(
            rejected(&["--discovery-fallback", "proxy"], &[]),
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\""
        );
    }

    /// A real etcd 3.7.3 knows none of these variables, either.
    #[test]
    fn variables_of_older_releases_stop_nobody() {
        let variables = [("ETCD_DEBUG", "1"), ("ETCD_DISCOVERY", "http://x"), ("ETCD_ENABLE_V2", "true")];
        let unknown = variables.map(|(name, _)| ConfigNotice::UnknownVariable(name.to_owned()));
        assert_eq!(serve(&[], &variables).1, unknown);
        let (options, notices) = serve(&[], &[("ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL", "soon")]);
        assert!(!options.is_set("watch-progress-notify-interval"));
        assert_eq!(notices.len(), 1);
    }

    #[test]
    fn what_etcd_deprecates_is_said_in_its_words() {
        let (_, notices) = serve(&["--max-snapshots=10", "--v2-deprecation", "gone"], &[]);
        let texts: Vec<&str> = DEPRECATED.iter().map(|(_, text)| *text).collect();
        let said = notices.iter().filter_map(|notice| match notice {
            ConfigNotice::Adjusted(text) => Some(text.as_str()),
            _ => None,
        });
        assert_eq!(said.collect::<Vec<_>>(), texts);
    }

    #[test]
    fn gates() {
        let alone_and_ignored = |text| {
            let notices = serve(&["--feature-gates", text], &[]).1;
            let count = |notice: &ConfigNotice| match notice {
                ConfigNotice::Ignored(names) => names.len(),
                other => panic!("{other:?}"),
            };
            notices.iter().map(count).sum::<usize>()
        };
        assert_eq!(alone_and_ignored("AllAlpha=true"), 1);
        assert_eq!(alone_and_ignored("AllAlpha=true,LeaseCheckpoint=true,StopGRPCServiceOnDefrag=false"), 0);
        assert_eq!(alone_and_ignored("AllBeta=false"), 2);
        assert_eq!(
            rejected(&["--feature-gates=LeaseCheckpointPersist=true"], &[]),
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint"
        );
    }

    #[test]
    fn older_spellings() {
        let (options, notices) = serve(&["--experimental-watch-progress-notify-interval", "5s"], &[]);
        assert_eq!(options.nanoseconds("watch-progress-notify-interval"), 5_000_000_000);
        assert_eq!(notices, []);
        let both =
            ["--experimental-watch-progress-notify-interval=5s", "--watch-progress-notify-interval=7s"];
        let (options, notices) = serve(&both, &[]);
        assert_eq!(options.nanoseconds("watch-progress-notify-interval"), 7_000_000_000);
        assert_eq!(
            notices,
            [ConfigNotice::Shadowed(
                "experimental-watch-progress-notify-interval",
                "watch-progress-notify-interval"
            )]
        );
    }

    /// An empty list means the default, but the flag counts as set.
    #[test]
    fn empty_lists() {
        let (options, _) = serve(&["--listen-client-urls", ""], &[]);
        assert!(options.is_set("listen-client-urls"));
        assert_eq!(options.urls("listen-client-urls")[0].as_str(), "http://localhost:2379");
    }
}
