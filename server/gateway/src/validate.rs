//! The rules for names and messages. Each function reports the first rule that is broken.
//!
//! The session applies them itself. They are public because a protocol with rules of its own may have to report errors
//! in a certain order.

use kubemq_formats::{Enqueue, Message, Request, Response, Subscriber};
use kubemq_proto::subscribe::Position;
use kubemq_proto::validate::{
    MANAGEMENT_CHANNEL, MAX_NAME_BYTES, MAX_SUBJECT_BYTES, QueueLimits, has_empty_token, is_deliverable, may_be_empty,
};
use kubemq_proto::view::{MessageView, PolicyView};

use super::Error;

/// Checks a queue name, except for empty segments.
///
/// # Errors
///
/// If it is empty, too long or reserved, ends with a dot, or has white space, a control character or a wildcard.
pub fn queue_name(name: &str) -> Result<(), Error> {
    length(name, MAX_NAME_BYTES, Error::QueueName)?;

    let acceptable = !name.is_empty()
        && name != MANAGEMENT_CHANNEL
        && !name.ends_with('.')
        && !name.contains(|character| is_wildcard(character) || is_blank(character));
    require(acceptable, Error::QueueName)
}

/// Checks the name of a queue to receive from, after [`queue_name`].
///
/// # Errors
///
/// If it has an empty segment.
#[inline]
pub fn queue_source(name: &str) -> Result<(), Error> {
    require(!has_empty_token(name), Error::SourceQueue)
}

/// Checks the name of a queue that a message is moved to.
///
/// # Errors
///
/// As [`queue_name`], or if it has an empty segment.
#[inline]
pub fn queue_destination(name: &str) -> Result<(), Error> {
    queue_name(name)?;
    require(!has_empty_token(name), Error::Destination)
}

/// Checks the name of a channel other than a queue that is created or deleted.
///
/// # Errors
///
/// If the name is invalid.
pub fn channel_name(name: &str) -> Result<(), Error> {
    stored_channel(name)?;
    require(!has_empty_token(name), Error::ChannelName)
}

/// Checks the name of a channel whose events are stored, except for empty segments.
pub(super) fn stored_channel(name: &str) -> Result<(), Error> {
    require(!name.is_empty(), Error::ChannelName)?;
    length(name, MAX_NAME_BYTES, Error::ChannelName)?;
    not_reserved(name)?;
    subject(name)
}

/// Checks a channel name to send to.
fn subject(name: &str) -> Result<(), Error> {
    pattern(name)?;
    require(!name.contains(is_wildcard), Error::ChannelWildcard)
}

/// Checks a channel name to subscribe to.
fn pattern(name: &str) -> Result<(), Error> {
    require(!name.ends_with('.'), Error::ChannelEndsWithDot)?;
    require(!name.contains(is_blank), Error::ChannelWhiteSpace)?;
    length(name, MAX_SUBJECT_BYTES, Error::ChannelWhiteSpace)
}

fn client_and_channel(client: &str, channel: &str) -> Result<(), Error> {
    require(!client.is_empty(), Error::EmptyClientId)?;
    require(!channel.is_empty(), Error::ChannelName)
}

fn not_reserved(channel: &str) -> Result<(), Error> {
    require(channel != MANAGEMENT_CHANNEL, Error::ChannelName)
}

fn is_wildcard(character: char) -> bool {
    matches!(character, '*' | '>')
}

fn is_blank(character: char) -> bool {
    character.is_whitespace() || character.is_control()
}

fn has_content(message: &Message) -> bool {
    !message.metadata.is_empty() || !message.body.is_empty() || may_be_empty(|name| message.tags.contains_key(name))
}

fn length(name: &str, max_bytes: usize, invalid: Error) -> Result<(), Error> {
    if name.len() <= max_bytes { Ok(()) } else { Err(Error::NameTooLong(Box::new(invalid), max_bytes)) }
}

fn require(condition: bool, otherwise: Error) -> Result<(), Error> {
    if condition { Ok(()) } else { Err(otherwise) }
}

/// Checks a queue message, except for its size and for empty segments in its queue name.
///
/// # Errors
///
/// For the client id, the queue name, the content, then the policy.
pub fn queue_message(Enqueue { message, policy, .. }: &Enqueue, limits: &QueueLimits) -> Result<(), Error> {
    let policy = policy.as_ref().map_or_else(PolicyView::default, |policy| {
        // No limit allows a negative number.
        let signed = |number: u32| i32::try_from(number).unwrap_or(-1);
        PolicyView {
            expiration_seconds: signed(policy.expiration_seconds),
            delay_seconds: signed(policy.delay_seconds),
            max_receive_count: signed(policy.max_receive_count),
            max_receive_queue: &policy.dead_letter_queue,
        }
    });
    queue_fields(&message.client, &message.channel, has_content(message))?;
    self::policy(policy, limits)
}

/// Like [`queue_message`], for a message that is still encoded.
pub(super) fn encoded_queue_message(message: &MessageView<'_>, limits: &QueueLimits) -> Result<(), Error> {
    queue_fields(message.client, message.channel, message.has_content())?;
    policy(message.policy.unwrap_or_default(), limits)
}

fn queue_fields(client: &str, queue: &str, has_content: bool) -> Result<(), Error> {
    require(!client.is_empty(), Error::EmptyClientId)?;
    queue_name(queue)?;
    require(has_content, Error::EmptyMessage)
}

fn policy(policy: PolicyView<'_>, limits: &QueueLimits) -> Result<(), Error> {
    let within = |value: i32, max: i32| (0..=max).contains(&value);
    require(within(policy.expiration_seconds, limits.max_expiration_seconds), Error::Expiration)?;
    require(within(policy.max_receive_count, limits.max_receive_count), Error::ReceiveCount)?;
    require(within(policy.delay_seconds, limits.max_delay_seconds), Error::Delay)?;
    let dead_letter = policy.max_receive_queue;
    if dead_letter.is_empty() {
        return Ok(());
    }
    queue_name(dead_letter)?;
    // Reject the name now. Otherwise the message would be lost when it is dead-lettered.
    require(!has_empty_token(dead_letter), Error::QueueName)
}

/// Checks that a valid queue message of this encoded size can be stored.
///
/// # Errors
///
/// The first rule that is broken.
pub fn storable_message(channel: &str, bytes: usize, limits: &QueueLimits) -> Result<(), Error> {
    message_size(bytes, limits)?;
    require(!has_empty_token(channel), Error::Destination)
}

/// Checks that a message of this encoded size can be delivered.
pub(crate) fn message_size(bytes: usize, limits: &QueueLimits) -> Result<(), Error> {
    require(is_deliverable(bytes, limits.max_message_bytes), Error::MessageTooLarge)
}

/// Checks an event, stored or not.
///
/// # Errors
///
/// The first rule that is broken.
pub fn event(event: &Message) -> Result<(), Error> {
    client_and_channel(&event.client, &event.channel)?;
    not_reserved(&event.channel)?;
    subject(&event.channel)?;
    require(has_content(event), Error::EmptyMessage)
}

/// Checks that a valid event of this encoded size can be stored.
///
/// # Errors
///
/// The first rule that is broken.
pub fn storable_event(channel: &str, bytes: usize, limits: &QueueLimits) -> Result<(), Error> {
    stored_channel(channel)?;
    require(!has_empty_token(channel), Error::Destination)?;
    message_size(bytes, limits)
}

/// Checks a command or a query.
///
/// # Errors
///
/// For the client id, the channel, the timeout, the content, then the cache TTL.
pub fn request(request: &Request) -> Result<(), Error> {
    client_and_channel(&request.message.client, &request.message.channel)?;
    subject(&request.message.channel)?;
    require(request.timeout.as_millis() > 0, Error::ZeroTimeout)?;
    require(has_content(&request.message), Error::EmptyRequest)?;
    require(request.cache_key.is_empty() || request.cache_ttl_seconds > 0, Error::CacheTtl)
}

/// Checks the response to a request.
pub fn response(Response { message, .. }: &Response) -> Result<(), Error> {
    client_and_channel(&message.client, &message.channel)?;
    subject(&message.channel)?;
    require(!message.id.is_empty(), Error::EmptyRequestId)
}

/// Makes the first checks of a subscriber to messages that are not stored.
///
/// # Errors
///
/// For the client id, then the characters of the channel.
pub fn subscriber_names(subscriber: &Subscriber) -> Result<(), Error> {
    client_and_channel(&subscriber.client, &subscriber.channel)?;
    pattern(&subscriber.channel)
}

/// Checks a subscriber to messages that are not stored.
///
/// # Errors
///
/// The first rule that is broken.
pub fn subscriber(subscriber: &Subscriber) -> Result<(), Error> {
    subscriber_names(subscriber)?;
    not_reserved(&subscriber.channel)?;
    require(!has_empty_token(&subscriber.channel), Error::SubscriptionPattern)?;
    require(!subscriber.group.contains(is_blank), Error::GroupName)?;
    length(&subscriber.group, MAX_SUBJECT_BYTES, Error::GroupName)
}

/// Returns whether KubeMQ accepts a character in the client id of a subscriber to stored events.
#[must_use]
pub fn is_plain_in_client_id(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '-' | '_')
}

/// Makes the first checks of a subscriber to stored events.
///
/// # Errors
///
/// For the client id, then the characters of the channel.
pub fn stored_subscriber_names(Subscriber { client, channel, .. }: &Subscriber) -> Result<(), Error> {
    require(!client.is_empty(), Error::EmptyClientId)?;
    length(client, MAX_NAME_BYTES, Error::SubscriberId)?;
    stored_channel(channel)
}

/// Checks a subscriber to stored events and its start position. The name of the audit trail is valid only if
/// `is_audit_reader`.
///
/// # Errors
///
/// The first rule that is broken.
pub fn stored_subscriber(subscriber: &Subscriber, position: Position, is_audit_reader: bool) -> Result<(), Error> {
    stored_subscriber_names(subscriber)?;
    require(position != Position::Sequence(0), Error::StartSequence)?;
    require(position != Position::Time(0), Error::StartTime)?;
    require(position != Position::Ago(0), Error::StartAge)?;
    require(is_audit_reader || !has_empty_token(&subscriber.channel), Error::StoredChannel)?;
    length(&subscriber.group, MAX_NAME_BYTES, Error::GroupName)
}
