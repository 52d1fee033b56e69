//! The node's questions to other members, which share a few connections.
//!
//! Each kind of question has connections of its own, so that a slow answer, such as a hash, holds up no
//! keepalive. Questions with short answers are pipelined (RFC 9112, section 9.3.2).

use std::collections::VecDeque;
use std::time::Duration;

use super::calls::{Call, CallFailed, Purpose, Reply};
use super::connections::Role;
use super::questions::{Kind, Question};
use super::{ConnectionId, Effect, Peers};
use crate::peer_wire::Sink;
use crate::raft::MemberId;
use etchd_stdx::limits::peers::{
    CALL_IDLE_SECONDS, PIPELINED_BUSY, PIPELINED_MAX, QUESTION_CONNECTIONS_MAX, REDIAL_MILLISECONDS,
};
use etchd_stdx::time::Monotonic;

/// Identifies a question to another member. An id is never used for another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QuestionId(u64);

/// The connections for one kind of question to one member. A pool exists as long as it has a connection.
#[derive(Debug, Default)]
pub(super) struct Pool {
    /// The open connections, each with its unanswered questions in their order.
    open: Vec<(ConnectionId, VecDeque<QuestionId>)>,
    opening: Option<ConnectionId>,
    /// No further connection is opened before this time.
    dial_at: Monotonic,
    /// Questions for which no connection has room, each with the time at which it is given up.
    waiting: VecDeque<(QuestionId, Monotonic, Question)>,
}

impl Peers {
    /// Asks a member a question. Exactly one [`Effect::Answered`] follows.
    pub fn ask(&mut self, now: Monotonic, to: MemberId, question: Question) -> QuestionId {
        self.last_question.0 += 1;
        let (id, kind) = (self.last_question, question.kind());
        if self.members.contains_key(&to) {
            let until = now + self.call_timeout();
            self.pools.entry((to, kind)).or_default().waiting.push_back((id, until, question));
            self.send_questions(now, to, kind);
        } else {
            self.fail_questions([id], CallFailed::Lost);
        }
        id
    }

    /// Gives up the questions that only a leader answers, because the leader has changed. The former one may be
    /// silent, and its connections would then hold them for seconds.
    pub fn withdraw_questions(&mut self, now: Monotonic) {
        let pools = self.pools.iter().filter(|((_, kind), _)| kind.is_for_leader());
        let connections = pools.flat_map(|(_, pool)| pool.open.iter().map(|(id, _)| *id).chain(pool.opening));
        for connection in connections.collect::<Vec<_>>() {
            self.close(now, connection);
        }
    }

    /// Puts the waiting questions on the connections that have the fewest, and opens another one if all are busy.
    fn send_questions(&mut self, now: Monotonic, to: MemberId, kind: Kind) {
        let (busy, most) = if kind.is_pipelined() { (PIPELINED_BUSY, PIPELINED_MAX) } else { (1, 1) };
        loop {
            let pool = self.pools.get_mut(&(to, kind)).expect("it has a question or a connection");
            let Some((_, until, _)) = pool.waiting.front() else { return };
            if *until <= now {
                let late = pool.waiting.pop_front().map(|(id, ..)| id);
                self.fail_questions(late, CallFailed::Lost);
                continue;
            }
            let may_grow = pool.opening.is_none() && pool.open.len() < QUESTION_CONNECTIONS_MAX;
            if may_grow && pool.dial_at <= now && pool.open.iter().all(|(_, asked)| asked.len() >= busy) {
                self.open_for_questions(now, to, kind);
                continue;
            }
            let free = pool.open.iter_mut().filter(|(_, asked)| asked.len() < most);
            let Some((connection, asked)) = free.min_by_key(|(_, asked)| asked.len()) else { return };
            let (id, _, question) = pool.waiting.pop_front().expect("it was just seen");
            asked.push_back(id);
            let (connection, is_first) = (*connection, asked.len() == 1);
            let request = self.request(&self.connections[&connection].url, &question.http_request());
            self.touch(connection).output.buffer().extend_from_slice(&request);
            if is_first {
                self.expect_answer(now, connection, Some(kind));
            }
        }
    }

    fn open_for_questions(&mut self, now: Monotonic, to: MemberId, kind: Kind) {
        let url = self.members[&to].urls.pick().to_owned();
        let call = Call::new(Purpose::Ask { to, kind }, now, self.call_timeout());
        let connection = self.dial(now, &url, Vec::new(), Role::Calling(call));
        let pool = self.pools.get_mut(&(to, kind)).expect("it has a question");
        (pool.opening, pool.dial_at) = (Some(connection), now + Duration::from_millis(REDIAL_MILLISECONDS));
    }

    /// Sets the time at which a connection is given up. `awaited` is the kind of its unanswered questions, if it has any.
    fn expect_answer(&mut self, now: Monotonic, connection: ConnectionId, awaited: Option<Kind>) {
        let patience = match awaited {
            None => Duration::from_secs(CALL_IDLE_SECONDS),
            // A keepalive then has time left for another connection.
            Some(kind) if kind.is_pipelined() => self.config.timeouts.read.max(self.config.election_timeout),
            Some(_) => self.call_timeout(),
        };
        let Role::Calling(call) = &mut self.touch(connection).role else { unreachable!("pools have calls") };
        call.until = now + patience;
    }

    /// Handles a connection for questions that is open now.
    pub(super) fn begin_questions(
        &mut self,
        now: Monotonic,
        connection: ConnectionId,
        to: MemberId,
        kind: Kind,
    ) {
        let pool = self.pools.get_mut(&(to, kind)).expect("it has a connection");
        pool.opening = None;
        pool.open.push((connection, VecDeque::new()));
        self.expect_answer(now, connection, None);
        self.send_questions(now, to, kind);
    }

    /// Handles the next response on a connection for questions. `is_last` says that the other side takes no more.
    pub(super) fn handle_reply(
        &mut self,
        now: Monotonic,
        connection: ConnectionId,
        (to, kind): (MemberId, Kind),
        reply: Reply,
        is_last: bool,
    ) {
        let pool = self.pools.get_mut(&(to, kind)).expect("it has a connection");
        let asked = pool.open.iter_mut().find(|(id, _)| *id == connection).map(|(_, asked)| asked);
        let Some((question, left)) = asked.and_then(|asked| Some((asked.pop_front()?, asked.len()))) else {
            return self.close(now, connection);
        };
        self.effects.push_back(Effect::Answered { question, reply: Ok(reply) });
        if is_last {
            return self.close(now, connection);
        }
        self.expect_answer(now, connection, (left > 0).then_some(kind));
        self.send_questions(now, to, kind);
    }

    /// Handles the end of a connection for questions. The waiting questions fail together with the last one.
    pub(super) fn end_questions(&mut self, connection: ConnectionId, key: (MemberId, Kind), why: CallFailed) {
        let pool = self.pools.get_mut(&key).expect("it has a connection");
        pool.opening.take_if(|opening| *opening == connection);
        let place = pool.open.iter().position(|(id, _)| *id == connection);
        let mut lost = place.map(|place| pool.open.remove(place).1).unwrap_or_default();
        if pool.open.is_empty() && pool.opening.is_none() {
            lost.extend(pool.waiting.iter().map(|(id, ..)| *id));
            self.pools.remove(&key);
        }
        self.fail_questions(lost, why);
    }

    fn fail_questions(&mut self, questions: impl IntoIterator<Item = QuestionId>, why: CallFailed) {
        let failed = questions.into_iter().map(|question| Effect::Answered { question, reply: Err(why) });
        self.effects.extend(failed);
    }
}
