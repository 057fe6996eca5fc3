//! Produce.

use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::limits::MAX_BATCH_PART_BYTES;
use kubemq_broker::{BatchCodec, Kind};
use kubemq_formats::batches::{
    BatchError, CheckedBatch, DecompressError, MAX_DECOMPRESSED_BYTES, MIN_WHOLE_BATCH_BYTES, NewBatch, decompress,
};
use kubemq_gateway::Error;
use kubemq_gateway::client_limits::Sent;
use kubemq_listener::ingest::Reservation;
use kubemq_status::traffic::Side;

use super::{Context, Response, partition};
use crate::errors;
use crate::protocol::Header;
use crate::protocol::messages::{ProduceRequest, ProduceResponse, ProducedPartition, ProducedTopic};
use crate::session::PendingProduce;
use crate::session::types::{ProduceBatch, TopicPartition};

/// The decoded batches of a request are submitted, and their memory is reused, once they have this size.
const SUBMIT_BYTES: usize = 4 * 1024 * 1024;
/// Decompression first gets memory for this many times its input. If that is too little, the limit grows by the same
/// factor.
const EXPANSION_FACTOR: usize = 8;
const MIN_DECOMPRESSION_BYTES: usize = 16 * 1024;
/// The most that clients put into a batch by default. Repetitive records of this size should not need a second attempt.
const USUAL_BATCH_BYTES: usize = 1024 * 1024;

/// The first version whose clients send no AddPartitionsToTxn (transaction version 2).
const IMPLICIT_BEGIN_VERSION: i16 = 12;

/// A produce request whose batches are in the outbox.
pub(crate) struct Producing {
    header: Header,
    wants_response: bool,
    /// The partitions without an error are those that were submitted, in the same order.
    response: ProduceResponse,
    submitted: Vec<PendingProduce>,
}

/// Waits until the client's rates allow a request, and counts it. Cancel safe.
pub(crate) async fn pace(context: &Context<'_>, request: &ProduceRequest, has_overdraft: bool) -> Result<(), Error> {
    let partitions = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
    let mut sent = Sent::default();
    for batch in partitions.filter_map(|partition| partition.records.as_ref()) {
        sent.messages += CheckedBatch::stated_count(batch);
        sent.bytes += batch.len();
    }

    let timeout = if has_overdraft {
        // It exceeds the memory budget, so the large requests of all clients wait for it.
        Some(Duration::ZERO)
    } else {
        // Without a response, the client could not send it again.
        (request.acks != 0).then(|| Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0)))
    };
    context.kafka.producer().pace(sent, timeout).await
}

/// Decodes the batches of a request and queues them, or rejects them with `rate_error`. `memory` is the request's own
/// reservation: a second one could wait forever for memory that the first one holds.
pub(crate) async fn submit(
    context: &Context<'_>,
    header: Header,
    request: ProduceRequest,
    memory: &mut Reservation,
    rate_error: Option<Error>,
) -> Producing {
    let request_error = match request.acks {
        -1..=1 => None,
        _ => Some((errors::INVALID_REQUIRED_ACKS, "acks must be 0, 1 or all")),
    };
    let may_begin = header.version >= IMPLICIT_BEGIN_VERSION;
    let mut decoder = Decoder { context, memory, reserved: 0, used: 0 };
    let mut response = ProduceResponse::default();
    let mut submitted = Vec::new();
    let mut batches = Vec::new();
    let mut barrier = None;

    for topic in request.topic_data {
        let mut partition_responses = Vec::with_capacity(topic.partition_data.len());
        for data in topic.partition_data {
            let wire_bytes = data.records.as_ref().map_or(0, Bytes::len);
            let to = partition(&topic.name, data.index);
            if request_error.is_none()
                && let Err(error) = context.kafka.producer().admit_batch(to.clone(), wire_bytes, &mut barrier).await
            {
                partition_responses.push(rejected(
                    context,
                    data.index,
                    error.code.number(),
                    error.message.into_owned(),
                ));
                continue;
            }

            let decoded = match request_error {
                Some((code, reason)) => Err((code, reason.to_owned())),
                None => {
                    let decoding = decoder.decode(to, data.records.unwrap_or_default());
                    decoding.await.map_err(|error| (errors::of_batch(error), error.to_string()))
                }
            };
            partition_responses.push(match decoded {
                Ok(batch) => {
                    batches.push(ProduceBatch { may_begin, ..batch });
                    ProducedPartition { index: data.index, ..ProducedPartition::default() }
                }
                Err((code, reason)) => {
                    context.warn(&reason, Some(&topic.name));
                    rejected(context, data.index, code, reason)
                }
            });

            if decoder.used >= SUBMIT_BYTES {
                submitted.push(queue(context, std::mem::take(&mut batches), rate_error.as_ref()).await);
                decoder.used = 0;
            }
        }
        response.responses.push(ProducedTopic { name: topic.name, partition_responses });
    }
    if !batches.is_empty() {
        submitted.push(queue(context, batches, rate_error.as_ref()).await);
    }

    let throttle_ms = context.kafka.producer().throttle_time().as_micros().div_ceil(1000);
    response.throttle_time_ms = i32::try_from(throttle_ms).unwrap_or(i32::MAX);
    Producing { header, wants_response: request.acks != 0, response, submitted }
}

/// Counts a batch that is not submitted, and returns the response of its partition.
fn rejected(context: &Context<'_>, index: i32, error_code: i16, reason: String) -> ProducedPartition {
    debug_assert_ne!(error_code, errors::NONE, "a rejected batch would get the result of a submitted one");

    context.session.count_rejected(Kind::EventsStore, Side::Send);
    ProducedPartition { index, error_code, error_message: Some(reason), ..ProducedPartition::default() }
}

async fn queue(context: &Context<'_>, batches: Vec<ProduceBatch>, rate_error: Option<&Error>) -> PendingProduce {
    match rate_error {
        Some(error) => context.kafka.producer().reject(&batches, error),
        None => context.kafka.producer().produce(batches).await,
    }
}

impl Producing {
    /// Waits for the commits. With `acks=0` there is no response, and the first failure is returned as the error.
    pub(crate) async fn finish(mut self) -> Result<Option<Response>, String> {
        let mut results = Vec::new();
        for pending in self.submitted {
            results.extend(pending.await);
        }
        let partitions = self.response.responses.iter_mut().flat_map(|topic| &mut topic.partition_responses);
        for (partition, result) in partitions.filter(|partition| partition.error_code == errors::NONE).zip(results) {
            partition.error_code = errors::code(&result);
            partition.error_message = errors::message(&result);
            if let Ok(appended) = result {
                partition.base_offset = appended.base_offset;
                partition.log_append_time_ms = appended.log_append_time.unwrap_or(-1);
                partition.log_start_offset = appended.log_start_offset;
            }
        }
        if self.wants_response {
            return Ok(Some(Response::new(&self.header, &self.response)));
        }
        let mut partitions = self.response.responses.into_iter().flat_map(|topic| topic.partition_responses);
        partitions.find_map(|partition| partition.error_message).map_or(Ok(None), Err)
    }
}

/// Decodes batches within the ingest budget.
struct Decoder<'a> {
    context: &'a Context<'a>,
    memory: &'a mut Reservation,
    /// What has been reserved for decoded batches, and how much of it those that are not submitted yet use.
    reserved: usize,
    used: usize,
}

impl Decoder<'_> {
    async fn decode(&mut self, to: TopicPartition, bytes: Bytes) -> Result<ProduceBatch, BatchError> {
        let used_before = self.used;
        let batch = CheckedBatch::parse(&bytes)?;
        let uncompressed = match batch.codec {
            Some(codec) => Box::pin(self.decompress(codec, &batch.payload)).await?,
            None => batch.payload.clone(),
        };
        let mut decoded = ProduceBatch {
            to,
            producer: batch.producer,
            is_transactional: batch.is_transactional,
            wire_bytes: bytes.len(),
            codec: batch.codec,
            ..ProduceBatch::default()
        };

        // Alone and uncompressed, a record gains nothing from its batch.
        let is_worthwhile = uncompressed.len() >= MIN_WHOLE_BATCH_BYTES && (batch.count > 1 || batch.codec.is_some());
        if is_worthwhile && self.context.kafka.producer().stores_whole_batches(&decoded.to.topic) {
            self.make_available(bytes.len().min(MAX_BATCH_PART_BYTES)).await;
            decoded.whole = NewBatch::of(&batch, &uncompressed);
        }
        if decoded.whole.is_some() {
            // Only the copy of the batch remains.
            self.used = used_before + bytes.len();
            return Ok(decoded);
        }

        let records = batch.check_records(uncompressed)?;
        self.make_available(records.memory_bytes).await;
        self.used += records.memory_bytes;
        Ok(ProduceBatch { records: records.decode(), ..decoded })
    }

    async fn decompress(&mut self, codec: BatchCodec, input: &Bytes) -> Result<Bytes, DecompressError> {
        let mut max_bytes = input.len().max((4 * input.len()).min(USUAL_BATCH_BYTES / EXPANSION_FACTOR));
        loop {
            max_bytes = (max_bytes * EXPANSION_FACTOR).clamp(MIN_DECOMPRESSION_BYTES, MAX_DECOMPRESSED_BYTES);
            self.make_available(2 * max_bytes).await;
            let input = input.clone();
            let tasks = &self.context.session.runtime().tasks;
            let decompressing = tasks.spawn_blocking("kafka-decompress", move || decompress(codec, &input, max_bytes));
            match decompressing.await.unwrap_or(Err(DecompressError::Corrupt)) {
                Ok(output) => {
                    self.used += output.capacity();
                    return Ok(output.into());
                }
                Err(DecompressError::TooLarge) if max_bytes < MAX_DECOMPRESSED_BYTES => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until the reservation covers `bytes` more than what is used.
    async fn make_available(&mut self, bytes: usize) {
        let missing = (self.used + bytes).saturating_sub(self.reserved);
        self.memory.add(missing).await;
        self.reserved += missing;
    }
}
