//! `etchd watch` prints changes until it is interrupted. If the watch fails, it prints why, and the revision to
//! resume at.

use std::io::{ErrorKind, IsTerminal, Write, stdout};
use std::time::Duration;

use super::server::{CommandClient, RequestFailure};
use super::{format_lines, parse_key_range, parse_number_flag};
use etchd_platform::grpc_client::AuthenticatedConnection;
use etchd_state::api::codec::encode;
use etchd_state::api::requests::{WatchCreateRequest, WatchRequest};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::COMPACTED;
use etchd_stdx::limits::keys::QUIET_SECONDS_MAX;
use etchd_stdx::types::Revision;
use etchd_tool::command_line::CommandLine;
use etchd_tool::messages::WatchResponse;
use etchd_tool::output::complain;
use etchd_tool::remote::{decode, reject_variables};

/// Runs the command, and returns the exit code: 0 if the output pipe was closed, and 1 if the watch ended.
///
/// # Errors
/// The arguments are invalid.
pub fn watch(line: &CommandLine) -> Result<i32, String> {
    reject_variables(&["watch-key", "watch-range-end"])?;
    let (key, range_end) = parse_key_range(line)?;
    let start_revision = parse_number_flag(line, "rev")?;
    let request = encode(&WatchRequest::Create(WatchCreateRequest {
        key: key.into(),
        range_end: range_end.into(),
        start_revision,
        ..WatchCreateRequest::default()
    }));
    Ok(CommandClient::of(line)?
        .try_each_server(|connection| print_events(connection, &request, start_revision)))
}

/// Opens the watch, and prints its events. Returns `Ok` only when the output pipe is closed. `start` is the request's
/// start revision, or 0 to watch from now on.
fn print_events(
    connection: &mut AuthenticatedConnection,
    request: &[u8],
    start: Revision,
) -> Result<i32, RequestFailure> {
    // The first revision not yet printed; `None` until the server has created the watch.
    let mut next = None;
    let mut message = connection.open_stream(Rpc::Watch.row().path, request);
    loop {
        let response: WatchResponse = decode(message).map_err(|why| match next {
            None => RequestFailure::OfServer(why.to_string()),
            Some(next) => RequestFailure::Final(format!(
                "the watch has ended: {why}; use --rev={next} to resume without missing events"
            )),
        })?;
        // A watch that has lost its permission has a compact revision, too, but also a reason.
        if response.compact_revision != 0 && response.cancel_reason.is_empty() {
            let (text, oldest) = (COMPACTED.message, response.compact_revision);
            return Err(RequestFailure::Final(format!(
                "{text}; the oldest available revision is --rev={oldest}"
            )));
        }
        if response.canceled {
            return Err(RequestFailure::Final(format!(
                "the server has canceled the watch: {}",
                response.cancel_reason
            )));
        }
        if response.created {
            next = Some(if start > 0 { start } else { response.header.revision.saturating_add(1) });
            if stdout().is_terminal() {
                complain("Watching for changes. Press Ctrl-C to stop.");
            }
        }
        next = response.events.last().map(|event| event.kv.mod_revision.saturating_add(1)).or(next);
        let lines = response.events.iter().flat_map(|event| {
            let kind: &[u8] = if event.is_delete { b"DELETE" } else { b"PUT" };
            [kind, &event.kv.key[..], &event.kv.value[..]]
        });
        match stdout().write_all(&format_lines(lines)) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(0),
            Err(error) => return Err(RequestFailure::Final(format!("failed to write the output: {error}"))),
        }
        message = connection.next_message(Duration::from_secs(QUIET_SECONDS_MAX));
    }
}
