//! The kind `model`, a target that reports each request to its binding's [`Model`].
//!
//! A request takes effect at the instant at which it starts, and only its response takes time. No fence can stop a request
//! that is in flight, so none is delayed here.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::registry::Kinds;
use kubemq_connectors::{
    BatchOutcome, Batching, Failure, InputFormat, KindInfo, Registry, Request, Response, Target, TargetKind,
};
use kubemq_runtime::Random;
use parking_lot::Mutex;

use super::model::Model;
use crate::world::current_context;

const MAX_LATENCY_MILLIS: u64 = 120;
/// One in this many responses is lost after its request has taken effect.
const LOST_RESPONSE_ODDS: u64 = 100;

pub(super) static REGISTRY: Registry = Registry {
    sources: Kinds { built: &[], optional: &[], unsupported: &[] },
    targets: Kinds { built: &[&KIND], optional: &[], unsupported: &[] },
};

const KIND: TargetKind = TargetKind {
    about: KindInfo { name: "model", ..KindInfo::DEFAULTS },
    operations: &[],
    connect: |settings| async move { connect(&settings.binding) }.boxed(),
};

thread_local! {
    /// The targets of this thread's run, by binding. A kind connects through a plain function, which has no state.
    static TARGETS: RefCell<BTreeMap<&'static str, ModelTarget>> = const { RefCell::new(BTreeMap::new()) };
}

#[derive(Clone)]
struct ModelTarget {
    binding: &'static str,
    model: Arc<Mutex<Model>>,
    random: Random,
    batching: Batching,
}

/// Creates the target of a binding. Half of the targets take batches.
pub(super) fn register(binding: &'static str, model: Arc<Mutex<Model>>, random: Random) {
    let batching =
        if random.below(2) == 0 { Batching::NONE } else { Batching { max_messages: 4, ..Batching::WAITING } };

    TARGETS.with_borrow_mut(|targets| targets.insert(binding, ModelTarget { binding, model, random, batching }));
}

fn connect(binding: &str) -> Result<Box<dyn Target>, Failure> {
    let target = TARGETS.with_borrow(|targets| targets.get(binding).cloned());
    let target = target.ok_or_else(|| Failure::permanent("the binding has no model"))?;

    target.model.lock().connect()?;
    Ok(Box::new(target))
}

impl ModelTarget {
    /// Writes all messages or none, like a transaction.
    fn write(&self, requests: &[Request]) -> Result<(), Failure> {
        let (world, incarnation) = current_context();
        let numbers: Result<Vec<usize>, _> = requests.iter().map(|request| request.message.id.parse()).collect();
        let numbers = numbers.map_err(Failure::permanent)?;

        let mut model = self.model.lock();
        let response = numbers.iter().try_for_each(|number| model.respond(*number));
        let outcome = response.as_ref().map_or_else(Failure::to_string, |()| "written".to_owned());
        let sequences: Vec<u64> = requests.iter().map(|request| request.message.sequence).collect();
        world.trace(incarnation.node, format_args!("target {} {numbers:?} at {sequences:?}: {outcome}", self.binding));
        response?;

        for (number, sequence) in numbers.into_iter().zip(sequences) {
            if let Err(reason) = model.write(number, sequence) {
                world.fail(format!("{}: {reason} at node {}", self.binding, incarnation.node));
            }
        }
        Ok(())
    }
}

#[async_trait]
impl Target for ModelTarget {
    fn input_format(&self) -> InputFormat {
        InputFormat::Messages
    }

    fn batching(&self) -> Batching {
        self.batching
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        self.execute_batch(&[request]).await.into_single()
    }

    async fn execute_batch(&self, requests: &[Request]) -> BatchOutcome {
        let result = self.write(requests);

        let (world, _) = current_context();
        world.sleep(Duration::from_millis(1 + self.random.below(MAX_LATENCY_MILLIS))).await;

        match result {
            Err(failure) => BatchOutcome::failed(failure),
            Ok(()) if self.random.below(LOST_RESPONSE_ODDS) == 0 => {
                BatchOutcome::failed(Failure::unavailable("the connection broke"))
            }
            Ok(()) => BatchOutcome::confirmed(requests.iter().map(|_| Response::done()).collect()),
        }
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.model.lock().connect()
    }
}
