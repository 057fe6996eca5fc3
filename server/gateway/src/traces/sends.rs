//! The spans of messages and requests that clients send.

use kubemq_broker::Kind;
use kubemq_formats::codec::EventRecord;
use kubemq_formats::{Message, Request, Response};

use super::{ActiveSpan, CANCELED, Operation, Span, TraceContext, Tracer, Traces, bounded, error_class};
use crate::Error;

impl Traces {
    /// Starts the span of a message that is to be stored.
    #[inline]
    pub(crate) fn trace_send(&self, kind: Kind, message: &Message) -> Option<ActiveSpan> {
        self.tracer()?.send(TraceContext::from_tags(&message.tags)?, kind, message)
    }

    /// Starts the span of a command or query.
    #[inline]
    pub(crate) fn trace_request(&self, request: &Request) -> Option<ActiveSpan> {
        let Request { kind, message, trace, .. } = request;
        self.tracer()?.send(TraceContext::from_request(&message.tags, trace)?, (*kind).into(), message)
    }

    /// Records the span of an event that is invalid or not allowed.
    pub(crate) fn trace_rejected(&self, kind: Kind, event: &Message, error: &Error) {
        if let Some(span) = self.trace_send(kind, event) {
            span.finish(Some(error_class(error)));
        }
    }

    /// Records the span of an event that is passed on without being stored, or that is too large for that.
    #[inline]
    pub(crate) fn trace_event(&self, event: &EventRecord, is_deliverable: bool) {
        if let Some(tracer) = self.tracer() {
            tracer.event(event, is_deliverable);
        }
    }
}

impl Tracer {
    fn send(&self, context: TraceContext, kind: Kind, message: &Message) -> Option<ActiveSpan> {
        let span = self.span(context, Operation::Send, &message.channel, &message.id)?;
        Some(self.start(Span { kind: Some(kind), client: bounded(&message.client), error: Some(CANCELED), ..span }))
    }

    fn event(&self, event: &EventRecord, is_deliverable: bool) {
        let Some(context) = TraceContext::from_tags(&event.tags) else { return };
        let Some(span) = self.span(context, Operation::Send, &event.channel, &event.event_id) else { return };
        let error = (!is_deliverable).then(|| error_class(&Error::MessageTooLarge));
        self.sink.record(Box::new(Span { kind: Some(Kind::Events), client: bounded(&event.client_id), error, ..span }));
    }
}

impl ActiveSpan {
    /// Ends the span of a message with its id, which the node may have generated, and the error if it was rejected.
    pub fn published(self, id: &str, error: Option<&Error>) {
        self.finish_with(|span| {
            span.message_id = bounded(id);
            span.error = error.map(error_class);
        });
    }

    /// Ends the span of a request with its result.
    pub(crate) fn responded(self, result: &Result<Response, Error>) {
        self.finish_with(|span| match result {
            Ok(response) => {
                span.message_id = bounded(&response.message.id);
                span.error = (!response.executed).then_some("not_executed");
            }
            Err(error) => span.error = Some(error_class(error)),
        });
    }
}
