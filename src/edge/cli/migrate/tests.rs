//! Tests of the advice on synthetic clusters. `tests/compat/migration/shadows.py` follows the advice on real ones.

use super::advice::MigrationStage;
use super::facts::{ClusterSurvey, ComparisonResult, MemberReport, SurveyedMember};
use super::*;
use etchd_member::config::commands::line_of;
use etchd_state::shadow::{ShadowReport, ShadowVerdict};
use etchd_state::usage::messages::ListedMember;
use etchd_stdx::text::quoted;
use etchd_tool::messages::StatusResponse;

const NOW: u64 = 1_000_000;
const PROVEN: ShadowVerdict = ShadowVerdict {
    equal: 300,
    different: 0,
    unknown: 0,
    equal_revision: 9_000,
    equal_revisions: 8_000,
    equal_milliseconds: 25 * 3_600_000,
    last_equal_time: NOW - 60,
    snapshot_time: 0,
    different_revision: 0,
    different_time: 0,
    disputed_revision: 0,
};

/// A cluster with one member per letter, led by the first: `e` is an etcd voter, `h` an etchd voter, `s` a shadow,
/// `l` an etcd learner, `n` a learner that has never run, and `x` an unresponsive voter.
fn cluster(letters: &str) -> ClusterSurvey {
    let member = |(letter, id): (char, u64)| {
        let listed = ListedMember {
            id,
            name: if letter == 'n' { String::new() } else { format!("m{id}") },
            peer_urls: vec![format!("http://h{id}:2380")],
            client_urls: vec![format!("http://h{id}:2379")],
            is_learner: "sln".contains(letter),
        };
        let report = ShadowReport {
            verdict: (letter == 's').then_some(PROVEN),
            cluster_version: "3.5.0".into(),
            keeps_cluster_version: true,
            ..ShadowReport::default()
        };
        let response = MemberReport {
            endpoint: format!("h{id}:2379"),
            status: StatusResponse {
                version: "3.5.37".into(),
                db_size_in_use: 1 << 30,
                ..StatusResponse::default()
            },
            report: "hs".contains(letter).then_some(report),
            is_behind: false,
            list: None,
            rejection: None,
        };
        SurveyedMember {
            listed,
            response: if "nx".contains(letter) { Err("refused".into()) } else { Ok(response) },
        }
    };
    let mut members: Vec<SurveyedMember> = letters.chars().zip(1..).map(member).collect();
    let list: Vec<ListedMember> = members.iter().map(|member| member.listed.clone()).collect();
    for response in members.iter_mut().filter_map(|member| member.response.as_mut().ok()) {
        response.list = Some(list.clone());
    }
    ClusterSurvey {
        members,
        leader: 1,
        managers: Vec::new(),
        leases: ComparisonResult::Equal,
        users: ComparisonResult::Equal,
        has_users: false,
        now: NOW,
    }
}

fn response_of(facts: &mut ClusterSurvey, nth: usize) -> &mut MemberReport {
    facts.members[nth].response.as_mut().unwrap()
}

fn verdict(facts: &mut ClusterSurvey) -> &mut ShadowVerdict {
    response_of(facts, 3).report.as_mut().unwrap().verdict.as_mut().unwrap()
}

/// The stage, the exit code, and the text without its line breaks.
fn reported(facts: &ClusterSurvey, flags: &str) -> (MigrationStage, i32, String) {
    let advice =
        MigrationAdvice::new(facts, &parse_options(&line_of(&format!("migrate {flags}")).unwrap()).unwrap());
    let text = output::text(facts, &advice);
    assert!(text.lines().all(|line| line.len() <= 80 || line.contains("--initial-cluster=")), "{text}");
    (
        advice.stage,
        advice.exit_code(),
        text.split_whitespace().filter(|word| *word != "\\").collect::<Vec<_>>().join(" "),
    )
}

#[test]
fn each_stage_has_its_next_step() {
    for (letters, flags, stage, code, said) in [
        (
            "eee",
            "",
            MigrationStage::NoShadow,
            0,
            "ETCDCTL_ENDPOINTS=h1:2379 etcdctl member add shadow --learner",
        ),
        ("eeen", "", MigrationStage::CatchingUp, 3, "m3=http://h3:2380,shadow=http://h4:2380"),
        ("eees", "--after 72h", MigrationStage::Comparing, 3, "equal for another 47 hours"),
        ("eees", "--after 72h", MigrationStage::Comparing, 3, "otherwise once per hour"),
        (
            "ehes",
            "",
            MigrationStage::Mixed,
            0,
            "`kubeadm join` needs. Before you join a node, remove the shadow",
        ),
        ("eees", "", MigrationStage::Ready, 0, "Replace m2, which is a follower."),
        ("ehes", "--after 72h", MigrationStage::Mixed, 0, "Replace m3, which is a follower."),
        ("ehh", "", MigrationStage::Mixed, 0, "Replace m1, which is the leader."),
        ("hhhs", "", MigrationStage::Mixed, 0, "etcdctl member remove 4"),
        ("hhh", "", MigrationStage::Done, 0, "All members are etchd."),
        ("es", "", MigrationStage::Ready, 0, "is unavailable while a voter is being replaced"),
        ("hhhs", "--back", MigrationStage::Ready, 0, "etcdctl member remove 4"),
        ("hhh", "--back", MigrationStage::Ready, 0, "Replace m2, which is a follower, with etcd 3.5"),
        ("hee", "--back", MigrationStage::Mixed, 0, "ETCDCTL_ENDPOINTS=h2:2379 etcdctl member remove 1"),
        ("hh", "--back", MigrationStage::Mixed, 1, "A voter seems to be missing."),
        ("hhh", "--back --voters 4", MigrationStage::Mixed, 1, "A voter seems to be missing."),
        (
            "hh",
            "--back --voters 2",
            MigrationStage::Ready,
            0,
            "member remove 2 # On the machine of m2: # Stop",
        ),
        (
            "hhh",
            "--back",
            MigrationStage::Ready,
            0,
            "# Stop the server. # Here: ETCDCTL_ENDPOINTS=h1:2379 etcdctl member remove 2",
        ),
        ("hhn", "--back", MigrationStage::Mixed, 3, "m2=http://h2:2380,\"$NAME\"=http://h3:2380"),
        ("hhl", "--back", MigrationStage::Mixed, 0, "etcdctl member promote 3"),
        ("h", "--back", MigrationStage::Ready, 0, "=http://h1:2380 && mv -T"),
        ("hhh", "--back", MigrationStage::Ready, 0, "Add --in-place"),
        (
            "hhh",
            "--back --in-place",
            MigrationStage::Ready,
            0,
            "m2: # Stop the server. etchd rollback --to=3.5",
        ),
        ("hh", "--back --in-place", MigrationStage::Ready, 0, "The cluster is unavailable meanwhile."),
        ("eee", "--back", MigrationStage::Done, 0, "All members are etcd."),
    ] {
        let (found, exit, text) = reported(&cluster(letters), flags);
        assert!(
            (found, exit) == (stage, code) && text.contains(said),
            "{letters} {flags}: {found:?} {exit} {text}"
        );
    }
}

#[test]
fn no_member_is_named_while_something_is_wrong_or_missing() {
    type Change = fn(&mut ClusterSurvey);
    let cases: [(&str, Change, i32, &str); 25] = [
        (
            "eee",
            |facts| response_of(facts, 2).status.version = "3.6.13".into(),
            1,
            "are 3.5.33, 3.6.14 or 3.7.1. Upgrade",
        ),
        (
            "ehhs",
            |facts| response_of(facts, 2).report.as_mut().unwrap().keeps_cluster_version = false,
            1,
            "m3 will upgrade the cluster version",
        ),
        (
            "hhh",
            |facts| response_of(facts, 2).rejection = Some("timed out".into()),
            1,
            "m3 failed to serve a client",
        ),
        (
            "eee",
            |facts| response_of(facts, 0).status.errors.push("memberID:9  alarm:NOSPACE".into()),
            1,
            "left over from a removed member",
        ),
        (
            "eees",
            |facts| response_of(facts, 3).list.as_mut().unwrap()[1].is_learner = true,
            1,
            "2 is a learner at http://h2:2380 according to m4",
        ),
        (
            "eee",
            |facts| drop(response_of(facts, 1).list.as_mut().unwrap().pop()),
            1,
            "according to m1, m3; but unknown according to m2.",
        ),
        ("eexs", |_| {}, 1, "m3 is not responding (refused)"),
        ("eeel", |_| {}, 1, "m4 is a learner but not a shadow"),
        ("ehen", |_| {}, 1, "The learner 4 is not responding"),
        ("eees", |facts| facts.leader = 0, 1, "no leader"),
        ("eee", |facts| facts.managers.push("k3s"), 1, "k3s manages this cluster"),
        (
            "eees",
            |facts| response_of(facts, 1).status.version = "3.4.37".into(),
            1,
            "Upgrade the cluster to 3.5",
        ),
        ("eees", |facts| response_of(facts, 1).status.version = "3.8.0".into(), 1, "m2 is etcd 3.8.0"),
        (
            "eees",
            |facts| response_of(facts, 0).status.errors.push("memberID:2 alarm:NOSPACE".into()),
            1,
            "NOSPACE alarm is active. Delete keys",
        ),
        (
            "eees",
            |facts| response_of(facts, 3).status.errors.push("no space in memory".into()),
            1,
            "m4 reports: no space in memory",
        ),
        (
            "eees",
            |facts| response_of(facts, 0).status.downgrade_info.enabled = true,
            1,
            "downgrade is in progress",
        ),
        (
            "eees",
            |facts| facts.members[3].listed.is_learner = false,
            1,
            "m4 runs with --shadow, but is a voter",
        ),
        ("ehes", |facts| verdict(facts).different = 1, 1, "Do not migrate"),
        ("eees", |facts| verdict(facts).disputed_revision = 7, 1, "differ among themselves at revision 7"),
        ("eees", |facts| facts.leases = ComparisonResult::Different, 1, "The leases of m4 differ"),
        ("eees", |facts| facts.users = ComparisonResult::Unknown, 3, "The users could not be compared"),
        (
            "eees",
            |facts| facts.members[3].response = Err("h4: etcdserver: user name is empty".into()),
            1,
            "m4 requires authentication",
        ),
        ("eees", |facts| verdict(facts).equal = 0, 3, "No comparison has found equal data"),
        ("eees", |facts| facts.now += 3 * 3_600, 3, "No comparison could be made for 3 hours"),
        ("ehes", |facts| response_of(facts, 1).is_behind = true, 3, "m2 is catching up"),
    ];
    for (letters, change, code, said) in cases {
        let mut facts = cluster(letters);
        change(&mut facts);
        let (_, exit, text) = reported(&facts, "");
        assert!(exit == code && text.contains(said) && !text.contains(" next "), "{said}: {exit} {text}");
    }
}

#[test]
fn a_wrong_list_leads_to_no_advice_about_the_real_voters() {
    let mut facts = cluster("hee");
    for nth in [1, 2] {
        facts.members[nth].listed.is_learner = true;
        response_of(&mut facts, 0).list.as_mut().unwrap()[nth].is_learner = true;
    }
    let (_, exit, text) = reported(&facts, "");
    assert!(
        exit == 1 && text.contains("different member lists") && !text.contains("member remove"),
        "{text}"
    );
}

#[test]
fn an_older_etcd_is_in_the_way_only_before_the_first_voter_is_replaced() {
    for (letters, version, has_users, flags, code, is_reported) in [
        ("eees", "3.5.35", true, "", 1, true),
        ("eees", "3.5.35", false, "", 0, false),
        ("eees", "3.5.36", true, "", 0, false),
        ("eees", "3.7.0-rc.0", false, "", 1, true),
        ("eees", "3.6.4", true, "--allow-older-etcd", 0, true),
        ("ehes", "3.6.4", true, "", 0, true),
        ("es", "3.6.4", true, "", 0, true),
        ("ehh", "3.6.4", true, "--back", 0, true),
    ] {
        let mut facts = ClusterSurvey { has_users, ..cluster(letters) };
        response_of(&mut facts, 0).status.version = version.into();
        let (_, exit, text) = reported(&facts, flags);
        let names_it = text.contains(&format!("etcd {version} applies requests that etchd rejects"));
        assert_eq!((exit, names_it), (code, is_reported), "{letters} {version} {flags}: {text}");
    }
}

#[test]
fn an_etcd_that_rejects_users_after_a_snapshot_is_restarted() {
    let restarts = |letters, version: &str, rejection: Option<&str>| {
        let mut facts = ClusterSurvey { has_users: true, ..cluster(letters) };
        response_of(&mut facts, 2).status.version = version.into();
        response_of(&mut facts, 2).rejection = rejection.map(str::to_owned);
        let (stage, exit, text) = reported(&facts, "--back");
        (stage, exit, text.contains("of m3: # Stop the server. etcd $FLAGS #"))
    };
    let rejection = Some("etcdserver: invalid auth token");
    assert_eq!(restarts("hhl", "3.5.5", None), (MigrationStage::Mixed, 0, true));
    assert_eq!(restarts("hhl", "3.5.6", None), (MigrationStage::Mixed, 0, false));
    assert_eq!(restarts("eee", "3.5.1", rejection), (MigrationStage::Mixed, 0, true));
    assert_eq!(restarts("eee", "3.5.6", rejection), (MigrationStage::Done, 1, false));
}

#[test]
fn a_learner_of_etchd_is_in_the_way_only_where_its_place_is_needed() {
    for (letters, flags, code) in [("hhhs", "", 0), ("ehes", "", 0), ("eees", "", 1), ("hhhs", "--back", 1)] {
        let mut facts = cluster(letters);
        response_of(&mut facts, 3).report.as_mut().unwrap().verdict = None;
        assert_eq!(reported(&facts, flags).1, code, "{letters} {flags}");
    }
}

#[test]
fn the_quota_warning_allows_for_the_larger_database_of_etcd() {
    for (letters, flags, percent, warns) in [
        ("hhh", "--back --in-place", 44, false),
        ("hhh", "--back --in-place", 45, true),
        ("hhh", "--back", 45, true),
        ("ehh", "--back", 89, false),
        ("ehh", "--back", 90, true),
        ("hee", "", 89, false),
        ("hee", "", 90, true),
    ] {
        let mut facts = cluster(letters);
        let status = &mut response_of(&mut facts, 0).status;
        (status.db_size, status.db_size_quota) = (percent, 100);
        let text = reported(&facts, flags).2;
        assert_eq!(text.contains("--quota-backend-bytes"), warns, "{letters} {flags} {percent}: {text}");
    }
}

#[test]
fn names_are_text_and_passwords_are_not_printed() {
    let mut facts = cluster("hhh");
    facts.members[1].listed.name = "a'; b\n\x1b[2J".into();
    let (_, _, text) = reported(&facts, "--back --user root:secret --cacert $ca");
    assert!(
        text.contains("--cacert='$ca' --user=root member add")
            && !text.contains("secret")
            && !text.contains('\x1b'),
        "{text}"
    );
    for name in ["plain", "", "$(a) `b` \"c\"", "~", "it's\n\x1b\\ é1"] {
        let script = format!("printf %s {}", quoted(name));
        let echoed = std::process::Command::new("bash").args(["-c", &script]).output().expect("bash runs");
        assert_eq!(String::from_utf8_lossy(&echoed.stdout), name);
    }
}

#[test]
fn what_changes_while_it_is_compared_is_neither_equal_nor_different() {
    let mut changing = 0;
    let changes = || {
        changing += 1;
        Ok((changing, 0))
    };
    assert_eq!(survey::compare(changes), ComparisonResult::Unknown);
    assert_eq!(survey::compare(|| Ok((1, 2))), ComparisonResult::Different);
    assert_eq!(survey::compare(|| Ok((2, 2))), ComparisonResult::Equal);
}

#[test]
fn a_host_that_is_no_valid_server_name_is_an_obstacle() {
    let obstacles = |url: &str, stage, goes_back| {
        let mut facts = cluster("eee");
        facts.members[1].listed.peer_urls = vec![url.to_owned()];
        facts.members[2].listed.client_urls = vec![url.to_owned()];
        obstacles::obstacles(&facts, None, stage, goes_back)
    };
    let found = obstacles("https://etcd.1:2380", MigrationStage::NoShadow, false);
    assert!(
        matches!(&found[..], [peer, client] if peer.contains("member update 2") && client.starts_with("m3"))
    );
    for url in ["http://etcd.1:2380", "https://etcd-1.:2380", "https://10.0.0.1:2380", "https://[::1]:2380"] {
        assert_eq!(obstacles(url, MigrationStage::NoShadow, false), [""; 0], "{url}");
    }
    assert_eq!(obstacles("https://etcd.1:2380", MigrationStage::Mixed, true), [""; 0], "etcd accepts it");
}
