//! JWT verification: signatures and claims.

use std::collections::BTreeMap;
use std::str::FromStr as _;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::jwk::{AlgorithmParameters, Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind, Validation, decode};
use kubemq_policy::access::LoginKey;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{key_list, signatures};

/// The tolerated clock skew, in seconds.
pub(super) const CLOCK_SKEW_SECONDS: u64 = 60;
/// The max number of keys used from one key set.
pub const MAX_KEYS: usize = 64;
/// The max number of verified tokens that are cached. The cache is cleared when it is full.
pub const MAX_CACHED_TOKENS: usize = 10_000;
/// The max memory of the groups in that cache, which is also cleared at this limit.
const MAX_CACHED_GROUP_BYTES: usize = 32 * 1024 * 1024;
/// The max length of a claim that an error message quotes.
const MAX_QUOTED_CHARS: usize = 300;
/// The default claim that holds the client id.
pub const CLIENT_ID_CLAIM: &str = "ClientID";

/// Requirements that a token must meet in addition to having a valid signature.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TokenRules {
    /// Accepted audiences. If empty, the audience is not checked.
    pub audience: Vec<String>,
    /// Accepted issuers. If empty, the issuer is not checked.
    pub issuer: Vec<String>,
    /// Whether the token must contain a client id.
    pub require_client_id: bool,
    /// The claim that holds the client id, which every token must then have. With `None`, it is [`CLIENT_ID_CLAIM`].
    pub identity_claim: Option<String>,
    /// The claim that lists the caller's groups.
    pub groups_claim: Option<String>,
    /// Whether the token must have an expiration time.
    pub require_expiration: bool,
}

/// The claims of a verified token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Claims {
    /// The client id, if the token has one.
    pub(super) client: Option<Arc<str>>,
    /// The groups that the client belongs to.
    pub(super) groups: Arc<[String]>,
    /// The expiration time, in Unix seconds.
    pub(super) expires: Option<u64>,
    /// The start of validity, in Unix seconds.
    not_before: Option<u64>,
    /// The key that signed the token.
    pub(super) key: LoginKey,
}

/// Why a token is rejected. The message is sent to the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum TokenError {
    #[error("the token is malformed")]
    Malformed,
    #[error("unexpected signing method: {0}")]
    Algorithm(String),
    #[error("the token names an unknown key")]
    UnknownKey,
    #[error("no token keys have been loaded yet")]
    NoKeys,
    #[error("signature is invalid")]
    Signature,
    #[error("token is expired")]
    Expired,
    #[error("token is not valid yet")]
    NotYetValid,
    #[error("the claim {0} is malformed")]
    Claim(&'static str),
    #[error("the token is for another audience: it has {found}, and the server accepts {accepted}")]
    Audience { found: String, accepted: String },
    #[error("the token is from another issuer: it has {found}, and the server accepts {accepted}")]
    Issuer { found: String, accepted: String },
    #[error(
        "the token names no client: it needs the claim {claim}, which must be a non-empty string; it has the \
         claims {found}"
    )]
    MissingClientId { claim: String, found: String },
    #[error("the token never expires: it needs the claim exp")]
    MissingExpiration,
}

impl TokenError {
    /// Returns whether none of the keys signed the token, so that it may be meant for another verifier.
    pub(super) fn is_signed_by_other_key(&self) -> bool {
        matches!(self, Self::Algorithm(_) | Self::UnknownKey | Self::NoKeys | Self::Signature)
    }

    /// Returns whether the token is for another application, or from another issuer with the same keys.
    pub(super) fn is_for_other_recipient(&self) -> bool {
        matches!(self, Self::Audience { .. } | Self::Issuer { .. })
    }
}

/// The keys used to verify tokens.
#[derive(Default)]
pub(super) struct Keys {
    keys: Vec<VerifyingKey>,
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    /// The claims of verified tokens, by the token's digest.
    claims: BTreeMap<[u8; 32], Claims>,
    group_bytes: usize,
}

impl Cache {
    fn insert(&mut self, token_digest: [u8; 32], claims: Claims) {
        if self.claims.len() >= MAX_CACHED_TOKENS || self.group_bytes >= MAX_CACHED_GROUP_BYTES {
            *self = Self::default();
        }

        self.group_bytes += claims.groups.iter().map(|group| size_of::<String>() + group.len()).sum::<usize>();
        self.claims.insert(token_digest, claims);
    }
}

struct VerifyingKey {
    /// The key id (`kid`).
    id: Option<String>,
    algorithms: Vec<Algorithm>,
    key: DecodingKey,
    /// Shared with the callers whose tokens it signed.
    status: LoginKey,
}

/// The token's header, which says how it is signed.
#[derive(Deserialize)]
struct TokenHeader {
    alg: String,
    kid: Option<String>,
}

impl Keys {
    /// Parses the keys for the given algorithm: a shared secret or a JSON list of them, or public keys or a certificate
    /// in PEM.
    ///
    /// # Errors
    ///
    /// If the key is invalid. The message never quotes the key.
    pub(super) fn from_text(text: &str, algorithm: Algorithm) -> Result<Self, &'static str> {
        let texts = key_list::split(text, algorithm);
        if texts.len() > MAX_KEYS {
            return Err("it contains too many keys: remove those that are no longer in use");
        }

        let mut keys = Vec::new();
        for text in texts {
            keys.extend(Self::from_one_key(&text, algorithm)?.keys);
        }
        Ok(Self { keys, ..Self::default() })
    }

    fn from_one_key(text: &str, algorithm: Algorithm) -> Result<Self, &'static str> {
        signatures::install_provider();
        if text.trim().is_empty() {
            return Err("jwt public key cannot be empty");
        }
        let pem = super::decode_if_base64(text, &["-----BEGIN "]);
        let texts = match algorithm.family() {
            AlgorithmFamily::Hmac if kubemq_schema::secret::is_key_material(&pem) => {
                return Err(
                    "it is a public or private key, but this signature type needs a shared secret: set the key's \
                     own type, such as RS256 or ES256",
                );
            }
            AlgorithmFamily::Hmac => {
                // An issuer that reads the same file may take its byte order mark as part of the secret.
                let forms = kubemq_schema::secret::forms(text);
                forms.iter().cloned().chain(forms.iter().map(|form| format!("\u{feff}{form}"))).collect()
            }
            _ if pem.contains("PRIVATE KEY-----") => {
                return Err("it is a private key, but the server needs the public key");
            }
            _ => vec![pem],
        };
        let read = |text: &str| match algorithm.family() {
            AlgorithmFamily::Hmac => DecodingKey::from_secret(text.as_bytes()),
            AlgorithmFamily::Rsa => DecodingKey::from_rsa_pem(text.as_bytes()),
            AlgorithmFamily::Ec => DecodingKey::from_ec_pem(text.as_bytes()),
            AlgorithmFamily::Ed => DecodingKey::from_ed_pem(text.as_bytes()),
        };
        let keys: Result<Vec<_>, _> = texts.iter().map(String::as_str).map(read).collect();
        let keys = keys.map_err(|_| "it is not a PEM public key for this signature type")?;
        let fits_algorithm =
            |key: &DecodingKey| key.try_get_as_bytes().is_ok_and(|bytes| has_expected_size(bytes, algorithm));
        if !keys.iter().all(fits_algorithm) {
            return Err("it is a key for another signature type");
        }
        let keys = keys.into_iter().map(|key| VerifyingKey {
            id: None,
            algorithms: vec![algorithm],
            key,
            status: LoginKey::default(),
        });
        Ok(Self { keys: keys.collect(), ..Self::default() })
    }

    /// Parses the signature keys in a JWKS document, optionally only those for one algorithm.
    ///
    /// # Errors
    ///
    /// If the document contains no such key.
    pub(super) fn from_jwks(text: &str, algorithm: Option<Algorithm>) -> Result<Self, &'static str> {
        #[derive(Deserialize)]
        struct Set {
            keys: Vec<Value>,
        }
        signatures::install_provider();
        let set: Set = serde_json::from_str(text).map_err(|_| "it is not a JSON key set (JWKS)")?;
        // Skip unusable keys, so that they do not invalidate the others.
        let keys =
            set.keys.into_iter().filter_map(|key| VerifyingKey::read(serde_json::from_value(key).ok()?, algorithm));
        let keys: Vec<_> = keys.take(MAX_KEYS).collect();
        if keys.is_empty() {
            return Err("it contains no public key that can verify tokens");
        }
        Ok(Self { keys, ..Self::default() })
    }

    /// Returns the token's claims if its signature is valid, it meets the rules, and it is valid at the given time in
    /// Unix seconds.
    ///
    /// # Errors
    ///
    /// The reason why the token is rejected.
    pub(super) fn verify(&self, token: &str, rules: &TokenRules, now: u64) -> Result<Claims, TokenError> {
        let mut token_digest = [0; 32];
        // The cache compares digests, so lookup timing reveals nothing about a token.
        token_digest.copy_from_slice(digest(&SHA256, token.as_bytes()).as_ref());
        let cache = self.cache.lock().claims.get(&token_digest).cloned();
        if let Some(claims) = cache {
            claims.check_valid_at(now)?;
            return Ok(claims);
        }
        let (claims, key) = self.verify_signature(token)?;
        let claims = Claims::read(&claims, key, rules)?;
        claims.check_valid_at(now)?;
        self.cache.lock().insert(token_digest, claims.clone());
        Ok(claims)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Takes over from the `previous` keys, and marks those that are not among these as removed. Returns whether there
    /// were any.
    pub(super) fn take_over_from(&mut self, previous: &Self) -> bool {
        let mut statuses: BTreeMap<_, _> = previous.keys.iter().map(|key| (key.bytes(), key.status.clone())).collect();
        for key in &mut self.keys {
            key.status = statuses.entry(key.bytes()).or_default().clone();
        }

        statuses.retain(|_, status| !self.keys.iter().any(|key| key.status == *status));
        statuses.values().for_each(LoginKey::mark_removed);
        !statuses.is_empty()
    }

    /// Returns the token's claims, and the key that signed them.
    fn verify_signature(&self, token: &str) -> Result<(Map<String, Value>, LoginKey), TokenError> {
        let header = token.split('.').next().unwrap_or_default();
        let header = URL_SAFE_NO_PAD.decode(header).map_err(|_| TokenError::Malformed)?;
        let header: TokenHeader = serde_json::from_slice(&header).map_err(|_| TokenError::Malformed)?;
        if self.keys.is_empty() {
            return Err(TokenError::NoKeys);
        }
        let unexpected =
            || TokenError::Algorithm(header.alg.chars().filter(char::is_ascii_alphanumeric).take(16).collect());
        let algorithm = Algorithm::from_str(&header.alg).map_err(|_| unexpected())?;
        let mut keys = self.keys.iter().filter(|key| key.algorithms.contains(&algorithm)).peekable();
        if keys.peek().is_none() {
            return Err(unexpected());
        }
        let matches_key_id = |key: &&VerifyingKey| key.id.is_none() || header.kid.is_none() || key.id == header.kid;
        let mut keys = keys.filter(matches_key_id).peekable();
        if keys.peek().is_none() {
            return Err(TokenError::UnknownKey);
        }
        // Claims are validated separately, because the library treats some malformed claims as absent.
        let mut validation = Validation::new(algorithm);
        validation.required_spec_claims.clear();
        (validation.validate_exp, validation.validate_nbf, validation.validate_aud) = (false, false, false);
        let verified =
            keys.find_map(|key| Some((decode(token, &key.key, &validation).ok()?.claims, key.status.clone())));
        verified.ok_or(TokenError::Signature)
    }
}

impl VerifyingKey {
    /// Returns what identifies the key, whatever its id and its position among the others.
    fn bytes(&self) -> Vec<u8> {
        match self.key.kind() {
            DecodingKeyKind::SecretOrDer(bytes) => bytes.clone(),
            DecodingKeyKind::RsaModulusExponent { n, .. } => n.clone(),
        }
    }

    fn read(jwk: Jwk, wanted: Option<Algorithm>) -> Option<Self> {
        if matches!(jwk.common.public_key_use, Some(PublicKeyUse::Encryption)) {
            return None;
        }
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        let fits_key = |algorithm: &Algorithm| match key.try_get_as_bytes() {
            Ok(bytes) => has_expected_size(bytes, *algorithm),
            Err(_) => true,
        };
        // Reject symmetric keys: anyone who can read the key set could sign with them.
        if matches!(jwk.algorithm, AlgorithmParameters::OctetKey(_)) {
            return None;
        }
        let family = key.family();
        let named = jwk.common.key_algorithm.and_then(|named| Algorithm::try_from(named).ok());
        let is_wanted =
            |algorithm: &Algorithm| [named, wanted].into_iter().flatten().all(|wanted| wanted == *algorithm);
        let algorithms: Vec<_> =
            family.algorithms().iter().filter(|one| fits_key(one) && is_wanted(one)).copied().collect();
        (!algorithms.is_empty()).then_some(Self { id: jwk.common.key_id, algorithms, key, status: LoginKey::default() })
    }
}

/// Returns whether a key has the size that the algorithm requires, if it requires one.
fn has_expected_size(key: &[u8], algorithm: Algorithm) -> bool {
    match algorithm {
        Algorithm::ES256 => key.len() == 65,
        Algorithm::ES384 => key.len() == 97,
        Algorithm::EdDSA => key.len() == 32,
        _ => true,
    }
}

impl Claims {
    /// Parses and checks the claims. A malformed claim is an error and is never treated as absent.
    fn read(claims: &Map<String, Value>, key: LoginKey, rules: &TokenRules) -> Result<Self, TokenError> {
        let time = |name: &'static str| match claims.get(name) {
            None => Ok(None),
            Some(Value::Number(number)) => seconds(number).map(Some).ok_or(TokenError::Claim(name)),
            Some(_) => Err(TokenError::Claim(name)),
        };
        // A token issued in the future is not valid yet either.
        let not_before = time("nbf")?.max(time("iat")?);
        let expires = time("exp")?;
        if rules.require_expiration && expires.is_none() {
            return Err(TokenError::MissingExpiration);
        }
        let audience = texts(claims, "aud")?;
        if !rules.audience.is_empty() && !audience.iter().any(|one| rules.audience.contains(one)) {
            return Err(TokenError::Audience { found: quoted(&audience), accepted: quoted(&rules.audience) });
        }
        let issuer = texts(claims, "iss")?;
        if !rules.issuer.is_empty() && !issuer.iter().any(|one| rules.issuer.contains(one)) {
            return Err(TokenError::Issuer { found: quoted(&issuer), accepted: quoted(&rules.issuer) });
        }
        let groups = rules.groups_claim.as_ref().and_then(|name| find_claim(claims, name));
        // Groups only add rights, so a value that is not a string is skipped.
        let groups =
            groups.map_or(&[][..], |groups| groups.as_array().map_or(std::slice::from_ref(groups), Vec::as_slice));
        let groups = groups.iter().filter_map(|group| group.as_str().map(str::to_owned)).collect();
        Ok(Self { client: client_id(claims, rules)?, groups, expires, not_before, key })
    }

    fn check_valid_at(&self, now: u64) -> Result<(), TokenError> {
        if self.expires.is_some_and(|end| end.saturating_add(CLOCK_SKEW_SECONDS) <= now) {
            return Err(TokenError::Expired);
        }
        if self.not_before.is_some_and(|begin| begin > now.saturating_add(CLOCK_SKEW_SECONDS)) {
            return Err(TokenError::NotYetValid);
        }
        Ok(())
    }
}

/// Returns the client that the claims name, if any.
fn client_id(claims: &Map<String, Value>, rules: &TokenRules) -> Result<Option<Arc<str>>, TokenError> {
    let missing = |claim: &str| {
        let mut names: Vec<String> = claims.keys().cloned().collect();
        names.sort_unstable();
        TokenError::MissingClientId { claim: claim.to_owned(), found: quoted(&names) }
    };

    if let Some(claim) = &rules.identity_claim {
        let name = find_claim(claims, claim).and_then(Value::as_str).filter(|name| !name.is_empty());
        return name.map(|name| Some(Arc::from(name))).ok_or_else(|| missing(claim));
    }
    // Match the claim name case-insensitively. Otherwise a token with a lowercase name could act as any client.
    let mut named = claims.iter().filter(|(name, _)| name.eq_ignore_ascii_case(CLIENT_ID_CLAIM));
    match (named.next(), named.next()) {
        (None, _) if rules.require_client_id => Err(missing(CLIENT_ID_CLAIM)),
        (None, _) => Ok(None),
        (Some((_, Value::String(name))), None) if !name.is_empty() => Ok(Some(Arc::from(name.as_str()))),
        _ => Err(TokenError::Claim(CLIENT_ID_CLAIM)),
    }
}

/// Finds a claim by its name or by a dotted path. Names may contain dots too, as in
/// `kubernetes.io.serviceaccount.name`.
fn find_claim<'a>(claims: &'a Map<String, Value>, path: &str) -> Option<&'a Value> {
    claims.get(path).or_else(|| {
        path.match_indices('.')
            .find_map(|(dot, _)| find_claim(claims.get(&path[..dot])?.as_object()?, &path[dot + 1..]))
    })
}

/// Formats the values of a claim for an error message.
fn quoted(values: &[String]) -> String {
    if values.is_empty() { "none".to_owned() } else { format!("{values:?}").chars().take(MAX_QUOTED_CHARS).collect() }
}

/// Converts a time to whole seconds. Some issuers write fractions.
fn seconds(number: &serde_json::Number) -> Option<u64> {
    let whole = || {
        let number = number.as_f64()?;
        // The bound is far beyond any real date, and values below it convert exactly.
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the range is checked")]
        (0.0..1e15).contains(&number).then_some(number as u64)
    };
    number.as_u64().or_else(whole)
}

/// Returns a claim that is a string or an array of strings.
fn texts(claims: &Map<String, Value>, name: &'static str) -> Result<Vec<String>, TokenError> {
    let text = |value: &Value| value.as_str().map(str::to_owned).ok_or(TokenError::Claim(name));
    match claims.get(name) {
        None => Ok(Vec::new()),
        Some(Value::Array(list)) => list.iter().map(text).collect(),
        Some(one) => text(one).map(|one| vec![one]),
    }
}

#[cfg(test)]
mod tests;
