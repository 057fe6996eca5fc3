//! The stream on which a client sends queue messages. Many requests can be in flight, and responses are sent in request
//! order. [`publishing`] writes the messages to the log.

use std::sync::Arc;

use futures_util::Stream;
use kubemq_broker::Kind;
use kubemq_proto::kubemq::{QueuesUpstreamRequest, QueuesUpstreamResponse, SendQueueMessageResult};
use kubemq_proto::strings::Rejection;
use kubemq_runtime::latency::Latency;
use kubemq_runtime::sync::mpsc;

use super::queues::send_result;
use crate::session::publishing::{self, Publishing};
use crate::session::stream::Ended;
use crate::session::{Enqueue, Producer, Published, Session};
use crate::types::traffic::Side;

/// Serves one stream until it ends, and records the latency of its requests.
///
/// # Errors
///
/// The error that ended the request stream. The client no longer reads responses then.
pub async fn serve<S, E>(
    session: &Session,
    requests: S,
    responses: mpsc::Sender<QueuesUpstreamResponse>,
    latencies: Arc<Latency>,
) -> Result<Ended, E>
where
    S: Stream<Item = Result<QueuesUpstreamRequest, E>> + Send + Unpin,
{
    publishing::serve::<Upstream, S, E>(session, requests, responses, latencies).await
}

struct Upstream;

struct PendingRequest {
    id: String,
    messages: usize,
}

impl Publishing for Upstream {
    type Request = QueuesUpstreamRequest;
    type Response = QueuesUpstreamResponse;
    type Pending = Vec<PendingRequest>;

    const REQUESTS_PER_YIELD: usize = 1024;

    fn stage(request: QueuesUpstreamRequest, producer: &mut Producer<'_>, pending: &mut Vec<PendingRequest>) -> bool {
        pending.push(PendingRequest { id: request.request_id, messages: request.messages.len() });
        producer.enqueue_routed(request.messages.into_iter().map(Enqueue::from));
        true
    }

    fn responses(
        session: &Session,
        pending: Vec<PendingRequest>,
        results: Vec<Published>,
    ) -> Vec<QueuesUpstreamResponse> {
        let mut results = results.into_iter();
        let respond = |PendingRequest { id, messages }| {
            if messages > 0 {
                let results = results.by_ref().take(messages).map(send_result).collect();
                return QueuesUpstreamResponse { ref_request_id: id, results, ..Default::default() };
            }
            session.count_rejected(Kind::Queue, Side::Send);
            let error = Rejection::NoMessages.to_string();
            // Some clients read the first result without checking that there is one.
            let result = SendQueueMessageResult { is_error: true, error: error.clone(), ..Default::default() };
            QueuesUpstreamResponse { ref_request_id: id, results: vec![result], is_error: true, error }
        };
        pending.into_iter().map(respond).collect()
    }
}
