//! OpenID Connect: discovers an identity provider's keys from its issuer URL.

use kubemq_wire::auth::decode_if_base64;
use serde::Deserialize;

use super::{Source, TokenOptions, TokenRules};

/// The provider settings, in the format that KubeMQ's Kubernetes operator writes.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Provider {
    issuer: String,
    #[serde(rename = "clientID", alias = "clientId", alias = "client_id")]
    client: String,
    #[serde(rename = "skipClientIDCheck")]
    skip_client_check: bool,
    skip_issuer_check: bool,
    skip_expiry_check: bool,
    insecure_skip_signature_check: bool,
}

impl TokenOptions {
    /// Builds the token settings from a provider description in JSON, optionally base64-encoded. The provider
    /// replaces the audience and the issuer in `rules`.
    ///
    /// # Errors
    ///
    /// If the description is invalid.
    pub fn from_provider(text: &str, rules: TokenRules) -> Result<Self, &'static str> {
        let provider: Provider = serde_json::from_str(&decode_if_base64(text, &["{"]))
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
        let key = Source::provider(&provider.issuer);
        let audience = Vec::from_iter((!provider.skip_client_check).then_some(provider.client));
        let issuer = Vec::from_iter((!provider.skip_issuer_check).then_some(provider.issuer));
        Ok(Self { key, algorithm: None, rules: TokenRules { audience, issuer, require_expiration: true, ..rules } })
    }
}

impl Source {
    /// Returns the source of the keys of the provider with this issuer URL.
    pub(super) fn provider(issuer: &str) -> Self {
        Self::Provider(format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/')))
    }
}

/// Returns the URL of the key set (`jwks_uri`) from a provider's discovery document.
pub(super) fn keys_url(url: &str, document: &str) -> Result<String, String> {
    let document: serde_json::Value = serde_json::from_str(document).unwrap_or_default();
    let keys = document["jwks_uri"]
        .as_str()
        .ok_or("not an OpenID Connect provider: the discovery document has no jwks_uri")?;
    if url.starts_with("https://") && !keys.starts_with("https://") {
        return Err("the provider's jwks_uri does not use https".to_owned());
    }
    Ok(keys.to_owned())
}
