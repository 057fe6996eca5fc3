//! `StreamQueueMessage`: the stream that holds one queue message at a time.

use std::sync::Arc;

use kubemq_node::kubemq::queue_stream;
use kubemq_proto::kubemq::{StreamQueueMessagesRequest, StreamQueueMessagesResponse};
use tonic::{Request, Streaming};

use super::outgoing::detect_size_rejection;
use super::queues::consumer_session;
use super::{Outgoing, RpcResult, WithMessages, incoming};
use crate::admission::Admission;

/// The max number of responses buffered for the connection: one with a message, and some small ones.
pub const MAX_BUFFERED_RESPONSES: usize = 4;

type QueueStreamResponses = WithMessages<StreamQueueMessagesResponse>;

pub(crate) fn open(
    admission: &Arc<Admission>,
    mut request: Request<Streaming<StreamQueueMessagesRequest>>,
) -> RpcResult<QueueStreamResponses> {
    let session = consumer_session(&mut request)?;
    let durations = Arc::clone(&admission.durations.queue_stream);
    let requests = detect_size_rejection(incoming::requests(request)?, &session.caller);

    let stop = session.caller.stop.clone();
    let drive = |responses| async move { queue_stream::serve(&session, requests, responses, durations).await };
    Ok(WithMessages::respond(Outgoing::start(admission, "queue-stream", MAX_BUFFERED_RESPONSES, stop, drive)))
}
