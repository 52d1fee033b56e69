//! The durable record of a repair, and the check of the peers that precedes one.
//!
//! Owns: the format of the marker (`schema/disk/directory.md`).
//! Always true: a marker that is not exactly as it was written fails to decode.
//! Not here: what the floor forbids (`raft/repair.rs`), and the files (`member::recovery`).

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};

use crate::cluster::{Member, context};
use crate::raft::{self, MemberId, VoteFloor};
use crate::wal::{self, WalIdentity};
use etchd_stdx::types::{LogIndex, Term};

/// A repair that has begun or is about to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepairMarker {
    /// The member keeps its IDs.
    pub identity: WalIdentity,
    /// `None` if the end of the old WAL is unknown, until the peers have reported their terms.
    pub floor: Option<VoteFloor>,
    /// The members, as listed by the peers. Until they have responded, all possible peers.
    pub members: Vec<Member>,
    /// What is corrupt, for the operator.
    pub reason: String,
    /// The name of the corrupt file, if it is known.
    pub file: Option<String>,
    /// True if all files are intact, but the majority has a different hash. This copy may be the correct one.
    pub is_mismatch: bool,
    /// The next step.
    pub stage: RepairStage,
}

/// The stage of a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairStage {
    /// The member's directories may still contain old data.
    MovingData,
    /// The old data is gone, and the member has made no promise since.
    CreatingWal,
    /// There is a new WAL, whose loss would be another corruption.
    Rebuilding,
}

const STAGES: [(RepairStage, &str); 3] = [
    (RepairStage::MovingData, "moving-data"),
    (RepairStage::CreatingWal, "creating-wal"),
    (RepairStage::Rebuilding, "rebuilding"),
];

/// Why a repair cannot begin yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepairBlocker {
    /// No peer has responded.
    NoPeer,
    /// The peers that have responded do not list this member. It was removed, or they are behind.
    NotListed,
    /// The member has lost its term, and these voters have not responded.
    SilentVoters(Vec<Member>),
    /// The other voters cannot elect a leader without this member. Waiting does not help.
    TooFewVoters,
}

impl RepairMarker {
    /// Encodes the marker. Its header looks like that of a WAL segment in a newer format. Releases up to 0.6, which
    /// would ignore the vote floor, therefore reject the WAL directory.
    pub fn encode(&self) -> Vec<u8> {
        let member = |member| serde_json::from_slice::<Json>(&context::encode(member)).expect("it is JSON");
        let body = json!({
            "cluster_id": self.identity.cluster_id,
            "member_id": self.identity.member_id,
            "floor": self.floor.map(|VoteFloor { term, last }| [term.0, last.0.0, last.1.0]),
            "members": self.members.iter().map(member).collect::<Json>(),
            "reason": self.reason,
            "file": self.file,
            "mismatch": self.is_mismatch,
            "stage": STAGES[self.stage as usize].1,
        });
        let body = body.to_string();
        let text = format!("{body}\n{:08x}\n", crc32c::crc32c(body.as_bytes()));
        [wal::repair_header(), text.into_bytes()].concat()
    }

    /// Decodes a marker. Returns `None` if it is corrupt.
    pub fn decode(file: &[u8]) -> Option<RepairMarker> {
        let text = std::str::from_utf8(file.strip_prefix(&wal::repair_header()[..])?).ok()?;
        let (body, checksum) = text.split_once('\n')?;
        if checksum != format!("{:08x}\n", crc32c::crc32c(body.as_bytes())) {
            return None;
        }
        let body: Json = serde_json::from_str(body).ok()?;
        let floor: Option<[u64; 3]> = serde_json::from_value(body.get("floor")?.clone()).ok()?;
        let number = |name| body.get(name)?.as_u64();
        Some(RepairMarker {
            identity: WalIdentity { cluster_id: number("cluster_id")?, member_id: number("member_id")? },
            floor: floor
                .map(|[term, of, index]| VoteFloor { term: Term(term), last: (Term(of), LogIndex(index)) }),
            members: context::decode_list(body.get("members")?.to_string().as_bytes())?,
            reason: body.get("reason")?.as_str()?.to_owned(),
            file: body.get("file")?.as_str().map(str::to_owned),
            is_mismatch: body.get("mismatch")?.as_bool()?,
            stage: STAGES.iter().find(|(_, name)| body["stage"] == *name)?.0,
        })
    }

    /// Builds Raft's repair state from this marker's vote floor and other voters.
    pub fn for_raft(&self) -> raft::RepairState {
        raft::RepairState::new(self.floor, self.other_voters().map(|voter| MemberId(voter.id)))
    }

    /// The members besides this one.
    pub fn peers(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.id != self.identity.member_id)
    }

    /// The voters besides this member.
    pub fn other_voters(&self) -> impl Iterator<Item = &Member> {
        self.peers().filter(|member| !member.is_learner)
    }

    /// Runs [`RepairMarker::confirm`] as if every peer were up and reported this marker's members. `None` if the repair
    /// could not finish even then.
    pub fn if_repairable(&self) -> Option<Self> {
        self.confirm(|_| Some(self.members.clone())).ok()
    }

    /// Checks with the peers that the repair can finish, and returns this marker with their member list. `list_at`
    /// fetches the list from a peer URL, or returns `None` unless this cluster responds. All lists that include this
    /// member are merged, and a voter in any list counts as a voter.
    ///
    /// # Errors
    /// The repair could not finish now, so nothing should be changed.
    pub fn confirm(
        &self,
        mut list_at: impl FnMut(&str) -> Option<Vec<Member>>,
    ) -> Result<Self, RepairBlocker> {
        let own = self.identity.member_id;
        let (mut responses, mut listed) = (BTreeMap::<String, bool>::new(), BTreeMap::<u64, Member>::new());
        // With a floor, one peer is enough. Otherwise any voter may know of further voters, whose addition its
        // peers have not applied yet.
        while self.floor.is_none() || listed.is_empty() {
            let peers = self.peers().chain(listed.values().filter(|member| member.id != own));
            let next = peers.flat_map(|member| &member.peer_urls).find(|url| !responses.contains_key(*url));
            let Some(url) = next.cloned() else { break };
            let list = list_at(&url);
            responses.insert(url, list.is_some());
            for member in list.filter(|list| list.iter().any(|member| member.id == own)).unwrap_or_default() {
                let is_learner = member.is_learner;
                listed.entry(member.id).or_insert(member).is_learner &= is_learner;
            }
        }
        let absence =
            if responses.values().any(|it| *it) { RepairBlocker::NotListed } else { RepairBlocker::NoPeer };
        let is_voter = !listed.get(&own).ok_or(absence)?.is_learner;
        let confirmed = RepairMarker { members: listed.into_values().collect(), ..self.clone() };
        let abstains = self.floor.is_none_or(VoteFloor::blocks_next_election);
        // A repair needs another voter, or two if this voter cannot take part in the next election.
        if confirmed.other_voters().count() <= usize::from(is_voter && abstains) {
            return Err(RepairBlocker::TooFewVoters);
        }
        let has_responded =
            |voter: &Member| voter.peer_urls.iter().any(|url| responses.get(url) == Some(&true));
        let silent = confirmed.other_voters().filter(|voter| self.floor.is_none() && !has_responded(voter));
        match silent.cloned().collect::<Vec<_>>() {
            silent if silent.is_empty() => Ok(confirmed),
            silent => Err(RepairBlocker::SilentVoters(silent)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: Option<VoteFloor> = Some(VoteFloor { term: Term(4), last: (Term(3), LogIndex(u64::MAX)) });

    fn members(ids: &[u64]) -> Vec<Member> {
        ids.iter()
            .map(|id| Member { id: *id, peer_urls: vec![id.to_string()], ..Member::default() })
            .collect()
    }

    fn marker(floor: Option<VoteFloor>) -> RepairMarker {
        RepairMarker {
            identity: WalIdentity { cluster_id: u64::MAX, member_id: 1 },
            floor,
            members: members(&[1, 2, 3]),
            reason: "two\nlines".to_owned(),
            file: floor.map(|_| "0.entries".to_owned()),
            is_mismatch: floor.is_some(),
            stage: if floor.is_some() { RepairStage::CreatingWal } else { RepairStage::Rebuilding },
        }
    }

    #[test]
    fn a_marker_decodes_only_as_it_was_written() {
        for marker in [marker(KNOWN), marker(None)] {
            let file = marker.encode();
            assert_eq!(RepairMarker::decode(&file), Some(marker));
            for at in (0..16).chain(wal::SEGMENT_HEADER_BYTES - 1..file.len()) {
                let mut flipped = file.clone();
                flipped[at] ^= 1;
                assert_eq!((RepairMarker::decode(&flipped), RepairMarker::decode(&file[..at])), (None, None));
            }
        }
    }

    #[test]
    fn a_repair_begins_only_if_it_can_finish() {
        let confirm = |floor, lists: &[(&str, &[u64])]| {
            let list_at = |url: &str| lists.iter().find(|(at, _)| *at == url).map(|(_, ids)| members(ids));
            marker(floor).confirm(list_at).map(|confirmed| confirmed.members)
        };
        let (three, four): (&[u64], &[u64]) = (&[1, 2, 3], &[1, 2, 3, 4]);
        assert_eq!(confirm(KNOWN, &[]), Err(RepairBlocker::NoPeer));
        assert_eq!(confirm(KNOWN, &[("2", &[2, 3])]), Err(RepairBlocker::NotListed));
        assert_eq!(confirm(KNOWN, &[("3", three)]), Ok(members(three)));
        assert_eq!(confirm(None, &[("3", three)]), Err(RepairBlocker::SilentVoters(members(&[2]))));
        assert_eq!(
            confirm(None, &[("2", three), ("3", four)]),
            Err(RepairBlocker::SilentVoters(members(&[4])))
        );
        assert_eq!(confirm(None, &[("2", three), ("3", four), ("4", four)]), Ok(members(four)));
        assert_eq!(confirm(KNOWN, &[("2", &[1, 2])]), Ok(members(&[1, 2])));
        for floor in [None, Some(VoteFloor::above_term(Term(4)))] {
            assert_eq!(confirm(floor, &[("2", &[1, 2])]), Err(RepairBlocker::TooFewVoters));
        }
    }
}
