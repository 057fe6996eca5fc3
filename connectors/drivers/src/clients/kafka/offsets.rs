//! Decides where a group starts in a partition, and commits its progress.
//!
//! | The group has | It starts at |
//! |---|---|
//! | a valid offset | that offset |
//! | an offset whose records were deleted | the oldest record |
//! | no offset, but offsets in other partitions of the topic | the oldest record: the partition was added later |
//! | no offset in the topic, or one beyond the end (the topic was recreated) | `initial_offset` |
//!
//! `newest` stands for the records that are newer than the binding: all of a topic that appeared later, and otherwise
//! those with a later timestamp.
//!
//! Start offsets are committed at once for the whole topic. So no later record is missed, and other members do not take
//! their partitions for added ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kubemq_connectors::Failure;
use kubemq_connectors::mirror::Baseline;
use rdkafka::consumer::{CommitMode, Consumer as _};
use rdkafka::{Offset, TopicPartitionList};

use super::consumer::{Client, Consumer, Interruption, TopicPartition};
use super::selection::Topics;
use super::{REQUEST_TIMEOUT, log};

/// The offset of the next record to consume, by partition.
pub(crate) type Offsets = BTreeMap<TopicPartition, i64>;

/// Where to start in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Start {
    Oldest,
    /// At the first record with at least this timestamp, in milliseconds.
    Time(i64),
}

impl Start {
    /// Parses the `initial_offset` setting. Returns `None` for `newest`.
    pub(crate) fn parse(text: &str) -> Result<Option<Self>, Failure> {
        match (text, text.strip_prefix("timestamp:").and_then(|time| time.parse().ok())) {
            ("newest", _) => Ok(None),
            ("oldest", _) => Ok(Some(Self::Oldest)),
            (_, Some(time @ 0..)) => Ok(Some(Self::Time(time))),
            _ => Err(Failure::permanent(format_args!(
                "`initial_offset: {text}` is not newest, oldest or timestamp:MILLISECONDS"
            ))),
        }
    }
}

/// Where a group starts in a topic in which it has no offset.
pub(crate) enum Initial {
    At(Start),
    /// At the first record that is newer than the binding.
    After(Baseline),
}

impl Initial {
    /// Returns the start in a topic. It blocks.
    fn start_in(&self, client: &Arc<Client>, topic: &str) -> Result<Start, Failure> {
        let baseline = match self {
            Self::At(start) => return Ok(*start),
            Self::After(baseline) => baseline,
        };

        let found = log::identify(client, &Topics::Named(vec![topic.to_owned()]))?.pop();
        let found = found.filter(|it| it.problem.is_none());
        let found = found.ok_or_else(|| Failure::unavailable("Kafka does not describe the topic"))?;

        Ok(if baseline.precedes(&found) { Start::Oldest } else { Start::Time(baseline.defined_at_ms.cast_signed()) })
    }
}

/// What is known about one partition.
#[derive(Clone, Copy)]
struct Known {
    committed: Option<i64>,
    /// The oldest offset and the end, if they were looked up.
    range: Option<(i64, i64)>,
}

/// Returns, for each partition of a topic, where it must start; `None` if its committed offset is valid.
fn plan(partitions: &[Known], initial: Start) -> Vec<Option<Start>> {
    let is_beyond = |known: &Known| known.committed.zip(known.range).is_some_and(|(offset, (_, end))| offset > end);
    let has_history = partitions.iter().any(|known| known.committed.is_some() && !is_beyond(known));
    let start = |known: &Known| match (known.committed, known.range) {
        _ if is_beyond(known) => Some(initial),
        (None, _) => Some(if has_history { Start::Oldest } else { initial }),
        (Some(offset), Some((oldest, _))) if offset < oldest => Some(Start::Oldest),
        (Some(_), _) => None,
    };
    partitions.iter().map(start).collect()
}

impl Consumer {
    /// Makes sure that every partition of a topic has a committed offset. With `checks_range`, it also replaces offsets
    /// that are outside their partition.
    pub(crate) async fn prepare_offsets(
        &self,
        topic: String,
        initial: Arc<Initial>,
        checks_range: bool,
    ) -> Result<(), Failure> {
        let context = format!("cannot find the start offsets in `{topic}`");
        let preparing = self.call(move |client| prepare(client, &topic, &initial, checks_range));
        preparing.await.map_err(|failure| failure.with_context(context))
    }

    /// Commits offsets, after checking that the group still has one in each of the `assigned` partitions. Kafka deletes
    /// a group's offsets with their topic, which is the only sign of a recreated topic that has already grown again.
    pub(crate) async fn commit(&self, assigned: Vec<TopicPartition>, mut offsets: Offsets) -> Result<(), Interruption> {
        let committing = self.call(move |client| {
            let existing = committed(client, &assigned)?;
            let recreated: BTreeSet<&String> =
                assigned.iter().filter(|partition| !existing.contains_key(partition)).map(|(topic, _)| topic).collect();
            offsets.retain(|(topic, _), _| !recreated.contains(topic));
            commit(client, &offsets).map(|()| recreated.is_empty())
        });
        if committing.await? { Ok(()) } else { Err(Interruption::InvalidOffset) }
    }
}

fn prepare(client: &Arc<Client>, topic: &str, initial: &Initial, checks_range: bool) -> Result<(), Failure> {
    let metadata = client.fetch_metadata(Some(topic), REQUEST_TIMEOUT).map_err(Failure::unavailable)?;
    let described = || metadata.topics().iter().flat_map(|topic| topic.partitions());
    let all: Vec<TopicPartition> = described().map(|partition| (topic.to_owned(), partition.id())).collect();
    let online = described().filter(|partition| partition.leader() >= 0);
    let online: Vec<TopicPartition> = online.map(|partition| (topic.to_owned(), partition.id())).collect();
    let committed = committed(client, &all)?;
    if !checks_range && committed.len() == all.len() {
        return Ok(());
    }

    let initial = initial.start_in(client, topic)?;
    let oldest = look_up(client, &online, Offset::Beginning)?;
    let ends = look_up(client, &online, Offset::End)?;
    let at_time = match initial {
        Start::Time(time) => look_up(client, &online, Offset::Offset(time))?,
        Start::Oldest => Offsets::new(),
    };
    let known = |partition| Known {
        committed: committed.get(partition).copied(),
        range: oldest.get(partition).copied().zip(ends.get(partition).copied()).filter(|_| checks_range),
    };
    let mut starts = Offsets::new();
    for (partition, start) in all.iter().zip(plan(&all.iter().map(known).collect::<Vec<_>>(), initial)) {
        let offset = match start {
            None => continue,
            // Do not wait for a partition without a leader. If 0 turns out to be deleted, it is corrected then.
            Some(Start::Oldest) => oldest.get(partition).or(Some(&0)),
            Some(Start::Time(_)) => at_time.get(partition).or(ends.get(partition)),
        };
        let offset =
            *offset.ok_or_else(|| Failure::unavailable(format_args!("partition {} has no leader", partition.1)))?;
        if let Some(wanted) = committed.get(partition) {
            let partition = partition.1;
            tracing::warn!(
                topic,
                partition,
                wanted,
                offset,
                "Kafka no longer has the next records; continuing at another offset"
            );
        }
        starts.insert(partition.clone(), offset);
    }
    commit(client, &starts)
}

fn list<'a>(entries: impl Iterator<Item = (&'a TopicPartition, Offset)>) -> Result<TopicPartitionList, Failure> {
    let mut list = TopicPartitionList::new();
    for ((topic, partition), offset) in entries {
        list.add_partition(topic, *partition).set_offset(offset).map_err(Failure::unavailable)?;
    }
    Ok(list)
}

/// Returns the entries of a response that have an offset.
fn offsets(list: &TopicPartitionList) -> Result<Offsets, Failure> {
    let mut offsets = Offsets::new();
    for entry in list.elements() {
        entry.error().map_err(Failure::unavailable)?;
        if let Offset::Offset(offset) = entry.offset() {
            offsets.insert((entry.topic().to_owned(), entry.partition()), offset);
        }
    }
    Ok(offsets)
}

fn committed(client: &Client, partitions: &[TopicPartition]) -> Result<Offsets, Failure> {
    if partitions.is_empty() {
        return Ok(Offsets::new());
    }
    let request = list(partitions.iter().map(|partition| (partition, Offset::Invalid)))?;
    offsets(&client.committed_offsets(request, REQUEST_TIMEOUT).map_err(Failure::unavailable)?)
}

/// Looks up the offsets at a time, which the protocol also uses for the two ends of a partition.
fn look_up(client: &Client, partitions: &[TopicPartition], time: Offset) -> Result<Offsets, Failure> {
    if partitions.is_empty() {
        return Ok(Offsets::new());
    }
    let request = list(partitions.iter().map(|partition| (partition, time)))?;
    offsets(&client.offsets_for_times(request, REQUEST_TIMEOUT).map_err(Failure::unavailable)?)
}

fn commit(client: &Client, offsets: &Offsets) -> Result<(), Failure> {
    if offsets.is_empty() {
        return Ok(());
    }
    let request = list(offsets.iter().map(|(partition, offset)| (partition, Offset::Offset(*offset))))?;
    client.commit(&request, CommitMode::Sync).map_err(Failure::unavailable)
}

#[cfg(test)]
mod tests {
    use super::Start::Oldest;
    use super::*;

    const INITIAL: Start = Start::Time(7);

    #[test]
    fn each_partition_starts_where_the_table_says() {
        let table = [
            ("new group", [None, None], [Some(INITIAL), Some(INITIAL)]),
            ("valid offsets", [Some(10), Some(20)], [None, None]),
            ("added partition", [Some(15), None], [None, Some(Oldest)]),
            ("deleted records", [Some(9), Some(15)], [Some(Oldest), None]),
            ("recreated topic", [Some(21), None], [Some(INITIAL), Some(INITIAL)]),
        ];
        for (case, committed, starts) in table {
            let known = committed.map(|committed| Known { committed, range: Some((10, 20)) });
            assert_eq!(plan(&known, INITIAL), starts, "{case}");
        }
    }
}
