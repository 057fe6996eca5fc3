//! `gcp.firebase` against the Auth emulator, firebase-server, and in-test servers for push messages and signing keys.

use std::sync::{Arc, Mutex};

use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kubemq_connectors::Fault;
use kubemq_connectors::template::escape_path_segment;
use kubemq_drivers::targets::gcp::firebase::KIND;
use reqsign::time::Timestamp;
use ring::signature::{RsaKeyPair, RsaPublicKeyComponents};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::{Value, json};

use crate::clouds::{call, failure, mapped, respond, run, serve};
use crate::compliance::binding::{self, Store};
use crate::compliance::{self, Properties, connect, connected, extended, fetch, message, request, subject};
use crate::servers::clouds::Emulator;

const KEY: &str = include_str!("../../../../server/security/src/fixtures/rsa.key.pem");

fn project(port: u16, switch: &'static str) -> Properties {
    let url = format!("http://127.0.0.1:{port}");
    extended(Vec::new(), &[("project_id", "shop"), ("endpoint", &url), ("db_url", &url), (switch, "true")])
}

fn database(port: u16) -> Properties {
    project(port, "db_client")
}

#[tokio::test]
#[ignore = "needs a stand-in: tests/services"]
async fn the_database_passes_the_compliance_suite() {
    let server = Emulator::firebase_database().await;
    let port = server.port;
    let target = connected(&KIND, &database(port)).await;
    respond(&*target, "set_db ref_path=/shops child_ref=7", r#"{"a": 1, "b": {"c": "ä"}}"#).await;
    respond(&*target, "update_db ref_path=shops/7", r#"{"b/d": true}"#).await;
    respond(&*target, "delete_db ref_path=shops/7 child_ref=a", "").await;
    assert_eq!(run(&*target, "get_db ref_path=shops/7", "").await, json!({"b": {"c": "ä", "d": true}}));
    assert_eq!(run(&*target, "get_db ref_path=none", "").await, Value::Null);
    for (line, data) in
        [("set_db ref_path=a.b", "1"), ("set_db ref_path=a", "9007199254740993"), ("update_db ref_path=a", "1")]
    {
        assert_eq!(failure(&*target, line, data).await.fault(), Fault::Message, "{line} {data}");
    }

    let write = |_: &[u8]| call("set_db ref_path=a", "1");
    compliance::all(&subject(&KIND, port, database, write, call("set_db ref_path=a", "{"))).await;
    let properties = |port| mapped(database(port), "set_db", &json!({"ref_path": "orders", "child_ref": "{body.id}"}));
    let read = async |id: &str| {
        let get = request(&[("method", "get_db"), ("ref_path", &format!("orders/{}", escape_path_segment(id)))], b"");
        binding::text_of(&fetch(&*target, get).await?)
    };
    let rejected = Some(r#"{"id":"id-1","text":{".sv":"timestamp"}}"#);
    binding::all(&Store { kind: &KIND, server: port, properties, rejected }, read, None).await;
}

#[tokio::test]
#[ignore = "needs an emulator: tests/services"]
async fn users_pass_the_compliance_suite() {
    let emulator = Emulator::firebase_auth().await;
    let auth = |port| project(port, "auth_client");
    let target = connected(&KIND, &auth(emulator.port)).await;
    let user = r#"{"local_id": "u", "email": "u@example.com", "password": "secret", "phone_number": "+15555550100",
        "display_name": "Ü", "email_verified": "true"}"#;
    let created = run(&*target, "create_user", user).await;
    assert_eq!(json!([created["rawId"], created["displayName"], created["EmailVerified"]]), json!(["u", "Ü", true]));
    for by in ["by_uid uid=u", "by_email email=u@example.com", "by_phone phone=+15555550100"] {
        assert_eq!(run(&*target, &format!("retrieve_user retrieve_by={by}"), "").await, created);
    }
    let change = r#"{"display_name": "", "phone_number": "", "disabled": true, "custom_claims": {"admin": true}}"#;
    let changed = run(&*target, "update_user uid=u", change).await;
    let shown = ["displayName", "phoneNumber", "Disabled", "CustomClaims"].map(|name| &changed[name]);
    assert_eq!(json!(shown), json!([null, null, true, {"admin": true}]));
    for (line, data) in [
        ("create_user", user),
        ("create_user", r#"{"email": "u@example.com"}"#),
        ("create_user", r#"{"email": "invalid"}"#),
        ("create_user", r#"{"email": "v@example.com", "password": "weak"}"#),
        ("create_user", r#"{"phone_number": "invalid"}"#),
        ("create_user", r#"{"emial": "v@example.com"}"#),
        ("update_user uid=none", "{}"),
        ("delete_user uid=none", ""),
        ("retrieve_user retrieve_by=by_uid uid=none", ""),
    ] {
        let failure = failure(&*target, line, data).await;
        assert_eq!(failure.fault(), Fault::Message, "{line} {data}: {failure}");
    }
    for id in ["v", "w"] {
        respond(&*target, "create_user", &json!({"local_id": id}).to_string()).await;
    }
    let listed = run(&*target, "list_users", "").await;
    assert!(listed.as_array().unwrap().len() == 3 && !listed.to_string().contains("secret"), "{listed}");
    respond(&*target, "delete_user uid=v", "").await;
    assert_eq!(run(&*target, "delete_multiple_users", r#"["w"]"#).await["SuccessCount"], 1);
    assert_eq!(run(&*target, "list_users", "").await.as_array().unwrap().len(), 1);
    let write = |_: &[u8]| call("update_user uid=u", r#"{"disabled": false}"#);
    compliance::all(&subject(&KIND, emulator.port, auth, write, call("delete_user uid=none", ""))).await;
}

#[tokio::test]
async fn errors_about_users_are_classified() {
    for (code, expected) in [
        ("PASSWORD_DOES_NOT_MEET_REQUIREMENTS : Missing password requirements", Fault::Message),
        ("INVALID_NEW_EMAIL", Fault::Message),
        ("PROJECT_DISABLED", Fault::Setup),
    ] {
        let error = json!({"error": {"message": code}}).to_string();
        let port = serve(move |_, _| (StatusCode::BAD_REQUEST, error.clone()).into_response()).await;
        let target = connect(&KIND, &project(port, "auth_client")).await.unwrap();
        assert_eq!(failure(&*target, "update_user uid=u", "{}").await.fault(), expected, "{code}");
    }
}

fn public_key() -> RsaPublicKeyComponents<Vec<u8>> {
    let key = PrivateKeyDer::from_pem_slice(KEY.as_bytes()).unwrap();
    RsaKeyPair::from_pkcs8(key.secret_der())
        .or_else(|_| RsaKeyPair::from_der(key.secret_der()))
        .unwrap()
        .public()
        .into()
}

#[tokio::test]
async fn only_a_valid_id_token_is_accepted() {
    let fetches = Arc::new(Mutex::new(0));
    let counter = Arc::clone(&fetches);
    let port = serve(move |request, _| {
        assert_eq!(
            request.uri.path(),
            "/www.googleapis.com/service_accounts/v1/jwk/securetoken@system.gserviceaccount.com"
        );
        *counter.lock().unwrap() += 1;
        let RsaPublicKeyComponents { n, e } = public_key();
        json!({"keys": [{"kid": "k", "n": URL_SAFE_NO_PAD.encode(n), "e": URL_SAFE_NO_PAD.encode(e)}]})
            .to_string()
            .into_response()
    })
    .await;
    let target = connect(&KIND, &project(port, "auth_client")).await.unwrap();
    let now = Timestamp::now().as_second();
    let sign = |key: &str, name: &str, value: Value| {
        let issuer = "https://securetoken.google.com/shop";
        let mut claims = json!({"iss": issuer, "aud": "shop", "sub": "u", "iat": now, "exp": now + 600});
        claims[name] = value;
        reqsign::jwt::encode_rs256_pem(&json!({"alg": "RS256", "kid": key}), &claims, KEY.as_bytes()).unwrap()
    };
    let valid = sign("k", "admin", false.into());
    assert_eq!(run(&*target, &format!("verify_token token_id={valid}"), "").await["uid"], "u");
    let parts: Vec<&str> = valid.split('.').collect();
    let other = sign("k", "admin", true.into());
    for invalid in [
        format!("{}.{}", other.rsplit_once('.').unwrap().0, parts[2]),
        format!("{}.{}.", URL_SAFE_NO_PAD.encode(r#"{"alg":"none","kid":"k"}"#), parts[1]),
        sign("unknown", "admin", false.into()),
        sign("k", "aud", "other".into()),
        sign("k", "iss", "https://securetoken.google.com/other".into()),
        sign("k", "exp", (now - 600).into()),
        sign("k", "exp", Value::Null),
        sign("k", "iat", (now + 6000).into()),
        sign("k", "sub", "".into()),
        "text".to_owned(),
    ] {
        assert_eq!(failure(&*target, &format!("verify_token token_id={invalid}"), "").await.fault(), Fault::Message);
    }
    assert!(*fetches.lock().unwrap() <= 2, "the keys are cached");
}

#[tokio::test]
async fn a_custom_token_is_signed_with_the_service_account() {
    let account = json!({
        "type": "service_account", "client_email": "a@example.com", "private_key": KEY,
        "token_uri": "https://127.0.0.1:1",
    });
    let properties = extended(project(1, "auth_client"), &[("credentials", &account.to_string())]);
    let target = connect(&KIND, &properties).await.unwrap();
    let token = run(&*target, "custom_token token_id=u", r#"{"admin": true}"#).await;
    let (signed, signature) = token.as_str().unwrap().rsplit_once('.').unwrap();
    let signature = URL_SAFE_NO_PAD.decode(signature).unwrap();
    public_key().verify(&ring::signature::RSA_PKCS1_2048_8192_SHA256, signed.as_bytes(), &signature).unwrap();
    let claims: Value =
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(signed.split_once('.').unwrap().1).unwrap()).unwrap();
    assert_eq!(json!([claims["iss"], claims["uid"], claims["claims"]]), json!(["a@example.com", "u", {"admin": true}]));
    for data in ["{}", r#"{"aud": "a"}"#, "[]"] {
        assert_eq!(failure(&*target, "custom_token token_id=u", data).await.fault(), Fault::Message, "{data}");
    }
    let disabled = failure(&*target, "get_db ref_path=a", "").await;
    assert_eq!(disabled.to_string(), "db client is not enabled; set `db_client: true`");
    let keyless = connect(&KIND, &project(1, "auth_client")).await.unwrap();
    assert_eq!(failure(&*keyless, "custom_token token_id=u", "").await.fault(), Fault::Setup);
    assert!(connect(&KIND, &mapped(project(1, "auth_client"), "send_message", &json!({}))).await.is_err());
}

/// Starts a stand-in for Cloud Messaging, and returns its port and the messages that it got. It rejects the tokens
/// `gone`, `foreign` and `quota`, and the token `busy` the first time.
async fn messaging() -> (u16, Arc<Mutex<Vec<Value>>>) {
    let received = Arc::new(Mutex::new(Vec::new()));
    let shared = Arc::clone(&received);
    let port = serve(move |request, body| {
        assert_eq!(request.uri.path(), "/fcm.googleapis.com/v1/projects/shop/messages:send");
        let body: Value = serde_json::from_slice(&body).unwrap();
        let mut received = shared.lock().unwrap();
        let is_first = !received.contains(&body["message"]);
        received.extend((body["validate_only"] == false).then(|| body["message"].clone()));
        let error =
            |status, code| (status, json!({"error": {"details": [{"errorCode": code}]}}).to_string()).into_response();
        match body["message"]["token"].as_str() {
            Some("gone") => error(StatusCode::NOT_FOUND, "UNREGISTERED"),
            Some("foreign") => error(StatusCode::FORBIDDEN, "SENDER_ID_MISMATCH"),
            Some("quota") => error(StatusCode::TOO_MANY_REQUESTS, "QUOTA_EXCEEDED"),
            Some("busy") if is_first => error(StatusCode::SERVICE_UNAVAILABLE, "UNAVAILABLE"),
            _ => json!({"name": format!("m{}", received.len())}).to_string().into_response(),
        }
    })
    .await;
    (port, received)
}

/// Returns the settings for that stand-in, with a service account whose tokens come from an in-test server.
async fn messaging_project(port: u16) -> Properties {
    let token = r#"{"access_token": "t", "token_type": "Bearer", "expires_in": 3600}"#;
    let issuer = serve(move |_, _| token.into_response()).await;
    let account = json!({
        "type": "service_account", "client_email": "a@example.com", "private_key": KEY,
        "token_uri": format!("http://127.0.0.1:{issuer}/token"),
    });

    extended(project(port, "messaging_client"), &[("credentials", &account.to_string())])
}

#[tokio::test]
async fn an_exceeded_push_quota_asks_for_a_backoff_of_a_minute() {
    let properties = messaging_project(messaging().await.0).await;

    for (method, body) in
        [("send_message", r#"{"token": "quota"}"#), ("send_multi", r#"{"tokens": ["a", "busy", "quota"]}"#)]
    {
        let target = connected(&KIND, &mapped(properties.clone(), method, &json!({}))).await;
        let failure = target.execute(message("m", body.as_bytes())).await.unwrap_err();
        assert_eq!(failure.retry_after().map(|delay| delay.as_secs()), Some(60), "{method}");
    }
}

#[tokio::test]
async fn push_messages_are_merged_and_reach_each_token_once() {
    let (port, received) = messaging().await;
    let defaults = r#"{"topic": "news", "notification": {"title": "a", "body": "b"}}"#;
    let properties = extended(messaging_project(port).await, &[("defaultmsg", defaults)]);
    let target = connected(&KIND, &properties).await;
    assert_eq!(run(&*target, "send_message", r#"{"Token": "t", "Notification": {"body": "c"}}"#).await, "m1");
    respond(&*target, "send_message", "").await;
    let expected = [json!({"token": "t", "notification": {"title": "a", "body": "c"}}), defaults.parse().unwrap()];
    assert_eq!(std::mem::take(&mut *received.lock().unwrap()), expected);
    assert_eq!(failure(&*target, "send_message", r#"{"token": "gone"}"#).await.fault(), Fault::Message);
    let counts = respond(&*target, "send_multi", r#"{"Tokens": ["a", "gone", "b"]}"#).await.metadata;
    assert_eq!([&counts["SuccessCount"], &counts["FailureCount"]], ["2", "1"]);

    received.lock().unwrap().clear();
    let target = connected(&KIND, &mapped(properties, "send_multi", &json!({}))).await;
    let stored = message("m", br#"{"tokens": ["a", "gone", "foreign", "busy"]}"#);
    assert_eq!(target.execute(stored.clone()).await.unwrap_err().fault(), Fault::Availability);
    let delivered = target.execute(stored).await.unwrap();
    assert_eq!(delivered.metadata["FailureCount"], "2");
    assert!(delivered.unapplied_reason().is_some());

    let undeliverable = message("n", br#"{"tokens": ["gone"]}"#);
    assert_eq!(target.execute(undeliverable).await.unwrap_err().fault(), Fault::Message);
    let count = |token: &str| received.lock().unwrap().iter().filter(|message| message["token"] == token).count();
    assert_eq!(["a", "busy"].map(count), [1, 2]);
}

#[tokio::test]
#[ignore = "waits out outages: tests/services"]
async fn push_messages_pass_the_compliance_suite() {
    let write = |_: &[u8]| call("send_message", r#"{"topic": "news"}"#);
    let properties = |port| project(port, "messaging_client");
    let mut subject =
        subject(&KIND, messaging().await.0, properties, write, call("send_message", r#"{"token": "gone"}"#));
    subject.prepare.push(write(b""));
    compliance::all(&subject).await;
}
