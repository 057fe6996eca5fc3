//! Creating, replacing, deleting and pausing definitions through the API.

use kubemq_broker::limits::MAX_DOCUMENT_BYTES;
use kubemq_broker::{Operation, OperationError, Step};
use kubemq_formats::document::decode;
use kubemq_gateway::Session;
use kubemq_replica::catalog::{CatalogError, put_operation};
use serde_json::Value;

use super::{Definitions, Kind, Origin};
use crate::audit;
use crate::error::ManagementError;
use crate::state::require_feature;

impl Kind {
    /// Waits until this node knows the current definitions. Fails unless the caller is an admin, there is a leader, and
    /// all members support this kind.
    pub async fn begin_change(&self, session: &Session) -> Result<(), ManagementError> {
        session.require_admin()?;
        match self.feature {
            Some(feature) => require_feature(session, feature).await,
            None => Ok(session.gateway().leadership().barrier().await?),
        }
    }

    /// Checks that a document fits into the catalog.
    pub fn check_size(document: &Value) -> Result<(), ManagementError> {
        if document.to_string().len() > MAX_DOCUMENT_BYTES {
            return Err(ManagementError::invalid("/spec", format!("is larger than {MAX_DOCUMENT_BYTES} bytes")));
        }
        Ok(())
    }

    /// Pauses or resumes a definition. The caller checks the permission, and that the definition exists.
    pub async fn set_paused(&self, session: &Session, name: &str, is_paused: bool) -> Result<(), CatalogError> {
        let key = format!("{}{name}", self.pauses.ok_or(OperationError::Name)?);
        let event = self.event(if is_paused { "pause" } else { "resume" }, name);
        audit::put_document(session, &key, None, is_paused.then_some(&true), event).await
    }

    /// Returns the steps that remove a definition's pause and progress, so that a later one of its name starts afresh.
    pub(crate) fn forget(&self, name: &str) -> Result<Vec<Step>, OperationError> {
        self.pauses.into_iter().chain(self.progress).map(|prefix| removal(&format!("{prefix}{name}"))).collect()
    }

    /// Returns the error for a change of a name that a node's file has.
    #[must_use]
    pub fn defined_in_a_file(&self, name: &str) -> ManagementError {
        let noun = self.noun;
        ManagementError::Conflict(format!("the {noun} `{name}` is defined in a node's configuration: change it there"))
    }
}

impl Definitions {
    /// Returns the origin of a definition that is to be stored. Fails if a file has its name, or there are too many.
    pub fn check_put(&self, name: &str) -> Result<Origin, ManagementError> {
        let Kind { noun, prefix, max_stored, advice_at_limit, .. } = self.kind;
        let view = self.view();
        let origin = view.origin(name);
        if origin.is_in_file {
            return Err(self.kind.defined_in_a_file(name));
        }
        if origin.stored_revision == 0 && view.documents.list(prefix).count() >= *max_stored {
            return Err(ManagementError::Conflict(format!(
                "there are already {max_stored} {noun}s from the API: delete one, or {advice_at_limit}"
            )));
        }
        Ok(origin)
    }

    /// Returns whether exactly this document is stored already.
    #[must_use]
    pub fn is_stored(&self, name: &str, document: &Value) -> bool {
        decode::<Value>(&self.view().documents, &self.kind.key(name))
            .is_ok_and(|stored| stored.as_ref() == Some(document))
    }

    /// Stores the document of a valid definition. With `expected`, the stored one must still have that revision, where
    /// 0 means that there must be none.
    pub async fn put(
        &self,
        session: &Session,
        name: &str,
        document: &Value,
        expected: Option<u64>,
    ) -> Result<(), ManagementError> {
        session.require_admin()?;
        let change = self.change(session, name, self.check_put(name)?, Some(document), expected)?;
        self.gateway.catalog().commit(&change).await?;
        Ok(())
    }

    /// Returns the origin of a definition that is to be deleted. Fails unless it has a document.
    pub fn check_delete(&self, name: &str) -> Result<Origin, ManagementError> {
        match self.view().origin(name) {
            origin if origin.stored_revision > 0 => Ok(origin),
            origin if origin.is_in_file => Err(self.kind.defined_in_a_file(name)),
            _ => Err(self.kind.not_found(name)),
        }
    }

    /// Deletes a definition's document. If a file shadows it, the pause and the progress stay. `expected` is as for
    /// [`Self::put`].
    pub async fn delete(&self, session: &Session, name: &str, expected: Option<u64>) -> Result<(), ManagementError> {
        session.require_admin()?;
        let change = self.change(session, name, self.check_delete(name)?, None, expected)?;
        self.gateway.catalog().commit(&change).await?;
        Ok(())
    }

    /// Returns the operation that stores a valid document, or deletes it for `None`, together with its audit record.
    /// The caller checks that no file has the name, and the number of definitions. `expected` is as for [`Self::put`].
    pub fn change(
        &self,
        session: &Session,
        name: &str,
        origin: Origin,
        document: Option<&Value>,
        expected: Option<u64>,
    ) -> Result<Operation, ManagementError> {
        session.require_admin()?;
        document.map_or(Ok(()), Kind::check_size)?;

        let write = (self.write)(&self.kind.key(name), expected, document).map_err(CatalogError::from)?;
        let mut steps = vec![Step::Run(write)];
        if document.is_none() && !origin.is_in_file {
            steps.extend(self.kind.forget(name).map_err(CatalogError::from)?);
        }

        let event = match document {
            Some(document) => {
                let action = if origin.stored_revision == 0 { "create" } else { "update" };
                let before = decode::<Value>(&self.view().documents, &self.kind.key(name));
                let changes = before.ok().flatten().map(|before| self.kind.changes(&before, document));
                (self.kind.audit)(self.kind.event(action, name), document).with("changes", changes)
            }
            None => self.kind.event("delete", name),
        };
        Ok(audit::chain(session, steps, event))
    }
}

fn removal(key: &str) -> Result<Step, OperationError> {
    put_operation::<()>(key, None, None).map(Step::Run)
}
