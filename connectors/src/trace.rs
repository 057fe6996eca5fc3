//! The interface through which the broker traces a binding's requests to its target.

use crate::{Failure, Message};

/// Starts the spans of one binding.
pub trait RequestTracer: Send + Sync {
    /// Starts the span of a request for this message, if the message is traced.
    fn begin(&self, message: &Message) -> Option<Box<dyn RequestSpan>>;
}

/// The span of a request in progress. Dropping it means that the request was canceled.
pub trait RequestSpan: Send {
    /// Ends the span with the request's failure, if it failed.
    fn end(self: Box<Self>, failure: Option<&Failure>);
}
