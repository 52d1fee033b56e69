//! The cost of every operation, on servers that the tool starts itself.
//!
//! Owns: the list of operations, the setups that they run in, and the order of the results.
//! Always true: all servers get the same requests in the same order, and take turns. An operation that fails on
//! any server, or whose responses differ in size, has no gain.
//! Not here: throughput and latency under load (`suite`), and the command line (`cli`).

mod admin;
mod commands;
mod keys;
mod leases;
mod message;
mod session;
mod watches;

use std::path::Path;

use serde_derive::Serialize;

use crate::compare::{MeasuredRatio, median};
use crate::report::escape::printable;
use crate::suite::catalog::begins_with_words;
use crate::suite::servers::ServerProgram;
use crate::system;
use session::{CostSession, OperationCost};

/// The CPU gain that every operation should reach, without taking longer.
pub const CPU_GAIN_TARGET: f64 = 2.0;

/// The servers, and how the client reaches them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(into = "&'static str")]
pub enum CostSetup {
    /// One member, gRPC without TLS.
    Single,
    /// One member, gRPC with mTLS.
    Mtls,
    /// One member, JSON over HTTP/1.1.
    Gateway,
    /// The leader of three members, without TLS.
    Leader,
    /// A follower among three members, with mTLS for clients and peers.
    Follower,
}

impl CostSetup {
    /// All setups, in the order in which they run.
    pub const ALL: &[CostSetup] =
        &[CostSetup::Single, CostSetup::Mtls, CostSetup::Gateway, CostSetup::Leader, CostSetup::Follower];
    const GRPC: &[CostSetup] = &[CostSetup::Single, CostSetup::Mtls, CostSetup::Leader, CostSetup::Follower];

    /// The name on the command line and in results.
    pub fn name(self) -> &'static str {
        match self {
            CostSetup::Single => "single",
            CostSetup::Mtls => "single-mtls",
            CostSetup::Gateway => "gateway",
            CostSetup::Leader => "leader",
            CostSetup::Follower => "follower-mtls",
        }
    }
}

impl From<CostSetup> for &'static str {
    fn from(setup: CostSetup) -> &'static str {
        setup.name()
    }
}

/// Measures one round on one server.
type RoundMeasurer = dyn Fn(&mut CostSession) -> Result<OperationCost, String>;

/// A timed operation.
pub struct TimedOperation {
    /// The name by which it is selected.
    pub name: &'static str,
    /// The RPCs that it times, separated by spaces. Each turn verifies the list.
    pub rpcs: &'static str,
    /// The setups in which it can run.
    pub setups: &'static [CostSetup],
    /// True if etcd has no such operation.
    is_own: bool,
    turn: Box<RoundMeasurer>,
}

impl TimedOperation {
    /// An operation that runs in all setups. `turn` measures one round on one server, and must time exactly the
    /// space-separated `rpcs`.
    fn new(
        name: &'static str,
        rpcs: &'static str,
        turn: impl Fn(&mut CostSession) -> Result<OperationCost, String> + 'static,
    ) -> TimedOperation {
        TimedOperation { name, rpcs, setups: CostSetup::ALL, is_own: false, turn: Box::new(turn) }
    }

    /// An operation that times `count` sequential calls of `rpc`. `request` builds each from its index.
    fn unary(
        name: &'static str,
        rpc: &'static str,
        count: u64,
        request: impl Fn(&CostSession, u64) -> Vec<u8> + 'static,
    ) -> TimedOperation {
        TimedOperation::new(name, rpc, move |session| {
            session.time(count, |session, number| session.call(rpc, &request(session, number)))
        })
    }

    /// Restricts the operation to `setups`.
    fn only_in(self, setups: &'static [CostSetup]) -> TimedOperation {
        TimedOperation { setups, ..self }
    }

    /// True if `word` is the operation's name, or its part before a hyphen, as `list` is for `list-all`.
    pub fn is_named(&self, word: &str) -> bool {
        begins_with_words(self.name, word)
    }
}

/// All operations, in the order in which they run. Those that need the history come before compactions.
pub fn operations() -> Vec<TimedOperation> {
    let lists = [
        keys::reads,
        watches::operations,
        admin::status_operations,
        commands::operations,
        keys::writes,
        leases::operations,
        admin::maintenance_operations,
        admin::auth_operations,
        admin::member_operations,
    ];
    lists.iter().flat_map(|list| list()).collect()
}

/// Returns the operations that match one of `words`, or all operations if `words` is empty.
///
/// # Errors
/// Fails if a word matches no operation.
pub fn select(words: &[&str]) -> Result<Vec<TimedOperation>, String> {
    let mut all = operations();
    if let Some(word) = words.iter().find(|word| !all.iter().any(|operation| operation.is_named(word))) {
        return Err(format!("no row is called `{}`; --list shows all rows", printable(word)));
    }
    all.retain(|operation| words.is_empty() || words.iter().any(|word| operation.is_named(word)));
    Ok(all)
}

/// The result of one operation in one setup.
#[derive(Serialize)]
pub struct CostRow {
    /// The operation's name.
    pub name: &'static str,
    /// The setup that it ran in.
    pub setup: CostSetup,
    /// Microseconds of CPU time per operation, by server and round. Empty for a server that lacks the operation.
    pub cpu_us: [Vec<f64>; 2],
    /// Microseconds of wall time, likewise.
    pub wall_us: [Vec<f64>; 2],
    /// The error, if the operation failed.
    pub error: Option<String>,
}

impl CostRow {
    /// The first server's time divided by the second's, for CPU and then wall time; `None` if either has no values.
    pub fn gains(&self) -> Option<[MeasuredRatio; 2]> {
        let gain =
            |[first, second]: &[Vec<f64>; 2]| MeasuredRatio::of(first, second).filter(|_| !second.is_empty());
        Some([gain(&self.cpu_us)?, gain(&self.wall_us)?])
    }

    /// The lower of the CPU gain divided by `CPU_GAIN_TARGET` and the wall time gain. Below 1, the row misses a
    /// target. `None` if the servers were not compared.
    pub fn gain_relative_to_target(&self) -> Option<f64> {
        self.gains().map(|[cpu, wall]| (cpu.mean / CPU_GAIN_TARGET).min(wall.mean))
    }

    /// The medians of both servers' CPU time, and then those of their wall time.
    pub fn medians(&self) -> [[f64; 2]; 2] {
        [&self.cpu_us, &self.wall_us].map(|servers| servers.each_ref().map(|rounds| median(rounds)))
    }
}

/// Sorts failures first, then the worst gains, and last the operations that only one server has.
pub fn sort(rows: &mut [CostRow]) {
    let rank = |row: &CostRow| {
        if row.error.is_some() { 0.0 } else { row.gain_relative_to_target().unwrap_or(f64::INFINITY) }
    };
    rows.sort_by(|one, other| rank(one).total_cmp(&rank(other)));
}

/// The settings from the command line.
pub struct CostSettings<'a> {
    /// The number of rounds per server and row.
    pub rounds: u32,
    /// The number of keys in the store.
    pub keys: u64,
    /// The directory for the servers' data.
    pub directory: &'a Path,
}

/// Measures operations in one setup, and passes each row to `on_row` as soon as it is complete. If an operation
/// fails, its row holds the error, and the next one starts with new servers.
///
/// # Errors
/// A server can't be started or filled, or the user has interrupted the run.
pub fn run(
    programs: &[ServerProgram; 2],
    operations: &[TimedOperation],
    setup: CostSetup,
    settings: &CostSettings<'_>,
    mut on_row: impl FnMut(CostRow),
) -> Result<(), String> {
    let start = |program: &ServerProgram| {
        CostSession::start(program, setup, settings).map_err(|why| format!("{}: {why}", program.name))
    };
    let mut sessions = Vec::new();
    for operation in operations.iter().filter(|operation| operation.setups.contains(&setup)) {
        if sessions.is_empty() {
            sessions = programs.iter().map(start).collect::<Result<_, _>>()?;
        }
        let taken = measure_rounds(operation, programs, &mut sessions, settings.rounds);
        if system::is_interrupted() {
            return Err("interrupted".to_owned());
        }
        let (costs, error) = taken.map_or_else(|why| (Default::default(), Some(why)), |costs| (costs, None));
        if error.is_some() {
            // The servers may now hold different data.
            sessions.clear();
        }
        let values =
            |of: fn(&OperationCost) -> f64| costs.each_ref().map(|rounds| rounds.iter().map(of).collect());
        let (cpu_us, wall_us) = (values(|cost| cost.cpu_us), values(|cost| cost.wall_us));
        on_row(CostRow { name: operation.name, setup, cpu_us, wall_us, error });
    }
    Ok(())
}

/// Measures an operation `rounds` times on both servers, alternating which goes first. Skips a server that lacks
/// the operation, and fails if the sizes of their responses differ.
fn measure_rounds(
    operation: &TimedOperation,
    programs: &[ServerProgram; 2],
    sessions: &mut [CostSession],
    rounds: u32,
) -> Result<[Vec<OperationCost>; 2], String> {
    let mut costs = [Vec::new(), Vec::new()];
    for at in (0..rounds as usize).flat_map(|round| [round % 2, 1 - round % 2]) {
        if sessions[at].is_etchd || !operation.is_own {
            let cost = sessions[at].measure_round(operation);
            costs[at].push(cost.map_err(|why| format!("{}: {why}", programs[at].name))?);
        }
    }
    match costs[0].iter().zip(&costs[1]).find(|(first, second)| !first.has_similar_response(second)) {
        Some((first, second)) => {
            Err(format!("the responses differ: {} and {} bytes", first.response_bytes, second.response_bytes))
        }
        None => Ok(costs),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_rpc_in_the_schema_has_a_row() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../schema");
        let files =
            ["etcd", "etchd"].iter().flat_map(|name| root.join(name).read_dir().expect("it is there"));
        let texts: Vec<String> =
            files.map(|file| std::fs::read_to_string(file.expect("listed").path()).expect("text")).collect();
        let lines = texts.iter().flat_map(|text| text.lines());
        let declared: BTreeSet<&str> =
            lines.filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next()).collect();
        let timed: BTreeSet<&str> = operations().iter().flat_map(|one| one.rpcs.split_whitespace()).collect();
        assert_eq!(declared, timed);
    }

    #[test]
    fn rows_are_selected_by_their_own_names() {
        let names =
            |words: &[&str]| select(words).map(|all| all.iter().map(|it| it.name).collect::<Vec<_>>());
        let all = names(&[]).expect("no word");
        assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), all.len());
        assert_eq!(names(&["compact"]), Ok(vec!["compact", "compact-physical"]));
        assert_eq!(names(&["compac"]), Err("no row is called `compac`; --list shows all rows".to_owned()));
    }

    #[test]
    fn failures_come_first_and_then_the_worst_rows() {
        let row = |name, cpu: f64, wall: f64| CostRow {
            name,
            setup: CostSetup::Single,
            cpu_us: [vec![cpu], vec![1.0]],
            wall_us: [vec![wall], vec![1.0]],
            error: None,
        };
        let mut rows = [
            CostRow { cpu_us: [vec![], vec![1.0]], ..row("own", 1.0, 1.0) },
            row("good", 9.0, 3.0),
            row("costly", 1.5, 3.0),
            row("slow", 9.0, 0.5),
            CostRow { error: Some(String::new()), ..row("failed", 9.0, 9.0) },
        ];
        sort(&mut rows);
        assert_eq!(rows.map(|row| row.name), ["failed", "slow", "costly", "good", "own"]);
    }
}
