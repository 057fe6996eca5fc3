//! Fuzzes every decoder that reads bytes from outside the running process with corrupt and made-up input.
//!
//! Each seed takes a sample that the program itself wrote, mutates it in a few places, and passes it to the decoder.
//! The decoder may accept or reject it, but it must not panic, and anything it accepts must be usable afterward. The
//! fuzzer is not coverage-guided; the samples are valid and small, so mutations reach every field.
//!
//! `cargo test -p kubemq-fuzz` runs a fixed set of seeds, plus those that have found a bug.
//! `cargo run --release -p kubemq-fuzz -- --minutes 60` runs new seeds.

mod amqp;
mod mutate;
mod protocols;
mod samples;
mod targets;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};

use kubemq_runtime::Random;
use targets::Verdict;

pub use targets::{TARGETS, Target};

/// Counts the panics of all threads, because a decoder may start threads.
static PANICS: AtomicU64 = AtomicU64::new(0);

/// Runs one seed. Returns whether the decoder passed.
pub fn run(target: &Target, seed: u64) -> bool {
    static INSTALL_HOOK: Once = Once::new();
    INSTALL_HOOK.call_once(|| {
        let default_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANICS.fetch_add(1, Ordering::SeqCst);
            default_hook(panic);
        }));
    });
    let before = PANICS.load(Ordering::SeqCst);
    let random = Random::from_seed(seed);
    let mut bytes = (target.sample)(&random);
    // Occasionally leave the sample unchanged, because valid input must be accepted.
    let is_valid = random.below(64) == 0;
    if !is_valid {
        let other = (target.sample)(&random);
        mutate::apply_several(&mut bytes, &other, &random);
    }
    let read = catch_unwind(AssertUnwindSafe(|| (target.read)(&bytes)));
    let passed = match read {
        Ok(Verdict::Accepted) => true,
        Ok(Verdict::Rejected) => !is_valid,
        Ok(Verdict::Violated) | Err(_) => false,
    };
    passed && PANICS.load(Ordering::SeqCst) == before
}
