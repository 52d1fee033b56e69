//! `etchd get`, `put`, `del`, `watch`, `endpoint health` and `enable-auth`: enough for first steps, probes and the chart.
//!
//! Owns: the arguments of these programs, and what they print.
//! Always true: a pipe gets the same bytes that etcdctl prints, and a terminal gets no control character from a
//! key or value. A write is sent only once. The exit code is 0 only if a server carried out the request.
//! Not here: everything else that etcdctl can do, and how a server is reached (`tool::remote`).

mod enable_auth;
pub mod etcdctl;
mod health;
mod server;
mod watch;

use std::io::{IsTerminal, Read, stdin, stdout};
use std::os::unix::ffi::OsStrExt;

pub use self::enable_auth::enable_auth;
pub use self::health::health;
use self::server::send_request;
pub use self::watch::watch;
use etchd_state::api::requests::{DeleteRangeRequest, PutRequest, RangeRequest};
use etchd_state::api::rpcs::Rpc;
use etchd_stdx::limits::keys::VALUE_BYTES_MAX;
use etchd_stdx::text::visible;
use etchd_tool::command_line::CommandLine;
use etchd_tool::messages::{DeleteRangeResponse, PutResponse, RangeResponse};
use etchd_tool::output::print_bytes;
use etchd_tool::remote::range_of_prefix;

/// Runs `etchd get`, and returns the exit code: 0 if a server responded, even with no keys, and otherwise 1.
///
/// # Errors
/// The arguments are invalid.
pub fn get(line: &CommandLine) -> Result<i32, String> {
    let (key, range_end) = parse_key_range(line)?;
    let request = RangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        limit: parse_number_flag(line, "limit")?,
        revision: parse_number_flag(line, "rev")?,
        serializable: line.choice("consistency", &[(false, "l"), (true, "s")])?,
        keys_only: line.is_set("keys-only")?,
        ..RangeRequest::default()
    };
    // The index of the first of `[key, value]` to print.
    let first = usize::from(line.is_set("print-value-only")?);
    send_request(line, Rpc::Range, &request, |response: RangeResponse| {
        let lines = response.kvs.iter().flat_map(|kv| [&kv.key[..], &kv.value[..]].into_iter().skip(first));
        print_bytes(&format_lines(lines))
    })
}

/// Runs `etchd put`, and returns the exit code: 0 if the key was written, and otherwise 1.
///
/// # Errors
/// The arguments are invalid.
pub fn put(line: &CommandLine) -> Result<i32, String> {
    let (key, value) = match line.words()[..] {
        [key, value] => (key, value.as_bytes().to_vec()),
        // Read it before any password prompt, which would consume the value's first line.
        [key] => (key, read_value()?),
        [] => return Err("expected a key and a value".to_owned()),
        _ => return Err("expected one key and one value: quote a value that contains spaces".to_owned()),
    };
    let request =
        PutRequest { key: key.as_bytes().to_vec().into(), value: value.into(), ..PutRequest::default() };
    send_request(line, Rpc::Put, &request, |PutResponse {}| print_bytes(b"OK\n"))
}

/// Runs `etchd del`, and returns the exit code: 0 if a server responded, even if there was no such key, and
/// otherwise 1.
///
/// # Errors
/// The arguments are invalid.
pub fn del(line: &CommandLine) -> Result<i32, String> {
    let (key, range_end) = parse_key_range(line)?;
    let request = DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false };
    send_request(line, Rpc::DeleteRange, &request, |response: DeleteRangeResponse| {
        print_bytes(format!("{}\n", response.deleted).as_bytes())
    })
}

/// Reads all of stdin. As in etcdctl, empty input is an error, because the previous command of a pipeline may have
/// failed.
fn read_value() -> Result<Vec<u8>, String> {
    if stdin().is_terminal() {
        eprintln!("Type the value, then press Ctrl-D.");
    }
    let mut value = Vec::new();
    match stdin().take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut value) {
        Ok(0) => Err("no value given: pass it after the key or on standard input".to_owned()),
        Ok(1..=VALUE_BYTES_MAX) => Ok(value),
        Ok(_) => Err(format!("the value is longer than {} MiB", VALUE_BYTES_MAX >> 20)),
        Err(error) => Err(format!("cannot read the value: {error}")),
    }
}

/// Returns the `key` and `range_end` that the key argument and `--prefix` select.
fn parse_key_range(line: &CommandLine) -> Result<(Vec<u8>, Vec<u8>), String> {
    let key = match line.words()[..] {
        [key] => key.as_bytes().to_vec(),
        [] => return Err("expected a key; use \"\" --prefix to match all keys".to_owned()),
        _ => {
            return Err(
                "expected one key, or a prefix with --prefix; use etcdctl for anything else".to_owned()
            );
        }
    };
    if line.is_set("prefix")? {
        return Ok(range_of_prefix(key));
    }
    if key.is_empty() {
        return Err("the key is empty; add --prefix to match all keys".to_owned());
    }
    Ok((key, Vec::new()))
}

/// The value of a flag with a count or a revision, or 0 without the flag.
fn parse_number_flag(line: &CommandLine, flag: &str) -> Result<i64, String> {
    let text = line.text(flag)?.unwrap_or("0");
    let number = text.parse().ok().filter(|number| *number >= 0);
    number.ok_or_else(|| format!("invalid value {text:?} for --{flag}: expected a non-negative integer"))
}

/// Formats keys and values for stdout, one per line. They are escaped only for a terminal.
fn format_lines<'a>(lines: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let (is_terminal, mut output) = (stdout().is_terminal(), Vec::new());
    for line in lines {
        if is_terminal {
            output.extend_from_slice(visible(line).as_bytes());
        } else {
            output.extend_from_slice(line);
        }
        output.push(b'\n');
    }
    output
}
