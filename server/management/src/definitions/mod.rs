//! Rules, schedules and bindings are *definitions*: named settings that come from a configuration file or from the API.
//! One policy applies to all of them:
//!
//! - A definition from the API is a catalog document, and its revision is that of the document.
//! - A file is never copied into the log. Each member publishes a summary of its own, so that all know the names in it
//!   and can report differences.
//! - The API does not change a name that any member's file has. A document of that name is *shadowed*, and can still be
//!   deleted.
//! - Only an admin changes a definition, and the audit record is committed together with the change.
//! - A pause is a document of its own, so it also applies to a definition from a file.
//!
//! To add a kind, describe it as a [`Kind`] and create its [`Definitions`]. For its routes, implement `Resource`
//! (`server/admin/src/api/definitions.rs`).

mod change;
mod difference;
pub mod reload_errors;
mod view;

use std::collections::BTreeMap;
use std::sync::Arc;

use kubemq_broker::{Documents, Feature, Operation, OperationError};
use kubemq_gateway::Gateway;
use kubemq_replica::catalog::put_operation;
use kubemq_runtime::sync::watch;
use serde_json::Value;

pub use self::view::{Origin, View};
use crate::audit::AuditEvent;
use crate::error::ManagementError;

/// What a summary says about each definition of a file, by name. Files are the same if these are equal.
pub type Entries = BTreeMap<String, Value>;

/// Returns the operation that writes or removes the document with a key, given the revision that it must have.
type Write = fn(&str, Option<u64>, Option<&Value>) -> Result<Operation, OperationError>;

/// The description of one kind of definition.
pub struct Kind {
    /// What one is called in errors and in the actions of the audit trail, such as `rule`.
    pub noun: &'static str,
    /// The prefix of the documents, such as `rules/`. Without the slash, it also names each member's summary.
    pub prefix: &'static str,
    /// The prefix of the documents that exist while a definition is paused, if it can be.
    pub pauses: Option<&'static str>,
    /// The prefix of the documents in which a definition keeps its progress, if it has any.
    pub progress: Option<&'static str>,
    /// What the cluster must support before a document is written, if the previous release lacks it.
    pub feature: Option<Feature>,
    /// The max number of documents.
    pub max_stored: usize,
    /// What to do at that limit, apart from deleting one.
    pub advice_at_limit: &'static str,
    /// Reads the summary of a member's file. Other versions read and write it too, so its form must not change.
    pub read_summary: fn(Value) -> Option<Entries>,
    /// Adds the details of a document to the audit record of its change.
    pub audit: fn(AuditEvent, &Value) -> AuditEvent,
}

impl Kind {
    /// Returns the name of a definition's document.
    #[must_use]
    pub fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Returns the kind of member document that holds a summary.
    #[must_use]
    pub fn summary_document(&self) -> &'static str {
        self.prefix.trim_end_matches('/')
    }

    /// Returns whether a definition has a pause.
    #[must_use]
    pub fn is_paused(&self, documents: &Documents, name: &str) -> bool {
        self.pauses.is_some_and(|prefix| documents.get(&format!("{prefix}{name}")).is_some())
    }

    /// Returns the audit event for an action, such as `pause`, on a definition.
    #[must_use]
    pub fn event(&self, action: &str, name: &str) -> AuditEvent {
        AuditEvent::new(&format!("{}.{action}", self.noun), self.key(name))
    }

    /// Returns the error for a name that no definition has.
    #[must_use]
    pub fn not_found(&self, name: &str) -> ManagementError {
        ManagementError::NotFound(format!("there is no {} `{name}`", self.noun))
    }
}

/// The definitions of one kind on one node. Clones share them.
#[derive(Clone)]
pub struct Definitions {
    kind: &'static Kind,
    gateway: Gateway,
    summarize_file: Arc<dyn Fn() -> Value + Send + Sync>,
    write: Write,
}

impl Definitions {
    /// `summarize_file` returns the summary of this node's file as it is at that time.
    pub fn new(
        kind: &'static Kind,
        gateway: &Gateway,
        summarize_file: impl Fn() -> Value + Send + Sync + 'static,
    ) -> Self {
        Self { kind, gateway: gateway.clone(), summarize_file: Arc::new(summarize_file), write: put_operation::<Value> }
    }

    /// Returns their kind.
    #[must_use]
    pub fn kind(&self) -> &'static Kind {
        self.kind
    }

    /// Uses another operation than a plain `Put`, for definitions that the state machine acts on.
    pub(crate) fn written_by(self, write: Write) -> Self {
        Self { write, ..self }
    }

    /// Keeps the summary published as `file` changes, until the node stops. A standalone node does not need this.
    pub async fn publish_file<T>(self, mut file: watch::Receiver<T>) {
        loop {
            tokio::select! {
                biased;
                Ok(()) = file.changed() => {}
                () = self.publish_current_file() => {}
            }
        }
    }

    /// Keeps the current summary published. Never returns.
    pub(crate) async fn publish_current_file(&self) {
        let summary = (self.summarize_file)();
        self.gateway.catalog().keep_published(self.kind.summary_document(), &summary).await;
    }
}
