//! `QueuesDownstream`: the stream on which clients receive and settle queue messages.

use std::sync::Arc;
use std::time::Duration;

use kubemq_node::kubemq::downstream;
use kubemq_proto::kubemq::{QueuesDownstreamRequest, QueuesDownstreamResponse};
use tonic::{Request, Streaming};

use super::outgoing::detect_size_rejection;
use super::queues::consumer_session;
use super::{Outgoing, Placeholder, RpcResult, WithMessages, framed, incoming};
use crate::admission::Admission;

/// The max number of responses buffered for the connection. Each may hold many messages.
pub const MAX_BUFFERED_RESPONSES: usize = 4;

/// How long after the wait of a Get its messages are still sent to the Python SDK, which gives up after half a second.
const PYTHON_MAX_LATENESS: Duration = Duration::from_millis(400);
/// The same for its asynchronous client, whose timeout is five minutes.
const ASYNC_PYTHON_MAX_LATENESS: Duration = Duration::from_secs(60);
/// The same for other clients. The Go SDK gives up first, after a second.
const MAX_LATENESS: Duration = Duration::from_millis(900);

pub(crate) fn open(
    admission: &Arc<Admission>,
    mut request: Request<Streaming<QueuesDownstreamRequest>>,
) -> RpcResult<Placeholder<QueuesDownstreamResponse>> {
    let mut session = consumer_session(&mut request)?;
    session.caller.max_lateness = Some(max_lateness(&request));

    let durations = Arc::clone(&admission.durations.downstream);
    let requests = detect_size_rejection(incoming::requests(request)?, &session.caller);

    let stop = session.caller.stop.clone();
    let drive = |responses| async move { downstream::serve(&session, requests, responses, durations).await };
    let responses = Outgoing::start(admission, "downstream", MAX_BUFFERED_RESPONSES, stop, drive);
    Ok(framed::respond(WithMessages::respond(responses)))
}

fn max_lateness<T>(request: &Request<T>) -> Duration {
    let agent = request.metadata().get("user-agent").and_then(|text| text.to_str().ok());

    match agent {
        Some(agent) if agent.contains("grpc-python-asyncio") => ASYNC_PYTHON_MAX_LATENESS,
        Some(agent) if agent.contains("grpc-python") => PYTHON_MAX_LATENESS,
        _ => MAX_LATENESS,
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
            let mut request = Request::new(());
            request.metadata_mut().insert("user-agent", agent.parse().unwrap());

            assert_eq!(max_lateness(&request), Duration::from_millis(millis));
        }
    }
}
