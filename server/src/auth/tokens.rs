//! What a token says, and whether that may be believed.

use std::collections::BTreeMap;
use std::str::FromStr as _;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::jwk::{AlgorithmParameters, Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Validation, decode};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::signatures;

/// Seconds by which the clocks of two machines may differ.
pub(super) const LEEWAY: u64 = 60;
/// Keys of one set that are kept.
const MOST_KEYS: usize = 64;
/// Tokens that are remembered as genuine; beyond it all are forgotten.
const MOST_REMEMBERED: usize = 10_000;
/// The claim that says which client a token is for.
pub const CLIENT: &str = "ClientID";

/// What a token has to be like, beside being genuine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// Whom it may be made for; nobody asks where there is none.
    pub audience: Vec<String>,
    /// Who may have made it; nobody asks where there is none.
    pub issuer: Vec<String>,
    /// Whether it has to say for which client it is.
    pub must_name_a_client: bool,
}

/// What is known of a caller by its token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Claims {
    /// The client that the token is for, if it says so.
    pub(super) client: Option<Arc<str>>,
    /// When it ends, in seconds since 1970.
    pub(super) expires: Option<u64>,
    /// When it begins.
    begins: Option<u64>,
}

/// Why a token is not taken. Clients are told.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Reason {
    #[error("the token is malformed")]
    Malformed,
    #[error("unexpected signing method: {0}")]
    Algorithm(String),
    #[error("the token names a key that is not known")]
    UnknownKey,
    #[error("no keys are known yet")]
    NoKeys,
    #[error("signature is invalid")]
    Signature,
    #[error("token is expired")]
    Expired,
    #[error("token is not valid yet")]
    Early,
    #[error("the claim {0} is malformed")]
    Claim(&'static str),
    #[error("the token is for another audience")]
    Audience,
    #[error("the token is of another issuer")]
    Issuer,
    #[error("the token names no client: it needs the claim {CLIENT}")]
    NamesNobody,
}

/// Keys by which tokens are verified.
#[derive(Default)]
pub(super) struct Keys {
    keys: Vec<VerifyingKey>,
    /// The digests of tokens that are genuine, with what they say.
    remembered: Mutex<BTreeMap<[u8; 32], Claims>>,
}

struct VerifyingKey {
    /// The name by which tokens may refer to it.
    id: Option<String>,
    algorithms: Vec<Algorithm>,
    key: DecodingKey,
}

/// The part of a token that says how it is signed.
#[derive(Deserialize)]
struct Head {
    alg: String,
    kid: Option<String>,
}

impl Keys {
    /// Returns the key that `text` holds for `algorithm`: a secret, or a public key or certificate in PEM.
    ///
    /// # Errors
    ///
    /// What is wrong with it, without telling anything of it.
    pub(super) fn of_text(text: &str, algorithm: Algorithm) -> Result<Self, &'static str> {
        signatures::provide();
        if text.trim().is_empty() {
            return Err("jwt public key cannot be empty");
        }
        let pem = super::source::decoded(text, &["-----BEGIN "]);
        let texts = match algorithm.family() {
            // Editors end files with an empty line; whoever signed may have had it in his key or not.
            AlgorithmFamily::Hmac => {
                let trimmed = text.trim_end_matches(['\r', '\n']);
                [Some(trimmed), Some(text).filter(|text| *text != trimmed)].into_iter().flatten().collect()
            }
            _ if pem.contains("PRIVATE KEY-----") => {
                return Err("it is a private key: the server needs the public one");
            }
            _ => vec![pem.as_str()],
        };
        let read = |text: &str| match algorithm.family() {
            AlgorithmFamily::Hmac => DecodingKey::from_secret(text.as_bytes()),
            AlgorithmFamily::Rsa => DecodingKey::from_rsa_pem(text.as_bytes()),
            AlgorithmFamily::Ec => DecodingKey::from_ec_pem(text.as_bytes()),
            AlgorithmFamily::Ed => DecodingKey::from_ed_pem(text.as_bytes()),
        };
        let keys: Result<Vec<_>, _> = texts.into_iter().map(read).collect();
        let keys = keys.map_err(|_| "it is no public key in PEM for this signature type")?;
        let is_point = |key: &DecodingKey| key.try_get_as_bytes().is_ok_and(|bytes| is_on_curve(bytes, algorithm));
        if !keys.iter().all(is_point) {
            return Err("it is a key for another signature type");
        }
        let keys = keys.into_iter().map(|key| VerifyingKey { id: None, algorithms: vec![algorithm], key });
        Ok(Self { keys: keys.collect(), ..Self::default() })
    }

    /// Returns the keys of a JWKS document that verify signatures, for `algorithm` alone if there is one.
    ///
    /// # Errors
    ///
    /// When there is no such key in it.
    pub(super) fn of_set(text: &str, algorithm: Option<Algorithm>) -> Result<Self, &'static str> {
        #[derive(Deserialize)]
        struct Set {
            keys: Vec<Value>,
        }
        signatures::provide();
        let set: Set = serde_json::from_str(text).map_err(|_| "it is no set of keys in JSON")?;
        // One that is of no use here spoils no other.
        let keys =
            set.keys.into_iter().filter_map(|key| VerifyingKey::read(serde_json::from_value(key).ok()?, algorithm));
        let keys: Vec<_> = keys.take(MOST_KEYS).collect();
        if keys.is_empty() {
            return Err("it has no public key that could verify a token");
        }
        Ok(Self { keys, ..Self::default() })
    }

    /// Returns what `token` says, if it is genuine, fits to `rules` and holds `now`, in seconds since 1970.
    ///
    /// # Errors
    ///
    /// The reason why it is not taken.
    pub(super) fn verify(&self, token: &str, rules: &Rules, now: u64) -> Result<Claims, Reason> {
        let mut name = [0; 32];
        // What is compared are digests, so the time that it takes tells nothing of a token.
        name.copy_from_slice(digest(&SHA256, token.as_bytes()).as_ref());
        let remembered = self.remembered.lock().get(&name).cloned();
        if let Some(claims) = remembered {
            claims.hold_at(now)?;
            return Ok(claims);
        }
        let claims = Claims::read(&self.claims_of(token)?, rules)?;
        claims.hold_at(now)?;
        let mut remembered = self.remembered.lock();
        if remembered.len() >= MOST_REMEMBERED {
            remembered.clear();
        }
        remembered.insert(name, claims.clone());
        Ok(claims)
    }

    fn claims_of(&self, token: &str) -> Result<Map<String, Value>, Reason> {
        let head = token.split('.').next().unwrap_or_default();
        let head = URL_SAFE_NO_PAD.decode(head).map_err(|_| Reason::Malformed)?;
        let head: Head = serde_json::from_slice(&head).map_err(|_| Reason::Malformed)?;
        if self.keys.is_empty() {
            return Err(Reason::NoKeys);
        }
        let unexpected = || Reason::Algorithm(head.alg.chars().filter(char::is_ascii_alphanumeric).take(16).collect());
        let algorithm = Algorithm::from_str(&head.alg).map_err(|_| unexpected())?;
        let mut keys = self.keys.iter().filter(|key| key.algorithms.contains(&algorithm)).peekable();
        if keys.peek().is_none() {
            return Err(unexpected());
        }
        let is_meant = |key: &&VerifyingKey| key.id.is_none() || head.kid.is_none() || key.id == head.kid;
        let mut keys = keys.filter(is_meant).peekable();
        if keys.peek().is_none() {
            return Err(Reason::UnknownKey);
        }
        // Claims are checked below: the library takes some that it cannot read for absent.
        let mut validation = Validation::new(algorithm);
        validation.required_spec_claims.clear();
        (validation.validate_exp, validation.validate_nbf, validation.validate_aud) = (false, false, false);
        let mut verified = keys.filter_map(|key| decode::<Map<String, Value>>(token, &key.key, &validation).ok());
        verified.next().map(|verified| verified.claims).ok_or(Reason::Signature)
    }
}

impl VerifyingKey {
    fn read(jwk: Jwk, wanted: Option<Algorithm>) -> Option<Self> {
        if matches!(jwk.common.public_key_use, Some(PublicKeyUse::Encryption)) {
            return None;
        }
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        let is_of_curve = |algorithm: &Algorithm| match key.try_get_as_bytes() {
            Ok(bytes) => is_on_curve(bytes, *algorithm),
            Err(_) => true,
        };
        // Whoever could read a secret there could sign with it.
        if matches!(jwk.algorithm, AlgorithmParameters::OctetKey(_)) {
            return None;
        }
        let family = key.family();
        let named = jwk.common.key_algorithm.and_then(|named| Algorithm::try_from(named).ok());
        let is_wanted =
            |algorithm: &Algorithm| [named, wanted].into_iter().flatten().all(|wanted| wanted == *algorithm);
        let algorithms: Vec<_> =
            family.algorithms().iter().filter(|one| is_of_curve(one) && is_wanted(one)).copied().collect();
        (!algorithms.is_empty()).then_some(Self { id: jwk.common.key_id, algorithms, key })
    }
}

/// Returns whether a key has the size that `algorithm` works with, where that has one.
fn is_on_curve(key: &[u8], algorithm: Algorithm) -> bool {
    match algorithm {
        Algorithm::ES256 => key.len() == 65,
        Algorithm::ES384 => key.len() == 97,
        Algorithm::EdDSA => key.len() == 32,
        _ => true,
    }
}

impl Claims {
    /// A claim that is there and cannot be read is never taken for one that is absent.
    fn read(claims: &Map<String, Value>, rules: &Rules) -> Result<Self, Reason> {
        let time = |name: &'static str| match claims.get(name) {
            None => Ok(None),
            Some(Value::Number(number)) => seconds(number).map(Some).ok_or(Reason::Claim(name)),
            Some(_) => Err(Reason::Claim(name)),
        };
        // A token is not from the future either.
        let begins = time("nbf")?.max(time("iat")?);
        let expires = time("exp")?;
        let audience = texts(claims, "aud")?;
        if !rules.audience.is_empty() && !audience.iter().any(|one| rules.audience.contains(one)) {
            return Err(Reason::Audience);
        }
        let issuer = texts(claims, "iss")?;
        if !rules.issuer.is_empty() && !issuer.iter().any(|one| rules.issuer.contains(one)) {
            return Err(Reason::Issuer);
        }
        // Whoever writes it in small letters means the same, and would be surprised to be let in as anybody.
        let mut named = claims.iter().filter(|(name, _)| name.eq_ignore_ascii_case(CLIENT));
        let client = match (named.next(), named.next()) {
            (None, _) if rules.must_name_a_client => return Err(Reason::NamesNobody),
            (None, _) => None,
            (Some((_, Value::String(name))), None) if !name.is_empty() => Some(Arc::from(name.as_str())),
            _ => return Err(Reason::Claim(CLIENT)),
        };
        Ok(Self { client, expires, begins })
    }

    fn hold_at(&self, now: u64) -> Result<(), Reason> {
        if self.expires.is_some_and(|end| end.saturating_add(LEEWAY) <= now) {
            return Err(Reason::Expired);
        }
        if self.begins.is_some_and(|begin| begin > now.saturating_add(LEEWAY)) {
            return Err(Reason::Early);
        }
        Ok(())
    }
}

/// Returns a time in whole seconds; some write fractions.
fn seconds(number: &serde_json::Number) -> Option<u64> {
    let whole = || {
        let number = number.as_f64()?;
        // Far beyond every date, and exact.
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is within bounds")]
        (0.0..1e15).contains(&number).then_some(number as u64)
    };
    number.as_u64().or_else(whole)
}

/// Returns a claim that is one text or several.
fn texts(claims: &Map<String, Value>, name: &'static str) -> Result<Vec<String>, Reason> {
    let text = |value: &Value| value.as_str().map(str::to_owned).ok_or(Reason::Claim(name));
    match claims.get(name) {
        None => Ok(Vec::new()),
        Some(Value::Array(list)) => list.iter().map(text).collect(),
        Some(one) => text(one).map(|one| vec![one]),
    }
}

#[cfg(test)]
mod tests;
