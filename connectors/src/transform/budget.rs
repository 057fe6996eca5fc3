//! The bounds of one run of a program.
//!
//! The budget is a thread-local, which every term and every operation on a value draws on, including comparisons within
//! a sort. A run that exceeds it is unwound, which `try` cannot catch.

use std::cell::Cell;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// Maximum number of steps for an empty message. A step is about as much work as one term of a program.
pub const MAX_STEPS: usize = 5_000_000;
/// The additional steps for each byte of a body, up to [`MAX_COUNTED_BYTES`].
const STEPS_PER_BODY_BYTE: usize = 50;
const MAX_COUNTED_BYTES: usize = 8 << 20;
/// Maximum number of bytes that a program allocates for one message, including those that it frees again.
pub const MAX_ALLOCATED_BYTES: usize = 128 << 20;
/// Maximum nesting of arrays and objects.
pub const MAX_DEPTH: u8 = 128;
/// Maximum number of outputs for one message.
pub const MAX_OUTPUTS: usize = 10_000;
/// Maximum stack size for recursion.
pub const MAX_STACK_BYTES: usize = 4 << 20;

/// How many bytes can be compared or searched in one step.
const BYTES_PER_STEP: usize = 32;
/// A result passes through every call above it, so a term costs one more step for each such amount of stack.
const STACK_BYTES_PER_STEP: usize = 32 << 10;

/// What a run may use.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    pub(super) steps: usize,
    pub(super) bytes: usize,
    pub(super) stack_bytes: usize,
}

impl Budget {
    /// What a run may use on a worker of the runtime: about a millisecond.
    pub(super) const SHORT: Self = Self { steps: 20_000, bytes: 1 << 20, stack_bytes: 384 << 10 };

    /// Returns what a run may use on a thread of its own.
    pub(super) fn full(body_bytes: usize) -> Self {
        let steps = MAX_STEPS + STEPS_PER_BODY_BYTE * body_bytes.min(MAX_COUNTED_BYTES);
        Self { steps, bytes: MAX_ALLOCATED_BYTES, stack_bytes: MAX_STACK_BYTES }
    }

    /// Does work on this thread within the budget. Also returns the steps that it took.
    pub(super) fn run<T>(self, work: impl FnOnce() -> T) -> Result<(T, usize), Exceeded> {
        METER.with(|meter| {
            meter.steps.set(self.steps);
            meter.bytes.set(self.bytes);
            meter.stack_start.set(stack_position());
            meter.stack_bytes.set(self.stack_bytes);
        });
        match catch_unwind(AssertUnwindSafe(work)) {
            Ok(result) => Ok((result, self.steps - METER.with(|meter| meter.steps.get()))),
            Err(payload) => Err(payload.downcast().map_or(Exceeded::Panicked, |exceeded| *exceeded)),
        }
    }
}

/// Why a run was ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exceeded {
    Steps,
    Memory,
    Recursion,
    Depth,
    Outputs,
    Unsupported(&'static str),
    Panicked,
}

impl fmt::Display for Exceeded {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Steps => write!(formatter, "it took more than {MAX_STEPS} steps"),
            Self::Memory => write!(formatter, "it allocated more than {} MiB", MAX_ALLOCATED_BYTES >> 20),
            Self::Recursion => formatter.write_str("its recursion is too deep"),
            Self::Depth => write!(formatter, "a value is nested more than {MAX_DEPTH} levels deep"),
            Self::Outputs => write!(formatter, "it has more than {MAX_OUTPUTS} outputs"),
            Self::Unsupported(what) => write!(formatter, "{what} is not supported"),
            Self::Panicked => formatter.write_str("the interpreter panicked"),
        }
    }
}

/// What remains of the budget of this thread's run.
struct Meter {
    steps: Cell<usize>,
    bytes: Cell<usize>,
    stack_start: Cell<usize>,
    stack_bytes: Cell<usize>,
}

thread_local! {
    static METER: Meter = const {
        Meter {
            steps: Cell::new(0),
            bytes: Cell::new(0),
            stack_start: Cell::new(0),
            stack_bytes: Cell::new(0),
        }
    };
}

/// Ends the run. Unlike a panic, this logs nothing.
#[cold]
pub(super) fn abort(exceeded: Exceeded) -> ! {
    resume_unwind(Box::new(exceeded))
}

/// Ends the run where jq has a result that we cannot give. An error that `try` catches would lead to another result.
pub(super) fn unsupported(what: &'static str) -> ! {
    abort(Exceeded::Unsupported(what))
}

fn take(remaining: &Cell<usize>, amount: usize, exceeded: Exceeded) {
    remaining.set(remaining.get().checked_sub(amount).unwrap_or_else(|| abort(exceeded)));
}

/// Counts steps.
pub(super) fn step(count: usize) {
    METER.with(|meter| take(&meter.steps, count, Exceeded::Steps));
}

/// Counts the steps for reading bytes.
pub(super) fn scan(bytes: usize) {
    step(1 + bytes / BYTES_PER_STEP);
}

/// Counts memory. Call this before an allocation whose size the program controls.
pub(super) fn allocate(bytes: usize) {
    METER.with(|meter| take(&meter.bytes, bytes, Exceeded::Memory));
}

/// Counts the evaluation of a term.
pub(super) fn term() {
    METER.with(|meter| take(&meter.steps, 1 + stack_used(meter) / STACK_BYTES_PER_STEP, Exceeded::Steps));
}

fn stack_used(meter: &Meter) -> usize {
    let used = meter.stack_start.get().abs_diff(stack_position());
    if used > meter.stack_bytes.get() {
        abort(Exceeded::Recursion);
    }
    used
}

fn stack_position() -> usize {
    let marker = 0_u8;
    std::ptr::from_ref(std::hint::black_box(&marker)).addr()
}

/// Does work on a new thread with a stack of this size, and waits for it.
pub(super) fn with_stack<T: Send>(bytes: usize, work: impl FnOnce() -> T + Send) -> std::io::Result<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("transform".to_owned()).stack_size(bytes);
        thread.spawn_scoped(scope, work)?.join().map_err(|_| std::io::Error::other("the thread panicked"))
    })
}
