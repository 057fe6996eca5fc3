//! The sizes of a channel that operators see.

use kubemq_broker::{Channel, Partition};

/// The size of a channel's or a partition's messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// Their size before compression.
    pub original: u64,
    /// Their size in the log.
    pub stored: u64,
    /// Their size in the bucket. For a partition it is 0, and `stored` includes it.
    pub offloaded: u64,
    /// The original size of those that are not packed.
    pub unpacked: u64,
}

impl Sizes {
    /// Measures a channel. A pack counts as stored until all its events are gone.
    #[must_use]
    pub fn of(channel: &Channel) -> Self {
        let stored = channel.packs().stored_bytes().saturating_add(channel.unpacked_stored_bytes());

        Self {
            original: channel.waiting_bytes(),
            stored,
            offloaded: channel.packs().offloaded_bytes(),
            unpacked: channel.unpacked_bytes(),
        }
    }

    /// Estimates a partition's share of its topic. An empty record counts as one byte.
    pub fn of_partition(partition: &Partition<'_>) -> Self {
        let mut sizes = Self::default();

        for (channel, sequences) in partition.extents() {
            // Aborted records leave gaps.
            let first = sequences.start.max(channel.first_unpacked()).min(sequences.end);
            let count = channel.waiting_after(first - 1).saturating_sub(channel.waiting_after(sequences.end - 1));
            let share_of = |bytes: u64| {
                let share = (u128::from(bytes) * u128::from(count)).div_ceil(channel.unpacked_count().max(1).into());
                u64::try_from(share).unwrap_or(u64::MAX).max(count)
            };
            let unpacked = share_of(channel.unpacked_bytes());
            let packed = channel.packs().size_of(sequences);

            sizes.add(Self {
                original: packed.bytes.saturating_add(unpacked),
                stored: packed.stored.saturating_add(share_of(channel.unpacked_stored_bytes())),
                offloaded: 0,
                unpacked,
            });
        }
        sizes
    }

    /// Adds the sizes of other messages.
    pub fn add(&mut self, other: Self) {
        self.original = self.original.saturating_add(other.original);
        self.stored = self.stored.saturating_add(other.stored);
        self.offloaded = self.offloaded.saturating_add(other.offloaded);
        self.unpacked = self.unpacked.saturating_add(other.unpacked);
    }
}
