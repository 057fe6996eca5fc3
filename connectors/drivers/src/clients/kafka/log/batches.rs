//! Collects the messages of a queue into a batch for each partition.

use std::collections::BTreeMap;

use kubemq_connectors::Failure;
use kubemq_connectors::mirror::{Batch, Partition};
use rdkafka::consumer::ConsumerContext;
use rdkafka::error::RDKafkaErrorCode as Code;

use crate::clients::kafka::native::{Message, Queue};

/// How long a read waits for its first record.
const READ_TIMEOUT_MS: i32 = 250;
/// The size at which a read ends.
const MAX_READ_BYTES: usize = 4 << 20;
/// What a message weighs in addition to its bytes.
const OVERHEAD_BYTES: usize = 64;

/// Waits for a message, and returns it with those that are already in the queue.
pub(super) fn read<C: ConsumerContext>(queue: &Queue<C>) -> Result<Vec<Batch>, Failure> {
    let mut batches: BTreeMap<Partition, Batch> = BTreeMap::new();
    let mut current = Partition::default();
    let mut bytes = 0;

    while bytes < MAX_READ_BYTES {
        let Some(message) = queue.next(if bytes == 0 { READ_TIMEOUT_MS } else { 0 }) else { break };
        let topic = message.topic().ok_or_else(|| Failure::unavailable(problem(&message)))?;
        if current.topic.as_bytes() != topic.to_bytes() {
            current.topic = topic.to_string_lossy().into_owned();
        }
        current.number = message.partition();

        let batch = match batches.get_mut(&current) {
            Some(batch) => batch,
            None => batches.entry(current.clone()).or_default(),
        };
        let before = batch.records.bytes();
        add(&message, batch);
        bytes += OVERHEAD_BYTES + batch.records.bytes() - before;
    }
    Ok(batches.into_iter().map(|(partition, batch)| Batch { partition, ..batch }).collect())
}

fn add(message: &Message<'_>, batch: &mut Batch) {
    // Do not read on: the library skips a batch that it cannot decode.
    if batch.problem.is_some() {
        return;
    }

    let offset = message.offset();
    match message.code() {
        Code::NoError => match message.encode(&mut batch.records) {
            Ok(()) => batch.next_offset = offset.saturating_add(1),
            Err(code) => batch.problem = Some(format!("cannot decode the headers at offset {offset}: {code}")),
        },
        // This offset is after any transaction markers and aborted records.
        Code::PartitionEOF => batch.next_offset = batch.next_offset.max(offset),
        _ => batch.problem = Some(problem(message)),
    }
}

fn problem(error: &Message<'_>) -> String {
    format!("cannot read from Kafka: {}", String::from_utf8_lossy(error.payload().unwrap_or_default()))
}
