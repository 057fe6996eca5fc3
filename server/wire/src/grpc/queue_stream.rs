//! `StreamQueueMessage`: the stream that holds one queue message at a time.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, Stream, StreamExt as _};
use kubemq_node::kubemq::queue_stream;
use kubemq_node::session::stream::Ended;
use kubemq_runtime::Clock;
use tonic::body::Body;
use tonic::codegen::http::Response;

use super::call::decoded;
use super::outgoing::{Outgoing, detect_size_rejection};
use super::{Call, UnwrittenResponses, framed};

/// The max number of responses buffered for the connection: one with a message, and some small ones.
pub const MAX_BUFFERED_RESPONSES: usize = 4;
/// How long a client has to close a finished stream before the server resets it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn open(mut call: Call) -> Response<Body> {
    call.limit_responses();
    let Call { connection, session, reader, .. } = call;
    let durations = Arc::clone(&connection.admission.durations.queue_stream);
    let mut requests = detect_size_rejection(decoded(reader.messages()), &session.caller);

    let stop = session.caller.stop.clone();
    let group = connection.group.clone();
    let clock = connection.admission.runtime.clock.clone();
    let drive = |responses| async move {
        let ended = queue_stream::serve(&session, &mut requests, responses, durations).await;
        if matches!(ended, Ok(Ended::Finished)) {
            group.spawn("queue-stream-close", wait_for_close(requests, clock).boxed());
        }
        ended
    };
    let responses = Outgoing::start(&connection, "queue-stream", MAX_BUFFERED_RESPONSES, stop, drive);

    let unwritten = UnwrittenResponses::default();
    let responses = framed::encoded(unwritten.clone().collect_from(responses));
    unwritten.hold_in(framed::respond(responses, connection.max_message_bytes))
}

/// Lets the client close a finished stream. Dropping its requests resets it, and if that reset directly follows the
/// status, the Java SDK may report an error instead and hang in its next transaction.
async fn wait_for_close(requests: impl Stream, clock: Clock) {
    clock.timeout(CLOSE_TIMEOUT, requests.for_each(async |_| {})).await.ok();
}
