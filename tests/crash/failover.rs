//! A three-member cluster that loses its leader.

use etchd_state::api::requests::EmptyRequest;

use super::client::{
    Client, Endpoint, KeyValue, everything, header, integer, keys, nested, path, put, revision,
    watch_everything,
};
use super::server::{Server, on};
use super::system::{Scratch, free_port};

/// Polls until one of these members reports that it is the leader, and returns its position.
fn await_leader(members: &[Server]) -> usize {
    let is_leader = |member: &Server| {
        let status = member.connect().unary(path::STATUS, &EmptyRequest).expect("a status");
        integer(&status, 4) == header(&status, 2)
    };
    for _ in 0..1_200 {
        if let Some(position) = members.iter().position(is_leader) {
            return position;
        }
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    panic!("no leader within a minute:\n{}", members[0].log());
}

/// Puts a key, and checks that it is the next event of the watch `stream`.
fn put_and_watch(member: &Server, key: &[u8], watcher: &mut Client, stream: u32) -> KeyValue {
    let response = member.connect().unary(path::PUT, &put(key, b"value")).expect("the put succeeds");
    let events = watcher.next_message(stream).expect("the watch delivers the put");
    let [event] = nested(&events, 11)[..] else { panic!("expected one event: {events:?}") };
    let written = KeyValue::decode(nested(event, 2)[0]);
    assert_eq!((&written.key[..], written.mod_revision), (key, revision(&response)));
    written
}

#[test]
fn writes_and_watches_survive_a_failover() {
    let scratch = Scratch::new("failover");
    let peers = [(); 3].map(|()| format!("http://127.0.0.1:{}", free_port()));
    let cluster = format!("m0={},m1={},m2={}", peers[0], peers[1], peers[2]);
    let start = |number: usize| {
        let (name, peer, port) = (format!("m{number}"), &peers[number], free_port());
        let mut command = on(&scratch.0.join(&name), port);
        command.args(["--name", &name, "--initial-cluster", &cluster]);
        command.args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]);
        // A stall of a busy machine must not cause an election while a put is in flight.
        command.args(["--election-timeout", "3000"]);
        Server::spawn(&mut command, Endpoint::Tcp(port))
    };
    let mut members: Vec<Server> = (0..3).map(start).collect();
    members.iter().for_each(Server::wait_ready);
    let number = await_leader(&members);
    let mut leader = members.remove(number);

    let mut watcher = members[0].connect();
    let stream = watcher.open(path::WATCH, &watch_everything()).expect("the watch opens");
    watcher.next_message(stream).expect("the watch is created");
    let before = put_and_watch(&members[1], b"1-before", &mut watcher, stream);

    leader.kill();
    leader.wait_exit();
    let after = put_and_watch(&members[await_leader(&members)], b"2-after", &mut watcher, stream);

    members.push(start(number));
    let expected = [before, after];
    for member in &members {
        member.wait_ready();
        let range = member.connect().unary(path::RANGE, &everything()).expect("the read succeeds");
        assert_eq!(keys(&range), expected);
    }
}
