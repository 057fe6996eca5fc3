//! The records of the audit trail. The node writes those of the channel operations that any client can ask for, and the
//! management layer all others.
//!
//! Records are stored events of [`AUDIT_CHANNEL`], with a JSON body. The record of a change is the last step of that
//! change's chain, so neither exists without the other. A record that cannot be stored, as when there is no leader,
//! goes to the process log instead.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use kubemq_broker::{AUDIT_CHANNEL, Kind, Name, Operation, Sequences, Step};
use kubemq_formats::codec::EventRecord;
use kubemq_proto::{frame, id};
use kubemq_runtime::Random;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{AsOf, Role, Session};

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
    /// Returns the operation that stores the record.
    #[must_use]
    pub fn to_operation(&self, random: &Random) -> Option<Operation> {
        let tags = [("actor", &self.actor), ("action", &self.event.action), ("target", &self.event.target)];
        let mut event = EventRecord {
            event_id: id::nuid(random),
            body: serde_json::to_vec(self).ok()?.into(),
            ..EventRecord::default()
        };
        event.tags.extend(tags.map(|(name, value)| (name.to_owned(), value.clone())));
        let mut message = BytesMut::new();
        frame::store_event(event, &mut message);
        Some(Operation::Publish {
            kind: Kind::EventsStore,
            channel: Name::new(AUDIT_CHANNEL).ok()?,
            delay_ms: 0,
            expiration_ms: 0,
            options: None,
            message: message.freeze(),
        })
    }

    /// Writes the record to the process log.
    pub fn log(&self) {
        let Self { actor, address, event: AuditEvent { action, target, details }, .. } = self;
        let details = serde_json::to_string(details).unwrap_or_default();
        tracing::info!(actor, address, action, object = target, details, "audit record that may not be in the trail");
    }
}

impl Session {
    /// Returns the record of what the caller does now. `client` is the actor if the caller has not authenticated.
    #[must_use]
    pub fn audit_record(&self, client: &str, event: AuditEvent) -> AuditRecord {
        let time = jiff::Timestamp::from_nanosecond(self.gateway.time().wall_time().into());
        AuditRecord {
            time: format!("{:.3}", time.unwrap_or_default()),
            actor: cut(self.caller.identity.client().unwrap_or(client)),
            address: self.caller.address.map(|address| address.to_canonical().to_string()).unwrap_or_default(),
            event,
        }
    }

    /// Encodes `change` together with its record.
    ///
    /// With `as_of`, the change is rejected as a conflict unless that channel still exists.
    pub(super) fn with_record(&self, client: &str, change: Operation, as_of: Option<AsOf>, event: AuditEvent) -> Bytes {
        let record = self.audit_record(client, event);
        let Some(publish) = record.to_operation(&self.runtime().random) else {
            record.log();
            return change.to_bytes();
        };

        let exists = as_of.map(|as_of| Step::Alive { channel: as_of.channel, sequences: Sequences::new() });
        let steps = exists.into_iter().chain([Step::Run(change), Step::Run(publish)]).collect();
        Operation::Chain { steps }.to_bytes()
    }

    /// Returns whether the caller may subscribe to the trail: admins may, and so may bindings, which have no address.
    pub(super) fn may_follow_audit_trail(&self) -> bool {
        self.caller.role == Role::Admin || self.caller.address.is_none()
    }
}
