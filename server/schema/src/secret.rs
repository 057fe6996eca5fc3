//! Checks on shared secrets that sign tokens or requests (HMAC).

/// The min length of a secret, which is the size of the smallest hash (RFC 7518, section 3.2).
const MIN_SECRET_BYTES: usize = 32;

/// Returns a warning if the secret of the setting `name` is short.
#[must_use]
pub fn warn_if_short(name: &str, secret: &str) -> Option<String> {
    (secret.trim().len() < MIN_SECRET_BYTES).then(|| {
        format!(
            "`{name}` is shorter than {MIN_SECRET_BYTES} bytes, so it may be guessed from one signature: generate a \
             secret with `openssl rand -hex 32`"
        )
    })
}

/// Returns whether the text is a key in PEM or a JSON key set. Neither may serve as a shared secret: a public key is
/// not secret, so anyone could sign with it.
#[must_use]
pub fn is_key_material(text: &str) -> bool {
    let json = serde_json::from_str::<serde_json::Value>(crate::file::without_bom(text));
    text.contains("-----BEGIN ") || json.is_ok_and(|json| json["keys"].is_array())
}
