//! Decides which parts of a core run in a turn of its event loop.
//!
//! A replicated put takes about five turns on each member, and most of them concern only one part. On a CPU that
//! has just woken, a part needs several microseconds just to find that it is idle. So a shard and a sequencer that
//! share a core each run only on their own events, as they do on separate cores.

use std::ops::BitOr;

use etchd_platform::io::{Completion, ConnId};

/// The parts that have something to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TurnAgenda {
    pub(super) shard: bool,
    /// The whole sequencer, with its links.
    pub(super) sequencer: bool,
    /// The links to other members, which may have more to send.
    pub(super) links: bool,
}

impl TurnAgenda {
    pub(super) const ALL: TurnAgenda = TurnAgenda { shard: true, sequencer: true, links: true };
    const NONE: TurnAgenda = TurnAgenda { shard: false, sequencer: false, links: false };

    /// The parts of the core that must run for these completions. `is_link` is true for a peer connection. All
    /// parts run after a rare event, or if there is no completion.
    pub(super) fn of<S>(completions: &[Completion<S>], is_link: impl Fn(ConnId) -> bool) -> TurnAgenda {
        let of_one = |completion: &Completion<S>| match completion {
            Completion::Received { conn, .. } | Completion::Sent { conn } if !is_link(*conn) => {
                TurnAgenda { shard: true, ..TurnAgenda::NONE }
            }
            Completion::Sent { .. } => TurnAgenda { links: true, ..TurnAgenda::NONE },
            Completion::Received { .. } | Completion::LogWritten { .. } => {
                TurnAgenda { sequencer: true, ..TurnAgenda::NONE }
            }
            _ => TurnAgenda::ALL,
        };
        completions.iter().map(of_one).reduce(BitOr::bitor).unwrap_or(TurnAgenda::ALL)
    }
}

impl BitOr for TurnAgenda {
    type Output = TurnAgenda;

    fn bitor(self, other: TurnAgenda) -> TurnAgenda {
        TurnAgenda {
            shard: self.shard | other.shard,
            sequencer: self.sequencer | other.sequencer,
            links: self.links | other.links,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_stdx::slab::Slab;

    #[test]
    fn each_completion_adds_its_part_and_a_wake_adds_all() {
        let mut connections = Slab::default();
        let [client, link] = [(); 2].map(|()| ConnId(connections.insert(())));
        let of = |completions: &[Completion<()>]| TurnAgenda::of(completions, |conn| conn == link);
        let sent = |conn| Completion::Sent { conn };
        assert_eq!(of(&[sent(client)]), TurnAgenda { shard: true, ..TurnAgenda::NONE });
        assert_eq!(of(&[sent(link)]), TurnAgenda { links: true, ..TurnAgenda::NONE });
        assert_eq!(of(&[sent(link), sent(client)]), TurnAgenda { sequencer: false, ..TurnAgenda::ALL });
        assert_eq!(of(&[sent(link), Completion::Woken]), TurnAgenda::ALL);
        assert_eq!(of(&[]), TurnAgenda::ALL);
    }
}
