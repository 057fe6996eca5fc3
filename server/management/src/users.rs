//! Users and their groups as [definitions](crate::definitions). They come only from the API, and the ports check their
//! logins.

use kubemq_broker::Feature;
use kubemq_gateway::Gateway;
use kubemq_replica::catalog::{USER_GROUP_PREFIX, USER_PREFIX};
use serde_json::{Value, json};

use crate::definitions::{Definitions, Kind};

/// The max number of stored users.
pub const MAX_USERS: usize = 1000;
/// The max number of groups that have grants.
pub const MAX_USER_GROUPS: usize = 1000;
/// The max length of the name of a user or a group.
pub const MAX_NAME_BYTES: usize = 128;
/// The max number of groups of one user.
pub const MAX_GROUPS: usize = 32;
/// The max number of grants of one user or group. Each call may be compared with all of them.
pub const MAX_GRANTS: usize = 100;

/// A document has the verifiers of a password, so the audit record takes only the fields that are named here.
pub const USERS: Kind = Kind {
    noun: "user",
    prefix: USER_PREFIX,
    pauses: None,
    progress: None,
    feature: None,
    max_stored: MAX_USERS,
    advice_at_limit: "give further clients tokens",
    read_summary: |_| None,
    audit: |event, user| {
        let spec = json!({"groups": user["groups"], "grants": user["grants"]});
        let event = event.with("spec", &spec).with("passwordChangedAt", &user["passwordChangedAt"]);

        event.with("hasPreviousPassword", user.get("previous").is_some())
    },
};

/// A group needs a document only for its grants. Its members are the users that list it.
pub const USER_GROUPS: Kind = Kind {
    noun: "user-group",
    prefix: USER_GROUP_PREFIX,
    pauses: None,
    progress: None,
    feature: Some(Feature::UserGroups),
    max_stored: MAX_USER_GROUPS,
    advice_at_limit: "give the grants to its users",
    read_summary: |_| None,
    audit: |event, group| event.with("spec", group),
};

pub(crate) fn group_definitions(gateway: &Gateway) -> Definitions {
    Definitions::new(&USER_GROUPS, gateway, || Value::Null)
}

pub(crate) fn definitions(gateway: &Gateway) -> Definitions {
    Definitions::new(&USERS, gateway, || Value::Null)
}
