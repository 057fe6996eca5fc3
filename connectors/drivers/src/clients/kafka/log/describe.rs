//! Finds the ids and the leaders of many topics with one request.
#![expect(unsafe_code, reason = "the Rust wrapper offers neither DescribeTopics nor topic ids")]

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, CString, c_int};
use std::sync::Arc;

use kubemq_connectors::Failure;
use kubemq_connectors::mirror::SourceTopic;
use rdkafka::bindings;
use rdkafka::consumer::{BaseConsumer, Consumer as _, ConsumerContext};
use rdkafka::error::RDKafkaErrorCode as Code;

use super::queue::Queue;
use crate::clients::kafka::REQUEST_TIMEOUT;
use crate::clients::kafka::selection::Topics;

/// A topic whose offsets are not known yet.
pub(super) struct Described {
    pub(super) topic: SourceTopic,
    /// The leader of each partition that has one.
    pub(super) leaders: BTreeMap<i32, i32>,
}

/// Returns the selected topics with their ids, but without offsets. It blocks.
pub(in crate::clients::kafka) fn identify<C: ConsumerContext>(
    client: &Arc<BaseConsumer<C>>,
    selection: &Topics,
) -> Result<Vec<SourceTopic>, Failure> {
    Ok(describe(client, selection)?.into_iter().map(|described| described.topic).collect())
}

/// Describes the selected topics. It blocks.
pub(super) fn describe<C: ConsumerContext>(
    client: &Arc<BaseConsumer<C>>,
    selection: &Topics,
) -> Result<Vec<Described>, Failure> {
    let names = names(client, selection)?.into_iter().map(CString::new);
    let names = names.collect::<Result<Vec<_>, _>>().map_err(Failure::unavailable)?;
    if names.is_empty() {
        return Ok(Vec::new());
    }

    let mut pointers: Vec<_> = names.iter().map(|name| name.as_ptr()).collect();
    let responses = Queue::new(client);
    // The library's own timeout comes first, and has the better message.
    let timeout_ms = c_int::try_from(2 * REQUEST_TIMEOUT.as_millis()).unwrap_or(c_int::MAX);

    // SAFETY: the collection and the request copy the names. Only the response arrives in the new queue.
    unsafe {
        let topics = bindings::rd_kafka_TopicCollection_of_topic_names(pointers.as_mut_ptr(), pointers.len());
        bindings::rd_kafka_DescribeTopics(client.client().native_ptr(), topics, std::ptr::null(), responses.raw);
        bindings::rd_kafka_TopicCollection_destroy(topics);

        let event = bindings::rd_kafka_queue_poll(responses.raw, timeout_ms);
        if event.is_null() {
            return Err(Failure::unavailable("Kafka did not respond in time"));
        }

        let described = read_response(event);
        bindings::rd_kafka_event_destroy(event);
        described
    }
}

fn names<C: ConsumerContext>(client: &BaseConsumer<C>, selection: &Topics) -> Result<BTreeSet<String>, Failure> {
    if let Topics::Named(names) = selection {
        return Ok(names.iter().cloned().collect());
    }

    let metadata = client.fetch_metadata(None, REQUEST_TIMEOUT).map_err(Failure::unavailable)?;
    let all = metadata.topics().iter().map(|topic| topic.name().to_owned());
    Ok(all.filter(|name| selection.contains(name)).collect())
}

/// # Safety
///
/// `event` must be a live event.
unsafe fn read_response(event: *mut bindings::rd_kafka_event_t) -> Result<Vec<Described>, Failure> {
    // SAFETY: the event owns its text, its result, and the `count` descriptions in that.
    unsafe {
        let result = bindings::rd_kafka_event_DescribeTopics_result(event);
        if result.is_null() || Code::from(bindings::rd_kafka_event_error(event)) != Code::NoError {
            let text = CStr::from_ptr(bindings::rd_kafka_event_error_string(event));
            return Err(Failure::unavailable(text.to_string_lossy()));
        }

        let mut count = 0;
        let topics = bindings::rd_kafka_DescribeTopics_result_topics(result, &raw mut count);
        Ok((0..count).map(|index| read_topic(*topics.add(index))).collect())
    }
}

/// # Safety
///
/// `description` must belong to a live event.
unsafe fn read_topic(description: *const bindings::rd_kafka_TopicDescription_t) -> Described {
    let mut topic = SourceTopic::default();
    let mut leaders = BTreeMap::new();

    // SAFETY: the description owns all that these calls return. Only the error and a leader can be null.
    unsafe {
        let name = CStr::from_ptr(bindings::rd_kafka_TopicDescription_name(description));
        topic.name = name.to_string_lossy().into_owned();

        let error = bindings::rd_kafka_TopicDescription_error(description);
        if !error.is_null() {
            topic.problem = problem(bindings::rd_kafka_error_code(error).into());
        }

        // Before version 2.8, Kafka has no topic ids.
        let id = bindings::rd_kafka_TopicDescription_topic_id(description);
        let high = bindings::rd_kafka_Uuid_most_significant_bits(id);
        let low = bindings::rd_kafka_Uuid_least_significant_bits(id);
        if high != 0 || low != 0 {
            topic.id = format!("{high:016x}{low:016x}");
        }

        let mut count = 0;
        let partitions = bindings::rd_kafka_TopicDescription_partitions(description, &raw mut count);
        topic.partitions = vec![None; count];
        for index in 0..count {
            let partition = *partitions.add(index);
            let leader = bindings::rd_kafka_TopicPartitionInfo_leader(partition);
            if !leader.is_null() {
                let number = bindings::rd_kafka_TopicPartitionInfo_partition(partition);
                leaders.insert(number, bindings::rd_kafka_Node_id(leader));
            }
        }
    }
    Described { topic, leaders }
}

fn problem(code: Code) -> Option<String> {
    match code {
        Code::NoError => None,
        Code::UnknownTopicOrPartition => Some("it does not exist in the source; remove it from `topics`".to_owned()),
        code => Some(format!("the source does not describe it: {code}")),
    }
}
