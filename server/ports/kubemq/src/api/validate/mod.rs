//! The rules that are specific to KubeMQ's requests, interleaved with the session's in the
//! order in which KubeMQ reports errors. The numbers are those of KubeMQ's error strings.

use std::time::Duration;

use kubemq_formats::RequestKind;
use kubemq_formats::names::is_return_queue;
use kubemq_gateway::Identity;
use kubemq_gateway::settle::Destination;
use kubemq_gateway::validate::{
    is_plain_in_client_id, queue_message, queue_name, queue_source, stored_subscriber_names, subscriber_names,
};
use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{
    AckAllQueueMessagesRequest, QueuesDownstreamRequest, ReceiveQueueMessagesRequest, Request,
    StreamQueueMessagesRequest, StreamRequestType, Subscribe,
};
use kubemq_proto::strings::Rejection;
use kubemq_proto::subscribe::{self, CompatibilityMode, Position};
use kubemq_proto::validate::QueueLimits;

fn within(value: i32, max: i32) -> bool {
    (0..=max).contains(&value)
}

/// The parameters of a valid receive or peek.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Receive {
    /// The maximum number of messages to return.
    pub(super) max: usize,
    /// How long to wait for them.
    pub(super) wait: Duration,
}

/// Checks a receive or a peek.
///
/// # Errors
///
/// 101, 120, 122, 136, 121.
pub(super) fn receive(request: &ReceiveQueueMessagesRequest, limits: &QueueLimits) -> Result<Receive, Rejection> {
    if request.client_id.is_empty() {
        return Err(Rejection::EmptyClientId);
    }
    queue_name(&request.channel)?;
    let max = usize::try_from(request.max_number_of_messages).unwrap_or(0);
    if max < 1 || request.max_number_of_messages > limits.max_number_of_messages {
        return Err(Rejection::MaxMessages);
    }
    let wait = wait(request.wait_time_seconds, limits)?;
    queue_source(&request.channel)?;
    Ok(Receive { max, wait })
}

/// Checks an ack-all and returns how long it may wait.
///
/// # Errors
///
/// 101, 120, 136, 121.
pub(super) fn ack_all(request: &AckAllQueueMessagesRequest, limits: &QueueLimits) -> Result<Duration, Rejection> {
    if request.client_id.is_empty() {
        return Err(Rejection::EmptyClientId);
    }
    queue_name(&request.channel)?;
    let wait = wait(request.wait_time_seconds, limits)?;
    // Clients cannot receive from a return queue, but nothing else empties it once its binding is deleted.
    if !is_return_queue(&request.channel) {
        queue_source(&request.channel)?;
    }
    Ok(wait)
}

fn wait(seconds: i32, limits: &QueueLimits) -> Result<Duration, Rejection> {
    if !within(seconds, limits.max_wait_timeout_seconds) {
        return Err(Rejection::WaitTimeout);
    }
    Ok(or_default(seconds, limits.default_wait_timeout_seconds))
}

fn visibility(seconds: i32, limits: &QueueLimits) -> Result<Duration, Rejection> {
    if !within(seconds, limits.max_visibility_seconds) {
        return Err(Rejection::Visibility);
    }
    Ok(or_default(seconds, limits.default_visibility_seconds))
}

fn or_default(seconds: i32, default: i32) -> Duration {
    let seconds = if seconds == 0 { default } else { seconds };
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}

/// A valid request on a single-message stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamStep {
    /// Waits for a message and holds it.
    Receive {
        /// How long the message is held.
        visibility: Duration,
        /// How long to wait for it.
        wait: Duration,
    },
    /// Removes the message.
    Ack {
        /// The sequence that the client gave.
        sequence: u64,
    },
    /// Stores the message again at the tail.
    Reject {
        /// The sequence that the client gave.
        sequence: u64,
    },
    /// Restarts the visibility timeout with this duration.
    ModifyVisibility(Duration),
    /// Sends the message to another queue.
    Resend,
    /// Sends another message instead.
    SendModified,
}

/// Makes the checks of a stream request that do not depend on the stream's state.
///
/// # Errors
///
/// 101, then by type: 120, 127, 136 for a receive; 125 for ack and reject; 127 for a visibility change; 120 for a
/// resend; 131, the rules for queue messages and 127 for a modified message; 132 for an unknown type.
pub(super) fn stream(request: &StreamQueueMessagesRequest, limits: &QueueLimits) -> Result<StreamStep, Rejection> {
    if request.client_id.is_empty() {
        return Err(Rejection::EmptyClientId);
    }

    match StreamRequestType::try_from(request.stream_request_type_data) {
        Ok(StreamRequestType::ReceiveMessage) => {
            queue_name(&request.channel)?;
            let visibility = visibility(request.visibility_seconds, limits)?;
            Ok(StreamStep::Receive { visibility, wait: wait(request.wait_time_seconds, limits)? })
        }
        Ok(StreamRequestType::AckMessage) => Ok(StreamStep::Ack { sequence: reference(request)? }),
        Ok(StreamRequestType::RejectMessage) => Ok(StreamStep::Reject { sequence: reference(request)? }),
        Ok(StreamRequestType::ModifyVisibility) => {
            Ok(StreamStep::ModifyVisibility(visibility(request.visibility_seconds, limits)?))
        }
        Ok(StreamRequestType::ResendMessage) if Destination::is_reserved(&request.channel) => Ok(StreamStep::Resend),
        Ok(StreamRequestType::ResendMessage) => Ok(queue_name(&request.channel).map(|()| StreamStep::Resend)?),
        Ok(StreamRequestType::SendModifiedMessage) => {
            let message = request.modified_message.clone().ok_or(Rejection::NoModifiedMessage)?;
            queue_message(&message.into(), limits)?;
            visibility(request.visibility_seconds, limits)?;
            Ok(StreamStep::SendModified)
        }
        Ok(StreamRequestType::Unknown) | Err(_) => Err(Rejection::StreamRequestType),
    }
}

fn reference(request: &StreamQueueMessagesRequest) -> Result<u64, Rejection> {
    if request.ref_sequence == 0 { Err(Rejection::AckSequence) } else { Ok(request.ref_sequence) }
}

/// The parameters of a valid Get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GetParameters {
    /// The maximum number of messages to return.
    pub(super) max: usize,
    /// How long to wait for them.
    pub(super) wait: Duration,
}

/// Checks a Get of a downstream stream.
///
/// # Errors
///
/// 101, 120, 121.
pub(super) fn get(request: &QueuesDownstreamRequest, limits: &QueueLimits) -> Result<GetParameters, Rejection> {
    if request.client_id.is_empty() {
        return Err(Rejection::EmptyClientId);
    }
    queue_name(&request.channel)?;
    queue_source(&request.channel)?;
    let max = match usize::try_from(request.max_items) {
        Ok(0) | Err(_) => limits.default_max_items,
        Ok(max) => max,
    };
    Ok(GetParameters { max, wait: Duration::from_millis(u64::try_from(request.wait_timeout).unwrap_or(0)) })
}

/// Checks that a request is a command or a query: 206.
pub(super) fn request_type(request: &Request) -> Result<(), Rejection> {
    if request.request_type_data() == RequestType::Unknown { Err(Rejection::RequestType) } else { Ok(()) }
}

/// Returns whether a subscription to events is for stored events.
///
/// # Errors
///
/// 207 if it is not a subscription to events.
pub(crate) fn wants_stored_events(subscribe: &Subscribe) -> Result<bool, Rejection> {
    match SubscribeType::try_from(subscribe.subscribe_type_data) {
        Ok(SubscribeType::Events) => Ok(false),
        Ok(SubscribeType::EventsStore) => Ok(true),
        _ => Err(Rejection::SubscribeType),
    }
}

/// Checks that a subscription to events that are not stored has no start position: 101, 102, 119, 108, 118.
pub(super) fn no_start(subscribe: &Subscribe) -> Result<(), Rejection> {
    if subscribe.events_store_type_data == 0 {
        return Ok(());
    }
    subscriber_names(&subscribe.into())?;
    Err(Rejection::StartWithoutStore)
}

/// Returns where a subscription to stored events starts. Errors in its names are reported before 111 to 114.
pub(super) fn start(subscribe: &Subscribe, caller: &Identity, mode: CompatibilityMode) -> Result<Position, Rejection> {
    // Without an identity, this rule keeps a client from stating the full name of an authenticated one.
    if caller.client().is_none() && !subscribe.client_id.chars().all(is_plain_in_client_id) {
        return Err(Rejection::StoreClientId);
    }

    stored_subscriber_names(&subscribe.into())?;
    subscribe::position(subscribe, mode)
}

/// Returns which requests a subscription is for: 207.
pub(super) fn subscribed_requests(subscribe: &Subscribe) -> Result<RequestKind, Rejection> {
    match subscribe.subscribe_type_data() {
        SubscribeType::Commands => Ok(RequestKind::Command),
        SubscribeType::Queries => Ok(RequestKind::Query),
        _ => Err(Rejection::SubscribeType),
    }
}

#[cfg(test)]
mod tests;
