//! Pairs for checker C12: a cluster that serves again after faults, and one that does not.

use super::{PairResult, SECOND, check_pair};
use crate::checkers::liveness::check;
use crate::history::{
    CallOutcome, DefiniteError, GroundTruth, History, LateLead, MemberDeparture, RecordedCall,
    RecordedRequest, ResponseBody,
};
use etchd_state::api::requests::{CompactionRequest, RangeRequest};

type LivenessEdit = fn(&mut Vec<RecordedCall>, &mut GroundTruth);
type TruthEdit = fn(&mut GroundTruth);

/// An arbitrary successful outcome, for tests in which only the presence of a response matters.
fn completed() -> CallOutcome {
    CallOutcome::Responded { revision: 1, response: ResponseBody::Compact }
}

/// Each row has the name of the fault, the edit that produces the legal history, and the edit that then makes it
/// illegal. The base history has twelve calls, one each second, all without a response.
const PAIRS: &[(&str, LivenessEdit, LivenessEdit)] = &[
    (
        "nobody is refused any more, which would be an answer too",
        |calls, _| calls[9].outcome = CallOutcome::Rejected(DefiniteError::Compacted),
        |calls, _| calls[9].outcome = CallOutcome::Unknown,
    ),
    ("faults are long over", |_, t| t.settled = 3 * SECOND, |_, t| t.settled = 0),
    ("there was enough time for answers", |_, t| t.rest = 10 * SECOND, |_, t| t.rest = 20 * SECOND),
    (
        "the first call has no answer either",
        |calls, _| calls[0].outcome = completed(),
        |calls, _| calls[0].outcome = CallOutcome::Unknown,
    ),
    (
        "the last call has no answer either",
        |calls, _| calls[11].outcome = completed(),
        |calls, _| calls[11].outcome = CallOutcome::Unknown,
    ),
    (
        "the only answer was for a call during the faults",
        |calls, t| (calls[1].outcome, t.settled) = (completed(), SECOND),
        |_, t| t.settled = 2 * SECOND,
    ),
    (
        "the only answer was for a call that came when all was over",
        |calls, t| (calls[11].outcome, t.rest) = (completed(), 14 * SECOND),
        |_, t| t.rest = 13 * SECOND,
    ),
    (
        "calls are enough to say so",
        |calls, _| calls.truncate(9),
        |calls, _| calls.push(RecordedCall { client: 1, ..calls[8].clone() }),
    ),
    (
        "another member answers nobody either",
        |calls, _| (calls[5].life, calls[5].outcome) = (1, completed()),
        |calls, _| calls[5].outcome = CallOutcome::Unknown,
    ),
    (
        "writes are stuck as reads are",
        |calls, _| {
            calls[4].request = RecordedRequest::Compact(CompactionRequest::default());
            calls[4].outcome = completed();
        },
        |calls, _| calls[4].outcome = CallOutcome::Unknown,
    ),
];

/// Pairs in which the member of life 3 is faulty to the end. One call of the base history got a response. The
/// columns are those of `PAIRS`.
const WAITS: &[(&str, LivenessEdit, LivenessEdit)] = &[
    (
        "a call to a member that is well has no end",
        |calls, _| calls[5].returned = 8 * SECOND,
        |calls, _| calls[5].returned = 9 * SECOND,
    ),
    (
        "it is not the one that is ill",
        |calls, _| (calls[5].life, calls[5].returned) = (3, 17 * SECOND),
        |calls, _| calls[5].life = 2,
    ),
    (
        "faults are long over when it is asked",
        |calls, t| (calls[5].returned, t.settled) = (17 * SECOND, 6 * SECOND),
        |_, t| t.settled = 5 * SECOND,
    ),
];

/// Pairs for removed members that do not stop, and for leaders whose disk hangs. The second column is the
/// text that C12 has to report.
const OTHERS: &[(&str, &str, TruthEdit, TruthEdit)] = &[
    (
        "a member that was removed goes on",
        "was removed",
        |t| t.departures.push(MemberDeparture { removed: 30 * SECOND, ended: 35 * SECOND }),
        |t| t.departures[0].ended += 1,
    ),
    (
        "faults are long over when it still goes on",
        "was removed",
        |t| {
            t.settled = 10 * SECOND;
            t.departures.push(MemberDeparture { removed: SECOND, ended: 15 * SECOND });
        },
        |t| t.settled -= 1,
    ),
    (
        "a leader whose disk stands still goes on",
        "waited for its disk",
        |t| t.late_leads.push(LateLead { from: SECOND, until: 9 * SECOND / 2 }),
        |t| t.late_leads[0].until += 1,
    ),
    (
        "the others were well when the disk stood still",
        "waited for its disk",
        |t| {
            t.calm = 2 * SECOND;
            t.late_leads.push(LateLead { from: SECOND, until: 9 * SECOND });
        },
        |t| t.calm = SECOND,
    ),
];

/// Pairs for a modest client that competes with greedy ones, and may wait for at most a second.
const SHARES: &[(&str, LivenessEdit, LivenessEdit)] = &[
    ("the modest client waits a moment too long", |_, _| {}, |calls, _| calls[5].returned += 1),
    (
        "it is not a greedy one that waits",
        |calls, _| (calls[5].client, calls[5].returned) = (1, u64::MAX),
        |calls, _| calls[5].client = 0,
    ),
];

/// Tests the liveness checker (C12) with every legal and illegal history in this file's tables.
pub(super) fn check_histories() -> Vec<PairResult> {
    let has_greedy = |calls: &mut Vec<RecordedCall>, truth: &mut GroundTruth| {
        calls[0].outcome = completed();
        truth.modest_wait_max = Some(SECOND);
        truth.ended = 30 * SECOND;
    };
    let shares = SHARES.iter().map(|pair| check_calls(pair, "modest client", has_greedy));
    let is_faulty = |calls: &mut Vec<RecordedCall>, truth: &mut GroundTruth| {
        calls[0].outcome = completed();
        truth.faulty_lives = [3].into();
        truth.ended = 30 * SECOND;
    };
    let calls = PAIRS.iter().map(|pair| check_calls(pair, "nobody", |_, _| {}));
    let waits = WAITS.iter().map(|pair| check_calls(pair, "has waited", is_faulty));
    calls.chain(waits).chain(shares).chain(OTHERS.iter().map(check_other)).collect()
}

/// Tests the liveness checker with one row of `OTHERS`, which edits only the ground truth and has no calls.
fn check_other(
    (name, says, legal, illegal): &(&'static str, &'static str, TruthEdit, TruthEdit),
) -> PairResult {
    let check = |truth: &GroundTruth| check(&History::default(), truth);
    check_pair(["C12", name, says], GroundTruth::default(), legal, illegal, check)
}

/// Tests the liveness checker with one table row. It starts from twelve calls without a response, one each second,
/// edited by `base`. For the illegal variant, the checker has to report the text `says`.
fn check_calls(
    (name, legal, illegal): &(&'static str, LivenessEdit, LivenessEdit),
    says: &'static str,
    base: LivenessEdit,
) -> PairResult {
    let call = |second| RecordedCall {
        client: 0,
        life: 0,
        invoked: second * SECOND,
        returned: (second + 1) * SECOND,
        request: RecordedRequest::Range(RangeRequest::default()),
        outcome: CallOutcome::Unknown,
    };
    let mut checked =
        ((0..12).map(call).collect(), GroundTruth { rest: 20 * SECOND, ..GroundTruth::default() });
    base(&mut checked.0, &mut checked.1);
    let check = |(calls, truth): &(Vec<RecordedCall>, GroundTruth)| {
        check(&History { calls: calls.clone(), ..History::default() }, truth)
    };
    let edit =
        |edit: LivenessEdit| move |(calls, truth): &mut (Vec<RecordedCall>, GroundTruth)| edit(calls, truth);
    check_pair(["C12", name, says], checked, edit(*legal), edit(*illegal), check)
}
