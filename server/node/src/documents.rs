//! The types of the documents that a node reads.

use std::time::Duration;

use kubemq_broker::{Documents, QUOTA_PREFIX, TOPIC_PREFIX};
use kubemq_formats::document::{UnreadableDocument, check};
use kubemq_formats::topics::EPOCH_PREFIX;
use kubemq_formats::topics::config::TopicConfig;
use kubemq_maintenance::ownership::{CLAIM, DELETE_DELAY, check_claim};
use kubemq_maintenance::retention::Retention;
use kubemq_maintenance::{retention, shared_rules};
use kubemq_policy::quotas::read_quota;
use kubemq_policy::rules::{self, Rule, read_rule};
use kubemq_replica::catalog::{CLUSTER_ID, MEMBERS};

/// Reads a document as the gateway and maintenance would. One that they do not read passes.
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
            retention::DOCUMENT => check::<Option<Retention>>(documents, name),
            shared_rules::DOCUMENT => check::<Option<Vec<Rule>>>(documents, name),
            DELETE_DELAY => check::<Option<Duration>>(documents, name),
            _ => Ok(()),
        };
    }

    match name {
        CLUSTER_ID => check::<String>(documents, name),
        CLAIM => check_claim(documents),
        _ if name.starts_with(EPOCH_PREFIX) => check::<i64>(documents, name),
        _ => Ok(()),
    }
}
