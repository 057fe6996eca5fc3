//! The users that a node knows: the admin of its configuration, and those in the catalog.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use kubemq_broker::Documents;
use kubemq_node::catalog::USER_PREFIX;
use kubemq_node::policy::access::Access;
use kubemq_node::policy::grants::{Grant, UserRights};
use kubemq_runtime::sync::watch;
use parking_lot::RwLock;
use ring::hmac;
use serde::{Deserialize, Serialize};

use super::password::Verifiers;

/// The user whose password is in the configuration. It is never stored.
pub const ADMIN: &str = "admin";

/// A user's document in the catalog.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoredUser {
    /// Its groups, for the policy, quotas and `api.admins`.
    pub groups: Vec<String>,
    /// What it may do.
    pub grants: Vec<Grant>,
    /// What is stored of its password.
    pub verifiers: Verifiers,
    /// When the password was set, in RFC 3339.
    pub password_changed_at: String,
}

/// A user, ready for logins.
pub(super) struct Account {
    pub(super) name: Arc<str>,
    pub(super) rights: Arc<UserRights>,
    pub(super) verifiers: Verifiers,
    /// A keyed hash of the password, once a caller has sent the right one.
    pub(super) cached_password: Arc<OnceLock<hmac::Tag>>,
}

impl Account {
    fn new(name: &str, user: StoredUser, previous: Option<&Arc<Self>>) -> Self {
        let StoredUser { groups, grants, verifiers, .. } = user;
        let cached_password = match previous {
            Some(previous) if previous.verifiers == verifiers => Arc::clone(&previous.cached_password),
            _ => Arc::default(),
        };

        let rights = UserRights { groups: groups.into(), grants, password_id: verifiers.id() };
        Self { name: name.into(), rights: Arc::new(rights), verifiers, cached_password }
    }
}

type Accounts = BTreeMap<Arc<str>, Arc<Account>>;

/// The stored users, and the documents that they were read from.
#[derive(Default)]
struct Stored {
    documents: Documents,
    accounts: Accounts,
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
            let rights = Arc::new(UserRights::all());
            Arc::new(Account { name: ADMIN.into(), rights, verifiers, cached_password: Arc::default() })
        });

        let directory = Self { access, admin, catalog: OnceLock::new(), stored: RwLock::default() };
        directory.publish_rights(&Accounts::new());
        directory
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
        if !documents.list(USER_PREFIX).eq(stored.documents.list(USER_PREFIX)) {
            stored.accounts = read_accounts(&documents, &stored);
            self.publish_rights(&stored.accounts);
        }
        stored.documents = documents;
    }

    fn publish_rights(&self, stored: &Accounts) {
        let all = stored.values().chain(&self.admin);
        self.access.set_users(all.map(|account| (Arc::clone(&account.name), Arc::clone(&account.rights))).collect());
    }
}

fn read_accounts(documents: &Documents, before: &Stored) -> Accounts {
    let mut accounts = Accounts::new();
    for (name, document) in documents.list(USER_PREFIX) {
        let previous = before.accounts.get(name);
        if before.documents.get(&format!("{USER_PREFIX}{name}")) == Some(document) {
            accounts.extend(previous.map(|account| (Arc::clone(&account.name), Arc::clone(account))));
        } else if let Ok(user) = serde_json::from_slice::<StoredUser>(&document.value) {
            accounts.insert(name.into(), Arc::new(Account::new(name, user, previous)));
        } else {
            tracing::error!(user = name, "cannot read a stored user, so its logins fail; upgrade this node");
        }
    }
    accounts
}
