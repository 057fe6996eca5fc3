//! Finds and deletes the stored documents that this version cannot read.

use kubemq_broker::{Documents, QUOTA_PREFIX};
use kubemq_formats::document::UnreadableDocument;
use kubemq_gateway::Session;

use crate::audit::{self, AuditEvent};
use crate::definitions::Definitions;
use crate::error::ManagementError;
use crate::{backup, jobs, schedules};

/// Reads a document as this crate or the node would. One that neither reads passes.
///
/// # Errors
///
/// If the document is unreadable.
pub fn check_document(documents: &Documents, name: &str) -> Result<(), UnreadableDocument> {
    kubemq_node::check_document(documents, name)?;
    backup::check_document(documents, name)?;
    jobs::check_document(documents, name)?;
    schedules::check_document(documents, name)
}

/// Deletes a document that the caller has found unreadable at this revision.
///
/// # Errors
///
/// If the caller is not an admin, or the document has changed.
pub async fn delete(session: &Session, quotas: &Definitions, name: &str, revision: u64) -> Result<(), ManagementError> {
    session.require_admin()?;
    if let Some(quota) = name.strip_prefix(QUOTA_PREFIX) {
        // The state machine has to forget its limits too.
        return quotas.delete(session, quota, Some(revision)).await;
    }

    let event = AuditEvent::new("document.delete", name);
    Ok(audit::put_document::<()>(session, name, Some(revision), None, event).await?)
}
