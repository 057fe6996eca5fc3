//! Leader epochs, by which a consumer notices that records which it has read are lost (KIP-320).
//!
//! Only a restore or a recovery starts an epoch. Before the first, the epoch is 0.
//!
//! Some clients follow a new leader only if the epoch rises. So Metadata announces the epoch plus the number of
//! `LeaderChanges` in it. All of those numbers stand for the same epoch: none ends at an offset.
//!
//! A topic that is deleted and created again reuses its offsets too. So each topic adds its
//! [generation](kubemq_broker::KafkaView::topic_generation) to all of these numbers. To a consumer of the earlier
//! topic, its epoch then seems to have ended at the first record of the new one.

use kubemq_broker::{ChannelId, Document, Documents, State};
use kubemq_formats::topics::{EPOCH_PREFIX, LEADER_CHANGES};
use serde::{Deserialize, Serialize};

use super::{ErrorCode, KafkaResult};

/// The start of 2025. Epochs count the seconds since then, because a backup does not know how often it was restored.
const TIME_ORIGIN_SECONDS: i64 = 1_735_689_600;

/// Where an epoch ends in a partition. Both fields are -1 for an unknown epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEnd {
    /// The latest epoch that is not after the requested one.
    pub epoch: i32,
    /// The offset after its last record.
    pub offset: i64,
}

/// How often the leader or the reachable brokers have changed within an epoch. The count rises at most once a second, so
/// it does not reach the epoch of a later restore.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct LeaderChanges {
    epoch: i32,
    count: i32,
}

impl LeaderChanges {
    /// Returns the changes in the current epoch.
    pub(crate) fn read(documents: &Documents, epochs: &LeaderEpochs) -> Self {
        let epoch = epochs.current;
        let saved = documents.get(LEADER_CHANGES).and_then(|document| serde_json::from_slice(&document.value).ok());

        saved.filter(|saved: &Self| saved.epoch == epoch).unwrap_or(Self { epoch, count: 0 })
    }

    pub(crate) fn incremented(self) -> Self {
        Self { count: self.count.saturating_add(1), ..self }
    }

    /// Returns the number that Metadata announces as the leader epoch.
    pub(crate) fn announced(self) -> i32 {
        self.epoch.saturating_add(self.count)
    }
}

/// The epoch of one topic.
#[derive(Clone, Copy)]
pub(crate) struct TopicEpoch {
    /// What the topic adds to the cluster's numbers.
    pub generation: i32,
    /// The epoch of its records.
    pub(crate) current: i32,
    /// The lowest number that a client may take for the current epoch.
    min_known: i32,
}

impl TopicEpoch {
    /// Rejects a client that takes an earlier epoch for the current one, which makes it check its position. A later
    /// epoch is from another cluster at this address. It is accepted, because its client would retry forever.
    pub(crate) fn check(self, known: Option<i32>) -> KafkaResult<()> {
        if known.is_some_and(|known| known < self.min_known) {
            return Err(ErrorCode::FencedLeaderEpoch.because("the leader epoch has changed; refresh the metadata"));
        }
        Ok(())
    }
}

/// The epochs of a cluster.
pub(crate) struct LeaderEpochs {
    /// The first entry and the number of each epoch after 0, in ascending order.
    starts: Vec<(u64, i32)>,
    pub(crate) current: i32,
}

impl LeaderEpochs {
    pub(crate) fn read(documents: &Documents) -> Self {
        let starts = documents.list(EPOCH_PREFIX).map(|(_, document)| (document.revision, number_by_time(document)));

        Self::new(starts.collect())
    }

    fn new(mut starts: Vec<(u64, i32)>) -> Self {
        starts.sort_unstable();

        // Epochs rise even if the clock does not.
        let mut last = 0_i32;
        for (_, epoch) in &mut starts {
            last = last.saturating_add(1).max(*epoch);
            *epoch = last;
        }

        Self { starts, current: last }
    }

    /// Returns the epoch of a topic.
    pub(crate) fn of_topic(&self, state: &State, topic: ChannelId) -> TopicEpoch {
        let generation = i32::try_from(state.kafka().topic_generation(topic)).unwrap_or(i32::MAX);

        self.of_generation(generation, || LeaderChanges::read(state.documents(), self))
    }

    fn of_generation(&self, generation: i32, changes: impl FnOnce() -> LeaderChanges) -> TopicEpoch {
        let current = self.current.saturating_add(generation);
        // Any lower number may have been announced for an earlier topic of the same name.
        let min_known = if generation == 0 { current } else { changes().announced().saturating_add(generation) };

        TopicEpoch { generation, current, min_known }
    }

    /// Returns the epoch in which a log entry was written.
    pub(crate) fn of_entry(&self, entry: u64) -> i32 {
        self.starts.iter().rfind(|(start, _)| *start <= entry).map_or(0, |(_, epoch)| *epoch)
    }

    /// Returns the latest epoch up to `wanted`, and the entry at which it ended, if it has. Returns `None` if no such
    /// number was announced.
    pub(crate) fn find(&self, wanted: i32, changes: LeaderChanges) -> Option<(i32, Option<u64>)> {
        debug_assert!(self.starts.is_sorted_by_key(|(_, epoch)| *epoch), "a later epoch has a lower number");

        let (earlier, later) = self.starts.split_at(self.starts.partition_point(|(_, epoch)| *epoch <= wanted));
        let epoch = earlier.last().map_or(0, |(_, epoch)| *epoch);
        let end = later.first().map(|(entry, _)| *entry);

        (0..=changes.announced()).contains(&wanted).then_some((epoch, end))
    }
}

fn number_by_time(document: &Document) -> i32 {
    let seconds: i64 = serde_json::from_slice(&document.value).unwrap_or(0);

    i32::try_from(seconds.saturating_sub(TIME_ORIGIN_SECONDS)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_epoch_fences_no_client() {
        let epochs = LeaderEpochs::new(Vec::new());

        assert_eq!((epochs.current, epochs.find(0, LeaderChanges::default())), (0, Some((0, None))));
        let topic = epochs.of_generation(0, LeaderChanges::default);
        assert!([None, Some(0), Some(7)].into_iter().all(|known| topic.check(known).is_ok()));
    }

    #[test]
    fn a_recreated_topic_fences_every_number_that_its_predecessor_had() {
        let epochs = LeaderEpochs::new(Vec::new());
        let changes = || LeaderChanges { epoch: 0, count: 5 };
        assert!(epochs.of_generation(0, changes).check(Some(0)).is_ok());

        let recreated = epochs.of_generation(1, changes);
        assert_eq!(recreated.current, 1);
        assert_eq!([0, 5, 6].map(|known| recreated.check(Some(known)).is_ok()), [false, false, true]);
    }

    #[test]
    fn epochs_rise_and_a_lost_one_ends_with_its_predecessor() {
        let epochs = LeaderEpochs::new(vec![(20, 50), (10, 100)]);

        assert_eq!(epochs.current, 101);
        assert_eq!([9, 10, 19, 20].map(|entry| epochs.of_entry(entry)), [0, 100, 100, 101]);
        assert!(epochs.of_generation(0, LeaderChanges::default).check(Some(100)).is_err());
        assert_eq!(
            [-1, 99, 100, 101, 103, 104].map(|wanted| epochs.find(wanted, LeaderChanges { epoch: 101, count: 2 })),
            [None, Some((0, Some(10))), Some((100, Some(20))), Some((101, None)), Some((101, None)), None]
        );
    }
}
