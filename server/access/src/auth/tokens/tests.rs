//! Tests with valid and invalid tokens from other issuers.

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519};
use serde_json::json;

use super::super::verifier::read_keys;
use super::super::{SignatureAlgorithm, sign};
use super::*;

const NOW: u64 = 1_800_000_000;
const RSA: [&str; 2] = [
    include_str!("../../../../security/src/fixtures/rsa.key.pem"),
    include_str!("../../../../security/src/fixtures/rsa.pub.pem"),
];

fn algorithm(name: &str) -> SignatureAlgorithm {
    SignatureAlgorithm::from_name(name).unwrap()
}

/// Returns a private key and its public key.
fn pair(name: &str) -> [String; 2] {
    let kind = match name {
        "ES256" => &PKCS_ECDSA_P256_SHA256,
        "ES384" => &PKCS_ECDSA_P384_SHA384,
        "EdDSA" => &PKCS_ED25519,
        "HS256" | "HS384" | "HS512" => return ["secret".to_owned(), "secret".to_owned()],
        _ => return RSA.map(str::to_owned),
    };
    let pair = KeyPair::generate_for(kind).unwrap();
    [pair.serialize_pem(), pair.public_key_pem()]
}

fn verified(claims: &Value, rules: &TokenRules) -> Result<Claims, TokenError> {
    let token = sign(claims, algorithm("HS256"), "secret").unwrap();
    Keys::from_text("secret", Algorithm::HS256).unwrap().verify(&token, rules, NOW)
}

#[test]
fn every_algorithm_verifies_and_forged_signatures_fail() {
    let algorithms =
        ["HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA"];
    for name in algorithms {
        let [private, public] = pair(name);
        let token = sign(&json!({"ClientID": "orders"}), algorithm(name), &private).unwrap();
        let keys = read_keys(&public, Some(algorithm(name))).unwrap();
        let claims = keys.verify(&token, &TokenRules::default(), NOW).unwrap();
        assert_eq!(claims.client.as_deref(), Some("orders"), "{name}");
        let mut forged = token.clone().into_bytes();
        let at = forged.iter().rposition(|byte| *byte == b'.').unwrap() + 2;
        forged[at] = if forged[at] == b'A' { b'B' } else { b'A' };
        let forged = String::from_utf8(forged).unwrap();
        assert_eq!(keys.verify(&forged, &TokenRules::default(), NOW), Err(TokenError::Signature), "{name}");
    }
}

#[test]
fn s64_token_without_claims_is_accepted() {
    let claims = verified(&json!({}), &TokenRules::default()).unwrap();
    let key = claims.key.clone();
    assert_eq!(claims, Claims { client: None, groups: Arc::default(), expires: None, not_before: None, key });
}

#[test]
fn s65_another_algorithm_is_rejected() {
    let keys = Keys::from_text("secret", Algorithm::HS256).unwrap();
    let token = sign(&json!({}), algorithm("RS256"), RSA[0]).unwrap();
    let message = keys.verify(&token, &TokenRules::default(), NOW).unwrap_err().to_string();
    assert_eq!(message, "unexpected signing method: RS256");
    // A public key is not secret, so it must not be accepted as an HMAC secret.
    let keys = Keys::from_text(RSA[1], Algorithm::RS256).unwrap();
    let token = sign(&json!({}), algorithm("HS256"), RSA[1]).unwrap();
    assert_eq!(keys.verify(&token, &TokenRules::default(), NOW), Err(TokenError::Algorithm("HS256".to_owned())));
    let unsigned = format!("{}.{}.", URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#), URL_SAFE_NO_PAD.encode("{}"));
    assert_eq!(keys.verify(&unsigned, &TokenRules::default(), NOW), Err(TokenError::Algorithm("none".to_owned())));
}

#[test]
fn s66_cached_token_still_expires() {
    let keys = Keys::from_text("secret", Algorithm::HS256).unwrap();
    let token = sign(&json!({"exp": NOW}), algorithm("HS256"), "secret").unwrap();
    let verify = |now| keys.verify(&token, &TokenRules::default(), now).map(|claims| claims.expires);
    assert_eq!(verify(NOW), Ok(Some(NOW)));
    assert_eq!(keys.cache.lock().claims.len(), 1);
    assert_eq!(verify(NOW + CLOCK_SKEW_SECONDS - 1), Ok(Some(NOW)));
    assert_eq!(verify(NOW + CLOCK_SKEW_SECONDS), Err(TokenError::Expired));
}

#[test]
fn malformed_claim_is_not_treated_as_absent() {
    let rules =
        TokenRules { audience: vec!["broker".to_owned()], issuer: vec!["us".to_owned()], ..TokenRules::default() };
    let audience = |found: &str| TokenError::Audience { found: found.into(), accepted: r#"["broker"]"#.into() };
    let good = json!({"aud": ["other", "broker"], "iss": "us"});
    assert!(verified(&good, &rules).is_ok());
    let rows = [
        (json!({"exp": "tomorrow"}), TokenError::Claim("exp")),
        (json!({"exp": null}), TokenError::Claim("exp")),
        (json!({"exp": -1}), TokenError::Claim("exp")),
        (json!({"exp": 1}), TokenError::Expired),
        (json!({"exp": 1.5}), TokenError::Expired),
        (json!({"nbf": "soon"}), TokenError::Claim("nbf")),
        (json!({"nbf": NOW + CLOCK_SKEW_SECONDS + 1}), TokenError::NotYetValid),
        (json!({"iat": NOW + CLOCK_SKEW_SECONDS + 1}), TokenError::NotYetValid),
        (json!({"aud": 5}), TokenError::Claim("aud")),
        (json!({"aud": ["broker", 5]}), TokenError::Claim("aud")),
        (json!({"aud": "other"}), audience(r#"["other"]"#)),
        (json!({"aud": []}), audience("none")),
        (json!({"iss": {"is": "us"}}), TokenError::Claim("iss")),
        (json!({"iss": "them"}), TokenError::Issuer { found: r#"["them"]"#.into(), accepted: r#"["us"]"#.into() }),
        (json!({"ClientID": 5}), TokenError::Claim(CLIENT_ID_CLAIM)),
        (json!({"ClientID": ""}), TokenError::Claim(CLIENT_ID_CLAIM)),
        (json!({"clientid": null}), TokenError::Claim(CLIENT_ID_CLAIM)),
        (json!({"ClientID": "a", "clientId": "b"}), TokenError::Claim(CLIENT_ID_CLAIM)),
    ];
    for (more, reason) in rows {
        let mut claims = good.clone();
        claims.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        assert_eq!(verified(&claims, &rules), Err(reason), "{more}");
    }
    assert_eq!(verified(&json!({}), &rules), Err(audience("none")));
    let named = TokenRules { require_client_id: true, ..TokenRules::default() };
    assert_eq!(
        verified(&json!({}), &named),
        Err(TokenError::MissingClientId { claim: "ClientID".to_owned(), found: "none".to_owned() })
    );
    assert!(verified(&json!({"ClientID": "a"}), &named).is_ok());
    assert!(verified(&json!([]), &named).is_err());
}

#[test]
fn secrets_work_with_and_without_a_trailing_newline() {
    let keys = Keys::from_text("secret\n", Algorithm::HS256).unwrap();
    signatures::install_provider();
    for secret in ["secret", "secret\n"] {
        let key = jsonwebtoken::EncodingKey::from_secret(secret.as_bytes()).unwrap();
        let token = jsonwebtoken::encode(&jsonwebtoken::Header::default(), &json!({}), &key).unwrap();
        assert!(keys.verify(&token, &TokenRules::default(), NOW).is_ok(), "{secret:?}");
    }
}

#[test]
fn invalid_keys_are_rejected_without_being_quoted() {
    let [private, public] = pair("ES384");
    let rows = [
        ("HS256", "", "jwt public key cannot be empty"),
        ("RS256", "\n", "jwt public key cannot be empty"),
        ("RS256", "secret", "it is not a PEM public key for this signature type"),
        ("RS256", RSA[0], "it is a private key, but the server needs the public key"),
        ("ES384", &private, "it is a private key, but the server needs the public key"),
        ("ES256", &public, "it is a key for another signature type"),
        ("EdDSA", &public, "it is not a PEM public key for this signature type"),
    ];
    for (name, text, expected) in rows {
        assert_eq!(read_keys(text, Some(algorithm(name))).err(), Some(expected), "{name}");
    }
    assert!(
        SignatureAlgorithm::from_name("ES512")
            .is_err_and(|error| error.to_string().starts_with("invalid jwt signature method \"ES512\""))
    );
}

#[test]
fn key_sets_are_parsed_and_symmetric_keys_are_ignored() {
    let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let point = pair.public_key_raw();
    let [x, y] = [&point[1..33], &point[33..]].map(|part| URL_SAFE_NO_PAD.encode(part));
    let good = json!({"kty": "EC", "crv": "P-256", "x": x, "y": y, "kid": "one", "use": "sig"});
    let secret = json!({"kty": "oct", "k": "c2VjcmV0", "kid": "two"});
    let set = json!({"keys": [good, secret, {"kty": "unknown"}, 5]}).to_string();
    let keys = read_keys(&set, None).unwrap();
    let token = |kid: &str| {
        let mut header = jsonwebtoken::Header::new(Algorithm::ES256);
        header.kid = Some(kid.to_owned());
        let key = jsonwebtoken::EncodingKey::from_ec_pem(pair.serialize_pem().as_bytes()).unwrap();
        jsonwebtoken::encode(&header, &json!({}), &key).unwrap()
    };
    assert!(keys.verify(&token("one"), &TokenRules::default(), NOW).is_ok());
    assert_eq!(keys.verify(&token("three"), &TokenRules::default(), NOW), Err(TokenError::UnknownKey));
    let by_secret = sign(&json!({}), algorithm("HS256"), "secret").unwrap();
    assert_eq!(keys.verify(&by_secret, &TokenRules::default(), NOW), Err(TokenError::Algorithm("HS256".to_owned())));
    let many = vec![good; MAX_KEYS + 1];
    assert_eq!(Keys::from_jwks(&json!({ "keys": many }).to_string(), None).unwrap().keys.len(), MAX_KEYS);
    let only_secrets = json!({"keys": [secret]}).to_string();
    assert_eq!(read_keys(&only_secrets, None).err(), Some("it contains no public key that can verify tokens"));
}

#[test]
fn token_cache_is_bounded() {
    let keys = Keys::from_text("secret", Algorithm::HS256).unwrap();
    let claims =
        Claims { client: None, groups: Arc::default(), expires: None, not_before: None, key: LoginKey::default() };
    for n in 0..MAX_CACHED_TOKENS {
        let mut name = [0; 32];
        name[..8].copy_from_slice(&(n as u64).to_be_bytes());
        keys.cache.lock().insert(name, claims.clone());
    }
    let token = sign(&json!({}), algorithm("HS256"), "secret").unwrap();
    keys.verify(&token, &TokenRules::default(), NOW).unwrap();
    assert_eq!(keys.cache.lock().claims.len(), 1);
}

#[test]
fn large_groups_fill_the_token_cache_sooner() {
    let groups = Arc::from(["g".repeat(MAX_CACHED_GROUP_BYTES / 100)]);
    let claims = Claims { client: None, groups, expires: None, not_before: None, key: LoginKey::default() };
    let mut cache = Cache::default();

    for number in 0..=100 {
        cache.insert([number; 32], claims.clone());
    }

    assert_eq!(cache.claims.len(), 1);
}

#[test]
fn configured_claim_is_the_identity() {
    let kubernetes =
        json!({"sub": "system:serviceaccount:shop:orders", "kubernetes.io": {"serviceaccount": {"name": "orders"}}});
    let rows = [
        ("preferred_username", json!({"sub": "6f1c", "preferred_username": "orders", "ClientID": "billing"}), "orders"),
        ("https://shop.example/client", json!({"https://shop.example/client": "orders"}), "orders"),
        ("sub", kubernetes.clone(), "system:serviceaccount:shop:orders"),
        ("kubernetes.io.serviceaccount.name", kubernetes, "orders"),
    ];
    for (claim, claims, expected) in rows {
        let rules = TokenRules { identity_claim: Some(claim.to_owned()), ..TokenRules::default() };
        assert_eq!(verified(&claims, &rules).unwrap().client.as_deref(), Some(expected));
        for (name, value) in [("ClientID", "orders"), (claim, "")] {
            let missing = TokenError::MissingClientId { claim: claim.to_owned(), found: format!("[{name:?}]") };
            assert_eq!(verified(&json!({name: value}), &rules), Err(missing));
        }
        assert!(verified(&json!({claim: ["orders"]}), &rules).is_err());
    }
}

#[test]
fn groups_are_read_from_the_configured_claim() {
    let rules = TokenRules { groups_claim: Some("realm_access.roles".to_owned()), ..TokenRules::default() };
    let groups = |roles: Value| verified(&json!({"realm_access": {"roles": roles}}), &rules).unwrap().groups.to_vec();
    assert_eq!(groups(json!(["ops", 5, "dev"])), ["ops", "dev"]);
    assert_eq!(groups(json!("ops")), ["ops"]);
    assert!(groups(json!({"ops": true})).is_empty());
}

#[test]
fn wrong_issuer_or_audience_is_reported_with_both_values() {
    let rules =
        TokenRules { audience: vec!["broker".to_owned()], issuer: vec!["us".to_owned()], ..TokenRules::default() };
    let message = |claims: Value| verified(&claims, &rules).unwrap_err().to_string();
    assert!(message(json!({"aud": "account"})).ends_with(r#"it has ["account"], and the server accepts ["broker"]"#));
    assert!(message(json!({"aud": "broker"})).ends_with(r#"issuer: it has none, and the server accepts ["us"]"#));
}

#[test]
fn the_old_and_the_new_key_both_verify_during_a_rotation() {
    let accepts = |name: &str, keys: &str, private: &str| {
        let token = sign(&json!({}), algorithm(name), private).unwrap();
        read_keys(keys, Some(algorithm(name))).unwrap().verify(&token, &TokenRules::default(), NOW).is_ok()
    };

    let pairs = ["ES256"; 3].map(pair);
    let both = format!("{}{}", pairs[0][1], pairs[1][1]);
    assert_eq!(pairs.each_ref().map(|[private, _]| accepts("ES256", &both, private)), [true, true, false]);
    assert!(Keys::from_text(&format!("{both}{}", RSA[1]), Algorithm::ES256).is_err());
    assert!(Keys::from_text(&pairs[0][1].repeat(MAX_KEYS + 1), Algorithm::ES256).is_err());

    let list = r#"["new", "old"]"#;
    assert_eq!(["new", "old", "other"].map(|secret| accepts("HS256", list, secret)), [true, true, false]);
    assert!(accepts("HS256", "new", list), "the first secret signs");
    assert!(!accepts("HS256", "two\nlines", "two"));
    assert!(Keys::from_text(r#"["new", ""]"#, Algorithm::HS256).is_err());
}
