//! The cost of detecting corrupt data, and of repairing a corrupt member.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use super::beside::calls_during;
use super::clients::warm_client;
use super::{FILLING, RowValues, ServerUnderTest};
use crate::compare::{median, quantile};
use crate::cost::{UsageSample, number_after};
use crate::suite::drive::{self, LoadEnd};
use crate::suite::requests::{KeyOrder, ListKind, VALUE_BYTES, lists, puts, transactions};
use crate::{metrics, system};

/// The number of keys and the value size: 1 GB in total, regardless of `--keys`.
const KEYS: u64 = 250_000;
const LARGE_VALUE_BYTES: usize = 4_000;
/// Enough data for a pass to outlast the timed window.
const SCRUB_KEYS: u64 = 30_000;
/// Short windows with and without a pass alternate, because a machine's p99 drifts by more than the scrubber may add.
const SCRUB_PASSES: usize = 9;
const SCRUB_WINDOW: Duration = Duration::from_secs(3);
/// The puts that precede each window are not timed. `Defragment` also writes a checkpoint, which ends in that time.
const SCRUB_WARMUP: Duration = Duration::from_secs(2);
const SCRUBBED: &str = "
etchd_scrub_last_completed_timestamp_seconds";
/// The time between two requests for that metric, and the longest wait for it to change.
const SCRUB_POLL: Duration = Duration::from_millis(200);
const SCRUB_TIME: Duration = Duration::from_secs(600);

/// Writes `keys` large values unless the server already has that many keys, and waits until it is idle.
fn fill(subject: &mut ServerUnderTest<'_>, keys: u64) -> Result<(), String> {
    if subject.keys < keys {
        let (requests, count) = transactions(0..keys, LARGE_VALUE_BYTES);
        subject.send(&requests, FILLING, LoadEnd::Count(count))?;
        subject.keys = keys;
    }
    drive::sample_when_idle(&subject.cluster.pids());
    Ok(())
}

/// Corrupts a follower's `.records` file. Returns the time until the follower serves all keys again, and the CPU time
/// of all members until then. A server without such files cannot repair itself, so its member is replaced instead.
pub fn repair_follower(subject: &mut ServerUnderTest<'_>) -> RowValues {
    fill(subject, KEYS)?;
    let (count, cluster) = (lists(ListKind::Count, subject.keys, 0), &mut subject.cluster);
    let leader = cluster.leader()?;
    let member = (leader + 1) % cluster.pids().len();
    let id = cluster.control(member)?.member_id()?;
    cluster.kill(member);
    // Startup reads the newest file last.
    let files = cluster.directory.files().into_iter().filter(|(path, _)| {
        path.starts_with(cluster.data_directory(member))
            && path.extension().is_some_and(|end| end == "records")
    });
    match files.max_by(|(one, _), (other, _)| one.cmp(other)) {
        Some((path, about)) => File::options()
            .write(true)
            .open(&path)
            .and_then(|file| file.write_all_at(b"corrupt!", about.len() / 2))
            .map_err(|error| format!("{}: {error}", path.display()))?,
        None => cluster.replace(member, id, leader)?,
    }
    let before = drive::sample_when_idle(&cluster.pids());
    let took = cluster.join(member, leader, |control| drive::call(control, &count, 0).map(drop))?;
    let cpu = UsageSample::of(&cluster.pids()).since(&before).map_or(f64::NAN, |used| used.cpu_seconds);
    Ok(vec![took.as_secs_f64() * 1e6, cpu * 1e6])
}

/// The p99 of puts during a pass of etchd's scrubber, started by `Defragment`, divided by the p99 just before it.
/// Returns the median of several passes, or NaN for a server without a scrubber.
pub fn beside_scrubber(subject: &mut ServerUnderTest<'_>) -> RowValues {
    fill(subject, SCRUB_KEYS)?;
    let target = subject.members()?;
    let scrubbed = || number_after(&metrics::read(&target.endpoints[0], &target.access).ok()?, SCRUBBED);
    let requests = puts(KeyOrder::Hot, VALUE_BYTES);
    let (mut control, mut ratios) = (warm_client(subject, &requests)?, Vec::new());
    let mut put_for = |time| {
        let wait = || {
            std::thread::sleep(time);
            Ok(())
        };
        calls_during(&mut control, &requests, None, wait).map(|((), took)| quantile(&took, 0.99))
    };
    let mut p99 = || put_for(SCRUB_WARMUP).and_then(|_| put_for(SCRUB_WINDOW));
    for _ in 0..SCRUB_PASSES {
        let Some(before) = scrubbed() else { return Ok(vec![f64::NAN]) };
        let quiet = p99()?;
        subject.cluster.control(0)?.call("/etcdserverpb.Maintenance/Defragment", &[])?;
        ratios.push(p99()? / quiet);
        if scrubbed() != Some(before) {
            return Err("the scrubber finished before the timed puts did".to_owned());
        }
        // Without writes, the rest of the pass is fast.
        let began = Instant::now();
        while scrubbed() == Some(before) {
            if began.elapsed() > SCRUB_TIME || system::is_interrupted() {
                return Err("the scrubber did not finish".to_owned());
            }
            std::thread::sleep(SCRUB_POLL);
        }
    }
    Ok(vec![median(&ratios)])
}
