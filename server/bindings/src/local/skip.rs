//! Dead-letters the messages that block a binding, on whichever node holds them.

use std::num::NonZeroU32;
use std::time::Duration;

use kubemq_api::{SkipOutcome, SkippedMessage};
use kubemq_broker::Feature;
use kubemq_connectors::engine::{self, Blocker};
use kubemq_gateway::Session;
use kubemq_management::audit;
use kubemq_replica::links::Transport as _;

use super::LocalBindings;
use crate::definitions::BINDINGS;
use crate::requests::SkipMessage;

/// How long a skip waits for an attempt that is in progress. Requests between nodes and from the command line last longer.
pub const OUTCOME_TIMEOUT: Duration = Duration::from_secs(20);

/// Why no message was skipped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SkipError {
    /// No node has such a binding.
    #[error("no such binding, {0}")]
    NotFound(String),
    /// No message blocks it.
    #[error("no message blocks the binding {name}, which is {state}")]
    NotBlocked {
        /// The binding's name.
        name: String,
        /// Its state.
        state: String,
    },
    /// The token is not that of a message that blocks it.
    #[error("the message that was shown before no longer blocks the binding {0}, so nothing was skipped")]
    OtherMessage(String),
    /// The node that runs it may ignore the token or the dry run.
    #[error("the binding runs on the node {0}: until all nodes are upgraded, send the request to that node")]
    NotForwarded(String),
    /// The node that runs it did not respond.
    #[error("the binding runs on the node {0}, which did not respond ({1}); a message may have been skipped")]
    NoResponse(String, String),
}

impl LocalBindings {
    /// Skips messages that block a binding, and records that in the audit trail. A dry run only returns the first.
    ///
    /// # Errors
    ///
    /// [`SkipError`] if no message was skipped, or if that is unknown.
    pub async fn skip(&self, session: &Session, request: &SkipMessage) -> Result<SkippedMessage, SkipError> {
        let skipped = match self.skip_here(request).await {
            Some(skipped) => Ok(skipped),
            None => self.skip_elsewhere(request).await,
        };

        if !request.is_dry_run && matches!(skipped, Ok(_) | Err(SkipError::NoResponse(..))) {
            let event = BINDINGS.event("skip", &request.binding).with("count", request.count);
            audit::record(session, event.with("outcome", skipped.as_ref().ok().map(|it| it.outcome))).await;
        }
        skipped
    }

    pub(super) async fn skip_here(&self, request: &SkipMessage) -> Option<SkippedMessage> {
        let token = request.token.as_deref();
        if request.is_dry_run {
            let blocker = self.engine().blocker(&request.binding, token)?;
            let preview = Some(String::from_utf8_lossy(&blocker.preview).into_owned());
            return Some(SkippedMessage { preview, ..describe(&blocker) });
        }

        let mut skip = self.engine().skip(&request.binding, token, request.count.unwrap_or(NonZeroU32::MIN))?;
        let outcome = match skip.outcome(OUTCOME_TIMEOUT).await {
            engine::SkipOutcome::Skipped => SkipOutcome::Skipped,
            engine::SkipOutcome::Delivered => SkipOutcome::Delivered,
            engine::SkipOutcome::Canceled => SkipOutcome::Canceled,
            engine::SkipOutcome::Pending => SkipOutcome::Pending,
        };
        Some(SkippedMessage { outcome, ..describe(&skip.blocker) })
    }

    async fn skip_elsewhere(&self, request: &SkipMessage) -> Result<SkippedMessage, SkipError> {
        let name = request.binding.clone();
        let found = self.summarize(&self.report_of_all().await).into_iter().find(|binding| binding.name == name);
        let status = found.ok_or_else(|| SkipError::NotFound(name.clone()))?.status;
        let is_named = request.is_dry_run || request.token.is_some();

        for node in status.nodes {
            let Some(members) = self.0.members.as_ref().filter(|members| !members.is_own_name(&node)) else { continue };
            if is_named && members.version() < Feature::NamedSkips.level() {
                return Err(SkipError::NotForwarded(node));
            }
            let failed = |cause: String| SkipError::NoResponse(node.clone(), cause);
            let control = members.control_by_name(&node).await.map_err(|error| failed(error.to_string()))?;
            if let Some(skipped) = control.call(request.clone()).await.map_err(|error| failed(error.to_string()))? {
                return Ok(skipped);
            }
        }

        Err(match request.token {
            Some(_) => SkipError::OtherMessage(name),
            None => SkipError::NotBlocked { name, state: status.state },
        })
    }
}

fn describe(blocker: &Blocker) -> SkippedMessage {
    SkippedMessage {
        message_id: blocker.id.clone(),
        error: blocker.failure.to_string(),
        token: blocker.token(),
        size: blocker.size as u64,
        ..SkippedMessage::default()
    }
}
