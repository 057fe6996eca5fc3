//! Dead-letters the messages that block a binding, on whichever node holds them.

use std::num::NonZeroU32;

use kubemq_api::SkippedMessage;
use kubemq_broker::Feature;
use kubemq_management::audit;
use kubemq_node::links::request::Transport as _;
use kubemq_node::session::Session;

use super::LocalBindings;
use super::definitions::BINDINGS;
use crate::cluster::control::SkipMessage;
use crate::cluster::members::Members;

/// Why no message was skipped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SkipError {
    #[error("no such binding, {0}")]
    NotFound(String),
    #[error("no message blocks the binding {name}, which is {state}")]
    NotBlocked { name: String, state: String },
    #[error("the binding runs on the node {0}: until all nodes are upgraded, send the request to that node")]
    NotForwarded(String),
    #[error("the binding runs on the node {0}, which did not respond ({1}); a message may have been skipped")]
    NoResponse(String, String),
}

impl LocalBindings {
    /// Skips up to `count` messages that block a binding, and records that in the audit trail.
    pub(crate) async fn skip(
        &self,
        session: &Session,
        name: &str,
        count: NonZeroU32,
        members: Option<&Members>,
    ) -> Result<SkippedMessage, SkipError> {
        let skipped = match self.skip_here(name, count) {
            Some(skipped) => Ok(skipped),
            None => self.skip_elsewhere(name, count, members).await,
        };
        if matches!(skipped, Ok(_) | Err(SkipError::NoResponse(..))) {
            audit::record(session, BINDINGS.event("skip", name).with("count", count.get())).await;
        }
        skipped
    }

    pub(super) fn skip_here(&self, name: &str, count: NonZeroU32) -> Option<SkippedMessage> {
        let blocker = self.engine().skip(name, count)?;
        Some(SkippedMessage { message_id: blocker.id, error: blocker.failure.to_string() })
    }

    async fn skip_elsewhere(
        &self,
        name: &str,
        count: NonZeroU32,
        members: Option<&Members>,
    ) -> Result<SkippedMessage, SkipError> {
        let found = self.summarize(&self.report_of_all(members).await).into_iter().find(|binding| binding.name == name);
        let status = found.ok_or_else(|| SkipError::NotFound(name.to_owned()))?.status;
        let feature = if count == NonZeroU32::MIN { Feature::WorkControl } else { Feature::WaitingBindings };

        for node in status.nodes {
            let Some(members) = members.filter(|members| !members.is_own_name(&node)) else { continue };
            if members.version() < feature.level() {
                return Err(SkipError::NotForwarded(node));
            }
            let failed = |cause: String| SkipError::NoResponse(node.clone(), cause);
            let control = members.control_by_name(&node).await.map_err(failed)?;
            let response = control.call(SkipMessage { binding: name.to_owned(), count: Some(count) }).await;
            if let Some(skipped) = response.map_err(|error| failed(error.to_string()))? {
                return Ok(skipped);
            }
        }
        Err(SkipError::NotBlocked { name: name.to_owned(), state: status.state })
    }
}
