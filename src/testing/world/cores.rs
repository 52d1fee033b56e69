//! The cores of a member. They take turns on the one thread of the simulator.
//!
//! The seed decides which runnable core goes next. A core may also pause, as if it were preempted. Turns therefore
//! interleave in every order that real threads could produce.

use std::cell::RefCell;
use std::rc::Rc;

use super::io::SimIo;
use super::machine::SimMachine;
use super::network::SimSocket;
use super::{FIRST, MILLI, World};
use crate::history::SimTime;
use etchd_clients::front::ClientFrontend;
use etchd_member::shard::{CoreParts, EventLoop, LoopExit, PeerLinks};
use etchd_platform::io::Io as _;
use etchd_sequencer::node::{MemoryUse, SequencerNode, View};
use etchd_stdx::mesh::EpochReader;
use etchd_stdx::time::Monotonic;

/// The longest pause of a core.
const PAUSE_MOST: SimTime = 30 * MILLI;

/// All cores of one life of a member.
pub(super) struct SimCores(Vec<SimCore>);

struct SimCore {
    /// `None` after the core has finished its work and ended.
    work: Option<EventLoop<SimIo>>,
    /// True if the core has more work to do immediately.
    busy: bool,
    /// When the core's next timeout expires.
    until: Option<SimTime>,
    paused_until: SimTime,
}

impl SimCores {
    /// Creates the event loops for a new process on machine `member`, one for each of `parts`.
    pub(super) fn new(
        world: &Rc<RefCell<World>>,
        member: usize,
        parts: Vec<CoreParts<SimSocket>>,
    ) -> SimCores {
        let ios: Vec<SimIo> = (0..parts.len()).map(|core| SimIo::new(world, member, core)).collect();
        let wakers: Vec<_> = ios.iter().map(SimIo::waker).collect();
        let loops = ios.into_iter().zip(parts).map(|(io, parts)| EventLoop::new(io, parts, wakers.clone()));
        let core = |work| SimCore { work: Some(work), busy: true, until: None, paused_until: 0 };
        SimCores(loops.map(core).collect())
    }

    fn first_event_loop(&mut self) -> &mut EventLoop<SimIo> {
        self.0[FIRST].work.as_mut().expect("the life ends with its first core")
    }

    /// True once the member has finished starting, which includes publishing its name and client URLs to the cluster.
    pub(super) fn is_ready(&mut self) -> bool {
        self.node().status().is_ready()
    }

    /// The node that the first core runs.
    pub(super) fn node(&mut self) -> &mut SequencerNode {
        &mut self.first_event_loop().sequencer().node
    }

    /// Makes the node check its memory usage, if a measurement is due. `measure` supplies the simulated usage.
    pub(super) fn watch_memory(&mut self, measure: impl FnOnce() -> MemoryUse) {
        let now = self.first_event_loop().io().now();
        self.node().watch_memory(now, |_| measure());
    }

    /// True if a core has more work to do immediately.
    pub(super) fn is_busy(&self) -> bool {
        self.0.iter().any(|core| core.busy)
    }

    /// The connections with other members.
    pub(super) fn links(&mut self) -> Option<&PeerLinks> {
        self.first_event_loop().sequencer().links.as_ref()
    }

    /// The text of `/metrics`, including what the first core has counted.
    pub(super) fn metrics(&mut self) -> String {
        self.first_event_loop().metrics()
    }

    /// The client frontends of all cores that serve clients and have not ended.
    pub(super) fn fronts(&mut self) -> impl Iterator<Item = &mut ClientFrontend> {
        let loops = self.0.iter_mut().filter_map(|core| core.work.as_mut());
        loops.filter_map(EventLoop::shard).map(|shard| &mut shard.front)
    }

    /// A reader of the member's newest published `View` of its applied state.
    pub(super) fn views(&mut self) -> &mut EpochReader<View> {
        self.first_event_loop().views()
    }

    /// The number of each core that has work or a timeout, with the earliest time at which its event loop may run next.
    pub(super) fn due(&self, machine: &SimMachine, now: SimTime) -> impl Iterator<Item = (usize, SimTime)> {
        self.0.iter().enumerate().filter(|(_, core)| core.work.is_some()).filter_map(move |(number, core)| {
            let has_work = core.busy || !machine.completions[number].is_empty();
            let due = if has_work { now } else { core.until? };
            Some((number, due.max(core.paused_until).max(machine.paused_until)))
        })
    }

    /// Runs one iteration of a core's event loop, after which the core may pause.
    ///
    /// # Errors
    /// The reason why the first core has ended.
    pub(super) fn turn(&mut self, world: &Rc<RefCell<World>>, core: usize) -> Result<(), LoopExit> {
        let state = &mut self.0[core];
        let turned = state.work.as_mut().expect("it has something to do").turn(state.busy);
        match turned {
            Ok(busy) => {
                let work = state.work.as_mut().expect("it goes on");
                state.busy = busy;
                let now = Monotonic(world.borrow().now);
                state.until = work.until_next_timeout().map(|left| (now + left).0);
            }
            Err(stopped) if core == FIRST => return Err(stopped),
            Err(_) => state.work = None,
        }
        let world = &mut *world.borrow_mut();
        let every = world.plan.pause_every;
        // Occasionally the core pauses, as if it were preempted.
        if self.0.len() > 1 && every > 0 && world.prng.chance(1, every) {
            self.0[core].paused_until = world.now + world.delay(MILLI / 10, PAUSE_MOST);
        }
        Ok(())
    }
}
