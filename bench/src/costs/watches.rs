//! Watches: their creation, live events, and events from the history.

use std::time::Duration;

use super::message::{LARGE, LARGE_BYTES, PODS, SETTINGS, SMALL_BYTES, key, message, prefix, put};
use super::session::{CostSession, SETTING_KEYS};
use super::{CostSetup, TimedOperation};
use crate::control::ControlConnection;
use crate::load::kinds::{count_fields, int_field};

const WATCHED: &str = "/watched/";
/// The field of a response that holds its events.
const EVENTS: u32 = 11;

/// Reads watch responses until at least `count` events have arrived.
fn receive_events(control: &mut ControlConnection, count: u64) -> Result<(), String> {
    let mut found = 0;
    control.receive_until(|response| {
        found += count_fields(response, EVENTS);
        found >= count
    })
}

/// Opens a connection with one watch stream, and creates `watchers` watchers from the encoded request `create`.
fn open_watchers(
    session: &mut CostSession,
    create: &[u8],
    watchers: usize,
) -> Result<ControlConnection, String> {
    let mut control = session.connect()?;
    session.record_timed_rpc("Watch");
    session.record_untimed_work();
    control.watch(&vec![message! { 1: create }; watchers], true)?;
    Ok(control)
}

/// An operation that times `count` puts of `bytes` bytes, each until all `watchers` have received its event. `options`
/// holds extra encoded fields of the watch create request.
fn time_live_events(
    name: &'static str,
    count: u64,
    watchers: usize,
    bytes: usize,
    options: Vec<u8>,
) -> TimedOperation {
    TimedOperation::new(name, "Put Watch", move |session| {
        let mut control = open_watchers(session, &[prefix(WATCHED), options.clone()].concat(), watchers)?;
        session.time(count, |session, _| {
            session.call("Put", &put(WATCHED, 0, bytes))?;
            receive_events(&mut control, watchers as u64)
        })
    })
}

/// An operation that times a new connection watching from revision 1, until it has received `events` events. `create`
/// is the encoded watch create request, without a start revision.
fn time_history_replay(
    name: &'static str,
    create: Vec<u8>,
    events: fn(&CostSession) -> u64,
) -> TimedOperation {
    TimedOperation::new(name, "Watch", move |session| {
        session.time(2, |session, _| {
            let mut control = session.connect()?;
            control.begin(
                session.record_timed_rpc("Watch"),
                &message! { 1: [create.clone(), message! { 3: 1 }].concat() },
            );
            receive_events(&mut control, events(session))
        })
    })
}

/// The operations on watches: history replay, creation, progress requests and live events.
pub fn operations() -> Vec<TimedOperation> {
    vec![
        time_history_replay("watch-history-key", message! { 1: key(SETTINGS, 0) }, |_| 2),
        time_history_replay("watch-history-all", prefix(PODS), |session| 2 * session.keys),
        time_history_replay("watch-history-prev-kv", [prefix(PODS), message! { 6: 1 }].concat(), |it| {
            2 * it.keys
        }),
        time_history_replay(
            "watch-history-fragment",
            [prefix(LARGE), message! { 8: 1 }].concat(),
            CostSession::large_keys,
        ),
        TimedOperation::new("watch-history-staggered", "Watch", |session| {
            // Clients reconnect one after another, as after a restart.
            let mut control = open_watchers(session, &message! { 1: WATCHED }, 1)?;
            session.time(SETTING_KEYS / 2, |_, number| {
                std::thread::sleep(Duration::from_millis(10));
                control.send_more(&[message! { 1: message! { 1: key(SETTINGS, number), 3: 1 } }])?;
                if number + 1 == SETTING_KEYS / 2 {
                    receive_events(&mut control, SETTING_KEYS)
                } else {
                    Ok(())
                }
            })
        })
        .only_in(CostSetup::GRPC),
        TimedOperation::new("watch-create-cancel", "Watch", |session| {
            let mut control = open_watchers(session, &message! { 1: WATCHED }, 1)?;
            session.time(300, |_, number| {
                control.send_more(&[message! { 1: message! { 1: key(WATCHED, number) } }])?;
                let id = int_field(&control.receive_message()?, 2);
                control.send_more(&[message! { 2: message! { 1: id } }])?;
                control.receive_until(|response| int_field(response, 4) == 1)
            })
        })
        .only_in(CostSetup::GRPC),
        TimedOperation::new("watch-progress", "Watch", |session| {
            let mut control = open_watchers(session, &message! { 1: WATCHED }, 1)?;
            session.time(500, |_, _| {
                control.send_more(&[message! { 3: "" }]).and_then(|()| control.receive_message())
            })
        })
        .only_in(CostSetup::GRPC),
        time_live_events("watch-event", 100, 1, SMALL_BYTES, Vec::new()),
        time_live_events("watch-event-5k-prev-kv", 100, 1, LARGE_BYTES, message! { 5: 1, 6: 1 }),
        time_live_events("watch-event-1000", 20, 1_000, SMALL_BYTES, Vec::new()).only_in(CostSetup::GRPC),
    ]
}
