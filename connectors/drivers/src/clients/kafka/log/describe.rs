//! Finds the ids and the leaders of many topics with one request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kubemq_connectors::Failure;
use kubemq_connectors::mirror::SourceTopic;
use rdkafka::consumer::{BaseConsumer, Consumer as _, ConsumerContext};
use rdkafka::error::RDKafkaErrorCode as Code;

use crate::clients::kafka::REQUEST_TIMEOUT;
use crate::clients::kafka::native::admin;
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
    let mut described = Vec::new();

    for found in admin::describe_topics(client, names(client, selection)?)? {
        let topic = SourceTopic {
            name: found.name,
            id: found.id.unwrap_or_default(),
            partitions: vec![None; found.partitions],
            problem: problem(found.code),
        };
        described.push(Described { topic, leaders: found.leaders });
    }
    Ok(described)
}

fn names<C: ConsumerContext>(client: &BaseConsumer<C>, selection: &Topics) -> Result<BTreeSet<String>, Failure> {
    if let Topics::Named(names) = selection {
        return Ok(names.iter().cloned().collect());
    }

    let metadata = client.fetch_metadata(None, REQUEST_TIMEOUT).map_err(Failure::unavailable)?;
    let all = metadata.topics().iter().map(|topic| topic.name().to_owned());
    Ok(all.filter(|name| selection.contains(name)).collect())
}

fn problem(code: Code) -> Option<String> {
    match code {
        Code::NoError => None,
        Code::UnknownTopicOrPartition => Some("it does not exist in the source; remove it from `topics`".to_owned()),
        code => Some(format!("the source does not describe it: {code}")),
    }
}
