//! The limits on names and messages. The node validates requests against them.

/// Max length in bytes of the name of a channel whose messages are stored.
pub const MAX_NAME_BYTES: usize = 256;

/// Max length in bytes of a subject for events, commands and queries. These are not stored, so the limit only keeps
/// megabyte-sized names out of the subscription tables.
pub const MAX_SUBJECT_BYTES: usize = 32 * 1024;

/// The channel name to which management requests are sent. No real channel of any kind may use it.
pub const MANAGEMENT_CHANNEL: &str = "kubemq.cluster.internal.requests";

/// Upper bound for the attributes and ids that delivery adds to a message. The delivered message must fit within the
/// same size limit as the request that sent it.
pub const ENVELOPE_BYTES: usize = 1024;

/// Limits and defaults of queue calls, from the `queue` section of the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueLimits {
    /// Max number of messages that one receive or peek may request.
    pub max_number_of_messages: i32,
    /// Max wait timeout of a receive, an ack-all or a stream, in seconds.
    pub max_wait_timeout_seconds: i32,
    /// Default wait timeout, in seconds.
    pub default_wait_timeout_seconds: i32,
    /// Max expiration of a policy, in seconds.
    pub max_expiration_seconds: i32,
    /// Max delay of a policy, in seconds.
    pub max_delay_seconds: i32,
    /// Upper limit for a policy's max receive count, and also its default.
    pub max_receive_count: i32,
    /// Max visibility timeout of a stream, in seconds.
    pub max_visibility_seconds: i32,
    /// Default visibility timeout, in seconds.
    pub default_visibility_seconds: i32,
    /// Max number of messages that a downstream Get returns if the request sets no limit.
    pub default_max_items: usize,
    /// Max size in bytes of a request or response with one message.
    pub max_message_bytes: usize,
    /// Size in bytes at which no more messages are added to a response. At least one message is always delivered.
    pub max_response_bytes: u64,
    /// Memory budget in bytes for the messages of all responses that clients have not read yet.
    pub response_budget_bytes: u64,
}

/// The default of [`QueueLimits::max_receive_count`].
pub const DEFAULT_MAX_RECEIVE_COUNT: i32 = 1024;
/// How many messages a receive returns at most if the client sets no limit.
pub const DEFAULT_MAX_ITEMS: usize = 200_000;

impl Default for QueueLimits {
    fn default() -> Self {
        Self {
            max_number_of_messages: 1024,
            max_wait_timeout_seconds: 3600,
            default_wait_timeout_seconds: 1,
            max_expiration_seconds: 366 * 24 * 3600,
            max_delay_seconds: 366 * 24 * 3600,
            max_receive_count: DEFAULT_MAX_RECEIVE_COUNT,
            max_visibility_seconds: 43_200,
            default_visibility_seconds: 60,
            default_max_items: DEFAULT_MAX_ITEMS,
            max_message_bytes: 100 * 1024 * 1024,
            max_response_bytes: 32 * 1024 * 1024,
            response_budget_bytes: 256 * 1024 * 1024,
        }
    }
}

/// Returns whether `name` has an empty token, as in `.a` or `a..b`. Sending to such a queue and receiving from it both
/// fail, each with a different error.
#[must_use]
pub fn has_empty_token(name: &str) -> bool {
    name.starts_with('.') || name.contains("..")
}

/// Returns whether a message may have neither metadata nor a body, given a function that tells which tags it has. Kafka
/// and AMQP allow that, and their messages must survive an export or a bridge.
pub fn may_be_empty(has_tag: impl Fn(&str) -> bool) -> bool {
    crate::kafka::is_record(&has_tag) || crate::amqp::was_published(&has_tag)
}

/// Returns whether a message of this size still fits within the limit after delivery adds its attributes and ids.
#[must_use]
pub fn is_deliverable(bytes: usize, max_message_bytes: usize) -> bool {
    bytes.saturating_add(ENVELOPE_BYTES) <= max_message_bytes
}

/// Returns a hint if a channel pattern has what is a wildcard only in other brokers, as `orders.#` or `orders*` do.
#[must_use]
pub fn wildcard_hint(pattern: &str) -> Option<&'static str> {
    let is_foreign = pattern.split(['.', '/']).any(|part| matches!(part, "#" | "+"));
    let is_misplaced =
        pattern.contains(">.") || pattern.split('.').any(|part| part.len() > 1 && part.contains(['*', '>']));

    (is_foreign || is_misplaced).then_some(
        "the only wildcards are * for one whole part between dots and a final > for the rest, as in orders.* and \
         orders.>; anything else is matched literally",
    )
}
