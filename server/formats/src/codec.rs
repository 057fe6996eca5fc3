//! How [messages](crate::Message) are encoded in the log and between nodes.
//!
//! Both formats are the protobuf encoding of KubeMQ's messages, whichever protocol a client uses. The conversions move
//! every field and allocate nothing, so the KubeMQ protocol uses them for its clients too.

use std::time::Duration;

use kubemq_proto::frame::Frame;
use kubemq_proto::kubemq as proto;
use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::subscribe::{self, CompatibilityMode, Position};
use prost::{DecodeError, Message as _};

use super::message::{
    DeliveredEvent, Dequeued, Enqueue, Message, Partition, Policy, Request, RequestKind, Response, Subscriber,
};

/// A queue message, ready to be encoded.
pub type QueueRecord = proto::QueueMessage;
/// An event, ready to be encoded.
pub type EventRecord = proto::Event;
/// A request as it travels to its responders.
pub type RequestRecord = proto::Request;
/// A response as it travels to its requester.
pub type ResponseRecord = proto::Response;
/// A subscription as nodes describe it to each other.
pub type SubscriberRecord = proto::Subscribe;

/// An event or a request that was encoded once for all of its subscribers. Clones share the bytes.
#[derive(Clone, Debug)]
pub struct Encoded(pub Frame);

impl Encoded {
    /// Decodes what a subscription to events delivered. A large body is not copied.
    ///
    /// # Errors
    ///
    /// If the bytes are not an event.
    #[inline]
    pub fn into_event(self) -> Result<DeliveredEvent, DecodeError> {
        let proto::EventReceive { event_id, channel, metadata, body, timestamp, sequence, tags } =
            proto::EventReceive::decode(self.0.into_buf())?;
        let message = Message { id: event_id, client: String::new(), channel, metadata, body, tags };
        Ok(DeliveredEvent { message, sequence, stored_at: timestamp })
    }

    /// Decodes what a subscription to commands or queries delivered. A large body is not copied.
    ///
    /// # Errors
    ///
    /// If the bytes are not a request.
    #[inline]
    pub fn into_request(self) -> Result<Request, DecodeError> {
        RequestRecord::decode(self.0.into_buf()).map(Request::from)
    }
}

impl From<Encoded> for Frame {
    fn from(encoded: Encoded) -> Self {
        encoded.0
    }
}

impl From<proto::QueueMessagePolicy> for Policy {
    fn from(policy: proto::QueueMessagePolicy) -> Self {
        // A negative value becomes one that exceeds every limit, so validation rejects it.
        let unsigned = |number: i32| u32::try_from(number).unwrap_or(u32::MAX);
        Self {
            expiration_seconds: unsigned(policy.expiration_seconds),
            delay_seconds: unsigned(policy.delay_seconds),
            max_receive_count: unsigned(policy.max_receive_count),
            dead_letter_queue: policy.max_receive_queue,
        }
    }
}

impl From<Policy> for proto::QueueMessagePolicy {
    fn from(policy: Policy) -> Self {
        Self {
            expiration_seconds: signed(policy.expiration_seconds),
            delay_seconds: signed(policy.delay_seconds),
            max_receive_count: signed(policy.max_receive_count),
            max_receive_queue: policy.dead_letter_queue,
        }
    }
}

impl From<QueueRecord> for Enqueue {
    fn from(record: QueueRecord) -> Self {
        // The node assigns the attributes. They are a nested message with a key of one byte.
        let ignored_bytes = record.attributes.as_ref().map_or(0, |attributes| {
            let bytes = attributes.encoded_len();
            1 + prost::length_delimiter_len(bytes) + bytes
        });
        let QueueRecord { message_id, client_id, channel, metadata, body, tags, .. } = record;
        Self {
            message: Message { id: message_id, client: client_id, channel, metadata, body, tags },
            policy: record.policy.map(Policy::from),
            partition: Partition { topic: record.topic, number: record.partition, key: record.partition_key },
            ignored_bytes,
        }
    }
}

impl From<Enqueue> for QueueRecord {
    fn from(Enqueue { message, policy, partition, .. }: Enqueue) -> Self {
        let Message { id, client, channel, metadata, body, tags } = message;
        Self {
            message_id: id,
            client_id: client,
            channel,
            metadata,
            body,
            tags,
            attributes: None,
            policy: policy.map(Into::into),
            topic: partition.topic,
            partition: partition.number,
            partition_key: partition.key,
        }
    }
}

impl From<QueueRecord> for Dequeued {
    fn from(mut record: QueueRecord) -> Self {
        let attributes = record.attributes.take().unwrap_or_default();
        let Enqueue { message, policy, partition, .. } = record.into();
        Self {
            message,
            policy,
            partition,
            sequence: attributes.sequence,
            receive_count: u32::try_from(attributes.receive_count).unwrap_or(0),
            stored_at: attributes.timestamp,
            expires_at: attributes.expiration_at,
            dead_lettered_from: attributes.re_routed.then_some(attributes.re_routed_from_queue),
        }
    }
}

impl From<Dequeued> for QueueRecord {
    fn from(dequeued: Dequeued) -> Self {
        let attributes = proto::QueueMessageAttributes {
            timestamp: dequeued.stored_at,
            sequence: dequeued.sequence,
            receive_count: signed(dequeued.receive_count),
            re_routed: dequeued.dead_lettered_from.is_some(),
            re_routed_from_queue: dequeued.dead_lettered_from.unwrap_or_default(),
            expiration_at: dequeued.expires_at,
            ..Default::default()
        };
        let Dequeued { message, policy, partition, .. } = dequeued;
        let mut record = Self::from(Enqueue { message, policy, partition, ignored_bytes: 0 });
        record.attributes = Some(attributes);
        record
    }
}

impl From<EventRecord> for Message {
    fn from(EventRecord { event_id, client_id, channel, metadata, body, tags, .. }: EventRecord) -> Self {
        Self { id: event_id, client: client_id, channel, metadata, body, tags }
    }
}

impl From<Message> for EventRecord {
    fn from(Message { id, client, channel, metadata, body, tags }: Message) -> Self {
        Self { event_id: id, client_id: client, channel, metadata, body, store: false, tags }
    }
}

impl From<RequestRecord> for Request {
    fn from(record: RequestRecord) -> Self {
        let is_query = record.request_type_data() == RequestType::Query;
        let RequestRecord { request_id, client_id, channel, metadata, body, tags, .. } = record;
        Self {
            kind: if is_query { RequestKind::Query } else { RequestKind::Command },
            message: Message { id: request_id, client: client_id, channel, metadata, body, tags },
            reply_to: record.reply_channel,
            timeout: Duration::from_millis(u64::try_from(record.timeout).unwrap_or(0)),
            cache_key: record.cache_key,
            cache_ttl_seconds: record.cache_ttl,
            trace: record.span,
        }
    }
}

impl From<Request> for RequestRecord {
    fn from(request: Request) -> Self {
        let Message { id, client, channel, metadata, body, tags } = request.message;
        let kind = match request.kind {
            RequestKind::Command => RequestType::Command,
            RequestKind::Query => RequestType::Query,
        };
        Self {
            request_id: id,
            request_type_data: kind.into(),
            client_id: client,
            channel,
            metadata,
            body,
            reply_channel: request.reply_to,
            timeout: i32::try_from(request.timeout.as_millis()).unwrap_or(i32::MAX),
            cache_key: request.cache_key,
            cache_ttl: request.cache_ttl_seconds,
            span: request.trace,
            tags,
        }
    }
}

impl From<ResponseRecord> for Response {
    fn from(record: ResponseRecord) -> Self {
        let ResponseRecord { request_id, client_id, reply_channel, metadata, body, tags, .. } = record;
        Self {
            message: Message { id: request_id, client: client_id, channel: reply_channel, metadata, body, tags },
            executed: record.executed,
            reason: record.error,
            is_cached: record.cache_hit,
            timestamp: record.timestamp,
            trace: record.span,
        }
    }
}

impl From<Response> for ResponseRecord {
    fn from(response: Response) -> Self {
        let Message { id, client, channel, metadata, body, tags } = response.message;
        Self {
            client_id: client,
            request_id: id,
            reply_channel: channel,
            metadata,
            body,
            cache_hit: response.is_cached,
            timestamp: response.timestamp,
            executed: response.executed,
            error: response.reason,
            span: response.trace,
            tags,
        }
    }
}

impl From<&SubscriberRecord> for Subscriber {
    fn from(record: &SubscriberRecord) -> Self {
        Self { client: record.client_id.clone(), channel: record.channel.clone(), group: record.group.clone() }
    }
}

impl From<&Subscriber> for SubscriberRecord {
    fn from(subscriber: &Subscriber) -> Self {
        let Subscriber { client, channel, group } = subscriber.clone();
        Self { client_id: client, channel, group, ..Self::default() }
    }
}

/// Describes a subscription to stored events for a leader that interprets start times in the given compatibility mode.
pub fn stored_subscriber(subscriber: &Subscriber, position: Position, mode: CompatibilityMode) -> SubscriberRecord {
    let (start, value) = subscribe::start(position, mode);
    SubscriberRecord {
        subscribe_type_data: SubscribeType::EventsStore.into(),
        events_store_type_data: start.into(),
        events_store_type_value: value,
        ..subscriber.into()
    }
}

fn signed(number: u32) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue_record() -> QueueRecord {
        QueueRecord {
            message_id: "id".into(),
            client_id: "client".into(),
            channel: "channel".into(),
            metadata: "metadata".into(),
            body: vec![7; 300].into(),
            tags: [("key".into(), "value".into())].into(),
            attributes: Some(proto::QueueMessageAttributes {
                timestamp: 1,
                sequence: 2,
                receive_count: 3,
                re_routed: true,
                re_routed_from_queue: "origin".into(),
                expiration_at: 4,
                ..Default::default()
            }),
            policy: Some(proto::QueueMessagePolicy {
                expiration_seconds: 5,
                delay_seconds: 6,
                max_receive_count: 7,
                max_receive_queue: "dead".into(),
            }),
            topic: "topic".into(),
            partition: -8,
            partition_key: "partition".into(),
        }
    }

    #[test]
    fn a_sent_message_keeps_its_fields_its_size_and_its_body() {
        let sent = queue_record();
        let enqueue = Enqueue::from(sent.clone());
        let ignored_bytes = enqueue.ignored_bytes;
        let record = QueueRecord::from(enqueue);
        assert_eq!(record.encoded_len() + ignored_bytes, sent.encoded_len());
        assert_eq!(record.body.as_ptr(), sent.body.as_ptr());
        assert_eq!(record, QueueRecord { attributes: None, ..sent });
    }

    #[test]
    fn a_delivered_message_keeps_its_fields() {
        assert_eq!(QueueRecord::from(Dequeued::from(queue_record())), queue_record());
    }

    #[test]
    fn requests_and_responses_keep_their_fields() {
        let request = RequestRecord {
            request_id: "id".into(),
            request_type_data: RequestType::Query.into(),
            client_id: "client".into(),
            channel: "channel".into(),
            metadata: "metadata".into(),
            body: "body".into(),
            reply_channel: "reply".into(),
            timeout: 1,
            cache_key: "key".into(),
            cache_ttl: -2,
            span: "span".into(),
            tags: [("key".into(), "value".into())].into(),
        };
        assert_eq!(RequestRecord::from(Request::from(request.clone())), request);
        let response = ResponseRecord {
            client_id: "client".into(),
            request_id: "id".into(),
            reply_channel: "reply".into(),
            metadata: "metadata".into(),
            body: "body".into(),
            cache_hit: true,
            timestamp: -1,
            executed: true,
            error: "reason".into(),
            span: "span".into(),
            tags: [("key".into(), "value".into())].into(),
        };
        assert_eq!(ResponseRecord::from(Response::from(response.clone())), response);
    }
}
