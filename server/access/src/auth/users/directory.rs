//! The users that a node knows: the admin of its configuration, and those in the catalog.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use kubemq_broker::{Document, Documents, Kind};
use kubemq_policy::access::{Access, Action, Grant, Grants, LoginKey, UserRights};
use kubemq_replica::catalog::{USER_GROUP_PREFIX, USER_PREFIX};
use kubemq_runtime::sync::watch;
use parking_lot::RwLock;
use ring::hmac;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::password::{Password, Verifiers};

/// The user whose password is in the configuration. It is never stored.
pub const ADMIN: &str = "admin";

/// How many of its former passwords a user's document keeps.
const MAX_RETIRED_PASSWORDS: usize = 4;

/// A user's document in the catalog.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoredUser<G = Vec<Grant>> {
    /// Its groups, for the policy, quotas and `api.admins`.
    pub groups: Vec<String>,
    /// What it may do.
    pub grants: G,
    /// What is stored of its password.
    pub verifiers: Verifiers,
    /// When the password was set, in RFC 3339.
    pub password_changed_at: String,
    /// What is stored of its previous password, until that is retired. It has the same salt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Verifiers>,
    /// The last passwords that it has lost, oldest first. They allow no login, and show that a file is outdated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retired: Vec<Verifiers>,
}

impl StoredUser {
    /// Records a password that is not valid any more.
    pub fn retire(&mut self, verifiers: Verifiers) {
        self.retired.push(verifiers);
        self.retired.drain(..self.retired.len().saturating_sub(MAX_RETIRED_PASSWORDS));
    }

    /// Returns whether a newer password has replaced this one. This takes a few milliseconds.
    #[must_use]
    pub fn has_replaced(&self, password: &Password) -> bool {
        self.previous.iter().chain(&self.retired).any(|it| it.matches(password)) && !self.verifiers.matches(password)
    }
}

/// A user group's document in the catalog. Its members are the users that list it.
#[derive(Clone, Serialize, Deserialize)]
pub struct StoredUserGroup {
    /// What its members may do.
    pub grants: Vec<Grant>,
}

/// A user, ready for logins.
pub(super) struct Account {
    pub(super) name: Arc<str>,
    pub(super) groups: Arc<[String]>,
    grants: Grants,
    pub(super) current: Arc<KnownPassword>,
    previous: Option<Arc<KnownPassword>>,
}

/// One password of a user. It stays the same value through changes of the user, for as long as it is valid.
pub(super) struct KnownPassword {
    pub(super) verifiers: Verifiers,
    /// A keyed hash of the password, once a caller has sent it.
    pub(super) cached: OnceLock<hmac::Tag>,
    pub(super) key: LoginKey,
}

impl KnownPassword {
    fn new(verifiers: Verifiers) -> Arc<Self> {
        Arc::new(Self { verifiers, cached: OnceLock::new(), key: LoginKey::default() })
    }
}

impl Account {
    fn new(name: &str, user: StoredUser<IgnoredAny>, grants: Grants, before: Option<&Arc<Self>>) -> Self {
        let password = |verifiers: Verifiers, is_previous: bool| {
            let known = before.and_then(|account| account.passwords().find(|known| known.verifiers == verifiers));
            let password = known.cloned().unwrap_or_else(|| KnownPassword::new(verifiers));

            password.key.set_previous_password(is_previous);
            password
        };

        Self {
            name: name.into(),
            groups: user.groups.into(),
            grants,
            current: password(user.verifiers, false),
            previous: user.previous.map(|verifiers| password(verifiers, true)),
        }
    }

    pub(super) fn passwords(&self) -> impl Iterator<Item = &Arc<KnownPassword>> {
        std::iter::once(&self.current).chain(&self.previous)
    }

    fn rights(&self, groups: &GroupGrants) -> UserRights {
        let of_groups = self.groups.iter().filter_map(|group| groups.get(group));
        let grants = std::iter::once(&self.grants).chain(of_groups).cloned().collect();

        UserRights { groups: Arc::clone(&self.groups), grants }
    }
}

type Accounts = BTreeMap<Arc<str>, Arc<Account>>;
type GroupGrants = BTreeMap<String, Grants>;

/// The stored users and groups, and the documents that they were read from.
#[derive(Default)]
struct Stored {
    documents: Documents,
    accounts: Accounts,
    groups: GroupGrants,
}

pub(super) struct Directory {
    /// Learns the users' rights whenever they change.
    access: Access,
    admin: Option<Arc<Account>>,
    catalog: OnceLock<watch::Receiver<Documents>>,
    stored: RwLock<Stored>,
}

impl Directory {
    pub(super) fn new(access: Access, admin: Option<Verifiers>) -> Self {
        let admin = admin.map(|verifiers| {
            let every_right = |kind| Grant { kind, pattern: ">".to_owned(), rights: Action::ALL.into() };
            let grants = Grants::on_demand(move || Kind::ALL.map(every_right).into());
            let current = KnownPassword::new(verifiers);

            Arc::new(Account { name: ADMIN.into(), groups: Arc::default(), grants, current, previous: None })
        });

        let directory = Self { access, admin, catalog: OnceLock::new(), stored: RwLock::default() };
        directory.publish_rights(&Stored::default());
        directory
    }

    /// Returns whether the configuration has the user `admin`.
    pub(super) fn has_admin(&self) -> bool {
        self.admin.is_some()
    }

    /// Adds the users of the catalog, now and as they change.
    pub(super) fn load(&self, catalog: watch::Receiver<Documents>) {
        self.catalog.get_or_init(|| catalog);
        self.refresh();
        self.access.mark_users_loaded();
    }

    /// Returns a user as of the last entry that this node has applied.
    pub(super) fn find(&self, name: &str) -> Option<Arc<Account>> {
        if name == ADMIN {
            return self.admin.clone();
        }

        self.refresh();
        self.stored.read().accounts.get(name).cloned()
    }

    pub(super) fn documents(&self) -> Documents {
        self.stored.read().documents.clone()
    }

    /// Reads the users that have changed. It takes constant time if no document has.
    pub(super) fn refresh(&self) {
        let Some(catalog) = self.catalog.get() else { return };
        if self.stored.read().documents.is_unchanged_since(&catalog.borrow()) {
            return;
        }

        let mut stored = self.stored.write();
        let documents = catalog.borrow().clone();
        let has_changed = |prefix: &str| !documents.list(prefix).eq(stored.documents.list(prefix));
        let have_users_changed = has_changed(USER_PREFIX);
        let have_groups_changed = has_changed(USER_GROUP_PREFIX);

        if have_users_changed {
            let accounts = read_accounts(&documents, &stored);
            remove_lost_passwords(&stored.accounts, &accounts);
            stored.accounts = accounts;
        }
        if have_groups_changed {
            stored.groups = read_groups(&documents, &stored);
        }
        if have_users_changed || have_groups_changed {
            self.publish_rights(&stored);
        }
        stored.documents = documents;
    }

    /// This also makes the node close the connections of removed passwords.
    fn publish_rights(&self, stored: &Stored) {
        let all = stored.accounts.values().chain(&self.admin);
        self.access.set_users(all.map(|account| (Arc::clone(&account.name), account.rights(&stored.groups))).collect());
    }
}

fn remove_lost_passwords(before: &Accounts, after: &Accounts) {
    for (name, account) in before {
        let is_kept = |password: &Arc<KnownPassword>| {
            after.get(name).is_some_and(|account| account.passwords().any(|kept| Arc::ptr_eq(kept, password)))
        };

        account.passwords().filter(|password| !is_kept(password)).for_each(|password| password.key.mark_removed());
    }
}

/// Returns the grants in the document of a user or a group. There are none if it is unreadable.
fn grants_in(document: &Document) -> Grants {
    let json = document.value.clone();

    Grants::on_demand(move || {
        serde_json::from_slice(&json).map_or_else(|_| Vec::new(), |it: StoredUserGroup| it.grants)
    })
}

fn read_groups(documents: &Documents, before: &Stored) -> GroupGrants {
    let mut groups = GroupGrants::new();
    for (name, document) in documents.list(USER_GROUP_PREFIX) {
        if before.documents.get(&format!("{USER_GROUP_PREFIX}{name}")) == Some(document) {
            groups.extend(before.groups.get(name).map(|grants| (name.to_owned(), grants.clone())));
        } else {
            groups.insert(name.to_owned(), grants_in(document));
        }
    }
    groups
}

/// A user that is unreadable cannot log in.
fn read_accounts(documents: &Documents, before: &Stored) -> Accounts {
    let mut accounts = Accounts::new();
    for (name, document) in documents.list(USER_PREFIX) {
        let previous = before.accounts.get(name);
        if before.documents.get(&format!("{USER_PREFIX}{name}")) == Some(document) {
            accounts.extend(previous.map(|account| (Arc::clone(&account.name), Arc::clone(account))));
        } else if let Ok(user) = serde_json::from_slice(&document.value) {
            accounts.insert(name.into(), Arc::new(Account::new(name, user, grants_in(document), previous)));
        }
    }
    accounts
}
