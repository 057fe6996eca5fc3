//! Spans for the messages that carry a sampled trace context.
//!
//! The node decides which spans exist, and the program exports them through a [`SpanSink`]. Until a sink is set, each
//! place that would start a span costs one branch. Messages are never changed, so every span is a child of the span
//! that the sender put into the message.

mod context;
mod deliveries;
mod sends;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kubemq_broker::Kind;
use kubemq_runtime::{Clock, UnixNanos};

pub use self::context::{TRACEPARENT, TRACESTATE, TraceContext};
pub(super) use self::deliveries::{HeldSpans, SubscriptionTracer};
use super::{Error, Session};

/// Names and ids in a span are cut to this length, which bounds the memory of a span.
pub const MAX_SPAN_TEXT_BYTES: usize = 256;

/// The error of a span whose work was abandoned, for example because the client disconnected.
const CANCELED: &str = "canceled";

/// Takes the finished spans of a node.
pub trait SpanSink: Send + Sync + 'static {
    /// Records a span. It is called on the path of messages, so it must not block.
    fn record(&self, span: Box<Span>);
}

/// What a span measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// From the arrival of a message until it is committed or passed on, or until the response to a request.
    Send,
    /// The moment of a delivery.
    Receive,
    /// From the delivery of a queue message until its consumer settles or releases it.
    Settle,
    /// A binding's request to its target.
    Process,
}

/// One operation on one message. Text that is unknown or does not apply is empty.
#[derive(Clone, Debug)]
pub struct Span {
    /// The context that the message carries.
    pub parent: TraceContext,
    /// What the span measures.
    pub operation: Operation,
    /// When it began.
    pub start: UnixNanos,
    /// When it ended.
    pub end: UnixNanos,
    /// The pattern of the channel.
    pub kind: Option<Kind>,
    /// The channel.
    pub channel: String,
    /// The id of the message.
    pub message_id: String,
    /// The client that sent or received the message.
    pub client: String,
    /// The consumer group.
    pub group: String,
    /// The binding that processed the message.
    pub binding: String,
    /// The number of deliveries of a queue message, including this one.
    pub delivery_count: Option<u32>,
    /// The time from storing the message until this delivery.
    pub waited: Option<Duration>,
    /// How the message was settled.
    pub outcome: Option<&'static str>,
    /// The class of the failure, if the operation failed.
    pub error: Option<&'static str>,
}

/// Starts spans. Clones share the sink.
#[derive(Clone)]
pub struct Tracer {
    sink: Arc<dyn SpanSink>,
    clock: Clock,
}

/// A span in progress. It is recorded when it is dropped, as canceled unless it was [finished](Self::finish).
pub struct ActiveSpan {
    tracer: Tracer,
    /// Taken when it is recorded.
    span: Option<Box<Span>>,
}

/// Starts the spans of a node, once tracing is on. Clones share the tracer.
#[derive(Clone)]
pub struct Traces {
    tracer: Arc<OnceLock<Tracer>>,
    clock: Clock,
}

impl Traces {
    pub(super) fn new(clock: Clock) -> Self {
        Self { tracer: Arc::default(), clock }
    }

    /// Turns tracing on. Call it before the node serves clients; only the first call has an effect.
    pub fn trace_to(&self, sink: Arc<dyn SpanSink>) {
        self.tracer.get_or_init(|| Tracer { sink, clock: self.clock.clone() });
    }

    /// Returns the tracer, if tracing is on.
    #[inline]
    #[must_use]
    pub fn tracer(&self) -> Option<&Tracer> {
        self.tracer.get()
    }
}

impl Session {
    /// Returns whether the node records spans.
    #[must_use]
    #[inline]
    pub fn is_tracing(&self) -> bool {
        self.gateway.traces().tracer().is_some()
    }
}

impl Tracer {
    /// Starts the span of a binding's request for a message, if the message's context is sampled.
    #[must_use]
    pub fn process(&self, context: TraceContext, binding: &str, channel: &str, id: &str) -> Option<ActiveSpan> {
        let span = self.span(context, Operation::Process, channel, id)?;
        Some(self.start(Span { binding: bounded(binding), error: Some(CANCELED), ..span }))
    }

    /// Returns a span that begins and ends now, if the context is sampled.
    fn span(&self, parent: TraceContext, operation: Operation, channel: &str, id: &str) -> Option<Span> {
        if !parent.is_sampled {
            return None;
        }
        let now = self.clock.wall();
        Some(Span {
            parent,
            operation,
            start: now,
            end: now,
            kind: None,
            channel: bounded(channel),
            message_id: bounded(id),
            client: String::new(),
            group: String::new(),
            binding: String::new(),
            delivery_count: None,
            waited: None,
            outcome: None,
            error: None,
        })
    }

    fn start(&self, span: Span) -> ActiveSpan {
        ActiveSpan { tracer: self.clone(), span: Some(Box::new(span)) }
    }
}

impl ActiveSpan {
    /// Ends the span, with the class of its failure if it failed.
    pub fn finish(self, error: Option<&'static str>) {
        self.finish_with(|span| span.error = error);
    }

    fn finish_with(mut self, complete: impl FnOnce(&mut Span)) {
        if let Some(span) = &mut self.span {
            complete(span);
        }
    }
}

impl Drop for ActiveSpan {
    fn drop(&mut self) {
        if let Some(mut span) = self.span.take() {
            // The wall clock may have been set back meanwhile.
            span.end = UnixNanos(self.tracer.clock.wall().0.max(span.start.0));
            self.tracer.sink.record(span);
        }
    }
}

fn bounded(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_SPAN_TEXT_BYTES)].to_owned()
}

/// Returns the class of an error. There are few classes, so that a backend can group spans by them.
fn error_class(error: &Error) -> &'static str {
    match error {
        Error::AccessDenied | Error::MissingRight(..) | Error::CredentialsExpired => "access_denied",
        Error::MessageTooLarge | Error::RequestTooLarge | Error::LargerThanQueue(_) => "too_large",
        Error::NoSpace | Error::IndexFull | Error::TooManyKeys => "no_space",
        Error::QueueFull | Error::KeyFull(_) => "queue_full",
        Error::Quota(_) => "quota_exceeded",
        Error::TooManyChannels | Error::TooManyRequests => "limit_reached",
        Error::RequestTimedOut => "timeout",
        Error::Unconfirmed | Error::Interrupted => "unconfirmed",
        Error::Unavailable(_) | Error::ShuttingDown | Error::NotPassedOn => "unavailable",
        _ => "rejected",
    }
}
