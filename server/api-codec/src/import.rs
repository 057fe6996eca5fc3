//! Turns the lines of an exported file into messages to send.

use std::collections::BTreeMap;

use kubemq_api::{ExportedMessage, RecordPartition};
use kubemq_formats::{Enqueue, Message};
use kubemq_gateway::Error;
use kubemq_proto::kafka::placement;
use kubemq_proto::validate::{is_deliverable, may_be_empty};

use crate::fields::{BodyError, broker_body, broker_partition, broker_policy};
use crate::time;

/// The tag that chooses the partition of a stored event.
const PARTITION_TAG: &str = "kafka.partition";

/// Why a message cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// Its body cannot be read.
    #[error(transparent)]
    Body(#[from] BodyError),
    /// It has neither a body nor metadata.
    #[error("{}", Error::EmptyMessage)]
    Empty,
    /// No consumer could receive it.
    #[error("{}", Error::MessageTooLarge)]
    TooLarge,
    /// Its `dueAt` is not a time.
    #[error("must be a time such as 2025-01-31T12:00:00Z")]
    InvalidDueTime,
}

/// An import into one channel.
#[derive(Debug)]
pub struct Importer {
    /// The name of the channel.
    pub channel: String,
    /// The authenticated name, under which every message is sent.
    pub caller: Option<String>,
    /// The client id of a message whose sender has no name.
    pub anonymous_client: &'static str,
    /// The time from which delays count, in nanoseconds since the Unix epoch.
    pub now: u64,
    /// The max size of a message.
    pub max_message_bytes: usize,
    /// The number of partitions of the channel.
    pub partitions: u16,
}

impl Importer {
    /// Parses and converts a line. Returns `None` unless it has only the fields and types that an export writes.
    #[must_use]
    pub fn read_exported(&self, line: &str) -> Option<Result<Enqueue, ImportError>> {
        // serde would also take the fields from an array.
        let object = Some(line).filter(|text| text.starts_with('{'))?;

        serde_json::from_str(object).ok().map(|line| self.convert(line))
    }

    /// Returns the message to send for a parsed line.
    ///
    /// # Errors
    ///
    /// If a field is invalid, or the message is empty or too large.
    pub fn convert(&self, mut line: ExportedMessage) -> Result<Enqueue, ImportError> {
        let body = broker_body(line.body, line.body_base64)?.unwrap_or_default();
        if body.is_empty() && line.metadata.is_empty() && !may_be_empty(|name| line.tags.contains_key(name)) {
            return Err(ImportError::Empty);
        }
        if !is_deliverable(body.len(), self.max_message_bytes) {
            return Err(ImportError::TooLarge);
        }

        let mut policy = line.policy.map(broker_policy);
        if let Some(text) = line.due_at {
            let due_at = time::parse(&text).ok_or(ImportError::InvalidDueTime)?;
            let delay = due_at.saturating_sub(self.now).div_ceil(1_000_000_000);
            policy.get_or_insert_default().delay_seconds = u32::try_from(delay).unwrap_or(u32::MAX);
        }
        if let Some(partition) = line.kafka_partition {
            self.keep_partition(partition, &mut line.tags);
        }

        let client = self.caller.clone().or(line.client_id).filter(|client| !client.is_empty());
        let message = Message {
            id: line.id.unwrap_or_default(),
            client: client.unwrap_or_else(|| self.anonymous_client.to_owned()),
            channel: self.channel.clone(),
            metadata: line.metadata,
            body: body.into(),
            tags: line.tags,
        };
        Ok(Enqueue { message, policy, partition: broker_partition(line.partition), ignored_bytes: 0 })
    }

    /// Names a record's partition in its tags, unless they already lead there. In a topic with another number of
    /// partitions, the key decides.
    fn keep_partition(&self, RecordPartition { number, of }: RecordPartition, tags: &mut BTreeMap<String, String>) {
        let by_tags = placement(|name| tags.get(name).map(String::as_str)).partition % u32::from(self.partitions);

        if of == self.partitions && by_tags != u32::from(number) {
            tags.insert(PARTITION_TAG.to_owned(), number.to_string());
        }
    }
}
