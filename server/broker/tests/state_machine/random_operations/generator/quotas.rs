//! Generates the changes of quotas.

use bytes::Bytes;
use kubemq_broker::{ChannelLimits, Feature, Name, Operation, QuotaName, SetQuota};

use super::Generator;

const NAMES: [&str; 3] = ["shop", "billing", "all"];
const PATTERNS: [&str; 6] = [">", "*", "a", "b", "orders.>", "dead"];

impl Generator<'_> {
    /// Removes a quota, or sets one whose limits are close to what its channels hold.
    pub(super) fn set_quota(&mut self) -> Operation {
        if self.model.level < Feature::Quotas.level() && !self.random.once_in(4) {
            return Operation::Raise { level: Feature::Quotas.level() };
        }

        let mut limits = ChannelLimits::default();
        for _ in 0..=self.random.below(2) {
            let pattern: &&str = self.random.pick(&PATTERNS);
            limits.patterns.push(Name::new(pattern).unwrap());
        }

        let usage = self.model.usage(&limits);
        if !self.random.once_in(4) {
            limits.max_bytes = Some((usage.bytes + self.random.below(300)).saturating_sub(50));
        }
        if self.random.once_in(2) {
            limits.max_channels = Some((usage.channels + self.random.below(3)).saturating_sub(1));
        }

        let name: &&str = self.random.pick(&NAMES);
        let name = QuotaName::new(name).unwrap();
        let document = if self.random.once_in(4) { Bytes::new() } else { Bytes::from_static(b"{}") };
        Operation::SetQuota(Box::new(SetQuota { name, revision: None, document, limits }))
    }
}
