//! Hides the errors of a binding from callers that may not read its messages.
//!
//! Any text from a transform or another system can quote a message, so such a caller gets only fixed phrases.

use kubemq_connectors::binding::{BindingEndpoint, SourceType};
use kubemq_connectors::engine::DROPPED_EVENT;

use super::{LocalBindings, NodeBindings};
use crate::viewer::Viewer;

const HIDDEN: &str = "the details can quote a message, so they need permission to read the binding's source";
/// Common causes, which are still named.
const CAUSES: [&str; 4] = ["connection refused", "connection reset", "timed out", "access denied"];

impl LocalBindings {
    /// Redacts the errors in a report. An invalid or idle binding, or one whose row has no configuration, has not started.
    pub(crate) fn redact_report(&self, mut report: NodeBindings, viewer: &Viewer) -> NodeBindings {
        for row in &mut report.list {
            if row["source_config"].is_null() || row["state"] == "invalid" || row["state"] == "idle" {
                continue;
            }

            let name = row["binding"].as_str().unwrap_or_default();
            let error = self.redact(name, row["error"].as_str().unwrap_or_default(), viewer);
            row["error"] = error.into();
        }

        report
    }

    /// Returns an error of the binding `name` as a viewer may see it.
    pub(crate) fn redact(&self, name: &str, error: &str, viewer: &Viewer) -> String {
        if error.is_empty() || self.is_readable(name, viewer) {
            return error.to_owned();
        }

        let lowercase = error.to_ascii_lowercase();
        let dropped = error.starts_with(DROPPED_EVENT).then_some(DROPPED_EVENT);
        let cause = CAUSES.into_iter().find(|cause| lowercase.contains(*cause));
        dropped.into_iter().chain(cause).chain([HIDDEN]).collect::<Vec<_>>().join(": ")
    }

    /// Returns whether a viewer may read the messages of a binding.
    pub(crate) fn is_readable(&self, name: &str, viewer: &Viewer) -> bool {
        let may_read = |source: &BindingEndpoint<SourceType>| {
            let SourceType::Channel(kind) = source.kind else { return false };
            let channel = source.values.text("channel");

            // A policy may allow only some of the channels that match a wildcard.
            self.engine().is_local_address(source.values.text("address"))
                && !channel.contains(['*', '>'])
                && viewer.has_read_permission(kind, channel)
        };

        !viewer.is_view_only
            && (!viewer.access.is_limited() || self.find(name).is_some_and(|it| it.sources.iter().all(may_read)))
    }
}
