//! Bounds the elements of a request before it is decoded.
//!
//! An empty message takes two or three bytes on the wire and over a kilobyte in memory, so the size of a request does
//! not bound its memory. The elements are therefore counted first, which allocates nothing.

use kubemq_proto::fields::{Fields, Value};

/// The max number of messages in one request.
pub const MAX_MESSAGES: usize = 250_000;
/// The max number of tags, sequence numbers and JSON fields in one request.
pub const MAX_ENTRIES: usize = 2_000_000;
/// Estimates of the memory that the node needs for each.
const MESSAGE_BYTES: usize = 1536;
const ENTRY_BYTES: usize = 128;
/// Elements that need less memory reserve none, so that ordinary batches do not wait for large uploads.
const MAX_UNRESERVED_BYTES: usize = 4 * 1024 * 1024;
/// A request up to this size cannot need more than that, so it is not scanned.
pub(crate) const MAX_UNSCANNED_BYTES: usize = 2 * MAX_UNRESERVED_BYTES / MESSAGE_BYTES;

/// A request has too many elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TooManyElements {
    #[error("the request has more than {MAX_MESSAGES} messages: split it into smaller batches")]
    Messages,
    #[error("the request has more than {MAX_ENTRIES} tags, fields or sequence numbers: split it into smaller ones")]
    Entries,
}

/// The numbers of the repeated fields of a protobuf message, or 0 where it has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RepeatedFields {
    /// Its tags.
    map: u32,
    /// Its sequence numbers.
    numbers: u32,
    /// Its queue messages.
    messages: u32,
}

impl RepeatedFields {
    const QUEUE_MESSAGE: Self = Self { map: 6, numbers: 0, messages: 0 };

    /// Returns the repeated fields of an API method's request, or `None` if it has none and carries no message.
    pub(crate) fn of(method: &str) -> Option<Self> {
        let none = Self::default();
        Some(match method {
            "SendEvent" | "SendEventsStream" => Self { map: 7, ..none },
            "SendRequest" => Self { map: 12, ..none },
            "SendResponse" => Self { map: 11, ..none },
            "SendQueueMessage" => Self::QUEUE_MESSAGE,
            "SendQueueMessagesBatch" | "QueuesUpstream" => Self { messages: 2, ..none },
            "QueuesDownstream" => Self { map: 12, numbers: 9, ..none },
            "StreamQueueMessage" => Self { messages: 8, ..none },
            _ => return None,
        })
    }
}

/// Returns the memory to reserve for the elements of a protobuf message.
pub(crate) fn protobuf_memory(bytes: &[u8], fields: RepeatedFields) -> Result<usize, TooManyElements> {
    let mut count = Count::default();
    if bytes.len() > MAX_UNSCANNED_BYTES {
        // The decoder stops at a malformed field too, and reports it.
        count.scan_protobuf(bytes, fields);
    }
    count.memory()
}

/// Returns the memory to reserve for the elements of a JSON text.
pub(crate) fn json_memory(bytes: &[u8]) -> Result<usize, TooManyElements> {
    let mut count = Count::default();
    if bytes.len() > MAX_UNSCANNED_BYTES {
        count.scan_json(bytes);
    }
    count.memory()
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Count {
    messages: usize,
    entries: usize,
}

impl Count {
    fn is_within_limits(&self) -> bool {
        self.messages <= MAX_MESSAGES && self.entries <= MAX_ENTRIES
    }

    fn memory(&self) -> Result<usize, TooManyElements> {
        match self.messages * MESSAGE_BYTES + self.entries * ENTRY_BYTES {
            _ if self.messages > MAX_MESSAGES => Err(TooManyElements::Messages),
            _ if self.entries > MAX_ENTRIES => Err(TooManyElements::Entries),
            bytes => Ok(if bytes > MAX_UNRESERVED_BYTES { bytes } else { 0 }),
        }
    }

    /// Returns `None` if it stopped at a malformed field.
    fn scan_protobuf(&mut self, bytes: &[u8], fields: RepeatedFields) -> Option<()> {
        for field in Fields::new(bytes) {
            if !self.is_within_limits() {
                break;
            }

            let (field, value) = field?;
            let Value::Bytes(value) = value else {
                self.entries += usize::from(field == fields.numbers);
                continue;
            };

            if field == fields.messages {
                self.messages += 1;
                self.scan_protobuf(value, RepeatedFields::QUEUE_MESSAGE)?;
            } else if field == fields.numbers {
                // The last byte of each packed number has no continuation bit.
                self.entries += value.iter().filter(|byte| **byte < 0x80).take(MAX_ENTRIES + 1).count();
            } else if field == fields.map {
                self.entries += 1;
            }
        }
        Some(())
    }

    /// Counts the objects in arrays as messages, and all object members as entries.
    fn scan_json(&mut self, bytes: &[u8]) {
        let mut at = 0;
        let mut previous = 0;

        while self.is_within_limits()
            && let Some(&byte) = bytes.get(at)
        {
            at += 1;
            match byte {
                b' ' | b'\t' | b'\r' | b'\n' => continue,
                b'{' if matches!(previous, b'[' | b',') => self.messages += 1,
                b':' => self.entries += 1,
                b'"' => at = string_end(bytes, at),
                _ => {}
            }
            previous = byte;
        }
    }
}

/// Returns the position after the JSON string whose contents start at `at`.
fn string_end(bytes: &[u8], mut at: usize) -> usize {
    while let Some(found) = bytes.get(at..).and_then(|rest| memchr::memchr2(b'"', b'\\', rest)) {
        if bytes[at + found] == b'"' {
            return at + found + 1;
        }
        at += found + 2;
    }
    bytes.len()
}

#[cfg(test)]
mod tests {
    use kubemq_proto::kubemq::{QueueMessage, QueueMessagesBatchRequest, QueuesDownstreamRequest};
    use prost::Message as _;
    use prost_types::field_descriptor_proto::Label;

    use super::*;

    #[test]
    fn every_repeated_field_of_every_request_is_counted() {
        let files = prost_types::FileDescriptorSet::decode(kubemq_proto::FILE_DESCRIPTOR_SET).unwrap();
        let file = &files.file[0];
        let fields_of = |name: &str| {
            let mut fields = RepeatedFields::default();
            let message = file.message_type.iter().find(|message| name == format!(".kubemq.{}", message.name()));
            for field in &message.unwrap().field {
                let slot = match field.type_name() {
                    ".kubemq.QueueMessage" => &mut fields.messages,
                    _ if field.label() != Label::Repeated => continue,
                    "" => &mut fields.numbers,
                    name if name.ends_with("Entry") => &mut fields.map,
                    name => panic!("the repeated field of type {name} is not counted"),
                };
                assert_eq!(std::mem::replace(slot, u32::try_from(field.number()).unwrap()), 0, "{name}");
            }
            fields
        };
        for method in &file.service[0].method {
            assert_eq!(RepeatedFields::of(method.name()).unwrap_or_default(), fields_of(method.input_type()));
        }
    }

    #[test]
    fn both_formats_count_messages_and_entries() {
        let tags = [("a".to_owned(), r#"\":,{"#.to_owned()), ("b".to_owned(), "\\".to_owned())].into();
        let messages = vec![QueueMessage { tags, ..QueueMessage::default() }; 3];
        let batch = QueueMessagesBatchRequest { messages, ..Default::default() };
        let mut protobuf = Count::default();
        let mut json = Count::default();
        protobuf.scan_protobuf(&batch.encode_to_vec(), RepeatedFields::of("SendQueueMessagesBatch").unwrap());
        json.scan_json(&serde_json::to_vec_pretty(&batch).unwrap());
        assert_eq!((protobuf, json), (Count { messages: 3, entries: 6 }, Count { messages: 3, entries: 10 }));
    }

    #[test]
    fn elements_beyond_the_limits_are_rejected_and_many_reserve_memory() {
        let batch = |count| protobuf_memory(&[0x12, 0].repeat(count), RepeatedFields::of("QueuesUpstream").unwrap());
        assert_eq!((batch(1024), batch(MAX_MESSAGES)), (Ok(0), Ok(MAX_MESSAGES * MESSAGE_BYTES)));
        assert_eq!(batch(MAX_MESSAGES + 1), Err(TooManyElements::Messages));
        let settle = QueuesDownstreamRequest { sequence_range: vec![1; MAX_ENTRIES + 1], ..Default::default() };
        let fields = RepeatedFields::of("QueuesDownstream").unwrap();
        assert_eq!(protobuf_memory(&settle.encode_to_vec(), fields), Err(TooManyElements::Entries));
        let tags = format!(r#"{{"Tags":{{{}}}}}"#, r#""":"","#.repeat(MAX_ENTRIES));
        assert_eq!(json_memory(tags.as_bytes()), Err(TooManyElements::Entries));
    }
}
