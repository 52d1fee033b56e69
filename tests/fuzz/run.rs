//! Runs the targets with mutations of the valid inputs.

use std::fs;
use std::io::{Write, stderr};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use etchd_stdx::prng::Prng;

use super::targets::{ALL, Target};
use super::{memory, mutate, pack, seeds};

/// The number of mutations for each target in an ordinary run.
const RUNS: u64 = 20_000;
/// The number for the target `tls`, where each input costs a handshake.
const TLS_RUNS: u64 = 4_000;
/// An input that runs for this long counts as a hang.
const HANG: Duration = Duration::from_secs(30);
/// The maximum input length in bytes. Longer inputs are truncated.
const INPUT_BYTES_MAX: usize = 256 * 1024;

fn number(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).map_or(otherwise, |text| text.parse().expect("a number"))
}

/// Runs a target with one input. The error says what went wrong.
fn check(target: &Target, input: &[u8]) -> Result<(), String> {
    let mut result = Ok(());
    let peak = memory::peak_of(|| result = catch_unwind(AssertUnwindSafe(|| (target.run)(input))));
    if result.is_err() {
        return Err("it panics".to_owned());
    }
    let max = target.bytes_max + target.bytes_max_per_byte * input.len();
    if peak > max {
        return Err(format!("{} bytes of input make {peak} of memory, more than {max}", input.len()));
    }
    Ok(())
}

/// Saves a failing input, and returns the message that names its file.
fn save(target: &Target, what: &str, input: &[u8], error: &str) -> String {
    let path = std::env::temp_dir().join(format!("etchd-fuzz-{}-{}", target.name, std::process::id()));
    fs::write(&path, input).expect("writes the input");
    format!("{} on {what}: {error}; the input is in {}", target.name, path.display())
}

/// Returns a function that checks one named input. A watchdog thread exits the process if that hangs.
fn checker(target: &'static Target) -> impl Fn(&str, &[u8]) {
    let current = Arc::new(Mutex::new((String::new(), Vec::new())));
    let watched = Arc::downgrade(&current);
    std::thread::spawn(move || {
        let mut previous = None;
        while let Some((what, input)) =
            watched.upgrade().map(|it| it.lock().expect("is not poisoned").clone())
        {
            if previous.as_ref() == Some(&what) {
                // The harness would capture `eprintln!`, and lose it at the exit.
                _ = writeln!(stderr(), "{}", save(target, &what, &input, "it hangs"));
                std::process::exit(1);
            }
            previous = Some(what);
            std::thread::sleep(HANG);
        }
    });
    move |what, input| {
        *current.lock().expect("is not poisoned") = (what.to_owned(), input.to_vec());
        if let Err(error) = check(target, input) {
            panic!("{}", save(target, what, input, &error));
        }
    }
}

fn fuzz(name: &str) {
    let target = ALL.iter().find(|target| target.name == name).expect("a target's name");
    let mut inputs: Vec<Vec<u8>> = seeds::of(name);
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/corpus").join(name);
    if let Ok(files) = fs::read_dir(&corpus) {
        let mut paths: Vec<_> = files.map(|file| file.expect("lists").path()).collect();
        paths.sort();
        for path in paths {
            let bytes = fs::read(&path).expect("reads the corpus");
            match path.extension() {
                Some(extension) if extension == "gz" => inputs.extend(pack::unpack(&bytes)),
                _ => inputs.push(bytes),
            }
        }
    }
    if let Ok(directory) = std::env::var("ETCHD_FUZZ_SEEDS") {
        pack::write_out(&Path::new(&directory).join(name), &inputs);
    }
    if let Ok(directory) = std::env::var("ETCHD_FUZZ_PACK") {
        pack::pack(&Path::new(&directory).join(format!("{name}-least")), &corpus.join("found.gz"));
        return;
    }
    let check = checker(target);
    for (nth, input) in inputs.iter().enumerate() {
        check(&format!("seed {nth}"), input);
    }
    let runs = if matches!(name, "tls" | "certificates") { TLS_RUNS } else { RUNS };
    let (runs, seed) = (number("ETCHD_FUZZ_RUNS", runs), number("ETCHD_FUZZ_SEED", 1));
    for run in 0..runs {
        let mut prng = Prng::new(seed ^ run.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let mut input = inputs[mutate::below(&mut prng, inputs.len())].clone();
        if name == "frames" && prng.chance(2, 3) {
            mutate::frames(&mut prng, &mut input, &inputs);
        } else if name == "log" && prng.chance(4, 5) {
            mutate::log(&mut prng, &mut input);
        } else {
            mutate::bytes(&mut prng, &mut input, &inputs);
        }
        input.truncate(INPUT_BYTES_MAX);
        check(&format!("run {run} of seed {seed}"), &input);
    }
}

/// Tests the runner itself: it has to notice a target that panics or uses too much memory.
#[test]
fn what_is_wrong_is_seen() {
    let panics =
        Target { name: "", run: |input| assert!(input.is_empty()), bytes_max: 0, bytes_max_per_byte: 0 };
    assert!(check(&panics, b"").is_ok());
    assert!(check(&panics, b"x").is_err());
    let takes = |input: &[u8]| drop(std::hint::black_box(vec![1_u8; input.len() * 100]));
    let takes = Target { name: "", run: takes, bytes_max: 1_000, bytes_max_per_byte: 10 };
    assert!(check(&takes, &[0; 10]).is_ok());
    assert!(check(&takes, &[0; 100]).is_err());
}

macro_rules! targets {
    ($($name:ident)*) => {
        $(#[test] fn $name() { fuzz(stringify!($name)); })*
        #[test]
        fn every_target_runs() {
            assert_eq!(ALL.map(|target| target.name), [$(stringify!($name)),*]);
        }
    };
}

targets! { frames http1 hpack grpc requests log_payload canonical log repair_marker records etcd_files peers services names json backups configuration tls certificates }
