//! What an events-store channel has in addition when it serves as a Kafka topic, or as a partition of one.
//!
//! A topic with one partition is just its channel. With several, each event is indexed twice: in the topic's channel
//! `T`, and in the channel `T~p` of its partition, whose sequences are the offsets that Kafka clients expect.

use std::collections::BTreeMap;

use crate::name::ChannelId;
use crate::operation::BatchCodec;
use crate::pending_offsets::{Commit, PendingOffsets};
use crate::reference::Reference;
use crate::time_index::{Span, TimeIndex};

/// Memory used per commit, including its share of the tree nodes but excluding its texts.
const COMMIT_BYTES: u64 = 80;
/// Memory used by the cursor beside a commit, with a name of typical length.
const COMMIT_CURSOR_BYTES: u64 = 96;

/// How a channel relates to the partitions of its topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Layout {
    /// The channel is a topic, and its only partition.
    #[default]
    Single,
    /// The channel is a topic with several partitions.
    Partitioned {
        /// The first sequence that is indexed in a partition channel. Earlier events belong to partition 0.
        split: u64,
        partitions: Vec<ChannelId>,
    },
    /// The channel is a partition of this topic.
    PartitionOf(ChannelId),
}

/// The first record that an open transaction has in a channel.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FirstRecord {
    pub(crate) producer: u64,
    pub(crate) body: Reference,
}

/// The last batch that a producer sent compressed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CompressedBatch {
    pub(crate) codec: BatchCodec,
    /// The sequence after its last record.
    pub(crate) end: u64,
}

/// An estimate of how much less of the log a channel's unpacked events take because batches are stored whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Savings {
    pub(crate) parts: u64,
    pub(crate) bytes: u64,
}

/// The Kafka-specific state of a channel that is a topic or a partition.
#[derive(Clone, Debug, Default)]
pub(crate) struct TopicState {
    pub(crate) layout: Layout,
    /// Whether the topic accepts only copies. It is never set in a partition channel.
    pub(crate) is_mirror: bool,
    pub(crate) times: TimeIndex,
    pub(crate) last_compressed: Option<CompressedBatch>,
    pub(crate) savings: Savings,
    /// The first record of each open transaction, by its sequence.
    pub(crate) open: BTreeMap<u64, FirstRecord>,
    /// The sequence below which events were trimmed. `None` until records are aborted or sequences are skipped.
    pub(crate) start: Option<u64>,
    /// When records were last aborted or skipped, in nanoseconds. Older protocol levels do not record it.
    pub(crate) last_gap_at: Option<u64>,
    pub(crate) pending: PendingOffsets,
    /// By group.
    commits: BTreeMap<Box<str>, Commit>,
    commit_bytes: u64,
}

impl TopicState {
    /// Returns the state of a channel whose next event has this sequence.
    pub(crate) fn starting_at(start: u64) -> Self {
        Self { times: TimeIndex { start, ..TimeIndex::default() }, ..Self::default() }
    }

    pub(crate) fn commits(&self) -> &BTreeMap<Box<str>, Commit> {
        &self.commits
    }

    pub(crate) fn set_commit(&mut self, group: &str, commit: Commit) {
        self.remove_commit(group);
        self.commit_bytes += commit_bytes(group, &commit);
        self.commits.insert(group.into(), commit);
    }

    pub(crate) fn remove_commit(&mut self, group: &str) -> Option<Commit> {
        self.commits.remove(group).inspect(|commit| self.commit_bytes -= commit_bytes(group, commit))
    }

    /// Estimates the memory of the commits with their cursors, including the pending ones.
    pub(crate) fn offset_bytes(&self) -> u64 {
        self.commit_bytes + self.commits.len() as u64 * COMMIT_CURSOR_BYTES + self.pending.index_bytes()
    }

    /// Returns the memory used.
    pub(crate) fn index_bytes(&self) -> u64 {
        let partitions = match &self.layout {
            Layout::Partitioned { partitions, .. } => size_of_val(partitions.as_slice()),
            Layout::Single | Layout::PartitionOf(_) => 0,
        };
        let lists = partitions + self.times.spans.len() * size_of::<Span>();

        (size_of::<Self>() + lists) as u64 + self.commit_bytes + self.pending.index_bytes()
    }
}

fn commit_bytes(group: &str, commit: &Commit) -> u64 {
    COMMIT_BYTES + (group.len() + commit.metadata.len()) as u64
}

/// Returns what a group's first commit adds to [`TopicState::offset_bytes`].
pub(crate) fn new_offset_bytes(group: &str, metadata: &str) -> u64 {
    COMMIT_BYTES + COMMIT_CURSOR_BYTES + (group.len() + metadata.len()) as u64
}
