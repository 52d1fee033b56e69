//! Fuzzing with a fixed effort: every decoder of untrusted input gets mutations of valid inputs, from a fixed
//! seed.
//!
//!     cargo test --test fuzz                                         what CI runs
//!     ETCHD_FUZZ_RUNS=1000000 ETCHD_FUZZ_SEED=7 cargo test ...       more inputs, and others
//!
//! The inputs that a coverage-guided fuzzer has found are in tests/fuzz/corpus/TARGET/found.gz. To search for
//! more (tests/fuzz/coverage is a separate workspace, and its build brings libFuzzer):
//!
//!     ETCHD_FUZZ_SEEDS=/tmp/seeds cargo test --test fuzz             writes the existing inputs
//!     tests/fuzz/coverage/run TARGET SECONDS /tmp/seeds              finds more, and minimises them
//!     ETCHD_FUZZ_PACK=/tmp/seeds cargo test --test fuzz TARGET       packs the shortest into found.gz
//!
//! A target must not panic, hang, or use more memory than its input justifies. An input that makes it do so is
//! saved in the temporary directory. When the bug is fixed, the input goes into tests/fuzz/corpus/TARGET/, whose
//! files each run starts with.

mod fuzz {
    mod certificates;
    mod memory;
    mod mutate;
    mod pack;
    mod seeds;
    mod targets;
    mod tls;

    mod run;
}
