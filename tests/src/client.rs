//! A gRPC client for tests: short helper calls that fail the test on a transport error, and streams that wait for
//! responses with a timeout.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kubemq_proto::kubemq::kubemq_client::KubemqClient;
use kubemq_proto::kubemq::{
    AckAllQueueMessagesRequest, AckAllQueueMessagesResponse, QueueInfo, QueueMessage, QueueMessageAttributes,
    QueueMessagePolicy, QueueMessagesBatchRequest, QueueMessagesBatchResponse, QueuesDownstreamRequest,
    QueuesDownstreamRequestType, QueuesDownstreamResponse, QueuesInfo, QueuesInfoRequest, QueuesUpstreamRequest,
    QueuesUpstreamResponse, ReceiveQueueMessagesRequest, ReceiveQueueMessagesResponse, Request, Response,
    SendQueueMessageResult, StreamQueueMessagesRequest, StreamQueueMessagesResponse, StreamRequestType,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status, Streaming};

use crate::across_nodes::Receivers;
use crate::wait::{WAIT_TIMEOUT, now, timeout};

/// The client id that tests use to send and receive.
pub const CLIENT_ID: &str = "C";
/// The channel for management requests.
pub const MANAGEMENT_CHANNEL: &str = "kubemq.cluster.internal.requests";

const MAX_MESSAGE_BYTES: usize = 256 * 1024 * 1024;
/// How long after the wait of a Get the server still sends its messages to this client.
const MAX_LATENESS: Duration = Duration::from_millis(900);

/// A connection to a server.
#[derive(Clone)]
pub struct Client {
    channel: Channel,
    /// The generated client, for calls that have no helper here.
    pub api: KubemqClient<Channel>,
    /// Set if the client receives through other nodes than it sends through.
    pub(crate) receivers: Option<Arc<Receivers>>,
}

impl Client {
    /// Connects to `address`, as `host:port`.
    ///
    /// # Panics
    ///
    /// Panics if the connection fails.
    pub async fn connect(address: &str) -> Self {
        Self::try_connect(address).await.unwrap_or_else(|error| panic!("could not connect to {address}: {error}"))
    }

    /// Connects to `address`, as `host:port`.
    ///
    /// # Errors
    ///
    /// Fails if the server cannot be reached.
    ///
    /// # Panics
    ///
    /// Panics if `address` is invalid.
    pub async fn try_connect(address: &str) -> Result<Self, tonic::transport::Error> {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("a valid address").tcp_nodelay(true);
        let endpoint = endpoint.initial_stream_window_size(1 << 20).initial_connection_window_size(4 << 20);
        // The server limits response sizes for libraries that cannot read large ones, and recognizes them by user
        // agent. This library has no such limit.
        let endpoint = endpoint.user_agent("grpc-go/1.63.2").expect("a valid user agent");
        Ok(Self::from_channel(endpoint.connect().await?))
    }

    /// Returns a client that uses an existing channel.
    #[must_use]
    pub fn from_channel(channel: Channel) -> Self {
        let api = KubemqClient::new(channel.clone());
        let api = api.max_decoding_message_size(MAX_MESSAGE_BYTES).max_encoding_message_size(MAX_MESSAGE_BYTES);
        Self { channel, api, receivers: None }
    }

    /// Returns the generated client for a call that receives, as a member of `group` unless that is empty.
    pub(crate) fn receiver(&self, group: &str) -> KubemqClient<Channel> {
        self.receivers.as_ref().map_or_else(|| self.api.clone(), |receivers| receivers.connection(group))
    }

    /// Returns the connection, for raw calls.
    #[must_use]
    pub fn channel(&self) -> &Channel {
        &self.channel
    }

    /// Sends one message and returns the result, which may contain an error.
    pub async fn send(&self, message: QueueMessage) -> SendQueueMessageResult {
        expect_ok("SendQueueMessage", Box::pin(self.api.clone().send_queue_message(message))).await
    }

    /// Sends one message per body to `channel`, in one batch.
    ///
    /// # Panics
    ///
    /// Panics if a message is rejected.
    pub async fn fill(&self, channel: &str, bodies: impl IntoIterator<Item = impl Into<Bytes>>) {
        self.fill_with(bodies.into_iter().map(|body| message(channel, body))).await;
    }

    /// Sends `messages` in one batch.
    ///
    /// # Panics
    ///
    /// Panics if a message is rejected.
    pub async fn fill_with(&self, messages: impl IntoIterator<Item = QueueMessage>) {
        let response = self.batch(messages).await;
        let rejected = response.results.iter().find(|result| result.is_error);
        assert_eq!(rejected, None, "a message was rejected");
    }

    /// Sends `messages` in one batch and returns the response.
    pub async fn batch(&self, messages: impl IntoIterator<Item = QueueMessage>) -> QueueMessagesBatchResponse {
        let request = QueueMessagesBatchRequest { batch_id: unique("batch"), messages: messages.into_iter().collect() };
        expect_ok("SendQueueMessagesBatch", Box::pin(self.api.clone().send_queue_messages_batch(request))).await
    }

    /// Receives and removes up to `max` messages, waiting up to `wait` seconds.
    pub async fn receive(&self, channel: &str, max: i32, wait: i32) -> ReceiveQueueMessagesResponse {
        self.receive_with(receive_request(channel, max, wait)).await
    }

    /// Peeks at up to `max` messages, waiting up to `wait` seconds.
    pub async fn peek(&self, channel: &str, max: i32, wait: i32) -> ReceiveQueueMessagesResponse {
        self.receive_with(ReceiveQueueMessagesRequest { is_peak: true, ..receive_request(channel, max, wait) }).await
    }

    /// Sends the given receive request.
    pub async fn receive_with(&self, request: ReceiveQueueMessagesRequest) -> ReceiveQueueMessagesResponse {
        expect_ok("ReceiveQueueMessages", Box::pin(self.receiver("").receive_queue_messages(request))).await
    }

    /// Receives exactly `count` messages in one call.
    ///
    /// # Panics
    ///
    /// Panics when there are fewer.
    pub async fn take(&self, channel: &str, count: usize) -> Vec<QueueMessage> {
        let response = self.receive(channel, i32::try_from(count).expect("a small count"), 5).await;
        assert!(!response.is_error, "receive failed: {}", response.error);
        assert_eq!(response.messages.len(), count, "messages in {channel}");
        response.messages
    }

    /// Asserts that `channel` has no message available.
    ///
    /// # Panics
    ///
    /// Panics when there is one.
    pub async fn assert_empty(&self, channel: &str) {
        let response = self.peek(channel, 1, 1).await;
        assert!(!response.is_error, "peek failed: {}", response.error);
        assert_eq!(response.messages, [], "messages in {channel}");
    }

    /// Discards all messages in `channel`.
    pub async fn ack_all(&self, channel: &str, wait: i32) -> AckAllQueueMessagesResponse {
        let request = AckAllQueueMessagesRequest {
            request_id: unique("ack-all"),
            client_id: CLIENT_ID.into(),
            channel: channel.into(),
            wait_time_seconds: wait,
        };
        expect_ok("AckAllQueueMessages", Box::pin(self.receiver("").ack_all_queue_messages(request))).await
    }

    /// Returns the statistics of the queues in `names`.
    ///
    /// # Panics
    ///
    /// Panics if the response has no body or does not echo the request id.
    pub async fn queues_info(&self, names: &str) -> QueuesInfo {
        let id = unique("info");
        let request = QueuesInfoRequest { request_id: id.clone(), queue_name: names.into() };
        let response = expect_ok("QueuesInfo", Box::pin(self.api.clone().queues_info(request))).await;
        assert_eq!(response.ref_request_id, id);
        response.info.expect("queue info in the response")
    }

    /// Returns the statistics of the queue `name`.
    ///
    /// # Panics
    ///
    /// Panics when it is not listed.
    pub async fn queue_info(&self, name: &str) -> QueueInfo {
        let info = self.queues_info(name).await;
        info.queues.into_iter().find(|queue| queue.name == name).unwrap_or_else(|| panic!("queue {name} is not listed"))
    }

    /// Sends a management request: `operation` is `create-channel`, `delete-channel` or `list-channels`.
    ///
    /// # Errors
    ///
    /// Returns the server's error status.
    pub async fn manage(&self, operation: &str, tags: &[(&str, &str)]) -> Result<Response, Status> {
        let request = Request {
            request_type_data: 2,
            client_id: CLIENT_ID.into(),
            channel: MANAGEMENT_CHANNEL.into(),
            metadata: operation.into(),
            timeout: 10_000,
            tags: tags.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect(),
            ..Request::default()
        };
        let mut api = self.api.clone();
        timeout(WAIT_TIMEOUT, Box::pin(api.send_request(request)))
            .await
            .expect("a response before the timeout")
            .map(tonic::Response::into_inner)
    }

    /// Opens a `StreamQueueMessage` stream.
    ///
    /// # Panics
    ///
    /// Panics if the stream cannot be opened.
    pub async fn stream(&self) -> LegacyStream {
        self.try_stream().await.unwrap_or_else(|status| panic!("StreamQueueMessage failed: {status}"))
    }

    /// Opens a `StreamQueueMessage` stream.
    ///
    /// # Errors
    ///
    /// Returns the server's error status.
    pub async fn try_stream(&self) -> Result<LegacyStream, Status> {
        let (requests, receiver) = mpsc::channel(64);
        let mut api = self.receiver("");
        let responses = Box::pin(api.stream_queue_message(ReceiverStream::new(receiver))).await?.into_inner();
        Ok(Duplex::new(requests, responses))
    }

    /// Opens a `QueuesUpstream` stream.
    ///
    /// # Panics
    ///
    /// Panics if the stream cannot be opened.
    pub async fn upstream(&self) -> Upstream {
        self.try_upstream().await.unwrap_or_else(|status| panic!("QueuesUpstream failed: {status}"))
    }

    /// Opens a `QueuesUpstream` stream.
    ///
    /// # Errors
    ///
    /// Returns the server's error status.
    pub async fn try_upstream(&self) -> Result<Upstream, Status> {
        let (requests, receiver) = mpsc::channel(64);
        let mut api = self.api.clone();
        let responses = Box::pin(api.queues_upstream(ReceiverStream::new(receiver))).await?.into_inner();
        Ok(Duplex::new(requests, responses))
    }

    /// Opens a `QueuesDownstream` stream.
    ///
    /// # Panics
    ///
    /// Panics if the stream cannot be opened.
    pub async fn downstream(&self) -> Downstream {
        self.try_downstream().await.unwrap_or_else(|status| panic!("QueuesDownstream failed: {status}"))
    }

    /// Opens a `QueuesDownstream` stream.
    ///
    /// # Errors
    ///
    /// Returns the server's error status.
    pub async fn try_downstream(&self) -> Result<Downstream, Status> {
        let (requests, receiver) = mpsc::channel(64);
        let mut api = self.receiver("");
        let responses = Box::pin(api.queues_downstream(ReceiverStream::new(receiver))).await?.into_inner();
        Ok(Duplex::new(requests, responses))
    }
}

/// Awaits a call that must succeed at the transport level.
async fn expect_ok<T>(operation: &str, call: impl Future<Output = Result<tonic::Response<T>, Status>>) -> T {
    let response = timeout(4 * WAIT_TIMEOUT, call).await.unwrap_or_else(|_| panic!("{operation} timed out"));
    response.unwrap_or_else(|status| panic!("{operation} failed: {status}")).into_inner()
}

/// Both directions of a stream.
pub struct Duplex<Q, A> {
    requests: Option<mpsc::Sender<Q>>,
    responses: Streaming<A>,
}

/// A `StreamQueueMessage` stream.
pub type LegacyStream = Duplex<StreamQueueMessagesRequest, StreamQueueMessagesResponse>;
/// A `QueuesUpstream` stream.
pub type Upstream = Duplex<QueuesUpstreamRequest, QueuesUpstreamResponse>;
/// A `QueuesDownstream` stream.
pub type Downstream = Duplex<QueuesDownstreamRequest, QueuesDownstreamResponse>;

impl<Q, A> Duplex<Q, A> {
    /// Joins the two directions of an open stream.
    #[must_use]
    pub fn new(requests: mpsc::Sender<Q>, responses: Streaming<A>) -> Self {
        Self { requests: Some(requests), responses }
    }

    /// Sends `request`.
    ///
    /// # Panics
    ///
    /// Panics when the stream has ended or was half-closed.
    pub async fn send(&self, request: Q) {
        let requests = self.requests.as_ref().expect("a stream that is not half-closed");
        assert!(requests.send(request).await.is_ok(), "the stream has ended");
    }

    /// Sends `request` and returns whether the stream accepted it.
    pub async fn try_send(&self, request: Q) -> bool {
        match &self.requests {
            Some(requests) => requests.send(request).await.is_ok(),
            None => false,
        }
    }

    /// Closes the request side of the stream.
    pub fn half_close(&mut self) {
        self.requests = None;
    }

    /// Returns the next response, or `None` if the stream ended with OK.
    ///
    /// # Errors
    ///
    /// Returns the error status that ended the stream.
    ///
    /// # Panics
    ///
    /// Panics if no response arrives within `deadline`.
    pub async fn next_within(&mut self, deadline: Duration) -> Result<Option<A>, Status> {
        let next = timeout(deadline, self.responses.message()).await;
        next.unwrap_or_else(|_| panic!("no response within {deadline:?}"))
    }

    /// Returns the next response.
    ///
    /// # Panics
    ///
    /// Panics if the stream ends or no response arrives in time.
    pub async fn next(&mut self) -> A {
        let next = self.next_within(WAIT_TIMEOUT).await.unwrap_or_else(|status| panic!("the stream failed: {status}"));
        next.expect("a response before the end of the stream")
    }

    /// Sends `request` and returns the next response.
    pub async fn round_trip(&mut self, request: Q) -> A {
        self.send(request).await;
        self.next().await
    }

    /// Asserts that the stream ends with OK soon.
    ///
    /// # Panics
    ///
    /// Panics if it ends with an error or another response arrives.
    pub async fn assert_ends(&mut self)
    where
        A: std::fmt::Debug,
    {
        let end = self.next_within(WAIT_TIMEOUT).await.unwrap_or_else(|status| panic!("the stream failed: {status}"));
        assert!(end.is_none(), "expected the end of the stream, got {end:?}");
    }

    /// Skips remaining responses and returns the status that ends the stream.
    pub async fn final_status(&mut self) -> Status {
        loop {
            match self.next_within(WAIT_TIMEOUT).await {
                Ok(Some(_)) => {}
                Ok(None) => return Status::new(Code::Ok, ""),
                Err(status) => return status,
            }
        }
    }

    /// Asserts that no response arrives within `duration`.
    ///
    /// # Panics
    ///
    /// Panics if a response arrives or the stream ends.
    pub async fn assert_silent(&mut self, duration: Duration)
    where
        A: std::fmt::Debug,
    {
        if let Ok(response) = timeout(duration, self.responses.message()).await {
            panic!("expected no response, got {response:?}");
        }
    }
}

impl Downstream {
    /// Sends a Get request and returns the response.
    ///
    /// On an overloaded machine the server may be too late to send a partial batch. One more Get, without a wait, must
    /// then find those messages.
    ///
    /// # Panics
    ///
    /// Panics if the response belongs to another request.
    pub async fn get(&mut self, request: QueuesDownstreamRequest) -> QueuesDownstreamResponse {
        let wait = Duration::from_millis(u64::try_from(request.wait_timeout).unwrap_or(0));
        let may_hold_back = request.max_items != 1 && !wait.is_zero();
        let late_at = now() + wait + MAX_LATENESS;

        let response = Box::pin(self.get_once(request.clone())).await;
        if may_hold_back && now() > late_at && response.messages.is_empty() && !response.is_error {
            return Box::pin(self.get_once(QueuesDownstreamRequest { wait_timeout: 0, ..request })).await;
        }

        response
    }

    async fn get_once(&mut self, request: QueuesDownstreamRequest) -> QueuesDownstreamResponse {
        let id = request.request_id.clone();
        let response = self.round_trip(request).await;
        assert_eq!(response.request_type_data, QueuesDownstreamRequestType::Get as i32, "{response:?}");
        assert_eq!(response.ref_request_id, id);
        response
    }

    /// Receives exactly `count` messages without settling them. Returns the transaction id and the messages.
    ///
    /// # Panics
    ///
    /// Panics when there are fewer.
    pub async fn hold(&mut self, channel: &str, count: usize) -> (String, Vec<QueueMessage>) {
        let max = i32::try_from(count).expect("a small count");
        let response = self.get(get(channel, max, 5000)).await;
        assert!(!response.is_error, "get failed: {}", response.error);
        assert_eq!(response.messages.len(), count, "messages in {channel}");
        (response.transaction_id, response.messages)
    }

    /// Returns the unsettled sequences of `transaction`, in ascending order. When this returns, all earlier requests on
    /// the stream have been applied.
    ///
    /// # Panics
    ///
    /// Panics if the request is rejected.
    pub async fn active_offsets(&mut self, transaction: &str) -> Vec<i64> {
        let response = self.round_trip(settle(QueuesDownstreamRequestType::ActiveOffsets, transaction)).await;
        assert!(!response.is_error, "{response:?}");
        assert_eq!(response.request_type_data, QueuesDownstreamRequestType::ActiveOffsets as i32);
        let mut offsets = response.active_offsets;
        offsets.sort_unstable();
        offsets
    }
}

/// Returns a unique request id.
#[must_use]
pub fn unique(prefix: &str) -> String {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    format!("{prefix}-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Returns a message to `channel`.
#[must_use]
pub fn message(channel: &str, body: impl Into<Bytes>) -> QueueMessage {
    QueueMessage {
        message_id: unique("message"),
        client_id: CLIENT_ID.into(),
        channel: channel.into(),
        body: body.into(),
        ..QueueMessage::default()
    }
}

/// Returns a message to `channel` with `policy`.
#[must_use]
pub fn message_with(channel: &str, body: impl Into<Bytes>, policy: QueueMessagePolicy) -> QueueMessage {
    QueueMessage { policy: Some(policy), ..message(channel, body) }
}

/// Returns a request to receive from `channel`.
#[must_use]
pub fn receive_request(channel: &str, max: i32, wait: i32) -> ReceiveQueueMessagesRequest {
    ReceiveQueueMessagesRequest {
        request_id: unique("receive"),
        client_id: CLIENT_ID.into(),
        channel: channel.into(),
        max_number_of_messages: max,
        wait_time_seconds: wait,
        is_peak: false,
    }
}

/// Returns a downstream request for up to `max` messages that waits up to `wait` milliseconds.
#[must_use]
pub fn get(channel: &str, max: i32, wait: i32) -> QueuesDownstreamRequest {
    QueuesDownstreamRequest {
        request_id: unique("get"),
        client_id: CLIENT_ID.into(),
        request_type_data: QueuesDownstreamRequestType::Get as i32,
        channel: channel.into(),
        max_items: max,
        wait_timeout: wait,
        ..QueuesDownstreamRequest::default()
    }
}

/// Returns a downstream request that refers to `transaction`.
#[must_use]
pub fn settle(kind: QueuesDownstreamRequestType, transaction: &str) -> QueuesDownstreamRequest {
    QueuesDownstreamRequest {
        request_id: unique("settle"),
        client_id: CLIENT_ID.into(),
        request_type_data: kind as i32,
        ref_transaction_id: transaction.into(),
        ..QueuesDownstreamRequest::default()
    }
}

/// Returns a request for the legacy `StreamQueueMessage` stream.
#[must_use]
pub fn legacy_request(kind: StreamRequestType, channel: &str) -> StreamQueueMessagesRequest {
    StreamQueueMessagesRequest {
        request_id: unique("stream"),
        client_id: CLIENT_ID.into(),
        stream_request_type_data: kind as i32,
        channel: channel.into(),
        ..StreamQueueMessagesRequest::default()
    }
}

/// Returns a legacy stream request that receives one message with a visibility timeout of `visibility` seconds.
#[must_use]
pub fn legacy_receive(channel: &str, visibility: i32, wait: i32) -> StreamQueueMessagesRequest {
    StreamQueueMessagesRequest {
        visibility_seconds: visibility,
        wait_time_seconds: wait,
        ..legacy_request(StreamRequestType::ReceiveMessage, channel)
    }
}

/// Returns the attributes of a received message.
///
/// # Panics
///
/// Panics when it has none.
#[must_use]
pub fn attributes(message: &QueueMessage) -> &QueueMessageAttributes {
    message.attributes.as_ref().expect("attributes")
}

/// Returns the sequences of received messages.
#[must_use]
pub fn sequences(messages: &[QueueMessage]) -> Vec<u64> {
    messages.iter().map(|message| attributes(message).sequence).collect()
}

/// Returns the receive counts of received messages.
#[must_use]
pub fn receive_counts(messages: &[QueueMessage]) -> Vec<i32> {
    messages.iter().map(|message| attributes(message).receive_count).collect()
}

/// Returns the bodies of received messages as text.
#[must_use]
pub fn bodies(messages: &[QueueMessage]) -> Vec<String> {
    messages.iter().map(|message| String::from_utf8_lossy(&message.body).into_owned()).collect()
}

/// Returns the numbers as texts, for use as message bodies.
#[must_use]
pub fn numbers(numbers: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    numbers.into_iter().map(|number| number.to_string()).collect()
}
