//! Channel rules, from files and from the API.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{BindingOrigin, ChannelKind};

/// Settings for all channels of one kind whose names match a pattern.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Rule {
    /// The kind of its channels: `queues`, `events_store` or `events`.
    pub kind: ChannelKind,
    /// A channel's name, in which `*` stands for one segment and a final `>` for all remaining ones.
    pub pattern: String,
    /// The settings by name, as in a configuration file.
    pub spec: BTreeMap<String, Value>,
    /// Where it is defined.
    pub source: BindingOrigin,
    /// The value for `If-Match`. Null for a rule from a file.
    pub revision: Option<u64>,
    /// Whether a definition by the API exists and is ignored, because a file has a rule of this kind and pattern.
    pub shadowed: bool,
    /// Whether it is in force.
    pub status: RuleStatus,
}

/// Whether a rule is in force.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct RuleStatus {
    /// `active`, or `differs` if the nodes' files disagree about it.
    pub state: String,
    /// Why it is not `active`.
    pub error: Option<String>,
    /// Which settings of this rule, or of the rule for its dead-letter queue, cannot act on dead letters.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// Creates or replaces a rule.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewRule {
    /// The settings by name, as in a configuration file, without `kind` and `pattern`.
    pub spec: BTreeMap<String, Value>,
}

/// Selects and pages rules.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct RuleQuery {
    /// Only rules for channels of this kind.
    #[cfg_attr(feature = "openapi", param(inline))]
    pub kind: Option<ChannelKind>,
    /// The max number of items: 100 by default, at most 1000.
    pub limit: Option<usize>,
    /// The `next` of the previous page.
    pub cursor: Option<String>,
}
