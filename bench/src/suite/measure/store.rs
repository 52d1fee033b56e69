//! The space per key, the cost of a new member, and the downtime after a kill.

use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use super::{MANY, RowValues, ServerUnderTest};
use crate::cost::UsageSample;
use crate::suite::drive::{self, LoadEnd};
use crate::suite::requests::{KeyOrder, ListKind, VALUE_BYTES, lists, puts};
use crate::suite::servers::LocalCluster;

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;
/// The time between two puts while a cluster has no leader.
const PUT_EVERY: Duration = Duration::from_millis(2);
/// The number of keys that a new member receives, and the value size. Each key has its own put, and there must be
/// enough that the Raft log has dropped the first ones, so this does not scale with `--keys`.
const JOIN_KEYS: u64 = 50_000;
const JOIN_VALUE_BYTES: usize = 4_000;

/// The idle server's resident bytes beyond those of the empty server, per key.
fn memory_per_key(subject: &ServerUnderTest<'_>) -> f64 {
    let bytes = drive::sample_when_idle(&subject.cluster.pids()).memory_bytes();
    bytes.saturating_sub(subject.empty_bytes) as f64 / subject.keys as f64
}

/// The resident memory and the disk space per key, in bytes.
pub fn space_per_key(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let memory = memory_per_key(subject);
    let blocks: u64 = subject.cluster.directory.files().iter().map(|(_, about)| about.blocks()).sum();
    Ok(vec![memory, (blocks * BLOCK_BYTES) as f64 / subject.keys as f64])
}

/// The resident memory and the disk space per key, in bytes, after a compaction and a defragmentation.
pub fn defragmented_space_per_key(subject: &mut ServerUnderTest<'_>) -> RowValues {
    // Write first, because servers reject a second compaction at the same revision.
    subject.fill(0..1)?;
    subject.compact()?;
    subject.cluster.control(0)?.call("/etcdserverpb.Maintenance/Defragment", &[])?;
    space_per_key(subject)
}

/// The startup time after a kill, and the memory per key afterwards.
pub fn startup_time_and_memory(subject: &mut ServerUnderTest<'_>) -> RowValues {
    subject.cluster.kill(0);
    let took = subject.cluster.restart(0)?;
    let memory = memory_per_key(subject);
    drive::call(&mut subject.cluster.control(0)?, &lists(ListKind::Count, subject.keys, 0), 0)
        .map_err(|why| format!("counting the keys after startup: {why}"))?;
    Ok(vec![took.as_secs_f64() * 1e6, memory])
}

/// Adds a learner to a single member. Returns the CPU time of both until the learner serves, and until both are idle.
pub fn learner_join_cpu(subject: &mut ServerUnderTest<'_>) -> RowValues {
    if subject.keys < JOIN_KEYS {
        subject.send(&puts(KeyOrder::From(0), JOIN_VALUE_BYTES), MANY, LoadEnd::Count(JOIN_KEYS))?;
        subject.keys = JOIN_KEYS;
    }
    let count = lists(ListKind::SerializableCount, subject.keys, 0);
    let before = drive::sample_when_idle(&subject.cluster.pids());
    let cpu_us = |now: UsageSample| now.since(&before).map_or(f64::NAN, |used| used.cpu_seconds * 1e6);
    subject.cluster.with_learner(
        |control| drive::call(control, &count, 0).map(drop),
        |_, pids| vec![cpu_us(UsageSample::of(pids)), cpu_us(drive::sample_when_idle(pids))],
    )
}

/// The time from killing the leader until another member accepts a put.
pub fn failover(subject: &mut ServerUnderTest<'_>) -> RowValues {
    time_failover(subject, LocalCluster::kill)
}

/// The time from freezing the leader until another member accepts a put. The others can detect this failure only
/// by a timeout.
pub fn silent_failover(subject: &mut ServerUnderTest<'_>) -> RowValues {
    time_failover(subject, |cluster, leader| cluster.freeze(leader))
}

/// Applies `fail` to the leader, and measures the time until another member accepts a put. Then restarts the old
/// leader.
fn time_failover(subject: &mut ServerUnderTest<'_>, fail: fn(&mut LocalCluster, usize)) -> RowValues {
    let cluster = &mut subject.cluster;
    let (requests, mut put) = (puts(KeyOrder::Hot, VALUE_BYTES), Vec::new());
    (requests.write)(0, &mut put);
    let leader = cluster.leader()?;
    let mut control = cluster.control((leader + 1) % cluster.pids().len())?;
    drive::call(&mut control, &requests, 0)?;
    drive::sample_when_idle(&cluster.pids());
    let began = Instant::now();
    fail(cluster, leader);
    control.retry_until_success(requests.path, &put, PUT_EVERY)?;
    let took = began.elapsed();
    cluster.kill(leader);
    cluster.restart(leader)?;
    Ok(vec![took.as_secs_f64() * 1e6])
}
