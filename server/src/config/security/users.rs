//! The settings of users.

use kubemq_access::users::Password;
use kubemq_security::{Options, UserOptions};

use super::CheckResult;
use crate::config::checked::Checked;
use crate::config::keys;
use crate::config::load::Origin;

/// Returns the settings of users, if they can log in.
pub(super) fn options(checked: &Checked) -> CheckResult<UserOptions> {
    let password = checked.text(&keys::ADMIN_PASSWORD);
    let has_users = checked.is_on(&keys::USERS);

    if !password.is_empty() && checked.origin(&keys::USERS) == Some(&Origin::Default) {
        return Err((&keys::ADMIN_PASSWORD, "requires `authentication.users: true`".to_owned()));
    }
    if !has_users || !checked.is_on(&keys::TOKENS) {
        return Ok(None);
    }
    if password.is_empty() {
        return Ok(Some(UserOptions { admin_password: None }));
    }

    let password = Password::new(&password).map_err(|rule| (&keys::ADMIN_PASSWORD, rule.to_string()))?;
    Ok(Some(UserOptions { admin_password: Some(password) }))
}

/// Returns warnings about users that no admin can manage, and about tokens that no grant limits.
pub(super) fn warnings(options: &Options) -> Vec<String> {
    let Some(users) = &options.users else { return Vec::new() };
    let mut warnings = Vec::new();

    if users.admin_password.is_none() && options.admins.is_empty() {
        let text = "no admin can log in to manage the users: set `authentication.adminPassword` or `api.admins`";
        warnings.push(text.to_owned());
    }
    if options.policy.is_none() && (options.tokens.is_some() || options.local_tokens.is_some()) {
        let text = "grants limit only users, so a client with a token may use every channel: add a policy with \
             `authorization.enable`";
        warnings.push(text.to_owned());
    }
    warnings
}
