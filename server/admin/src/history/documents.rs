//! Finds the stored documents that this version cannot read.

use std::collections::BTreeMap;

use kubemq_access::users::{StoredUser, StoredUserGroup};
use kubemq_api::{Finding, FindingCode, Severity};
use kubemq_bindings as bindings;
use kubemq_broker::{Documents, TOPIC_PREFIX};
use kubemq_formats::document::UnreadableDocument;
use kubemq_management::documents;
use kubemq_policy::rules;
use kubemq_port_kafka::Kafka;
use kubemq_replica::catalog::{CLUSTER_ID, USER_GROUP_PREFIX, USER_PREFIX};

use crate::conventions::API_PREFIX;
use crate::describe::finding;

/// Reads a document as any part of the program would.
pub(crate) fn check(documents: &Documents, name: &str) -> Result<(), UnreadableDocument> {
    match name {
        _ if name.starts_with(USER_PREFIX) => kubemq_formats::document::check::<StoredUser>(documents, name),
        _ if name.starts_with(USER_GROUP_PREFIX) => kubemq_formats::document::check::<StoredUserGroup>(documents, name),
        _ => bindings::check_document(documents, name)
            .and_then(|()| Kafka::check_document(documents, name))
            .and_then(|()| documents::check_document(documents, name)),
    }
}

/// The revision at which each document was checked, and its finding.
#[derive(Default)]
pub(crate) struct CheckedDocuments(BTreeMap<String, (u64, Option<Finding>)>);

impl CheckedDocuments {
    /// Checks the documents that have changed, and logs those that are unreadable. Returns the findings of all.
    pub(crate) async fn update(&mut self, documents: &Documents) -> Vec<Finding> {
        self.0.retain(|name, (revision, _)| documents.revision(name) == *revision);

        for (name, document) in documents.list("") {
            if !self.0.contains_key(name) {
                let found = check(documents, name).err().map(|error| report(&error));
                self.0.insert(name.to_owned(), (document.revision, found));
                // After a start, this reads the whole catalog.
                tokio::task::yield_now().await;
            }
        }
        self.0.values().filter_map(|(_, found)| found.clone()).collect()
    }
}

fn report(error: &UnreadableDocument) -> Finding {
    let name = error.name();
    // The cause may quote a secret, so only admins get it.
    tracing::error!(
        document = name,
        "a stored document cannot be read, so nothing acts on it; the overview has the remedy"
    );

    let summary = format!("The stored document {name} cannot be read, so nothing acts on it: {}.", error.cause());
    let found = finding(FindingCode::UnreadableDocument, Severity::Error, summary, &advice(name));
    Finding { subject: Some(name.to_owned()), ..found }
}

fn advice(name: &str) -> String {
    let segment = form_urlencoded::byte_serialize(name.as_bytes()).collect::<String>().replace('+', "%20");
    let deletion = format!("`DELETE {API_PREFIX}/unreadable-documents/{segment}`");

    let alternative = match name {
        CLUSTER_ID => "restore a backup".to_owned(),
        _ if name.starts_with(TOPIC_PREFIX) => {
            format!(
                "replace the topic's whole configuration with Kafka's AlterConfigs. {deletion} gives it the default retention"
            )
        }
        _ if name.starts_with(rules::DOCUMENT_PREFIX) => format!("set the rule again. {deletion} removes it"),
        _ => format!("give up its content with {deletion}"),
    };
    format!("Run the version that wrote it, or {alternative}.")
}
