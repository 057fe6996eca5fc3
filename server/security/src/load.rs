//! Loads certificates, keys and the policy, and starts the tasks that reload them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kubemq_access::tokens::{Refresh, SharedKeys, SignatureAlgorithm, TokenRules, Verifier, decode_json_list};
use kubemq_access::users::Users;
use kubemq_access::{AuthFailures, LoginOptions, Security, SecuritySettings};
use kubemq_policy::access::{Access, Matching, Policy, PolicyError};
use kubemq_runtime::Runtime;
use kubemq_schema::secret;
use kubemq_status::{CertificateExpiries, ProtectionStatus};
use serde_json::{Value, json};

use super::certificates::{ExpiryNames, ServerConfigs, Tls};
use super::reload::{FILE_POLL_INTERVAL, Reload, WatchedSources, read};
use super::{Certificates, Options, PolicyOptions, ProviderFiles, SecurityError, Source, TokenOptions};

/// How often keys are refetched from a URL. A token with an unknown key id triggers an immediate fetch.
const KEY_REFRESH_INTERVAL: Duration = Duration::from_secs(300);
const EXPIRY_NAMES: ExpiryNames = ExpiryNames { chain: "server", trusted_cas: "client_ca" };

/// Loads the configured certificates, keys and policy, and starts watching them for changes. Keeps `expiries` up to
/// date with the certificates in use.
///
/// # Errors
///
/// [`SecurityError`] if any of them is unusable. An unreachable URL is not an error: it is retried, and the node is not
/// ready until it responds.
pub async fn start(
    options: &Options,
    expiries: &CertificateExpiries,
    runtime: &Runtime,
) -> Result<Security, SecurityError> {
    check_provider_files(options, runtime).await?;

    let status = ProtectionStatus::default();
    let failures = AuthFailures::new(runtime.clock.clone());
    let tls = match &options.certificates {
        Some(certificates) => {
            Some(start_tls(certificates, expiries, &status, runtime).await?.for_ports(failures.clone()))
        }
        None => None,
    };
    let key_removed = Arc::default();
    let verifier_for =
        |what, tokens| start_verifier(what, tokens, SharedKeys::new(Arc::clone(&key_removed)), &status, runtime);
    let verifier = match &options.tokens {
        Some(tokens) => Some(verifier_for("the token key", tokens.clone()).await?),
        None => None,
    };
    let local_verifier = match &options.local_tokens {
        Some(tokens) => Some(verifier_for("the secret of local tokens", tokens.clone()).await?),
        None => None,
    };
    let login = match &options.login {
        Some(login) => {
            let verifier = verifier_for("the sign-in key", id_tokens(login, options)).await?;
            Some((login.clone(), verifier))
        }
        None => None,
    };
    let access = match &options.policy {
        Some(policy_options) => start_policy(policy_options, &status, runtime).await?,
        None => Access::default(),
    };
    let access = if options.users.is_some() { access.with_users() } else { access };
    let users = match &options.users {
        Some(users) => Some(Users::new(users.admin_password.as_ref(), access.clone(), runtime)?),
        None => None,
    };

    Ok(Security::new(SecuritySettings {
        clock: runtime.clock.clone(),
        tls,
        requires_client_certificate: options.requires_client_certificate(),
        client_id_from_certificate: options.client_id_from_certificate,
        certificate_name: options.certificate_name,
        verifier,
        local_verifier,
        key_removed,
        users,
        login,
        access,
        status,
        failures,
        is_api_open: options.is_api_open,
        metrics_are_public: options.metrics_are_public,
        admins: options.admins.clone(),
        hosts: options.hosts.clone(),
        local_only: options.local_only,
    }))
}

/// Checks the files that requests to identity providers need. Unlike an outage, a wrong path does not go away by itself.
pub async fn check_provider_files(options: &Options, runtime: &Runtime) -> Result<(), SecurityError> {
    let login = options.login.as_ref().map(|login| id_tokens(login, options));

    for tokens in options.tokens.iter().chain(&login) {
        if let Source::Provider(provider) = &tokens.key
            && let Err(reason) = provider.files.read(runtime).await
        {
            return Err(SecurityError::Unreadable { what: "a file for the identity provider", reason });
        }
    }
    Ok(())
}

async fn start_tls(
    certificates: &Certificates,
    expiries: &CertificateExpiries,
    status: &ProtectionStatus,
    runtime: &Runtime,
) -> Result<Tls, SecurityError> {
    let sources = certificates.sources();
    let what = "the server certificate";
    let texts =
        read(&sources, runtime).await.map_err(|error| SecurityError::Unreadable { what, reason: error.to_string() })?;
    let tls = Tls::new(ServerConfigs::read(&texts)?);
    EXPIRY_NAMES.record(&texts, expiries);
    if sources.iter().any(|source| matches!(source, Source::File(_))) {
        let shared = tls.clone();
        let expiries = expiries.clone();
        let watched = WatchedSources {
            what,
            sources,
            loaded: Some(texts),
            reload_interval: FILE_POLL_INTERVAL,
            status: status.clone(),
        };
        Reload::start(runtime, watched, move |texts| {
            shared.replace(ServerConfigs::read(texts).map_err(|error| error.to_string())?);
            EXPIRY_NAMES.record(texts, &expiries);
            Ok(())
        });
    }
    Ok(tls)
}

async fn start_policy(
    policy_options: &PolicyOptions,
    status: &ProtectionStatus,
    runtime: &Runtime,
) -> Result<Access, SecurityError> {
    let PolicyOptions { source, matching, reload_interval } = policy_options.clone();
    let what = "the policy";
    let (access, loaded) = match (source.read(runtime).await, &source) {
        (Ok(text), _) => {
            let policy = load_policy(&text, matching, status).map_err(SecurityError::Policy)?;
            (Access::with_policy(policy), Some(vec![text]))
        }
        (Err(reason), Source::Url(_)) => {
            tracing::error!("cannot read the policy; denying all requests until it is loaded: {reason}");
            status.set_failed(what, &reason.to_string(), false);
            (Access::with_policy(Policy::deny_all()), None)
        }
        (Err(reason), _) => return Err(SecurityError::Unreadable { what, reason: reason.to_string() }),
    };
    if let Some(reload_interval) = source.poll_interval(reload_interval, loaded.is_some()) {
        let shared = access.clone();
        let status = status.clone();
        let watched = WatchedSources { what, sources: vec![source], loaded, reload_interval, status: status.clone() };
        Reload::start(runtime, watched, move |texts| {
            let policy = load_policy(texts.first().map_or("", String::as_str), matching, &status);
            shared.replace(policy.map_err(|error| error.to_string())?);
            Ok(())
        });
    }
    Ok(access)
}

/// Parses the policy that is about to take effect, logs its warnings and reports its checksum.
fn load_policy(text: &str, matching: Matching, status: &ProtectionStatus) -> Result<Policy, PolicyError> {
    let text = decode_json_list(text);
    let policy = Policy::parse(&text, matching)?;
    for warning in policy.warnings() {
        tracing::warn!("{warning}");
    }

    // Neither the layout nor the order of the records or their fields makes a policy different.
    let records: Vec<BTreeMap<String, Value>> = serde_json::from_str(&text).unwrap_or_default();
    let records: BTreeSet<String> = records.iter().map(|record| json!(record).to_string()).collect();
    status.set_policy_checksum(crc32c::crc32c(String::from_iter(records).as_bytes()));
    Ok(policy)
}

/// Returns how the ID tokens of the dashboard's identity provider are verified.
fn id_tokens(login: &LoginOptions, options: &Options) -> TokenOptions {
    let rules = TokenRules {
        audience: vec![login.client_id.clone()],
        issuer: vec![login.issuer.clone()],
        require_client_id: true,
        identity_claim: Some(login.name_claim.clone()),
        groups_claim: Some(login.groups_claim.clone()),
        require_expiration: true,
    };
    let files = ProviderFiles { ca: options.login_ca.clone(), token: None };
    TokenOptions { key: Source::of_issuer(&login.issuer, files), algorithm: None, rules }
}

async fn start_verifier(
    what: &'static str,
    tokens: TokenOptions,
    keys: SharedKeys,
    status: &ProtectionStatus,
    runtime: &Runtime,
) -> Result<Verifier, SecurityError> {
    let TokenOptions { key: source, algorithm, rules } = tokens;
    let loaded = match (source.read(runtime).await, &source) {
        (Ok(text), _) => {
            keys.load(&text, algorithm).map_err(SecurityError::Key)?;
            Some(vec![text])
        }
        (Err(reason), Source::Url(_) | Source::Provider(_)) => {
            tracing::error!("cannot read the token keys; rejecting their tokens until they are loaded: {reason}");
            status.set_failed(what, &reason.to_string(), false);
            None
        }
        (Err(reason), _) => return Err(SecurityError::Unreadable { what, reason: reason.to_string() }),
    };
    let Some(reload_interval) = source.poll_interval(Some(KEY_REFRESH_INTERVAL), loaded.is_some()) else {
        return Ok(Verifier { keys, rules, refresh: None });
    };

    let shared = keys.clone();
    let mut in_force = loaded.as_deref().unwrap_or_default().concat();
    let watched = WatchedSources { what, sources: vec![source], loaded, reload_interval, status: status.clone() };
    let reload = Arc::new(Reload::start(runtime, watched, move |texts| {
        let text = texts.concat();
        if text != in_force
            && let Some(mistake) = key_list_mistake(&text, &in_force, algorithm)
        {
            return Err(mistake.to_owned());
        }

        shared.load(&text, algorithm)?;
        in_force = text;
        Ok(())
    }));
    let refresh: Refresh = Box::new(move || {
        let reload = Arc::clone(&reload);
        Box::pin(async move { reload.reload_now().await })
    });
    Ok(Verifier { keys, rules, refresh: Some(refresh) })
}

/// Returns why a list of token keys would not be read as it was meant. `previous` is the text that it replaces, if any.
pub fn key_list_mistake(text: &str, previous: &str, algorithm: Option<SignatureAlgorithm>) -> Option<&'static str> {
    if algorithm?.uses_shared_secret() {
        let mistake = r#"it looks like a list of secrets, but is not a JSON list of the form ["NEW", "OLD"]"#;
        return secret::is_mistyped_list(text, previous).then_some(mistake);
    }

    let is_cut = text.matches("-----BEGIN ").count() != text.matches("-----END ").count();
    is_cut.then_some("one of its keys lacks a complete -----BEGIN or -----END line")
}
