//! The settings of tokens: where the keys come from, and which claims are required. The one never changes the other.

use kubemq_access::tokens::{SignatureAlgorithm, TokenRules, decode_if_base64};
use kubemq_schema::{file, secret};
use kubemq_security::{Options, ProviderFiles, Source, TokenOptions, key_list_mistake};
use serde::Deserialize;

use super::{CheckResult, is_any_invalid, path, source};
use crate::config::checked::Checked;
use crate::config::key::Key;
use crate::config::keys;

/// An OpenID Connect provider, in the format that KubeMQ's Kubernetes operator writes.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ProviderConfig {
    issuer: String,
    #[serde(rename = "clientID", alias = "clientId", alias = "client_id")]
    client: String,
    #[serde(rename = "skipClientIDCheck")]
    skip_client_check: bool,
    skip_issuer_check: bool,
    skip_expiry_check: bool,
    insecure_skip_signature_check: bool,
}

impl ProviderConfig {
    /// Parses JSON, which may be base64-encoded.
    fn parse(text: &str) -> Result<Self, &'static str> {
        let provider: Self = serde_json::from_str(&decode_if_base64(text, &["{"]))
            .map_err(|_| r#"must have the form {"issuer": "https://…", "clientID": "…"}"#)?;

        if !["http://", "https://"].iter().any(|scheme| provider.issuer.starts_with(scheme)) {
            return Err("issuer is required and must be a URL that starts with https://");
        }
        if provider.client.is_empty() && !provider.skip_client_check {
            return Err("client_id is required");
        }
        if provider.skip_expiry_check || provider.insecure_skip_signature_check {
            return Err(
                "signature and expiry are always checked: remove skipExpiryCheck and insecureSkipSignatureCheck",
            );
        }
        Ok(provider)
    }
}

pub(super) fn is_oidc(checked: &Checked) -> bool {
    checked.text(&keys::TOKEN_TYPE).eq_ignore_ascii_case("oidc")
}

/// Returns how the tokens of clients are verified, if they are accepted.
pub(super) fn options(checked: &Checked) -> CheckResult<TokenOptions> {
    if !checked.is_on(&keys::TOKENS)
        || is_any_invalid(checked, &[&keys::TOKEN_KEY, &keys::TOKEN_KEY_URL, &keys::PROVIDER])
    {
        return Ok(None);
    }

    let algorithm = match checked.text(&keys::SIGNATURE).as_str() {
        "" => None,
        name => Some(SignatureAlgorithm::from_name(name).map_err(|error| (&keys::SIGNATURE, error.to_string()))?),
    };
    let key = explicit_key(checked, algorithm)?;
    let provider = provider(checked, key.is_some())?;
    let rules = rules(checked, provider.as_ref());
    if let Some(conflict) = overridden_list(checked, &rules) {
        return Err(conflict);
    }

    let tokens = if let Some(key) = key {
        // A provider's configuration has an audience, or waives it explicitly.
        if key.url().is_some() && provider.is_none() && rules.audience.is_empty() {
            let text = "is required with `authentication.jwtConfig.jwksUrl`, because the provider's tokens for any \
                 other application would be accepted: set it to the audience (aud) of the broker's tokens";
            return Err((&keys::AUDIENCE, text.to_owned()));
        }
        TokenOptions { key, algorithm, rules }
    } else if let Some(provider) = provider {
        if algorithm.is_some() {
            let text = "would be ignored, because the provider's keys name their own algorithms: remove it";
            return Err((&keys::SIGNATURE, text.to_owned()));
        }
        TokenOptions { key: Source::of_issuer(&provider.issuer, provider_files(checked)), algorithm: None, rules }
    } else if checked.is_on(&keys::USERS) && algorithm.is_none() {
        return Ok(None);
    } else {
        let text = "bad jwt configuration: no verification key provided";
        let missing = "missing jwt configuration parameters: a key (authentication.jwtConfig.key, .filePath or \
             .jwksUrl) and its signatureType; for passwords instead, set `authentication.users: true`";
        return Err((&keys::TOKENS, if algorithm.is_some() { text } else { missing }.to_owned()));
    };

    let uses_tls = tokens.key.url().is_some_and(|url| url.starts_with("https://"));
    for key in [&keys::PROVIDER_CA_FILE, &keys::PROVIDER_TOKEN_FILE] {
        if path(checked, key).is_some() && !uses_tls {
            return Err((key, "requires keys from an issuer or a jwksUrl that starts with https://".to_owned()));
        }
    }
    Ok(Some(tokens))
}

/// Returns how the tokens of `kubemq token create` are verified, if they are accepted beside the others.
pub(super) fn local(checked: &Checked) -> Option<TokenOptions> {
    if !checked.is_on(&keys::TOKENS) {
        return None;
    }

    let key = source(checked, &keys::LOCAL_KEY, &keys::LOCAL_KEY_FILE, None)?;
    let rules = TokenRules {
        require_client_id: true,
        groups_claim: Some(keys::GROUPS_CLAIM.default.to_owned()),
        require_expiration: true,
        ..TokenRules::default()
    };
    Some(TokenOptions { key, algorithm: SignatureAlgorithm::from_name("HS256").ok(), rules })
}

/// Returns the source of the keys that `authentication.jwtConfig` names.
fn explicit_key(checked: &Checked, algorithm: Option<SignatureAlgorithm>) -> CheckResult<Source> {
    match source(checked, &keys::TOKEN_KEY, &keys::TOKEN_KEY_FILE, Some(&keys::TOKEN_KEY_URL)) {
        // A key set specifies the algorithm of each key, and a file may contain a key set.
        Some(Source::Text(_)) if algorithm.is_none() => {
            Err((&keys::SIGNATURE, "bad jwt configuration: missing jwt signature type".to_owned()))
        }
        Some(Source::Url(_)) if algorithm.is_some_and(SignatureAlgorithm::uses_shared_secret) => {
            Err((&keys::SIGNATURE, "a JWKS URL provides public keys, but this type signs with a secret".to_owned()))
        }
        Some(Source::Url(url)) => Ok(Some(Source::of_key_set(url, provider_files(checked)))),
        key => Ok(key),
    }
}

fn provider(checked: &Checked, has_explicit_key: bool) -> CheckResult<ProviderConfig> {
    let text = checked.text(&keys::PROVIDER);
    if !is_oidc(checked) && !text.is_empty() {
        let text = "would be ignored, with its issuer and audience: set `authentication.type: oidc`, or remove it";
        return Err((&keys::PROVIDER, text.to_owned()));
    }
    if !is_oidc(checked) || (has_explicit_key && text.is_empty()) {
        return Ok(None);
    }

    ProviderConfig::parse(&text).map(Some).map_err(|text| (&keys::PROVIDER, text.to_owned()))
}

fn provider_files(checked: &Checked) -> ProviderFiles {
    ProviderFiles { ca: path(checked, &keys::PROVIDER_CA_FILE), token: path(checked, &keys::PROVIDER_TOKEN_FILE) }
}

fn rules(checked: &Checked, provider: Option<&ProviderConfig>) -> TokenRules {
    TokenRules {
        audience: match provider {
            Some(provider) if !provider.skip_client_check => vec![provider.client.clone()],
            _ => checked.list(&keys::AUDIENCE),
        },
        issuer: match provider {
            Some(provider) if !provider.skip_issuer_check => vec![provider.issuer.clone()],
            _ => checked.list(&keys::ISSUER),
        },
        require_client_id: checked.is_on(&keys::REQUIRE_CLIENT_ID),
        identity_claim: checked.optional(&keys::IDENTITY_CLAIM),
        groups_claim: checked.optional(&keys::GROUPS_CLAIM),
        require_expiration: is_oidc(checked),
    }
}

/// Returns a configured list of audiences or issuers that the provider would override, with advice.
fn overridden_list(checked: &Checked, rules: &TokenRules) -> Option<(&'static Key, String)> {
    let lists =
        [(&keys::AUDIENCE, &rules.audience, "skipClientIDCheck"), (&keys::ISSUER, &rules.issuer, "skipIssuerCheck")];

    for (key, in_force, switch) in lists {
        let configured = checked.list(key);
        if !configured.is_empty() && configured != *in_force {
            let text = format!("differs from `authentication.config`: remove it, or set {switch} there to use it");
            return Some((key, text));
        }
    }
    None
}

/// Returns warnings about weak secrets, and about checks that were turned off.
pub(super) fn warnings(checked: &Checked, options: &Options) -> Vec<String> {
    let local = options.local_tokens.as_ref();
    let mut warnings = Vec::from_iter(local.and_then(|it| key_warning(it, &keys::LOCAL_KEY, &keys::LOCAL_KEY_FILE)));
    let Some(tokens) = &options.tokens else { return warnings };

    warnings.extend(key_warning(tokens, &keys::TOKEN_KEY, &keys::TOKEN_KEY_FILE));

    let mut warn = |text: &str| warnings.push(text.to_owned());
    let has_provider = !checked.text(&keys::PROVIDER).is_empty();
    if has_provider && tokens.algorithm.is_some_and(SignatureAlgorithm::uses_shared_secret) {
        warn(
            "the secret in `authentication.jwtConfig` replaces the provider's keys: to accept both, move it to \
             `authentication.localTokens`",
        );
    }
    if tokens.rules.audience.is_empty() && is_oidc(checked) {
        warn("the provider's tokens for any other application are accepted: set `authentication.jwtConfig.audience`");
    }
    warnings
}

fn key_warning(tokens: &TokenOptions, text_key: &Key, file_key: &Key) -> Option<String> {
    let (name, text) = match &tokens.key {
        Source::Text(text) => (text_key.name, text.clone()),
        // An unreadable file is reported when the key is loaded.
        Source::File(path) => (file_key.name, file::read(path).ok()?),
        Source::Url(_) | Source::Provider(_) => return None,
    };

    if let Some(mistake) = key_list_mistake(&text, "", tokens.algorithm) {
        return Some(format!("`{name}` may reject valid tokens: {mistake}"));
    }
    if tokens.algorithm?.uses_shared_secret() { secret::warn_if_short(name, &text) } else { None }
}
