//! The audit trail: who changed what, and who read message bodies.
//!
//! Records are stored events of [`AUDIT_CHANNEL`], with a JSON body. The record of a change is the last step of that
//! change's chain, so neither exists without the other. A record that cannot be stored, because there is no leader or
//! the cluster is not upgraded yet, goes to the process log instead.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kubemq_broker::{AUDIT_CHANNEL, AUDIT_ID, Kind, Name, Operation, Outcome, Step};
use kubemq_proto::{frame, id};
use kubemq_runtime::Instant;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::scan::{Position, Scan, ScanPage, Start};
use super::{ManagementError, Role, Session};
use crate::catalog::{Catalog, CatalogError, put_operation};
use crate::types::codec::EventRecord;

/// How long a call waits for a record that stands alone to be committed.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// A read that repeats an earlier one within this time gets no record of its own. Open dashboards poll.
const REPEAT_WINDOW: Duration = Duration::from_secs(60);
/// The max number of reads that are remembered for that. Further ones are recorded each time.
const MAX_RECENT_READS: usize = 256;
/// The max length of an actor or a target. Clients choose both.
const MAX_TEXT_BYTES: usize = 512;

/// What a caller did.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEvent {
    /// What was done, such as `channel.purge`.
    pub action: String,
    /// What it was done to, such as `queues/orders`.
    pub target: String,
    /// The arguments. They must not contain secrets or message bodies.
    pub details: BTreeMap<String, Value>,
}

/// An event with its caller and time: the body of a stored record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    /// The time in RFC 3339.
    pub time: String,
    /// The name of the caller; empty if it had none.
    pub actor: String,
    /// The caller's IP address; empty for a caller in the broker's process.
    pub address: String,
    /// What it did.
    #[serde(flatten)]
    pub event: AuditEvent,
}

/// When each recent read was last recorded.
#[derive(Default)]
pub(super) struct RecentReads(Mutex<BTreeMap<Vec<u8>, Instant>>);

impl AuditEvent {
    /// Returns an event without details.
    #[must_use]
    pub fn new(action: &str, target: impl AsRef<str>) -> Self {
        Self { action: action.to_owned(), target: cut(target.as_ref()), details: BTreeMap::new() }
    }

    /// Returns an event whose target is a channel.
    #[must_use]
    pub fn on_channel(action: &str, kind: Kind, channel: &str) -> Self {
        Self::new(action, format!("{}/{channel}", kind.name()))
    }

    /// Adds a detail, unless it is null or an empty object.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Serialize) -> Self {
        match serde_json::to_value(value).unwrap_or_default() {
            Value::Null => {}
            Value::Object(fields) if fields.is_empty() => {}
            value => drop(self.details.insert(name.to_owned(), value)),
        }
        self
    }
}

fn cut(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned()
}

impl AuditRecord {
    fn contains(&self, lowercase: &str) -> bool {
        let AuditEvent { action, target, details } = &self.event;
        let has_text = |text: &str| text.to_lowercase().contains(lowercase);
        [&self.actor, &self.address, action, target].into_iter().any(|text| has_text(text))
            || details.values().any(|value| has_text(&value.to_string()))
    }

    fn log(&self) {
        let Self { actor, address, event: AuditEvent { action, target, details }, .. } = self;
        let details = serde_json::to_string(details).unwrap_or_default();
        tracing::info!(actor, address, action, object = target, details, "audit record that may not be in the trail");
    }
}

impl RecentReads {
    /// Returns whether a read needs a record, and remembers that it gets one.
    fn is_new(&self, record: &AuditRecord, now: Instant) -> bool {
        let key = serde_json::to_vec(&(&record.actor, &record.address, &record.event)).unwrap_or_default();
        let mut recent = self.0.lock();
        recent.retain(|_, recorded| now.since(*recorded) < REPEAT_WINDOW);
        let is_new = !recent.contains_key(&key);
        if is_new && recent.len() < MAX_RECENT_READS {
            recent.insert(key, now);
        }
        is_new
    }
}

impl Session {
    /// Records something that is not a single change of the replicated state, such as a backup. It does not fail,
    /// because an operator must be able to work on a cluster without a leader.
    pub async fn audit(&self, event: AuditEvent) {
        self.store_alone(self.record("", event)).await;
    }

    /// Like [`Self::audit`], but records the same read at most once a minute, and does not wait for a leader.
    pub(super) async fn audit_read(&self, event: AuditEvent) {
        let record = self.record("", event);
        if !self.gateway.0.recent_reads.is_new(&record, self.runtime().clock.now()) {
            return;
        }
        if self.gateway.replica().leadership().is_serving() { self.store_alone(record).await } else { record.log() }
    }

    /// Like [`Catalog::put`], and records `event` if the document is written. The caller checks the permission.
    ///
    /// # Errors
    ///
    /// As [`Catalog::put`].
    pub async fn put_document<T: Serialize + Sync>(
        &self,
        name: &str,
        revision: Option<u64>,
        value: Option<&T>,
        event: AuditEvent,
    ) -> Result<(), CatalogError> {
        self.commit_audited(vec![Step::Run(put_operation(name, revision, value)?)], event).await.map(drop)
    }

    /// Commits a chain of `steps` and their record, and returns the outcome of its first operation.
    pub(super) async fn commit_audited(
        &self,
        mut steps: Vec<Step>,
        event: AuditEvent,
    ) -> Result<Outcome, CatalogError> {
        steps.extend(self.publish(&self.record("", event)).map(Step::Run));
        Catalog::new(self.gateway.replica()).commit(&Operation::Chain { steps }).await
    }

    /// Encodes `change` together with its record. Before the cluster is upgraded it has no chains, so the record is
    /// logged instead. The caller must have waited for a leader, so that this node knows the protocol level.
    pub(super) fn with_record(&self, client: &str, change: Operation, event: AuditEvent) -> Bytes {
        let record = self.record(client, event);
        match self.publish(&record).filter(|_| Catalog::new(self.gateway.replica()).is_enabled()) {
            Some(publish) => Operation::Chain { steps: vec![Step::Run(change), Step::Run(publish)] }.to_bytes(),
            None => {
                record.log();
                change.to_bytes()
            }
        }
    }

    /// Returns up to `limit` records with their sequences, the newest first. With `search`, only those that contain
    /// this text in any case.
    ///
    /// # Errors
    ///
    /// If the caller is not an admin, or the trail cannot be read now.
    pub async fn audit_records(
        &self,
        search: &str,
        from: Option<Position>,
        limit: usize,
    ) -> Result<ScanPage<(u64, AuditRecord)>, ManagementError> {
        self.require_admin()?;
        let is_stale = !self.gateway.catch_up().await;
        let (search, start) = (search.to_lowercase(), from.map_or(Start::Edge, Start::Position));
        let scan = Scan { kind: Kind::EventsStore, channel: AUDIT_ID, start, reverse: true, is_delayed: false, limit };
        let page = self.gateway.scan(AUDIT_CHANNEL, scan, |stored| {
            let record: AuditRecord = serde_json::from_slice(&stored.message.body).ok()?;
            record.contains(&search).then_some((stored.sequence?, record))
        });
        Ok(ScanPage { is_stale, ..page.await? })
    }

    /// Returns whether the caller may subscribe to the trail: admins may, and so may bindings, which have no address.
    pub(super) fn may_follow_audit_trail(&self) -> bool {
        self.caller.role == Role::Admin || self.caller.address.is_none()
    }

    fn record(&self, client: &str, event: AuditEvent) -> AuditRecord {
        let replica = self.gateway.replica();
        let time = jiff::Timestamp::from_nanosecond(replica.offset().to_wall_time(replica.time().0).into());
        AuditRecord {
            time: format!("{:.3}", time.unwrap_or_default()),
            actor: cut(self.caller.identity.client().unwrap_or(client)),
            address: self.caller.address.map(|address| address.to_canonical().to_string()).unwrap_or_default(),
            event,
        }
    }

    /// Returns the operation that stores a record.
    fn publish(&self, record: &AuditRecord) -> Option<Operation> {
        let tags = [("actor", &record.actor), ("action", &record.event.action), ("target", &record.event.target)];
        let event = EventRecord {
            event_id: id::nuid(&self.runtime().random),
            body: serde_json::to_vec(record).ok()?.into(),
            tags: tags.map(|(name, value)| (name.to_owned(), value.clone())).into(),
            ..EventRecord::default()
        };
        let mut message = BytesMut::new();
        frame::store_event(event, &mut message);
        let (channel, message) = (Name::new(AUDIT_CHANNEL).ok()?, message.freeze());
        Some(Operation::Publish {
            kind: Kind::EventsStore,
            channel,
            delay_ms: 0,
            expiration_ms: 0,
            options: None,
            message,
        })
    }

    async fn store_alone(&self, record: AuditRecord) {
        let replica = self.gateway.replica();
        let can_store = Catalog::new(replica).is_enabled() && self.gateway.no_space_error().is_none();
        if can_store && let Some(publish) = self.publish(&record) {
            let outcomes = self.runtime().clock.timeout(COMMIT_TIMEOUT, replica.submit(vec![publish.to_bytes()])).await;
            if matches!(&outcomes, Ok(Ok(outcomes)) if matches!(outcomes[..], [Outcome::Stored { .. }])) {
                return;
            }
        }
        record.log();
    }
}

#[cfg(test)]
mod tests {
    use kubemq_broker::FIRST_LEVEL;
    use kubemq_storage::fs::MemoryDisk;

    use super::*;
    use crate::node::Options;
    use crate::node::tests::{options, start, start_with};
    use crate::session::jobs::{JobAction, JobSpec};
    use crate::session::{Caller, Error, Message, Subscriber};

    #[tokio::test(flavor = "multi_thread")]
    async fn before_the_upgrade_purges_and_deletions_work_without_records() {
        let node = start_with(Options { protocol: FIRST_LEVEL, ..options() }, &MemoryDisk::default()).await;
        let session = node.session();
        let message = Message { client: "c".into(), channel: "q".into(), body: "x".into(), ..Message::default() };
        session.send(message.into()).await.result.unwrap();
        let job = JobSpec { action: JobAction::Delete, channel: "q".into(), ..JobSpec::default() };
        assert_eq!(session.start_job(job).await, Err(CatalogError::NotUpgraded.into()));
        session.audit(AuditEvent::new("backup.save", "cluster")).await;
        assert_eq!(session.purge("c", "q").await, Ok(1));
        session.delete_channel("c", Kind::Queue, "q").await.unwrap();
        let channels = |state: &kubemq_broker::State| (state.channel_count(), state.audit_trail().is_some());
        assert_eq!(node.replica().dispatcher().read(channels), (0, false));
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_admins_and_bindings_subscribe_to_the_trail() {
        let node = start(&MemoryDisk::default()).await;
        let event = AuditEvent::new("document.put", "a");
        node.session().put_document("a", Some(0), Some(&1), event.clone()).await.unwrap();
        node.session().put_document("a", Some(0), Some(&2), event.clone()).await.unwrap_err();
        let subscriber = Subscriber { client: "c".into(), channel: AUDIT_CHANNEL.into(), group: String::new() };
        let first = crate::session::Position::First;
        let remote = node.gateway().session(Caller { address: Some([127, 0, 0, 1].into()), ..Caller::default() });
        assert_eq!(remote.subscribe_stored(&subscriber, first).await.err(), Some(Error::StoredChannel));
        assert_eq!(
            remote.browse(Kind::EventsStore, AUDIT_CHANNEL, &Default::default()).await.err(),
            Some(Error::NotAdmin.into())
        );

        let mut trail = node.session().subscribe_stored(&subscriber, first).await.unwrap();
        let stored = std::future::poll_fn(|cx| trail.poll_next(cx)).await.unwrap().into_event().unwrap();
        assert_eq!(serde_json::from_slice::<AuditRecord>(&stored.message.body).unwrap().event, event);
        let records = node.replica().dispatcher().read(|state| state.audit_trail().unwrap().waiting());
        assert_eq!(records, 1, "a rejected change has no record");
        drop(trail);
        node.stop().await;
    }
}
