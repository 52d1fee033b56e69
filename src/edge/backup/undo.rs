//! `etchd-backup undo` puts keys back into a running cluster.
//!
//! Always true: nothing is written before the whole plan is shown, and each put is guarded by the revision that the plan has seen.

use std::collections::btree_map::{BTreeMap, Entry};
use std::io::{IsTerminal, stdin};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use crate::commands::Failure;
use crate::reading::{Backup, point};
use crate::run::cluster::{Header, granted_ttl};
use etchd_backup_core::catalogue::Point;
use etchd_backup_core::changes::KeyValue;
use etchd_cli::keys::range_of_prefix;
use etchd_cli::remote::{CallError, Servers, call};
use etchd_cli::{complain, print};
use etchd_member::config::command_line::CommandLine;
use etchd_platform::grpc_client::Connection;
use etchd_platform::log::progress::{Progress, Unit};
use etchd_state::api::codec::encode;
use etchd_state::api::requests::{Compare, CompareOperand, PutRequest, RangeRequest, RequestOp, TxnRequest};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::Code;
use etchd_stdx::limits::keys::ANSWER_BYTES_MAX;
use etchd_stdx::text::{visible, wrapped};
use etchd_stdx::types::Revision;

/// Keys of a page of the present state.
const PAGE_KEYS: i64 = 500;
/// The keys and the bytes of a transaction, which a server with its default settings takes.
const BATCH_MAX: (usize, usize) = (128, 1 << 20);

#[derive(Message)]
struct RangeResponse {
    #[prost(message, required, tag = "1")]
    header: Header,
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
    #[prost(bool, tag = "3")]
    more: bool,
}

#[derive(Message)]
struct TxnResponse {
    #[prost(bool, tag = "2")]
    succeeded: bool,
}

/// A key as it was, and the revision of its present version, which is 0 if there is none.
type Step = (KeyValue, Revision);

/// Runs the command. The exit code is 1 if the user has agreed to the plan, and a key of it was not written.
pub(crate) fn run(line: &CommandLine) -> Result<i32, Failure> {
    let prefix = line
        .value("prefix")
        .ok_or_else(|| "--prefix is missing; --prefix \"\" stands for all keys".to_owned())?
        .as_bytes();
    let (point, overwrites, is_agreed) = (point(line)?, line.is_set("overwrite")?, line.is_set("yes")?);
    if point == Point::Newest {
        return Err(
            "--revision or --time has to say when the keys were still right; etchd-backup log finds that"
                .to_owned()
                .into(),
        );
    }
    let servers = Servers::of(line, Duration::from_secs(30))?;
    let state = Backup::of(line)?.state_at(point).map_err(Failure::Work)?;
    let former = state.table.with_prefix(prefix);
    let failed = |error: CallError| Failure::Work(format!("the cluster can't be read: {error}"));
    let mut connection = connect(&servers)?;
    let (cluster, differing) = differing(&mut connection, prefix, former).map_err(failed)?;

    let (mut text, mut steps, mut leases) =
        (wrapped(&state.describe(point), 11), Vec::new(), BTreeMap::from([(0, true)]));
    if cluster != state.chain.cluster {
        text += &format!(
            "note       the backup is of the cluster {:x}, and this is {cluster:x}\n",
            state.chain.cluster
        );
    }
    for (pair, seen) in differing {
        if let Entry::Vacant(unknown) = leases.entry(pair.lease) {
            unknown.insert(granted_ttl(&mut connection, pair.lease).map_err(failed)?.is_some());
        }
        let (label, why) = match (seen, leases[&pair.lease]) {
            (_, false) => ("leave", " (its lease has ended)"),
            (0, true) => ("put back", ""),
            _ if overwrites => ("overwrite", ""),
            _ => ("leave", " (it has changed; --overwrite resets it)"),
        };
        text += &format!("{label:<11}{}{why}\n", visible(&pair.key));
        steps.extend(why.is_empty().then_some((pair, seen)));
    }
    let summary = match steps.len() {
        0 => "plan       there is nothing to write\n".to_owned(),
        count => format!(
            "plan       keys to write: {count}. They get new revisions, and not all at once. Nothing is deleted.\n"
        ),
    };
    let code = print(&(text + &wrapped(&summary, 11)));
    if code != 0 || steps.is_empty() || !(is_agreed || ask()) {
        return Ok(code);
    }
    // The user may have taken longer than a token lasts.
    let written = write(&mut connect(&servers)?, &steps);
    let code = print(&format!("done       keys written: {} of {}\n", written.count, steps.len()));
    written.failure.map_or(Ok(code.max((written.count < steps.len()).into())), |why| {
        Err(Failure::Work(format!("{why}; more keys may have been written. The same command plans the rest")))
    })
}

fn connect(servers: &Servers) -> Result<Connection, Failure> {
    let mut failures = String::new();
    let mut connect = |endpoint: &String| {
        servers.connect(endpoint).map_err(|why| failures += &format!("\n  {}: {why}", visible(endpoint))).ok()
    };
    servers
        .endpoints
        .iter()
        .find_map(&mut connect)
        .ok_or_else(|| Failure::Work(format!("no server of --endpoints answers:{failures}")))
}

/// The id of the cluster, and those of the former keys that are missing now, or have another value or lease.
fn differing(
    connection: &mut Connection,
    prefix: &[u8],
    former: Vec<KeyValue>,
) -> Result<(u64, Vec<Step>), CallError> {
    let mut steps: BTreeMap<Bytes, Step> =
        former.into_iter().map(|pair| (pair.key.clone(), (pair, 0))).collect();
    let (key, range_end) = range_of_prefix(prefix.to_vec());
    let mut request = RangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        limit: PAGE_KEYS,
        ..RangeRequest::default()
    };
    connection.accept_answers_of(ANSWER_BYTES_MAX);
    loop {
        // The pages need not be of one revision, because each key is guarded by its own.
        let page: RangeResponse = call(connection, Rpc::Range, &encode(&request))?;
        for present in &page.kvs {
            match steps.get_mut(&present.key) {
                Some((former, _)) if (&former.value, former.lease) == (&present.value, present.lease) => {
                    drop(steps.remove(&present.key))
                }
                Some((_, seen)) => *seen = present.mod_revision,
                None => {}
            }
        }
        match page.kvs.last().filter(|_| page.more) {
            Some(last) => request.key = [&last.key[..], &[0]].concat().into(),
            None => return Ok((page.header.cluster_id, steps.into_values().collect())),
        }
    }
}

fn ask() -> bool {
    if !stdin().is_terminal() {
        complain("Nothing was written. --yes carries the plan out.");
        return false;
    }
    eprint!("Carry this plan out? [y/N] ");
    let mut answer = String::new();
    stdin().read_line(&mut answer).is_ok() && ["y", "yes"].contains(&answer.trim().to_lowercase().as_str())
}

#[derive(Default)]
struct Written {
    count: usize,
    /// Why the rest was not tried.
    failure: Option<String>,
}

fn write(connection: &mut Connection, steps: &[Step]) -> Written {
    let (mut written, mut rest, mut progress) =
        (Written::default(), steps, Progress::on_terminal(Unit::Keys));
    while !rest.is_empty() && written.failure.is_none() {
        progress.note("writing keys", (steps.len() - rest.len()) as u64, steps.len() as u64);
        let sizes = rest.iter().take(BATCH_MAX.0).scan(0, |bytes, (pair, _)| {
            *bytes += 2 * pair.key.len() + pair.value.len();
            Some(*bytes)
        });
        let batch;
        (batch, rest) = rest.split_at(sizes.take_while(|bytes| *bytes <= BATCH_MAX.1).count().max(1));
        write_batch(connection, batch, &mut written);
    }
    progress.end();
    written
}

/// Writes keys in one transaction. If that is refused or a key has changed, each half is tried by itself.
fn write_batch(connection: &mut Connection, steps: &[Step], written: &mut Written) {
    /// The target of a comparison that is the revision of the last change.
    const MOD: i32 = 2;
    let compare = |(pair, seen): &Step| Compare {
        target: MOD,
        key: pair.key.clone(),
        operand: CompareOperand::ModRevision(*seen),
        ..Compare::default()
    };
    let put = |(pair, _): &Step| {
        RequestOp::Put(PutRequest {
            key: pair.key.clone(),
            value: pair.value.clone(),
            lease: pair.lease,
            ..PutRequest::default()
        })
    };
    let request = TxnRequest {
        compare: steps.iter().map(compare).collect(),
        success: steps.iter().map(put).collect(),
        failure: Vec::new(),
    };
    let is_about_keys = |code| {
        [Code::InvalidArgument, Code::NotFound, Code::PermissionDenied].iter().any(|it| *it as u32 == code)
    };
    let why = match call(connection, Rpc::Txn, &encode(&request)) {
        Ok(TxnResponse { succeeded: true }) => return written.count += steps.len(),
        Ok(_) => "it has changed since the plan".to_owned(),
        Err(CallError::Refused(refusal)) if is_about_keys(refusal.code) => visible(refusal.text),
        Err(error) => return written.failure = Some(error.to_string()),
    };
    if let [(pair, _)] = steps {
        print(&format!("left       {} ({why})\n", visible(&pair.key)));
        return;
    }
    for half in steps.chunks(steps.len().div_ceil(2)) {
        if written.failure.is_none() {
            write_batch(connection, half, written);
        }
    }
}
