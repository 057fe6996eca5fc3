//! Some services repeat the request in an error response, whose start then appears in the binding's state, in the log
//! and in dead letters. This masks the binding's secrets in it.

use bytes::Bytes;
use kubemq_connectors::secret::MASK;
use reqwest::Url;

/// Shorter values are left alone, because they would also match ordinary words.
const MIN_SECRET_BYTES: usize = 8;

/// Masks the path and the parameters of `url`, and the values of the headers.
pub(super) fn without_secrets<'a>(body: Bytes, url: Option<&'a Url>, headers: impl Iterator<Item = &'a str>) -> Bytes {
    let parameters = url.and_then(Url::query).unwrap_or_default().split('&');
    let parameters = parameters.filter_map(|pair| pair.rsplit('=').next());
    // The token of `Bearer TOKEN` may be repeated without its scheme.
    let tokens = headers.filter_map(|value| value.rsplit(' ').next());
    let secrets = url.map(Url::path).into_iter().chain(parameters).chain(tokens);
    secrets.filter(|secret| secret.len() >= MIN_SECRET_BYTES).fold(body, |body, secret| {
        let text = String::from_utf8_lossy(&body);
        if text.contains(secret) { text.replace(secret, MASK).into() } else { body.clone() }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_request_loses_its_secrets() {
        let url = Url::parse("https://hooks.example/hook/hidden-path?token=hidden-query&v=2").unwrap();
        let body = Bytes::from("Cannot POST /hook/hidden-path?token=hidden-query&v=2 with key hidden-header");
        let masked = without_secrets(body, Some(&url), ["Bearer hidden-header", "key"].into_iter());
        assert_eq!(masked, "Cannot POST ***?token=***&v=2 with key ***");
    }
}
