//! The JSON form of the API's messages, as used by the REST API.
//!
//! This is KubeMQ 2.4's mapping, not the one that Protocol Buffers defines. Field names are those of `kubemq.proto` and
//! are matched case-insensitively, 64-bit integers and enums are numbers, bytes are base64, and empty or zero values
//! are omitted. Unknown fields are ignored, null means the default value, and if a field appears twice, the last value
//! wins.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::{DeserializeOwned, IgnoredAny, MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::kubemq::{
    AckAllQueueMessagesRequest, AckAllQueueMessagesResponse, Event, EventReceive, PingResult, QueueInfo, QueueMessage,
    QueueMessageAttributes, QueueMessagePolicy, QueueMessagesBatchRequest, QueueMessagesBatchResponse, QueuesInfo,
    QueuesInfoRequest, QueuesInfoResponse, ReceiveQueueMessagesRequest, ReceiveQueueMessagesResponse, Request,
    Response, Result as EventResult, SendQueueMessageResult, StreamQueueMessagesRequest, StreamQueueMessagesResponse,
};

/// The value of a message field.
trait Value: Sized {
    /// Writes the value under `name`, unless it is empty or zero.
    fn write<M: SerializeMap>(&self, name: &'static str, map: &mut M) -> Result<(), M::Error>;
    /// Reads the map's next value.
    fn read<'de, M: MapAccess<'de>>(map: &mut M) -> Result<Self, M::Error>;
}

/// Implements the trait for types that serde can already serialize and deserialize.
macro_rules! plain {
    ($($kind:ty),*) => {$(
        impl Value for $kind {
            fn write<M: SerializeMap>(&self, name: &'static str, map: &mut M) -> Result<(), M::Error> {
                if *self == Self::default() { Ok(()) } else { map.serialize_entry(name, self) }
            }

            fn read<'de, M: MapAccess<'de>>(map: &mut M) -> Result<Self, M::Error> {
                Ok(map.next_value::<Option<Self>>()?.unwrap_or_default())
            }
        }
    )*};
}

plain!(String, bool, i32, i64, u64, BTreeMap<String, String>);

impl Value for Bytes {
    fn write<M: SerializeMap>(&self, name: &'static str, map: &mut M) -> Result<(), M::Error> {
        if self.is_empty() { Ok(()) } else { map.serialize_entry(name, &STANDARD.encode(self)) }
    }

    fn read<'de, M: MapAccess<'de>>(map: &mut M) -> Result<Self, M::Error> {
        Ok(map.next_value::<Option<Base64>>()?.map_or_else(Self::new, |bytes| bytes.0.into()))
    }
}

impl<T: Serialize + DeserializeOwned> Value for Vec<T> {
    fn write<M: SerializeMap>(&self, name: &'static str, map: &mut M) -> Result<(), M::Error> {
        if self.is_empty() { Ok(()) } else { map.serialize_entry(name, self) }
    }

    fn read<'de, M: MapAccess<'de>>(map: &mut M) -> Result<Self, M::Error> {
        Ok(map.next_value::<Option<Self>>()?.unwrap_or_default())
    }
}

impl<T: Serialize + DeserializeOwned> Value for Option<T> {
    fn write<M: SerializeMap>(&self, name: &'static str, map: &mut M) -> Result<(), M::Error> {
        if self.is_none() { Ok(()) } else { map.serialize_entry(name, self) }
    }

    fn read<'de, M: MapAccess<'de>>(map: &mut M) -> Result<Self, M::Error> {
        map.next_value()
    }
}

/// Bytes that are deserialized from base64.
struct Base64(Vec<u8>);

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Text;

        impl Visitor<'_> for Text {
            type Value = Base64;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes as base64 with padding")
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Base64, E> {
                // MIME encoders insert line breaks.
                let decoded = STANDARD.decode(text).or_else(|_| STANDARD.decode(text.replace(['\r', '\n'], "")));
                decoded.map(Base64).map_err(|error| E::custom(format_args!("illegal base64 data: {error}")))
            }
        }

        deserializer.deserialize_str(Text)
    }
}

/// A key of a JSON object, as the client spelled it.
struct Name<'de>(Cow<'de, str>);

impl Name<'_> {
    fn is_one_of(&self, names: &[&str]) -> bool {
        names.iter().any(|name| name.eq_ignore_ascii_case(&self.0))
    }
}

impl<'de> Deserialize<'de> for Name<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Text;

        impl<'de> Visitor<'de> for Text {
            type Value = Name<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a field name")
            }

            fn visit_borrowed_str<E>(self, name: &'de str) -> Result<Name<'de>, E> {
                Ok(Name(Cow::Borrowed(name)))
            }

            fn visit_str<E>(self, name: &str) -> Result<Name<'de>, E> {
                Ok(Name(Cow::Owned(name.to_owned())))
            }
        }

        deserializer.deserialize_str(Text)
    }
}

/// Defines the JSON form of messages: the name of each field, and the aliases that are also accepted on input.
macro_rules! messages {
    ($($message:ident { $($name:literal $(| $other:literal)* => $field:ident),* $(,)? })*) => {$(
        impl Serialize for $message {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let mut map = serializer.serialize_map(None)?;
                $(self.$field.write($name, &mut map)?;)*
                map.end()
            }
        }

        impl<'de> Deserialize<'de> for $message {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct Fields;

                impl<'de> Visitor<'de> for Fields {
                    type Value = $message;

                    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                        f.write_str(concat!("an object with a ", stringify!($message)))
                    }

                    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<$message, M::Error> {
                        let mut message = $message::default();
                        while let Some(name) = map.next_key::<Name<'de>>()? {
                            $(
                                if name.is_one_of(&[$name $(, $other)*]) {
                                    message.$field = Value::read(&mut map)?;
                                    continue;
                                }
                            )*
                            map.next_value::<IgnoredAny>()?;
                        }
                        Ok(message)
                    }
                }

                deserializer.deserialize_map(Fields)
            }
        }
    )*};
}

messages! {
    Event {
        // Some clients call it Id on a WebSocket.
        "EventID" | "Id" => event_id, "ClientID" => client_id, "Channel" => channel, "Metadata" => metadata, "Body" => body,
        "Store" => store, "Tags" => tags,
    }
    EventResult { "EventID" => event_id, "Sent" => sent, "Error" => error }
    EventReceive {
        "EventID" => event_id, "Channel" => channel, "Metadata" => metadata, "Body" => body, "Timestamp" => timestamp,
        "Sequence" => sequence, "Tags" => tags,
    }
    Request {
        "RequestID" => request_id, "RequestTypeData" => request_type_data, "ClientID" => client_id,
        "Channel" => channel, "Metadata" => metadata, "Body" => body, "ReplyChannel" => reply_channel,
        "Timeout" => timeout, "CacheKey" => cache_key, "CacheTTL" => cache_ttl, "Span" => span, "Tags" => tags,
    }
    Response {
        "ClientID" => client_id, "RequestID" => request_id, "ReplyChannel" => reply_channel, "Metadata" => metadata,
        "Body" => body, "CacheHit" => cache_hit, "Timestamp" => timestamp, "Executed" => executed, "Error" => error,
        "Span" => span, "Tags" => tags,
    }
    QueueMessage {
        // KubeMQ's documentation calls it Id.
        "MessageID" | "Id" => message_id, "ClientID" => client_id, "Channel" => channel, "Metadata" => metadata,
        "Body" => body, "Tags" => tags, "Attributes" => attributes, "Policy" => policy, "Topic" => topic,
        "Partition" => partition, "PartitionKey" => partition_key,
    }
    QueueMessageAttributes {
        "Timestamp" => timestamp, "Sequence" => sequence, "MD5OfBody" => md5_of_body, "ReceiveCount" => receive_count,
        "ReRouted" => re_routed, "ReRoutedFromQueue" => re_routed_from_queue, "ExpirationAt" => expiration_at,
        "DelayedTo" => delayed_to,
    }
    QueueMessagePolicy {
        "ExpirationSeconds" => expiration_seconds, "DelaySeconds" => delay_seconds,
        "MaxReceiveCount" => max_receive_count, "MaxReceiveQueue" => max_receive_queue,
    }
    SendQueueMessageResult {
        "MessageID" => message_id, "SentAt" => sent_at, "ExpirationAt" => expiration_at, "DelayedTo" => delayed_to,
        "IsError" => is_error, "Error" => error, "RefChannel" => ref_channel, "RefTopic" => ref_topic,
        "RefPartition" => ref_partition, "RefHash" => ref_hash,
    }
    QueueMessagesBatchRequest { "BatchID" => batch_id, "Messages" => messages }
    QueueMessagesBatchResponse { "BatchID" => batch_id, "Results" => results, "HaveErrors" => have_errors }
    ReceiveQueueMessagesRequest {
        "RequestID" => request_id, "ClientID" => client_id, "Channel" => channel,
        "MaxNumberOfMessages" => max_number_of_messages, "WaitTimeSeconds" => wait_time_seconds,
        // KubeMQ misspells it. Ignoring the right spelling would consume the messages.
        "IsPeak" | "IsPeek" => is_peak,
    }
    ReceiveQueueMessagesResponse {
        "RequestID" => request_id, "Messages" => messages, "MessagesReceived" => messages_received,
        "MessagesExpired" => messages_expired, "IsPeak" => is_peak, "IsError" => is_error, "Error" => error,
    }
    AckAllQueueMessagesRequest {
        "RequestID" => request_id, "ClientID" => client_id, "Channel" => channel,
        "WaitTimeSeconds" => wait_time_seconds,
    }
    AckAllQueueMessagesResponse {
        "RequestID" => request_id, "AffectedMessages" => affected_messages, "IsError" => is_error, "Error" => error,
    }
    QueuesInfoRequest { "RequestID" => request_id, "QueueName" => queue_name }
    QueuesInfoResponse { "RefRequestID" => ref_request_id, "Info" => info }
    QueuesInfo {
        "TotalQueue" => total_queue, "Sent" => sent, "Delivered" => delivered, "Waiting" => waiting,
        "Queues" => queues,
    }
    QueueInfo {
        "Name" => name, "Messages" => messages, "Bytes" => bytes, "FirstSequence" => first_sequence,
        "LastSequence" => last_sequence, "Sent" => sent, "Delivered" => delivered, "Waiting" => waiting,
        "Subscribers" => subscribers,
    }
    PingResult {
        "Host" => host, "Version" => version, "ServerStartTime" => server_start_time,
        "ServerUpTimeSeconds" => server_up_time_seconds,
    }
    StreamQueueMessagesRequest {
        "RequestID" => request_id, "ClientID" => client_id, "StreamRequestTypeData" => stream_request_type_data,
        "Channel" => channel, "VisibilitySeconds" => visibility_seconds, "WaitTimeSeconds" => wait_time_seconds,
        "RefSequence" => ref_sequence, "ModifiedMessage" => modified_message,
    }
    StreamQueueMessagesResponse {
        "RequestID" => request_id, "StreamRequestTypeData" => stream_request_type_data, "Message" => message,
        "IsError" => is_error, "Error" => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read<T: DeserializeOwned>(text: &str) -> Result<T, String> {
        serde_json::from_str(text).map_err(|error| error.to_string())
    }

    #[test]
    fn messages_round_trip_and_omit_empty_fields() {
        let message = QueueMessage {
            message_id: "m".to_owned(),
            client_id: "c".to_owned(),
            channel: "q".to_owned(),
            body: Bytes::from_static(&[0, 255, 7]),
            tags: [("a".to_owned(), "1".to_owned())].into(),
            policy: Some(QueueMessagePolicy { delay_seconds: 5, ..Default::default() }),
            attributes: Some(QueueMessageAttributes { timestamp: i64::MAX, sequence: u64::MAX, ..Default::default() }),
            ..QueueMessage::default()
        };
        let text = serde_json::to_string(&message).unwrap();
        let expected = r#"{"MessageID":"m","ClientID":"c","Channel":"q","Body":"AP8H","Tags":{"a":"1"},"Attributes":{"Timestamp":9223372036854775807,"Sequence":18446744073709551615},"Policy":{"DelaySeconds":5}}"#;
        assert_eq!(text, expected);
        assert_eq!(read::<QueueMessage>(&text), Ok(message));
        assert_eq!(serde_json::to_string(&QueueMessage::default()).unwrap(), "{}");
    }

    #[test]
    fn hand_written_json_is_accepted() {
        let rows = [
            (r#"{"Channel":"q","Body":"aGk="}"#, "q", "hi", ""),
            (r#"{"channel":"q","BODY":"aGk=","clientId":"x","new":[{}]}"#, "q", "hi", ""),
            (r#"{"Channel":"q","Id":"7"}"#, "q", "", "7"),
            (r#"{"Channel":"a","Channel":"b","Body":null,"Tags":null,"Policy":null,"MessageID":null}"#, "b", "", ""),
            (r#"{"Body":"aG\nk=\r\n"}"#, "", "hi", ""),
            ("{}", "", "", ""),
        ];
        for (text, channel, body, id) in rows {
            let message: QueueMessage = read(text).unwrap();
            assert_eq!(
                (&*message.channel, &*message.body, &*message.message_id),
                (channel, body.as_bytes(), id),
                "{text}"
            );
        }
    }

    #[test]
    fn type_errors_name_the_expected_type() {
        let rows = [
            (r#"{"Channel":5}"#, "expected a string"),
            (r#"{"Body":"a"}"#, "illegal base64 data"),
            (r#"{"Body":"aGk"}"#, "illegal base64 data"),
            (r#"{"Body":[1]}"#, "expected bytes as base64"),
            (r#"{"Partition":"5"}"#, "expected i32"),
            (r#"{"Partition":2147483648}"#, "expected i32"),
            (r#"{"Partition":1.5}"#, "expected i32"),
            (r#"{"Policy":5}"#, "expected an object with a QueueMessagePolicy"),
            (r#"{"Tags":{"a":1}}"#, "expected a string"),
            ("[]", "expected an object with a QueueMessage"),
            ("{", "EOF"),
            ("", "EOF"),
        ];
        for (text, fragment) in rows {
            let error = read::<QueueMessage>(text).unwrap_err();
            assert!(error.contains(fragment), "{text}: {error}");
        }
    }
}
