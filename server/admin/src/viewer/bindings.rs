//! Which bindings a caller sees. Their errors are hidden unless it may read their messages.
//!
//! Any text from a transform or another system can quote a message, so such a caller gets only fixed phrases.

use kubemq_api::BindingRows;
use kubemq_bindings::{LocalBindings, NodeBindings};
use kubemq_broker::Kind;
use kubemq_connectors::Binding;
use kubemq_connectors::binding::{BindingEndpoint, SourceType};
use kubemq_connectors::engine::DROPPED_EVENT;
use serde_json::Value;

use super::Viewer;

const HIDDEN: &str = "the details can quote a message, so they need permission to read the binding's source";
/// Common causes, which are still named.
const CAUSES: [&str; 4] = ["connection refused", "connection reset", "timed out", "access denied"];

impl Viewer {
    /// Returns whether the caller has a permission on the commands channel `bindings.NAME`, or on all of the binding's
    /// own channels.
    pub(crate) fn may_see_binding(&self, name: &str, binding: Option<&Binding>) -> bool {
        self.may_see_channel(Kind::Commands, &format!("bindings.{name}")) || {
            let channels = binding.map(Binding::channels).unwrap_or_default();
            !channels.is_empty() && channels.iter().all(|(kind, channel)| self.may_see_channel(*kind, channel))
        }
    }

    /// Like [`Self::may_see_binding`], with the definition that this node has.
    pub(crate) fn may_see_defined(&self, local: &LocalBindings, name: &str) -> bool {
        self.may_see_binding(name, local.find(name).as_ref())
    }

    /// Returns those rows of a report whose bindings the caller may see.
    pub(crate) fn visible_rows(&self, local: &LocalBindings, report: NodeBindings) -> BindingRows {
        let is_visible = |row: &Value| self.may_see_defined(local, row["binding"].as_str().unwrap_or_default());
        let visible = |rows: Vec<Value>| rows.into_iter().filter(is_visible).collect();

        let report = self.redact_report(local, report);
        BindingRows { list: visible(report.list), stats: visible(report.stats) }
    }

    /// Redacts the errors in a report. An invalid or idle binding, or one whose row has no configuration, has not started.
    pub(crate) fn redact_report(&self, local: &LocalBindings, mut report: NodeBindings) -> NodeBindings {
        for row in &mut report.list {
            if row["source_config"].is_null() || row["state"] == "invalid" || row["state"] == "idle" {
                continue;
            }

            let name = row["binding"].as_str().unwrap_or_default();
            let error = self.redact(local, name, row["error"].as_str().unwrap_or_default());
            row["error"] = error.into();
        }

        report
    }

    /// Returns an error of the binding `name` as the caller may see it.
    pub(crate) fn redact(&self, local: &LocalBindings, name: &str, error: &str) -> String {
        if error.is_empty() || self.may_read_binding(local, name) {
            return error.to_owned();
        }

        let lowercase = error.to_ascii_lowercase();
        let dropped = error.starts_with(DROPPED_EVENT).then_some(DROPPED_EVENT);
        let cause = CAUSES.into_iter().find(|cause| lowercase.contains(*cause));
        dropped.into_iter().chain(cause).chain([HIDDEN]).collect::<Vec<_>>().join(": ")
    }

    /// Returns whether the caller may read the messages of a binding.
    pub(crate) fn may_read_binding(&self, local: &LocalBindings, name: &str) -> bool {
        let may_read = |source: &BindingEndpoint<SourceType>| {
            let SourceType::Channel(kind) = source.kind else { return false };
            let channel = source.values.text("channel");

            // A policy may allow only some of the channels that match a wildcard.
            local.engine().is_local_address(source.values.text("address"))
                && !channel.contains(['*', '>'])
                && self.has_read_permission(kind, channel)
        };

        !self.is_view_only
            && (!self.access.is_limited() || local.find(name).is_some_and(|it| it.sources.iter().all(may_read)))
    }
}
