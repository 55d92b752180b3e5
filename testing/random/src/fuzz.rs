//! Runs a randomized test under libFuzzer.
//!
//! The fuzzer is the unit test program of the state machine's crate, compiled with coverage counters. So the generators
//! stay test code, and nothing else has to be compiled again. That program already has a `main`, so we call libFuzzer
//! as a library.
#![allow(unsafe_code, reason = "libfuzzer-sys has no wrapper for LLVMFuzzerRunDriver")]

use std::ffi::{CString, c_char, c_int};
use std::sync::{OnceLock, mpsc};
use std::time::Duration;

use crate::{RandomTest, TestCase};

/// A case that runs for this long is in an endless loop.
const TIMEOUT: Duration = Duration::from_secs(120);

static TARGET: OnceLock<(RandomTest<'static>, mpsc::Sender<()>)> = OnceLock::new();

type Callback = unsafe extern "C" fn(*const u8, usize) -> c_int;

unsafe extern "C" {
    fn LLVMFuzzerRunDriver(argc: *mut c_int, argv: *mut *mut *mut c_char, callback: Callback) -> c_int;
    fn LLVMFuzzerTestOneInput(data: *const u8, size: usize) -> c_int;
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let (test, heartbeat) = TARGET.get().expect("set before the fuzzer starts");
    heartbeat.send(()).expect("the watchdog runs");
    (test.run)(&mut TestCase::from_bytes(input, test.steps_max));
});

/// Runs libFuzzer, which ends the process. Its first argument is the corpus directory.
pub(crate) fn run(test: &RandomTest, arguments: &str) {
    let corpus = arguments.lines().next().expect("the first argument is a directory");
    std::fs::create_dir_all(corpus).expect("the corpus is writable");
    for seed in 0..test.cases {
        // If a seed fails, the fuzzer reports it when it loads the corpus.
        let mut case = TestCase::from_seed(seed, test.steps_max);
        test.failure_of(&mut case);
        std::fs::write(format!("{corpus}/seed-{seed}"), case.to_bytes()).expect("the corpus is writable");
    }

    // libFuzzer's own timeout works only on the main thread. It does save the current input when we abort.
    let (heartbeat, heartbeats) = mpsc::channel();
    std::thread::spawn(move || {
        while heartbeats.recv_timeout(TIMEOUT).is_ok() {}
        eprintln!("a case has not ended after {TIMEOUT:?}");
        std::process::abort();
    });
    let test = RandomTest { run: test.run, cases: test.cases, steps_max: test.steps_max, goals: &[] };
    assert!(TARGET.set((test, heartbeat)).is_ok(), "only one test can be fuzzed at a time");

    let to_c = |argument| CString::new(argument).expect("variables contain no NUL").into_raw();
    let mut argv: Vec<_> = ["fuzzer"].into_iter().chain(arguments.lines()).map(to_c).collect();
    let mut argc = argv.len() as c_int;
    argv.push(std::ptr::null_mut());
    // SAFETY: `argv` has `argc` NUL-terminated strings, which are never freed, and it outlives the call.
    let status = unsafe { LLVMFuzzerRunDriver(&mut argc, &mut argv.as_mut_ptr(), LLVMFuzzerTestOneInput) };
    assert_eq!(status, 0, "the fuzzer has failed");
}
