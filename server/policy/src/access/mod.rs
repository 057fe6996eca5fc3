//! Authorization: what a caller may do on a channel.
//!
//! A user has its own [grants](Grant), those of its groups, and what the [`Policy`] gives its name or its
//! groups. Any other caller has what the policy gives it, or everything if there is no policy.

mod grants;
mod login_key;
mod prefixes;
mod records;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use kubemq_broker::{Kind, wildcard};
use kubemq_runtime::sync::Notify;
use parking_lot::{Mutex, RwLock};

pub use self::grants::{Action, Grant, GrantError, Grants, UserRights};
pub use self::login_key::LoginKey;
use self::records::Scope;
pub use self::records::{MAX_COMPILED_BYTES, Matching, Policy, PolicyError};

/// The policy and the users' grants, as they apply to a caller. Both can be replaced at runtime. Clones share them.
#[derive(Clone, Default)]
pub struct Access {
    shared: Option<Arc<Shared>>,
    /// The groups in the caller's token.
    groups: Option<Arc<CallerGroups>>,
    login: Option<Login>,
}

/// The user as which a caller has signed in.
#[derive(Clone)]
struct Login {
    name: Arc<str>,
    /// Set for an admin. It has every right for as long as it is in all these groups, any of which may make it one.
    admin_groups: Option<Arc<[String]>>,
}

/// The groups of a caller. A token may list hundreds, so they are matched once per policy and not once per message.
struct CallerGroups {
    names: Arc<[String]>,
    /// The policy that was last used, and the indexes of its records that name one of the groups.
    matched: Mutex<(Weak<Policy>, Arc<[usize]>)>,
}

impl CallerGroups {
    fn new(names: &Arc<[String]>) -> Self {
        Self { names: Arc::clone(names), matched: Mutex::default() }
    }

    fn records_in(&self, policy: &Arc<Policy>) -> Arc<[usize]> {
        let mut matched = self.matched.lock();
        if !std::ptr::eq(matched.0.as_ptr(), Arc::as_ptr(policy)) {
            *matched = (Arc::downgrade(policy), policy.records_of_groups(&self.names).into_keys().collect());
        }

        Arc::clone(&matched.1)
    }
}

#[derive(Default)]
struct Shared {
    policy: Option<RwLock<Arc<Policy>>>,
    users: RwLock<BTreeMap<Arc<str>, Arc<KnownUser>>>,
    has_loaded_users: AtomicBool,
    /// How many times the policy or the users were replaced.
    version: AtomicU64,
    replaced: Notify,
}

struct KnownUser {
    rights: UserRights,
    groups: CallerGroups,
}

impl Access {
    /// Returns the access that `policy` grants.
    #[must_use]
    pub fn with_policy(policy: Policy) -> Self {
        let shared = Shared { policy: Some(RwLock::new(Arc::new(policy))), ..Shared::default() };
        Self { shared: Some(Arc::new(shared)), ..Self::default() }
    }

    /// Returns the same access, with room for [users](Self::set_users).
    #[must_use]
    pub fn with_users(mut self) -> Self {
        self.shared.get_or_insert_default();
        self
    }

    /// Returns the access of a caller that is not a user, and is a member of exactly these groups.
    #[must_use]
    pub fn for_groups(&self, names: &Arc<[String]>) -> Self {
        let groups = if names.is_empty() { None } else { Some(Arc::new(CallerGroups::new(names))) };
        Self { shared: self.shared.clone(), groups, login: None }
    }

    /// Returns the access of a user. It follows the user's grants and groups.
    #[must_use]
    pub fn for_user(&self, name: &Arc<str>) -> Self {
        let login = Login { name: Arc::clone(name), admin_groups: None };
        Self { shared: self.shared.clone(), groups: None, login: Some(login) }
    }

    /// Lifts all limits. A user keeps that only until it is deleted or leaves a group.
    #[must_use]
    pub fn into_admin(mut self) -> Self {
        let groups = self.groups();
        let Some(login) = &mut self.login else { return Self::default() };

        login.admin_groups = Some(groups);
        self
    }

    /// Returns the caller's name if it is a user.
    #[must_use]
    pub fn user(&self) -> Option<&Arc<str>> {
        self.login.as_ref().map(|login| &login.name)
    }

    /// Returns the caller's groups.
    #[must_use]
    pub fn groups(&self) -> Arc<[String]> {
        match &self.groups {
            Some(groups) => Arc::clone(&groups.names),
            None => self.known_user().map(|user| Arc::clone(&user.rights.groups)).unwrap_or_default(),
        }
    }

    /// Returns the pattern of a grant that allows `action`, if the caller is a user that has one.
    #[must_use]
    pub fn granted_pattern(&self, kind: Kind, action: Action) -> Option<String> {
        self.known_user()?.rights.patterns(kind, action).next().map(str::to_owned)
    }

    /// Returns whether the caller is a user that still exists, and is a member of all these groups.
    #[must_use]
    pub fn is_user_in(&self, groups: &[String]) -> bool {
        self.known_user().is_some_and(|user| groups.iter().all(|group| user.rights.groups.contains(group)))
    }

    /// Returns enough of a token's groups to keep all its rights under the current policy: at most one per record.
    /// For a user, it returns all groups.
    #[must_use]
    pub fn effective_groups(&self) -> Vec<String> {
        if self.login.is_some() {
            return self.groups().to_vec();
        }

        let Some(policy) = self.policy() else { return Vec::new() };
        let Some(groups) = &self.groups else { return Vec::new() };

        let names: BTreeSet<&String> = policy.records_of_groups(&groups.names).into_values().collect();
        names.into_iter().cloned().collect()
    }

    /// Returns the current policy, if there is one.
    #[must_use]
    pub fn policy(&self) -> Option<Arc<Policy>> {
        self.shared.as_ref()?.policy.as_ref().map(|policy| Arc::clone(&policy.read()))
    }

    /// Replaces the current policy. Does nothing if there is none.
    pub fn replace(&self, policy: Policy) {
        if let Some(shared) = &self.shared
            && let Some(current) = &shared.policy
        {
            *current.write() = Arc::new(policy);
            shared.version.fetch_add(1, Ordering::Release);
            shared.replaced.notify_waiters();
        }
    }

    /// Replaces all users.
    pub fn set_users(&self, users: BTreeMap<Arc<str>, UserRights>) {
        let Some(shared) = &self.shared else { return };

        let known = |(name, rights): (Arc<str>, UserRights)| {
            (name, Arc::new(KnownUser { groups: CallerGroups::new(&rights.groups), rights }))
        };

        *shared.users.write() = users.into_iter().map(known).collect();
        shared.version.fetch_add(1, Ordering::Release);
        shared.replaced.notify_waiters();
    }

    /// Declares that [`Self::set_users`] was called with the stored users.
    pub fn mark_users_loaded(&self) {
        if let Some(shared) = &self.shared {
            shared.has_loaded_users.store(true, Ordering::Release);
        }
    }

    /// Returns whether users are enabled, and the stored ones are known.
    #[must_use]
    pub fn has_loaded_users(&self) -> bool {
        self.shared.as_ref().is_some_and(|shared| shared.has_loaded_users.load(Ordering::Acquire))
    }

    /// Returns whether the caller has only the rights that a policy or its grants give it.
    #[must_use]
    #[inline]
    pub fn is_limited(&self) -> bool {
        match &self.login {
            Some(login) => !login.admin_groups.as_ref().is_some_and(|groups| self.is_user_in(groups)),
            None => self.shared.as_ref().is_some_and(|shared| shared.policy.is_some()),
        }
    }

    /// Returns whether there is a policy or there may be users, so that other callers may be limited if this one is not.
    #[inline]
    pub fn limits_anyone(&self) -> bool {
        self.shared.is_some()
    }

    /// Returns a number that changes with every replacement, to invalidate cached decisions.
    #[inline]
    pub fn version(&self) -> u64 {
        self.shared.as_ref().map_or(0, |shared| shared.version.load(Ordering::Acquire))
    }

    /// Waits until the policy or the users are no longer those of this version. Cancel safe.
    pub async fn changed(&self, version: u64) {
        let Some(shared) = &self.shared else { return std::future::pending().await };
        // Created before the version is read, so that a replacement in between is not missed.
        let replaced = shared.replaced.notified();
        if self.version() == version {
            replaced.await;
        }
    }

    /// Returns whether `client` may see a channel, which requires any right on it.
    #[must_use]
    pub fn may_see(&self, client: &str, kind: Kind, channel: &str) -> bool {
        [Action::Read, Action::Send].into_iter().any(|action| self.allows(client, kind, channel, action))
    }

    /// Returns whether `client` may perform `action` on a channel.
    #[must_use]
    pub fn allows(&self, client: &str, kind: Kind, channel: &str, action: Action) -> bool {
        !self.is_limited() || self.has_right(client, kind, Scope::Channel(channel), action)
    }

    /// Returns whether `client` may perform `action` on at least one channel of a kind.
    pub fn allows_any(&self, client: &str, kind: Kind, action: Action) -> bool {
        self.allows_under(client, kind, "", action)
    }

    /// Like [`Self::allows_any`], for the channels with a prefix, which is empty or ends with a dot.
    pub fn allows_under(&self, client: &str, kind: Kind, prefix: &str, action: Action) -> bool {
        !self.is_limited() || self.has_right(client, kind, Scope::Under(prefix), action)
    }

    /// Returns whether a record or a grant that spells out the name of the channel lets `client` perform `action` on
    /// it. A wildcard does not count, and neither does the absence of a policy.
    #[must_use]
    pub fn allows_by_name(&self, client: &str, kind: Kind, channel: &str, action: Action) -> bool {
        self.has_right(client, kind, Scope::NamedChannel(channel), action)
    }

    fn has_right(&self, client: &str, kind: Kind, scope: Scope<'_>, action: Action) -> bool {
        let policy_allows = |client: &str, groups: Option<&CallerGroups>| {
            let Some(policy) = self.policy() else { return false };
            let group_records = groups.map(|groups| groups.records_in(&policy));
            policy.allows(client, group_records.as_deref().unwrap_or_default(), kind, scope, action)
        };
        let Some(name) = self.user() else { return policy_allows(client, self.groups.as_deref()) };
        let Some(user) = self.known_user() else { return false };

        let is_granted = match scope {
            Scope::Channel(channel) => user.rights.allows(kind, channel, action),
            Scope::NamedChannel(channel) => user.rights.allows_by_name(kind, channel, action),
            Scope::Under(prefix) => user.rights.patterns(kind, action).any(|it| wildcard::reaches_under(it, prefix)),
        };
        is_granted || policy_allows(name, Some(&user.groups))
    }

    /// Returns the caller's user, if that still exists.
    fn known_user(&self) -> Option<Arc<KnownUser>> {
        let login = self.login.as_ref()?;
        let users = self.shared.as_ref()?.users.read();

        users.get(&login.name).cloned()
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_limited() { "Access(limited)" } else { "Access(everything)" })
    }
}
