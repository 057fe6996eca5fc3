//! Quotas. The state machine enforces their limits on channels. Each node enforces those on clients, which it reads from
//! the quotas' documents.

mod spec;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kubemq_broker::limits::MAX_QUOTAS;
use kubemq_broker::{Documents, QUOTA_PREFIX, QuotaName, QuotaSet};
use kubemq_formats::document::{UnreadableDocument, decode_with};
use kubemq_runtime::FixedHashMap;
use parking_lot::RwLock;

use self::spec::{EVERY_CLIENT, GROUP_PREFIX};
pub use self::spec::{MAX_QUOTA_CLIENTS, QuotaSpec};
use super::rules::Spec;

/// The strictest limits of all quotas that name a client, each with the quota that sets it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientLimits {
    /// The maximum number of connections.
    pub connections: Option<(u64, QuotaName)>,
    /// The maximum number of messages per second.
    pub message_rate: Option<(u64, QuotaName)>,
    /// The maximum number of bytes per second.
    pub byte_rate: Option<(u64, QuotaName)>,
}

impl ClientLimits {
    /// Returns whether messages or bytes per second are limited.
    #[inline]
    pub fn has_rate(&self) -> bool {
        self.message_rate.is_some() || self.byte_rate.is_some()
    }

    fn restrict(&mut self, other: &Self) {
        self.connections = self.connections.into_iter().chain(other.connections).min();
        self.message_rate = self.message_rate.into_iter().chain(other.message_rate).min();
        self.byte_rate = self.byte_rate.into_iter().chain(other.byte_rate).min();
    }
}

/// The limits on clients that are in force on a node. Clones share them.
#[derive(Clone, Default)]
pub struct ClientQuotas(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// Saves each send the lock while no quota names a client.
    has_clients: AtomicBool,
    table: RwLock<Table>,
}

#[derive(Default)]
struct Table {
    /// The quotas that it was built from, by slot. A change reads only the document of its own quota.
    quotas: BTreeMap<usize, KnownQuota>,
    by_client: QuotasByName,
    by_group: QuotasByName,
}

/// The quotas that name a client or group.
type QuotasByName = FixedHashMap<String, QuotaSet>;

struct KnownQuota {
    name: QuotaName,
    revision: u64,
    limits: ClientLimits,
}

impl ClientQuotas {
    /// Returns whether no quota names a client.
    #[inline]
    pub fn is_empty(&self) -> bool {
        !self.0.has_clients.load(Ordering::Acquire)
    }

    /// Returns the limits of a client that belongs to `groups`.
    pub fn limits_of(&self, client: &str, groups: &[String]) -> ClientLimits {
        let table = self.0.table.read();
        let of_client = [client, EVERY_CLIENT].into_iter().filter_map(|name| table.by_client.get(name));
        let of_groups = groups.iter().filter_map(|group| table.by_group.get(group));

        let mut strictest = ClientLimits::default();
        for slot in of_client.chain(of_groups).flat_map(|quotas| quotas.slots()) {
            strictest.restrict(&table.quotas[&slot].limits);
        }
        strictest
    }

    /// Follows a change of the catalog.
    pub fn update(&self, documents: &Documents) {
        let stored = documents.list(QUOTA_PREFIX).filter_map(|(name, it)| Some((QuotaName::new(name)?, it.revision)));
        let mut revisions: BTreeMap<QuotaName, u64> = stored.collect();
        let mut table = self.0.table.write();

        table.retain(|known| revisions.get(&known.name) == Some(&known.revision));
        for known in table.quotas.values() {
            revisions.remove(&known.name);
        }

        // An unreadable quota names no client that could be stopped. The state machine still limits its channels.
        let read = |name: &QuotaName| read_quota(documents, name.as_str()).ok().flatten().unwrap_or_default();
        let specs: Vec<QuotaSpec> = revisions.keys().map(read).collect();

        table.by_client.reserve(specs.iter().map(|spec| spec.clients.len()).sum());
        for ((name, revision), spec) in revisions.into_iter().zip(specs) {
            table.add(name, revision, spec);
        }

        let has_clients = !table.by_client.is_empty() || !table.by_group.is_empty();
        self.0.has_clients.store(has_clients, Ordering::Release);
    }
}

/// Reads the quota with this name.
///
/// # Errors
///
/// [`UnreadableDocument`] if its document is not a valid quota.
pub fn read_quota(documents: &Documents, name: &str) -> Result<Option<QuotaSpec>, UnreadableDocument> {
    decode_with(documents, &[QUOTA_PREFIX, name].concat(), |written: Spec| QuotaSpec::parse(&written))
}

impl Table {
    fn add(&mut self, name: QuotaName, revision: u64, spec: QuotaSpec) {
        let free = (0..MAX_QUOTAS).find(|slot| !self.quotas.contains_key(slot));
        debug_assert!(free.is_some(), "the state machine limits the number of quotas");
        let Some(slot) = free else { return };

        let limits = ClientLimits {
            connections: spec.max_connections.map(|max| (max, name)),
            message_rate: spec.max_send_rate.map(|max| (max, name)),
            byte_rate: spec.max_send_byte_rate.map(|max| (max, name)),
        };
        self.quotas.insert(slot, KnownQuota { name, revision, limits });

        for client in spec.clients {
            let quotas = match client.strip_prefix(GROUP_PREFIX) {
                Some(group) => self.by_group.entry(group.to_owned()).or_default(),
                None => self.by_client.entry(client).or_default(),
            };
            *quotas = quotas.with(QuotaSet::of(slot));
        }
    }

    /// Removes the quotas that do not satisfy the predicate.
    fn retain(&mut self, keep: impl Fn(&KnownQuota) -> bool) {
        let removed = self.quotas.extract_if(.., |_, known| !keep(known));
        let removed = removed.map(|(slot, _)| QuotaSet::of(slot)).fold(QuotaSet::default(), QuotaSet::with);
        if removed.is_empty() {
            return;
        }

        for by_name in [&mut self.by_client, &mut self.by_group] {
            by_name.retain(|_, quotas| {
                *quotas = quotas.without(removed);
                !quotas.is_empty()
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_gets_the_strictest_limits_of_its_quotas() {
        let quotas = ClientQuotas::default();
        let add = |name: &str, json: &str| {
            let spec = QuotaSpec::parse(&serde_json::from_str(json).unwrap()).unwrap();
            quotas.0.table.write().add(QuotaName::new(name).unwrap(), 1, spec);
        };
        add("all", r#"{"clients": ["*"], "maxConnections": 9, "maxSendRate": 100}"#);
        add("shop", r#"{"clients": ["group:shop"], "maxConnections": 2, "maxSendRate": 500}"#);
        add("orders", r#"{"clients": ["orders"], "maxSendByteRate": "1KiB"}"#);

        let limit = |max: u64, quota: &str| Some((max, QuotaName::new(quota).unwrap()));
        let message_rate = limit(100, "all");
        let expected = ClientLimits { connections: limit(2, "shop"), message_rate, byte_rate: limit(1024, "orders") };
        assert_eq!(quotas.limits_of("orders", &["shop".to_owned()]), expected);

        let expected = ClientLimits { connections: limit(9, "all"), message_rate, byte_rate: None };
        assert_eq!(quotas.limits_of("group:shop", &["orders".to_owned()]), expected);

        add("other", r#"{"clients": ["orders"], "maxSendByteRate": "2KiB"}"#);
        quotas.0.table.write().retain(|known| known.name.as_str() == "other");
        add("in-a-freed-slot", r#"{"clients": ["billing"], "maxConnections": 1}"#);
        let expected = ClientLimits { byte_rate: limit(2048, "other"), ..ClientLimits::default() };
        assert_eq!(quotas.limits_of("orders", &["shop".to_owned()]), expected);

        quotas.update(&Documents::default());
        assert!(quotas.is_empty());
    }
}
