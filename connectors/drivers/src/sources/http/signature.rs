//! Verifies the HMAC-SHA256 signatures of webhooks, in the formats of their publishers.

use axum::http::HeaderMap;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use kubemq_connectors::{Failure, Values};
use ring::digest::{SHA256, digest};
use ring::hmac;
use serde_json::Value;

use super::caller::Unauthenticated;
use super::keys::configured;

const INVALID: Unauthenticated = Unauthenticated("Signature");
const EXPIRED: Unauthenticated = Unauthenticated("Signature error=\"timestamp_out_of_tolerance\"");

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scheme {
    Hex,
    Shopify,
    Stripe,
    Slack,
    Standard,
}

/// The signatures that a source accepts.
pub(super) struct Signatures {
    scheme: Scheme,
    header: String,
    keys: Vec<hmac::Key>,
    tolerance_seconds: u64,
}

/// What the headers of a request present.
#[derive(Default)]
struct Presented {
    /// The text that is signed before the body.
    prefix: String,
    timestamp: Option<u64>,
    /// A sender that is rotating its secret signs with several.
    signatures: Vec<Vec<u8>>,
}

impl Signatures {
    pub(super) fn read(values: &Values) -> Result<Self, Failure> {
        let (scheme, header) = match values.text("signature_scheme") {
            "github" => (Scheme::Hex, "x-hub-signature-256"),
            "shopify" => (Scheme::Shopify, "x-shopify-hmac-sha256"),
            "stripe" => (Scheme::Stripe, "stripe-signature"),
            "slack" => (Scheme::Slack, "x-slack-signature"),
            "standard" => (Scheme::Standard, "webhook-signature"),
            _ => (Scheme::Hex, "x-signature"),
        };

        Ok(Self {
            scheme,
            header: values.optional("auth_header").unwrap_or(header).to_ascii_lowercase(),
            keys: configured(values).into_iter().map(|secret| key(scheme, secret)).collect::<Result<_, _>>()?,
            tolerance_seconds: values.seconds("signature_tolerance_seconds").as_secs(),
        })
    }

    /// Verifies a request at `now`, in seconds since the Unix epoch.
    pub(super) fn check(&self, headers: &HeaderMap, body: &[u8], now: u64) -> Result<(), Unauthenticated> {
        let presented = self.parse(headers).ok_or(INVALID)?;
        if presented.timestamp.is_some_and(|timestamp| timestamp.abs_diff(now) > self.tolerance_seconds) {
            return Err(EXPIRED);
        }

        let is_valid = self.keys.iter().any(|key| {
            let mut context = hmac::Context::with_key(key);
            context.update(presented.prefix.as_bytes());
            context.update(body);

            // Comparing digests keeps the timing from revealing the expected signature.
            let expected = digest(&SHA256, context.sign().as_ref());
            presented.signatures.iter().any(|signature| digest(&SHA256, signature).as_ref() == expected.as_ref())
        });
        if is_valid { Ok(()) } else { Err(INVALID) }
    }

    /// Returns the response to the request with which Slack verifies a URL before it sends any event.
    pub(super) fn challenge(&self, body: &[u8]) -> Option<String> {
        if self.scheme != Scheme::Slack {
            return None;
        }

        let body: Value = kubemq_schema::json::parse(body).ok()?;
        body["challenge"].as_str().filter(|_| body["type"] == "url_verification").map(str::to_owned)
    }

    fn parse(&self, headers: &HeaderMap) -> Option<Presented> {
        let value = text(headers, &self.header)?;
        let untimed = |signature: Vec<u8>| Presented { signatures: vec![signature], ..Presented::default() };
        let timed = |time: &str, prefix: String, signatures: Vec<Vec<u8>>| {
            Some(Presented { prefix, timestamp: Some(time.parse().ok()?), signatures })
        };

        match self.scheme {
            Scheme::Hex => hex::decode(value.strip_prefix("sha256=").unwrap_or(value)).ok().map(untimed),
            Scheme::Shopify => STANDARD.decode(value).ok().map(untimed),
            Scheme::Stripe => {
                let time = value.split(',').find_map(|item| item.trim().strip_prefix("t="))?;
                let signatures = value.split(',').filter_map(|item| hex::decode(item.trim().strip_prefix("v1=")?).ok());
                timed(time, format!("{time}."), signatures.collect())
            }
            Scheme::Slack => {
                let time = text(headers, "x-slack-request-timestamp")?;
                timed(time, format!("v0:{time}:"), vec![hex::decode(value.strip_prefix("v0=")?).ok()?])
            }
            Scheme::Standard => {
                let id = text(headers, "webhook-id").or_else(|| text(headers, "svix-id"))?;
                let time = text(headers, "webhook-timestamp").or_else(|| text(headers, "svix-timestamp"))?;
                let signatures = value.split(' ').filter_map(|item| STANDARD.decode(item.strip_prefix("v1,")?).ok());
                timed(time, format!("{id}.{time}."), signatures.collect())
            }
        }
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok().map(str::trim)
}

/// Stripe's secrets also start with `whsec_`, but are used as written.
fn key(scheme: Scheme, secret: &str) -> Result<hmac::Key, Failure> {
    if scheme != Scheme::Standard {
        return Ok(hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()));
    }

    match STANDARD_NO_PAD.decode(secret.trim_start_matches("whsec_").trim_end_matches('=')) {
        Ok(bytes) if !bytes.is_empty() => Ok(hmac::Key::new(hmac::HMAC_SHA256, &bytes)),
        _ => Err(Failure::permanent("with `signature_scheme: standard`, `auth_keys` must be `whsec_` and base64")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(scheme: &str, keys: &str) -> Result<Signatures, Failure> {
        let given = [
            ("methods", "post"),
            ("path", "/"),
            ("auth", "hmac"),
            ("auth_keys", keys),
            ("signature_scheme", scheme),
            ("signature_tolerance_seconds", "60"),
        ];
        Signatures::read(&Values::check(&[super::super::FIELDS], given).unwrap())
    }

    /// Checks a valid request, and that each part of it matters.
    fn verify(scheme: &str, secret: &str, pairs: &[(&str, &str)], body: &str, signed_at: Option<u64>) {
        let signatures = read(scheme, &format!("b2xk,{secret}")).unwrap();
        let headers: HeaderMap =
            pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
        let body = body.as_bytes();
        let now = signed_at.unwrap_or(1000);

        assert_eq!(signatures.check(&headers, body, now + 60), Ok(()), "{scheme}");
        assert_eq!(signatures.check(&headers, b"other", now), Err(INVALID), "{scheme}");
        assert_eq!(read(scheme, "b2xk").unwrap().check(&headers, body, now), Err(INVALID), "{scheme}");

        for now in [now - 61, now + 61] {
            assert_eq!(signatures.check(&headers, body, now).err(), signed_at.map(|_| EXPIRED), "{scheme}");
        }
        for (name, _) in pairs {
            let mut incomplete = headers.clone();
            incomplete.remove(*name);
            assert_eq!(signatures.check(&incomplete, body, now), Err(INVALID), "{name}");
        }
    }

    #[test]
    fn published_example_of_github() {
        let signature = "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";

        for (scheme, header) in [("github", "x-hub-signature-256"), ("plain", "x-signature")] {
            verify(scheme, "It's a Secret to Everybody", &[(header, signature)], "Hello, World!", None);
        }
    }

    #[test]
    fn published_example_of_slack() {
        let body = "token=xyzz0WbapA4vBCDEFasx0q6G&team_id=T1DC2JH3J&team_domain=testteamnow&channel_id=G8PSS9T3V&c\
            hannel_name=foobar&user_id=U2CERLKJA&user_name=roadrunner&command=%2Fwebhook-collect&text=&resp\
            onse_url=https%3A%2F%2Fhooks.slack.com%2Fcommands%2FT1DC2JH3J%2F397700885554%2F96rGlfmibIGlgcZR\
            skXaIFfN&trigger_id=398738663015.47445629121.803a0bc887a14d10d2c447fce8b6703c";
        let headers = [
            ("x-slack-signature", "v0=a2114d57b48eac39b9ad189dd8316235a7b4a8d21a10bd27519666489c69b503"),
            ("x-slack-request-timestamp", "1531420618"),
        ];

        verify("slack", "8f742231b10e8888abcd99yyyzzz85a5", &headers, body, Some(1_531_420_618));
    }

    #[test]
    fn published_example_of_standard_webhooks() {
        let headers = [
            ("webhook-id", "msg_p5jXN8AQM9LWM0D4loKWxJek"),
            ("webhook-timestamp", "1614265330"),
            ("webhook-signature", "v1,b2xk v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="),
        ];
        let secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

        verify("standard", secret, &headers, r#"{"test": 2432232314}"#, Some(1_614_265_330));
        assert!(read("standard", "whsec_").is_err());
    }

    /// These signatures are from Python's `hmac`.
    #[test]
    fn formats_of_stripe_and_shopify() {
        let stripe = "t=1700000000,v1=00,v1=35495024f4ef3f94e5a93e22221544c4b75e9a42300cd965ab81cb85cd994e91,v0=00";
        verify("stripe", "whsec_test", &[("stripe-signature", stripe)], "{}", Some(1_700_000_000));

        let shopify = "X1hjuYBa1OZulUomD5yrPy6VcYeY3sC7SKZVGViT0Q4=";
        verify("shopify", "test", &[("x-shopify-hmac-sha256", shopify)], "{}", None);
    }

    #[test]
    fn only_slack_gets_its_challenge_back() {
        let body = br#"{"type":"url_verification","challenge":"abc"}"#;

        assert_eq!(read("slack", "k").unwrap().challenge(body).as_deref(), Some("abc"));
        assert_eq!(read("slack", "k").unwrap().challenge(br#"{"challenge":"abc"}"#), None);
        assert_eq!(read("github", "k").unwrap().challenge(body), None);
    }
}
