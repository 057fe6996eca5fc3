//! Sets quotas, and checks operations against them. A snapshot holds only their limits: the usage is counted again from
//! the channels.

use std::sync::Arc;

use bytes::Bytes;

use super::State;
use super::queue::Destination;
use super::records::Records;
use crate::catalog::Documents;
use crate::channel::Channel;
use crate::codec::put_text;
use crate::effect::{OperationError, Outcome};
use crate::levels::Feature;
use crate::name::{AUDIT_CHANNEL, ChannelId, Kind, Name};
use crate::operation::{MoveItem, MoveMode, SetQuota};
use crate::quota::{ChannelLimits, DEAD_LETTER_SUFFIX, QUOTA_PREFIX, Quota, QuotaName, QuotaUsage};
use crate::quota_table::{Growth, QuotaSet, QuotaTable};
use crate::wildcard::literal_prefix;

/// The tag of a quota's snapshot record.
pub(crate) const QUOTA: u8 = 52;

impl State {
    /// Returns the quotas, sorted by name.
    #[must_use]
    pub fn quotas(&self) -> Vec<&Quota> {
        let mut quotas: Vec<&Quota> = self.quotas.iter().map(|(_, quota)| quota).collect();
        quotas.sort_unstable_by_key(|quota| quota.name);
        quotas
    }

    /// Returns the quotas whose patterns match the name `to`, but not `from`.
    pub fn quotas_entered(&self, from: &str, to: &str) -> impl Iterator<Item = &Quota> {
        self.quotas.select(self.quotas.matching(to).without(self.quotas.matching(from)))
    }

    /// Returns how many bytes a channel can grow if all channels of its quotas grow alike. `None` means no limit.
    #[must_use]
    pub fn quota_headroom(&self, channel: &Channel) -> Option<u64> {
        self.quotas.free_bytes_per_channel(channel.quotas())
    }

    pub(super) fn set_quota(&mut self, entry: u64, change: SetQuota) -> Result<Outcome, OperationError> {
        self.documents.require(Feature::Quotas)?;

        let SetQuota { name, revision, document, limits } = change;
        let slot = self.quotas.slot_for(name).ok_or(OperationError::CatalogFull)?;
        let outcome = self.documents.put(entry, &format!("{QUOTA_PREFIX}{name}"), revision, &document)?;

        let old = self.quotas.get(slot);
        let usage = old.map(|quota| quota.usage).unwrap_or_default();
        let new = (!document.is_empty()).then_some(Quota { name, limits, usage });
        let changed = changed_patterns(patterns_of(old), patterns_of(new.as_ref()));

        self.quotas.set(slot, new);
        reassign_channels_of(self, &changed);
        Ok(outcome)
    }

    /// Moves a new partition to the quotas of its topic.
    pub(super) fn inherit_quotas(&mut self, topic: ChannelId, partition: ChannelId) {
        let Some(quotas) = self.channel_by_id(topic).map(Channel::quotas) else { return };
        let Some(partition) = self.channels.get_mut(&partition).map(Arc::make_mut) else { return };

        self.quotas.replace(partition.quotas(), partition.quota_usage(), QuotaUsage::default());
        partition.set_quotas(quotas);
        self.quotas.replace(quotas, QuotaUsage::default(), partition.quota_usage());
    }

    /// Returns the quotas that a new channel of this name gets.
    pub(super) fn quotas_for(&self, kind: Kind, name: &str) -> QuotaSet {
        quotas_of(&self.quotas, kind, name, self.documents.supports(Feature::DefaultDeadLetters))
    }

    /// Returns the growth from storing `bytes` in a channel, which is created unless it has an `id`.
    pub(super) fn growth(&self, to: Destination<'_>, id: Option<ChannelId>, bytes: u64) -> Growth {
        match id.and_then(|id| self.channel_by_id(id)) {
            Some(channel) => Growth { quotas: channel.quotas(), added: QuotaUsage { bytes, channels: 0 } },
            None => {
                Growth { quotas: self.quotas_for(to.kind, to.name.as_str()), added: QuotaUsage { bytes, channels: 1 } }
            }
        }
    }

    /// Checks that a channel exists, or that its quotas allow another one.
    pub(super) fn admit_channel(&self, to: Destination<'_>) -> Result<(), OperationError> {
        let id = self.find(to.kind, to.name.as_str());

        Ok(self.quotas.check(&[self.growth(to, id, 0)])?)
    }

    /// Checks a move against the quotas that its messages enter. Nacks and dead letters always pass.
    pub(super) fn admit_move(
        &self,
        source: &Channel,
        to: Destination<'_>,
        mode: MoveMode,
        items: &[MoveItem],
    ) -> Result<(), OperationError> {
        if self.quotas.is_empty() || matches!(mode, MoveMode::Return | MoveMode::DeadLetter | MoveMode::Expired) {
            return Ok(());
        }

        let bytes = items.iter().filter_map(|item| source.body_to_move(item)).map(|(_, bytes)| u64::from(bytes)).sum();
        let channel = self.growth(to, self.find(to.kind, to.name.as_str()), 0);
        let messages =
            Growth { quotas: channel.quotas.without(source.quotas()), added: QuotaUsage { bytes, channels: 0 } };

        Ok(self.quotas.check(&[channel, messages])?)
    }
}

/// Gives each channel its quotas: after a snapshot was read, or when a new level changes what they cover.
pub(super) fn count_quotas(state: &mut State) {
    if state.quotas.is_empty() {
        return;
    }

    for channel in state.channels.values_mut() {
        reassign(channel, &mut state.quotas, &state.documents);
    }
}

fn patterns_of(quota: Option<&Quota>) -> &[Name] {
    quota.map_or(&[], |quota| &quota.limits.patterns)
}

/// Returns the patterns that only one of the lists has.
fn changed_patterns(old: &[Name], new: &[Name]) -> Vec<Name> {
    old.iter().chain(new).filter(|pattern| old.contains(pattern) != new.contains(pattern)).cloned().collect()
}

/// Updates the quotas of the channels that may count under these patterns. An entry is applied in one piece, so it
/// must not visit all. The name of a partition or dead-letter queue starts with the one that it counts under.
fn reassign_channels_of(state: &mut State, patterns: &[Name]) {
    let mut prefixes: Vec<&str> = patterns.iter().map(|pattern| literal_prefix(pattern.as_str())).collect();
    prefixes.sort_unstable();
    prefixes.dedup_by(|longer, shorter| longer.starts_with(*shorter));

    let mut ids = Vec::new();
    for names in &mut state.names {
        prefixes.iter().for_each(|prefix| ids.extend(names.ids_with_prefix(prefix)));
    }
    // Channels that were created together are close in memory.
    ids.sort_unstable();
    ids.dedup();

    for id in ids {
        if let Some(channel) = state.channels.get_mut(&id) {
            reassign(channel, &mut state.quotas, &state.documents);
        }
    }
}

/// Moves a channel with its usage to the quotas that match it now.
fn reassign(channel: &mut Arc<Channel>, table: &mut QuotaTable, documents: &Documents) {
    let name: &str = channel.name();
    let name = if channel.is_partition() { documents.topic_of(name) } else { name };
    let quotas = quotas_of(table, channel.kind(), name, documents.supports(Feature::DefaultDeadLetters));

    if quotas != channel.quotas() {
        table.replace(channel.quotas(), channel.quota_usage(), QuotaUsage::default());
        Arc::make_mut(channel).set_quotas(quotas);
        table.replace(quotas, QuotaUsage::default(), channel.quota_usage());
    }
}

fn quotas_of(table: &QuotaTable, kind: Kind, name: &str, includes_dead_letters: bool) -> QuotaSet {
    let names = counted_names(kind, name, includes_dead_letters);

    names.map(|name| table.matching(name)).fold(QuotaSet::default(), QuotaSet::with)
}

/// Returns the names under which a channel counts in quotas. The audit trail has none, so that the change of a full
/// quota can be recorded. A default dead-letter queue also has those of its queue, because no quota rejects a dead letter.
fn counted_names(kind: Kind, name: &str, includes_dead_letters: bool) -> impl Iterator<Item = &str> {
    let own = Some(name).filter(|_| (kind.is_stored() || kind == Kind::Exchange) && name != AUDIT_CHANNEL);
    let may_hold_dead_letters = includes_dead_letters && kind == Kind::Queue;

    std::iter::successors(own, move |&name| name.strip_suffix(DEAD_LETTER_SUFFIX).filter(|_| may_hold_dead_letters))
}

pub(crate) fn records(state: &State) -> Records {
    let mut records = Records::default();

    for quota in state.quotas() {
        let out = records.record(QUOTA);
        put_text(out, quota.name.as_str());
        quota.limits.encode(out);
    }
    records
}

pub(crate) fn read(record: &mut Bytes, state: &mut State) -> Option<()> {
    let name = QuotaName::decode(record).ok()?;
    let limits = ChannelLimits::decode(record).ok()?;

    let slot = state.quotas.slot_for(name)?;
    state.quotas.set(slot, Some(Quota { name, limits, usage: QuotaUsage::default() }));
    Some(())
}
