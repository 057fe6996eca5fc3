//! The texts that clients see for the errors of a session. KubeMQ's port, bindings and admission share them.

use kubemq_proto::strings::Rejection;
use kubemq_replica::Unavailable;

use super::Error;

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        match error {
            Error::EmptyClientId => Self::EmptyClientId,
            Error::SubscriberId => Self::StoreClientId,
            Error::ChannelName => Self::EmptyChannel,
            Error::ChannelWildcard => Self::ChannelWildcard,
            Error::ChannelWhiteSpace => Self::ChannelWhiteSpace,
            Error::ChannelEndsWithDot => Self::ChannelEndsWithDot,
            Error::QueueName => Self::QueueName,
            Error::NameTooLong(invalid, max_bytes) => Self::NameTooLong(Box::new((*invalid).into()), max_bytes),
            Error::SourceQueue => Self::QueueSubscribe,
            Error::Destination => Self::PublishName,
            Error::IsPartition => Self::IsPartition,
            Error::IsMirror => Self::IsMirror,
            Error::SubscriptionPattern => Self::Subject,
            Error::StoredChannel => Self::StoreSubject,
            Error::GroupName => Self::GroupName,
            Error::EmptyMessage => Self::EmptyMessage,
            Error::MessageTooLarge => Self::PayloadTooLarge,
            Error::Expiration => Self::Expiration,
            Error::ReceiveCount => Self::ReceiveCount,
            Error::Delay => Self::Delay,
            Error::EmptyRequest => Self::EmptyRequest,
            Error::EmptyRequestId => Self::EmptyRequestId,
            Error::ZeroTimeout => Self::RequestTimeout,
            Error::CacheTtl => Self::CacheTtl,
            Error::StartSequence => Self::StartSequence,
            Error::StartTime => Self::StartTime,
            Error::StartAge => Self::StartTimeDelta,
            Error::AccessDenied | Error::MissingRight(..) | Error::ViewOnly | Error::NotAdmin => Self::AccessDenied,
            Error::CredentialsExpired => Self::AuthenticationFailed("token is expired".to_owned()),
            Error::AlreadySubscribed => Self::StoreClientRegistered,
            Error::GroupHasKafkaMembers => Self::GroupHasKafkaMembers,
            Error::OffsetPending => Self::OffsetPending,
            Error::TooManyChannels => Self::TooManyChannels,
            Error::TooManySubscriptions => Self::TooManySubscriptions,
            Error::TooManyRequests => Self::TooManyRequests,
            Error::NotPassedOn => Self::NotPassedOn,
            Error::NoSpace => Self::NoSpace,
            Error::IndexFull => Self::IndexFull,
            Error::QueueFull => Self::QueueFull,
            Error::KeyFull(key) => key.map_or(Self::OwnKeyFull, |key| Self::KeyFull(key.into())),
            Error::Postponement(reason) => Self::Postponement(reason.into()),
            Error::MalformedReceipt => Self::MalformedReceipt,
            Error::Quota(exceeded) => {
                Self::QuotaExceeded { quota: exceeded.quota.to_string(), setting: exceeded.limit.setting() }
            }
            Error::LargerThanQueue(max) => Self::LargerThanQueue(max),
            Error::TooManyKeys => Self::TooManyKeys,
            error @ (Error::RuleNeedsUpgrade(_)
            | Error::NeedsUpgrade
            | Error::ReservedQueue
            | Error::TooManyQueues(_)) => Self::InvalidTag(error.to_string()),
            Error::InvalidTag(problem) => Self::InvalidTag(problem),
            Error::Route(error) => Self::Route(error.to_string()),
            Error::AlreadySettled | Error::ChannelReplaced => Self::NothingToAck,
            Error::UnknownTransaction => Self::UnknownTransaction,
            Error::Unconfirmed => Self::PublishTimeout,
            Error::Interrupted => Self::OutcomeUnknown,
            Error::ShuttingDown => Self::Shutdown,
            // KubeMQ drops an oversized request, so its clients see a timeout.
            Error::RequestTimedOut | Error::RequestTooLarge => Self::RequestTimedOut,
            Error::Unavailable(unavailable) => of_unavailable(unavailable),
        }
    }
}

fn of_unavailable(unavailable: Unavailable) -> Rejection {
    match unavailable {
        Unavailable::NotLeader => Rejection::NoLeader,
        Unavailable::DiskStalled => Rejection::DiskStalled,
        Unavailable::CatchingUp => Rejection::CatchingUp,
        Unavailable::OutOfService(outage) => Rejection::OutOfService(outage.to_string()),
        Unavailable::Document(document) => Rejection::UnreadableDocument(document.name().to_owned()),
        Unavailable::ShuttingDown => Rejection::Shutdown,
        Unavailable::TooLarge => Rejection::PayloadTooLarge,
        Unavailable::ReplacementTimedOut => Rejection::ReplacementTimedOut,
        Unavailable::Undelivered => Rejection::Undelivered,
        Unavailable::Unknown => Rejection::OutcomeUnknown,
        Unavailable::OffsetReset => Rejection::OffsetReset,
        Unavailable::Unreadable(_) => Rejection::Unreadable,
        Unavailable::Offloaded(cause) => Rejection::Offloaded(cause.into()),
    }
}

/// Returns the string that KubeMQ clients expect for `error`.
#[must_use]
pub fn error_text(error: Error) -> String {
    Rejection::from(error).to_string()
}

#[cfg(test)]
mod tests {
    use kubemq_broker::OperationError;

    use super::*;

    #[test]
    fn a_write_to_a_partition_is_told_where_to_send() {
        let text = error_text(OperationError::IsPartition.into());
        assert!(text.contains("send to TOPIC with the tag kafka.partition"), "{text}");
    }
}
