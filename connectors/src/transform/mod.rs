//! A binding's `transform`: a jq program that turns each message into any number of messages.
//!
//! jaq provides the parser. The rest is ours, so that results are those of jq and all work counts against a budget.
//! A program first runs on the caller's thread with a small one. If that is not enough, it starts again on a thread of
//! its own, so that it delays nothing but other long runs.
//!
//! The language is frozen: a program that gives a result must keep giving it. `tests/upgrade/transforms` checks that.

mod access;
mod budget;
mod compiler;
mod debezium;
mod defaults;
mod deletions;
mod functions;
mod interpreter;
mod json;
mod message;
mod number;
mod patterns;
mod program;
mod strictness;
mod syntax;
#[cfg(test)]
mod tests;
mod time;
mod tokens;
mod tree;
pub mod typed;
mod value;

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

use self::budget::{Budget, Exceeded};
pub use self::budget::{MAX_ALLOCATED_BYTES, MAX_DEPTH, MAX_OUTPUTS, MAX_STACK_BYTES, MAX_STEPS};
use self::program::Program;
pub use self::program::{CompileError, MAX_PROGRAM_BYTES};
use crate::{Failure, Field, Message};

/// The setting that holds the program.
pub const FIELD: Field = Field::text(
    "transform",
    "a jq program that gets each message as `{id, channel, metadata, tags, body}`; each of its outputs is sent to the \
     target",
);

/// Maximum number of long runs at once, in the whole process.
pub const MAX_LONG_RUNS: usize = 2;
/// Maximum number of bytes by which a binding's outputs in flight exceed their messages, apart from small amounts.
const MAX_GROWTH_BYTES: usize = MAX_ALLOCATED_BYTES;
/// The runtime lets a task use 128 units of its cooperative budget before it yields, which is then about one short run.
const STEPS_PER_COOPERATIVE_UNIT: usize = Budget::SHORT.steps / 128;

static LONG_RUNS: Semaphore = Semaphore::const_new(MAX_LONG_RUNS);

/// A compiled program.
pub struct Transform {
    program: Program,
    /// Held during a long run, so that each binding gets its turn.
    long_run: Mutex<()>,
    growth: Arc<Semaphore>,
}

/// What a program has made of a message.
pub struct Outputs {
    /// The messages, in order. There are none if it was dropped.
    pub messages: Vec<Message>,
    /// Set if they are much larger than the message. Other such outputs may wait until it is dropped, so its holder must
    /// not run the program again.
    pub reservation: Option<OwnedSemaphorePermit>,
}

impl Transform {
    /// Compiles a program.
    ///
    /// # Errors
    ///
    /// Its first mistake, with the line and column.
    pub fn compile(code: &str) -> Result<Self, CompileError> {
        let growth = Arc::new(Semaphore::new(MAX_GROWTH_BYTES));
        Ok(Self { program: Program::compile(code)?, long_run: Mutex::default(), growth })
    }

    /// Returns warnings about parts of the program that do not do what they seem to, each with its position and rewrite.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.program.warnings.iter().map(|warning| format!("`transform`: {warning}"))
    }

    /// Returns whether the program calls the built-in function `debezium`.
    #[must_use]
    pub fn calls_debezium(&self) -> bool {
        self.program.calls_debezium
    }

    /// Runs the program and blocks until it has finished.
    ///
    /// # Errors
    ///
    /// A permanent failure if the program fails or exceeds a limit, and an outage if no thread can be started.
    pub fn run_blocking(&self, message: &Message) -> Result<Vec<Message>, Failure> {
        // The functions on values recurse beyond the last check of the stack.
        let ran =
            budget::with_stack(2 * MAX_STACK_BYTES, || self.run_within(Budget::full(message.body.len()), message));
        let (result, _) = ran.map_err(could_not_run)?.map_err(failed)?;
        result.map_err(failed)
    }

    /// Like [`run_blocking`](Self::run_blocking), for a task of the runtime.
    pub fn run<'a>(self: &'a Arc<Self>, message: &'a Arc<Message>) -> BoxFuture<'a, Result<Outputs, Failure>> {
        Box::pin(async move {
            let (result, steps) = match self.run_within(Budget::SHORT, message) {
                Ok(ran) => ran,
                Err(Exceeded::Steps | Exceeded::Memory | Exceeded::Recursion) => {
                    return Box::pin(self.run_long(message)).await;
                }
                Err(exceeded) => (Err(exceeded.to_string()), Budget::SHORT.steps),
            };
            for _ in 0..=steps / STEPS_PER_COOPERATIVE_UNIT {
                tokio::task::coop::consume_budget().await;
            }
            Ok(Outputs { messages: result.map_err(failed)?, reservation: None })
        })
    }

    async fn run_long(self: &Arc<Self>, message: &Arc<Message>) -> Result<Outputs, Failure> {
        let _turn = self.long_run.lock().await;
        let permit = LONG_RUNS.acquire().await.map_err(could_not_run)?;
        let transform = Arc::clone(self);
        let source = Arc::clone(message);
        let running = tokio::task::spawn_blocking(move || {
            // The run goes on if its caller is canceled.
            let _permit = permit;
            transform.run_blocking(&source)
        });
        let messages = running.await.map_err(could_not_run)??;
        let growth = messages.iter().map(size).sum::<usize>().saturating_sub(size(message));
        if growth <= Budget::SHORT.bytes {
            return Ok(Outputs { messages, reservation: None });
        }
        let permits = u32::try_from(growth.min(MAX_GROWTH_BYTES)).unwrap_or(u32::MAX);
        let reservation = Arc::clone(&self.growth).acquire_many_owned(permits).await.map_err(could_not_run)?;
        Ok(Outputs { messages, reservation: Some(reservation) })
    }

    fn run_within(&self, budget: Budget, message: &Message) -> Result<(Result<Vec<Message>, String>, usize), Exceeded> {
        budget.run(|| message::transform(&self.program, message))
    }
}

impl fmt::Debug for Transform {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Transform")
    }
}

/// Returns about how much memory a message takes.
#[must_use]
pub fn size(message: &Message) -> usize {
    let tags: usize = message.tags.iter().map(|(name, value)| value::MEMBER_BYTES + name.len() + value.len()).sum();
    let channel = message.output_channel.as_ref().map_or(0, String::len);
    size_of::<Message>() + message.id.len() + channel + message.metadata.len() + message.body.len() + tags
}

fn failed(reason: impl fmt::Display) -> Failure {
    Failure::permanent(format_args!("the transform failed: {reason}"))
}

fn could_not_run(error: impl fmt::Display) -> Failure {
    Failure::unavailable(format_args!("the transform could not run: {error}"))
}
