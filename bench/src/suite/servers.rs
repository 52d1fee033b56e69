//! Servers that the tool starts itself.
//!
//! Owns: the processes of one member or of a cluster, their data and their certificates.
//! Always true: the shell gets a server's command verbatim. The tool's flags follow as positional arguments, which
//! the shell does not interpret. Servers listen only on 127.0.0.1, and none outlives the tool.

use std::ffi::OsString;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use etchd_protocol::wire::protobuf::{put_bytes_field, put_int_field, put_uint_field};
use socket2::{Domain, Socket, Type};

use super::certificates::{KeyAlgorithm, TestCertificates};
use super::control_group::ControlGroup;
use super::directory::TempDirectory;
use super::relay::DelayRelay;
use crate::control::{
    ClientCredentials, ClientSettings, ControlConnection, LoginCredentials, ServerEndpoint,
};
use crate::load::kinds::{bytes_field, int_field, path};
use crate::report::escape::printable;
use crate::run::RunTarget;
use crate::system;

/// The timeout for a startup or an election.
const START_TIME: Duration = Duration::from_secs(600);
/// The interval between attempts to reach a starting server. It is also the resolution of startup times.
const RETRY: Duration = Duration::from_millis(2);
/// The time between two puts while a member joins.
const JOIN_PUT_EVERY: Duration = Duration::from_millis(250);
/// The pause after a new member has failed to serve. More attempts would add to its CPU time.
const JOIN_PAUSE: Duration = Duration::from_millis(20);
/// etcd's default of 2 GiB is too little for millions of keys.
const QUOTA_BYTES: u64 = 8 << 30;

/// etcd changes its membership only after its peers have been connected for five seconds.
const STABLE_AFTER: Duration = Duration::from_secs(6);

/// The quota of a memory-limited server, as a multiple of its limit.
const QUOTA_PER_MEMORY: u64 = 64;

/// An OOM-killed server gets more memory, up to this multiple of its initial limit.
const MEMORY_GROWTH_MAX: u64 = 8;
/// How many of a failed server's last output lines are shown.
const SHOWN_LINES: usize = 10;

/// A server given by the user.
#[derive(Clone, Debug)]
pub struct ServerProgram {
    /// Its name in the results.
    pub name: String,
    /// The program with some of its flags, for the shell.
    pub command: String,
}

impl ServerProgram {
    /// A shell command that `exec`s the server, so that signals reach it. Arguments added to it go to the server. With
    /// `group`, the shell first joins that cgroup. The process is killed when the thread that spawns it exits.
    fn shell(&self, group: Option<&ControlGroup>) -> Command {
        let mut shell = Command::new("/bin/sh");
        let (enter, name) =
            group.map_or(("", "sh".into()), |group| ("echo $$ > \"$0\" && ", group.procs_file()));
        shell.arg("-c").arg(format!("{enter}exec {} \"$@\"", self.command)).arg(name).stdin(Stdio::null());
        system::kill_on_thread_exit(&mut shell);
        shell
    }

    /// The program's `--version` output, joined into one line.
    ///
    /// # Errors
    /// The command does not run.
    pub fn version(&self) -> Result<String, String> {
        let said = self.shell(None).arg("--version").output().map_err(|error| format!("/bin/sh: {error}"))?;
        if !said.status.success() {
            let why = String::from_utf8_lossy(&said.stderr);
            let why = printable(why.lines().next().unwrap_or_default());
            return Err(format!("`{} --version` exited with {}: {why}", self.command, said.status));
        }
        Ok(String::from_utf8_lossy(&said.stdout).lines().take(3).collect::<Vec<_>>().join(", "))
    }
}

/// How clients reach a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransportSecurity {
    /// Without TLS.
    Plain,
    /// With TLS.
    Tls,
    /// With TLS, and with the token of a user.
    Token,
    /// With mTLS. In a cluster, peers use mTLS too.
    Mutual(KeyAlgorithm),
}

/// The shape of a cluster.
#[derive(Clone, Copy)]
pub struct ClusterLayout {
    /// The number of members.
    pub members: usize,
    /// The round-trip time that a [`DelayRelay`] adds between the members, if any.
    pub round_trip: Option<Duration>,
    /// How clients reach them.
    pub security: TransportSecurity,
}

impl ClusterLayout {
    /// One member without TLS.
    pub const ALONE: ClusterLayout =
        ClusterLayout { members: 1, round_trip: None, security: TransportSecurity::Plain };
}

struct MemberProcess {
    flags: Vec<OsString>,
    endpoint: ServerEndpoint,
    output: PathBuf,
    child: Option<Child>,
    group: Option<ControlGroup>,
}

impl MemberProcess {
    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            system::kill_group(&child);
            // It may have ended by itself.
            drop(child.wait());
        }
    }

    /// Fails with the tail of the member's output if it has exited by itself.
    fn check(&mut self) -> Result<(), String> {
        let Some(Ok(Some(status))) = self.child.as_mut().map(Child::try_wait) else { return Ok(()) };
        let output = std::fs::read(&self.output).unwrap_or_default();
        let output = String::from_utf8_lossy(&output);
        let lines: Vec<String> = output.lines().map(|line| format!("\n  {}", printable(line))).collect();
        Err(format!(
            "the server exited with {status}{}",
            lines[lines.len().saturating_sub(SHOWN_LINES)..].concat()
        ))
    }
}

impl Drop for MemberProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// One member or several of one program.
pub struct LocalCluster {
    program: ServerProgram,
    // Declared before `directory`, so that the members are killed before their files are removed.
    members: Vec<MemberProcess>,
    /// Holds the data of all members.
    pub directory: TempDirectory,
    _certificates: Option<TestCertificates>,
    /// Reserves the members' ports while a member is down.
    _ports: Vec<Socket>,
    _relays: Vec<DelayRelay>,
    settings: ClientSettings,
    login: Option<LoginCredentials>,
    /// Each member's initial memory limit in bytes.
    first_memory_bytes: Option<u64>,
    started: Instant,
}

/// A running learner. Owns its ports and files.
pub struct LearnerProcess {
    /// Its ID in the cluster.
    pub id: i64,
    /// The time from its start until it served.
    took: Duration,
    _ports: [Socket; 2],
    _dir: TempDirectory,
}

impl LocalCluster {
    /// Starts members with empty data directories in `parent`, and waits until all of them serve. With
    /// `memory_bytes`, each runs in a cgroup with that limit.
    ///
    /// # Errors
    /// Fails if a member does not start or serve.
    pub fn start(
        program: &ServerProgram,
        layout: ClusterLayout,
        parent: &Path,
        memory_bytes: Option<u64>,
    ) -> Result<LocalCluster, String> {
        let ClusterLayout { members: count, round_trip, security } = layout;
        let directory = TempDirectory::new(parent)?;
        let certificates = match security {
            TransportSecurity::Plain => None,
            TransportSecurity::Tls | TransportSecurity::Token => {
                Some(TestCertificates::new(parent, KeyAlgorithm::P256)?)
            }
            TransportSecurity::Mutual(keys) => Some(TestCertificates::new(parent, keys)?),
        };
        let (mut settings, mut files) = (ClientSettings::default(), Vec::new());
        let has_peer_tls = count > 1 && matches!(security, TransportSecurity::Mutual(_));
        let peer_scheme = if has_peer_tls { "https" } else { "http" };
        if let Some(certificates) = &certificates {
            let file = |name| certificates.file(name);
            settings.ca_file = Some(file("ca.pem"));
            files.extend([("--cert-file", file("server.pem")), ("--key-file", file("server.key"))]);
            if matches!(security, TransportSecurity::Mutual(_)) {
                settings.identity = [file("root.pem"), file("root.key")];
                files.push(("--trusted-ca-file", file("ca.pem")));
            }
            if has_peer_tls {
                files.extend([
                    ("--peer-cert-file", file("server.pem")),
                    ("--peer-key-file", file("server.key")),
                    ("--peer-trusted-ca-file", file("ca.pem")),
                ]);
            }
        }
        let reserved: Result<(Vec<_>, Vec<_>), _> = (0..2 * count).map(|_| reserve_port()).collect();
        let (holders, ports) = reserved?;
        let relays: Result<Vec<_>, _> =
            ports[count..].iter().filter_map(|port| Some(DelayRelay::to(*port, round_trip?))).collect();
        let relays = relays.map_err(|error| format!("no free port: {error}"))?;
        let peer = |number: usize| {
            format!(
                "{peer_scheme}://127.0.0.1:{}",
                relays.get(number).map_or(ports[count + number], |relay| relay.port)
            )
        };
        let peers: Vec<String> = (0..count).map(|number| format!("m{number}={}", peer(number))).collect();
        let mut members = Vec::new();
        for (number, port) in ports[..count].iter().enumerate() {
            let url = format!("http{}://127.0.0.1:{port}", if certificates.is_some() { "s" } else { "" });
            let mut flags = [
                format!("--name=m{number}"),
                format!("--listen-client-urls={url}"),
                format!("--advertise-client-urls={url}"),
                format!("--listen-peer-urls={peer_scheme}://127.0.0.1:{}", ports[count + number]),
                format!("--initial-advertise-peer-urls={}", peer(number)),
                format!("--initial-cluster={}", peers.join(",")),
                format!(
                    "--quota-backend-bytes={}",
                    memory_bytes.map_or(QUOTA_BYTES, |bytes| bytes * QUOTA_PER_MEMORY)
                ),
                "--log-level=error".to_owned(),
            ]
            .map(OsString::from)
            .to_vec();
            flags.extend(
                matches!(security, TransportSecurity::Mutual(_)).then(|| "--client-cert-auth".into()),
            );
            flags.extend(has_peer_tls.then(|| "--peer-client-cert-auth".into()));
            let data = ("--data-dir", directory.path().join(format!("m{number}")));
            for (flag, file) in files.iter().chain([&data]) {
                flags.extend([flag.into(), file.into()]);
            }
            let output = directory.path().join(format!("m{number}.output"));
            members.push(MemberProcess {
                flags,
                endpoint: url.parse()?,
                output,
                child: None,
                group: memory_bytes.map(ControlGroup::new).transpose()?,
            });
        }
        let program = program.clone();
        let mut cluster = LocalCluster {
            program,
            members,
            directory,
            _certificates: certificates,
            _ports: holders,
            _relays: relays,
            settings,
            login: None,
            first_memory_bytes: memory_bytes,
            started: Instant::now(),
        };
        (0..count).try_for_each(|member| cluster.spawn(member))?;
        (0..count).try_for_each(|member| cluster.wait_for(member))?;
        if security == TransportSecurity::Token {
            cluster.enable_auth()?;
        }
        Ok(cluster)
    }

    /// Starts an independent single member of the same program, without TLS or a memory limit.
    ///
    /// # Errors
    /// Fails if it does not start or serve.
    pub fn start_another(&self, parent: &Path) -> Result<LocalCluster, String> {
        LocalCluster::start(&self.program, ClusterLayout::ALONE, parent, None)
    }

    /// Starts a member's process in its own process group, with its output in a file. Does not wait for it to
    /// serve.
    fn spawn(&mut self, member: usize) -> Result<(), String> {
        let member = &mut self.members[member];
        let child = File::create(&member.output).and_then(|output| {
            self.program
                .shell(member.group.as_ref())
                .args(&member.flags)
                .process_group(0)
                .stdout(output.try_clone()?)
                .stderr(output)
                .spawn()
        });
        member.child = Some(child.map_err(|error| format!("cannot start the server: {error}"))?);
        Ok(())
    }

    /// Retries `attempt` until it succeeds or times out, or a member exits.
    fn retry<T>(&mut self, attempt: impl Fn(&LocalCluster) -> Result<T, String>) -> Result<T, String> {
        let began = Instant::now();
        loop {
            self.check()?;
            match attempt(self) {
                Err(_) if began.elapsed() < START_TIME && !system::is_interrupted() => {
                    std::thread::sleep(RETRY)
                }
                result => return result,
            }
        }
    }

    /// Waits until a member serves a linearizable read, for which it needs its data and a leader.
    fn wait_for(&mut self, member: usize) -> Result<(), String> {
        self.retry(|cluster| cluster.control(member)?.revision().map(drop))
    }

    /// Turns authentication on. Clients are the user `root` from now on.
    fn enable_auth(&mut self) -> Result<(), String> {
        let mut control = self.control(0)?;
        let login = LoginCredentials { user: "root".into(), password: "root".into() };
        // One message serves both calls: `UserAdd` (name, password) and `UserGrantRole` (user, role) use the same
        // fields.
        let mut root = Vec::new();
        put_bytes_field(&mut root, 1, b"root");
        put_bytes_field(&mut root, 2, b"root");
        control.call("/etcdserverpb.Auth/UserAdd", &root)?;
        control.call("/etcdserverpb.Auth/UserGrantRole", &root)?;
        control.call("/etcdserverpb.Auth/AuthEnable", &[])?;
        self.log_in(Some(login));
        Ok(())
    }

    /// Sets the user of later connections.
    pub fn log_in(&mut self, login: Option<LoginCredentials>) {
        self.login = login;
    }

    /// Sleeps until the cluster is `STABLE_AFTER` old, because etcd rejects membership changes before that.
    pub fn wait_until_stable(&self) {
        std::thread::sleep(STABLE_AFTER.saturating_sub(self.started.elapsed()));
    }

    /// The flags with which `etcdctl` reaches a member.
    pub fn client_flags(&self, member: usize) -> Vec<OsString> {
        let ServerEndpoint { authority, is_secure, .. } = &self.members[member].endpoint;
        let mut flags =
            vec![format!("--endpoints=http{}://{authority}", if *is_secure { "s" } else { "" }).into()];
        let [certificate, key] = &self.settings.identity;
        let files = self.settings.ca_file.iter().chain([certificate, key]);
        for (flag, file) in ["--cacert", "--cert", "--key"].into_iter().zip(files).filter(|_| *is_secure) {
            flags.extend([flag.into(), file.into()]);
        }
        flags
    }

    /// Checks that all members are still running.
    ///
    /// # Errors
    /// Fails with a member's exit status and last output.
    pub fn check(&mut self) -> Result<(), String> {
        self.members.iter_mut().try_for_each(MemberProcess::check)
    }

    /// Ends a member as `kill -9` does.
    pub fn kill(&mut self, member: usize) {
        self.members[member].kill();
    }

    /// Stops a member without closing its connections, as if its machine had failed. It stays frozen until
    /// [`LocalCluster::kill`].
    pub fn freeze(&self, member: usize) {
        self.members[member].child.iter().for_each(system::freeze);
    }

    /// Restarts a killed member, and returns the time until it serves.
    ///
    /// # Errors
    /// Fails if it does not start or serve.
    pub fn restart(&mut self, member: usize) -> Result<Duration, String> {
        let began = Instant::now();
        self.spawn(member)?;
        self.wait_for(member)?;
        Ok(began.elapsed())
    }

    /// A member's data directory.
    pub fn data_directory(&self, member: usize) -> PathBuf {
        self.directory.path().join(format!("m{member}"))
    }

    /// Replaces the killed `member`, whose ID is `id`: removes it from the cluster, deletes its data, and adds it as a
    /// new member, without starting it. `member` and `leader` are indexes.
    ///
    /// # Errors
    /// The leader keeps rejecting that.
    pub fn replace(&mut self, member: usize, id: u64, leader: usize) -> Result<(), String> {
        let (flags, mut add, mut remove) = (&mut self.members[member].flags, Vec::new(), Vec::new());
        let url = flags.iter().find_map(|flag| flag.to_str()?.strip_prefix("--initial-advertise-peer-urls="));
        put_bytes_field(&mut add, 1, url.expect("each member has one").as_bytes());
        put_uint_field(&mut remove, 1, id);
        flags.push("--initial-cluster-state=existing".into());
        self.retry(|cluster| cluster.control(leader)?.call("/etcdserverpb.Cluster/MemberRemove", &remove))?;
        std::fs::remove_dir_all(self.data_directory(member)).map_err(|error| error.to_string())?;
        self.retry(|cluster| cluster.control(leader)?.call("/etcdserverpb.Cluster/MemberAdd", &add)).map(drop)
    }

    /// Starts a member that needs a snapshot, and returns the time until `serves` succeeds against it. Meanwhile,
    /// puts a key through `leader` periodically.
    ///
    /// # Errors
    /// Fails if it does not start or serve.
    pub fn join(
        &mut self,
        member: usize,
        leader: usize,
        serves: impl Fn(&mut ControlConnection) -> Result<(), String>,
    ) -> Result<Duration, String> {
        let began = Instant::now();
        self.spawn(member)?;
        let attempt = |cluster: &LocalCluster| {
            let served = cluster.control(member).and_then(|mut control| serves(&mut control));
            served.inspect_err(|_| std::thread::sleep(JOIN_PAUSE))
        };
        with_background_puts(self.control(leader)?, || self.retry(attempt))?;
        Ok(began.elapsed())
    }

    /// The first member's memory limit in bytes, if it has one.
    pub fn memory_bytes(&self) -> Option<u64> {
        self.members[0].group.as_ref().map(|group| group.bytes)
    }

    /// If a member was OOM-killed, drops all members but the first, doubles that member's memory limit and restarts it.
    /// Returns false if no member was killed, or if the limit can't grow further.
    ///
    /// # Errors
    /// It does not serve even with much more memory.
    pub fn restart_after_oom_kill(&mut self) -> Result<bool, String> {
        // Clients notice a process's exit before its parent does.
        std::thread::sleep(Duration::from_secs(1));
        let is_killed = |member: &mut MemberProcess| {
            member
                .child
                .as_mut()
                .and_then(|child| child.try_wait().ok()?)
                .is_some_and(|end| end.signal() == Some(libc::SIGKILL))
        };
        let bytes = 2 * self.memory_bytes().unwrap_or(0);
        if !self.members.iter_mut().any(is_killed)
            || self.first_memory_bytes.is_none_or(|first| bytes > MEMORY_GROWTH_MAX * first)
        {
            return Ok(false);
        }
        self.members.truncate(1);
        self.kill(0);
        self.members[0].group.iter_mut().try_for_each(|group| group.set_limit(bytes))?;
        match self.restart(0) {
            Err(why) if !self.restart_after_oom_kill()? => Err(why),
            _ => Ok(true),
        }
    }

    /// Adds a learner, waits until `serves` succeeds against it, calls `measure`, and removes the learner. `measure`
    /// receives the time until the learner served, and the PIDs of both members.
    ///
    /// # Errors
    /// Fails if the learner does not start or serve.
    pub fn with_learner<T>(
        &mut self,
        serves: impl Fn(&mut ControlConnection) -> Result<(), String>,
        measure: impl FnOnce(Duration, &[u32]) -> T,
    ) -> Result<T, String> {
        let (learner, mut remove) = (self.add_learner(serves)?, Vec::new());
        let seen = measure(learner.took, &self.pids());
        self.members.truncate(1);
        put_int_field(&mut remove, 1, learner.id);
        self.control(0)?.call("/etcdserverpb.Cluster/MemberRemove", &remove).map(|_| seen)
    }

    /// Adds a learner to a single plaintext member, with the same flags and memory limit, and waits until `serves`
    /// succeeds against it.
    ///
    /// # Errors
    /// Fails if the learner does not start or serve.
    pub fn add_learner(
        &mut self,
        serves: impl Fn(&mut ControlConnection) -> Result<(), String>,
    ) -> Result<LearnerProcess, String> {
        let ([(client_socket, client), (peer_socket, peer)], directory) =
            ([reserve_port()?, reserve_port()?], TempDirectory::new(self.directory.path())?);
        let [client, peer] = [client, peer].map(|port| format!("http://127.0.0.1:{port}"));
        let mut flags = self.members[0].flags.clone();
        let first = flags
            .iter()
            .find_map(|flag| flag.to_str()?.strip_prefix("--initial-cluster="))
            .unwrap_or_default();
        // These override the copied flags, because the last occurrence wins.
        let own = format!(
            "--name=new --listen-client-urls={client} --advertise-client-urls={client} --listen-peer-urls={peer} \
             --initial-advertise-peer-urls={peer} --initial-cluster={first},new={peer} --initial-cluster-state=existing --data-dir"
        );
        flags.extend(own.split(' ').map(OsString::from).chain([directory.path().join("data").into()]));
        let (mut add, mut remove) = (Vec::new(), Vec::new());
        put_bytes_field(&mut add, 1, peer.as_bytes());
        put_uint_field(&mut add, 2, 1);
        let added = self.control(0)?.call("/etcdserverpb.Cluster/MemberAdd", &add)?;
        let id = int_field(bytes_field(&added, 2), 1);
        let group = self.memory_bytes().map(ControlGroup::new).transpose()?;
        let output = directory.path().join("output");
        self.members.push(MemberProcess { flags, endpoint: client.parse()?, output, child: None, group });
        match self.join(1, 0, serves) {
            Ok(took) => {
                Ok(LearnerProcess { id, took, _ports: [client_socket, peer_socket], _dir: directory })
            }
            Err(why) => {
                // Remove the learner, so that it can be added again after an OOM kill.
                put_int_field(&mut remove, 1, id);
                drop(
                    self.control(0).and_then(|mut it| it.call("/etcdserverpb.Cluster/MemberRemove", &remove)),
                );
                Err(why)
            }
        }
    }

    /// The leader's index.
    ///
    /// # Errors
    /// No leader is elected within the timeout.
    pub fn leader(&mut self) -> Result<usize, String> {
        self.retry(|cluster| {
            for member in 0..cluster.members.len() {
                if cluster.control(member)?.is_leader()? {
                    return Ok(member);
                }
            }
            Err("the cluster has no leader".to_owned())
        })
    }

    /// The PIDs of the running members.
    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().filter_map(|member| member.child.as_ref().map(Child::id)).collect()
    }

    /// The load target for sending to `member` from `threads` threads. Its clients have no earlier TLS session to
    /// resume.
    ///
    /// # Errors
    /// A certificate can't be read.
    pub fn target(&self, member: usize, threads: u32) -> Result<RunTarget, String> {
        self.target_of(&self.members[member..=member], threads)
    }

    /// The load target that spreads its connections over all members, as etcd's Go client does.
    ///
    /// # Errors
    /// A certificate can't be read.
    pub fn target_of_all(&self, threads: u32) -> Result<RunTarget, String> {
        self.target_of(&self.members, threads)
    }

    fn target_of(&self, members: &[MemberProcess], threads: u32) -> Result<RunTarget, String> {
        let endpoints: Vec<_> = members.iter().map(|member| member.endpoint.clone()).collect();
        let access = ClientCredentials::new(&endpoints, &self.settings, self.login.clone())?;
        Ok(RunTarget { endpoints, access, threads })
    }

    /// Connects to a member.
    ///
    /// # Errors
    /// Fails if the member is unreachable, or rejects the login.
    pub fn control(&self, member: usize) -> Result<ControlConnection, String> {
        let RunTarget { endpoints, access, .. } = self.target(member, 1)?;
        ControlConnection::open(&endpoints[0], &access)?.with_long_timeout()
    }
}

/// Runs `join` while a background thread puts a key periodically. After a snapshot, etcd does not publish its member
/// name until it has applied another entry, so it would never serve in a cluster without writes.
fn with_background_puts(
    mut control: ControlConnection,
    join: impl FnOnce() -> Result<(), String>,
) -> Result<(), String> {
    let ((running, ended), mut put) = (channel::<()>(), Vec::new());
    put_bytes_field(&mut put, 1, b"/joining");
    std::thread::scope(|scope| {
        scope.spawn(move || {
            while ended.recv_timeout(JOIN_PUT_EVERY) == Err(RecvTimeoutError::Timeout) {
                // A put may time out during a large snapshot, which is harmless as long as a later one succeeds.
                drop(control.call(path::PUT, &put));
            }
        });
        let _running = running;
        join()
    })
}

/// Binds a free port, so that the kernel does not assign it as an ephemeral port. A server can still listen on it,
/// because this socket does not listen and both set `SO_REUSEADDR`.
///
/// # Errors
/// No port is free.
pub fn reserve_port() -> Result<(Socket, u16), String> {
    let bind = || {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
        let port = socket.local_addr()?.as_socket().expect("it has an IPv4 address").port();
        Ok((socket, port))
    };
    bind().map_err(|error: std::io::Error| format!("no free port: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_ends_is_quoted_and_leaves_nothing() {
        let outer = TempDirectory::new(&std::env::temp_dir()).expect("it can be made");
        // The shell must not interpret the data directory's name.
        let parent = outer.path().join("a b$(exit 1);'");
        std::fs::create_dir(&parent).expect("it is new");
        let command = "sh -c 'shift 9; echo \"$#: ${1%/*/*}\"; exit 3' sh".to_owned();
        let started = LocalCluster::start(
            &ServerProgram { name: "x".into(), command },
            ClusterLayout::ALONE,
            &parent,
            None,
        );
        let said = format!("1: {}", parent.display());
        let expected = format!("the server exited with exit status: 3\n  {}", printable(&said));
        assert_eq!(started.err(), Some(expected));
        assert_eq!(std::fs::read_dir(&parent).expect("it is there").count(), 0);
    }

    #[test]
    fn a_program_that_is_not_there_is_named() {
        let why = ServerProgram { name: "x".into(), command: "/no/server".into() }
            .version()
            .expect_err("no program");
        assert!(why.starts_with("`/no/server --version` exited with exit status: 127"), "{why}");
    }
}
