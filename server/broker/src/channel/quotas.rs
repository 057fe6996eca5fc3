//! What a channel counts against its quotas.

use super::Channel;
use crate::quota::QuotaUsage;
use crate::quota_table::QuotaSet;

impl Channel {
    #[inline]
    pub(crate) fn quotas(&self) -> QuotaSet {
        self.rare.as_ref().map_or(QuotaSet::default(), |rare| rare.quotas)
    }

    pub(crate) fn set_quotas(&mut self, quotas: QuotaSet) {
        if quotas != self.quotas() {
            self.rare.get_or_insert_default().quotas = quotas;
        }
    }

    /// Returns what the channel counts against each of its quotas. A partition's events count in its topic.
    #[inline]
    pub(crate) fn quota_usage(&self) -> QuotaUsage {
        let Some(rare) = &self.rare else { return QuotaUsage::default() };
        if self.is_partition() {
            return QuotaUsage { bytes: 0, channels: 1 };
        }

        let stored = self.packs().stored_bytes().saturating_add(self.unpacked_stored_bytes());
        QuotaUsage { bytes: stored.saturating_add(rare.delayed_bytes), channels: 1 }
    }

    pub(crate) fn add_delayed_bytes(&mut self, bytes: u32) {
        let rare = self.rare.get_or_insert_default();
        rare.delayed_bytes = rare.delayed_bytes.saturating_add(bytes.into());
    }

    /// Counts a message that is no longer delayed.
    pub(crate) fn count_delay_ended(&mut self, bytes: u32) {
        self.totals.delayed = self.totals.delayed.saturating_sub(1);

        if let Some(rare) = &mut self.rare {
            rare.delayed_bytes = rare.delayed_bytes.saturating_sub(bytes.into());
        }
    }
}
