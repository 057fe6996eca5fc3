//! Keeps a topic whose configuration was rejected from being created automatically.
//!
//! MirrorMaker and Spring only log such a rejection. Their first record would then create the topic with the defaults, and
//! a topic that was meant to be compacted would lose its records at the default retention.

use kubemq_broker::{Documents, OperationError};
use kubemq_formats::document::{UnreadableDocument, decode};
use kubemq_replica::catalog::{Catalog, CatalogError, REJECTED_TOPICS};

use super::KafkaSession;

/// The max total length of the names that are kept. They are one document, and the oldest make space.
const MAX_NAMES_BYTES: usize = 48 << 10;
/// What JSON adds to a name.
const NAME_OVERHEAD_BYTES: usize = 3;
/// How many times a change is attempted while other changes come first.
const MAX_ATTEMPTS: usize = 5;

impl KafkaSession {
    /// Returns whether the last request to create a topic was rejected for its configuration, and logs that.
    pub(super) fn is_rejected(&self, topic: &str) -> bool {
        // A list that is unreadable may name any topic.
        let names = rejected_topics(&self.service.catalog.documents());
        let is_rejected = names.ok().is_none_or(|names| names.iter().any(|name| name == topic));

        let now = self.service.runtime.clock.now();
        if is_rejected && let Some(count) = self.service.rejections.admit(now, topic) {
            tracing::warn!(
                topic,
                client = &*self.client,
                count,
                "not creating a topic automatically, because its configuration was rejected; create it with a valid one"
            );
        }
        is_rejected
    }

    /// Records how a request to create a topic has ended.
    pub(super) async fn set_rejected(&self, topic: &str, is_rejected: bool) {
        // Clients send the same request for a topic that exists.
        if is_rejected && self.read(|state| state.kafka().topic(topic).is_some_and(|it| !it.kafka().is_placeholder())) {
            return;
        }

        if let Err(error) = Box::pin(update(&self.service.catalog, topic, is_rejected)).await {
            tracing::warn!(topic, %error, "could not record whether the topic may be created automatically");
        }
    }
}

fn rejected_topics(documents: &Documents) -> Result<Vec<String>, UnreadableDocument> {
    Ok(decode(documents, REJECTED_TOPICS)?.unwrap_or_default())
}

async fn update(catalog: &Catalog, topic: &str, is_rejected: bool) -> Result<(), CatalogError> {
    for _ in 0..MAX_ATTEMPTS {
        let documents = catalog.documents();
        let mut names = rejected_topics(&documents)?;
        match names.iter().position(|name| name == topic) {
            Some(index) if !is_rejected => drop(names.remove(index)),
            None if is_rejected => names.push(topic.to_owned()),
            _ => return Ok(()),
        }

        while names.iter().map(|name| name.len() + NAME_OVERHEAD_BYTES).sum::<usize>() > MAX_NAMES_BYTES {
            names.remove(0);
        }

        let value = Some(&names).filter(|names| !names.is_empty());
        match catalog.put(REJECTED_TOPICS, Some(documents.revision(REJECTED_TOPICS)), value).await {
            Err(CatalogError::Rejected(OperationError::Conflict)) => {}
            result => return result,
        }
    }
    Err(CatalogError::Rejected(OperationError::Conflict))
}
