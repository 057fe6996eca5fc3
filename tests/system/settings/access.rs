//! Certificates, tokens, the dashboard's login and the policy.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kubemq_tests::api::Api;
use kubemq_tests::pubsub::event;
use kubemq_tests::rest::Rest;
use kubemq_tests::secured::SecurityFiles;
use kubemq_tests::wait::{WAIT_TIMEOUT, wall};
use kubemq_tests::{Options, Server, wait_until};
use ring::hmac;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

use super::web_server::WebServer;
use super::{connected, start};

fn signing_key() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap()
}

pub(super) fn public_keys() -> Value {
    let key = URL_SAFE_NO_PAD.encode(signing_key().public_key());
    json!([{"kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "kid": "1", "x": key}])
}

/// Starts an identity provider whose discovery document is also its key set.
pub(super) fn identity_provider() -> WebServer {
    let provider = WebServer::start(Value::Null);
    provider.set(json!({"jwks_uri": provider.url, "keys": public_keys()}));
    provider
}

/// Returns a token of the identity provider.
pub(super) fn token(mut claims: Value) -> String {
    claims["exp"] = json!(wall() / 1_000_000_000 + 3600);
    let signed = [json!({"alg": "EdDSA", "kid": "1"}), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
    let signed = signed.join(".");
    let signature = URL_SAFE_NO_PAD.encode(signing_key().sign(signed.as_bytes()));

    format!("{signed}.{signature}")
}

/// Returns how the server sees a caller whose token has these claims.
pub(super) async fn session(server: &Server, claims: Value) -> Value {
    session_with(server, &token(claims)).await
}

pub(super) async fn session_with(server: &Server, token: &str) -> Value {
    let api = Api::of(server).with_header("Authorization", &format!("Bearer {token}"));
    let response = api.call("GET", "/session", &Value::Null).await;

    if response.status == 401 { json!({"authenticated": false}) } else { response.json() }
}

/// Like [`session`], once the server has fetched the keys and accepts the token.
pub(super) async fn signed_in(server: &Server, claims: Value) -> Value {
    let has_name = async || Some(session(server, claims.clone()).await).filter(|caller| caller["name"].is_string());
    wait_until("the token to be accepted", WAIT_TIMEOUT, has_name).await
}

#[tokio::test]
async fn a_token_needs_the_configured_claims() {
    let keys = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&keys, json!({"keys": public_keys()}).to_string()).unwrap();
    let server = start(&[
        "authentication.enable=true",
        &format!("authentication.jwtConfig.filePath={}", keys.path().display()),
        "authentication.jwtConfig.audience=broker",
        "authentication.jwtConfig.issuer=issuer",
        "authentication.requireClientId=true",
        "authentication.groupsClaim=roles",
        "api.admins=group:operators",
    ])
    .await;

    let claims = json!({"ClientID": "shop", "aud": "broker", "iss": "issuer", "roles": ["operators"]});
    assert_eq!(session(&server, claims.clone()).await["admin"], true);

    for (claim, lost) in
        [("ClientID", "authenticated"), ("aud", "authenticated"), ("iss", "authenticated"), ("roles", "admin")]
    {
        let mut claims = claims.clone();
        claims.as_object_mut().unwrap().remove(claim);
        assert_eq!(session(&server, claims).await[lost], false, "without {claim}");
    }
}

#[tokio::test]
async fn under_a_policy_a_token_cannot_choose_its_client() {
    let keys = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&keys, json!({"keys": public_keys()}).to_string()).unwrap();
    let rules = json!([{"ClientID": "billing", "Channel": "invoices", "Queues": true, "Write": true}]);
    let server = start(&[
        "authentication.enable=true",
        &format!("authentication.jwtConfig.filePath={}", keys.path().display()),
        "authorization.enable=true",
        &format!("AUTHORIZATION_POLICY_DATA={rules}"),
    ])
    .await;

    let as_billing = json!({"ClientID": "billing", "Channel": "invoices", "Body": "eA=="}).to_string();
    for (claims, status) in [(json!({"ClientID": "billing"}), 200), (json!({"sub": "shop"}), 401)] {
        let token = token(claims);
        let headers = [("Authorization", token.as_str()), ("Content-Type", "application/json")];
        let response = Rest::new(server.rest()).call("POST", "/queue/send", &headers, &as_billing).await;
        assert_eq!(response.status, status, "{}", response.text);
    }
}

#[tokio::test]
async fn a_token_needs_the_configured_secret_and_algorithm() {
    const SECRET: &str = "a-secret-of-more-than-thirty-two-characters";
    let key = format!("AUTHENTICATION_JWT_CONFIG_KEY={SECRET}");
    let server = start(&["authentication.enable=true", &key, "authentication.jwtConfig.signatureType=HS384"]).await;

    for (name, algorithm, secret, is_accepted) in [
        ("HS384", hmac::HMAC_SHA384, SECRET, true),
        ("HS384", hmac::HMAC_SHA384, "another secret", false),
        ("HS256", hmac::HMAC_SHA256, SECRET, false),
    ] {
        let signed = [json!({"alg": name}), json!({})].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = hmac::sign(&hmac::Key::new(algorithm, secret.as_bytes()), signed.as_bytes());
        let token = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature));

        let caller = session_with(&server, &token).await;
        assert_eq!(caller["authenticated"], is_accepted, "{name} with {secret}");
    }
}

#[tokio::test]
async fn token_keys_come_from_a_url_or_from_a_provider() {
    let provider = identity_provider();
    let claims = |audience| json!({"ClientID": "shop", "aud": audience, "iss": provider.url});

    let url = format!("authentication.jwtConfig.jwksUrl={}", provider.url);
    let output = Server::expect_startup_failure(Options::of(&["authentication.enable=true", &url])).await.output;
    assert!(output.contains("`authentication.jwtConfig.audience`: is required"), "{output}");

    let server = start(&["authentication.enable=true", &url, "authentication.jwtConfig.audience=broker"]).await;
    assert_eq!(signed_in(&server, claims("broker")).await["name"], "shop");
    assert_eq!(session(&server, claims("wiki")).await["authenticated"], false);

    let config = format!("AUTHENTICATION_CONFIG={}", json!({"issuer": provider.url, "clientID": "broker"}));
    let server = start(&["authentication.enable=true", "authentication.type=oidc", &config]).await;
    assert_eq!(signed_in(&server, claims("broker")).await["name"], "shop");
    assert_eq!(session(&server, claims("other")).await["authenticated"], false);
}

#[tokio::test]
async fn the_dashboard_signs_in_at_the_configured_provider() {
    let provider = identity_provider();
    let token_endpoint = WebServer::start(Value::Null);
    let server = start(&[
        &format!("api.oidc.issuer={}", provider.url),
        &format!("api.oidc.tokenOrigin={}", token_endpoint.url),
        "api.oidc.clientId=dashboard",
        "api.oidc.nameClaim=login",
        "api.oidc.groupsClaim=teams",
        "api.oidc.scopes=openid,teams",
        "api.admins=group:operators",
    ])
    .await;

    let claims = |team| json!({"iss": provider.url, "aud": "dashboard", "sub": "1", "login": "ada", "teams": [team]});
    let caller = signed_in(&server, claims("operators")).await;
    assert!(caller["name"] == "ada" && caller["admin"] == true, "{caller}");
    assert_eq!(caller["login"]["oidc"]["scope"], "openid teams");
    assert_eq!(session(&server, claims("guests")).await["admin"], false);

    let page = Rest::new(server.http()).call("GET", "/", &[("Accept", "text/html")], "").await;
    assert!(page.headers["content-security-policy"].contains(&token_endpoint.url), "{:?}", page.headers);
}

#[tokio::test]
async fn an_open_management_port_lets_remote_callers_send() {
    for (setting, status) in [("api.open=false", 403), ("api.open=true", 200)] {
        let server = start(&[setting, "api.bindAddress=127.0.0.1"]).await;
        let through_proxy = Api::of(&server).with_header("Via", "1.1 proxy");

        let response = through_proxy.call("POST", "/channels/queues/q/messages", &json!({"body": "x"})).await;
        assert_eq!(response.status, status, "{setting}");
    }
}

#[tokio::test]
async fn the_policy_is_refetched_from_its_url_and_may_match_parts_of_names() {
    let policy = |channel| json!([{"ClientID": ".*", "Channel": channel, "Events": true, "Write": true}]);
    let source = WebServer::start(policy("orders"));
    let url = format!("authorization.url={}", source.url);
    let settings = ["authorization.enable=true", &url, "authorization.autoReload=1", "authorization.legacyRegex=true"];
    let (_server, client) = connected(&settings).await;

    client.send_event(event("old-orders-2", "x")).await.unwrap();
    client.send_event(event("news", "x")).await.unwrap_err();

    source.set(policy("news"));
    wait_until("the new policy", WAIT_TIMEOUT, async || client.send_event(event("news", "x")).await.ok()).await;
}

#[tokio::test]
async fn certificates_come_from_files_or_text_and_name_their_client_as_configured() {
    let files = SecurityFiles::create(&[]);
    // A self-signed certificate is its own CA.
    let key = rcgen::KeyPair::generate().unwrap();
    let mut subject = rcgen::CertificateParams::new(["alternative".to_owned()]).unwrap();
    subject.distinguished_name.push(rcgen::DnType::CommonName, "common");
    std::fs::write(files.path("shop.pem"), subject.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(files.path("shop.key"), key.serialize_pem()).unwrap();

    let in_files = [
        format!("security.cert.filename={}", files.path("server.pem").display()),
        format!("security.key.filename={}", files.path("server.key").display()),
        format!("security.ca.filename={}", files.path("shop.pem").display()),
    ];
    let as_text = [
        format!("SECURITY_CERT_DATA={}", files.read("server.pem")),
        format!("SECURITY_KEY_DATA={}", files.read("server.key")),
        format!("SECURITY_CA_DATA={}", files.read("shop.pem")),
    ];

    for ([certificate, key, ca], naming, name) in [
        (&in_files, "security.certificateName=cn", json!("common")),
        (&as_text, "security.certificateName=dns", json!("alternative")),
        (&in_files, "security.certificatesNameClients=false", Value::Null),
    ] {
        let server = start(&[certificate, key, ca, naming]).await;
        let url = format!("https://{}/api/v1/session", server.http());
        let (_, caller) = files.curl(&["--cert", "shop.pem", "--key", "shop.key", &url]).await;
        let caller: Value = serde_json::from_str(&caller).unwrap();
        assert!(caller["authenticated"] == true && caller["name"] == name, "{naming}: {caller}");
    }
}
