//! The statistics recorded from responses.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;

use super::Nanos;

/// The longest recordable time: an hour.
const TIME_MAX: Nanos = 3_600_000_000_000;
/// The most distinct error texts counted per load.
const ERROR_TEXTS_MAX: usize = 50;

/// The measured part of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MeasuredWindow {
    /// Requests that were due before this do not count.
    pub begin: Nanos,
    /// No request is due at or after this time.
    pub end: Nanos,
    /// The length of one interval in [`LoadStats::series`].
    pub interval: Nanos,
}

/// The statistics of one load or one group of watchers, for one thread or merged across threads.
#[derive(Clone, Debug)]
pub struct LoadStats {
    /// The time from when a request was due to the end of its response.
    pub latency: Histogram<u64>,
    /// The time from when a request was due until it was sent.
    pub departure: Histogram<u64>,
    /// The part of `departure` before the tool built the request. The rest may be backpressure from the server.
    pub own_delay: Histogram<u64>,
    /// How long a sample of responses waited in the socket buffer before being read.
    pub unread: Histogram<u64>,
    /// The latencies by the interval in which the request was due.
    pub series: Vec<Histogram<u32>>,
    /// The number of responses, by the interval in which they arrived.
    pub arrivals: Vec<u64>,
    /// Requests that failed, by the interval in which they were due.
    pub failures: Vec<u64>,
    /// How many requests ended with each error.
    pub errors: BTreeMap<String, u64>,
    /// Requests without a response at the end, or events that slow watchers had not read. Their latencies run
    /// until the end.
    pub unanswered: u64,
}

impl Default for LoadStats {
    fn default() -> LoadStats {
        let times = || Histogram::new_with_max(TIME_MAX, 3).expect("the bounds are valid");
        LoadStats {
            latency: times(),
            departure: times(),
            own_delay: times(),
            unread: times(),
            arrivals: Vec::new(),
            series: Vec::new(),
            failures: Vec::new(),
            errors: BTreeMap::new(),
            unanswered: 0,
        }
    }
}

impl LoadStats {
    /// Records a response. Its latency counts only if the request was due within the window.
    pub fn record_response(&mut self, window: &MeasuredWindow, due: Nanos, now: Nanos) {
        self.record_latencies(window, due, now, 1);
        if let Some(since) = now.checked_sub(window.begin) {
            add_at(&mut self.arrivals, (since / window.interval) as usize, 1);
        }
    }

    /// Records `count` latencies from `due` to `now`, overall and in `due`'s interval, unless `due` precedes the
    /// window.
    #[inline]
    fn record_latencies(&mut self, window: &MeasuredWindow, due: Nanos, now: Nanos, count: u32) {
        let Some(since) = due.checked_sub(window.begin) else { return };
        let latency = now.saturating_sub(due);
        self.latency.saturating_record_n(latency, count.into());
        let interval = (since / window.interval) as usize;
        while self.series.len() <= interval {
            self.series.push(Histogram::new(2).expect("two digits are valid"));
        }
        // Unlike `saturating_record`, this lets the histogram grow.
        self.series[interval]
            .record_n(latency.min(TIME_MAX), count)
            .expect("it grows up to the longest time");
    }

    /// Records how late the tool built a request: the time from `earliest`, when it could first have done so, to
    /// `now`. Does nothing if `earliest` precedes the window.
    pub fn record_build_delay(&mut self, window: &MeasuredWindow, earliest: Nanos, now: Nanos) {
        if earliest >= window.begin {
            self.own_delay.saturating_record(now.saturating_sub(earliest));
        }
    }

    /// Records the delay from a request's due time until it was sent, unless it was due before the window.
    pub fn record_send_delay(&mut self, window: &MeasuredWindow, due: Nanos, now: Nanos) {
        if due >= window.begin {
            self.departure.saturating_record(now.saturating_sub(due));
        }
    }

    /// Records a failed request, if it was due within the window. New texts beyond `ERROR_TEXTS_MAX` count as
    /// "other errors".
    pub fn record_failure(&mut self, window: &MeasuredWindow, due: Nanos, text: String) {
        let Some(since) = due.checked_sub(window.begin) else { return };
        add_at(&mut self.failures, (since / window.interval) as usize, 1);
        let is_known = self.errors.len() < ERROR_TEXTS_MAX || self.errors.contains_key(&text);
        *self.errors.entry(if is_known { text } else { "other errors".to_owned() }).or_default() += 1;
    }

    /// Records `count` requests without a response, or unread events, with a latency from `due` until `now`. Does
    /// nothing if they were due before the window.
    pub fn record_no_response(&mut self, window: &MeasuredWindow, due: Nanos, now: Nanos, count: u32) {
        if due >= window.begin && count > 0 {
            self.unanswered += u64::from(count);
            self.record_latencies(window, due, now, count);
        }
    }

    /// Merges another thread's statistics into these.
    pub fn add(&mut self, other: &LoadStats) {
        let same = "histograms of records have the same bounds, or grow";
        self.latency.add(&other.latency).expect(same);
        self.departure.add(&other.departure).expect(same);
        self.own_delay.add(&other.own_delay).expect(same);
        self.unread.add(&other.unread).expect(same);
        for (at, times) in other.series.iter().enumerate() {
            match self.series.get_mut(at) {
                Some(own) => own.add(times).expect(same),
                None => self.series.push(times.clone()),
            }
        }
        other.failures.iter().enumerate().for_each(|(at, more)| add_at(&mut self.failures, at, *more));
        other.arrivals.iter().enumerate().for_each(|(at, more)| add_at(&mut self.arrivals, at, *more));
        for (text, count) in &other.errors {
            *self.errors.entry(text.clone()).or_default() += count;
        }
        self.unanswered += other.unanswered;
    }
}

/// Adds to the count of an interval.
fn add_at(counts: &mut Vec<u64>, interval: usize, more: u64) {
    if counts.len() <= interval {
        counts.resize(interval + 1, 0);
    }
    counts[interval] += more;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_leaves_a_gap_among_the_arrivals() {
        let (window, mut record) =
            (MeasuredWindow { begin: 10, end: 50, interval: 10 }, LoadStats::default());
        for due in [10, 20, 30, 40] {
            record.record_response(&window, due, if due == 10 { 11 } else { 45 });
        }
        assert_eq!((record.arrivals, record.series.len()), (vec![1, 0, 0, 3], 4));
    }
}
