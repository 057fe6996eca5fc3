//! All quotas with their usage. Each has a slot, and each channel knows the slots of its quotas, so that a send matches
//! no patterns. Slots differ between nodes, so no outcome may depend on them.

use crate::limits::MAX_QUOTAS;
use crate::quota::{Quota, QuotaExceeded, QuotaName, QuotaUsage};

const _: () = assert!(MAX_QUOTAS <= u128::BITS as usize, "each slot needs a bit");

/// A set of slots. It is kept as bytes because the alignment of a `u128` would enlarge every channel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct QuotaSet([u8; 16]);

impl QuotaSet {
    fn from_bits(bits: u128) -> Self {
        Self(bits.to_le_bytes())
    }

    fn bits(self) -> u128 {
        u128::from_le_bytes(self.0)
    }

    pub(crate) fn of(slot: usize) -> Self {
        Self::from_bits(1 << slot)
    }

    pub(crate) fn is_empty(self) -> bool {
        self.bits() == 0
    }

    pub(crate) fn contains(self, slot: usize) -> bool {
        self.bits() & (1 << slot) != 0
    }

    pub(crate) fn with(self, other: Self) -> Self {
        Self::from_bits(self.bits() | other.bits())
    }

    pub(crate) fn without(self, other: Self) -> Self {
        Self::from_bits(self.bits() & !other.bits())
    }

    fn slots(self) -> impl Iterator<Item = usize> {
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

/// The quotas by slot. The last slot is never free.
#[derive(Clone, Debug, Default)]
pub(crate) struct QuotaTable(Vec<Option<Quota>>);

impl QuotaTable {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, &Quota)> {
        self.0.iter().enumerate().filter_map(|(slot, quota)| Some((slot, quota.as_ref()?)))
    }

    pub(crate) fn get(&self, slot: usize) -> Option<&Quota> {
        self.0.get(slot)?.as_ref()
    }

    /// Returns the slot that a quota has, or else a free one.
    pub(crate) fn slot_for(&self, name: QuotaName) -> Option<usize> {
        match self.iter().find(|(_, quota)| quota.name == name) {
            Some((slot, _)) => Some(slot),
            None => (0..MAX_QUOTAS).find(|slot| self.get(*slot).is_none()),
        }
    }

    pub(crate) fn set(&mut self, slot: usize, quota: Option<Quota>) {
        self.0.resize(self.0.len().max(slot + 1), None);
        self.0[slot] = quota;

        while self.0.last().is_some_and(Option::is_none) {
            self.0.pop();
        }
    }

    /// Returns the quotas whose patterns match a name.
    pub(crate) fn matching(&self, channel: &str) -> QuotaSet {
        let covering = self.iter().filter(|(_, quota)| quota.limits.covers(channel));

        covering.map(|(slot, _)| QuotaSet::of(slot)).fold(QuotaSet::default(), QuotaSet::with)
    }

    /// Updates the quotas of a channel whose usage changed from `before` to `after`.
    #[inline]
    pub(crate) fn replace(&mut self, quotas: QuotaSet, before: QuotaUsage, after: QuotaUsage) {
        for slot in quotas.slots() {
            if let Some(Some(quota)) = self.0.get_mut(slot) {
                quota.usage.replace(before, after);
            }
        }
    }

    /// Returns the least that one of these quotas has left of its `max_bytes` for each of its channels.
    pub(crate) fn free_bytes_per_channel(&self, quotas: QuotaSet) -> Option<u64> {
        let shares = quotas.slots().filter_map(|slot| {
            let quota = self.get(slot)?;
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
