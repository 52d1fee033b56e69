//! Tests of the arguments, and of cluster states that real processes cannot be held in.
//! `tests/compat/recovery/replace.py` runs whole replacements.

use super::*;
use crate::migrate::facts::{ComparisonResult, MemberReport};
use etchd_member::config::commands::line_of;
use etchd_state::usage::messages::ListedMember;
use etchd_tool::messages::StatusResponse;

/// Member 1 leads. Each word describes the member `mN`, with a letter for each of: down, behind, without a
/// leader, learner, not started, and a new member at the URL of `m3`.
fn cluster(words: &str) -> ClusterSurvey {
    let member = |(id, word): (u64, &str)| {
        let listed = ListedMember {
            id: if word.contains('n') { 9 } else { id },
            name: if word.contains('u') { String::new() } else { format!("m{id}") },
            peer_urls: vec![format!("http://m{id}:2380")],
            client_urls: Vec::new(),
            is_learner: word.contains('l'),
        };
        let response = MemberReport {
            endpoint: String::new(),
            status: StatusResponse { leader: u64::from(!word.contains('w')), ..StatusResponse::default() },
            report: None,
            is_behind: word.contains('b'),
            list: None,
            rejection: None,
        };
        SurveyedMember {
            listed,
            response: if word.contains(['d', 'u']) { Err("down".to_owned()) } else { Ok(response) },
        }
    };
    ClusterSurvey {
        members: (1..).zip(words.split(' ')).map(member).collect(),
        leader: u64::from(!words.starts_with('w')),
        managers: Vec::new(),
        leases: ComparisonResult::Unknown,
        users: ComparisonResult::Unknown,
        has_users: false,
        now: 0,
    }
}

fn check(saved: Option<&MemberReplacement>, cases: &[(&str, &str, &str)]) {
    for (members, arguments, expected) in cases {
        let options = parse_options(&line_of(&format!("member replace {arguments}")).unwrap()).unwrap();
        let step = format!("{:?}", plan::next_step(&cluster(members), saved, &options));
        assert!(step.contains(expected), "{members}, {arguments}: {step}");
    }
}

#[test]
fn a_member_is_removed_only_if_the_others_are_healthy() {
    check(
        None,
        &[
            ("- - d", "m3", "Remove("),
            ("- b d", "m3", "Transient(\"m2 has not caught up"),
            ("- w d", "m3", "Transient(\"m2 has no leader"),
            ("w w d", "m3", "Transient(\"the cluster has no leader"),
            ("w d d", "m3", "no quorum: 1 of 3"),
            ("- - d d -", "m3", "m4 does not respond"),
            ("- - d lu", "m3", "has not started"),
            ("- - d l", "m3", "--max-learners must be at least 2"),
            ("- - d ld", "m3 --id=3", "Remove("),
            ("- - -", "m3 --id=2", "--id does not match"),
            ("- l -", "m1 --id=1", "TransferLeadership { to: 3 }"),
            ("- l", "m1 --id=1", "the only voter"),
            ("- - l", "m3 --id=3", "is a learner"),
            ("- - d", "m3 --peer-urls=http://a:1,http://m2:2380", "m2 already uses"),
        ],
    );
}

#[test]
fn a_rerun_never_removes_another_member() {
    let peer_urls = vec!["http://m3:2380".to_owned()];
    let saved = MemberReplacement { name: "m3".to_owned(), old_id: 3, peer_urls, is_finished: false };
    check(
        Some(&saved),
        &[
            ("- d d", "m3", "m2 does not respond"),
            ("- -", "m3", "AddLearner("),
            ("- -", "m3 --peer-urls=http://a:1", "peer_urls: [\"http://a:1\"]"),
            ("- -", "m2 --id=2", "is unfinished"),
            ("- - nlu", "m3 --id=3", "AwaitStart(9)"),
            ("- - nlu", "m3 --peer-urls=http://a:1", "already added"),
            ("- - nlb", "m3", "CatchingUp"),
            ("- - nld", "m3", "does not respond"),
            ("- - nl", "m3 --id=9", "is unfinished"),
            ("- - nl", "m3", "Promote(9)"),
            ("- - n", "m3", "Finish {"),
            ("- - nd", "m3", "already replaced"),
            ("- - n", "m2 --id=2", "FinishOther("),
        ],
    );
    check(
        Some(&MemberReplacement { is_finished: true, ..saved }),
        &[
            ("- - n", "m3 --id=3", "Finish {"),
            ("- - n", "m3 --peer-urls=http://a:1", "already replaced"),
            ("- - nd", "m3", "add --id=9"),
            ("- - nd", "m3 --id=9", "Remove("),
            ("- -", "m3", "no member is named m3"),
        ],
    );
}

#[test]
fn invalid_arguments_are_named() {
    for (arguments, expected) in [
        ("", "expected replace NAME"),
        ("list", "run etcdctl member"),
        ("replace", "needs the NAME"),
        ("replace a b", "unexpected argument"),
        ("replace a --id=node3", "not a hexadecimal member ID"),
        ("replace a --peer-urls=node3:2380", "is not a URL"),
        ("replace a --peer-urls=", "is not a URL"),
    ] {
        let error = parse_options(&line_of(&format!("member {arguments}")).unwrap()).err().expect(arguments);
        assert!(error.contains(expected), "{arguments}: {error}");
    }
}
