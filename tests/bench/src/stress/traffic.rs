//! Sending and receiving for stress tests that check message contents, which the loads of `kubemq bench` do not.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context as _, anyhow, bail};
use kubemq_cli::client::{Client, MAX_MESSAGE_BYTES, Token, connect as reach, endpoint};
use kubemq_proto::kubemq::kubemq_client::KubemqClient;
use kubemq_proto::kubemq::{
    QueueMessage, QueuesDownstreamRequest, QueuesDownstreamRequestType, QueuesUpstreamRequest,
    ReceiveQueueMessagesRequest, SendQueueMessageResult,
};
use kubemq_runtime::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;

/// The client id.
const CLIENT_ID: &str = "kubemq-bench";

/// The maximum number of requests in flight on an upstream stream.
const MAX_IN_FLIGHT: usize = 16;

/// Messages per Get when draining.
const DRAIN_BATCH_SIZE: i32 = 1024;

/// The wait time of a Get when draining. A channel that delivers nothing for this long is considered empty.
const DRAIN_WAIT_MILLIS: i32 = 30_000;

/// Connects to a broker.
///
/// # Errors
///
/// Fails if the address is unreachable.
pub(crate) async fn connect(address: &str) -> anyhow::Result<Client> {
    let channel = reach(&endpoint(address).map_err(|failure| anyhow!("{failure}"))?, address).await;
    let channel = channel.map_err(|failure| anyhow!("{failure}"))?;
    let client = KubemqClient::with_interceptor(channel.into(), Token::default());
    Ok(client.max_decoding_message_size(MAX_MESSAGE_BYTES).max_encoding_message_size(MAX_MESSAGE_BYTES))
}

/// Receives one message of `channel`.
///
/// # Errors
///
/// Fails if there is no message.
pub(crate) async fn receive_one(client: &mut Client, channel: &str) -> anyhow::Result<QueueMessage> {
    let request = ReceiveQueueMessagesRequest {
        request_id: "receive".to_owned(),
        client_id: CLIENT_ID.to_owned(),
        channel: channel.to_owned(),
        max_number_of_messages: 1,
        wait_time_seconds: 30,
        ..ReceiveQueueMessagesRequest::default()
    };
    let response = client.receive_queue_messages(request).await.context("could not receive")?.into_inner();
    if response.is_error {
        bail!("could not receive: {}", response.error);
    }
    response.messages.into_iter().next().with_context(|| format!("{channel} has no message"))
}

/// Returns a message to `channel`.
pub(crate) fn message(channel: &str, body: impl Into<bytes::Bytes>) -> QueueMessage {
    QueueMessage {
        client_id: CLIENT_ID.to_owned(),
        channel: channel.to_owned(),
        body: body.into(),
        ..QueueMessage::default()
    }
}

/// Sends the batches that `next` returns, one per request, until it returns an empty one. Passes each batch's results
/// to the callback.
///
/// # Errors
///
/// Fails if the stream ends or a message is rejected.
pub(crate) async fn send(
    client: &mut Client,
    mut next: impl FnMut() -> Vec<QueueMessage> + Send + 'static,
    mut on_results: impl FnMut(&[SendQueueMessageResult]),
) -> anyhow::Result<()> {
    let (permits, free) = mpsc::channel(MAX_IN_FLIGHT);
    for _ in 0..MAX_IN_FLIGHT {
        permits.try_send(()).ok();
    }
    let sent = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&sent);
    let requests = ReceiverStream::new(free).map_while(move |()| {
        let messages = next();
        let request_id = count.load(Ordering::Relaxed).to_string();
        count.fetch_add(usize::from(!messages.is_empty()), Ordering::Relaxed);
        (!messages.is_empty()).then_some(QueuesUpstreamRequest { request_id, messages })
    });
    let mut responses = client.queues_upstream(requests).await.context("could not open a stream")?.into_inner();
    let mut completed = 0;
    while let Some(response) = responses.message().await.context("the stream failed")? {
        if let Some(rejected) = response.results.iter().find(|result| result.is_error) {
            bail!("a message was rejected: {}", rejected.error);
        }
        if response.is_error {
            bail!("a request was rejected: {}", response.error);
        }
        on_results(&response.results);
        completed += 1;
        // Once everything has been sent, nothing waits for a permit, so ignore errors.
        permits.try_send(()).ok();
    }
    if completed != sent.load(Ordering::Relaxed) {
        bail!("the broker ended the stream");
    }
    Ok(())
}

/// Receives and settles `count` messages from `channel`, passing each to the callback. Returns the number received,
/// which is lower if the channel runs empty.
///
/// # Errors
///
/// Fails if the stream or the callback fails.
pub(crate) async fn drain(
    address: &str,
    channel: &str,
    count: u64,
    mut on_message: impl FnMut(&QueueMessage) -> anyhow::Result<()>,
) -> anyhow::Result<u64> {
    let mut client = connect(address).await?;
    let (requests, outbox) = mpsc::channel(4);
    requests.try_send(get(channel)).ok();
    let responses = client.queues_downstream(ReceiverStream::new(outbox)).await.context("could not open a stream")?;
    let mut responses = responses.into_inner();
    let mut received = 0;
    while received < count {
        let response =
            responses.message().await.context("the stream failed")?.context("the broker ended the stream")?;
        if response.is_error {
            bail!("the broker returned an error: {}", response.error);
        }
        if response.request_type_data != i32::from(QueuesDownstreamRequestType::Get) {
            continue;
        }
        if response.messages.is_empty() {
            return Ok(received);
        }
        let settle = QueuesDownstreamRequest {
            request_id: "ack".to_owned(),
            request_type_data: QueuesDownstreamRequestType::AckAll.into(),
            ref_transaction_id: response.transaction_id,
            ..QueuesDownstreamRequest::default()
        };
        // If the stream has ended, the next read reports why.
        requests.send(settle).await.ok();
        requests.send(get(channel)).await.ok();
        for message in &response.messages {
            on_message(message)?;
        }
        received += response.messages.len() as u64;
    }
    Ok(received)
}

fn get(channel: &str) -> QueuesDownstreamRequest {
    QueuesDownstreamRequest {
        request_id: "get".to_owned(),
        client_id: CLIENT_ID.to_owned(),
        request_type_data: QueuesDownstreamRequestType::Get.into(),
        channel: channel.to_owned(),
        max_items: DRAIN_BATCH_SIZE,
        wait_timeout: DRAIN_WAIT_MILLIS,
        ..QueuesDownstreamRequest::default()
    }
}
