//! Does what the Kafka port does to batches, for clients that call a session directly.

use kubemq_broker::BatchCodec;
use kubemq_formats::batches::NewBatch;
use kubemq_port_kafka::Fetched;
use kubemq_port_kafka::types::{ErrorCode, FetchedPartition, KafkaResult, ProduceBatch};

/// Gives a batch one of the codecs or none, and has most batches stored whole. The choice depends on the batch alone.
pub(super) fn in_some_form(batch: ProduceBatch) -> ProduceBatch {
    let choice = batch.producer.map_or(0, |producer| producer.sequence as usize) + batch.records.len();
    let codec = BatchCodec::from_number((choice % 5) as u8);
    let whole = if choice.is_multiple_of(3) { None } else { NewBatch::from_records(&batch.records, codec) };

    ProduceBatch { codec, whole, ..batch }
}

/// Returns the only partition of a fetch, with all its records decoded.
pub(super) fn only_partition(fetched: Fetched<'_>) -> KafkaResult<FetchedPartition> {
    let partition = fetched.partitions.collect::<Vec<_>>().remove(0)?;

    partition.decoded().map_err(|error| ErrorCode::InvalidRecord.because(error.to_string()))
}
