//! The members with etcd's Raft. They run in the separate program `tests/compat/go/rawnodes`.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use bytes::Bytes;
use etchd_consensus::peer_wire;
use etchd_consensus::raft::Message;
use etchd_stdx::types::{LogIndex, Term};

use crate::outcome::Outcome;

/// The running program. It ends when its input ends.
pub(crate) struct RawNodes {
    process: Child,
    output: BufReader<ChildStdout>,
    /// Whether all its members use pre-vote.
    pub pre_vote: bool,
}

impl RawNodes {
    pub(crate) fn new(program: &str, pre_vote: bool) -> RawNodes {
        let mut command = Command::new(program);
        command.arg(format!("-pre-vote={pre_vote}")).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().unwrap_or_else(|error| panic!("{program}: {error}"));
        let output = BufReader::new(process.stdout.take().expect("it is piped"));
        RawNodes { process, output, pre_vote }
    }

    /// Delivers a message to a member.
    pub(crate) fn step(&mut self, id: u64, message: &Message) -> Result<Outcome, String> {
        let mut bytes = Vec::new();
        peer_wire::encode_message(message, &[], &mut bytes);
        self.command("step", id, 0, &bytes)
    }

    /// Sends a member a command of `rawnodes`.
    ///
    /// # Errors
    /// The impossible state that made etcd's Raft stop.
    pub(crate) fn command(
        &mut self,
        verb: &str,
        id: u64,
        number: u64,
        data: &[u8],
    ) -> Result<Outcome, String> {
        let mut command = format!("{verb} {id} {number} {}\n", data.len()).into_bytes();
        command.extend_from_slice(data);
        let input = self.process.stdin.as_mut().expect("it is piped");
        input.write_all(&command).expect("etcd's members listen");
        let (mut outcome, mut stopped) = (Outcome::default(), None);
        loop {
            let mut line = String::new();
            self.output.read_line(&mut line).expect("etcd's members answer");
            let (kind, rest) = line.trim_end().split_once(' ').unwrap_or((line.trim_end(), ""));
            let mut numbers = rest.split(' ').map_while(|word| word.parse::<u64>().ok());
            let mut number = || numbers.next().expect("a number");
            match kind {
                "done" => return stopped.map_or(Ok(outcome), Err),
                "stopped" => stopped = Some(format!("etcd's stopped: {rest}")),
                "state" => outcome.state = rest.to_owned(),
                "refused" => outcome.rejected = Some(rest.to_owned()),
                "snapshot" => outcome.snapshot = Some(number()),
                "read" => outcome.reads.push((number(), number())),
                "send" => {
                    let message =
                        peer_wire::decode_message(&self.bytes(number())).expect("our codec reads etcd's");
                    outcome.sent.push(message.expect("it may travel").message);
                }
                "append" | "log" => {
                    let entry =
                        peer_wire::decode_entry(&self.bytes(number())).expect("our codec reads etcd's");
                    let is_new = kind == "append";
                    if is_new { &mut outcome.appended } else { &mut outcome.start.entries }.push(entry);
                }
                "before" => outcome.start.before = (Term(number()), LogIndex(number())),
                "applied" => outcome.start.applied = LogIndex(number()),
                "hard" => {
                    let state = peer_wire::decode_hard_state(&self.bytes(number()));
                    outcome.start.hard_state = state.expect("our codec reads etcd's");
                }
                "conf" => {
                    let state = peer_wire::decode_conf_state(&self.bytes(number()));
                    outcome.start.conf_state = state.expect("our codec reads etcd's");
                }
                _ => panic!("etcd's members say {line:?}"),
            }
        }
    }

    fn bytes(&mut self, count: u64) -> Bytes {
        let mut bytes = vec![0; usize::try_from(count).expect("it fits")];
        self.output.read_exact(&mut bytes).expect("etcd's members answer");
        bytes.into()
    }
}
