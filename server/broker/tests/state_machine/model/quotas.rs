//! The model of quotas. It keeps no totals, and counts everything again for each decision.

use kubemq_broker::{
    ChannelLimits, Kind, OperationError, Outcome, QuotaExceeded, QuotaLimit, QuotaUsage, SetQuota, wildcard,
};

use super::Model;

pub(super) fn covers(limits: &ChannelLimits, kind: Kind, name: &str) -> bool {
    (kind.is_stored() || kind == Kind::Exchange)
        && limits.patterns.iter().any(|pattern| wildcard::matches(pattern.as_str(), name))
}

impl Model {
    pub(super) fn set_quota(&mut self, entry: u64, change: &SetQuota) -> Outcome {
        if change.document.is_empty() {
            self.quotas.remove(&change.name);
            return Outcome::Written { revision: 0 };
        }

        self.quotas.insert(change.name, change.limits.clone());
        Outcome::Written { revision: entry }
    }

    pub(crate) fn usage(&self, limits: &ChannelLimits) -> QuotaUsage {
        let mut usage = QuotaUsage::default();

        for channel in self.channels.iter().filter(|channel| covers(limits, channel.kind, &channel.name)) {
            let delayed = self.timers.iter().filter(|timer| timer.channel == channel.id).map(|timer| timer.size);
            usage.bytes += channel.messages.iter().map(|message| message.size).chain(delayed).sum::<u64>();
            usage.channels += 1;
        }
        usage
    }

    /// Checks that a channel may exist and get `bytes` more, which may come from the channel `source`.
    pub(super) fn check_quotas(
        &self,
        kind: Kind,
        name: &str,
        bytes: u64,
        source: Option<&str>,
    ) -> Result<(), OperationError> {
        for (quota, limits) in self.quotas.iter().filter(|(_, limits)| covers(limits, kind, name)) {
            let usage = self.usage(limits);
            let grows = bytes > 0 && !source.is_some_and(|source| covers(limits, kind, source));

            if grows && limits.max_bytes.is_some_and(|max| usage.bytes + bytes > max) {
                return Err(QuotaExceeded { quota: *quota, limit: QuotaLimit::Bytes }.into());
            }
            if self.find(kind, name).is_none() && limits.max_channels.is_some_and(|max| usage.channels >= max) {
                return Err(QuotaExceeded { quota: *quota, limit: QuotaLimit::Channels }.into());
            }
        }
        Ok(())
    }
}
