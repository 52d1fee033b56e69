//! One server in one setup: its data, its clients, and the clock.
//!
//! CPU time covers all members and any child command, until the members are idle again. Their idle usage is
//! subtracted.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use etchd_state::api::rpcs::Rpc;

use super::message::{LARGE, LARGE_BYTES, PODS, SETTINGS, SMALL_BYTES, message, put, transaction};
use super::{CostSettings, CostSetup, TimedOperation};
use crate::control::ControlConnection;
use crate::cost::{MemberProcesses, UsageSample};
use crate::suite::certificates::KeyAlgorithm;
use crate::suite::servers::{ClusterLayout, LocalCluster, ServerProgram, TransportSecurity};
use crate::{metrics, system};

/// The number of small values in the store per large value.
const PODS_PER_LARGE: u64 = 25;
/// The number of keys below [`SETTINGS`].
pub const SETTING_KEYS: u64 = 100;
/// Longer than the 100 ms after which etcd commits its backend.
const QUIET_TIME: Duration = Duration::from_millis(120);
/// The margin, in cores, above their baseline usage within which members count as idle.
const QUIET_CORES: f64 = 0.015;
/// The longest wait for the members to become idle.
const QUIET_WAIT_MAX: Duration = Duration::from_secs(20);

/// The cost of one operation.
#[derive(Clone, Copy)]
pub struct OperationCost {
    pub cpu_us: f64,
    pub wall_us: f64,
    /// The size of its unary responses.
    pub response_bytes: u64,
}

impl OperationCost {
    /// True if the response sizes differ by at most 100 bytes plus 5 %, which allows for IDs, tokens and versions.
    pub fn has_similar_response(&self, other: &OperationCost) -> bool {
        let (own, other) = (self.response_bytes, other.response_bytes);
        own.abs_diff(other) <= 100 + own.max(other) / 20
    }
}

pub struct CostSession {
    pub cluster: LocalCluster,
    pub setup: CostSetup,
    pub is_etchd: bool,
    /// The member that gets the requests.
    pub member: usize,
    /// The number of keys below [`PODS`].
    pub keys: u64,
    /// The revision at which each of them had its first version.
    pub old_revision: i64,
    /// The client that is timed.
    pub client: ControlConnection,
    /// True once the rows for authentication have created their users.
    pub has_users: bool,
    /// The number of earlier turns.
    pub turn: u64,
    /// The members' idle CPU usage, in cores.
    idle_cores: f64,
    /// False if untimed work may still be running on the members.
    is_quiet: bool,
    timed_rpcs: BTreeSet<&'static str>,
    response_bytes: u64,
}

/// The gRPC path of the RPC with this method name, such as `Put`. Panics if there is none.
pub fn path(rpc: &str) -> &'static str {
    let mut paths = Rpc::ALL.iter().map(|rpc| rpc.row().path);
    paths.find(|path| path.rsplit('/').next() == Some(rpc)).expect("rows name only RPCs of the schema")
}

impl CostSession {
    /// Starts the members and fills the store. Settings and small values get two versions each. Then measures the
    /// members' idle CPU usage.
    pub fn start(
        program: &ServerProgram,
        setup: CostSetup,
        settings: &CostSettings<'_>,
    ) -> Result<CostSession, String> {
        let members = if matches!(setup, CostSetup::Leader | CostSetup::Follower) { 3 } else { 1 };
        let is_secure = matches!(setup, CostSetup::Mtls | CostSetup::Follower);
        let security =
            if is_secure { TransportSecurity::Mutual(KeyAlgorithm::P256) } else { TransportSecurity::Plain };
        let layout = ClusterLayout { members, security, ..ClusterLayout::ALONE };
        let mut cluster = LocalCluster::start(program, layout, settings.directory, None)?;
        let member = (cluster.leader()? + usize::from(setup == CostSetup::Follower)) % members;
        let target = cluster.target(member, 1)?;
        if !MemberProcesses::find(&target.endpoints).contains(cluster.pids()[member]) {
            return Err("the server is a child of the command, so its CPU time would not count; use `exec`"
                .to_owned());
        }
        let mut session = CostSession {
            is_etchd: metrics::product(&target.endpoints[0], &target.access) == "etchd",
            client: cluster.control(member)?,
            cluster,
            setup,
            member,
            keys: settings.keys,
            old_revision: 0,
            has_users: false,
            turn: 0,
            idle_cores: 0.03,
            is_quiet: false,
            timed_rpcs: BTreeSet::new(),
            response_bytes: 0,
        };
        session.fill(SETTINGS, SETTING_KEYS, SMALL_BYTES, 0)?;
        session.fill(LARGE, session.large_keys(), LARGE_BYTES, 0)?;
        session.fill(PODS, session.keys, SMALL_BYTES, 0)?;
        session.old_revision = session.client.revision()?;
        session.fill(PODS, session.keys, SMALL_BYTES, 0)?;
        session.fill(SETTINGS, SETTING_KEYS, SMALL_BYTES, 0)?;
        session.client = session.connect()?;
        session.wait_until_quiet()?;
        // The quietest interval, so that deferred work does not count as idling.
        let intervals: Result<Vec<f64>, String> = (0..8).map(|_| session.busy_cores()).collect();
        session.idle_cores = intervals?.into_iter().fold(f64::INFINITY, f64::min);
        Ok(session)
    }

    /// The number of keys below [`LARGE`].
    pub fn large_keys(&self) -> u64 {
        self.keys / PODS_PER_LARGE
    }

    /// Opens another connection to the measured member, over the setup's protocol (gRPC or the gateway).
    pub fn connect(&self) -> Result<ControlConnection, String> {
        let control = self.cluster.control(self.member)?;
        Ok(if self.setup == CostSetup::Gateway { control.into_gateway() } else { control })
    }

    /// Makes a call that is not timed.
    pub fn call_untimed(&mut self, rpc: &str, request: &[u8]) -> Result<Vec<u8>, String> {
        self.is_quiet = false;
        self.client.call(path(rpc), request)
    }

    /// Puts the first `keys` keys under `prefix`, untimed, with values of `bytes` bytes. A `lease` of 0 means none.
    pub fn fill(&mut self, prefix: &str, keys: u64, bytes: usize, lease: i64) -> Result<(), String> {
        let (mut control, lease) = (self.cluster.control(self.member)?, message! { 3: lease });
        self.is_quiet = false;
        for first in (0..keys).step_by(100) {
            let puts =
                (first..keys.min(first + 100)).map(|at| [put(prefix, at, bytes), lease.clone()].concat());
            control.call(path("Txn"), &transaction(2, puts))?;
        }
        Ok(())
    }

    /// Records that the members got untimed work, which must finish before the next measurement.
    pub fn record_untimed_work(&mut self) {
        self.is_quiet = false;
    }

    /// Adds `rpc` to the RPCs timed in this round, which `measure_round` verifies, and returns its gRPC path.
    pub fn record_timed_rpc(&mut self, rpc: &'static str) -> &'static str {
        self.timed_rpcs.insert(rpc);
        path(rpc)
    }

    /// Makes a unary call inside a timed section, and records its RPC and its response size.
    pub fn call(&mut self, rpc: &'static str, request: &[u8]) -> Result<Vec<u8>, String> {
        let path = self.record_timed_rpc(rpc);
        let response = self.client.call(path, request)?;
        self.response_bytes += response.len() as u64;
        Ok(response)
    }

    /// Makes a timed call, and passes each response message to `on_message`.
    pub fn download(
        &mut self,
        rpc: &'static str,
        request: &[u8],
        on_message: impl FnMut(&[u8]),
    ) -> Result<(), String> {
        let path = self.record_timed_rpc(rpc);
        self.client.download(path, request, on_message)
    }

    /// Measures one round of an operation. Fails if a member has exited, and panics unless the round timed exactly
    /// the RPCs that the operation lists.
    pub fn measure_round(&mut self, operation: &TimedOperation) -> Result<OperationCost, String> {
        self.timed_rpcs.clear();
        let cost = (operation.turn)(self);
        self.turn += 1;
        // A crashed server's last output is more useful than the connection error.
        let cost = self.cluster.check().and(cost)?;
        assert_eq!(self.timed_rpcs, operation.rpcs.split_whitespace().collect(), "{}", operation.name);
        Ok(cost)
    }

    /// Runs `operation` with each number below `count`, and returns the mean cost. Waits for the members to be idle
    /// before and after, so that the CPU time includes deferred work.
    pub fn time<T>(
        &mut self,
        count: u64,
        mut operation: impl FnMut(&mut CostSession, u64) -> Result<T, String>,
    ) -> Result<OperationCost, String> {
        if !self.is_quiet && !self.cluster.pids().is_empty() {
            self.wait_until_quiet()?;
        }
        self.response_bytes = 0;
        let (before, commands, began) =
            (UsageSample::of(&self.cluster.pids()), system::children_cpu_seconds(), Instant::now());
        (0..count).try_for_each(|number| operation(self, number).map(drop))?;
        let wall = began.elapsed();
        self.wait_until_quiet()?;
        let members = self.cpu_since(&before)? - self.idle_cores * began.elapsed().as_secs_f64();
        let cpu = members.max(0.0) + system::children_cpu_seconds() - commands;
        if cpu <= 0.0 {
            return Err("the CPU time was too small to measure".to_owned());
        }
        let per_operation = |seconds: f64| seconds * 1e6 / count as f64;
        Ok(OperationCost {
            cpu_us: per_operation(cpu),
            wall_us: per_operation(wall.as_secs_f64()),
            response_bytes: self.response_bytes / count,
        })
    }

    /// The members' CPU seconds since the sample `before`.
    fn cpu_since(&self, before: &UsageSample) -> Result<f64, String> {
        let used = UsageSample::of(&self.cluster.pids()).since(before);
        Ok(used.ok_or("the server is no longer running")?.cpu_seconds)
    }

    /// The members' CPU usage in cores over the next `QUIET_TIME`.
    fn busy_cores(&self) -> Result<f64, String> {
        let (before, began) = (UsageSample::of(&self.cluster.pids()), Instant::now());
        std::thread::sleep(QUIET_TIME);
        Ok(self.cpu_since(&before)? / began.elapsed().as_secs_f64())
    }

    /// Waits until the members' CPU usage is near their idle level, or at most `QUIET_WAIT_MAX`.
    fn wait_until_quiet(&mut self) -> Result<(), String> {
        let began = Instant::now();
        while self.busy_cores()? > 2.0 * self.idle_cores + QUIET_CORES && began.elapsed() < QUIET_WAIT_MAX {}
        self.is_quiet = true;
        Ok(())
    }
}
