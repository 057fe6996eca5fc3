//! `QueuesDownstream`: the stream on which clients receive and settle queue messages.

use std::sync::Arc;
use std::time::Duration;

use tonic::body::Body;
use tonic::codegen::http::Response;

use super::calls::{decoded, header};
use super::outgoing::{self, Outgoing, detect_size_rejection};
use super::{Call, UnwrittenResponses};
use crate::api::downstream;

/// The max number of responses buffered for the connection. Each may hold many messages.
pub const MAX_BUFFERED_RESPONSES: usize = 4;

/// How long after the wait of a Get its messages are still sent to the Python SDK, which gives up after half a second.
const PYTHON_MAX_LATENESS: Duration = Duration::from_millis(400);
/// The same for its asynchronous client, whose timeout is five minutes.
const ASYNC_PYTHON_MAX_LATENESS: Duration = Duration::from_secs(60);
/// The same for other clients. The Go SDK gives up first, after a second.
const MAX_LATENESS: Duration = Duration::from_millis(900);

pub(super) fn open(call: Call) -> Response<Body> {
    let client = call.client();
    let Call { connection, mut session, reader, headers } = call;
    let agent = header(&headers, "user-agent");
    session.caller.max_lateness = Some(max_lateness(agent));

    let durations = Arc::clone(&connection.durations.downstream);
    let requests = detect_size_rejection(decoded(reader.messages()), &client);

    let stop = session.caller.stop.clone();
    let drive = |responses| async move { downstream::serve(&session, client, requests, responses, durations).await };
    let responses = Outgoing::start(&connection, "downstream", MAX_BUFFERED_RESPONSES, stop, drive);

    let unwritten = UnwrittenResponses::default();
    let responses = unwritten.clone().collect_from(responses);
    unwritten.hold_in(outgoing::respond(responses, connection.max_message_bytes))
}

fn max_lateness(agent: &str) -> Duration {
    if agent.contains("grpc-python-asyncio") {
        ASYNC_PYTHON_MAX_LATENESS
    } else if agent.contains("grpc-python") {
        PYTHON_MAX_LATENESS
    } else {
        MAX_LATENESS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_late_before_its_sdk_gives_up() {
        for (agent, millis) in [
            ("app grpc-python/1.68.0 grpc-c/44.0.0", 400),
            ("grpc-python-asyncio/1.68.0", 60_000),
            ("grpc-go/1.63.2", 900),
        ] {
            assert_eq!(max_lateness(agent), Duration::from_millis(millis));
        }
    }
}
