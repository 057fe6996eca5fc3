//! A broker channel as a target. It receives items from external systems and messages from other channels.

mod strict;

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};

use crate::broker::{Broker, Pattern, Policy};
use crate::request::PARTITION_TAG;
use crate::source::{IDEMPOTENCY_KEY_TAG, POLICY_TAG_PREFIX};
use crate::target::{DEFAULT_MAX_DURATION, InputFormat};
use crate::template::Template;
use crate::{BatchOutcome, Batching, Failure, Field, Message, Progress, Request, Response, Target, Values, path};

/// The key under which a query response's metadata is stored in the metadata of a [`Response`].
pub(crate) const RESPONSE_METADATA_KEY: &str = "metadata";
/// The key in the metadata of a [`Response`] that is set if every channel already had the message.
pub const DUPLICATE_KEY: &str = "duplicate";

/// The batches for another broker are small enough for a slow link.
const REMOTE_BATCHING: Batching = Batching { max_bytes: 256 << 10, ..Batching::WAITING };

/// The binding `properties` that control what a message keeps when it moves between channels.
pub(crate) const FIELDS: &[Field] = &[
    Field::flag(
        "preserve_client_id",
        "whether a message is forwarded under its original client id; events do not carry one",
    ),
    Field::flag(
        "preserve_policy",
        "from queue to queue: whether a message keeps its remaining TTL, its maximum receive count and its \
         dead-letter queue",
    ),
    Field::flag(
        "preserve_sequence",
        "whether to record a message's origin in the tags `x-origin-cluster`, `x-origin-channel`, \
         `x-origin-sequence` and `x-origin-timestamp` (Unix time in milliseconds)",
    ),
];

pub(crate) struct Channel {
    broker: Arc<dyn Broker>,
    pattern: Pattern,
    /// The channels that each receive the message. An empty name means the message's own channel.
    names: Vec<Template>,
    policy: Policy,
    timeout: Duration,
    /// The broker's name in a message's path.
    path_broker: String,
    keeps_client_id: bool,
    is_local: bool,
    /// Whether a placeholder must not select the channel that the message came from.
    excludes_source: bool,
    /// How many messages of a strict batch the broker gets in one call. It follows how many the broker takes.
    max_run: AtomicUsize,
}

impl Channel {
    /// Creates a channel target from its settings.
    ///
    /// # Errors
    ///
    /// A permanent failure if a channel name contains an unknown placeholder.
    pub(crate) fn new(broker: Arc<dyn Broker>, pattern: Pattern, values: &Values) -> Result<Self, Failure> {
        let is_queue = pattern == Pattern::Queue;
        let number = |name: &str| if is_queue { u32::try_from(values.number(name)).unwrap_or(0) } else { 0 };
        let is_rpc = matches!(pattern, Pattern::Commands | Pattern::Queries);
        Ok(Self {
            broker,
            pattern,
            names: name_templates(values, is_rpc).map(Template::parse).collect::<Result<_, _>>()?,
            policy: Policy {
                expiration_seconds: number("expiration_seconds"),
                delay_seconds: number("delay_seconds"),
                max_receive_count: number("max_receive_count"),
                dead_letter_queue: if is_queue { values.text("dead_letter_queue").to_owned() } else { String::new() },
            },
            timeout: if is_rpc { values.seconds("timeout_seconds") } else { Duration::ZERO },
            path_broker: String::new(),
            keeps_client_id: false,
            is_local: false,
            excludes_source: false,
            max_run: AtomicUsize::new(usize::MAX),
        })
    }

    /// Sets the broker's name in a message's path, and whether messages keep their client id.
    pub(crate) fn with_options(self, path_broker: String, keeps_client_id: bool) -> Self {
        Self { path_broker, keeps_client_id, ..self }
    }

    /// Marks the channel as one of the local broker, which stores a batch of messages with one commit.
    pub(crate) fn in_local_broker(self) -> Self {
        Self { is_local: true, ..self }
    }

    /// Sets whether a message fails if a placeholder selects the channel that it came from.
    pub(crate) fn with_source_excluded(self, excludes_source: bool) -> Self {
        Self { excludes_source, ..self }
    }

    /// Returns the name of the one channel that stores the messages, if they can share a call.
    fn batched_channel(&self) -> Option<&Template> {
        let takes_batches = self.pattern.is_stored() && !self.keeps_client_id;
        self.names.first().filter(|_| takes_batches && self.names.len() == 1)
    }

    /// Returns whether a message would loop if it were sent to its channel, and so must be dropped.
    fn has_looped(&self, message: &Message) -> bool {
        message.tags.contains_key(path::TAG)
            && path::has_looped(message, &path::hop(&self.path_broker, self.pattern, &message.channel))
    }

    /// Returns a queue message's policy. The policy of its first sender overrides the binding's settings.
    fn policy(&self, request: &Request) -> Result<Cow<'_, Policy>, Failure> {
        let mut policy = Cow::Borrowed(&self.policy);
        if request.metadata.is_empty() {
            return Ok(policy);
        }
        for (name, value) in request.metadata.range(POLICY_TAG_PREFIX.to_owned()..) {
            let Some(name) = name.strip_prefix(POLICY_TAG_PREFIX).filter(|_| self.pattern == Pattern::Queue) else {
                break;
            };
            let number = || {
                let number = value.trim().parse();
                number.map_err(|_| Failure::permanent(format_args!("`{name}: {value}` is not an integer")))
            };
            let policy = policy.to_mut();
            match name {
                "expiration_seconds" => policy.expiration_seconds = number()?,
                "delay_seconds" => policy.delay_seconds = number()?,
                "max_receive_count" => policy.max_receive_count = number()?,
                "dead_letter_queue" => policy.dead_letter_queue.clone_from(value),
                _ => return Err(Failure::permanent(format_args!("unknown queue policy setting `{name}`"))),
            }
        }
        Ok(policy)
    }

    /// Builds the message to send. An item from an external system may add a suffix to the channel name.
    fn message(&self, name: &Template, request: Request) -> Result<Message, Failure> {
        let mut source = Arc::unwrap_or_clone(request.message);
        let mut channel = name.render(&source, str::to_owned)?;
        match request.metadata.get(CHANNEL_SUFFIX_KEY) {
            Some(suffix) => channel.push_str(suffix),
            None if channel.is_empty() => channel.clone_from(&source.channel),
            None => {}
        }
        if self.excludes_source && channel == source.channel && name.parts().next().is_some() {
            return Err(Failure::permanent(format_args!(
                "the output would return to its source `{channel}` without end; give it another `channel`"
            )));
        }
        if !self.is_local && adds_destinations(name, &source, &channel)? {
            return Err(Failure::permanent(format_args!(
                "the message puts `;` into the channel name `{channel}`, which another broker may read as a list of \
                 channels; remove it with a `transform`"
            )));
        }
        // In a topic, this tag would win over the key, and spread one key over several partitions.
        if source.has_stale_partition {
            source.tags.remove(PARTITION_TAG);
        }
        Ok(Message {
            id: source.id,
            channel,
            metadata: source.metadata,
            body: request.data,
            tags: source.tags,
            client: if self.keeps_client_id { source.client } else { String::new() },
            ..Message::default()
        })
    }

    /// Returns whether every message goes to the same channel under the same client id.
    fn is_fixed(&self, name: &Template, request: &Request) -> bool {
        !name.prefix().is_empty()
            && name.parts().next().is_none()
            && !request.metadata.contains_key(CHANNEL_SUFFIX_KEY)
            && !self.keeps_client_id
    }

    /// Builds the one-way message for one channel, and names that channel in the response if the sender needs it.
    fn outgoing(
        &self,
        name: &Template,
        request: Request,
        policy: &Policy,
        response: &mut Response,
    ) -> Result<Outgoing, Failure> {
        // The policy also covers a dead-letter queue that the message names.
        let is_fixed = self.is_fixed(name, &request) && policy.dead_letter_queue == self.policy.dead_letter_queue;
        let is_external = request.message.channel.is_empty();
        let message = self.message(name, request)?;
        if is_external {
            // An external sender does not know which channel the message went to.
            response.metadata.insert("channel".to_owned(), message.channel.clone());
        }
        Ok(Outgoing { message: Some(message).filter(|message| !self.has_looped(message)), is_fixed })
    }

    /// Sends a one-way message to the channels that do not have it yet.
    async fn send(&self, mut request: Request, progress: &mut Progress) -> Result<Response, Failure> {
        let key = request.metadata.remove(IDEMPOTENCY_KEY_TAG).unwrap_or_default();
        let is_external = request.message.channel.is_empty();
        let mut duplicates = 0;
        let policy = self.policy(&request)?;
        let mut response = response_for(&policy);
        let names = self.names.get(progress.steps..).unwrap_or_default();
        // The last channel, usually the only one, gets the request itself instead of a clone.
        for (name, request) in names.iter().zip(std::iter::repeat_n(request, names.len())) {
            if let Outgoing { message: Some(message), is_fixed } =
                self.outgoing(name, request, &policy, &mut response)?
            {
                let sent = self.broker.send_keyed(self.pattern, message, &policy, &key).await;
                duplicates += usize::from(sent.map_err(|failure| blame(failure, is_fixed))?);
            }
            progress.steps += 1;
        }
        if is_external && duplicates == self.names.len() {
            response = response.with_metadata(DUPLICATE_KEY, true);
        }
        Ok(response)
    }

    /// Sends messages to a channel of the local broker with one commit.
    async fn store_all(&self, name: &Template, requests: &[Request]) -> Vec<Result<Response, Failure>> {
        let mut messages = Vec::with_capacity(requests.len());
        let mut sent = Vec::with_capacity(requests.len());
        let prepare = |(index, request): (usize, &Request)| {
            let policy = self.policy(request)?.into_owned();
            let mut response = response_for(&policy);
            let Outgoing { message, is_fixed } = self.outgoing(name, request.clone(), &policy, &mut response)?;
            if let Some(message) = message {
                messages.push((message, policy));
                sent.push((index, is_fixed));
            }
            Ok(response)
        };
        let mut results: Vec<Result<Response, Failure>> = requests.iter().enumerate().map(prepare).collect();
        let mut stored = self.broker.store_all(self.pattern, messages).await.into_iter();
        for (index, is_fixed) in sent {
            let unconfirmed = || Err(Failure::unavailable("the broker did not confirm the message"));
            if let Err(failure) = stored.next().unwrap_or_else(unconfirmed) {
                results[index] = Err(blame(failure, is_fixed));
            }
        }
        results
    }

    /// Sends a command or a query, and waits for the response.
    async fn call(&self, request: Request) -> Result<Response, Failure> {
        let name = self.names.first().ok_or_else(|| Failure::permanent("no channel is configured"))?;
        let is_fixed = self.is_fixed(name, &request);
        let message = self.message(name, request)?;
        if self.has_looped(&message) {
            return Err(Failure::retryable(
                "the request looped back to a channel that it has visited: the bindings form a cycle",
            ));
        }
        let rpc_response = self.broker.request(self.pattern, message, self.timeout).await;
        let rpc_response = rpc_response.map_err(|failure| blame(failure, is_fixed))?;
        if !rpc_response.executed {
            return Err(Failure::reported(&rpc_response.error));
        }
        if self.pattern == Pattern::Commands {
            return Ok(Response::done());
        }
        Ok(Response::with_data(rpc_response.body).with_metadata(RESPONSE_METADATA_KEY, rpc_response.metadata))
    }
}

/// A one-way message for one channel.
struct Outgoing {
    /// `None` if it has looped, and is dropped.
    message: Option<Message>,
    /// Whether the message had no part in choosing its channels.
    is_fixed: bool,
}

fn response_for(policy: &Policy) -> Response {
    if policy.expiration_seconds == 0 && policy.delay_seconds == 0 {
        return Response::done();
    }
    let response = Response::done().with_metadata("expiration_seconds", policy.expiration_seconds);
    response.with_metadata("delay_seconds", policy.delay_seconds)
}

/// A denial is an outage if the message had no part in it, because every other message would fail too.
fn blame(failure: Failure, is_fixed: bool) -> Failure {
    if is_fixed && failure.is_denied() { Failure::setup(failure) } else { failure }
}

/// The request metadata key under which an external source passes the suffix for the channel name.
pub const CHANNEL_SUFFIX_KEY: &str = "channel";

#[async_trait]
impl Target for Channel {
    fn input_format(&self) -> InputFormat {
        InputFormat::Messages
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        self.resume(request, &mut Progress::default()).await
    }

    fn resume<'a>(&'a self, request: Request, progress: &'a mut Progress) -> BoxFuture<'a, Result<Response, Failure>> {
        match self.pattern {
            Pattern::Commands | Pattern::Queries => self.call(request).boxed(),
            _ => self.send(request, progress).boxed(),
        }
    }

    fn strict_batching(&self) -> Batching {
        match self.batched_channel() {
            Some(_) if self.is_local => Batching::WAITING,
            Some(_) => REMOTE_BATCHING,
            None => Batching::NONE,
        }
    }

    async fn execute_batch(&self, requests: &[Request]) -> BatchOutcome {
        match self.batched_channel() {
            Some(name) => self.send_in_order(name, requests).await,
            None => BatchOutcome::one_by_one(self, requests).await,
        }
    }

    fn unordered_batching(&self) -> Batching {
        if self.is_local && self.batched_channel().is_some() { Batching::WAITING } else { Batching::NONE }
    }

    async fn execute_unordered(&self, requests: &[Request]) -> Vec<Result<Response, Failure>> {
        match self.batched_channel() {
            // An idempotency key belongs to a call, so such requests cannot share one.
            Some(_) if requests.iter().any(|request| request.metadata.contains_key(IDEMPOTENCY_KEY_TAG)) => {
                join_all(requests.iter().map(|request| self.execute(request.clone()))).await
            }
            Some(name) => self.store_all(name, requests).await,
            None => vec![Err(Failure::permanent("this channel takes no batches")); requests.len()],
        }
    }

    fn max_duration(&self) -> Duration {
        self.timeout + DEFAULT_MAX_DURATION
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.broker.probe().await
    }
}

/// Returns the configured channels. Commands and queries have exactly one.
pub(crate) fn name_templates(values: &Values, is_rpc: bool) -> impl Iterator<Item = &str> {
    let name = values.text("channel");
    // Commands and queries go to one channel, so their kinds lack this field.
    let all = if is_rpc { Vec::new() } else { values.list("channels") };
    let names = if !name.is_empty() || all.is_empty() { vec![name] } else { all };
    // `=` means the message's own channel, like an empty name.
    names.into_iter().map(|name| name.trim_matches('='))
}

/// Returns whether a message adds a `;` to a name that is partly fixed. A broker that routes would then deliver it to a
/// channel outside the fixed part.
fn adds_destinations(name: &Template, message: &Message, channel: &str) -> Result<bool, Failure> {
    if !channel.contains(';') {
        return Ok(false);
    }

    let fixed = name.render(message, |_| String::new())?;
    Ok(!fixed.is_empty() && channel.matches(';').count() > fixed.matches(';').count())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FailureClass::{Permanent, Unavailable};
    use crate::channels;
    use crate::testing::{MemoryBroker, bodies};
    use crate::transform::Transform;

    #[tokio::test]
    async fn message_that_loops_back_to_its_channel_is_dropped() {
        let memory = MemoryBroker::default();
        let values =
            Values::check(&[channels::target(Pattern::Queue).fields], [("channels", "orders,others")]).unwrap();
        let queues = Channel::new(Arc::new(memory.clone()), Pattern::Queue, &values).unwrap();
        let queues = queues.with_options("here".to_owned(), false);
        for (id, visited) in [("from orders", "here/orders"), ("from elsewhere", "there/orders"), ("new", "")] {
            let tags = if visited.is_empty() { [].into() } else { [(path::TAG.to_owned(), visited.to_owned())].into() };
            let message = Message { body: id.into(), tags, ..Message::default() };
            queues.execute(Request::raw(message)).await.unwrap();
        }
        assert_eq!(bodies(&memory.stored("orders")), ["from elsewhere", "new"]);
        assert_eq!(bodies(&memory.stored("others")), ["from orders", "from elsewhere", "new"]);
    }

    #[tokio::test]
    async fn each_message_of_a_batch_has_its_own_result() {
        let memory = MemoryBroker::default();
        let values = Values::check(&[channels::target(Pattern::Queue).fields], [("channel", "{tags.to}")]).unwrap();
        let remote = Channel::new(Arc::new(memory.clone()), Pattern::Queue, &values).unwrap();
        assert_eq!(remote.unordered_batching(), Batching::NONE);
        let queue = remote.in_local_broker().with_options("here".to_owned(), false);
        assert_eq!(queue.unordered_batching(), Batching::WAITING);
        let request = |body: &'static str, tags: &[(&str, &str)]| {
            let tags = tags.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
            Request::raw(Message { body: body.into(), tags, ..Message::default() })
        };
        let to = ("to", "orders");
        let looped = (path::TAG, "here/orders");
        let batch = [request("a", &[to]), request("b", &[]), request("c", &[to, looped]), request("d", &[to])];
        let classes = async || -> Vec<_> {
            queue.execute_unordered(&batch).await.into_iter().map(|result| Some(result.err()?.class())).collect()
        };
        assert_eq!(classes().await, [None, Some(Permanent), None, None]);
        memory.set_full(true);
        assert_eq!(classes().await, [Some(Unavailable), Some(Permanent), None, Some(Unavailable)]);
        assert_eq!(bodies(&memory.stored("orders")), ["a", "d"]);
    }

    #[test]
    fn record_with_a_new_key_leaves_its_old_partition() {
        let values = Values::check(&[channels::target(Pattern::EventsStore).fields], [("channel", "orders")]).unwrap();
        let topic = Channel::new(Arc::new(MemoryBroker::default()), Pattern::EventsStore, &values).unwrap();
        let tags = [("kafka.key", "a"), (PARTITION_TAG, "2")].map(|(name, value)| (name.to_owned(), value.to_owned()));
        let record = Message { tags: tags.into(), ..Message::default() };
        for (code, expected) in [
            (".body = 1", Some("2")),
            (r#".tags["kafka.key"] = "b""#, None),
            (r#".tags["kafka.key"] = "b" | .tags["kafka.partition"] = 5"#, Some("5")),
            (r#"del(.tags["kafka.key"])"#, Some("2")),
        ] {
            let output = Transform::compile(code).unwrap().run_blocking(&record).unwrap().remove(0);
            let sent = topic.message(&topic.names[0], Request::raw(output)).unwrap();
            assert_eq!(sent.tags.get(PARTITION_TAG).map(String::as_str), expected, "{code}");
        }
    }

    #[test]
    fn output_is_not_routed_back_to_its_source() {
        let values = Values::check(&[channels::target(Pattern::Queue).fields], [("channel", "{channel}")]).unwrap();
        let queue = Channel::new(Arc::new(MemoryBroker::default()), Pattern::Queue, &values).unwrap();
        let queue = queue.with_source_excluded(true);
        for (output_channel, expected) in [(Some("other"), None), (Some(""), Some(Permanent)), (None, Some(Permanent))]
        {
            let output_channel = output_channel.map(str::to_owned);
            let output = Message { channel: "jobs".into(), output_channel, ..Message::default() };
            let sent = queue.message(&queue.names[0], Request::raw(output));
            assert_eq!(sent.err().map(|failure| failure.class()), expected);
        }
    }

    #[test]
    fn each_pattern_is_a_target() {
        for pattern in Pattern::NATIVE {
            let values =
                Values::check(&[channels::target(pattern).fields], [("channel", "orders.{tags.region}")]).unwrap();
            assert!(Channel::new(Arc::new(MemoryBroker::default()), pattern, &values).is_ok(), "{pattern:?}");
        }
    }
}
