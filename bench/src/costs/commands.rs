//! etchd's subcommands, and their equivalents in `etcdctl` and `etcdutl`, which must be in the same directory as
//! `etcd`.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::message::{PODS, SETTINGS, key};
use super::session::{CostSession, path};
use super::{CostSetup, TimedOperation};
use crate::load::kinds::bytes_field;
use crate::report::escape::printable;
use crate::suite::directory::TempDirectory;

/// A command that runs the server's binary if the server is etchd, and otherwise `tool` from etcd's directory.
fn command(session: &CostSession, tool: &str) -> Result<Command, String> {
    let link = format!("/proc/{}/exe", session.cluster.pids()[0]);
    let server = std::fs::read_link(&link).map_err(|error| format!("{link}: {error}"))?;
    let mut command = Command::new(if session.is_etchd { server } else { server.with_file_name(tool) });
    // The tools also read flags from environment variables.
    command.env_clear().stdin(Stdio::null()).stdout(Stdio::null());
    Ok(command)
}

/// An etchd or `etcdctl` command with the flags that connect it to the session's member.
fn client_command(session: &CostSession, arguments: &str) -> Result<Command, String> {
    let mut command = command(session, "etcdctl")?;
    command.args(arguments.split(' ')).args(session.cluster.client_flags(session.member));
    Ok(command)
}

fn describe_spawn_error(command: &Command, error: &std::io::Error) -> String {
    format!("{}: {error}", command.get_program().display())
}

/// Runs a command to completion. If it fails, the error has its exit status and stderr.
fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|error| describe_spawn_error(command, &error))?;
    let failed =
        || format!("{}: {}", output.status, printable(String::from_utf8_lossy(&output.stderr).trim()));
    output.status.success().then_some(()).ok_or_else(failed)
}

/// An operation that times `count` runs of a client command, with space-separated `arguments`, against the server.
fn time_client_command(name: &'static str, count: u64, arguments: String) -> TimedOperation {
    TimedOperation::new(name, "", move |session| {
        let mut command = client_command(session, &arguments)?;
        session.time(count, |_, _| run(&mut command))
    })
    .only_in(CostSetup::GRPC)
}

/// An operation that times five runs of a client command that needs no server.
fn time_offline_command(name: &'static str, arguments: &'static str) -> TimedOperation {
    TimedOperation::new(name, "", move |session| {
        let mut command = command(session, "etcdctl")?;
        command.args(arguments.split(' '));
        session.time(5, |_, _| run(&mut command))
    })
    .only_in(&[CostSetup::Single])
}

/// Downloads a snapshot into `directory`, untimed, and returns the file's path.
fn save_snapshot(session: &mut CostSession, directory: &Path) -> Result<PathBuf, String> {
    let (file, mut content) = (directory.join("snapshot.db"), Vec::new());
    session.record_untimed_work();
    session.client.download(path("Snapshot"), &[], |part| content.extend_from_slice(bytes_field(part, 3)))?;
    std::fs::write(&file, content).map_err(|error| format!("{}: {error}", file.display()))?;
    Ok(file)
}

/// An operation that times a command that reads a snapshot file. `subcommands` holds etchd's subcommand and then
/// `etcdutl`'s. With `needs_data_dir`, the command also gets a new `--data-dir`.
fn with_snapshot(name: &'static str, subcommands: [&'static str; 2], needs_data_dir: bool) -> TimedOperation {
    TimedOperation::new(name, "", move |session| {
        let directory = TempDirectory::new(session.cluster.directory.path())?;
        let (file, target) = (save_snapshot(session, directory.path())?, directory.path().join("data"));
        let mut command = command(session, "etcdutl")?;
        command.args(subcommands[usize::from(!session.is_etchd)].split(' ')).arg(file);
        command.args([OsStr::new("--data-dir"), target.as_os_str()].into_iter().filter(|_| needs_data_dir));
        session.time(1, |_, _| run(&mut command))
    })
    .only_in(&[CostSetup::Single])
}

/// Runs the `watch` command on `PODS` from revision 1, and kills it once it has printed every event.
fn watch(session: &mut CostSession, _: u64) -> Result<(), String> {
    let mut command = client_command(session, &format!("watch --prefix {PODS} --rev 1"))?;
    let mut child =
        command.stdout(Stdio::piped()).spawn().map_err(|error| describe_spawn_error(&command, &error))?;
    let lines = BufReader::new(child.stdout.take().expect("it is piped")).split(b'\n').map_while(Result::ok);
    let expected = 2 * session.keys as usize;
    let found = lines.filter(|line| line.starts_with(PODS.as_bytes())).take(expected).count();
    child.kill().and_then(|()| child.wait()).map_err(|error| describe_spawn_error(&command, &error))?;
    (found == expected).then_some(()).ok_or(format!("the command printed {found} of {expected} events"))
}

/// The operations that time command-line tools.
pub fn operations() -> Vec<TimedOperation> {
    vec![
        time_client_command("cli-get", 5, format!("get {}", key(SETTINGS, 0))),
        time_client_command("cli-get-all", 1, format!("get --prefix {PODS}")),
        time_client_command("cli-get-keys-only", 1, format!("get --prefix --keys-only {PODS}")),
        TimedOperation::new("cli-watch", "", |session| session.time(1, watch)).only_in(CostSetup::GRPC),
        time_client_command("cli-put", 5, "put /cli value".to_owned()),
        time_client_command("cli-del", 5, "del /cli".to_owned()),
        time_client_command("cli-endpoint-health", 5, "endpoint health".to_owned()),
        time_offline_command("cli-version", "version"),
        time_offline_command("cli-completion", "completion bash"),
        with_snapshot("cli-inspect", ["inspect", "snapshot status"], false),
        with_snapshot("cli-import", ["import", "snapshot restore"], true),
    ]
}
