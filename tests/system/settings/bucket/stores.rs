//! Guarantee: backups reach a bucket that differs from a plain one at Amazon, and a check explains what one lacks.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_tests::api::Api;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::secured::SecurityFiles;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Options, Server, wait_until};
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use super::store::{Request, Response, Store};
use crate::bucket::offload;
use crate::settings::web_server::tls_acceptor;

const KEYS: [&str; 3] = ["bucket.url=s3://acme/shop", "KUBEMQ_BUCKET_KEY=key", "KUBEMQ_BUCKET_SECRET=secret"];

/// Starts a node that makes a backup. Returns `None` if this build has no clients for the services.
async fn start(endpoint: &str, credentials: &[&str], settings: &[&str]) -> Option<Server> {
    let endpoint = format!("bucket.endpoint={endpoint}");
    let all = [&[endpoint.as_str(), "backup.interval=1h"], credentials, settings].concat();

    match Server::try_start(Options::of(&all)).await {
        Ok(server) => Some(server),
        Err(failure) => {
            assert!(failure.output.contains("--features cloud-buckets"), "{}", failure.output);
            None
        }
    }
}

async fn wait_for_backup(server: &Server) {
    server.wait_for_metric("kubemq_scheduled_backup_bytes", |bytes| bytes > 0.0).await;
}

async fn check(server: &Server, exit_code: i32) -> String {
    printed(&kubemq(&["bucket", "check", "--management", &server.http()]).await, exit_code)
}

fn denied() -> Response {
    Response::error(403, "AccessDenied")
}

/// Object Lock, a policy that requires a KMS key, a key that is limited to its prefix, and only virtual hosts.
fn strict_rule(request: &Request) -> Option<Response> {
    if request.header("host") != Some("acme.store.test") || request.header("user-agent").is_none() {
        return Some(Response::error(403, "SecondLevelDomainForbidden"));
    }
    if request.method != "PUT" {
        return (request.method == "GET" && !request.key.is_empty() && !request.exists).then(denied);
    }

    if request.header("x-amz-server-side-encryption-aws-kms-key-id") != Some("alias/backups") {
        return Some(denied());
    }
    let checksum = STANDARD.encode(digest(&SHA256, &request.body));
    (request.header("x-amz-checksum-sha256") != Some(checksum.as_str())).then(|| Response::error(400, "InvalidRequest"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_locked_and_encrypted_bucket_at_a_virtual_host_gets_backups() {
    let store = Store::start(strict_rule);
    let proxy = format!("HTTP_PROXY={}", store.url);
    let settings = ["bucket.virtualHosted=true", "bucket.kmsKey=alias/backups", &proxy, "NO_PROXY=localhost"];
    let Some(server) = start("http://store.test", &KEYS, &settings).await else { return };

    wait_for_backup(&server).await;
    assert!(check(&server, 0).await.contains("large upload"));
    assert!(store.names("shop/checks/").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_with_a_retention_policy_stays_in_use_after_restarts() {
    let store = Store::start(|request| {
        (request.method != "GET" && request.exists).then(|| Response::error(403, "RetentionPolicyNotMet"))
    });
    let settings = ["backup.interval=off", "store.packAfter=1s", "store.offloadAfter=1s", "bucket.deleteDelay=0"];
    let Some(mut server) = start(&store.url, &KEYS, &settings).await else { return };
    Api::of(&server).get_when("/bucket", |status| status["owned"] == true).await;

    for markers in 2..=4 {
        server.stop().await;
        server.restart().await;
        Api::of(&server).get_when("/bucket", |status| status["owned"] == true).await;
        assert!(store.names("shop/owner").len() >= markers);
    }

    offload(&server, "log").await;
    assert!(check(&server, 0).await.contains("retention policy"));

    // The object is deleted once the policy allows it.
    let attempts = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&attempts);
    store.set_rule(move |request| {
        let is_protected = request.method == "DELETE" && counted.fetch_add(1, Ordering::Relaxed) == 0;
        is_protected.then(|| Response::error(403, "RetentionPolicyNotMet"))
    });
    Api::of(&server).call("DELETE", "/channels/events_store/log", &Value::Null).await;
    wait_until("the deletion", WAIT_TIMEOUT, async || store.names("shop/events/").is_empty().then_some(())).await;

    assert_eq!(attempts.load(Ordering::Relaxed), 2);
    assert!(!server.log().contains("RetentionPolicyNotMet"), "{}", server.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_variable_for_another_store_redirects_nothing() {
    let own = Store::start(|_| None);
    let other = Store::start(|_| None);
    let metadata = format!("AWS_METADATA_ENDPOINT={}", own.url);
    let role = [KEYS[0], "bucket.useRole=true", "AWS_ACCESS_KEY_ID=key", "AWS_SECRET_ACCESS_KEY=secret", &metadata];
    let variable = format!("AWS_ENDPOINT_URL_S3={}", other.url);
    let Some(server) = start(&own.url, &role, &[&variable, "AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true"]).await else {
        return;
    };

    wait_for_backup(&server).await;
    assert!(!own.names("shop/backups/").is_empty() && other.names("").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_ca_verifies_only_the_bucket() {
    let files = SecurityFiles::create(&[]);
    let store = Store::with_tls(tls_acceptor(&files));
    let Some(untrusting) = start(&store.url, &KEYS, &[]).await else { return };
    untrusting.wait_for_log("for a private CA, set bucket.caFile").await;

    let ca = format!("bucket.caFile={}", files.path("ca.pem").display());
    let table = format!("routing.url={}/routes", store.url);
    let server = start(&store.url, &KEYS, &[&ca, "routing.enable=true", &table]).await.unwrap();
    wait_for_backup(&server).await;
    check(&server, 0).await;

    // The routing table comes from the same server.
    server.wait_for_log("cannot read the routing table").await;
    assert!(server.log().contains("certificate"), "{}", server.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_federated_identity_signs_in_to_google() {
    let tokens = Store::start(|request| {
        let body = String::from_utf8_lossy(&request.body);
        Some(match request.key.as_str() {
            "subject" if request.header("metadata") == Some("True") => Response::new(200, r#"{"token": "outside"}"#),
            "exchange" if body.split('&').any(|pair| pair == "subject_token=outside") => {
                Response::new(200, r#"{"access_token": "federated", "expires_in": 3600}"#)
            }
            "impersonate" if request.header("authorization") == Some("Bearer federated") => {
                Response::new(200, r#"{"accessToken": "impersonated", "expireTime": "2100-01-01T00:00:00Z"}"#)
            }
            _ => denied(),
        })
    });
    let url = |step: &str| format!("{}/v1/{step}", tokens.url);
    let directory = tempfile::tempdir().unwrap();
    let token_file = directory.path().join("token");
    std::fs::write(&token_file, "outside\n").unwrap();

    let format = json!({"type": "json", "subject_token_field_name": "token"});
    let from_url = json!({"url": url("subject"), "headers": {"Metadata": "True"}, "format": format});
    for (source, impersonation, bearer) in [
        (json!({"file": token_file}), None, "Bearer federated"),
        (from_url, Some(url("impersonate")), "Bearer impersonated"),
    ] {
        let account = json!({
            "type": "external_account",
            "audience": "//iam.googleapis.com/projects/1/locations/global/workloadIdentityPools/p/providers/k",
            "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
            "token_url": url("exchange"),
            "service_account_impersonation_url": impersonation,
            "credential_source": source,
        });
        let file = directory.path().join("account.json");
        std::fs::write(&file, account.to_string()).unwrap();

        let store = Store::start(move |request| (request.header("authorization") != Some(bearer)).then(denied));
        let variable = format!("GOOGLE_APPLICATION_CREDENTIALS={}", file.display());
        let metadata = ["HOST", "IP"].map(|name| tokens.url.replace("http://", &format!("GCE_METADATA_{name}=")));
        let role = ["bucket.url=gs://acme/shop", "bucket.useRole=true", &variable, &metadata[0], &metadata[1]];
        let Some(server) = start(&store.url, &role, &[]).await else { return };
        wait_for_backup(&server).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_explains_the_operation_that_fails() {
    type Fault = fn(&Request) -> Option<Response>;
    let store = Store::start(|_| None);
    let Some(server) = start(&store.url, &KEYS, &[]).await else { return };
    wait_for_backup(&server).await;

    let faults: [(Fault, &str); 5] = [
        (|request| (request.method == "PUT").then(denied), "set bucket.kmsKey"),
        (|request| request.key.is_empty().then(denied), "to list the prefix"),
        (|request| (request.method == "PUT" && request.exists).then(denied), "to replace objects"),
        (|request| (request.body.len() > 1 << 20).then(|| Response::new(413, "")), "size limits"),
        (|request| (request.method == "DELETE").then(denied), "to delete objects"),
    ];
    for (fault, advice) in faults {
        assert!(store.names("shop/checks/").is_empty(), "before {advice}");
        store.set_rule(fault);

        let output = check(&server, 1).await;
        assert!(output.contains(advice), "{output}");
    }
}
