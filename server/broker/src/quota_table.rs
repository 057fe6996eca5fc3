//! All quotas with their usage. Each has a slot, and each channel knows the slots of its quotas, so that a send matches
//! no patterns. Slots differ between nodes, so no outcome may depend on them.

use std::sync::Arc;

use crate::limits::MAX_QUOTAS;
use crate::quota::{Quota, QuotaExceeded, QuotaName, QuotaUsage};
use crate::wildcard::PatternIndex;

const _: () = assert!(MAX_QUOTAS <= u128::BITS as usize, "each slot needs a bit");

/// A set of slots of quotas. It is kept as bytes because the alignment of a `u128` would enlarge every channel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuotaSet([u8; 16]);

impl QuotaSet {
    fn from_bits(bits: u128) -> Self {
        Self(bits.to_le_bytes())
    }

    fn bits(self) -> u128 {
        u128::from_le_bytes(self.0)
    }

    /// Returns the set of one slot, which is below [`MAX_QUOTAS`].
    #[inline]
    #[must_use]
    pub fn of(slot: usize) -> Self {
        Self::from_bits(1 << slot)
    }

    /// Returns whether it has no slot.
    #[inline]
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.bits() == 0
    }

    pub(crate) fn contains(self, slot: usize) -> bool {
        self.bits() & (1 << slot) != 0
    }

    /// Returns the union.
    #[inline]
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        Self::from_bits(self.bits() | other.bits())
    }

    /// Returns the difference.
    #[inline]
    #[must_use]
    pub fn without(self, other: Self) -> Self {
        Self::from_bits(self.bits() & !other.bits())
    }

    /// Returns the slots in ascending order.
    pub fn slots(self) -> impl Iterator<Item = usize> {
        let mut rest = self.bits();

        std::iter::from_fn(move || {
            let slot = rest.trailing_zeros() as usize;
            rest &= rest.checked_sub(1)?;
            Some(slot)
        })
    }
}

/// What an operation would add to some quotas.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Growth {
    pub(crate) quotas: QuotaSet,
    pub(crate) added: QuotaUsage,
}

/// The quotas by slot, and by pattern.
#[derive(Clone, Debug, Default)]
pub(crate) struct QuotaTable {
    /// The last slot is never free.
    slots: Vec<Option<Quota>>,
    /// The slot of each pattern. Snapshots share it.
    patterns: Arc<PatternIndex<usize>>,
}

impl QuotaTable {
    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, &Quota)> {
        self.slots.iter().enumerate().filter_map(|(slot, quota)| Some((slot, quota.as_ref()?)))
    }

    pub(crate) fn get(&self, slot: usize) -> Option<&Quota> {
        self.slots.get(slot)?.as_ref()
    }

    /// Returns the slot that a quota has, or else a free one.
    pub(crate) fn slot_for(&self, name: QuotaName) -> Option<usize> {
        match self.iter().find(|(_, quota)| quota.name == name) {
            Some((slot, _)) => Some(slot),
            None => (0..MAX_QUOTAS).find(|slot| self.get(*slot).is_none()),
        }
    }

    pub(crate) fn set(&mut self, slot: usize, quota: Option<Quota>) {
        self.slots.resize(self.slots.len().max(slot + 1), None);

        let patterns = Arc::make_mut(&mut self.patterns);
        for pattern in self.slots[slot].iter().flat_map(|old| &old.limits.patterns) {
            patterns.remove(pattern.as_str(), |it| *it == slot);
        }
        for pattern in quota.iter().flat_map(|new| &new.limits.patterns) {
            patterns.insert(pattern.as_str(), slot);
        }
        self.slots[slot] = quota;

        while self.slots.last().is_some_and(Option::is_none) {
            self.slots.pop();
        }
    }

    /// Returns the quotas whose patterns match a name.
    pub(crate) fn matching(&self, channel: &str) -> QuotaSet {
        self.patterns.matching(channel).map(|slot| QuotaSet::of(*slot)).fold(QuotaSet::default(), QuotaSet::with)
    }

    /// Returns the quotas of a set.
    pub(crate) fn select(&self, quotas: QuotaSet) -> impl Iterator<Item = &Quota> {
        quotas.slots().filter_map(|slot| self.get(slot))
    }

    /// Updates the quotas of a channel whose usage changed from `before` to `after`.
    #[inline]
    pub(crate) fn replace(&mut self, quotas: QuotaSet, before: QuotaUsage, after: QuotaUsage) {
        for slot in quotas.slots() {
            if let Some(Some(quota)) = self.slots.get_mut(slot) {
                quota.usage.replace(before, after);
            }
        }
    }

    /// Returns the least that one of these quotas has left of its `max_bytes` for each of its channels.
    pub(crate) fn free_bytes_per_channel(&self, quotas: QuotaSet) -> Option<u64> {
        let shares = self.select(quotas).filter_map(|quota| {
            quota.limits.max_bytes?.saturating_sub(quota.usage.bytes).checked_div(quota.usage.channels)
        });
        shares.min()
    }

    /// Checks that all of `growths` fit together. Of several exceeded quotas, the error names the first by name.
    pub(crate) fn check(&self, growths: &[Growth]) -> Result<(), QuotaExceeded> {
        self.check_after(&[], growths)
    }

    /// Like [`Self::check`], but as if `earlier` had been added already.
    pub(crate) fn check_after(&self, earlier: &[Growth], growths: &[Growth]) -> Result<(), QuotaExceeded> {
        let affected = growths.iter().map(|growth| growth.quotas).fold(QuotaSet::default(), QuotaSet::with);

        let exceeded = affected.slots().filter_map(|slot| {
            let quota = self.get(slot)?;
            quota.exceeded_by(grown(quota.usage, earlier, slot), grown(QuotaUsage::default(), growths, slot))
        });
        exceeded.min().map_or(Ok(()), Err)
    }
}

/// Adds those of `growths` that concern a slot.
fn grown(mut usage: QuotaUsage, growths: &[Growth], slot: usize) -> QuotaUsage {
    for growth in growths.iter().filter(|growth| growth.quotas.contains(slot)) {
        usage.replace(QuotaUsage::default(), growth.added);
    }
    usage
}
