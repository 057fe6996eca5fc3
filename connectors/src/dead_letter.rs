//! A message that a binding has given up on, and the tags in which it records why.

use kubemq_broker::Kind as Pattern;

use crate::Message;

/// Dead-letter tag: the error message.
pub const REASON_TAG: &str = "x-error";
/// Dead-letter tag: how many times the message was tried.
pub const ATTEMPTS_TAG: &str = "x-attempts";
/// Dead-letter tag: the channel that the message was sent to.
pub const ORIGIN_TAG: &str = "x-source";
/// Dead-letter tag: the binding that gave up on the message.
pub const BINDING_TAG: &str = "x-binding";
/// Dead-letter tag: the pattern of the origin. Only the local broker writes it.
pub(crate) const ORIGIN_KIND_TAG: &str = "x-source-kind";

/// A message on its way to a binding's dead-letter queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// The message. Its channel is the dead-letter queue.
    pub message: Message,
    /// The last error of the target.
    pub reason: String,
    /// How many times it was tried.
    pub attempts: u32,
    /// The pattern of the source's channel; `None` for an external system.
    pub pattern: Option<Pattern>,
    /// The source's channel, or the kind of an external source.
    pub origin: String,
    /// The binding's name.
    pub binding: String,
}

impl DeadLetter {
    /// Returns it as an ordinary message, for a broker that cannot be told that it is a dead letter.
    #[must_use]
    pub fn into_tagged_message(self) -> Message {
        let Self { mut message, reason, attempts, origin, binding, .. } = self;
        let tags =
            [(REASON_TAG, reason), (ATTEMPTS_TAG, attempts.to_string()), (ORIGIN_TAG, origin), (BINDING_TAG, binding)];
        message.tags.remove(ORIGIN_KIND_TAG);
        message.tags.extend(tags.map(|(name, value)| (name.to_owned(), value)));
        message
    }
}
