//! The usage statistics that all cores of a member write to, and from which reports are built.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::messages::{LatencySummary, TopResponse, UsageRow};
use super::{
    ClientTotals, CrowdingState, HeldResource, LatencyBuckets, TopKSketch, UsageCounts, UsageMetric, add,
};
use etchd_stdx::limits::usage::{COMPETITION_SECONDS, NAMES_KEPT, UNIT_NANOSECONDS_MAX};
use etchd_stdx::time::Monotonic;

/// The time that a report covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportWindow {
    /// The last two to three seconds.
    Now,
    /// The last 60 to 70 seconds.
    Minute,
    /// The last 60 to 65 minutes.
    Hour,
}

impl ReportWindow {
    /// All windows, shortest first, with their names.
    pub const ALL: [(ReportWindow, &'static str); 3] =
        [(ReportWindow::Now, "now"), (ReportWindow::Minute, "minute"), (ReportWindow::Hour, "hour")];
}

/// For each window, the length of its periods in nanoseconds, and how many complete ones it keeps. Each length
/// divides the next one.
const PERIODS: [(u64, u64); 3] = [(1_000_000_000, 2), (10_000_000_000, 6), (300_000_000_000, 12)];

/// The load on the WAL's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogLoad {
    /// The time during which a write was in flight.
    pub nanoseconds: u64,
    /// The number of writes.
    pub writes: u64,
    /// The bytes of these writes.
    pub bytes: u64,
}

/// The counters of one period.
#[derive(Clone, Debug)]
pub struct PeriodCounters {
    /// The heaviest clients.
    pub clients: TopKSketch<5>,
    /// The heaviest prefixes.
    pub prefixes: TopKSketch<5>,
    /// The sum over all clients.
    pub total: UsageCounts,
    /// The durations of ranges.
    pub reads: LatencyBuckets,
    /// The durations of puts, deletes and transactions.
    pub writes: LatencyBuckets,
    /// The number of failed requests.
    pub errors: u64,
    /// The load on the WAL.
    pub log: LogLoad,
    /// The nanoseconds of CPU time of each core.
    cores: Vec<u64>,
}

impl Default for PeriodCounters {
    fn default() -> PeriodCounters {
        PeriodCounters {
            clients: TopKSketch::new(NAMES_KEPT),
            prefixes: TopKSketch::new(NAMES_KEPT),
            total: UsageCounts::default(),
            reads: LatencyBuckets::default(),
            writes: LatencyBuckets::default(),
            errors: 0,
            log: LogLoad::default(),
            cores: Vec::new(),
        }
    }
}

impl PeriodCounters {
    /// Counters with only the WAL's load, for a core that serves no clients.
    pub fn of_log(log: LogLoad) -> PeriodCounters {
        PeriodCounters { log, ..PeriodCounters::default() }
    }

    /// Adds another period. `convert` is applied to its counts of clients, prefixes and the total.
    fn merge(&mut self, other: &PeriodCounters, convert: impl Fn(UsageCounts) -> UsageCounts) {
        self.clients.merge(&other.clients, &convert);
        self.prefixes.merge(&other.prefixes, &convert);
        add(&mut self.total, &convert(other.total));
        self.reads.merge(&other.reads);
        self.writes.merge(&other.writes);
        self.errors += other.errors;
        self.log.nanoseconds += other.log.nanoseconds;
        self.log.writes += other.log.writes;
        self.log.bytes += other.log.bytes;
        self.cores.resize(self.cores.len().max(other.cores.len()), 0);
        add(&mut self.cores, &other.cores);
    }
}

/// The periods of one window.
#[derive(Default)]
struct WindowPeriods {
    /// The number of the current period, and the sum of the next shorter window's completed periods within it.
    open: (u64, PeriodCounters),
    ended: VecDeque<(u64, PeriodCounters)>,
}

/// Until when more than one client counts as active.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contention {
    /// Several clients send requests.
    pub for_cores: Monotonic,
    /// Several clients write.
    pub for_log: Monotonic,
}

/// The client that was seen last, and the time until which it counts as active.
#[derive(Default)]
struct LastSeen(Vec<u8>, Monotonic);

impl LastSeen {
    /// Records that client `name` is active. If a different client was seen last, extends `contended_until` to the time
    /// at which that other client stops counting as active.
    fn record_active(&mut self, name: &[u8], now: Monotonic, contended_until: &mut Monotonic) {
        if self.0 != name {
            *contended_until = self.1.max(*contended_until);
            name.clone_into(&mut self.0);
        }
        self.1 = now + Duration::from_secs(COMPETITION_SECONDS);
    }
}

#[derive(Default)]
struct UsageTotals {
    windows: [WindowPeriods; PERIODS.len()],
    /// When the statistics began.
    begun: Option<Monotonic>,
    competition: Contention,
    last_client: LastSeen,
    last_writer: LastSeen,
    clients: BTreeMap<Arc<[u8]>, Arc<ClientTotals>>,
    /// The number of clients at which departed ones are purged.
    clients_max: usize,
}

impl UsageTotals {
    /// Closes each window's open period if `now` is past it, adds it to the next longer window, and drops periods
    /// that have left their window.
    fn end_periods(&mut self, now: Monotonic) {
        self.begun.get_or_insert(now);
        for (window, (length, count)) in PERIODS.into_iter().enumerate() {
            let (number, (shorter, longer)) = (now.0 / length, self.windows.split_at_mut(window + 1));
            let periods = &mut shorter[window];
            // Cores read the clock at different moments.
            if number <= periods.open.0 {
                return;
            }
            let ended = std::mem::replace(&mut periods.open, (number, PeriodCounters::default()));
            if let Some(longer) = longer.first_mut() {
                longer.open.1.merge(&ended.1, |usage| usage);
            }
            periods.ended.push_back(ended);
            periods.ended.retain(|(earlier, _)| earlier + count >= number);
        }
    }
}

/// The usage statistics of a member.
#[derive(Default)]
pub struct UsageStats {
    figures: Mutex<UsageTotals>,
    /// The flags that decide whether greedy clients pause. They need no lock.
    pub crowding: Arc<CrowdingState>,
    /// Each connection that renews leases has a clone of this while its requests wait.
    pub held_keepalives: Arc<()>,
}

impl fmt::Debug for UsageStats {
    /// Omits the statistics, which contain key and user names.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("UsageStats").finish_non_exhaustive()
    }
}

impl UsageStats {
    fn lock_totals(&self) -> MutexGuard<'_, UsageTotals> {
        self.figures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// True if a keepalive may be waiting behind other requests of its connection, on any shard.
    pub fn holds_keepalives(&self) -> bool {
        Arc::strong_count(&self.held_keepalives) > 1
    }

    /// The totals of the client with this name, shared by all shards. Creates them on first use, and then occasionally
    /// purges clients that have disconnected.
    pub fn client(&self, name: &[u8], now: Monotonic) -> Arc<ClientTotals> {
        let figures = &mut *self.lock_totals();
        if let Some(client) = figures.clients.get(name) {
            return Arc::clone(client);
        }
        if figures.clients.len() >= figures.clients_max {
            figures
                .clients
                .retain(|_, client| Arc::strong_count(client) > 1 || client.counts_against_rate_limit(now));
            figures.clients_max = 2 * figures.clients.len();
        }
        let client = Arc::new(ClientTotals::new(name.into()));
        figures.clients.insert(Arc::clone(client.name()), Arc::clone(&client));
        client
    }

    /// Adds a core's counters since its last call, and divides its `cpu` time among clients and prefixes by their units
    /// of work. `writers` names the clients that wrote; two names suffice to show contention. Returns the times until
    /// which the cores and the WAL count as contended.
    pub fn add(
        &self,
        core: usize,
        cpu: Duration,
        mut period: PeriodCounters,
        writers: &[Arc<[u8]>],
        now: Monotonic,
    ) -> Contention {
        let cpu = u64::try_from(cpu.as_nanos()).unwrap_or(u64::MAX);
        period.cores = std::iter::repeat_n(0, core).chain([cpu]).collect();
        // A core also works for other members, which must not be charged to a light client.
        let unit = (cpu / period.total[UsageMetric::Time as usize].max(1)).min(UNIT_NANOSECONDS_MAX);
        let in_nanoseconds = |mut usage: UsageCounts| {
            usage[UsageMetric::Time as usize] *= unit;
            usage
        };
        let figures = &mut *self.lock_totals();
        figures.end_periods(now);
        figures.windows[0].open.1.merge(&period, in_nanoseconds);
        let active = period.clients.iter().filter(|(_, usage)| usage[UsageMetric::Requests as usize] > 0);
        // Two names are enough to show that there are several clients.
        for (name, _) in active.take(2) {
            figures.last_client.record_active(name, now, &mut figures.competition.for_cores);
        }
        for name in writers {
            figures.last_writer.record_active(name, now, &mut figures.competition.for_log);
        }
        figures.competition
    }

    /// The statistics of a window, with the `rows` heaviest clients and prefixes by each measure, and the `rows`
    /// clients with the most open watches.
    pub fn report(&self, window: ReportWindow, rows: usize, now: Monotonic) -> TopResponse {
        let figures = &mut *self.lock_totals();
        figures.end_periods(now);
        let (windows, mut sum) = (&figures.windows[..=window as usize], PeriodCounters::default());
        let own = &windows[window as usize];
        for (_, period) in own.ended.iter().chain(windows.iter().map(|periods| &periods.open)) {
            sum.merge(period, |usage| usage);
        }
        let (length, count) = PERIODS[window as usize];
        let begun = Monotonic(own.open.0.saturating_sub(count) * length).max(figures.begun.unwrap_or(now));
        let open_watches =
            |name: &[u8]| figures.clients.get(name).map_or(0, |client| client.held(HeldResource::Watches));
        let client =
            |(name, usage)| UsageRow { open_watches: open_watches(name), ..UsageRow::new(name, usage) };
        let mut clients = sum.clients.heaviest(rows);
        // A client that only keeps its watches open has done nothing in the window.
        let holders = figures
            .clients
            .iter()
            .map(|(name, client)| (Reverse(client.held(HeldResource::Watches)), &name[..]));
        let mut holders: Vec<_> = holders.filter(|(watches, _)| watches.0 > 0).collect();
        holders.sort_unstable();
        for (_, name) in holders.into_iter().take(rows) {
            if clients.iter().all(|(listed, _)| *listed != name) {
                clients.push((name, UsageCounts::default()));
            }
        }
        TopResponse {
            nanoseconds: now.0.saturating_sub(begun.0).max(PERIODS[0].0),
            total: Some(UsageRow::new(b"", sum.total)),
            clients: clients.into_iter().map(client).collect(),
            prefixes: sum
                .prefixes
                .heaviest(rows)
                .into_iter()
                .map(|(name, usage)| UsageRow::new(name, usage))
                .collect(),
            reads: LatencySummary::of(&sum.reads),
            writes: LatencySummary::of(&sum.writes),
            errors: Some(sum.errors),
            log_nanoseconds: sum.log.nanoseconds,
            log_writes: sum.log.writes,
            log_bytes: sum.log.bytes,
            core_nanoseconds: sum.cores,
            ..TopResponse::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::usage::{ClientLimits, ResourceHolding};

    fn at(seconds: u64) -> Monotonic {
        Monotonic(seconds * 1_000_000_000)
    }

    /// Adds one request of ten units for each of these clients.
    fn add(usage_stats: &UsageStats, clients: &[&str], cpu: Duration, now: Monotonic) -> Contention {
        let mut period = PeriodCounters::default();
        for name in clients {
            period.clients.add(name.as_bytes(), &[1, 0, 10, 0, 0]);
            super::add(&mut period.total, &[1, 0, 10, 0, 0]);
        }
        usage_stats.add(1, cpu, period, &[], now)
    }

    #[test]
    fn each_window_has_what_happened_in_it() {
        let usage_stats = UsageStats::default();
        (1_000..5_000).for_each(|second| _ = add(&usage_stats, &["a"], Duration::ZERO, at(second)));
        let counted = |now| {
            ReportWindow::ALL.map(|(window, _)| {
                usage_stats.report(window, 1, now).clients.first().map_or(0, |row| row.requests)
            })
        };
        assert_eq!(counted(at(5_000)), [2, 60, 3_800]);
        assert_eq!(usage_stats.report(ReportWindow::Hour, 1, at(5_000)).nanoseconds, at(3_800).0);
        assert_eq!(counted(at(5_035)), [0, 30, 3_800]);
        assert_eq!(counted(at(9_000)), [0, 0, 0]);
    }

    #[test]
    fn the_clients_with_the_most_open_watches_are_reported_also_if_they_do_nothing() {
        let usage_stats = UsageStats::default();
        let _held = [("a", 2), ("b", 9), ("c", 5), ("d", 0)].map(|(name, watches)| {
            let mut holding =
                ResourceHolding::new(usage_stats.client(name.as_bytes(), at(1)), HeldResource::Watches);
            holding.set(watches);
            holding
        });
        add(&usage_stats, &["c"], Duration::ZERO, at(1));
        let clients = usage_stats.report(ReportWindow::Now, 2, at(1)).clients;
        let shown: Vec<_> = clients.iter().map(|row| (row.name[0], row.requests, row.open_watches)).collect();
        assert_eq!(shown, [(b'c', 1, 5), (b'b', 0, 9)]);
    }

    #[test]
    fn the_time_of_a_core_is_divided_by_the_work() {
        let usage_stats = UsageStats::default();
        add(&usage_stats, &["a", "a", "b"], Duration::from_micros(3), at(1));
        add(&usage_stats, &["c"], Duration::from_secs(1), at(1));
        let report = usage_stats.report(ReportWindow::Now, 9, at(1));
        let times: Vec<u64> = report.clients.iter().map(|row| row.nanoseconds).collect();
        assert_eq!(times, [2_000, 1_000, 10 * UNIT_NANOSECONDS_MAX]);
        assert_eq!(report.core_nanoseconds, [0, 1_000_003_000]);
    }

    #[test]
    fn clients_compete_for_as_long_as_the_other_one_counts_as_active() {
        let usage_stats = UsageStats::default();
        let until =
            |clients: &[&str], second| add(&usage_stats, clients, Duration::ZERO, at(second)).for_cores;
        assert_eq!([until(&["a"], 1), until(&["a"], 2)], [at(0); 2]);
        assert_eq!([until(&["b"], 3), until(&["b"], 50)], [at(2 + COMPETITION_SECONDS); 2]);
        assert_eq!(until(&["a", "b"], 100), at(100 + COMPETITION_SECONDS));
    }

    #[test]
    fn a_client_is_forgotten_only_when_it_is_gone_and_its_requests_count_no_more() {
        let (usage_stats, limits) =
            (UsageStats::default(), ClientLimits { requests_per_second: Some(1), ..ClientLimits::NONE });
        let connected = usage_stats.client(b"connected", at(1));
        assert!(usage_stats.client(b"again", at(1)).admit_request(&limits, at(1)).is_ok());
        (0..100_u8).for_each(|other| drop(usage_stats.client(&[other], at(1))));
        assert!(usage_stats.lock_totals().clients.len() <= 4);
        assert!(Arc::ptr_eq(&connected, &usage_stats.client(b"connected", at(1))));
        assert!(usage_stats.client(b"again", at(1)).admit_request(&limits, at(1)).is_err());
    }
}
