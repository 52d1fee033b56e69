//! CPU profiles of this process, in the format of `go tool pprof`.
//!
//! Owns: the SIGPROF handler, the timers that send that signal, and the thread that records a profile.
//! Takes: how long a profile lasts.
//! Gives: a compressed profile with the names of functions and threads.
//! Always true: the handler only copies registers and a part of the stack, so it can interrupt any code. A
//! profile has the names and addresses of code, and nothing from the memory of the process.
//! Not here: HTTP (`status::debug`).

mod elf;
mod format;
mod sampler;
mod stacks;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::sync::{Arc, Weak};
use std::thread::{Builder, sleep};
use std::time::Duration;

use self::sampler::{Sampler, TakenSample};
use self::stacks::ProfileStacks;
use crate::os::clock::Clock;

/// The sampling period for a running thread, as in Go.
const PERIOD: Duration = Duration::from_millis(10);
/// How often the samples are collected. The sampler can buffer many more than arrive in this time.
const COLLECT_INTERVAL: Duration = Duration::from_millis(50);
/// How long a profile waits for the previous one, whose client may just have disconnected.
const PREVIOUS_PROFILE_WAIT: Duration = Duration::from_millis(500);

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Allows profiles for the rest of the process's life (`--enable-pprof`).
pub fn enable() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

/// True if profiles are allowed.
pub fn is_enabled() -> bool {
    IS_ENABLED.load(Ordering::Relaxed)
}

/// A profile that is being recorded. If this is dropped, the recording ends.
pub struct ProfileRecording {
    result: Receiver<Result<Vec<u8>, String>>,
    wanted: Option<Arc<()>>,
}

impl ProfileRecording {
    /// Starts recording a profile for `time` on a new thread, which calls `report` once the result is ready.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub fn begin(
        time: Duration,
        report: impl FnOnce() + Send + 'static,
    ) -> std::io::Result<ProfileRecording> {
        let (give, result) = channel();
        let wanted = Arc::new(());
        let is_wanted = Arc::downgrade(&wanted);
        Builder::new().name("etchd-profile".into()).spawn(move || {
            // This fails if the `ProfileRecording` was dropped.
            drop(give.send(record(time, &is_wanted)));
            report();
        })?;
        Ok(ProfileRecording { result, wanted: Some(wanted) })
    }

    /// Stops the recording early. The partial profile is still delivered.
    pub fn end_early(&mut self) {
        self.wanted = None;
    }

    /// The profile, or why there is none; `None` while it is being recorded.
    pub fn poll(&self) -> Option<Result<Vec<u8>, String>> {
        match self.result.try_recv() {
            Ok(result) => Some(result),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => Some(Err("the profiler failed".to_owned())),
        }
    }
}

/// Samples for `time`, or until the `Arc` behind `is_wanted` is dropped, and returns the encoded profile. Fails if
/// another profile is still running after a short wait, or if the kernel does not allow sampling.
fn record(time: Duration, is_wanted: &Weak<()>) -> Result<Vec<u8>, String> {
    let mut stacks = ProfileStacks::new();
    let requested = Clock.now();
    while sampler::is_in_use() && Clock.now().since(requested) < PREVIOUS_PROFILE_WAIT {
        sleep(PERIOD);
    }
    let (begun, begun_unix) = (Clock.now(), Clock.unix_time());
    let mut sampler = Sampler::start(PERIOD)?;
    let mut sample = TakenSample::default();
    while Clock.now().since(begun) < time && is_wanted.strong_count() > 0 {
        sleep(COLLECT_INTERVAL.min(time));
        sampler.sample_new_threads();
        while sampler.take(&mut sample) {
            stacks.add(&sample);
        }
    }
    let took = Clock.now().since(begun);
    let missed = sampler.stop();
    if missed > 0 {
        tracing::warn!(
            samples = missed,
            "the profiler dropped some samples because too many arrived at once"
        );
    }
    Ok(format::encode(&stacks, PERIOD, begun_unix, took))
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::sync::mpsc::channel;

    use super::*;

    #[inline(never)]
    fn busy_function_of_this_test(until: &AtomicBool) -> u64 {
        let mut sum = 1_u64;
        while !until.load(Ordering::Relaxed) {
            for step in 0..1_000 {
                sum = std::hint::black_box(sum.rotate_left(5) ^ step);
            }
        }
        sum
    }

    /// It uses the result, so that an optimized build keeps its frame on the stack.
    #[inline(never)]
    fn caller_of_this_test(until: &AtomicBool) -> u64 {
        std::hint::black_box(busy_function_of_this_test(until))
    }

    #[test]
    fn a_profile_names_the_function_that_is_busy() {
        let ends = Arc::new(AtomicBool::new(false));
        let until = Arc::clone(&ends);
        let busy = Builder::new().name("busy-thread".into()).spawn(move || caller_of_this_test(&until));
        let (report, reported) = channel();
        let wake = move || report.send(()).expect("the test waits");
        let recording = ProfileRecording::begin(Duration::from_secs(1), wake).expect("begins");
        reported.recv_timeout(Duration::from_secs(60)).expect("it ends");
        ends.store(true, Ordering::Relaxed);
        busy.expect("was started").join().expect("ends");
        let compressed = recording.poll().expect("is over").expect("is a profile");
        let mut profile = Vec::new();
        flate2::read::GzDecoder::new(&compressed[..]).read_to_end(&mut profile).expect("is compressed");
        let has = |text: &str| profile.windows(text.len()).any(|part| part == text.as_bytes());
        assert!(has("busy_function_of_this_test"), "a sample is named");
        assert!(has("busy-thread"), "the thread is named");
        assert!(has("caller_of_this_test"), "its caller is named, too");
    }
}
