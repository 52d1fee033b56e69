//! The programs that compete for a lock and in an election.
//!
//! A contender is not tied to a client. Whichever client acts may take its next step, just as a library with
//! several endpoints sends each attempt to another member. Its earlier calls may still be in flight then.

use super::responses;
use super::{MILLI, World, WorldEvent};
use crate::checkers::locks::PREFIX;
use crate::history::{LockCall, LockRpc, SimTime};
use etchd_state::api::codec::encode;
use etchd_state::api::requests::{CampaignRequest, LeaderKey, LockRequest, ResignRequest, UnlockRequest};
use etchd_state::api::status::Code;
use etchd_stdx::types::{LeaseId, Revision};

/// The number of contenders. Those with even numbers want the lock, and the others want to lead.
pub(super) const CONTENDERS: usize = 6;
/// The maximum number of calls that a contender has in flight.
const CALLS_MAX: usize = 3;

/// A program that competes.
#[derive(Clone, Copy, Default)]
pub(super) struct SimContender {
    /// The lease of all its calls; 0 while it has none.
    lease: LeaseId,
    /// The revision reported by its successful call, until it sends the release.
    held: Option<Revision>,
    /// The number of its calls in flight.
    calls: usize,
    /// It does nothing before this time.
    rests_until: SimTime,
}

/// A contender's call in flight.
#[derive(Clone, Copy)]
pub(super) struct OpenCall {
    contender: usize,
    lease: LeaseId,
    /// Its index in the history.
    number: usize,
}

/// The name of the lock for an even contender, and of the election for an odd one.
pub(super) fn contest_name(contender: usize) -> String {
    format!("{PREFIX}{}", ["lock", "election"][contender % 2])
}

impl World {
    /// Picks a random contender, a program that competes for the lock or in the election, and lets it acquire, release
    /// or cancel through client `id`.
    pub(super) fn step_contender(&mut self, id: usize) {
        let client = &mut self.clients[id];
        let number = client.prng.below(CONTENDERS as u64) as usize;
        let contender = &mut self.contenders[number];
        if contender.rests_until > self.now {
            return;
        }
        if contender.lease == 0 {
            let Some(lease) = client.leases.last() else { return };
            contender.lease = *lease;
            contender.held = None;
        }
        let SimContender { held, calls, .. } = *contender;
        if self.plan.is_steady && client.prng.chance(1, 4) {
            return self.idle_contender(number);
        }
        match client.prng.below(8) {
            0..=4 if held.is_some() => self.release(id, number),
            // A key that several calls have shared stays after all of them were abandoned.
            0 if calls == 0 && number.is_multiple_of(2) => self.release(id, number),
            1 | 2 if !client.lock_calls.is_empty() => {
                let stream = *client.lock_calls.keys().next().expect("there is one");
                self.cancel_lock_call(id, stream);
            }
            _ if calls < CALLS_MAX => self.send_acquire(id, number),
            _ => {}
        }
    }

    /// Cancels contender `number`'s calls, and pauses it long enough for the others to notice any key that it left
    /// behind.
    fn idle_contender(&mut self, number: usize) {
        self.contenders[number].rests_until =
            self.now + self.plan.slack() + self.later.below(6 * self.plan.election);
        for id in 0..self.clients.len() {
            for (stream, _) in
                self.clients[id].lock_calls.clone().into_iter().filter(|(_, open)| open.contender == number)
            {
                self.cancel_lock_call(id, stream);
            }
        }
    }

    /// Sends a Lock or Campaign call for contender `number` through client `id`.
    fn send_acquire(&mut self, id: usize, number: usize) {
        let SimContender { lease, calls, held, .. } = self.contenders[number];
        self.counts.lock_calls_repeated += u64::from(calls > 0 || held.is_some());
        let name = contest_name(number).into();
        if number.is_multiple_of(2) {
            let request = encode(&LockRequest { name, lease });
            self.begin_lock_call(id, number, LockRpc::Lock, "/v3lockpb.Lock/Lock", &request);
        } else {
            let value = if self.clients[id].prng.chance(1, 8) { "another" } else { "usual" }.into();
            let request = encode(&CampaignRequest { name, lease, value });
            self.begin_lock_call(id, number, LockRpc::Campaign, "/v3electionpb.Election/Campaign", &request);
        }
    }

    /// Sends an Unlock or Resign call for contender `number` through client `id`.
    fn release(&mut self, id: usize, number: usize) {
        let (rev, lease) = (self.contenders[number].held.take().unwrap_or(0), self.contenders[number].lease);
        let key = self.key_of(number);
        if number.is_multiple_of(2) {
            let request = encode(&UnlockRequest { key });
            self.begin_lock_call(id, number, LockRpc::Release, "/v3lockpb.Lock/Unlock", &request);
        } else {
            let leader = Some(LeaderKey { name: contest_name(number).into(), key, rev, lease });
            let request = encode(&ResignRequest { leader });
            self.begin_lock_call(id, number, LockRpc::Release, "/v3electionpb.Election/Resign", &request);
        }
    }

    /// The key with which contender `number` competes: the lock's or election's name, and its lease ID.
    fn key_of(&self, number: usize) -> bytes::Bytes {
        format!("{}/{:x}", contest_name(number), self.contenders[number].lease).into()
    }

    /// Sends a Lock or Election call through client `id`, and records it in the history. Half of the Lock and Campaign
    /// calls have a deadline, which may expire while their log entry is in flight.
    fn begin_lock_call(&mut self, id: usize, contender: usize, rpc: LockRpc, path: &str, request: &[u8]) {
        let (timeout, key) = (self.call_timeout(), self.key_of(contender));
        let client = &mut self.clients[id];
        let link = client.link.expect("the client is connected");
        let stream = if rpc != LockRpc::Release && client.prng.chance(1, 2) {
            let milliseconds = 1 + super::delay(&mut client.prng, 0, timeout / 4) / MILLI;
            client.wire().open_with(path, &[("grpc-timeout", &format!("{milliseconds}m"))])
        } else {
            client.wire().open(path)
        };
        client.wire().send_message(stream, request, true);
        let (lease, number) = (self.contenders[contender].lease, self.history.lock_calls.len());
        client.lock_calls.insert(stream, OpenCall { contender, lease, number });
        self.contenders[contender].calls += 1;
        self.history.lock_calls.push(LockCall {
            rpc,
            key,
            invoked: self.now,
            returned: SimTime::MAX,
            reported: None,
        });
        self.after(timeout, WorldEvent::Timeout { client: id, link, stream });
    }

    /// Cancels the contender's call on this stream, if there is one.
    pub(super) fn cancel_lock_call(&mut self, id: usize, stream: u32) {
        if self.clients[id].lock_calls.contains_key(&stream) {
            self.clients[id].wire().cancel(stream);
            self.lock_call_ended(id, stream, Code::Canceled as u32);
            self.flush(id);
        }
    }

    /// Records the response to a Lock or Election call. A successful Lock or Campaign makes its contender the holder,
    /// unless it has changed its lease since.
    pub(super) fn lock_call_responded(&mut self, open: OpenCall, message: &[u8]) {
        let call = &mut self.history.lock_calls[open.number];
        call.reported = Some(responses::lock_revision(call.rpc, message));
        call.returned = self.now;
        let contender = &mut self.contenders[open.contender];
        if call.rpc != LockRpc::Release && contender.lease == open.lease {
            contender.held = call.reported;
            self.counts.locks_held += 1;
        }
    }

    /// If `stream` carried a Lock or Election call, records its end with the gRPC status `code`. After an `Unknown`
    /// status, which may mean that the lease has ended, the contender usually drops its lease.
    pub(super) fn lock_call_ended(&mut self, id: usize, stream: u32, code: u32) {
        let client = &mut self.clients[id];
        let Some(open) = client.lock_calls.remove(&stream) else { return };
        let call = &mut self.history.lock_calls[open.number];
        call.returned = call.returned.min(self.now);
        let contender = &mut self.contenders[open.contender];
        contender.calls -= 1;
        // Nearly all errors of these services have this code, among them that of a lease that has ended.
        if code == Code::Unknown as u32 && contender.lease == open.lease && client.prng.chance(3, 4) {
            contender.lease = 0;
            contender.held = None;
        }
    }
}
