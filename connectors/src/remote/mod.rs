//! A client of a remote broker, used to bridge two brokers.
//!
//! It uses KubeMQ's public API, so the remote broker may be any implementation. A broken connection is reopened by the
//! next call. Open streams end, and the binding restarts.

mod abortive;
mod held;
mod in_order;
mod offset;
mod queue;
mod stored;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kubemq_proto::kubemq::kubemq_client::KubemqClient;
use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::{EventsStoreType, SubscribeType};
use kubemq_proto::kubemq::{self as wire, Event, EventReceive, QueueMessage, QueueMessagePolicy, Subscribe};
use kubemq_runtime::{Instant, Runtime, chain};
use parking_lot::Mutex;
use tonic::client::Grpc;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Status, Streaming};

pub use self::abortive::abortive_channel;
pub(crate) use self::stored::sanitize_client_id;
use crate::broker::{
    Broker, IncomingMessage, LocalBroker, Pattern, Policy, PubSubSubscriber, ReplyTo, RpcResponse, Start,
    StoredConsumer, StoredPrefix, Subscription,
};
use crate::{Failure, Message, Values};

/// Maximum size of a sent or received message, as in the SDKs.
const MAX_MESSAGE_BYTES: usize = 100 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a call that the broker has no reason to delay.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The keepalive ping interval on an idle connection, and the timeout for the ping's response.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

type Transport = InterceptedService<Channel, Token>;
type GrpcClient = KubemqClient<Transport>;

/// A client of a remote broker.
pub struct Remote {
    /// For subscriptions. It closes gracefully, so that their last acknowledgements arrive.
    client: GrpcClient,
    /// For messages and requests, which must not arrive after the binding has given up on them.
    writer: GrpcClient,
    /// The same connection, for the methods that the generated client does not have.
    grpc: Grpc<Transport>,
    /// When the last of their calls failed.
    batch_failed_at: Mutex<Option<Instant>>,
    address: String,
    name: String,
    binding: Arc<str>,
    source_index: usize,
    /// The local broker, which stores the offsets of subscriptions to the remote broker's stored events.
    local_broker: Arc<dyn LocalBroker>,
    runtime: Runtime,
}

impl Remote {
    /// Creates a client from an endpoint's settings. `name` is the client id to use at the remote broker, and the last
    /// argument is the local broker. The connection is opened by the first call.
    ///
    /// # Errors
    ///
    /// A permanent failure that names the invalid setting.
    pub fn new(
        values: &Values,
        name: &str,
        binding: Arc<str>,
        local_broker: Arc<dyn LocalBroker>,
    ) -> Result<Self, Failure> {
        let token = values.optional("auth_token").map(str::parse).transpose();
        let token: Option<MetadataValue<Ascii>> = token
            .map_err(|_| Failure::permanent("`auth_token` contains characters that cannot be sent in a header"))?;

        let endpoint = endpoint(values)?;
        let abortive = InterceptedService::new(abortive_channel(&endpoint, CONNECT_TIMEOUT), Token(token.clone()));
        let graceful = InterceptedService::new(endpoint.connect_timeout(CONNECT_TIMEOUT).connect_lazy(), Token(token));

        Ok(Self {
            client: grpc_client(graceful),
            writer: grpc_client(abortive.clone()),
            grpc: Grpc::new(abortive),
            batch_failed_at: Mutex::default(),
            address: values.text("address").to_owned(),
            name: name.to_owned(),
            binding,
            source_index: 0,
            local_broker,
            runtime: Runtime::real(),
        })
    }

    /// Sets which of the binding's sources this client serves, so that two on one queue do not replace each other.
    pub(crate) fn with_source_index(self, source_index: usize) -> Self {
        Self { source_index, ..self }
    }

    /// Awaits a response, with extra time added to the usual timeout.
    async fn call<T>(
        &self,
        extra_timeout: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Result<T, Failure> {
        match self.runtime.clock.timeout(CALL_TIMEOUT + extra_timeout, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(classify_status(&status)),
            Err(_) => Err(Failure::unavailable("the remote broker did not respond in time")),
        }
    }

    /// Converts a message to send. It is from this client unless it names another.
    fn queue_message(&self, message: Message, policy: &Policy) -> QueueMessage {
        let Message { id, channel, client, metadata, body, tags, .. } = message;
        let client_id = if client.is_empty() { self.name.clone() } else { client };
        let policy = (*policy != Policy::default()).then(|| to_wire(policy));
        QueueMessage { message_id: id, client_id, channel, metadata, body, tags, policy, ..QueueMessage::default() }
    }

    fn subscribe_to(&self, kind: SubscribeType, subscription: &Subscription) -> Subscribe {
        Subscribe {
            subscribe_type_data: kind.into(),
            client_id: self.name.clone(),
            channel: subscription.channel.clone(),
            group: subscription.group.clone(),
            events_store_type_data: EventsStoreType::Undefined.into(),
            events_store_type_value: 0,
        }
    }
}

fn grpc_client(transport: Transport) -> GrpcClient {
    KubemqClient::new(transport)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
}

/// Returns the gRPC endpoint of the remote broker.
fn endpoint(values: &Values) -> Result<Endpoint, Failure> {
    let address = values.text("address");
    let (scheme, plain) = address.split_once("://").unwrap_or(("", address));
    let has_certificate = values.has("ca_cert") || values.has("client_certificate");
    let is_encrypted = values.flag("tls") || has_certificate || matches!(scheme, "https" | "grpcs");
    let scheme = if is_encrypted { "https" } else { "http" };
    let invalid = || Failure::permanent(format_args!("`address: {address}` is not of the form host:port"));
    let endpoint = Endpoint::from_shared(format!("{scheme}://{plain}")).map_err(|_| invalid())?;
    if endpoint.uri().port_u16().is_none() {
        return Err(invalid());
    }
    let endpoint = endpoint
        .tcp_nodelay(true)
        .initial_stream_window_size(1 << 20)
        .initial_connection_window_size(4 << 20)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_INTERVAL)
        .keep_alive_while_idle(true);
    if !is_encrypted {
        return Ok(endpoint);
    }
    let mut tls = ClientTlsConfig::new().with_enabled_roots();
    if let Some(ca_cert) = values.optional("ca_cert") {
        tls = tls.ca_certificate(Certificate::from_pem(ca_cert));
    }
    match (values.optional("client_certificate"), values.optional("client_key")) {
        (Some(certificate), Some(key)) => tls = tls.identity(Identity::from_pem(certificate, key)),
        (None, None) => {}
        _ => return Err(Failure::permanent("`client_certificate` and `client_key` must be set together")),
    }
    endpoint
        .tls_config(tls)
        .map_err(|error| Failure::permanent(format_args!("the certificates cannot be used: {}", chain(&error))))
}

#[async_trait]
impl Broker for Remote {
    async fn send(&self, pattern: Pattern, message: Message, policy: &Policy) -> Result<(), Failure> {
        let message = self.queue_message(message, policy);
        let mut client = self.writer.clone();
        let error = if pattern == Pattern::Queue {
            let result = self.call(Duration::ZERO, client.send_queue_message(message)).await?;
            if result.is_error { Some(result.error) } else { None }
        } else {
            let store = pattern == Pattern::EventsStore;
            let QueueMessage { message_id, client_id, channel, metadata, body, tags, .. } = message;
            let event = Event { event_id: message_id, client_id, channel, metadata, body, store, tags };
            let result = self.call(Duration::ZERO, client.send_event(event)).await?;
            if result.sent { None } else { Some(result.error) }
        };
        error.map_or(Ok(()), |error| Err(classify_error(&error)))
    }

    async fn store_in_order(&self, pattern: Pattern, messages: Vec<(Message, Policy)>) -> StoredPrefix {
        self.send_prefix(pattern, messages).await
    }

    async fn request(&self, pattern: Pattern, message: Message, timeout: Duration) -> Result<RpcResponse, Failure> {
        let Message { id, channel, client, metadata, body, tags, .. } = message;
        let kind = if pattern == Pattern::Queries { RequestType::Query } else { RequestType::Command };
        let request = wire::Request {
            request_id: id,
            request_type_data: kind.into(),
            client_id: if client.is_empty() { self.name.clone() } else { client },
            channel,
            metadata,
            body,
            timeout: i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX),
            tags,
            ..wire::Request::default()
        };
        let response = self.call(timeout, self.writer.clone().send_request(request)).await?;
        let wire::Response { executed, error, metadata, body, tags, .. } = response;
        Ok(RpcResponse { executed, error, metadata, body, tags })
    }

    async fn open(&self, pattern: Pattern, subscription: &Subscription) -> Result<Box<dyn StoredConsumer>, Failure> {
        if pattern == Pattern::Queue {
            return Ok(Box::new(queue::Queue::open(self, &subscription.channel).await?));
        }
        Ok(Box::new(stored::StoredEvents::open(self, subscription).await?))
    }

    async fn subscribe(
        &self,
        pattern: Pattern,
        subscription: &Subscription,
    ) -> Result<Box<dyn PubSubSubscriber>, Failure> {
        let mut client = self.client.clone();
        Ok(match pattern {
            Pattern::Events | Pattern::EventsStore => {
                let subscribe = self.subscribe_to(SubscribeType::Events, subscription);
                let stream = self.call(Duration::ZERO, client.subscribe_to_events(subscribe)).await?;
                Box::new(RemoteEvents(stream))
            }
            _ => {
                let kind = if pattern == Pattern::Queries { SubscribeType::Queries } else { SubscribeType::Commands };
                let subscribe = self.subscribe_to(kind, subscription);
                Box::new(Requests(self.call(Duration::ZERO, client.subscribe_to_requests(subscribe)).await?))
            }
        })
    }

    async fn respond(&self, reply_to: &ReplyTo, rpc_response: RpcResponse) -> Result<(), Failure> {
        let RpcResponse { executed, error, metadata, body, tags } = rpc_response;
        let response = wire::Response {
            client_id: self.name.clone(),
            request_id: reply_to.id.clone(),
            reply_channel: reply_to.reply_channel.clone(),
            metadata,
            body,
            executed,
            error,
            tags,
            ..wire::Response::default()
        };
        self.call(Duration::ZERO, self.client.clone().send_response(response)).await.map(drop)
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.call(Duration::ZERO, self.writer.clone().ping(wire::Empty {})).await.map(drop)
    }
}

struct RemoteEvents(Streaming<EventReceive>);

#[async_trait]
impl PubSubSubscriber for RemoteEvents {
    async fn next(&mut self) -> Result<IncomingMessage, Failure> {
        Ok(IncomingMessage { message: to_message(next(&mut self.0).await?), reply_to: None })
    }
}

struct Requests(Streaming<wire::Request>);

#[async_trait]
impl PubSubSubscriber for Requests {
    async fn next(&mut self) -> Result<IncomingMessage, Failure> {
        let request = next(&mut self.0).await?;
        let wire::Request { request_id, client_id, channel, metadata, body, reply_channel, timeout, tags, .. } =
            request;
        let timeout = Duration::from_millis(u64::try_from(timeout).unwrap_or(0));
        let reply_to = ReplyTo { id: request_id.clone(), reply_channel, timeout };
        let message =
            Message { id: request_id, channel, client: client_id, metadata, body, tags, ..Message::default() };
        Ok(IncomingMessage { message, reply_to: Some(reply_to) })
    }
}

/// Waits for the next item of a stream. Cancel safe.
async fn next<T>(stream: &mut Streaming<T>) -> Result<T, Failure> {
    let next = stream.message().await.map_err(|status| classify_status(&status))?;
    next.ok_or_else(|| Failure::unavailable("the remote broker ended the subscription"))
}

fn to_message(event: EventReceive) -> Message {
    let EventReceive { event_id, channel, metadata, body, timestamp, sequence, tags } = event;
    Message { id: event_id, channel, sequence, sent_at: timestamp, metadata, body, tags, ..Message::default() }
}

fn to_wire(policy: &Policy) -> QueueMessagePolicy {
    let number = |number: u32| i32::try_from(number).unwrap_or(i32::MAX);
    QueueMessagePolicy {
        expiration_seconds: number(policy.expiration_seconds),
        delay_seconds: number(policy.delay_seconds),
        max_receive_count: number(policy.max_receive_count),
        max_receive_queue: policy.dead_letter_queue.clone(),
    }
}

/// Converts a start position to the type and value that a subscribe request carries.
fn to_start(start: Start) -> (EventsStoreType, i64) {
    let value = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    match start {
        Start::New => (EventsStoreType::StartNewOnly, 0),
        Start::First => (EventsStoreType::StartFromFirst, 0),
        Start::Last => (EventsStoreType::StartFromLast, 0),
        Start::Sequence(sequence) => (EventsStoreType::StartAtSequence, value(sequence)),
        Start::Time(seconds) => (EventsStoreType::StartAtTime, value(seconds.saturating_mul(1_000_000_000))),
        Start::Ago(seconds) => (EventsStoreType::StartAtTimeDelta, value(seconds)),
    }
}

/// Classifies the gRPC status of a failed call.
fn classify_status(status: &Status) -> Failure {
    let text = if status.message().is_empty() { status.code().description() } else { status.message() };
    match status.code() {
        Code::InvalidArgument | Code::ResourceExhausted | Code::OutOfRange | Code::Unimplemented => {
            Failure::permanent(text)
        }
        Code::Unauthenticated | Code::PermissionDenied => Failure::denied(text),
        // Something else responds at that address, such as a proxy whose broker is down.
        Code::Internal if text.starts_with("protocol error") => {
            Failure::unavailable("the server at the remote broker's address does not speak gRPC")
        }
        // KubeMQ's own errors share one status code, and carry a number in their text.
        Code::Internal | Code::Unknown => classify_error(text),
        _ => Failure::unavailable(format_args!("the remote broker is unreachable: {text}")),
    }
}

/// The starts of further error messages after which a retry cannot succeed. The API has no code for them.
const PERMANENT_ERRORS: &[&str] = &[
    "nats: maximum payload exceeded",
    "message is larger than the ",
    "invalid tag ",
    "the channel is a partition ",
    "no valid ",
    "a route may have at most ",
    "the routing table uses ",
    "the additional copies of a routed message ",
];

/// Classifies a broker's error message.
fn classify_error(error: &str) -> Failure {
    let number = error.strip_prefix("Error ").and_then(|text| text.split(':').next()?.trim().parse::<u16>().ok());
    match number {
        // The queue cannot be subscribed to or written to at the moment.
        Some(121 | 130) => Failure::unavailable(error),
        Some(100..=199 | 206 | 207) => Failure::permanent(error),
        // A command or query timed out.
        Some(301) => Failure::reported(error),
        Some(412..=424) => Failure::denied(error),
        // The name of a quota or a key may contain any word.
        None if error.starts_with("quota exceeded") || error.starts_with("queue is full") => {
            Failure::unavailable(error)
        }
        None if PERMANENT_ERRORS.iter().any(|start| error.starts_with(start)) => Failure::permanent(error),
        None if error.contains("invalid") && !error.contains("connection") => Failure::permanent(error),
        _ => Failure::unavailable(error),
    }
}

/// Adds the access token and the maximum response size to each call.
#[derive(Clone, Debug)]
struct Token(Option<MetadataValue<Ascii>>);

impl Interceptor for Token {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        request.metadata_mut().insert("kubemq-largest-answer", MetadataValue::from(MAX_MESSAGE_BYTES));
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("authorization", token.clone());
        }
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use kubemq_proto::strings::Rejection;

    use super::*;
    use crate::FailureClass;

    #[test]
    fn broker_errors_are_classified() {
        let class = |text| classify_error(text).class();
        assert_eq!(class("Error 108: invalid channel value, no white spaces are allowed"), FailureClass::Permanent);
        assert_eq!(class("stan: invalid subject"), FailureClass::Permanent);
        assert_eq!(class("Error 301: timeout for request message"), FailureClass::Retryable);
        assert_eq!(class("Error 409: server is in shutdown mode"), FailureClass::Unavailable);
        assert_eq!(class("stan: invalid connection"), FailureClass::Unavailable);
        assert_eq!(class("transport error"), FailureClass::Unavailable);
    }

    #[test]
    fn a_message_that_can_never_be_stored_is_no_outage() {
        let class = |rejection: Rejection| classify_error(&rejection.to_string()).class();
        let tag = Rejection::InvalidTag("invalid tag connection".to_owned());
        for rejection in [Rejection::PayloadTooLarge, Rejection::LargerThanQueue(9), Rejection::IsPartition, tag] {
            assert_eq!(class(rejection.clone()), FailureClass::Permanent, "{rejection}");
        }
        assert_eq!(class(Rejection::QueueFull), FailureClass::Unavailable);
        assert_eq!(class(Rejection::IsMirror), FailureClass::Unavailable);

        let quota = Rejection::QuotaExceeded { quota: "invalidations".to_owned(), setting: "maxBytes" };
        assert_eq!(class(quota), FailureClass::Unavailable);
    }
}
