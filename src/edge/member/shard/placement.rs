//! Decides which cores serve clients, and which shard gets a new client.

use std::time::Duration;

use super::slot::ShardSlot;
use etchd_stdx::limits;
use etchd_stdx::time::Monotonic;

/// Up to this many cores, the first one serves clients as well as running the sequencer. With more, it only runs
/// the sequencer.
const SERVING_FIRST_CORES_MAX: usize = 4;
/// The minimum interval between warnings about rejected connections.
const TURNED_AWAY_WARNING_SECONDS: u64 = 60;

/// The core that runs the sequencer, accepts connections and handles signals.
pub(crate) const FIRST: usize = 0;

/// True if this core serves clients. With many cores, the first one only runs the sequencer.
pub(crate) fn serves_clients(core: usize, cores: usize) -> bool {
    core != FIRST || cores <= SERVING_FIRST_CORES_MAX
}

/// Chooses a shard for each new connection: the one with the fewest clients.
///
/// Always true: at most `connections_max` connections are open or in transit to a shard, besides a few for monitoring.
pub(crate) struct ShardPicker {
    /// The load of each core, `None` for a core that serves no clients.
    shards: Vec<Option<ShardLoad>>,
    connections_max: u64,
    /// The time of the last warning about rejected connections.
    warned: Option<Monotonic>,
}

struct ShardLoad {
    slot: ShardSlot,
    /// The total number of connections assigned to the shard. Those that it has not adopted yet are in transit.
    given: u64,
}

impl ShardLoad {
    /// The shard's open connections, plus those in transit to it.
    fn connections(&self) -> u64 {
        let (open, adopted) = self.slot.connections();
        open + (self.given - adopted)
    }
}

impl ShardPicker {
    /// Creates a picker. `slots` has each core's shared connection counts, and `connections_max` limits their total.
    pub(crate) fn new(slots: &[ShardSlot], connections_max: u64) -> ShardPicker {
        let load = |slot: &ShardSlot| ShardLoad { slot: slot.clone(), given: 0 };
        let cores = slots.len();
        let shards = slots
            .iter()
            .enumerate()
            .map(|(core, slot)| serves_clients(core, cores).then(|| load(slot)))
            .collect();
        ShardPicker { shards, connections_max, warned: None }
    }

    /// Assigns a connection to the core with the fewest clients, the lowest-numbered on a tie. At the connection
    /// limit it returns `None`, and logs a rate-limited warning. `links` is the number of the first core's peer
    /// connections, which count towards the limit, but not for the choice.
    pub(crate) fn choose(&mut self, links: u64, now: Monotonic) -> Option<usize> {
        self.choose_within(self.connections_max, links, now)
    }

    /// Like [`ShardPicker::choose`] for a metrics listener, which must respond when clients have reached the limit.
    pub(crate) fn choose_for_monitoring(&mut self, links: u64, now: Monotonic) -> Option<usize> {
        self.choose_within(self.connections_max + limits::shard::MONITORING_DESCRIPTORS, links, now)
    }

    fn choose_within(&mut self, connections_max: u64, links: u64, now: Monotonic) -> Option<usize> {
        let loads = self.shards.iter().enumerate();
        let loads = loads.filter_map(|(core, load)| Some((load.as_ref()?.connections(), core)));
        // If the first core serves clients, its load includes the peer connections.
        let (mut total, mut least) = (if self.shards[FIRST].is_some() { 0 } else { links }, None);
        for (connections, core) in loads {
            total += connections;
            let load = (connections.saturating_sub(if core == FIRST { links } else { 0 }), core);
            least = Some(least.map_or(load, |least: (u64, usize)| least.min(load)));
        }
        let Some((_, core)) = least.filter(|_| total < connections_max) else {
            self.warn(now);
            return None;
        };
        self.shards[core].as_mut().expect("it serves").given += 1;
        Some(core)
    }

    /// Warns that a connection was rejected, unless there was such a warning recently.
    fn warn(&mut self, now: Monotonic) {
        if !self.may_warn(now) {
            return;
        }
        let what_to_do = if self.connections_max < limits::shard::CONNECTIONS_MAX {
            "raise the open file limit (ulimit -n, systemd: LimitNOFILE), or reduce the number of client connections"
        } else {
            "reduce the number of client connections"
        };
        tracing::warn!(
            connections_max = self.connections_max,
            what_to_do,
            "connection limit reached; rejecting new client connections"
        );
    }

    /// True if there was no warning within the last [`TURNED_AWAY_WARNING_SECONDS`]. If so, it records a warning at
    /// `now`.
    fn may_warn(&mut self, now: Monotonic) -> bool {
        let pause = Duration::from_secs(TURNED_AWAY_WARNING_SECONDS);
        let may = self.warned.is_none_or(|warned| now.since(warned) >= pause);
        if may {
            self.warned = Some(now);
        }
        may
    }

    /// Undoes [`ShardPicker::choose`] for a connection that did not reach its shard.
    pub(crate) fn undo_choice(&mut self, core: usize) {
        self.shards[core].as_mut().expect("it was chosen").given -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slots(cores: usize) -> Vec<ShardSlot> {
        (0..cores).map(|_| ShardSlot::new()).collect()
    }

    #[test]
    fn the_shard_with_the_fewest_gets_the_next() {
        let slots = slots(3);
        let mut acceptor = ShardPicker::new(&slots, 100);
        let chosen: Vec<_> =
            (0..6).map(|_| acceptor.choose(0, Monotonic(0)).expect("there is room")).collect();
        assert_eq!(chosen, [0, 1, 2, 0, 1, 2]);
        // Adopted connections count as open, and closed ones no longer count.
        slots[0].announce_connections(2, 2);
        slots[1].announce_connections(0, 2);
        slots[2].announce_connections(1, 1);
        let chosen: Vec<_> =
            (0..4).map(|_| acceptor.choose(0, Monotonic(0)).expect("there is room")).collect();
        assert_eq!(chosen, [1, 1, 0, 1]);
    }

    #[test]
    fn connections_of_other_members_keep_no_client_from_the_first_core() {
        let slots = slots(2);
        let mut acceptor = ShardPicker::new(&slots, 11);
        slots[FIRST].announce_connections(8, 0);
        assert_eq!([(); 4].map(|()| acceptor.choose(8, Monotonic(0))), [Some(0), Some(1), Some(0), None]);
    }

    #[test]
    fn peer_connections_count_towards_the_limit_with_many_cores() {
        let slots = slots(SERVING_FIRST_CORES_MAX + 1);
        let mut acceptor = ShardPicker::new(&slots, 10);
        slots[FIRST].announce_connections(8, 0);
        assert_eq!([(); 3].map(|()| acceptor.choose(8, Monotonic(0))), [Some(1), Some(2), None]);
    }

    #[test]
    fn the_limit_holds_over_all_shards() {
        let slots = slots(2);
        let mut acceptor = ShardPicker::new(&slots, 3);
        for _ in 0..3 {
            assert!(acceptor.choose(0, Monotonic(0)).is_some());
        }
        assert_eq!(acceptor.choose(0, Monotonic(0)), None);
        slots[0].announce_connections(1, 2);
        assert_eq!(acceptor.choose(0, Monotonic(0)), Some(0));
        assert_eq!(acceptor.choose(0, Monotonic(0)), None);
        acceptor.undo_choice(0);
        assert_eq!(acceptor.choose(0, Monotonic(0)), Some(0));

        let probes = std::iter::from_fn(|| acceptor.choose_for_monitoring(0, Monotonic(0))).count();
        assert_eq!(probes as u64, limits::shard::MONITORING_DESCRIPTORS);
    }

    #[test]
    fn not_every_rejected_client_is_logged() {
        let mut acceptor = ShardPicker::new(&slots(1), 0);
        assert_eq!((acceptor.choose(0, Monotonic(0)), acceptor.warned.is_some()), (None, true));
        acceptor.warned = None;
        let pause = Duration::from_secs(TURNED_AWAY_WARNING_SECONDS);
        let (first, second) = (Monotonic(5), Monotonic(5) + pause);
        let reported: Vec<bool> =
            [first, first, Monotonic(second.0 - 1), second, second].map(|now| acceptor.may_warn(now)).into();
        assert_eq!(reported, [true, false, false, true, false]);
    }

    #[test]
    fn with_many_cores_the_first_one_only_sequences() {
        let cores = SERVING_FIRST_CORES_MAX + 1;
        let mut acceptor = ShardPicker::new(&slots(cores), 1_000);
        let chosen: Vec<_> =
            (0..cores).map(|_| acceptor.choose(0, Monotonic(0)).expect("there is room")).collect();
        assert_eq!(chosen[..cores - 1], (1..cores).collect::<Vec<_>>());
        assert_eq!(chosen[cores - 1], 1);
        assert_eq!(ShardPicker::new(&slots(cores - 1), 9).choose(0, Monotonic(0)), Some(0));
    }
}
