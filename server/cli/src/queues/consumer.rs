//! A consumer of one queue. A received message stays in the queue until the consumer settles it. If the consumer ends
//! for any reason, its unsettled messages become available to others again.

use std::time::Duration;

use futures_util::stream::LocalBoxStream;
use futures_util::{StreamExt as _, TryFutureExt as _};
use kubemq_proto::kubemq::QueuesDownstreamRequestType as Kind;
use kubemq_proto::kubemq::{QueueMessage, QueuesDownstreamRequest, QueuesDownstreamResponse};
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

use crate::client::{CALL_TIMEOUT, Client, check_error, status_failure};
use crate::output::Failure;

/// Max number of requests that are queued for the stream. Beyond that, the consumer waits.
const MAX_QUEUED_REQUESTS: usize = 1024;

/// How long to wait for the broker to close the stream after it has processed the last request. Some brokers never
/// close it.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// A downstream stream, which carries requests to the broker and messages back.
pub(super) struct Consumer {
    runtime: Runtime,
    client_id: String,
    channel: String,
    requests: mpsc::Sender<QueuesDownstreamRequest>,
    responses: LocalBoxStream<'static, Result<QueuesDownstreamResponse, Status>>,
    /// The transaction of the most recently received messages.
    transaction: String,
    /// The transactions with unsettled messages, and how many each has.
    unsettled: Vec<(String, usize)>,
}

impl Consumer {
    pub(super) fn new(mut client: Client, runtime: &Runtime, client_id: &str, channel: &str) -> Self {
        let (requests, outbox) = mpsc::channel(MAX_QUEUED_REQUESTS);
        // Some brokers send their response headers only with their first response, so the call is not awaited until a
        // request has been sent.
        let responses =
            async move { client.queues_downstream(ReceiverStream::new(outbox)).await.map(Response::into_inner) };
        Self {
            runtime: runtime.clone(),
            client_id: client_id.to_owned(),
            channel: channel.to_owned(),
            requests,
            responses: responses.try_flatten_stream().boxed_local(),
            transaction: String::new(),
            unsettled: Vec::new(),
        }
    }

    /// Gets up to `max_messages` messages. Returns fewer if `wait` expires or the response reaches its size limit.
    ///
    /// # Errors
    ///
    /// Fails if the broker rejects this request or an earlier settlement, or is unreachable.
    pub(super) async fn get(&mut self, max_messages: i32, wait: Duration) -> Result<Vec<QueueMessage>, Failure> {
        let wait_timeout = i32::try_from(wait.as_micros().div_ceil(1000)).unwrap_or(i32::MAX);
        let channel = self.channel.clone();
        self.request(QueuesDownstreamRequest {
            request_type_data: Kind::Get.into(),
            channel,
            max_items: max_messages,
            wait_timeout,
            ..Default::default()
        })
        .await;
        let limit = CALL_TIMEOUT + wait;
        let response = match self.runtime.clock.timeout(limit, self.responses.next()).await {
            Ok(Some(response)) => response.map_err(|status| status_failure(&status))?,
            Ok(None) => return Err(Failure::Failed("Server disconnected".to_owned())),
            Err(_) => return Err(Failure::Failed(format!("no response within {} s", limit.as_secs()))),
        };
        check_error(response.is_error, &response.error)?;
        self.transaction = response.transaction_id;
        self.unsettled.retain(|(_, count)| *count > 0);
        self.unsettled.push((self.transaction.clone(), response.messages.len()));
        Ok(response.messages)
    }

    /// Acks one of the most recently received messages, which removes it from the queue.
    pub(super) async fn settle(&mut self, message: &QueueMessage) {
        if let Some((_, count)) = self.unsettled.last_mut() {
            *count = count.saturating_sub(1);
        }
        let sequence = message.attributes.as_ref().map_or(0, |attributes| attributes.sequence);
        self.request(QueuesDownstreamRequest {
            request_type_data: Kind::AckRange.into(),
            ref_transaction_id: self.transaction.clone(),
            sequence_range: vec![i64::try_from(sequence).unwrap_or(i64::MAX)],
            ..Default::default()
        })
        .await;
    }

    /// Closes the stream and waits until all settled messages have been removed from the queue.
    ///
    /// # Errors
    ///
    /// Fails if the broker rejected a settlement or is unreachable.
    pub(super) async fn finish(self) -> Result<(), Failure> {
        // Otherwise this process's exit could look like a crash, which counts as a failed delivery.
        for (transaction, _) in self.unsettled.iter().filter(|(_, count)| *count > 0) {
            self.request(QueuesDownstreamRequest {
                request_type_data: Kind::CloseByClient.into(),
                ref_transaction_id: transaction.clone(),
                metadata: [(kubemq_proto::downstream::UNCOUNTED_CLOSE.to_owned(), "true".to_owned())].into(),
                ..Default::default()
            })
            .await;
        }

        // A broker that closes the stream has stored all settlements by then. A broker that leaves it open processes
        // requests in order, so it responds to this one last.
        self.request(QueuesDownstreamRequest {
            request_type_data: Kind::TransactionStatus.into(),
            ref_transaction_id: self.transaction.clone(),
            ..Default::default()
        })
        .await;
        let Self { runtime, requests, mut responses, .. } = self;
        drop(requests);
        let mut timeout = CALL_TIMEOUT;
        loop {
            match runtime.clock.timeout(timeout, responses.next()).await {
                Ok(Some(Ok(response))) if response.request_type_data == i32::from(Kind::AckRange) => {
                    check_error(response.is_error, &response.error)?;
                }
                Ok(Some(Ok(_))) => timeout = CLOSE_TIMEOUT,
                Ok(Some(Err(status))) => return Err(status_failure(&status)),
                Ok(None) | Err(_) => return Ok(()),
            }
        }
    }

    /// Sends a request. If the stream has ended, reading the next response reports why.
    async fn request(&self, request: QueuesDownstreamRequest) {
        self.requests.send(QueuesDownstreamRequest { client_id: self.client_id.clone(), ..request }).await.ok();
    }
}
