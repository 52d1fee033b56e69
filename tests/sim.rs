//! The command line of the simulator. `cargo sim --help` lists its options. Under `cargo test` it exposes a few
//! tests, which are selected by the usual filters.

#![allow(clippy::disallowed_methods, reason = "it tells how long a run took")]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use etchd_testing::backups;
use etchd_testing::checkers::{histories, traces};
use etchd_testing::history::{TraceEvent, TraceHash, Violation};
use etchd_testing::injected_bug::InjectedBug;
use etchd_testing::world::{
    CHANGING_FROM, CORRUPT_FROM, LIMITED_FROM, MISTAKES_FROM, REMOVABLE_FAULTS, RunOptions, SeedReport, plan,
    run,
};
use libtest_mimic::Trial;

const HELP: &str = "\
cargo sim                        the set of every commit: histories, seeds, determinism, injected bugs
cargo sim --seed N               one seed, with what happened
cargo sim --seeds A..B           the seeds from A on, up to B
cargo sim --seeds N [--from M]   N seeds from M on
cargo sim .. --without a,b       the same, less some kinds of trouble
cargo sim --changes N            N seeds of clusters whose members come and go (4294967296 and on, or --from M)
cargo sim --limits N             N seeds of members with small limits of memory (8589934592 and on, or --from M)
cargo sim --mistakes N           N seeds with operator mistakes (17179869184 and on, or --from M)
cargo sim --corruptions N        N seeds in which data becomes corrupt (68719476736 and on, or --from M)
cargo sim --backups N            N seeds of a backup beside a model of a cluster, from --from on
cargo sim --bugs                 the injected bugs, with a search for a seed that shows each
cargo sim --bug M8 [--seed N]    one of them
cargo sim --trace N [--trace ..] only the hash of a seed's trace
cargo sim --marks N              a seed's whole trace
cargo sim --list                 the injected bugs";

/// The first argument under `cargo sim`, from the alias in `.cargo/config.toml`.
const AS_COMMAND: &str = "--as-command";
/// Every kind of event has to occur within this many plain seeds.
const SEEDS: u64 = 200;
/// The bound for seeds in which members join and leave the cluster.
const SEEDS_CHANGING: u64 = 70;
/// The bound for seeds in which members have small memory limits.
const SEEDS_LIMITED: u64 = 60;
/// The bound for seeds in which the operator makes mistakes.
const SEEDS_MISTAKES: u64 = 40;
/// The bound for seeds in which data becomes corrupt.
const SEEDS_CORRUPT: u64 = 150;
/// The set of every commit grows by this many seeds at a time.
const SAMPLE_STEP: usize = 10;
/// The number of seeds for every commit in which a backup runs.
const SEEDS_OF_BACKUPS: u64 = 300;
/// Seeds that once found a bug, each with a note about it.
const KNOWN: &str = include_str!("seeds.txt");
/// The number of failures whose plans are shrunk. Further failures are only reported.
const SHORTENED_MAX: usize = 2;
/// Every injected bug has to be found within this number of seeds.
const INJECTED_BUG_SEEDS: u64 = 40;
/// The seeds that last caught the bugs that are hard to find. Trying these first only saves time.
const LAST_CAUGHT_AT: [(InjectedBug, u64); 12] = [
    (InjectedBug::M5, 6),
    (InjectedBug::M15, 8),
    (InjectedBug::M21, 4),
    (InjectedBug::M53, 6),
    (InjectedBug::M61, 13),
    (InjectedBug::M65, 4),
    (InjectedBug::M72, 8),
    (InjectedBug::M81, 14),
    (InjectedBug::M82, 37),
    (InjectedBug::M83, 4),
    (InjectedBug::M84, 4),
    (InjectedBug::M89, 14),
];
/// One seed in this many runs again in another process.
const REPEAT_ONE_IN: u64 = 25;

#[derive(Default)]
struct Arguments {
    seed: Option<u64>,
    seeds: Option<u64>,
    changes: Option<u64>,
    limits: Option<u64>,
    mistakes: Option<u64>,
    corruptions: Option<u64>,
    backups: Option<u64>,
    from: u64,
    injected_bug: Option<InjectedBug>,
    injected_bugs: bool,
    traces: Vec<u64>,
    marks: Option<u64>,
    list: bool,
    help: bool,
    without: u64,
}

type Test = fn(&mut Tally, &Arguments);

/// The tests that run for every commit.
const TESTS: [(&str, Test); 9] = [
    ("sim::histories", |tally, _| unit_histories(tally)),
    ("sim::known_seeds", |tally, _| seeds(tally, &known(), 0, u64::MAX)),
    ("sim::seeds", |tally, arguments| {
        let kept = sample(tally, arguments.from, SEEDS);
        determinism(tally, &kept);
    }),
    ("sim::changing_members", |tally, _| drop(sample(tally, CHANGING_FROM, SEEDS_CHANGING))),
    ("sim::limited_memory", |tally, _| drop(sample(tally, LIMITED_FROM, SEEDS_LIMITED))),
    ("sim::operator_mistakes", |tally, _| drop(sample(tally, MISTAKES_FROM, SEEDS_MISTAKES))),
    ("sim::corruption", |tally, _| drop(sample(tally, CORRUPT_FROM, SEEDS_CORRUPT))),
    ("sim::backups", |tally, _| seeds_of_backups(tally, &range(1, SEEDS_OF_BACKUPS))),
    ("sim::injected_bugs", |tally, _| injected_bugs(tally, &InjectedBug::ALL)),
];

fn parse(mut words: impl Iterator<Item = String>) -> Result<Arguments, String> {
    let mut arguments = Arguments { from: 1, ..Arguments::default() };
    while let Some(word) = words.next() {
        let mut number = || {
            let value = words.next().ok_or(format!("{word} wants a number"))?;
            value.parse().map_err(|_| format!("{value} is no number"))
        };
        match word.as_str() {
            "--seed" => arguments.seed = Some(number()?),
            "--seeds" => {
                let text = words.next().unwrap_or_default();
                let number = |text: &str| text.parse::<u64>().map_err(|_| format!("{text} is no number"));
                let (from, count) = match text.split_once("..") {
                    Some((from, to)) => (number(from)?, number(to)?.saturating_sub(number(from)?)),
                    None => (arguments.from, number(&text)?),
                };
                arguments.from = from;
                arguments.seeds = Some(count);
            }
            "--without" => {
                for name in words.next().unwrap_or_default().split(',') {
                    let known = REMOVABLE_FAULTS.iter().position(|(condition, _)| *condition == name);
                    arguments.without |= 1 << known.ok_or(format!("{name} is no trouble"))?;
                }
            }
            "--changes" => arguments.changes = Some(number()?),
            "--limits" => arguments.limits = Some(number()?),
            "--mistakes" => arguments.mistakes = Some(number()?),
            "--corruptions" => arguments.corruptions = Some(number()?),
            "--backups" => arguments.backups = Some(number()?),
            "--from" => arguments.from = number()?,
            "--trace" => arguments.traces.push(number()?),
            "--marks" => arguments.marks = Some(number()?),
            "--list" => arguments.list = true,
            "--bugs" => arguments.injected_bugs = true,
            "--bug" => {
                let name = words.next().unwrap_or_default();
                arguments.injected_bug =
                    Some(InjectedBug::by_name(&name).ok_or(format!("no injected bug {name}: see --list"))?);
            }
            "--nocapture" | "--quiet" | "-q" => {}
            "--help" | "-h" => arguments.help = true,
            other => return Err(format!("{other} is unknown\n{HELP}")),
        }
    }
    Ok(arguments)
}

/// Real entropy. If a run depends on it by mistake, two runs of one seed differ.
fn entropy() -> u64 {
    RandomState::new().build_hasher().finish()
}

thread_local! {
    /// The message and location of the last panic on this thread.
    static PANIC: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Runs a seed. A panic of a member counts as a violation.
fn guarded(seed: u64, options: RunOptions) -> SeedReport {
    let options = RunOptions { entropy: entropy(), ..options };
    match options.injected_bug.filter(|bug| bug.checker() == "C19") {
        Some(bug) => without_panic(seed, || backups::run(seed, Some(bug))),
        None => without_panic(seed, || run(seed, options)),
    }
}

fn without_panic(seed: u64, run: impl FnOnce() -> SeedReport) -> SeedReport {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| {
        let violations = vec![Violation::new("panic", PANIC.take())];
        let summary = format!("seed {seed}: panicked");
        SeedReport { violations, trace: TraceHash::new(false), summary, counts: Vec::new() }
    })
}

fn plain(seed: u64, without: u64) -> SeedReport {
    guarded(seed, RunOptions { without, ..RunOptions::default() })
}

fn with_bug(seed: u64, bug: InjectedBug) -> SeedReport {
    guarded(seed, RunOptions { injected_bug: Some(bug), ..RunOptions::default() })
}

#[derive(Default)]
struct Tally {
    passed: u64,
    failed: u64,
}

impl Tally {
    fn count(&mut self, passed: bool) {
        if passed {
            self.passed += 1;
        } else {
            self.failed += 1;
        }
    }

    /// Fails if some kind of event occurred in no run, because it is then untested.
    fn expect_events(&mut self, totals: &BTreeMap<&str, u64>) {
        let never: Vec<_> = totals.iter().filter(|(_, times)| **times == 0).collect();
        self.count(never.is_empty());
        never.iter().for_each(|(what, _)| println!("never: {what}"));
    }

    fn end(&self) -> ExitCode {
        if self.failed > 0 {
            // Without git, or outside of a clone, the commit is unknown.
            let git = Command::new("git")
                .args(["-C", env!("CARGO_MANIFEST_DIR"), "describe", "--always", "--dirty", "--exclude", "*"])
                .output();
            let commit = git.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
            println!(
                "commit {}",
                commit.ok().filter(|commit| !commit.is_empty()).unwrap_or("unknown".into())
            );
        }
        println!("{} passed, {} failed", self.passed, self.failed);
        if self.failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

fn show(seed: u64, injected_bug: Option<InjectedBug>, report: &SeedReport) {
    let option = injected_bug.map(|bug| format!(" --bug {}", bug.name())).unwrap_or_default();
    println!("{}", report.summary);
    for violation in report.violations.iter().take(8) {
        let text: String = violation.text.chars().take(700).collect();
        println!("  {}: {text}", violation.checker);
    }
    if !report.violations.is_empty() {
        println!("  replay: cargo sim --seed {seed}{option}");
    }
}

fn show_plan(seed: u64, injected_bug: Option<InjectedBug>, without: u64) {
    println!("seed {seed}: {:?}", plan(seed, RunOptions { injected_bug, without, ..RunOptions::default() }));
}

/// The names of these fault kinds, as `--without` takes them.
fn names_of(conditions: u64) -> String {
    let names = REMOVABLE_FAULTS.iter().enumerate().filter(|(number, _)| conditions >> number & 1 == 1);
    names.map(|(_, (name, _))| *name).collect::<Vec<_>>().join(",")
}

/// Removes fault kinds from the plan of a failing seed as long as it still fails, and prints what is left. The run
/// may then fail differently, because all later random choices change, but it is easier to understand.
fn shorten(seed: u64, without: u64) {
    let text = |without| format!("{:?}", plan(seed, RunOptions { without, ..RunOptions::default() }));
    let is_in = |number: &usize| text(without) != text(without | 1 << number);
    let mut left: Vec<usize> = (0..REMOVABLE_FAULTS.len()).filter(is_in).collect();
    let (mut without, mut shortest) = (without, None);
    let mut size = left.len().div_ceil(2);
    while size > 0 {
        let mut at = 0;
        while at < left.len() {
            let some = at..(at + size).min(left.len());
            let fewer = left[some.clone()].iter().fold(without, |fewer, number| fewer | 1 << number);
            let report = plain(seed, fewer);
            if report.violations.is_empty() {
                at += size;
            } else {
                left.drain(some);
                without = fewer;
                shortest = Some(report);
            }
        }
        size /= 2;
    }
    let Some(report) = shortest else { return };
    let left = left.iter().fold(0, |left, number| left | 1 << number);
    println!("it still fails with no other trouble than: {}", names_of(left));
    show_plan(seed, None, without);
    show(seed, None, &report);
    println!("  that is: cargo sim --seed {seed} --without {}", names_of(without));
}

/// Calls `body` for `0..count` in parallel on all CPUs, and returns the results in order.
fn everywhere<T: Send>(count: usize, body: impl Fn(usize) -> T + Sync) -> Vec<T> {
    let next = AtomicUsize::new(0);
    let results = Mutex::new(Vec::new());
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    if at >= count {
                        break;
                    }
                    let result = body(at);
                    results.lock().expect("no thread panics with it").push((at, result));
                }
            });
        }
    });
    let mut results = results.into_inner().expect("all threads have ended");
    results.sort_unstable_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, result)| result).collect()
}

/// What the seeds of one kind have shown so far.
struct SeedRuns {
    began: Instant,
    seeds: Vec<u64>,
    failures: Vec<u64>,
    events: BTreeMap<&'static str, u64>,
    /// The traces of the seeds that are to be repeated.
    kept: Vec<(u64, TraceHash)>,
    without: u64,
}

impl SeedRuns {
    fn new(without: u64) -> Self {
        let (seeds, failures, events, kept) = Default::default();
        Self { began: Instant::now(), seeds, failures, events, kept, without }
    }

    fn run(&mut self, seeds: &[u64]) {
        let reports = everywhere(seeds.len(), |at| {
            let report = plain(seeds[at], self.without);
            if !report.violations.is_empty() {
                show_plan(seeds[at], None, self.without);
                show(seeds[at], None, &report);
            }
            report
        });

        for (&seed, report) in seeds.iter().zip(reports) {
            self.seeds.push(seed);
            self.failures.extend((!report.violations.is_empty()).then_some(seed));
            report.counts.iter().for_each(|(what, times)| *self.events.entry(what).or_default() += times);
            self.kept.extend(seed.is_multiple_of(REPEAT_ONE_IN).then_some((seed, report.trace)));
        }
    }

    fn report(&self, tally: &mut Tally, expects_every_event: bool) {
        tally.passed += (self.seeds.len() - self.failures.len()) as u64;
        tally.failed += self.failures.len() as u64;
        self.failures.iter().take(SHORTENED_MAX).for_each(|seed| shorten(*seed, self.without));
        if expects_every_event {
            tally.expect_events(&self.events);
        }

        let events: Vec<String> = self.events.iter().map(|(what, times)| format!("{what} {times}")).collect();
        let from = self.seeds.first().copied().unwrap_or_default();
        let (count, time) = (self.seeds.len(), self.began.elapsed().as_secs_f64());
        println!("{count} seeds from {from} in {time:.1} s: {}", events.join(", "));
    }
}

/// Runs seeds. Every kind of event has to occur if there are at least `enough` of them.
fn seeds(tally: &mut Tally, all: &[u64], without: u64, enough: u64) {
    let mut runs = SeedRuns::new(without);
    runs.run(all);
    runs.report(tally, without == 0 && all.len() as u64 >= enough);
}

/// Runs a quarter of `bound` seeds, and then more until every kind of event has occurred. Returns the traces of those
/// that are to be repeated.
fn sample(tally: &mut Tally, from: u64, bound: u64) -> Vec<(u64, TraceHash)> {
    let (all, mut runs) = (range(from, bound), SeedRuns::new(0));
    let (first, rest) = all.split_at(all.len() / 4);
    runs.run(first);
    for more in rest.chunks(SAMPLE_STEP) {
        if runs.events.values().all(|times| *times > 0) {
            break;
        }
        runs.run(more);
    }

    runs.report(tally, true);
    runs.kept
}

fn seeds_of_backups(tally: &mut Tally, all: &[u64]) {
    let (began, mut totals) = (Instant::now(), BTreeMap::<&str, u64>::new());
    for report in everywhere(all.len(), |at| without_panic(all[at], || backups::run(all[at], None))) {
        tally.count(report.violations.is_empty());
        report
            .violations
            .iter()
            .for_each(|violation| println!("{}: {}: {}", report.summary, violation.checker, violation.text));
        report.counts.iter().for_each(|(what, times)| *totals.entry(what).or_default() += times);
    }
    if all.len() as u64 >= SEEDS_OF_BACKUPS {
        tally.expect_events(&totals);
    }
    println!("{} seeds of backups in {:.1} s: {totals:?}", all.len(), began.elapsed().as_secs_f64());
}

/// The seeds from `from` on, `count` of them.
fn range(from: u64, count: u64) -> Vec<u64> {
    (from..from + count).collect()
}

/// The seeds that once found a bug.
fn known() -> Vec<u64> {
    let seeds = KNOWN.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split(' ').next());
    seeds.map(|seed| seed.parse().expect("a line of seeds.txt begins with a seed")).collect()
}

/// Runs this program again in another process, and returns its output.
fn another(arguments: &[String]) -> String {
    let output =
        std::env::current_exe().and_then(|me| Command::new(me).arg(AS_COMMAND).args(arguments).output());
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

fn trace_line(seed: u64, trace: &TraceHash) -> String {
    format!("{seed} {:016x} {}", trace.hash(), trace.count())
}

/// Checker C14: runs some seeds again in another process and compares the traces.
fn determinism(tally: &mut Tally, kept: &[(u64, TraceHash)]) {
    let arguments: Vec<String> =
        kept.iter().flat_map(|(seed, _)| ["--trace".to_owned(), seed.to_string()]).collect();
    let there = another(&arguments);
    let there: Vec<&str> = there.lines().collect();
    let mut different = 0;
    for (at, (seed, trace)) in kept.iter().enumerate() {
        let same = there.get(at).is_some_and(|line| *line == trace_line(*seed, trace));
        tally.count(same);
        if !same {
            different += 1;
            println!("C14: seed {seed}: {}", first_difference(*seed));
        }
    }
    println!("{} seeds again in another process, {different} of them different", kept.len());
}

/// Runs a seed again here and in another process, and names the first event that differs.
fn first_difference(seed: u64) -> String {
    let here = guarded(seed, RunOptions { keep_trace_events: true, ..RunOptions::default() }).trace;
    let mut there = TraceHash::new(true);
    for line in another(&["--marks".to_owned(), seed.to_string()]).lines() {
        let numbers: Vec<u64> = line.split(' ').filter_map(|word| word.parse().ok()).collect();
        if let [at, what, bytes, crc] = numbers[..] {
            there.push(TraceEvent { at, what, bytes, crc: u32::try_from(crc).expect("a checksum") });
        }
    }
    let found = traces::compare(&here, &there);
    found.map_or("not again".to_owned(), |violation| violation.text)
}

/// True if the checker named for an injected bug finds it with this seed.
fn is_caught(bug: InjectedBug, seed: u64) -> (bool, SeedReport) {
    let report = with_bug(seed, bug);
    let caught = match bug.checker() {
        "C14" => traces::compare(&report.trace, &with_bug(seed, bug).trace).is_some(),
        checker => report.violations.iter().any(|violation| violation.checker == checker),
    };
    (caught, report)
}

fn injected_bugs(tally: &mut Tally, bugs: &[InjectedBug]) {
    let began = Instant::now();
    let search = |at: usize| {
        let hint = LAST_CAUGHT_AT.iter().find(|(bug, _)| *bug == bugs[at]).map(|(_, seed)| *seed);
        let others = (1..=INJECTED_BUG_SEEDS).filter(|seed| Some(*seed) != hint);
        hint.into_iter().chain(others).find(|seed| is_caught(bugs[at], *seed).0)
    };
    for (bug, seed) in bugs.iter().zip(everywhere(bugs.len(), search)) {
        tally.count(seed.is_some());
        match seed {
            Some(seed) => println!("injected bug {}: caught by {} at seed {seed}", bug.name(), bug.checker()),
            None => println!(
                "injected bug {} ({}): not caught by {} within {INJECTED_BUG_SEEDS} seeds",
                bug.name(),
                bug.text(),
                bug.checker()
            ),
        }
    }
    println!("{} injected bugs in {:.1} s", bugs.len(), began.elapsed().as_secs_f64());
}

/// Checks the pairs of histories that show that each checker can both pass and fail.
fn unit_histories(tally: &mut Tally) {
    let (before, checked) = (tally.failed, histories::check_all());
    let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
    for checked in &checked {
        *counts.entry(checked.checker).or_default() += 1;
        tally.count(checked.problem.is_none());
        if let Some(problem) = &checked.problem {
            println!("{}: {}: {problem}", checked.checker, checked.name);
        }
    }
    let counts: Vec<String> = counts.iter().map(|(checker, count)| format!("{checker} {count}")).collect();
    println!("pairs of histories: {}; {} judged wrongly", counts.join(", "), tally.failed - before);
}

/// Runs [`TESTS`] with the command line of Rust's test harness.
fn run_as_tests() -> ExitCode {
    let trials = TESTS.map(|(name, test)| {
        Trial::test(name, move || {
            let mut tally = Tally::default();
            test(&mut tally, &Arguments { from: 1, ..Arguments::default() });
            if tally.end() == ExitCode::SUCCESS { Ok(()) } else { Err("see the output above".into()) }
        })
    });
    // Each test uses all CPUs.
    let harness = libtest_mimic::Arguments { test_threads: Some(1), ..libtest_mimic::Arguments::from_args() };
    libtest_mimic::run(&harness, trials.into()).exit_code()
}

fn main() -> ExitCode {
    // A panic is a violation like any other, and it is reported with its seed.
    std::panic::set_hook(Box::new(|panic| PANIC.set(panic.to_string())));
    let mut words = std::env::args().skip(1);
    if words.next().as_deref() != Some(AS_COMMAND) {
        return run_as_tests();
    }
    let arguments = match parse(words) {
        Ok(arguments) => arguments,
        Err(text) => {
            eprintln!("{text}");
            return ExitCode::from(2);
        }
    };
    let mut tally = Tally::default();
    if arguments.help {
        println!("{HELP}");
        return ExitCode::SUCCESS;
    }
    if arguments.list {
        InjectedBug::ALL.iter().for_each(|m| println!("{} -> {}: {}", m.name(), m.checker(), m.text()));
        return ExitCode::SUCCESS;
    }
    if !arguments.traces.is_empty() {
        arguments.traces.iter().for_each(|seed| println!("{}", trace_line(*seed, &plain(*seed, 0).trace)));
        return ExitCode::SUCCESS;
    }
    if let Some(seed) = arguments.marks {
        let report = guarded(seed, RunOptions { keep_trace_events: true, ..RunOptions::default() });
        report.trace.events().iter().for_each(|m| println!("{} {} {} {}", m.at, m.what, m.bytes, m.crc));
        return ExitCode::SUCCESS;
    }
    match (arguments.seed, arguments.seeds, arguments.injected_bug) {
        (Some(seed), _, Some(bug)) => {
            show_plan(seed, Some(bug), 0);
            let (caught, report) = is_caught(bug, seed);
            show(seed, Some(bug), &report);
            println!("injected bug {}: {}", bug.name(), if caught { "caught" } else { "not caught" });
            tally.count(caught);
        }
        (Some(seed), ..) => {
            show_plan(seed, None, arguments.without);
            let report = plain(seed, arguments.without);
            show(seed, None, &report);
            println!("trace {}", trace_line(seed, &report.trace));
            if !report.violations.is_empty() {
                shorten(seed, arguments.without);
            }
            tally.count(report.violations.is_empty());
        }
        (None, _, Some(bug)) => injected_bugs(&mut tally, &[bug]),
        _ if arguments.backups.is_some() => {
            seeds_of_backups(&mut tally, &range(arguments.from, arguments.backups.unwrap_or_default()));
        }
        _ if arguments.limits.is_some() => {
            let all = range(LIMITED_FROM + arguments.from - 1, arguments.limits.unwrap_or_default());
            seeds(&mut tally, &all, arguments.without, SEEDS_LIMITED);
        }
        _ if arguments.mistakes.is_some() => {
            let all = range(MISTAKES_FROM + arguments.from - 1, arguments.mistakes.unwrap_or_default());
            seeds(&mut tally, &all, arguments.without, SEEDS_MISTAKES);
        }
        _ if arguments.corruptions.is_some() => {
            let all = range(CORRUPT_FROM + arguments.from - 1, arguments.corruptions.unwrap_or_default());
            seeds(&mut tally, &all, arguments.without, SEEDS_CORRUPT);
        }
        _ if arguments.changes.is_some() => {
            let all = range(CHANGING_FROM + arguments.from - 1, arguments.changes.unwrap_or_default());
            seeds(&mut tally, &all, arguments.without, SEEDS_CHANGING);
        }
        (None, Some(count), None) => {
            seeds(&mut tally, &range(arguments.from, count), arguments.without, SEEDS);
        }
        (None, None, None) if arguments.injected_bugs => injected_bugs(&mut tally, &InjectedBug::ALL),
        (None, None, None) => TESTS.iter().for_each(|(_, test)| test(&mut tally, &arguments)),
    }
    tally.end()
}
