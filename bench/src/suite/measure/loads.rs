//! A server's CPU cost and throughput for many requests of one kind.

use std::process::{Command, Stdio};
use std::time::Instant;

use super::{MANY, RowValues, ServerUnderTest};
use crate::cost::UsageSample;
use crate::suite::drive::{self, LoadConcurrency, LoadCost, LoadEnd};
use crate::suite::requests::{
    self, KeyOrder, ListKind, NAMESPACES, RequestSeries, VALUE_BYTES, gets, lists, puts,
};

/// Bytes of the values in transactions.
const TXN_VALUE_BYTES: usize = 80;
/// Keys that are created after the revision of an old page.
const CREATED_SINCE: u64 = 1_000;
/// etcd takes 100 ms for a count, so a thousand concurrent counts would time out.
const FEW: LoadConcurrency = LoadConcurrency { connections: 4, streams: 1 };
const ONE: LoadConcurrency = LoadConcurrency { connections: 1, streams: 1 };

/// A load's two row values: microseconds of CPU time per request, and requests per second.
fn cpu_and_rate(spent: LoadCost) -> Vec<f64> {
    vec![spent.cpu_us(), spent.rate()]
}

impl ServerUnderTest<'_> {
    /// Random existing keys, with a different seed for each measurement round.
    pub(super) fn random_key_order(&self) -> KeyOrder {
        KeyOrder::Random { keys: self.keys, seed: self.turns }
    }

    /// The request count of a load that changes the store. It is fixed, so that all servers hold the same data.
    fn write_count(&self) -> u64 {
        self.settings.keys / 5
    }
}

/// Microseconds of CPU time per second without requests.
pub fn idle_cpu(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let pids = subject.cluster.pids();
    let (before, began) = (drive::sample_when_idle(&pids), Instant::now());
    std::thread::sleep(subject.settings.time);
    let used = UsageSample::of(&pids).since(&before).ok_or("the server is no longer running")?;
    Ok(vec![used.cpu_seconds * 1e6 / began.elapsed().as_secs_f64()])
}

/// The CPU time per put and the throughput, when all puts write one key.
pub fn put_hot(subject: &mut ServerUnderTest<'_>) -> RowValues {
    subject.send(&puts(KeyOrder::Hot, VALUE_BYTES), MANY, subject.time_limit()).map(cpu_and_rate)
}

/// CPU and rate of the puts of etcd's own `benchmark`, which uses etcd's Go client. Without that program
/// there are no values.
pub fn go_put(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let Some(program) = &subject.settings.benchmark else { return Ok(vec![f64::NAN; 2]) };
    let (endpoint, pids) = (subject.members()?.endpoints.remove(0).authority, subject.cluster.pids());
    let (count, first) = (subject.write_count(), subject.cluster.control(0)?.revision()?);
    let flags = format!(
        "--endpoints={endpoint} --conns=100 --clients=1000 put --val-size={VALUE_BYTES} --total={count}"
    );
    let before = drive::sample_when_idle(&pids);
    let said = Command::new(program).args(flags.split(' ')).stdin(Stdio::null()).output();
    let said = said.map_err(|error| format!("{}: {error}", program.display()))?;
    let used = drive::sample_when_idle(&pids).since(&before).ok_or("the server is no longer running")?;
    let made = subject.cluster.control(0)?.revision()? - first;
    let text = String::from_utf8_lossy(&said.stdout);
    let rate = text.lines().find_map(|line| line.trim().strip_prefix("Requests/sec:")?.trim().parse().ok());
    match rate {
        Some(rate) if made == count.cast_signed() => Ok(vec![used.cpu_seconds * 1e6 / count as f64, rate]),
        _ => Err(format!("`benchmark` completed {made} of {count} puts and exited with {}", said.status)),
    }
}

/// The CPU time per put and the throughput, for puts of random existing keys.
pub fn put_random(subject: &mut ServerUnderTest<'_>) -> RowValues {
    subject
        .send(&puts(subject.random_key_order(), VALUE_BYTES), MANY, LoadEnd::Count(subject.write_count()))
        .map(cpu_and_rate)
}

/// Bytes written per 1,000 puts. The load is long enough to include a server's periodic writes.
pub fn bytes_written(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let spent = subject.send(
        &puts(subject.random_key_order(), VALUE_BYTES),
        MANY,
        LoadEnd::Count(subject.keys / 2),
    )?;
    Ok(vec![spent.used.written_bytes.map_or(f64::NAN, |bytes| bytes as f64 * 1e3 / spent.requests)])
}

/// The CPU time per put and the throughput, for puts of new keys.
pub fn put_new(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let (requests, count) = (puts(KeyOrder::From(subject.keys), VALUE_BYTES), subject.write_count());
    let spent = subject.send(&requests, MANY, LoadEnd::Count(count))?;
    subject.keys += count;
    Ok(cpu_and_rate(spent))
}

/// The CPU time per key when transactions create new keys.
pub fn txn_new(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let keys = 2 * subject.write_count();
    let (requests, count) = requests::transactions(subject.keys..subject.keys + keys, TXN_VALUE_BYTES);
    // 100,000 keys are in flight. On a busy machine, that exceeds etcd's request timeout.
    let requests = RequestSeries { may_time_out: true, ..requests };
    let spent = subject.send(&requests, MANY, LoadEnd::Count(count))?;
    subject.keys += keys;
    Ok(vec![spent.used.cpu_seconds * 1e6 / keys as f64])
}

/// The CPU time per get and the throughput, for gets of random keys.
pub fn get(subject: &mut ServerUnderTest<'_>) -> RowValues {
    subject.send(&gets(subject.random_key_order()), MANY, subject.time_limit()).map(cpu_and_rate)
}

/// The CPU time per key when listing all keys.
pub fn list_cpu(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let spent =
        subject.send(&lists(ListKind::Last(NAMESPACES), subject.keys, 0), ONE, subject.time_limit())?;
    Ok(vec![spent.cpu_us() / subject.keys as f64])
}

/// The CPU time of a count-only range read over all keys.
pub fn count_cpu(subject: &mut ServerUnderTest<'_>) -> RowValues {
    Ok(vec![subject.send(&lists(ListKind::Count, subject.keys, 0), FEW, subject.time_limit())?.cpu_us()])
}

/// The CPU time of reading one page of keys at the latest revision.
pub fn page_cpu(subject: &mut ServerUnderTest<'_>) -> RowValues {
    Ok(vec![subject.send(&lists(ListKind::Page, subject.keys, 0), FEW, subject.time_limit())?.cpu_us()])
}

/// The CPU time of reading one page of keys at an older revision, after which `CREATED_SINCE` keys were created. The
/// first round creates those keys, and later ones reuse the revision.
pub fn old_page_cpu(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let (revision, keys) = match subject.past {
        Some(past) => past,
        None => {
            let past = (subject.cluster.control(0)?.revision()?, subject.keys);
            subject.send(
                &puts(KeyOrder::From(subject.keys), VALUE_BYTES),
                MANY,
                LoadEnd::Count(CREATED_SINCE),
            )?;
            subject.keys += CREATED_SINCE;
            *subject.past.insert(past)
        }
    };
    Ok(vec![subject.send(&lists(ListKind::Page, keys, revision), FEW, subject.time_limit())?.cpu_us()])
}
