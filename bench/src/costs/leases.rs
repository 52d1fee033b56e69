//! Leases, and the locks and elections that are built on them.

use super::message::{SMALL_BYTES, message, put, value};
use super::session::CostSession;
use super::{CostSetup, TimedOperation};
use crate::load::kinds::{bytes_field, int_field};

const LEASED: &str = "/leased/";
/// Long enough that no lease expires during a run.
const TTL: i64 = 36_000;

/// Grants a lease that outlasts the run, untimed, and returns its ID.
fn grant_lease(session: &mut CostSession) -> Result<i64, String> {
    Ok(int_field(&session.call_untimed("LeaseGrant", &message! { 1: TTL })?, 2))
}

/// An operation that grants a lease, attaches `keys` keys, times `count` runs of `operation` with the lease's ID, and
/// revokes the lease.
fn with_lease(
    name: &'static str,
    rpcs: &'static str,
    [count, keys]: [u64; 2],
    operation: fn(&mut CostSession, i64) -> Result<Vec<u8>, String>,
) -> TimedOperation {
    TimedOperation::new(name, rpcs, move |session| {
        let lease = grant_lease(session)?;
        session.fill(LEASED, keys, SMALL_BYTES, lease)?;
        let cost = session.time(count, |session, _| operation(session, lease))?;
        session.call_untimed("LeaseRevoke", &message! { 1: lease }).map(|_| cost)
    })
}

/// An operation that times `count` batches of `in_flight` keepalives on one stream.
fn keepalive_operation(name: &'static str, count: u64, in_flight: usize) -> TimedOperation {
    let turn = move |session: &mut CostSession| {
        let (mut control, request) = (session.connect()?, message! { 1: grant_lease(session)? });
        control.begin(session.record_timed_rpc("LeaseKeepAlive"), &request);
        control.receive_message()?;
        let requests = vec![request; in_flight];
        session.time(count, |_, _| {
            let mut ttls = Vec::new();
            control.send_more(&requests)?;
            control.receive_until(|response| {
                ttls.push(int_field(response, 3));
                ttls.len() == in_flight
            })?;
            ttls.iter().all(|ttl| *ttl == TTL).then_some(()).ok_or("the lease was not renewed".to_owned())
        })
    };
    TimedOperation::new(name, "LeaseKeepAlive", turn).only_in(CostSetup::GRPC)
}

fn campaign_request(lease: i64) -> Vec<u8> {
    message! { 1: "/election", 2: lease, 3: value(0, SMALL_BYTES) }
}

/// An operation that wins an election and then times `count` runs of `operation` with the encoded `LeaderKey`.
fn as_leader(
    name: &'static str,
    rpcs: &'static str,
    count: u64,
    operation: fn(&mut CostSession, &[u8]) -> Result<Vec<u8>, String>,
) -> TimedOperation {
    TimedOperation::new(name, rpcs, move |session| {
        let lease = grant_lease(session)?;
        let elected = session.call_untimed("Campaign", &campaign_request(lease))?;
        let cost = session.time(count, |session, _| operation(session, bytes_field(&elected, 2)))?;
        session.call_untimed("LeaseRevoke", &message! { 1: lease }).map(|_| cost)
    })
}

/// The operations on leases, locks and elections.
pub fn operations() -> Vec<TimedOperation> {
    vec![
        TimedOperation::unary("lease-grant", "LeaseGrant", 100, |_, _| message! { 1: TTL }),
        TimedOperation::new("lease-revoke", "LeaseRevoke", |session| {
            let leases = (0..100).map(|_| grant_lease(session)).collect::<Result<Vec<_>, _>>()?;
            session.time(100, |session, at| session.call("LeaseRevoke", &message! { 1: leases[at as usize] }))
        }),
        TimedOperation::new("lease-revoke-keys", "LeaseRevoke", |session| {
            let lease = grant_lease(session)?;
            session.fill(LEASED, session.keys / 5, SMALL_BYTES, lease)?;
            session.time(1, |session, _| session.call("LeaseRevoke", &message! { 1: lease }))
        }),
        with_lease("lease-put", "Put", [100, 0], |session, lease| {
            session.call("Put", &[put(LEASED, 0, SMALL_BYTES), message! { 3: lease }].concat())
        }),
        with_lease("lease-ttl", "LeaseTimeToLive", [300, 0], |session, lease| {
            session.call("LeaseTimeToLive", &message! { 1: lease })
        }),
        with_lease("lease-ttl-keys", "LeaseTimeToLive", [20, 5_000], |session, lease| {
            session.call("LeaseTimeToLive", &message! { 1: lease, 2: 1 })
        }),
        with_lease("lease-keepalive-once", "LeaseKeepAlive", [300, 0], |session, lease| {
            session.call("LeaseKeepAlive", &message! { 1: lease })
        }),
        keepalive_operation("lease-keepalive-stream", 300, 1),
        keepalive_operation("lease-keepalive-200", 5, 200),
        TimedOperation::unary("lease-list", "LeaseLeases", 300, |_, _| Vec::new()),
        with_lease("lock-unlock", "Lock Unlock", [50, 0], |session, lease| {
            let locked = session.call("Lock", &message! { 1: "/lock", 2: lease })?;
            session.call("Unlock", &message! { 1: bytes_field(&locked, 2) })
        }),
        with_lease("election-campaign-resign", "Campaign Resign", [50, 0], |session, lease| {
            let elected = session.call("Campaign", &campaign_request(lease))?;
            session.call("Resign", &message! { 1: bytes_field(&elected, 2) })
        }),
        as_leader("election-proclaim", "Proclaim", 100, |session, leader| {
            session.call("Proclaim", &message! { 1: leader, 2: value(1, SMALL_BYTES) })
        }),
        as_leader("election-leader", "Leader", 300, |session, _| {
            session.call("Leader", &message! { 1: "/election" })
        }),
        as_leader("election-observe", "Observe", 100, |session, _| {
            let mut control = session.connect()?;
            control.begin(session.record_timed_rpc("Observe"), &message! { 1: "/election" });
            control.receive_message()
        }),
    ]
}
