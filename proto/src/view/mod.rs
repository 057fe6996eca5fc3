//! Queue messages that stay encoded: their fields are slices of the bytes that were received or stored. The requests
//! and responses of `QueuesUpstream`, which carry them, are not built as values either.
//!
//! A view accepts a subset of what the generated decoder accepts, and writes exactly the bytes that the generated
//! encoder would. For anything else, such as unknown fields or malformed input, parsing returns `None` and the caller
//! uses the generated decoder, which also has the errors.

#[cfg(test)]
pub(crate) mod tests;

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::BufMut;
use prost::Message as _;

use crate::fields::{
    Reader, bytes_len, delimited, nested_len, number_len, put_bytes, put_nested_header, put_number, varint,
};
use crate::kubemq::{QueueMessageAttributes, QueueMessagePolicy, SendQueueMessageResult};
use crate::validate::QueueLimits;

// The keys of the fields of a `QueueMessage`.
const ID: u8 = delimited(1);
const CLIENT: u8 = delimited(2);
const CHANNEL: u8 = delimited(3);
const METADATA: u8 = delimited(4);
const BODY: u8 = delimited(5);
const TAG: u8 = delimited(6);
const ATTRIBUTES: u8 = delimited(7);
const POLICY: u8 = delimited(8);
const TOPIC: u8 = delimited(9);
const PARTITION: u8 = varint(10);
const PARTITION_KEY: u8 = delimited(11);
// Of an entry of its tags.
const TAG_NAME: u8 = delimited(1);
const TAG_VALUE: u8 = delimited(2);
// Of its policy.
const EXPIRATION: u8 = varint(1);
const DELAY: u8 = varint(2);
const MAX_RECEIVE_COUNT: u8 = varint(3);
const MAX_RECEIVE_QUEUE: u8 = delimited(4);
// Of a `QueuesUpstreamRequest` and its response.
const REQUEST_ID: u8 = delimited(1);
const MESSAGE: u8 = delimited(2);
const RESULT: u8 = delimited(2);

/// A `QueuesUpstreamRequest`.
#[derive(Debug, Default)]
pub struct RequestView<'a> {
    /// The id.
    pub id: &'a str,
    /// Most requests have one message, which needs no list.
    first: Option<MessageView<'a>>,
    rest: Vec<MessageView<'a>>,
}

impl<'a> RequestView<'a> {
    /// Parses a request. Returns `None` unless a view accepts every message.
    #[must_use]
    pub fn parse(source: &'a [u8]) -> Option<Self> {
        let mut request = Self::default();
        let mut reader = Reader(source);
        while let Some(key) = reader.peek_key() {
            reader.skip_key();
            match key {
                REQUEST_ID => request.id = reader.text()?,
                MESSAGE if request.first.is_none() => request.first = Some(MessageView::parse(reader.bytes()?)?),
                MESSAGE => request.rest.push(MessageView::parse(reader.bytes()?)?),
                _ => return None,
            }
        }
        Some(request)
    }

    /// Returns the number of messages.
    #[must_use]
    pub fn message_count(&self) -> usize {
        usize::from(self.first.is_some()) + self.rest.len()
    }

    /// Returns the messages in order.
    pub fn messages(&self) -> impl Iterator<Item = &MessageView<'a>> {
        self.first.iter().chain(&self.rest)
    }
}

/// Appends a `QueuesUpstreamResponse` that is not an error.
pub fn put_upstream_response(
    out: &mut Vec<u8>,
    request_id: &str,
    results: impl Iterator<Item = SendQueueMessageResult>,
) {
    put_bytes(out, REQUEST_ID, request_id.as_bytes());
    for result in results {
        put_nested_header(out, RESULT, result.encoded_len());
        result.encode_raw(out);
    }
}

/// A `QueueMessage`.
#[derive(Clone, Debug, Default)]
pub struct MessageView<'a> {
    /// The id.
    pub id: &'a str,
    /// The client id of the sender.
    pub client: &'a str,
    /// The queue.
    pub channel: &'a str,
    /// The delivery policy.
    pub policy: Option<PolicyView<'a>>,
    /// The metadata.
    pub metadata: &'a str,
    body: &'a [u8],
    /// The entries as the generated encoder writes them: in the order of their names, and each name once.
    tags: Cow<'a, [u8]>,
    /// Some SDKs send an empty set of attributes. A view does not accept any others.
    has_empty_attributes: bool,
    topic: &'a str,
    partition: i32,
    partition_key: &'a str,
    source: &'a [u8],
}

/// A `QueueMessagePolicy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PolicyView<'a> {
    /// The time to live.
    pub expiration_seconds: i32,
    /// The delay before the first delivery.
    pub delay_seconds: i32,
    /// The maximum number of deliveries.
    pub max_receive_count: i32,
    /// The dead-letter queue.
    pub max_receive_queue: &'a str,
}

impl<'a> MessageView<'a> {
    /// Parses a message and checks that its strings are UTF-8. It allocates only if the tags are not in order.
    #[must_use]
    pub fn parse(source: &'a [u8]) -> Option<Self> {
        let mut view = Self { source, ..Self::default() };
        let mut reader = Reader(source);
        while let Some(key) = reader.peek_key() {
            if key == TAG && view.tags.is_empty() {
                view.tags = read_tags(&mut reader)?;
                continue;
            }
            reader.skip_key();
            match key {
                ID => view.id = reader.text()?,
                CLIENT => view.client = reader.text()?,
                CHANNEL => view.channel = reader.text()?,
                METADATA => view.metadata = reader.text()?,
                BODY => view.body = reader.bytes()?,
                ATTRIBUTES if reader.bytes()?.is_empty() => view.has_empty_attributes = true,
                // A second policy would have to be merged into the first.
                POLICY if view.policy.is_none() => view.policy = Some(PolicyView::parse(reader.bytes()?)?),
                TOPIC => view.topic = reader.text()?,
                PARTITION => view.partition = reader.int32()?,
                PARTITION_KEY => view.partition_key = reader.text()?,
                _ => return None,
            }
        }
        Some(view)
    }

    /// Returns the bytes that the view was parsed from.
    #[must_use]
    pub fn source(&self) -> &'a [u8] {
        self.source
    }

    /// Returns whether the message has a body or metadata.
    #[must_use]
    pub fn has_content(&self) -> bool {
        !self.metadata.is_empty() || !self.body.is_empty()
    }

    /// Returns whether the message has tags.
    #[must_use]
    pub fn has_tags(&self) -> bool {
        !self.tags.is_empty()
    }

    /// Returns the size of the attributes that the sender added, which are not kept.
    #[must_use]
    pub fn ignored_bytes(&self) -> usize {
        if self.has_empty_attributes { nested_len(0) } else { 0 }
    }

    /// Prepares the message for storage, like [`stored::prepare`](crate::stored::prepare).
    pub fn prepare(&mut self, limits: &QueueLimits) {
        self.channel = "";
        let policy = self.policy.get_or_insert_default();
        if policy.max_receive_count == 0 {
            policy.max_receive_count = limits.max_receive_count;
        }
    }

    /// Returns the number of bytes that [`MessageView::encode`] writes.
    #[must_use]
    pub fn encoded_len(&self, attributes: Option<&QueueMessageAttributes>) -> usize {
        let texts = [self.id, self.client, self.channel, self.metadata, self.topic, self.partition_key];
        texts.iter().map(|text| bytes_len(text.as_bytes())).sum::<usize>()
            + bytes_len(self.body)
            + self.tags.len()
            + attributes.map_or(0, |attributes| nested_len(attributes.encoded_len()))
            + self.policy.map_or(0, |policy| nested_len(policy.encoded_len()))
            + number_len(self.partition.into())
    }

    /// Writes the message with these attributes.
    pub fn encode(&self, attributes: Option<&QueueMessageAttributes>, out: &mut impl BufMut) {
        put_bytes(out, ID, self.id.as_bytes());
        put_bytes(out, CLIENT, self.client.as_bytes());
        put_bytes(out, CHANNEL, self.channel.as_bytes());
        put_bytes(out, METADATA, self.metadata.as_bytes());
        put_bytes(out, BODY, self.body);
        out.put_slice(&self.tags);
        if let Some(attributes) = attributes {
            put_nested_header(out, ATTRIBUTES, attributes.encoded_len());
            attributes.encode_raw(out);
        }
        if let Some(policy) = self.policy {
            put_nested_header(out, POLICY, policy.encoded_len());
            policy.encode(out);
        }
        put_bytes(out, TOPIC, self.topic.as_bytes());
        put_number(out, PARTITION, self.partition.into());
        put_bytes(out, PARTITION_KEY, self.partition_key.as_bytes());
    }
}

impl<'a> PolicyView<'a> {
    /// Returns the policy of an encoded message, or the default if it has none. The other fields are not checked.
    #[must_use]
    pub fn of_message(message: &'a [u8]) -> Option<Self> {
        let mut policy = None;
        let mut reader = Reader(message);
        while let Some(key) = reader.peek_key() {
            reader.skip_key();
            match key {
                POLICY if policy.is_none() => policy = Some(Self::parse(reader.bytes()?)?),
                ID | CLIENT | CHANNEL | METADATA | BODY | TAG | ATTRIBUTES | TOPIC | PARTITION_KEY => {
                    reader.bytes()?;
                }
                PARTITION => {
                    reader.int32()?;
                }
                _ => return None,
            }
        }
        Some(policy.unwrap_or_default())
    }

    fn parse(source: &'a [u8]) -> Option<Self> {
        let mut policy = Self::default();
        let mut reader = Reader(source);
        while let Some(key) = reader.peek_key() {
            reader.skip_key();
            match key {
                EXPIRATION => policy.expiration_seconds = reader.int32()?,
                DELAY => policy.delay_seconds = reader.int32()?,
                MAX_RECEIVE_COUNT => policy.max_receive_count = reader.int32()?,
                MAX_RECEIVE_QUEUE => policy.max_receive_queue = reader.text()?,
                _ => return None,
            }
        }
        Some(policy)
    }

    fn encoded_len(&self) -> usize {
        number_len(self.expiration_seconds.into())
            + number_len(self.delay_seconds.into())
            + number_len(self.max_receive_count.into())
            + bytes_len(self.max_receive_queue.as_bytes())
    }

    fn encode(&self, out: &mut impl BufMut) {
        put_number(out, EXPIRATION, self.expiration_seconds.into());
        put_number(out, DELAY, self.delay_seconds.into());
        put_number(out, MAX_RECEIVE_COUNT, self.max_receive_count.into());
        put_bytes(out, MAX_RECEIVE_QUEUE, self.max_receive_queue.as_bytes());
    }
}

impl<'a> From<&'a QueueMessagePolicy> for PolicyView<'a> {
    fn from(policy: &'a QueueMessagePolicy) -> Self {
        let QueueMessagePolicy { expiration_seconds, delay_seconds, max_receive_count, .. } = *policy;
        Self { expiration_seconds, delay_seconds, max_receive_count, max_receive_queue: &policy.max_receive_queue }
    }
}

/// Reads consecutive tags, and returns them as the generated encoder writes them.
fn read_tags<'a>(reader: &mut Reader<'a>) -> Option<Cow<'a, [u8]>> {
    let start = reader.0;
    let mut previous = None;
    let mut is_ascending = true;
    let mut shortest_len = 0;
    while reader.peek_key() == Some(TAG) {
        let (name, value) = read_tag(reader)?;
        is_ascending &= previous < Some(name);
        previous = Some(name);
        shortest_len += nested_len(tag_len(name, value));
    }
    let entries = start.get(..start.len() - reader.0.len())?;
    // Any other encoding of the same entries is longer.
    if is_ascending && entries.len() == shortest_len {
        return Some(Cow::Borrowed(entries));
    }
    let mut tags = BTreeMap::new();
    let mut again = Reader(entries);
    while again.peek_key().is_some() {
        let (name, value) = read_tag(&mut again)?;
        tags.insert(name, value);
    }
    let mut sorted = Vec::with_capacity(shortest_len);
    for (name, value) in tags {
        put_nested_header(&mut sorted, TAG, tag_len(name, value));
        put_bytes(&mut sorted, TAG_NAME, name.as_bytes());
        put_bytes(&mut sorted, TAG_VALUE, value.as_bytes());
    }
    Some(Cow::Owned(sorted))
}

/// Reads the name and the value of the tag whose key is next.
fn read_tag<'a>(reader: &mut Reader<'a>) -> Option<(&'a str, &'a str)> {
    reader.skip_key();
    let mut entry = Reader(reader.bytes()?);
    let name = entry.optional_text(TAG_NAME)?;
    let value = entry.optional_text(TAG_VALUE)?;
    entry.peek_key().is_none().then_some((name, value))
}

fn tag_len(name: &str, value: &str) -> usize {
    bytes_len(name.as_bytes()) + bytes_len(value.as_bytes())
}
