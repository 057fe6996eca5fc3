//! The keys and passwords in `auth_keys`, and warnings about authentication that protects less than it seems to.

use kubemq_connectors::Values;
use kubemq_listener::browser::origin_warning;
use kubemq_schema::{reference, secret};
use ring::digest;

/// Marks a configured key or password as its digest.
const DIGEST_PREFIX: &str = "sha256:";

/// The SHA-256 of a secret. Comparing digests keeps the timing from revealing anything about the secret.
pub(super) type Digest = [u8; 32];

/// Returns the entries of `auth_keys`, which are separated by commas or line breaks. An HMAC secret may itself span
/// lines, as the output of `openssl rand -base64 64` does, and one of its lines must not be enough to sign.
pub(super) fn configured(values: &Values) -> Vec<&str> {
    let keys = values.list("auth_keys");
    if values.text("auth") == "hmac" {
        return keys;
    }
    keys.into_iter().flat_map(str::lines).map(str::trim).filter(|key| !key.is_empty()).collect()
}

/// Returns the digests that a configured key or password accepts. 64 hex digits may be a key or the digest of one.
pub(super) fn accepted(text: &str) -> Vec<Digest> {
    match text.strip_prefix(DIGEST_PREFIX).and_then(parse_digest) {
        Some(digest) => vec![digest],
        None => parse_digest(text).into_iter().chain([digest_of(text)]).collect(),
    }
}

pub(super) fn digest_of(text: &str) -> Digest {
    digest::digest(&digest::SHA256, text.as_bytes()).as_ref().try_into().unwrap_or_default()
}

fn parse_digest(text: &str) -> Option<Digest> {
    hex::decode(text).ok()?.try_into().ok()
}

/// Returns the warnings about a source's settings.
pub(super) fn warnings(values: &Values) -> Vec<String> {
    let auth = values.text("auth");
    let mut warnings: Vec<String> = super::access::unenforced_credentials(values).collect();
    let origins = values.list("allowed_origins");
    warnings.extend(origins.into_iter().filter_map(|origin| origin_warning("allowed_origins", origin)));
    let keys = configured(values);
    if keys.iter().any(|key| key.contains('\n')) {
        warnings.push("`auth_keys` has a line break, which is part of the HMAC key: separate keys with commas".into());
    }
    match auth {
        "api-key" => warnings.extend(keys.into_iter().filter_map(ambiguity)),
        "basic" => warnings.extend(keys.into_iter().filter_map(|login| ambiguity(login.split_once(':')?.1))),
        "hmac" => warnings.extend(keys.into_iter().filter_map(|key| secret::warn_if_short("auth_keys", key))),
        "jwt" if values.text("jwt_algorithm").to_ascii_uppercase().starts_with("HS") => {
            warnings.extend(secret::warn_if_short("jwt_key", values.text("jwt_key")));
        }
        _ => {}
    }
    warnings.dedup();
    warnings
}

/// Returns a warning if a key or password may not mean what its author thinks.
fn ambiguity(key: &str) -> Option<String> {
    let warning = match key.strip_prefix(DIGEST_PREFIX) {
        Some(digest) if parse_digest(digest).is_none() => {
            "a key that starts with `sha256:` but is not followed by 64 hex digits, so it is used as written"
        }
        None if parse_digest(key).is_some() => {
            "64 hex digits, which are accepted both as the key and as its SHA-256: write a digest as `sha256:DIGEST`"
        }
        None if reference::has_prefix(key) => "a key or password that looks like a reference but is used as written",
        _ => return None,
    };
    Some(format!("`auth_keys` has {warning}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The SHA-256 of `secret`.
    const DIGEST: &str = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";

    #[test]
    fn hex_digits_are_a_key_or_a_digest_unless_marked() {
        assert_eq!(accepted(DIGEST), [digest_of("secret"), digest_of(DIGEST)]);
        assert_eq!(accepted(&format!("sha256:{DIGEST}")), [digest_of("secret")]);
        assert_eq!(accepted("secret"), [digest_of("secret")]);
    }

    #[test]
    fn half_a_protection_is_warned_about_by_name() {
        let marked = format!("sha256:{DIGEST}");
        let rows = [
            ("none", "auth_keys", "key", Some("`auth_keys` is set, but is not enforced")),
            ("none", "jwt_key", "key", Some("`jwt_key` is set, but is not enforced")),
            ("api-key", "auth_keys", DIGEST, Some("`auth_keys` has 64 hex digits")),
            ("basic", "auth_keys", "ann:env:PASSWORD", Some("`auth_keys` has a key or password that looks like")),
            ("hmac", "auth_keys", "key", Some("`auth_keys` is shorter than 32 bytes")),
            ("api-key", "auth_keys", &marked, None),
            ("hmac", "auth_keys", DIGEST, None),
        ];
        for (auth, name, value, expected) in rows {
            let given = [("methods", "post"), ("path", "/"), ("auth", auth), (name, value)];
            let warnings = warnings(&Values::check(&[super::super::FIELDS], given).unwrap()).concat();
            assert!(expected.map_or(warnings.is_empty(), |start| warnings.starts_with(start)), "{given:?}: {warnings}");
        }
    }

    #[test]
    fn each_line_is_a_key_unless_it_is_part_of_an_hmac_secret() {
        for (auth, expected) in [("api-key", &["a", "b", "c"][..]), ("hmac", &["a\r\n\nb", "c"])] {
            let given = [("methods", "post"), ("path", "/"), ("auth", auth), ("auth_keys", "a\r\n\nb, c")];
            assert_eq!(configured(&Values::check(&[super::super::FIELDS], given).unwrap()), expected);
        }
    }
}
