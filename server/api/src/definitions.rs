//! Many definitions at once: exporting them, applying them, and removing those of a team.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::ChannelKind;

/// What a definition defines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum DefinitionType {
    /// A channel rule.
    Rule,
    /// A schedule.
    Schedule,
    /// A binding.
    Binding,
    /// A quota.
    Quota,
    /// A group of users, with its grants.
    Group,
    /// A user, with its groups and grants.
    User,
}

impl DefinitionType {
    /// Every type, in order.
    pub const ALL: [Self; 6] = [Self::Rule, Self::Schedule, Self::Binding, Self::Quota, Self::Group, Self::User];

    /// Returns the name that JSON uses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Rule => "rule",
            Self::Schedule => "schedule",
            Self::Binding => "binding",
            Self::Quota => "quota",
            Self::Group => "group",
            Self::User => "user",
        }
    }
}

/// A definition of any type, without its revision and status.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Definition {
    /// What it defines.
    #[serde(rename = "type")]
    pub kind: DefinitionType,
    /// Its name. That of a rule is `KIND/PATTERN`.
    pub name: String,
    /// The `spec` that the `PUT` of its type takes.
    pub spec: BTreeMap<String, Value>,
    /// A user's password, which no response has. If it replaces another, that one stays valid until it is retired.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "crate::users::secret")]
    pub password: Option<String>,
}

/// Selects definitions.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct DefinitionQuery {
    /// Only what belongs to this prefix, such as `shop.`.
    pub prefix: Option<String>,
}

/// The definitions that were made through the API.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct DefinitionExport {
    /// The prefix with its final dot, if the request had one.
    pub prefix: Option<String>,
    /// The definitions, by type and name.
    pub items: Vec<Definition>,
    /// How many others are left out, because they are in a node's configuration.
    pub in_files: u64,
}

/// The definitions that the cluster should have.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct DefinitionSet {
    /// The definitions, in any order.
    pub items: Vec<Definition>,
    /// Limits the request to what belongs to this prefix, such as `shop.`.
    pub prefix: Option<String>,
    /// Whether to delete the definitions that `items` lacks.
    #[serde(default)]
    pub prune: bool,
    /// The `plan` of a dry run. If the changes would now be others, nothing is done: 412.
    pub plan: Option<String>,
}

/// What happens to a definition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum DefinitionAction {
    /// It is new.
    Create,
    /// Some of its fields change.
    Update,
    /// It is deleted.
    Delete,
}

/// The change of one definition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct DefinitionChange {
    /// What it defines.
    #[serde(rename = "type")]
    pub kind: DefinitionType,
    /// Its name.
    pub name: String,
    /// What happens to it.
    pub action: DefinitionAction,
    /// The fields that change.
    pub fields: Vec<FieldChange>,
    /// What the operator should know or do after the change.
    pub warning: Option<String>,
}

/// The change of one field. A password is shown as `(old)` or `(new)`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct FieldChange {
    /// The field, such as `backoff.first`.
    pub path: String,
    /// Its value before, as text, or null if it is new.
    pub before: Option<String>,
    /// Its value afterward, or null if it is removed.
    pub after: Option<String>,
}

/// The changes that were made, or that a dry run would make.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct DefinitionChanges {
    /// Identifies these changes, and the revisions that they replace.
    pub plan: String,
    /// The changes, by type and name.
    pub changes: Vec<DefinitionChange>,
    /// The number of items that the cluster has already.
    pub unchanged: u64,
    /// One sentence for each definition that `prune` does not delete.
    pub kept: Vec<String>,
}

/// Everything that belongs to a prefix, and what its removal does.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Team {
    /// The prefix, with its final dot.
    pub prefix: String,
    /// Identifies these channels and changes. New messages do not change it.
    pub plan: String,
    /// The channels, which are deleted with their messages.
    pub channels: Vec<TeamChannel>,
    /// The definitions that are deleted, and the users and groups that only lose their rights under the prefix.
    pub changes: Vec<DefinitionChange>,
    /// One sentence for each related thing that stays.
    pub kept: Vec<String>,
    /// One sentence for each definition that prevents the removal, because it would use a deleted channel again.
    pub obstacles: Vec<String>,
}

/// A channel of a team.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct TeamChannel {
    /// The kind.
    pub kind: ChannelKind,
    /// The name.
    pub name: String,
    /// Its messages, including delayed ones and those in flight.
    pub messages: u64,
    /// Their size before compression.
    pub bytes: u64,
    /// Connected consumers or subscribers.
    pub consumers: u64,
}

/// Confirms the removal of a team.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TeamRemovalQuery {
    /// The `plan` of the team, as it was shown.
    pub plan: String,
}
