//! Fetch and ListOffsets.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::BatchCodec;
use kubemq_formats::batches::{MARKER_PRODUCER_ID, MalformedBatch};

use super::{Context, Library, Response, partition};
use crate::batch::FetchedRecords;
use crate::errors;
use crate::protocol::Header;
use crate::protocol::messages::{
    AbortedTransaction, FetchPartition, FetchRequest, FetchResponse, FetchTopic, FetchedPartition, FetchedTopic,
    ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic, ListedOffset, ListedTopic,
};
use crate::session::types::{Isolation, OffsetQuery};
use crate::session::{KafkaSession, types as kafka};
use crate::shared::IDLE_TIMEOUT;

/// The timestamps that stand for the ends of a partition.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
/// The timestamp that asks for the record with the greatest one.
const MAX_TIMESTAMP: i64 = -3;
/// The timestamps that ask where local storage starts and tiered storage ends. All records are local.
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;

/// The first version of Fetch whose clients read zstd.
const ZSTD_VERSION: i16 = 10;
/// Up to this size, compressing a response takes about as long as handing it to another thread.
const MAX_INLINE_COMPRESSION_BYTES: u64 = 8 * 1024;

/// Returns `None` if the thread that compresses the response has failed.
pub(super) async fn fetch(context: &Context<'_>, header: &Header, mut request: FetchRequest) -> Option<Response> {
    let session = &context.kafka;

    // No response has ever opened a session, so this one is from another broker at the same address.
    if request.session_epoch > 0 {
        let response = FetchResponse { error_code: errors::FETCH_SESSION_ID_NOT_FOUND, ..FetchResponse::default() };
        return Some(Response::new(header, &response));
    }

    let unresolved = if header.version >= 13 { resolve_topic_ids(session, &mut request).await } else { Vec::new() };

    // A waiting fetch looks at each of its partitions after every new record, under the dispatcher's lock.
    let mut seen = BTreeSet::new();
    for FetchTopic { topic, partitions, .. } in &mut request.topics {
        partitions.retain(|wanted| seen.insert(partition(topic, wanted.partition)));
    }
    drop(seen);
    let unsigned = |value: i32| u64::try_from(value).unwrap_or(0);
    let partitions = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|wanted| kafka::FetchPartition {
            from: partition(&topic.topic, wanted.partition),
            offset: wanted.fetch_offset,
            max_bytes: unsigned(wanted.partition_max_bytes),
            known_epoch: super::epochs::known(wanted.current_leader_epoch),
        })
    });
    let query = kafka::FetchRequest {
        partitions: partitions.collect(),
        max_wait: Duration::from_millis(unsigned(request.max_wait_ms)).min(IDLE_TIMEOUT),
        min_bytes: unsigned(request.min_bytes),
        max_bytes: unsigned(request.max_bytes),
        isolation: isolation(request.isolation_level),
    };
    let fetched = session.reader().fetch(&query).await;

    let mut results = fetched.partitions;
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut records = Vec::with_capacity(query.partitions.len());
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for (wanted, result) in topic.partitions.iter().zip(&mut results) {
            let mut partition = FetchedPartition {
                partition_index: wanted.partition,
                error_code: errors::code(&result),
                ..FetchedPartition::default()
            };
            records.push(match result {
                Ok(read) => {
                    let codec = codec(&read, context.library, header.version);
                    prepare(&mut partition, wanted.fetch_offset, read, codec)
                }
                Err(_) => Ok(FetchedRecords::default()),
            });
            partitions.push(partition);
        }
        topics.push(FetchedTopic { topic_id: topic.topic_id, topic: topic.topic, partitions });
    }
    // This frees the stored events, so that the compressed copies take their place in the reserved memory.
    drop(results);

    let mut responses = add_records(context, topics, records).await?;
    responses.extend(unresolved);
    let response = FetchResponse { responses, ..FetchResponse::default() };
    Some(Response { pieces: header.encode_response(&response), memory: fetched.memory })
}

/// Returns the codec in which a consumer gets a partition's records.
fn codec(read: &kafka::FetchedPartition, library: Library, version: i16) -> Option<BatchCodec> {
    let codec = if read.topic_sets_codec { read.codec } else { library.codec_for(read.codec?) };
    codec.filter(|codec| *codec != BatchCodec::Zstd || version >= ZSTD_VERSION)
}

fn isolation(level: i8) -> Isolation {
    if level == 0 { Isolation::ReadUncommitted } else { Isolation::ReadCommitted }
}

/// Compresses `records`, which has one item for each partition of a response, and puts them into it.
async fn add_records(
    context: &Context<'_>,
    mut topics: Vec<FetchedTopic>,
    records: Vec<Result<FetchedRecords, MalformedBatch>>,
) -> Option<Vec<FetchedTopic>> {
    let bytes: u64 = records.iter().flatten().map(FetchedRecords::codec_bytes).sum();

    let compressor = Arc::clone(&context.compressor);
    let work = move || {
        let mut compressor = compressor.lock();
        let mut records = records.into_iter();
        for FetchedTopic { topic, partitions, .. } in &mut topics {
            for (partition, records) in partitions.iter_mut().zip(&mut records) {
                match records.and_then(|records| records.finish(&mut compressor, topic)) {
                    Ok(pieces) => partition.records = pieces,
                    Err(MalformedBatch) => partition.error_code = errors::CORRUPT_MESSAGE,
                }
            }
        }
        topics
    };
    if bytes <= MAX_INLINE_COMPRESSION_BYTES {
        return Some(work());
    }

    let permit = Arc::clone(&context.port.compressions).acquire_owned().await.ok()?;
    let compressing = context.session.runtime().tasks.spawn_blocking("kafka-compress", move || {
        let _permit = permit;
        work()
    });
    compressing.await.ok()
}

/// Fills in the names of a request's topics. Removes those that fail, and returns their responses.
async fn resolve_topic_ids(session: &KafkaSession, request: &mut FetchRequest) -> Vec<FetchedTopic> {
    let ids: Vec<u128> = request.topics.iter().map(|topic| topic.topic_id).collect();
    let names = session.metadata().topic_names(&ids).await;

    let mut unresolved = Vec::new();
    for (topic, name) in std::mem::take(&mut request.topics).into_iter().zip(names) {
        let error_code = errors::code(&name);
        if let Ok(name) = name {
            request.topics.push(FetchTopic { topic: name, ..topic });
            continue;
        }

        let failed = |wanted: &FetchPartition| FetchedPartition {
            partition_index: wanted.partition,
            error_code,
            ..Default::default()
        };
        let partitions = topic.partitions.iter().map(failed).collect();
        unresolved.push(FetchedTopic { topic: String::new(), topic_id: topic.topic_id, partitions });
        // A fetch with an error does not wait.
        request.max_wait_ms = 0;
    }

    unresolved
}

/// Fills in a partition's response to a fetch from `offset`, and returns its records.
fn prepare(
    response: &mut FetchedPartition,
    offset: i64,
    read: kafka::FetchedPartition,
    codec: Option<BatchCodec>,
) -> Result<FetchedRecords, MalformedBatch> {
    response.high_watermark = read.high_watermark;
    response.last_stable_offset = read.last_stable_offset;
    response.log_start_offset = read.log_start_offset;

    if read.next_offset <= offset {
        return Ok(FetchedRecords::default());
    }
    if read.records.is_empty() && read.batches.is_empty() && read.has_aborts {
        // Kafka lists the transaction of every abort marker, and aiokafka 0.7 fails at a marker without one.
        response
            .aborted_transactions
            .push(AbortedTransaction { producer_id: MARKER_PRODUCER_ID, first_offset: offset });
        return Ok(FetchedRecords::abort_marker(read.next_offset, read.leader_epoch));
    }
    FetchedRecords::new(read, codec)
}

pub(super) async fn list_offsets(session: &KafkaSession, mut request: ListOffsetsRequest) -> ListOffsetsResponse {
    // Each search by time reads the log.
    let mut seen = BTreeSet::new();
    for ListOffsetsTopic { name, partitions } in &mut request.topics {
        partitions.retain(|wanted| seen.insert(partition(name, wanted.partition_index)));
    }
    let query = |timestamp| match timestamp {
        LATEST => Some(OffsetQuery::Latest),
        EARLIEST | EARLIEST_LOCAL => Some(OffsetQuery::Earliest),
        MAX_TIMESTAMP => Some(OffsetQuery::MaxTimestamp),
        0.. => Some(OffsetQuery::Time(timestamp)),
        // Later versions of the request give other negative values a meaning.
        _ => None,
    };
    let queries = request.topics.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions.filter_map(|it| Some((partition(&topic.name, it.partition_index), query(it.timestamp)?)))
    });
    let queries: Vec<_> = queries.collect();
    let mut results = session.reader().list_offsets(&queries, isolation(request.isolation_level)).await.into_iter();

    let topics = request.topics.into_iter().map(|topic| {
        let epoch = session.reader().leader_epoch(&topic.name);
        let partitions = topic.partitions.iter().map(|wanted| {
            let response = ListedOffset { partition_index: wanted.partition_index, ..ListedOffset::default() };
            match query(wanted.timestamp).and_then(|_| results.next()) {
                Some(Ok(found)) => ListedOffset {
                    offset: found.offset,
                    timestamp: found.timestamp,
                    leader_epoch: if found.offset < 0 { -1 } else { epoch },
                    ..response
                },
                Some(Err(error)) => ListedOffset { error_code: error.code.number(), ..response },
                None if wanted.timestamp == LATEST_TIERED => response,
                None => ListedOffset { error_code: errors::UNSUPPORTED_VERSION, ..response },
            }
        });
        ListedTopic { partitions: partitions.collect(), name: topic.name }
    });
    ListOffsetsResponse { throttle_time_ms: 0, topics: topics.collect() }
}
