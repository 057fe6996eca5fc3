//! Starts each source and target of a binding as the engine does, but only up to its first connection.

use std::sync::Arc;

use futures_util::FutureExt as _;
use tokio_util::sync::CancellationToken;

use super::Worker;
use crate::binding::{Binding, BindingEndpoint, SourceType, TargetType};
use crate::broker::LocalBroker;
use crate::{Failure, FailureClass, OnError, Values, echo};

/// Which end of a binding an endpoint is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Source,
    Target,
}

/// Why a source or target cannot start.
pub(crate) struct EndpointProblem {
    pub(crate) role: Role,
    /// The position among the binding's sources or targets.
    pub(crate) index: usize,
    pub(crate) text: String,
}

/// Returns one problem for each endpoint whose start fails permanently.
pub(crate) fn dry_run(binding: &Binding, local_broker: &Arc<dyn LocalBroker>) -> Vec<EndpointProblem> {
    let worker = Worker::new(binding.clone(), Arc::clone(local_broker));
    let mut problems = Vec::new();
    for (index, source) in worker.binding.sources.iter().enumerate() {
        let failure = match source.kind {
            SourceType::External(kind) => {
                first_step((kind.open)(worker.settings(&source.values, worker.stored_event_targets())))
            }
            // A channel is opened only after the targets have connected, so give it one that needs no connection. A
            // binding that keeps its events would subscribe even before that.
            SourceType::Channel(_) => {
                let sources = vec![source.clone()];
                let on_error = if binding.keeps_events() { OnError::Skip } else { binding.on_error };
                let alone = Binding { sources, targets: echo_target(), on_error, ..binding.clone() };
                first_step(Worker::new(alone, Arc::clone(local_broker)).run_session(&CancellationToken::new()))
            }
        };
        problems.extend(failure.map(|failure| EndpointProblem {
            role: Role::Source,
            index,
            text: failure.to_string(),
        }));
    }
    for (index, target) in worker.binding.targets.iter().enumerate() {
        let failure = first_step(worker.connect(target));
        problems.extend(failure.map(|failure| EndpointProblem {
            role: Role::Target,
            index,
            text: failure.to_string(),
        }));
    }
    problems
}

fn echo_target() -> Vec<BindingEndpoint<TargetType>> {
    let kind = TargetType::External(&echo::KIND);
    let values = Values::check(&[kind.about().fields], []);
    values.map(|values| BindingEndpoint { kind, values, masked: Default::default() }).into_iter().collect()
}

/// Runs a start until it has to wait, and returns its failure if that is permanent.
fn first_step<T>(start: impl Future<Output = Result<T, Failure>>) -> Option<Failure> {
    let failure = tokio::task::unconstrained(start).now_or_never()?.err();
    failure.filter(|failure| failure.class() == FailureClass::Permanent)
}
