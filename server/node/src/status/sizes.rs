//! The sizes of a channel that operators see.

use kubemq_broker::{Channel, Partition};

/// The size of a channel's or a partition's messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// Their size before compression.
    pub original: u64,
    /// Their size in the log.
    pub stored: u64,
    /// The size of those that are not packed, which counts toward both other figures.
    pub unpacked: u64,
}

impl Sizes {
    /// Measures a channel. A pack counts as stored until all its events are gone.
    #[must_use]
    pub fn of(channel: &Channel) -> Self {
        let unpacked = channel.unpacked_bytes();

        Self { original: channel.waiting_bytes(), stored: channel.pack_bytes().saturating_add(unpacked), unpacked }
    }

    /// Estimates a partition's share of its topic. An empty record counts as one byte.
    pub(crate) fn of_partition(partition: &Partition<'_>) -> Self {
        let mut sizes = Self::default();

        for (channel, sequences) in partition.extents() {
            // Aborted records leave gaps.
            let first = sequences.start.max(channel.first_unpacked()).min(sequences.end);
            let count = channel.waiting_after(first - 1).saturating_sub(channel.waiting_after(sequences.end - 1));
            let scaled = u128::from(channel.unpacked_bytes()) * u128::from(count);
            let unpacked = scaled.div_ceil(channel.unpacked_count().max(1).into());
            let unpacked = u64::try_from(unpacked).unwrap_or(u64::MAX).max(count);
            let packed = channel.packed_size_of(sequences);

            sizes.add(Self {
                original: packed.bytes.saturating_add(unpacked),
                stored: packed.stored.saturating_add(unpacked),
                unpacked,
            });
        }
        sizes
    }

    /// Adds the sizes of other messages.
    pub fn add(&mut self, other: Self) {
        self.original = self.original.saturating_add(other.original);
        self.stored = self.stored.saturating_add(other.stored);
        self.unpacked = self.unpacked.saturating_add(other.unpacked);
    }
}
