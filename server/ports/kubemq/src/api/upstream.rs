//! The stream on which a client sends queue messages. Many requests can be in flight, and responses are sent in request
//! order. [`publishing`] writes the messages to the log.
//!
//! Requests arrive encoded and usually stay so. The responses to a group of them are encoded into one buffer.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::Stream;
use kubemq_broker::Kind;
use kubemq_formats::Enqueue;
use kubemq_gateway::Session;
use kubemq_gateway::client_limits::RequestSummary;
use kubemq_gateway::send::publishing::Publishing;
use kubemq_gateway::send::{Producer, Published, publishing};
use kubemq_gateway::stream::Ended;
use kubemq_proto::framed::{Framed, FramedWriter};
use kubemq_proto::kubemq::{QueuesUpstreamRequest, QueuesUpstreamResponse, SendQueueMessageResult};
use kubemq_proto::strings::Rejection;
use kubemq_proto::view::{RequestView, put_upstream_response};
use kubemq_runtime::latency::Latency;
use kubemq_runtime::sync::mpsc;
use kubemq_status::traffic::Side;
use prost::{DecodeError, Message as _};

use super::queues::send_result;

/// The usual size of a response and of a result, without their ids.
const RESPONSE_BYTES: usize = 8;
const RESULT_BYTES: usize = 16;

/// Serves one stream of encoded `QueuesUpstreamRequest`s until it ends, and records their latency.
///
/// # Errors
///
/// The error that ended the request stream, or what `on_malformed` returns for a request that does not decode. The
/// client no longer reads responses then.
pub async fn serve<S, E>(
    session: &Session,
    requests: S,
    responses: mpsc::Sender<Framed>,
    latencies: Arc<Latency>,
    on_malformed: fn(DecodeError) -> E,
) -> Result<Ended, E>
where
    S: Stream<Item = Result<Bytes, E>> + Send + Unpin,
{
    publishing::serve::<Upstream, S, E>(session, requests, responses, latencies, on_malformed).await
}

struct Upstream;

#[derive(Default)]
struct PendingRequests {
    /// Their ids, one after the other.
    ids: String,
    requests: Vec<PendingRequest>,
}

struct PendingRequest {
    id_bytes: usize,
    messages: usize,
}

impl PendingRequests {
    fn push(&mut self, id: &str, messages: usize) {
        self.ids.push_str(id);
        self.requests.push(PendingRequest { id_bytes: id.len(), messages });
    }
}

impl Publishing for Upstream {
    type Request = Bytes;
    type Malformed = DecodeError;
    type Response = Framed;
    type Pending = PendingRequests;

    const REQUESTS_PER_YIELD: usize = 1024;

    fn summarize(bytes: &Bytes) -> RequestSummary {
        let request = QueuesUpstreamRequest::decode(bytes.clone()).unwrap_or_default();
        let client = request.messages.into_iter().next().map(|first| first.client_id).unwrap_or_default();

        RequestSummary { client, bytes: bytes.len(), awaits_result: true }
    }

    fn stage(bytes: Bytes, producer: &mut Producer<'_>, pending: &mut PendingRequests) -> Result<bool, DecodeError> {
        if let Some(request) = &RequestView::parse(&bytes) {
            pending.push(request.id, request.message_count());
            producer.enqueue_encoded(request.messages(), &bytes);
            return Ok(true);
        }
        let request = QueuesUpstreamRequest::decode(bytes)?;
        pending.push(&request.request_id, request.messages.len());
        producer.enqueue_routed(request.messages.into_iter().map(Enqueue::from));
        Ok(true)
    }

    fn responses(session: &Session, pending: PendingRequests, results: Vec<Published>) -> Vec<Framed> {
        let result_bytes: usize = results.iter().map(|published| RESULT_BYTES + published.id.len()).sum();
        let capacity = pending.ids.len() + pending.requests.len() * RESPONSE_BYTES + result_bytes;
        let mut writer = FramedWriter::with_capacity(capacity);
        let mut results = results.into_iter().map(send_result);
        let mut ids = pending.ids.as_str();
        for PendingRequest { id_bytes, messages } in pending.requests {
            let (id, later_ids) = ids.split_at(id_bytes);
            ids = later_ids;
            if messages > 0 {
                writer.message(|out| put_upstream_response(out, id, results.by_ref().take(messages)));
            } else {
                session.count_rejected(Kind::Queue, Side::Send);
                writer.message(|out| no_messages(id).encode_raw(out));
            }
        }
        vec![writer.finish()]
    }
}

/// Returns the response to a request without messages.
fn no_messages(request_id: &str) -> QueuesUpstreamResponse {
    let error = Rejection::NoMessages.to_string();
    // Some clients read the first result without checking that there is one.
    let result = SendQueueMessageResult { is_error: true, error: error.clone(), ..Default::default() };
    QueuesUpstreamResponse { ref_request_id: request_id.to_owned(), results: vec![result], is_error: true, error }
}

#[cfg(test)]
mod tests {
    use kubemq_node::testing::start;
    use kubemq_proto::kubemq::QueueMessage;
    use kubemq_storage::fs::MemoryDisk;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_malformed_request_stores_nothing_and_ends_the_stream_after_earlier_responses() {
        let node = start(&MemoryDisk::default()).await;
        let request = |id: &str, count: usize, suffix: &[u8]| {
            let message = |number| QueueMessage {
                message_id: format!("{id}{number}"),
                client_id: "c".to_owned(),
                channel: "q".to_owned(),
                body: "x".into(),
                ..QueueMessage::default()
            };
            let messages = (0..count).map(message).collect();
            let mut bytes = QueuesUpstreamRequest { request_id: id.to_owned(), messages }.encode_to_vec();
            bytes.extend_from_slice(suffix);
            Ok(Bytes::from(bytes))
        };
        let unknown_field = [0x78, 1];
        let message_without_utf8 = [0x12, 3, 0x0A, 1, 0xFF];
        let requests = futures_util::stream::iter([
            request("é", 2, &[]),
            request("none", 0, &[]),
            request("", 1, &unknown_field),
            request("malformed", 1, &message_without_utf8),
            request("late", 1, &[]),
        ]);
        let (sender, mut received) = mpsc::channel(8);
        let ended = serve(&node.session(), requests, sender, Arc::default(), |error| error.to_string()).await;
        assert!(ended.unwrap_err().contains("UTF-8"));

        let groups = std::iter::from_fn(|| received.try_recv().ok());
        let summary = |response: QueuesUpstreamResponse| {
            let ids: Vec<_> = response.results.iter().map(|result| result.message_id.as_str()).collect();
            format!("{} {} {}", response.ref_request_id, response.is_error, ids.join(","))
        };
        let responses: Vec<_> = groups.flat_map(|group| group.decode().unwrap()).map(summary).collect();
        assert_eq!(responses, ["é false é0,é1", "none true ", " false 0"]);
        let next = node.gateway().state().read_local(|state| state.channel(Kind::Queue, "q").unwrap().next_sequence());
        assert_eq!(next, 4);
        node.stop().await;
    }
}
