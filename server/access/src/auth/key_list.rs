//! Several token keys in one setting, so that the old and the new one are both valid during a rotation.

use jsonwebtoken::{Algorithm, AlgorithmFamily};

use super::decode_if_base64;

const PEM_START: &str = "-----BEGIN ";
const CERTIFICATE_START: &str = "-----BEGIN CERTIFICATE";

/// Returns the text of each key, and at least one.
pub(super) fn split(text: &str, algorithm: Algorithm) -> Vec<String> {
    let keys: Vec<String> = match algorithm.family() {
        // Lines cannot separate secrets, because one secret may have several.
        AlgorithmFamily::Hmac => serde_json::from_str(text).unwrap_or_default(),
        _ => pem_keys(&decode_if_base64(text, &[PEM_START])),
    };

    if keys.is_empty() { vec![text.to_owned()] } else { keys }
}

fn pem_keys(pem: &str) -> Vec<String> {
    let mut keys: Vec<String> = Vec::new();
    for block in pem.split(PEM_START).skip(1).map(|rest| format!("{PEM_START}{rest}")) {
        // The issuers in a certificate's chain must not be able to sign tokens.
        if block.starts_with(CERTIFICATE_START) && keys.iter().any(|key| key.starts_with(CERTIFICATE_START)) {
            tracing::warn!("only the first certificate verifies tokens; give further keys as public keys");
        } else {
            keys.push(block);
        }
    }

    keys
}
