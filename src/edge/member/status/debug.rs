//! The `/debug/vars` and `/debug/pprof/` endpoints. As in etcd, they are served on the client URLs, but not on
//! `--listen-metrics-urls`.

use std::time::Duration;

use serde_json::{Map, Value, json};

use super::http::{EndpointResponse, HttpStep};
use super::metrics::ProcessStats;
use crate::config::options::is_password;
use etchd_consensus::raft::RaftStatus;
use etchd_platform::profile;

/// The default duration of a profile, as in Go.
const PROFILE_SECONDS_DEFAULT: u64 = 30;
/// The maximum duration of a profile.
const PROFILE_SECONDS_MAX: u64 = 600;

const TEXT: (&str, &str) = ("Content-Type", "text/plain; charset=utf-8");

/// Go's profiles that describe its runtime.
const PROFILES_OF_GO: [&str; 7] = ["allocs", "block", "goroutine", "heap", "mutex", "threadcreate", "trace"];

const INDEX: &str = "<html>
<head>
<title>/debug/pprof/</title>
</head>
<body>
<h1>/debug/pprof/</h1>
<ul>
<li><a href='profile?seconds=30'>profile</a>: the CPU time of each function. Set the duration with <code>seconds</code>, and view
the result with <code>go tool pprof</code>.</li>
<li><a href='cmdline'>cmdline</a>: this server's command line.</li>
</ul>
</body>
</html>
";

/// Routes a request under `/debug/`. Returns `None` for an unknown path.
pub(super) fn route_debug(method: &str, path: &str, query: &str) -> Option<HttpStep> {
    if path == "/debug/vars" {
        return Some(if method == "GET" {
            HttpStep::NeedsVars
        } else {
            HttpStep::Response(EndpointResponse::not_allowed("GET"))
        });
    }
    let below = path.strip_prefix("/debug/pprof")?;
    if !profile::is_enabled() {
        return None;
    }
    let Some(profile) = below.strip_prefix('/') else {
        let moved = EndpointResponse::new(307, vec![("Location", "/debug/pprof/")], Vec::new());
        return below.is_empty().then_some(HttpStep::Response(moved));
    };
    let text = |code, text: String| {
        Some(HttpStep::Response(EndpointResponse::new(code, vec![TEXT], text.into_bytes())))
    };
    match profile {
        "" => {
            let html = ("Content-Type", "text/html; charset=utf-8");
            Some(HttpStep::Response(EndpointResponse::new(200, vec![html], INDEX)))
        }
        "profile" => match profile_seconds(query) {
            seconds if seconds > PROFILE_SECONDS_MAX => {
                text(400, format!("a profile can't last longer than {PROFILE_SECONDS_MAX} seconds\n"))
            }
            seconds => Some(HttpStep::NeedsProfile(Duration::from_secs(seconds))),
        },
        // As in Go, the arguments are separated by NUL bytes.
        "cmdline" => text(200, redacted_arguments().join("\0")),
        // This server's profiles are already symbolized.
        "symbol" => text(200, "num_symbols: 0\n".to_owned()),
        name if PROFILES_OF_GO.contains(&name) => text(
            501,
            format!(
                "there is no profile {name:?}, because this server has no Go runtime: see /debug/pprof/ for the available profiles\n"
            ),
        ),
        _ => text(404, "Unknown profile\n".to_owned()),
    }
}

/// The `seconds` parameter of the query. As in Go, anything but a positive number means the default.
fn profile_seconds(query: &str) -> u64 {
    let given = query.split('&').find_map(|pair| pair.strip_prefix("seconds="));
    given
        .and_then(|given| given.parse().ok())
        .filter(|seconds| *seconds > 0)
        .unwrap_or(PROFILE_SECONDS_DEFAULT)
}

/// The response with a profile, or with the reason why there is none.
pub fn profile_response(result: Result<Vec<u8>, String>) -> EndpointResponse {
    match result {
        Ok(profile) => {
            let kind = ("Content-Type", "application/octet-stream");
            let file = ("Content-Disposition", "attachment; filename=\"profile\"");
            EndpointResponse::new(200, vec![kind, file], profile)
        }
        Err(reason) => {
            let text = format!("Could not enable CPU profiling: {reason}\n");
            EndpointResponse::new(500, vec![TEXT], text.into_bytes())
        }
    }
}

/// The response to `/debug/vars`.
pub fn vars_response(text: String) -> EndpointResponse {
    EndpointResponse::new(200, vec![("Content-Type", "application/json; charset=utf-8")], text.into_bytes())
}

/// The text of `/debug/vars` in the form of Go's package `expvar`, with the names that etcd has there.
/// `process` is `None` if `/proc` cannot be read.
pub fn render(process: Option<&ProcessStats>, raft: &RaftStatus) -> String {
    let mut vars = vec![("cmdline", json!(redacted_arguments()))];
    if let Some(process) = process {
        vars.push(("file_descriptor_limit", json!(process.descriptors_max)));
        // The resident memory, and its anonymous part as the heap. There is no garbage collector.
        let (all, data) = (process.resident_bytes, process.data_bytes);
        let memory = json!({"Alloc": data, "Sys": all, "HeapAlloc": data, "HeapSys": data, "NumGC": 0, "PauseTotalNs": 0});
        vars.push(("memstats", memory));
    }
    vars.push(("raft.status", raft_status(raft)));
    let lines: Vec<String> = vars.into_iter().map(|(name, value)| format!("{:?}: {value}", name)).collect();
    format!("{{\n{}\n}}\n", lines.join(",\n"))
}

/// The `raft.status` variable as JSON, with etcd's field names.
fn raft_status(raft: &RaftStatus) -> Value {
    let id = |id: u64| format!("{id:x}");
    let progress: Map<String, Value> = raft
        .progress
        .iter()
        .map(|one| (id(one.member), json!({"match": one.matched, "next": one.next, "state": one.state})))
        .collect();
    json!({
        "id": id(raft.member),
        "term": raft.term,
        "vote": id(raft.vote),
        "commit": raft.committed,
        "lead": id(raft.leader),
        "raftState": raft.role,
        "applied": raft.applied,
        "progress": progress,
        "leadtransferee": id(raft.transferee),
    })
}

/// The arguments of this process, with secrets redacted.
fn redacted_arguments() -> Vec<String> {
    let all = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned());
    without_secrets(all)
}

/// Redacts the values of secret flags, and credentials in URLs.
fn without_secrets(arguments: impl Iterator<Item = String>) -> Vec<String> {
    const HIDDEN: &str = "[hidden]";
    let is_secret = |name: &str, value: &str| name == "discovery-token" || is_password(name, value);
    // The flag whose value the next argument may be.
    let mut previous = String::new();
    arguments
        .map(|argument| {
            if is_secret(&std::mem::take(&mut previous), &argument) {
                return HIDDEN.to_owned();
            }
            let flag = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-')).unwrap_or_default();
            match flag.split_once('=') {
                Some((name, value)) if is_secret(name, value) => return format!("--{name}={HIDDEN}"),
                Some(_) => {}
                None => flag.clone_into(&mut previous),
            }
            without_logins(&argument)
        })
        .collect()
}

/// Replaces `user:password` with `[hidden]` in each URL of a comma-separated list.
fn without_logins(text: &str) -> String {
    let urls = text.split(',').map(|url| {
        let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
        let authority = rest.find(['/', '?', '#']).unwrap_or(rest.len());
        match rest[..authority].rfind('@') {
            Some(end) => format!("{scheme}://[hidden]{}", &rest[end..]),
            None => url.to_owned(),
        }
    });
    urls.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_consensus::raft::MemberProgress;

    #[test]
    fn secrets_are_hidden() {
        let hidden = |words: &str| without_secrets(words.split(' ').map(str::to_owned)).join(" ");
        for (given, shown) in [
            (
                "etchd --name a -discovery-password=x=y --discovery-user u",
                "etchd --name a --discovery-password=[hidden] --discovery-user u",
            ),
            (
                "--discovery-password x --name --discovery-password",
                "--discovery-password [hidden] --name --discovery-password",
            ),
            (
                "--discovery-user u:x --discovery-user=u:x",
                "--discovery-user [hidden] --discovery-user=[hidden]",
            ),
            ("-discovery-token --name", "-discovery-token [hidden]"),
            (
                "--discovery-endpoints=http://a:b@c:1,d:2,http://u:p@e:3/x@y",
                "--discovery-endpoints=http://[hidden]@c:1,d:2,http://[hidden]@e:3/x@y",
            ),
            ("--initial-cluster=a=http://b:2380", "--initial-cluster=a=http://b:2380"),
        ] {
            assert_eq!(hidden(given), shown);
        }
    }

    #[test]
    fn variables_have_the_form_of_go() {
        let progress = vec![MemberProgress { member: 0x1f, matched: 4, next: 5, state: "StateReplicate" }];
        let raft = RaftStatus {
            member: 0x1f,
            term: 2,
            vote: 0x1f,
            committed: 4,
            leader: 0x1f,
            role: "StateLeader",
            applied: 4,
            progress,
            transferee: 0,
        };
        let text = render(Some(&ProcessStats { descriptors_max: 20_000, ..ProcessStats::default() }), &raft);
        let vars: Value = serde_json::from_str(&text).expect("is JSON");
        assert!(text.starts_with("{\n\"cmdline\": [") && text.ends_with("}\n}\n"), "{text}");
        assert_eq!(vars["file_descriptor_limit"], 20_000);
        assert_eq!(vars["raft.status"]["id"], "1f");
        assert_eq!(vars["raft.status"]["leadtransferee"], "0");
        assert_eq!(
            vars["raft.status"]["progress"]["1f"],
            json!({"match": 4, "next": 5, "state": "StateReplicate"})
        );
        assert!(vars["memstats"]["Alloc"].is_u64());
    }

    #[test]
    fn the_time_of_a_profile_is_read_as_in_go() {
        for (query, expected) in
            [("", 30), ("seconds=5", 5), ("a=1&seconds=2", 2), ("seconds=0", 30), ("seconds=x", 30)]
        {
            assert_eq!(profile_seconds(query), expected, "{query}");
        }
    }
}
