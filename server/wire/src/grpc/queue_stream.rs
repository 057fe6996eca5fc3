//! `StreamQueueMessage`: the stream that holds one queue message at a time.

use std::sync::Arc;

use kubemq_node::kubemq::queue_stream;
use tonic::body::Body;
use tonic::codegen::http::Response;

use super::call::decoded;
use super::outgoing::{Outgoing, detect_size_rejection};
use super::{Call, UnwrittenResponses, framed};

/// The max number of responses buffered for the connection: one with a message, and some small ones.
pub const MAX_BUFFERED_RESPONSES: usize = 4;

pub(super) fn open(mut call: Call) -> Response<Body> {
    call.limit_responses();
    let Call { connection, session, reader, .. } = call;
    let durations = Arc::clone(&connection.admission.durations.queue_stream);
    let requests = detect_size_rejection(decoded(reader.messages()), &session.caller);

    let stop = session.caller.stop.clone();
    let drive = |responses| async move { queue_stream::serve(&session, requests, responses, durations).await };
    let responses = Outgoing::start(&connection, "queue-stream", MAX_BUFFERED_RESPONSES, stop, drive);

    let unwritten = UnwrittenResponses::default();
    let responses = framed::encoded(unwritten.clone().collect_from(responses));
    unwritten.hold_in(framed::respond(responses, connection.max_message_bytes))
}
