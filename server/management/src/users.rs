//! Users as [definitions](crate::definitions). They come only from the API, and the ports check their logins.

use kubemq_broker::Feature;
use kubemq_node::catalog::USER_PREFIX;
use kubemq_node::session::Gateway;
use serde_json::{Value, json};

use crate::definitions::{Definitions, Kind};

/// The max number of stored users.
pub const MAX_USERS: usize = 1000;
/// The max length of the name of a user or a group.
pub const MAX_NAME_BYTES: usize = 128;
/// The max number of groups of one user.
pub const MAX_GROUPS: usize = 32;
/// The max number of grants of one user. Each call may be compared with all of them.
pub const MAX_GRANTS: usize = 100;

/// A document has the verifiers of a password, so the audit record takes only the fields that are named here.
pub const USERS: Kind = Kind {
    noun: "user",
    prefix: USER_PREFIX,
    pauses: None,
    progress: None,
    feature: Feature::Users,
    max_stored: MAX_USERS,
    advice_at_limit: "give further clients tokens",
    read_summary: |_| None,
    audit: |event, user| {
        let spec = json!({"groups": user["groups"], "grants": user["grants"]});
        event.with("spec", &spec).with("passwordChangedAt", &user["passwordChangedAt"])
    },
};

pub(crate) fn definitions(gateway: &Gateway) -> Definitions {
    Definitions::new(&USERS, gateway, || Value::Null)
}
