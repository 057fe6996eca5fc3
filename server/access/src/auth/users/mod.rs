//! Logins of users, by password or by SCRAM.
//!
//! SDKs send their password with every call, and checking it against the stored verifiers takes a millisecond. So only
//! a user's first call does that, in `Users::check_password`. It leaves a keyed hash of the password in memory, and
//! later calls cost one HMAC and wait for nothing, in `Users::recognize`.
//!
//! An unknown name takes the same steps as a wrong password, and gets the same error.

pub(crate) mod checker;
mod directory;
pub(crate) mod password;
mod scram;
#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kubemq_formats::document::decode;
use kubemq_gateway::Gateway;
use kubemq_policy::access::Access;
use kubemq_proto::strings::Rejection;
use kubemq_replica::catalog::CLUSTER_ID;
use kubemq_runtime::sync::watch;
use kubemq_runtime::{Clock, Runtime};
use ring::hmac;

use self::checker::Checker;
pub use self::directory::{ADMIN, StoredUser, StoredUserGroup};
use self::directory::{Account, Directory, KnownPassword};
pub use self::password::{NoRandomness, Password, ScramHash, Verifiers};
use self::password::{SALT_BYTES, is_jwt, random_bytes};
pub use self::scram::ScramExchange;
use super::{Authenticated, NameAndPassword};

/// How long a login waits for the node to load its users, and for its turn.
pub const LOGIN_WAIT: Duration = Duration::from_secs(10);
/// The backoff after a starting node has failed to confirm that its state is current.
const BARRIER_BACKOFF: Duration = Duration::from_millis(100);
const NONCE_BYTES: usize = 24;

/// Checks the logins of one node.
pub struct Users {
    clock: Clock,
    directory: Directory,
    is_loaded: watch::Sender<bool>,
    checker: Checker,
    /// The key of the cached hashes. It never leaves this process.
    cache_key: hmac::Key,
}

impl Users {
    /// Starts with only the admin, if it has a password. `access` learns the rights of all users.
    ///
    /// # Errors
    ///
    /// If no key can be generated.
    pub fn new(admin_password: Option<&Password>, access: Access, runtime: &Runtime) -> Result<Self, NoRandomness> {
        Ok(Self {
            clock: runtime.clock.clone(),
            directory: Directory::new(access, admin_password.map(Verifiers::new).transpose()?),
            is_loaded: watch::channel(false).0,
            checker: Checker::new(runtime),
            cache_key: hmac::Key::new(hmac::HMAC_SHA256, &random_bytes::<32>()?),
        })
    }

    /// Loads the stored users, and applies their changes until the node stops.
    pub async fn follow(&self, gateway: &Gateway) {
        // Until a restarted node has caught up, its state may have deleted users and lack new ones.
        loop {
            gateway.leadership().wait_until_serving().await;
            if gateway.leadership().barrier().await.is_ok() {
                break;
            }
            self.clock.sleep(BARRIER_BACKOFF).await;
        }

        let mut changes = gateway.catalog().watch();
        self.directory.load(changes.clone());
        self.is_loaded.send(true);

        while changes.changed().await.is_ok() {
            self.directory.refresh();
        }
    }

    /// Authenticates a user whose password [`Self::check_password`] has accepted before.
    pub(super) fn recognize(&self, login: &NameAndPassword<'_>) -> Result<Authenticated, Rejection> {
        let account = self.directory.find(login.name()).ok_or_else(wrong_login)?;
        let password = find_cached(&account, &self.cache_key, login.password()).ok_or_else(wrong_login)?;

        Ok(authenticated(&account, password))
    }

    /// Returns whether the configuration has the user `admin`.
    #[must_use]
    pub fn has_admin(&self) -> bool {
        self.directory.has_admin()
    }

    /// Checks a password against the user's verifiers, and caches it if it is right. Fails with `NotReady` if the node
    /// cannot tell now, so that the client retries.
    pub(super) async fn check_password(
        &self,
        login: &NameAndPassword<'_>,
        address: Option<IpAddr>,
    ) -> Result<(), Rejection> {
        let password = Password::new(login.password()).map_err(|_| wrong_login())?;
        let queued = self.checker.enqueue(address).ok_or(Rejection::NotReady)?;
        let text = login.password().to_owned();
        let key = self.cache_key.clone();

        let checking = async {
            self.wait_until_known(login.name()).await;
            let account = self.directory.find(login.name());

            let check = move || {
                let Some(account) = account else { return Verifiers::decoy(&[0; SALT_BYTES]).matches(&password) };

                // A client that starts many calls at once needs only one derivation.
                if find_cached(&account, &key, &text).is_some() {
                    return true;
                }

                let salted = account.current.verifiers.salt_password(&password);
                let Some(known) = account.passwords().find(|known| known.verifiers.matches_salted(&salted)) else {
                    return false;
                };
                known.cached.get_or_init(|| hmac::sign(&key, text.as_bytes()));
                true
            };
            queued.run(check).await
        };

        match self.clock.timeout(LOGIN_WAIT, checking).await {
            Ok(Some(true)) => Ok(()),
            Ok(Some(false)) => Err(wrong_login()),
            Ok(None) | Err(_) => Err(Rejection::NotReady),
        }
    }

    async fn wait_until_known(&self, name: &str) {
        if name != ADMIN {
            self.wait_until_loaded().await;
        }
    }

    async fn wait_until_loaded(&self) {
        self.is_loaded.subscribe().wait_for(|is_loaded| *is_loaded).await.ok();
    }

    /// Reads the first message of a SCRAM client.
    ///
    /// # Errors
    ///
    /// If the message is malformed, or with `NotReady` if the client should retry.
    pub async fn start_scram(&self, hash: ScramHash, message: &str) -> Result<ScramExchange, Rejection> {
        self.clock.timeout(LOGIN_WAIT, self.wait_until_loaded()).await.map_err(|_| Rejection::NotReady)?;
        let nonce = URL_SAFE_NO_PAD.encode(random_bytes::<NONCE_BYTES>().map_err(|_| Rejection::NotReady)?);

        let exchange = ScramExchange::start(hash, message, &nonce, |name| {
            self.directory.find(name).map_or_else(|| self.decoy(name), |account| account.current.verifiers.clone())
        });
        exchange.ok_or_else(|| Rejection::AuthenticationFailed("the SCRAM message is malformed".to_owned()))
    }

    /// Checks the final message of a SCRAM client against the passwords that the user has now. Returns the server's.
    pub(super) fn finish_scram(
        &self,
        exchange: &ScramExchange,
        message: &str,
    ) -> Result<(Authenticated, String), Rejection> {
        let account = self.directory.find(exchange.user()).ok_or_else(wrong_login)?;
        for password in account.passwords() {
            if let Some(response) = exchange.finish(message, &password.verifiers) {
                return Ok((authenticated(&account, password), response));
            }
        }

        Err(wrong_login())
    }

    /// Returns verifiers for an unknown name. Like a real salt, theirs is the same on every node and after a restart.
    fn decoy(&self, name: &str) -> Verifiers {
        let cluster: String = decode(&self.directory.documents(), CLUSTER_ID).ok().flatten().unwrap_or_default();
        let salt = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, cluster.as_bytes()), name.as_bytes());

        Verifiers::decoy(&salt.as_ref()[..SALT_BYTES])
    }
}

/// Returns the token for a login by SASL PLAIN, whose password is either a user's or a JWT.
#[must_use]
pub fn plain_token(user: &str, password: &str) -> String {
    let without_scheme = password.split_once(' ').map_or(password, |(_, token)| token);

    if is_jwt(without_scheme) { password.to_owned() } else { format!("{user}:{password}") }
}

fn find_cached<'a>(account: &'a Account, key: &hmac::Key, password: &str) -> Option<&'a Arc<KnownPassword>> {
    account.passwords().find(|known| {
        known.cached.get().is_some_and(|hash| hmac::verify(key, password.as_bytes(), hash.as_ref()).is_ok())
    })
}

fn authenticated(account: &Account, password: &KnownPassword) -> Authenticated {
    Authenticated {
        client: Some(Arc::clone(&account.name)),
        expires_at: None,
        login_key: Some(password.key.clone()),
        groups: Arc::clone(&account.groups),
        is_signed_in: false,
        is_user: true,
    }
}

/// The error does not repeat the name, which may be a password that was typed into the wrong field.
fn wrong_login() -> Rejection {
    Rejection::AuthenticationFailed("wrong user name or password".to_owned())
}
