//! Reports the [leader epoch](crate::session::types::epochs), and where earlier ones ended.

use kubemq_broker::ChannelId;
use kubemq_broker::limits::MIN_RESTORE_GAP;

use super::fetch::KafkaReader;
use super::{locate, signed, storage_error};
use crate::session::types::epochs::{EpochEnd, LeaderChanges, LeaderEpochs};
use crate::session::types::{CommittedOffset, ErrorCode, KafkaResult, TopicPartition};

impl KafkaReader<'_> {
    /// Returns the leader epoch of a topic's records. It is -1 for an unknown topic.
    #[must_use]
    pub fn leader_epoch(self, topic: &str) -> i32 {
        self.kafka.read(|state| {
            state
                .kafka()
                .topic(topic)
                .map_or(-1, |it| LeaderEpochs::read(state.documents()).of_topic(state, it.id()).current)
        })
    }

    /// Returns the cluster's leader epoch for Metadata, which also rises when clients may have to move to another broker.
    /// Each topic adds its generation.
    #[must_use]
    pub fn announced_epoch(self) -> i32 {
        self.leader_changes(&self.epochs()).announced()
    }

    /// Returns the epoch with which a consumer that starts at a committed offset notices that offsets are reused later.
    ///
    /// An offset beyond the partition's end gets -1, so that the consumer applies its reset policy and sees no truncation.
    #[must_use]
    pub fn committed_epoch(self, commit: &CommittedOffset) -> i32 {
        let end =
            self.kafka.read(|state| locate(state, &commit.at).map(|located| signed(located.partition.offsets().end)));

        if end.is_ok_and(|end| (0..=end).contains(&commit.offset)) { self.leader_epoch(&commit.at.topic) } else { -1 }
    }

    /// Looks up where epochs end. Each query has a partition, the epoch, and the one that the client takes for current.
    pub async fn epoch_ends(self, queries: &[(TopicPartition, i32, Option<i32>)]) -> Vec<KafkaResult<EpochEnd>> {
        let mut allowed: Vec<_> = queries.iter().map(|(at, ..)| self.kafka.check_visible(&at.topic)).collect();

        // A consumer would take the end of a lagging follower for a truncation.
        if allowed.iter().any(Result::is_ok)
            && let Err(error) = self.kafka.barrier(ErrorCode::NotLeaderOrFollower).await
        {
            allowed.iter_mut().filter(|it| it.is_ok()).for_each(|it| *it = Err(error.clone()));
        }

        let epochs = self.epochs();
        let mut ends = Vec::with_capacity(queries.len());
        for ((at, wanted, known), allowed) in queries.iter().zip(allowed) {
            ends.push(match allowed {
                Ok(()) => self.epoch_end(&epochs, at, *wanted, *known).await,
                Err(error) => Err(error),
            });
        }
        ends
    }

    pub(super) fn epochs(self) -> LeaderEpochs {
        self.kafka.read(|state| LeaderEpochs::read(state.documents()))
    }

    fn leader_changes(self, epochs: &LeaderEpochs) -> LeaderChanges {
        self.kafka.read(|state| LeaderChanges::read(state.documents(), epochs))
    }

    async fn epoch_end(
        self,
        epochs: &LeaderEpochs,
        at: &TopicPartition,
        wanted: i32,
        known: Option<i32>,
    ) -> KafkaResult<EpochEnd> {
        let (topic, offsets, extents) = self.kafka.read(|state| {
            locate(state, at).map(|located| {
                let extents = located.partition.extents().map(|(channel, sequences)| (channel.id(), sequences.end));
                (epochs.of_topic(state, located.topic.id()), located.partition.offsets(), extents.collect::<Vec<_>>())
            })
        })?;
        topic.check(known)?;

        // Such an epoch is that of an earlier topic of this name.
        if (0..topic.generation).contains(&wanted) {
            return Ok(EpochEnd { epoch: wanted, offset: signed(offsets.start) });
        }

        let in_cluster = wanted.saturating_sub(topic.generation);
        let Some((epoch, ended_at)) = epochs.find(in_cluster, self.leader_changes(epochs)) else {
            return Ok(EpochEnd { epoch: -1, offset: -1 });
        };
        let epoch = epoch.saturating_add(topic.generation);
        let next = signed(offsets.end);
        let Some(entry) = ended_at else { return Ok(EpochEnd { epoch, offset: next }) };

        for (channel, end) in extents {
            let first = self.kafka.service.messages.index().first_from_body(channel, entry, 0).await;
            let first = first.map_err(|error| storage_error(&error))?;
            let first = self.before_restore_gap(channel, first).await?;
            if first < end {
                return Ok(EpochEnd { epoch, offset: signed(first) - 1 });
            }
        }
        Ok(EpochEnd { epoch, offset: next })
    }

    /// Returns where the gap of a restore starts, if one ends at `sequence`. A consumer whose position is in that gap has
    /// read records that are lost, and learns so from the epoch's end.
    async fn before_restore_gap(self, channel: ChannelId, sequence: u64) -> KafkaResult<u64> {
        if sequence <= MIN_RESTORE_GAP {
            return Ok(sequence);
        }

        let service = &self.kafka.service;
        let before = service.messages.index().messages(channel, sequence - 1, true, 1).await;
        let last = before.map_err(|error| storage_error(&error))?.pop();
        let start = last.map(|last| last.sequence + 1).or_else(|| service.messages.events().start(channel));

        Ok(start.filter(|start| start + MIN_RESTORE_GAP <= sequence).unwrap_or(sequence))
    }
}
