//! Decides which parts of a core run in a turn of its event loop.
//!
//! A replicated put takes about five turns on each member, and most of them concern only one part. On a CPU that
//! has just woken, a part needs several microseconds just to find that it is idle. So a shard and a sequencer that
//! share a core each run only on their own events, as they do on separate cores.

use std::ops::BitOr;

use etchd_platform::io::{Completion, ConnId};

/// The parts that have something to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Agenda {
    pub(super) shard: bool,
    /// The whole sequencer, with its links.
    pub(super) sequencer: bool,
    /// The links to other members, which may have more to send.
    pub(super) links: bool,
}

impl Agenda {
    pub(super) const ALL: Agenda = Agenda { shard: true, sequencer: true, links: true };
    const NONE: Agenda = Agenda { shard: false, sequencer: false, links: false };

    /// The parts that these completions concern. `is_link` is true for a peer connection. Rare events concern all
    /// parts, and so does a wait that ended without a completion.
    pub(super) fn of<S>(completions: &[Completion<S>], is_link: impl Fn(ConnId) -> bool) -> Agenda {
        let of_one = |completion: &Completion<S>| match completion {
            Completion::Received { conn, .. } | Completion::Sent { conn } if !is_link(*conn) => {
                Agenda { shard: true, ..Agenda::NONE }
            }
            Completion::Sent { .. } => Agenda { links: true, ..Agenda::NONE },
            Completion::Received { .. } | Completion::LogWritten { .. } => {
                Agenda { sequencer: true, ..Agenda::NONE }
            }
            _ => Agenda::ALL,
        };
        completions.iter().map(of_one).reduce(BitOr::bitor).unwrap_or(Agenda::ALL)
    }
}

impl BitOr for Agenda {
    type Output = Agenda;

    fn bitor(self, other: Agenda) -> Agenda {
        Agenda {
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
        let of = |completions: &[Completion<()>]| Agenda::of(completions, |conn| conn == link);
        let sent = |conn| Completion::Sent { conn };
        assert_eq!(of(&[sent(client)]), Agenda { shard: true, ..Agenda::NONE });
        assert_eq!(of(&[sent(link)]), Agenda { links: true, ..Agenda::NONE });
        assert_eq!(of(&[sent(link), sent(client)]), Agenda { sequencer: false, ..Agenda::ALL });
        assert_eq!(of(&[sent(link), Completion::Woken]), Agenda::ALL);
        assert_eq!(of(&[]), Agenda::ALL);
    }
}
