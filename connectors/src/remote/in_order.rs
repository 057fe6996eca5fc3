//! Sends several messages to a remote broker that promises to store a prefix of them.
//!
//! KubeMQ's batches make no such promise. So these have methods of their own, which any other broker rejects without
//! storing anything. It then gets single messages.

use std::time::Duration;

use kubemq_proto::kubemq::{QueueMessagesBatchRequest, QueueMessagesBatchResponse};
use kubemq_proto::{ENQUEUE_IN_ORDER, STORE_EVENTS_IN_ORDER};
use tonic::Status;
use tonic::codegen::http::uri::PathAndQuery;
use tonic_prost::ProstCodec;

use super::{Remote, classify_error};
use crate::broker::{Pattern, Policy, StoredPrefix};
use crate::{Failure, FailureClass, Message};

/// How long a broker gets single messages after such a call has failed. A proxy may be what rejects the method, with any
/// status.
const BATCH_BACKOFF: Duration = Duration::from_secs(10);

impl Remote {
    /// Sends a batch if the broker takes one, and otherwise its first message.
    pub(super) async fn send_prefix(&self, pattern: Pattern, messages: Vec<(Message, Policy)>) -> StoredPrefix {
        let is_backing_off =
            self.batch_failed_at.lock().is_some_and(|at| self.runtime.clock.now() < at + BATCH_BACKOFF);
        if messages.len() < 2 || is_backing_off {
            return StoredPrefix::send_first(self, pattern, messages).await;
        }

        let first = messages.iter().take(1).cloned().collect();
        let failure = match self.send_batch(pattern, messages).await {
            Ok(response) => return stored_prefix(&response),
            Err(failure) => failure,
        };

        *self.batch_failed_at.lock() = Some(self.runtime.clock.now());
        if failure.class() == FailureClass::Unavailable {
            return StoredPrefix { count: 0, failure: Some(failure) };
        }
        StoredPrefix::send_first(self, pattern, first).await
    }

    async fn send_batch(
        &self,
        pattern: Pattern,
        messages: Vec<(Message, Policy)>,
    ) -> Result<QueueMessagesBatchResponse, Failure> {
        let messages = messages.into_iter().map(|(message, policy)| self.queue_message(message, &policy)).collect();
        let request = tonic::Request::new(QueueMessagesBatchRequest { batch_id: String::new(), messages });
        let method = if pattern == Pattern::Queue { ENQUEUE_IN_ORDER } else { STORE_EVENTS_IN_ORDER };

        let mut grpc = self.grpc.clone();
        let call = async {
            grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            grpc.unary(request, PathAndQuery::from_static(method), ProstCodec::default()).await
        };
        self.call(Duration::ZERO, call).await
    }
}

fn stored_prefix(response: &QueueMessagesBatchResponse) -> StoredPrefix {
    let count = response.results.iter().take_while(|result| !result.is_error).count();
    StoredPrefix { count, failure: response.results.get(count).map(|result| classify_error(&result.error)) }
}
