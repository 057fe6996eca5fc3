//! DescribeProducers.

use std::collections::{BTreeMap, BTreeSet};

use super::partition;
use crate::errors;
use crate::protocol::messages::{
    DescribeProducersRequest, DescribeProducersResponse, DescribedProducer, PartitionProducers, TopicProducers,
};
use crate::session::KafkaSession;
use crate::session::types::ProducerDescription;

pub(super) async fn describe(session: &KafkaSession, request: DescribeProducersRequest) -> DescribeProducersResponse {
    let mut topics = BTreeMap::<String, BTreeSet<i32>>::new();
    for topic in request.topics {
        topics.entry(topic.name).or_default().extend(topic.partition_indexes);
    }

    let mut wanted = Vec::new();
    for (name, indexes) in &topics {
        wanted.extend(indexes.iter().map(|index| partition(name, *index)));
    }
    let mut results = session.transactions().describe_producers(&wanted).await.into_iter();

    let mut response = DescribeProducersResponse::default();
    for (name, indexes) in topics {
        let partitions = indexes.into_iter().zip(&mut results).map(|(partition_index, result)| PartitionProducers {
            partition_index,
            error_code: errors::code(&result),
            error_message: errors::message(&result),
            active_producers: result.unwrap_or_default().iter().map(described).collect(),
        });
        response.topics.push(TopicProducers { name, partitions: partitions.collect() });
    }
    response
}

fn described(producer: &ProducerDescription) -> DescribedProducer {
    DescribedProducer {
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        last_sequence: producer.last_sequence,
        last_timestamp: producer.last_timestamp,
        // Kafka takes it from the last transaction marker, and none is stored here.
        coordinator_epoch: -1,
        current_txn_start_offset: producer.transaction_start.unwrap_or(-1),
    }
}
