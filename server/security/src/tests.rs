//! Tests of callers with and without credentials, and of reloading keys, certificates and policies.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use kubemq_access::tokens::{Verifier, sign};
use kubemq_access::{Authenticated, ConnectionInfo};
use kubemq_broker::Kind;
use kubemq_policy::access::{Action, Policy};
use kubemq_port_kubemq::http::credentials;
use kubemq_proto::strings::Rejection;
use kubemq_runtime::Runtime;

use super::*;
use crate::testing::{key_set, page, serve, start_provider};

fn tokens(key: Source, algorithm: Option<&str>) -> Options {
    let algorithm = algorithm.map(|name| SignatureAlgorithm::from_name(name).unwrap());
    Options { tokens: Some(TokenOptions { key, algorithm, rules: TokenRules::default() }), ..Options::default() }
}

/// Returns a token for the client that is valid for an hour.
fn token(client: &str, algorithm: &str, key: &str, runtime: &Runtime) -> String {
    let grant = Grant {
        client: client.to_owned(),
        identity_claim: None,
        groups: Vec::new(),
        groups_claim: String::new(),
        ttl: Duration::from_secs(3600),
        audience: None,
        issuer: None,
        id: "1".to_owned(),
    };
    issue(&grant, SignatureAlgorithm::from_name(algorithm).unwrap(), key, runtime.clock.wall()).unwrap()
}

fn headers(value: &str) -> HeaderMap {
    HeaderMap::from_iter([(header::AUTHORIZATION, HeaderValue::from_str(value).unwrap())])
}

fn with_certificate(name: &str) -> ConnectionInfo {
    ConnectionInfo { certificate: Some(Arc::from(name)), ..ConnectionInfo::default() }
}

#[tokio::test]
async fn token_identifies_the_caller_in_all_sdk_formats() {
    let runtime = Runtime::real();
    let security =
        start(&tokens(Source::Text("secret".to_owned()), Some("HS256")), &Default::default(), &runtime).await.unwrap();
    let token = token("orders", "HS256", "secret", &runtime);
    for sent in [token.clone(), format!("Bearer {token}"), format!("bearer {token}")] {
        let identity = security.authenticate(&credentials(&headers(&sent)), &ConnectionInfo::default()).unwrap();
        assert_eq!(identity.client.as_deref(), Some("orders"));
        let remaining = identity.expires_at.unwrap().since(runtime.clock.now()).as_secs();
        assert!((3500..3700).contains(&remaining), "{remaining}");
    }
    let rejection =
        |headers: HeaderMap| security.authenticate(&credentials(&headers), &ConnectionInfo::default()).unwrap_err();
    assert_eq!(rejection(HeaderMap::new()), Rejection::NoToken);
    assert_eq!(rejection(headers("")), Rejection::NoToken);
    assert_eq!(rejection(headers(&format!("Basic {token}"))), Rejection::TokenHeader);
    let message = rejection(headers("x")).to_string();
    assert_eq!(message, "Error 421: authentication verification failed, the token is malformed");
    let legacy_headers = HeaderMap::from_iter([("x-kubemq-server-token".parse().unwrap(), token.parse().unwrap())]);
    assert!(security.authenticate(&credentials(&legacy_headers), &ConnectionInfo::default()).is_ok());
}

#[tokio::test]
async fn certificate_identifies_the_caller_and_must_match_the_token() {
    let runtime = Runtime::real();
    let mut options = tokens(Source::Text("secret".to_owned()), Some("HS256"));
    options.client_id_from_certificate = true;
    let security = start(&options, &Default::default(), &runtime).await.unwrap();
    let sent = headers(&token("orders", "HS256", "secret", &runtime));
    assert!(security.authenticate(&credentials(&sent), &with_certificate("orders")).is_ok());
    let message = security.authenticate(&credentials(&sent), &with_certificate("billing")).unwrap_err().to_string();
    assert!(message.ends_with("the token is for the client orders, but the certificate is for billing"), "{message}");
    options.tokens = None;
    let security = start(&options, &Default::default(), &runtime).await.unwrap();
    let identity = security.authenticate(&credentials(&HeaderMap::new()), &with_certificate("billing")).unwrap();
    assert_eq!(identity.client.as_deref(), Some("billing"));
    options.client_id_from_certificate = false;
    let security = start(&options, &Default::default(), &runtime).await.unwrap();
    assert_eq!(
        security.authenticate(&credentials(&HeaderMap::new()), &with_certificate("billing")),
        Ok(Authenticated::default())
    );
}

/// Returns headers with a token that names its key.
fn token_signed_by(id: &str, key: &str) -> HeaderMap {
    // Signing installs the crypto provider.
    sign(&serde_json::json!({}), SignatureAlgorithm::from_name("ES256").unwrap(), key).unwrap();
    let mut header = jsonwebtoken::Header::new(jsonwebtoken::Algorithm::ES256);
    header.kid = Some(id.to_owned());
    let key = jsonwebtoken::EncodingKey::from_ec_pem(key.as_bytes()).unwrap();
    headers(&jsonwebtoken::encode(&header, &serde_json::json!({"ClientID": id}), &key).unwrap())
}

#[tokio::test]
async fn provider_keys_are_reloaded_at_runtime() {
    crypto_provider().install_default().ok();
    let runtime = Runtime::real();
    let (first, keys) = key_set("first");
    let page = page(&keys);
    let source = Source::Url(serve(&runtime, &page).await);
    let verifier = Verifier::with_key(&keys, None, TokenRules::default()).unwrap();
    let token = token_signed_by("first", &first);
    assert!(verifier.client_of(token[header::AUTHORIZATION].to_str().unwrap(), runtime.clock.wall()).is_ok());

    let security = start(&tokens(source, None), &Default::default(), &runtime).await.unwrap();
    assert!(security.authenticate(&credentials(&token), &ConnectionInfo::default()).is_ok());
    let (second, keys) = key_set("second");
    page.write().1 = keys;
    // Right after startup, an on-demand reload is rate-limited.
    let new = token_signed_by("second", &second);
    assert!(!security.refresh_keys_for(&credentials(&new)).await);
    runtime.clock.sleep(reload::MIN_RELOAD_INTERVAL).await;
    assert!(
        security.refresh_keys_for(&credentials(&new)).await
            && !security.refresh_keys_for(&credentials(&HeaderMap::new())).await
    );
    let identity = security.authenticate(&credentials(&new), &ConnectionInfo::default()).unwrap();
    assert_eq!(identity.client.as_deref(), Some("second"));
    assert!(
        security.authenticate(&credentials(&token), &ConnectionInfo::default()).is_err(),
        "the first key is withdrawn"
    );
}

#[tokio::test]
async fn oidc_keys_are_found_through_discovery() {
    let runtime = Runtime::real();
    let (issuer, key) = start_provider(&runtime).await;
    let rules = TokenRules {
        audience: vec!["broker".to_owned()],
        issuer: vec![issuer.clone()],
        require_expiration: true,
        ..TokenRules::default()
    };
    let tokens = TokenOptions { key: Source::of_issuer(&issuer, ProviderFiles::default()), algorithm: None, rules };
    let security =
        start(&Options { tokens: Some(tokens), ..Options::default() }, &Default::default(), &runtime).await.unwrap();
    let es256 = SignatureAlgorithm::from_name("ES256").unwrap();
    let is_accepted = |issuer: &str, audience: &str, key: &str| {
        let token = sign(&serde_json::json!({"iss": issuer, "aud": audience, "exp": u32::MAX}), es256, key);
        security.authenticate(&credentials(&headers(&token.unwrap())), &ConnectionInfo::default()).is_ok()
    };
    assert!(is_accepted(&issuer, "broker", &key));
    let endless = serde_json::json!({"iss": issuer, "aud": "broker"});
    let endless = sign(&endless, es256, &key).unwrap();
    let message =
        security.authenticate(&credentials(&headers(&endless)), &ConnectionInfo::default()).unwrap_err().to_string();
    assert!(message.ends_with("it needs the claim exp"), "{message}");
    assert!(!is_accepted(&issuer, "shop", &key) && !is_accepted("another", "broker", &key));
    assert!(!is_accepted(&issuer, "broker", &key_set("first").0));
    assert!(
        provider::keys_url("https://a", r#"{"jwks_uri": "http://a/keys"}"#).is_err(),
        "an https provider's keys must not come over plain http"
    );
}

#[tokio::test]
async fn callers_are_rejected_while_the_provider_is_unreachable() {
    crypto_provider().install_default().ok();
    let runtime = Runtime::real();
    let (key, keys) = key_set("first");
    let page = page(&keys);
    page.write().0 = StatusCode::BAD_GATEWAY;
    let security =
        start(&tokens(Source::Url(serve(&runtime, &page).await), None), &Default::default(), &runtime).await.unwrap();
    let token = token_signed_by("first", &key);
    let message = security.authenticate(&credentials(&token), &ConnectionInfo::default()).unwrap_err().to_string();
    assert!(message.ends_with("no token keys have been loaded yet"), "{message}");
    page.write().0 = StatusCode::OK;
    wait_until(&runtime, async || security.authenticate(&credentials(&token), &ConnectionInfo::default()).is_ok())
        .await;
}

/// Waits until the condition is true, for up to several poll intervals.
async fn wait_until(runtime: &Runtime, condition: impl AsyncFn() -> bool) {
    let deadline = runtime.clock.now() + 12 * FILE_POLL_INTERVAL;
    while !condition().await {
        assert!(runtime.clock.now() < deadline, "the condition never became true");
        runtime.clock.sleep(Duration::from_millis(50)).await;
    }
}

fn policy(client: &str) -> String {
    format!(r#"[{{"ClientID": "{client}", "Channel": "q", "Queues": true, "Read": true}}]"#)
}

fn with_policy(source: Source) -> Options {
    let reload_interval = Some(Duration::from_millis(100));
    Options { policy: Some(PolicyOptions { source, matching: Matching::Whole, reload_interval }), ..Options::default() }
}

#[tokio::test]
async fn s72_policy_is_reloaded_and_an_invalid_one_is_ignored() {
    crypto_provider().install_default().ok();
    let runtime = Runtime::real();
    let page = page(&policy("a"));
    let url = Source::Url(serve(&runtime, &page).await);
    let security = start(&with_policy(url), &Default::default(), &runtime).await.unwrap();
    let reads = |client: &str| security.access().allows(client, Kind::Queue, "q", Action::Read);
    assert!(reads("a") && !reads("b"));
    page.write().1 = policy("b");
    wait_until(&runtime, async || reads("b") && !reads("a")).await;
    for broken in [(StatusCode::OK, "[]".to_owned()), (StatusCode::INTERNAL_SERVER_ERROR, policy("a"))] {
        *page.write() = broken;
        runtime.clock.sleep(Duration::from_millis(500)).await;
        assert!(reads("b") && !reads("a"));
    }
    *page.write() = (StatusCode::OK, policy("c"));
    wait_until(&runtime, async || reads("c") && !reads("b")).await;
}

#[tokio::test]
async fn the_rights_of_a_group_follow_the_policy() {
    let rule = |group: &str| format!(r#"[{{"Group": "{group}", "Channel": "q", "Queues": true, "Read": true}}]"#);
    let options = with_policy(Source::Text(rule("büro|shop")));
    let security = start(&options, &Default::default(), &Runtime::real()).await.unwrap();
    let member = security.access().for_groups(&["staff".to_owned(), "büro".to_owned()].into());

    assert!(member.allows("ann", Kind::Queue, "q", Action::Read));
    assert!(member.allows_by_name("ann", Kind::Queue, "q", Action::Read));
    assert!(!member.allows("ann", Kind::Queue, "q", Action::Write));
    assert!(!member.allows("ann", Kind::Queue, "other", Action::Read));
    assert!(!security.access().allows("shop", Kind::Queue, "q", Action::Read));
    assert_eq!(member.effective_groups(), ["büro"]);

    security.access().replace(Policy::parse(&rule("shop"), Matching::Whole).unwrap());
    assert!(!member.allows("ann", Kind::Queue, "q", Action::Read));

    let both = Policy::parse(r#"[{"ClientID": ".*", "Group": "shop", "Channel": "q"}]"#, Matching::Whole);
    assert!(both.unwrap_err().to_string().contains("has both ClientID and Group"));
}

#[tokio::test]
async fn s71_policy_may_be_base64_and_an_invalid_one_prevents_startup() {
    use base64::Engine as _;
    let runtime = Runtime::real();
    let encoded = base64::engine::general_purpose::STANDARD.encode(policy("a"));
    for text in [policy("a"), encoded] {
        let security = start(&with_policy(Source::Text(text)), &Default::default(), &runtime).await.unwrap();
        assert!(security.access().allows("a", Kind::Queue, "q", Action::Read));
    }
    let rejection =
        async |source| start(&with_policy(source), &Default::default(), &runtime).await.err().unwrap().to_string();
    assert!(rejection(Source::Text("[]".to_owned())).await.ends_with("empty access control list"));
    assert!(rejection(Source::File("/no/such/file".into())).await.starts_with("cannot read the policy"));
}

#[tokio::test]
async fn invalid_certificates_are_rejected_without_quoting_the_key() {
    let runtime = Runtime::real();
    let ca = CertificateAuthority::create(runtime.clock.wall()).unwrap();
    let [one, other] = ["a", "b"].map(|host| ca.sign_server(&[host.to_owned()]).unwrap());
    let rejection = async |certificate: &str, key: &str, client_ca: Option<&str>| {
        let [certificate, key] = [certificate, key].map(|text| Source::Text(text.to_owned()));
        let client_ca = client_ca.map(|text| Source::Text(text.to_owned()));
        let certificates = Some(Certificates { certificate, key, client_ca });
        let options = Options { certificates, ..Options::default() };
        start(&options, &Default::default(), &runtime).await.err().map(|error| error.to_string())
    };
    assert_eq!(rejection(&one.certificate, &one.key, None).await, None);
    assert_eq!(rejection(&one.certificate, &one.key, Some(&ca.root_certificate().unwrap().certificate)).await, None);
    let rows = [
        (one.key.as_str(), one.key.as_str(), None, "invalid cert data: no certificate in PEM format found"),
        (&one.certificate, "hush", None, "invalid key data: no private key in PEM format found"),
        (&one.certificate, &other.key, None, "error creating x509 key pair: "),
        (&one.certificate, &one.key, Some("x"), "invalid ca data: no certificate in PEM format found"),
    ];
    for (certificate, key, client_ca, expected) in rows {
        let message = rejection(certificate, key, client_ca).await.unwrap();
        let expected = format!("Error 201: error on loading TLS keys: {expected}");
        assert!(message.starts_with(&expected) && !message.contains("hush"), "{message}");
    }
}
