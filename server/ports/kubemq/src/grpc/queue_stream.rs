//! `StreamQueueMessage`: the stream that holds one queue message at a time.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, Stream, StreamExt as _};
use kubemq_gateway::stream::Ended;
use kubemq_runtime::Clock;
use tonic::body::Body;
use tonic::codegen::http::Response;

use super::calls::decoded;
use super::outgoing::{self, Outgoing, detect_size_rejection};
use super::{Call, UnwrittenResponses};
use crate::api::queue_stream;

/// The max number of responses buffered for the connection: one with a message, and some small ones.
pub const MAX_BUFFERED_RESPONSES: usize = 4;
/// How long a client has to close a finished stream before the server resets it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn open(call: Call) -> Response<Body> {
    let client = call.client();
    let Call { connection, session, reader, .. } = call;
    let durations = Arc::clone(&connection.durations.queue_stream);
    let mut requests = detect_size_rejection(decoded(reader.messages()), &client);

    let stop = session.caller.stop.clone();
    let group = connection.group.clone();
    let clock = connection.admission.runtime.clock.clone();
    let drive = |responses| async move {
        let ended = queue_stream::serve(&session, client, &mut requests, responses, durations).await;
        if matches!(ended, Ok(Ended::Finished)) {
            group.spawn("queue-stream-close", wait_for_close(requests, clock).boxed());
        }
        ended
    };
    let responses = Outgoing::start(&connection, "queue-stream", MAX_BUFFERED_RESPONSES, stop, drive);

    let unwritten = UnwrittenResponses::default();
    let responses = outgoing::encoded(unwritten.clone().collect_from(responses));
    unwritten.hold_in(outgoing::respond(responses, connection.max_message_bytes))
}

/// Lets the client close a finished stream. Dropping its requests resets it, and if that reset directly follows the
/// status, the Java SDK may report an error instead and hang in its next transaction.
async fn wait_for_close(requests: impl Stream, clock: Clock) {
    clock.timeout(CLOSE_TIMEOUT, requests.for_each(async |_| {})).await.ok();
}
