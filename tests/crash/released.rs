//! Data directories that released versions have written. Each one opens, and has the content that its release
//! reported.
//!
//! `released/make.py` generates these fixtures, and its header says how. The directory of f66e28b is the
//! exception, because that version had no JSON gateway.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::client::exchange;
use super::server::{Server, bare_program, on};
use super::system::{Scratch, free_port};

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/crash/released")
}

/// Sends a request to the JSON gateway and returns the response.
fn http_get(port: u16, path: &str, body: &Value, token: Option<&str>) -> Value {
    let (body, token) = (body.to_string(), token.map(|token| format!("Authorization: {token}\r\n")));
    let length = body.len();
    let request = format!(
        "POST /v3/{path} HTTP/1.1\r\nHost: etchd\r\nConnection: close\r\nContent-Length: {length}\r\n{}\r\n{body}",
        token.unwrap_or_default()
    );
    let response = exchange(port, &request);
    let (_, response) = response.split_once("\r\n\r\n").expect("there is a head");
    serde_json::from_str(response).unwrap_or_else(|error| panic!("{path}: {error} in {response}"))
}

/// The part of a response that is stable across restarts. Terms, remaining lease TTLs and client URLs are removed.
/// An error keeps its code and message.
fn lasting(response: &Value) -> Value {
    match response {
        Value::Object(fields) => {
            let lasts = |name: &str| !["raft_term", "TTL", "clientURLs", "error", "details"].contains(&name);
            fields
                .iter()
                .filter(|(name, _)| lasts(name))
                .map(|(name, value)| (name.clone(), lasting(value)))
                .collect()
        }
        Value::Array(values) => values.iter().map(lasting).collect(),
        other => other.clone(),
    }
}

fn opens(name: &str) {
    let scratch = Scratch::new("released");
    let packed = directory().join(format!("{name}.tar.gz"));
    let unpacked = Command::new("tar").arg("-xzf").arg(&packed).arg("-C").arg(&scratch.0).status();
    assert!(unpacked.expect("there is a tar").success());
    let data = scratch.0.join("data");
    let reported = fs::read_to_string(directory().join(format!("{name}.json"))).expect("is there");
    let reported: Value = serde_json::from_str(&reported).expect("is JSON");
    let responses = reported["answers"].as_array().expect("is a list");
    assert!(!responses.is_empty());

    // The second start reads what the first one has written.
    for life in 1..=2 {
        let inspected = bare_program().arg("inspect").arg(&data).output().expect("the program starts");
        let verdict = String::from_utf8_lossy(&inspected.stdout).into_owned();
        assert!(inspected.status.success() && verdict.contains("verdict      good"), "{name}: {verdict}");

        let port = free_port();
        let server = Server::start_with(on(&data, port).args(["--name", "released"]), port);
        let token = reported["password"].as_str().map(|password| {
            let response =
                http_get(port, "auth/authenticate", &json!({"name": "root", "password": password}), None);
            response["token"].as_str().unwrap_or_else(|| panic!("{name}: {response}")).to_owned()
        });
        for query in responses {
            let (path, body) = (query["path"].as_str().expect("is text"), &query["body"]);
            let response = http_get(port, path, body, token.as_deref());
            assert_eq!(lasting(&response), lasting(&query["answer"]), "{name}, life {life}: {path} {body}");
        }
        server.stop();
        // Releases up to 41adab2 have left a plain file `member` here.
        assert!(data.join("member/wal").is_dir() && data.join("member/snap/db").is_dir(), "{name}");
    }
}

#[test]
fn the_data_of_each_release_opens_whole() {
    let files =
        fs::read_dir(directory()).expect("is there").map(|entry| entry.expect("is there").file_name());
    let names = files.filter_map(|file| Some(file.to_str()?.strip_suffix(".tar.gz")?.to_owned()));
    let names: BTreeSet<String> = names.collect();
    let released = [
        "f66e28b",
        "41adab2",
        "41adab2-auth",
        "aa04e77",
        "aa04e77-auth",
        "4ca0951",
        "4ca0951-auth",
        "manifest-3",
        "0.5.0",
        "0.5.0-auth",
        "0.6.0",
        "0.6.0-auth",
        "0.7.0",
        "0.7.0-auth",
    ];
    assert!(released.iter().all(|name| names.contains(*name)), "{names:?}");
    names.iter().for_each(|name| opens(name));
}
