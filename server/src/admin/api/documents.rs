//! Stored documents that this version cannot read: their findings, and the route that deletes one.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use kubemq_api::{Finding, FindingCode, Severity};
use kubemq_broker::{Documents, TOPIC_PREFIX};
use kubemq_management::documents;
use kubemq_node::catalog::{self, CLUSTER_ID, USER_GROUP_PREFIX, USER_PREFIX, UnreadableDocument};
use kubemq_node::policy::rules;
use kubemq_wire::auth::users::{StoredUser, StoredUserGroup};
use serde::Deserialize;

use super::extract::Path;
use super::findings::finding;
use super::routes::{Routes, routes};
use super::{Call, PREFIX, Problem};
use crate::bindings::definitions::{BINDINGS, Document};

pub(super) fn routes() -> Routes {
    routes! {
        delete "/unreadable-documents/{name}" => delete_unreadable_document,
    }
}

/// Reads a document as any part of the program would.
pub(super) fn check(documents: &Documents, name: &str) -> Result<(), UnreadableDocument> {
    match name {
        _ if name.starts_with(USER_PREFIX) => catalog::check::<StoredUser>(documents, name),
        _ if name.starts_with(USER_GROUP_PREFIX) => catalog::check::<StoredUserGroup>(documents, name),
        _ if name.starts_with(BINDINGS.prefix) => catalog::check::<Document>(documents, name),
        _ => documents::check_document(documents, name),
    }
}

/// The revision at which each document was checked, and its finding.
#[derive(Default)]
pub(super) struct CheckedDocuments(BTreeMap<String, (u64, Option<Finding>)>);

impl CheckedDocuments {
    /// Checks the documents that have changed, and logs those that are unreadable. Returns the findings of all.
    pub(super) fn update(&mut self, documents: &Documents) -> Vec<Finding> {
        self.0.retain(|name, (revision, _)| documents.revision(name) == *revision);

        for (name, document) in documents.list("") {
            if !self.0.contains_key(name) {
                let found = check(documents, name).err().map(|error| report(&error));
                self.0.insert(name.to_owned(), (document.revision, found));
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
    let deletion = format!("`DELETE {PREFIX}/unreadable-documents/{segment}`");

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

#[derive(Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct DocumentPath {
    /// The subject of an `unreadable_document` problem.
    name: String,
}

/// Deletes a stored document that the node cannot read. What it has stopped continues as if it had never existed.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    delete,
    path = "/unreadable-documents/{name}",
    tag = "cluster",
    params(DocumentPath),
    security(("token" = ["admin"])),
    responses((status = NO_CONTENT, description = "It was deleted.")),
))]
async fn delete_unreadable_document(
    call: Call,
    Path(DocumentPath { name }): Path<DocumentPath>,
) -> Result<StatusCode, Problem> {
    call.session.require_admin()?;
    let all = call.gateway.state().read(|state| state.documents().clone()).await?;
    if check(&all, &name).is_ok() {
        return Err(Problem::not_found(format!("there is no unreadable document `{name}`")));
    }
    if name == CLUSTER_ID {
        return Err(Problem::conflict("the cluster's id cannot be deleted; restore a backup instead"));
    }

    documents::delete(&call.session, &call.management.quotas, &name, all.revision(&name)).await?;
    Ok(StatusCode::NO_CONTENT)
}
