//! Who is an admin, and whose access a request must leave alone.

use kubemq_access::{Authenticated, Security};

use super::Call;

/// The caller of a request, and the admins of the node's configuration.
pub(super) struct Admins {
    security: Security,
    /// The caller's name, if it is a user.
    caller: Option<String>,
    caller_groups: Vec<String>,
}

impl Admins {
    pub(super) fn new(call: &Call) -> Self {
        let caller = &call.session.caller;
        Self {
            security: call.shared.admission.security.clone(),
            caller: caller.access.user().map(ToString::to_string),
            caller_groups: caller.access.groups().to_vec(),
        }
    }

    pub(super) fn is_caller(&self, user: &str) -> bool {
        self.caller.as_deref() == Some(user)
    }

    pub(super) fn is_callers_group(&self, group: &str) -> bool {
        self.caller_groups.iter().any(|own| own == group)
    }

    /// Returns whether a user with these groups is an admin.
    pub(super) fn is_admin(&self, user: &str, groups: &[String]) -> bool {
        let user = Authenticated { client: Some(user.into()), groups: groups.into(), ..Authenticated::default() };
        self.security.is_listed_admin(&user)
    }

    /// Returns whether the members of a group are admins.
    pub(super) fn is_admin_group(&self, group: &str) -> bool {
        self.security.is_listed_admin(&Authenticated { groups: [group.to_owned()].into(), ..Authenticated::default() })
    }

    /// Returns whether one of the stored users must stay an admin.
    pub(super) fn need_a_stored_user(&self) -> bool {
        self.security.users().is_some_and(|users| !users.has_admin())
    }

    /// Returns whether a policy may give users rights that their grants do not show.
    pub(super) fn has_policy(&self) -> bool {
        self.security.access().is_limited()
    }
}
