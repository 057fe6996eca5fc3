//! Monotonic sums of per-channel counters, by label.
//!
//! A removed channel loses its counters, and the channels summed under `_other` change over time. Prometheus, however,
//! treats any decrease of a counter as a reset. These sums therefore accumulate the increase that each scrape finds,
//! and never decrease. They outlive their channel, so a recreated channel continues from the old value.

use std::collections::BTreeMap;
use std::sync::Arc;

use kubemq_status::traffic::TEMPORARY;

use super::{MAX_LABELED_CHANNELS, OTHER_LABEL};

/// `N` counters for the channels of one kind.
#[derive(Debug)]
pub struct Sums<const N: usize> {
    /// The sums, by label.
    by_label: BTreeMap<Arc<str>, [u64; N]>,
    /// Each channel's counters, and the scrape that last saw them. Channels with only zeros are omitted.
    last: BTreeMap<Arc<str>, ([u64; N], u64)>,
    /// The number of the current scrape.
    scrape: u64,
}

impl<const N: usize> Default for Sums<N> {
    fn default() -> Self {
        Self { by_label: BTreeMap::new(), last: BTreeMap::new(), scrape: 0 }
    }
}

impl<const N: usize> Sums<N> {
    /// Adds the increases of all existing channels, each given with its label.
    pub fn update(&mut self, channels: impl Iterator<Item = (Arc<str>, Arc<str>, [u64; N])>) {
        self.start_scrape();
        channels.for_each(|(channel, label, counters)| self.add(&channel, &label, counters));
        self.finish_scrape();
    }

    /// Starts an update in steps. One that is never finished does no harm.
    pub(super) fn start_scrape(&mut self) {
        self.scrape += 1;
    }

    /// Adds the increases of one channel.
    pub(super) fn add(&mut self, channel: &Arc<str>, label: &str, counters: [u64; N]) {
        if counters == [0; N] {
            return;
        }

        let (last, _) = self.last.insert(Arc::clone(channel), (counters, self.scrape)).unwrap_or(([0; N], 0));
        let sums = match self.by_label.get_mut(label) {
            Some(sums) => sums,
            None => self.by_label.entry(label.into()).or_insert([0; N]),
        };
        for ((sum, count), last) in sums.iter_mut().zip(counters).zip(last) {
            // A lower count means that the channel was recreated and restarted from zero.
            *sum += if count >= last { count - last } else { count };
        }
    }

    /// Forgets the channels that this scrape has not added.
    pub(super) fn finish_scrape(&mut self) {
        self.last.retain(|_, (_, scrape)| *scrape == self.scrape);

        if self.by_label.len() > 2 * MAX_LABELED_CHANNELS {
            let last = &self.last;
            self.by_label.retain(|name, _| [OTHER_LABEL, TEMPORARY].contains(&&**name) || last.contains_key(name));
        }
    }

    /// Returns the sums for a label.
    pub fn for_label(&self, by_label: &str) -> [u64; N] {
        self.by_label.get(by_label).copied().unwrap_or([0; N])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_never_decrease() {
        let mut sums = Sums::<1>::default();
        let mut update = |channels: &[(&str, &str, u64)]| {
            sums.update(channels.iter().map(|(channel, label, count)| ((*channel).into(), (*label).into(), [*count])));
            (sums.for_label("a")[0], sums.for_label(OTHER_LABEL)[0])
        };
        assert_eq!(update(&[("a", "a", 5), ("b", OTHER_LABEL, 3), ("c", OTHER_LABEL, 4)]), (5, 7));
        assert_eq!(update(&[("a", "a", 5), ("c", OTHER_LABEL, 5)]), (5, 8), "a channel was removed");
        assert_eq!(update(&[("c", "c", 6)]), (5, 8), "another channel got its own label");
        assert_eq!(update(&[("a", "a", 2), ("c", "c", 6)]), (7, 8), "a channel was recreated");
        assert_eq!(update(&[("a", "a", 2), ("c", OTHER_LABEL, 9)]), (7, 11));
    }

    #[test]
    fn labels_of_removed_channels_are_bounded() {
        let mut sums = Sums::<1>::default();
        for number in 0..3 * MAX_LABELED_CHANNELS {
            let name: Arc<str> = number.to_string().into();
            sums.update([(Arc::clone(&name), name, [1])].into_iter());
        }
        assert!(sums.by_label.len() <= 2 * MAX_LABELED_CHANNELS);
    }
}
