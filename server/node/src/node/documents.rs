//! The types of the documents that a node reads.

use std::time::Duration;

use kubemq_broker::{Documents, QUOTA_PREFIX, TOPIC_PREFIX};

use crate::catalog::{CLUSTER_ID, KAFKA_BROKERS, MEMBERS, REJECTED_TOPICS, UnreadableDocument, check};
use crate::kafka::BrokerIds;
use crate::maintenance::retention::{self, Retention};
use crate::maintenance::shared_rules;
use crate::ownership::{CLAIM, DELETE_DELAY, check_claim};
use crate::policy::quotas::read_quota;
use crate::policy::rules::{self, Rule, read_rule};
use crate::session::bindings::state;
use crate::types::kafka::config::TopicConfig;
use crate::types::kafka::epochs::{EPOCH_PREFIX, LEADER_CHANGES, LeaderChanges};

/// Reads a document as this crate would. One that it does not read passes.
///
/// # Errors
///
/// If the document is unreadable.
pub fn check_document(documents: &Documents, name: &str) -> Result<(), UnreadableDocument> {
    if let Some(topic) = name.strip_prefix(TOPIC_PREFIX) {
        return TopicConfig::read(documents, topic).map(drop);
    }
    if let Some(rule) = name.strip_prefix(rules::DOCUMENT_PREFIX) {
        return read_rule(documents, rule).map(drop);
    }
    if let Some(quota) = name.strip_prefix(QUOTA_PREFIX) {
        return read_quota(documents, quota).map(drop);
    }
    if let Some((_, kind)) = name.strip_prefix(MEMBERS).and_then(|rest| rest.split_once('/')) {
        return match kind {
            retention::shared::DOCUMENT => check::<Option<Retention>>(documents, name),
            shared_rules::DOCUMENT => check::<Option<Vec<Rule>>>(documents, name),
            DELETE_DELAY => check::<Option<Duration>>(documents, name),
            _ => Ok(()),
        };
    }

    match name {
        CLUSTER_ID => check::<String>(documents, name),
        CLAIM => check_claim(documents),
        REJECTED_TOPICS => check::<Vec<String>>(documents, name),
        LEADER_CHANGES => check::<LeaderChanges>(documents, name),
        _ if name.starts_with(EPOCH_PREFIX) => check::<i64>(documents, name),
        _ if name.starts_with(KAFKA_BROKERS) => check::<BrokerIds>(documents, name),
        _ if name.starts_with(state::PREFIX) => check::<state::Document>(documents, name),
        _ => Ok(()),
    }
}
