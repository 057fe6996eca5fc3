//! Users, who log in with a password.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use crate::ChannelKind;

/// A stored user. The user `admin` of the configuration is not one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct User {
    /// Its name.
    pub name: String,
    /// Its groups and grants.
    pub spec: UserSpec,
    /// The value for `If-Match`. Null in the dry run of a new user.
    pub revision: Option<u64>,
    /// What follows from the configuration of the node that responds.
    pub status: UserStatus,
    /// When its password was set, in RFC 3339.
    pub password_changed_at: String,
    /// Whether its previous password is still valid too.
    #[serde(default)]
    pub has_previous_password: bool,
    /// Whether it has no password yet, and so cannot log in. Only a definitions file creates such a user.
    #[serde(default)]
    pub needs_password: bool,
}

/// What a user may do.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct UserSpec {
    /// Its groups, for their grants, the policy, quotas and `api.admins`.
    #[serde(default)]
    pub groups: Vec<String>,
    /// Its rights, in addition to those of its groups and those that the policy gives it.
    #[serde(default)]
    pub grants: Vec<UserGrant>,
}

/// Rights on all channels of one kind whose names match a pattern.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct UserGrant {
    /// The kind of the channels. Kafka topics are `events_store`.
    pub kind: ChannelKind,
    /// A channel's name, in which `*` stands for one segment and a final `>` for all remaining ones.
    pub pattern: String,
    /// At least one of `read`, `send` and `write`. `write` includes `send`.
    pub rights: Vec<String>,
}

/// What a node's configuration says about a user.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct UserStatus {
    /// Whether it can log in, which needs `authentication.users`.
    pub enabled: bool,
    /// Whether `api.admins` lists it, by name or by group.
    pub admin: bool,
}

/// Creates or replaces a user.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewUser {
    /// Replaces all its groups and grants.
    pub spec: UserSpec,
    /// 12 to 256 printable ASCII characters without spaces. A new user needs one; an existing one keeps its own by default.
    #[serde(default, deserialize_with = "secret")]
    pub password: Option<String>,
    /// Whether the password that a new one replaces stays valid until it is retired. By default it ends at once.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_previous: bool,
}

/// The grants of a group. Its members are the users that list it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct UserGroup {
    /// Its name.
    pub name: String,
    /// Its grants.
    pub spec: UserGroupSpec,
    /// The value for `If-Match`. Null in the dry run of a new group.
    pub revision: Option<u64>,
}

/// What the members of a group may do.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct UserGroupSpec {
    /// Their rights, in addition to their own.
    #[serde(default)]
    pub grants: Vec<UserGrant>,
}

/// Sets the grants of a group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewUserGroup {
    /// Replaces all its grants.
    pub spec: UserGroupSpec,
}

/// Selects and pages users or their groups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct UserQuery {
    /// Only those whose name, groups or patterns contain this text, ignoring case.
    pub search: Option<String>,
    /// The max number of items: 100 by default, at most 1000.
    pub limit: Option<usize>,
    /// The `next` of the previous page.
    pub cursor: Option<String>,
}

/// The usual error for a wrong type would repeat the value.
pub(crate) fn secret<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    Option::<String>::deserialize(deserializer).map_err(|_| D::Error::custom("must be a string"))
}
