//! Records the requests of bindings as spans of the node.

use kubemq_connectors::trace::{RequestSpan, RequestTracer};
use kubemq_connectors::{Failure, FailureClass, Message};
use kubemq_gateway::traces::{ActiveSpan, TraceContext, Tracer};

/// Starts the `process` spans of one binding.
pub(super) struct BindingTracer {
    pub(super) tracer: Tracer,
    pub(super) binding: String,
}

impl RequestTracer for BindingTracer {
    fn begin(&self, message: &Message) -> Option<Box<dyn RequestSpan>> {
        let context = TraceContext::from_tags(&message.tags)?;
        let span = self.tracer.process(context, &self.binding, &message.channel, &message.id)?;
        Some(Box::new(ProcessSpan(span)))
    }
}

struct ProcessSpan(ActiveSpan);

impl RequestSpan for ProcessSpan {
    fn end(self: Box<Self>, failure: Option<&Failure>) {
        self.0.finish(failure.map(|failure| match failure.class() {
            FailureClass::Permanent => "permanent",
            FailureClass::Retryable => "retryable",
            FailureClass::Unavailable => "unavailable",
        }));
    }
}
