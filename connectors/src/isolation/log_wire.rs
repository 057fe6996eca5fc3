//! The arguments and results of a log reader's calls, as they pass between the processes.

use crate::mirror::{self, EncodedRecords, Partition, SourceTopic};

#[derive(prost::Message)]
pub(super) struct Offsets {
    #[prost(message, repeated, tag = 1)]
    entries: Vec<Offset>,
}

#[derive(prost::Message)]
struct Offset {
    #[prost(string, tag = 1)]
    topic: String,
    #[prost(int32, tag = 2)]
    number: i32,
    #[prost(int64, tag = 3)]
    offset: i64,
}

impl Offsets {
    pub(super) fn new(offsets: Vec<(Partition, i64)>) -> Self {
        let entries = offsets.into_iter().map(|(Partition { topic, number }, offset)| Offset { topic, number, offset });
        Self { entries: entries.collect() }
    }

    pub(super) fn into_vec(self) -> Vec<(Partition, i64)> {
        self.entries.into_iter().map(|Offset { topic, number, offset }| (Partition { topic, number }, offset)).collect()
    }
}

#[derive(prost::Message)]
pub(super) struct LogReply {
    #[prost(message, repeated, tag = 1)]
    topics: Vec<Topic>,
    #[prost(message, repeated, tag = 2)]
    batches: Vec<Batch>,
}

impl LogReply {
    pub(super) fn of_topics(topics: Vec<SourceTopic>) -> Self {
        Self { topics: convert(topics), batches: Vec::new() }
    }

    pub(super) fn of_batches(batches: Vec<mirror::Batch>) -> Self {
        Self { topics: Vec::new(), batches: convert(batches) }
    }

    pub(super) fn into_topics(self) -> Vec<SourceTopic> {
        convert(self.topics)
    }

    pub(super) fn into_batches(self) -> Vec<mirror::Batch> {
        convert(self.batches)
    }
}

fn convert<A, B: From<A>>(items: Vec<A>) -> Vec<B> {
    items.into_iter().map(B::from).collect()
}

#[derive(prost::Message)]
struct Topic {
    #[prost(string, tag = 1)]
    name: String,
    #[prost(string, tag = 2)]
    id: String,
    #[prost(message, repeated, tag = 3)]
    partitions: Vec<Bounds>,
    #[prost(string, optional, tag = 4)]
    problem: Option<String>,
}

#[derive(prost::Message)]
struct Bounds {
    #[prost(int64, optional, tag = 1)]
    start: Option<i64>,
    #[prost(int64, optional, tag = 2)]
    end: Option<i64>,
}

impl From<SourceTopic> for Topic {
    fn from(SourceTopic { name, id, partitions, problem }: SourceTopic) -> Self {
        let partitions = partitions.into_iter().map(|offsets| match offsets {
            Some(offsets) => Bounds { start: Some(offsets.start), end: Some(offsets.end) },
            None => Bounds::default(),
        });
        Self { name, id, partitions: partitions.collect(), problem }
    }
}

impl From<Topic> for SourceTopic {
    fn from(Topic { name, id, partitions, problem }: Topic) -> Self {
        let partitions = partitions.into_iter().map(|bounds| Some(bounds.start?..bounds.end?)).collect();
        Self { name, id, partitions, problem }
    }
}

#[derive(prost::Message)]
struct Batch {
    #[prost(string, tag = 1)]
    topic: String,
    #[prost(int32, tag = 2)]
    number: i32,
    #[prost(bytes = "vec", tag = 3)]
    records: Vec<u8>,
    #[prost(int64, tag = 4)]
    next_offset: i64,
    #[prost(string, optional, tag = 5)]
    problem: Option<String>,
}

impl From<mirror::Batch> for Batch {
    fn from(mirror::Batch { partition, records, next_offset, problem }: mirror::Batch) -> Self {
        Self { topic: partition.topic, number: partition.number, records: records.0, next_offset, problem }
    }
}

impl From<Batch> for mirror::Batch {
    fn from(Batch { topic, number, records, next_offset, problem }: Batch) -> Self {
        Self { partition: Partition { topic, number }, records: EncodedRecords(records), next_offset, problem }
    }
}
