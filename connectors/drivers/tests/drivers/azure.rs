//! The Azure Storage kinds against Azurite, which checks signatures.

use std::sync::atomic::{AtomicU16, Ordering};

use kubemq_connectors::template::escape_path_segment;
use kubemq_connectors::{FailureClass, Request};
use kubemq_drivers::targets::azure::{blob, queue};
use reqsign::hash::{base64_decode, base64_hmac_sha256};
use serde_json::json;

use crate::clouds::{self, call, mapped, respond, run, send_batch};
use crate::compliance::binding::{self, Store};
use crate::compliance::{self, Properties, Subject, connected, extended, fetch, request, subject};
use crate::servers::clouds::Emulator;

const ACCOUNT: &str = Emulator::AZURE_ACCOUNT;

/// The port in the latest properties. A request for a blob must name the same one.
static BLOB_PORT: AtomicU16 = AtomicU16::new(0);

fn account(port: u16) -> Properties {
    let login = [("storage_account", ACCOUNT), ("storage_access_key", Emulator::AZURE_KEY)];
    extended(vec![("endpoint", format!("http://127.0.0.1:{port}/{ACCOUNT}"))], &login)
}

fn wrong_key(port: u16) -> Properties {
    extended(account(port), &[("storage_access_key", "d3Jvbmc=")])
}

fn container(port: u16) -> String {
    format!("http://127.0.0.1:{port}/{ACCOUNT}/orders")
}

fn on_blob(line: &str, data: &[u8]) -> Request {
    call(&format!("{line} service_url={}", container(BLOB_PORT.load(Ordering::Relaxed))), data)
}

async fn create_container(port: u16) {
    let date = reqsign::time::Timestamp::now().format_http_date();
    let headers = format!("x-ms-date:{date}\nx-ms-version:2021-12-02");
    let text = format!("PUT{}{headers}\n/{ACCOUNT}/{ACCOUNT}/orders\nrestype:container", "\n".repeat(12));
    let signature = base64_hmac_sha256(&base64_decode(Emulator::AZURE_KEY).unwrap(), text.as_bytes());
    let request = clouds::client().put(format!("{}?restype=container", container(port))).header("x-ms-date", date);
    let request = request
        .header("x-ms-version", "2021-12-02")
        .header("authorization", format!("SharedKey {ACCOUNT}:{signature}"));
    request.send().await.unwrap().error_for_status().unwrap();
}

#[tokio::test]
#[ignore = "needs an emulator: tests/services"]
async fn blobs_work() {
    let azurite = Emulator::azure("blob").await;
    let port = azurite.port;
    create_container(port).await;
    let tracked = |port: u16| {
        BLOB_PORT.store(port, Ordering::Relaxed);
        account(port)
    };
    let target = connected(&blob::KIND, &tracked(port)).await;
    target.execute(on_blob(r#"upload file_name=a blob_metadata={"team":"x"}"#, b"01234")).await.unwrap();
    let part = target.execute(on_blob("get file_name=a offset=1 count=2", b"")).await.unwrap();
    assert_eq!((part.data.unwrap(), part.metadata["blob_metadata"].as_str()), ("12".into(), r#"{"team":"x"}"#));
    target.execute(on_blob("delete file_name=a delete_snapshots_option_type=include", b"")).await.unwrap();
    for other in
        [container(1), format!("http://127.0.0.1:{port}/{ACCOUNT}2/orders"), format!("{}?a=b", container(port))]
    {
        let failure = target.execute(call(&format!("get file_name=a service_url={other}"), "")).await.unwrap_err();
        assert_eq!(failure.class(), FailureClass::Permanent, "{other}: {failure}");
    }

    let write = |bytes: &[u8]| on_blob("upload file_name=a/b+ü", bytes);
    let subject = subject(&blob::KIND, port, tracked, write, on_blob("get file_name=a", b""));
    let read: fn() -> Request = || on_blob("get file_name=a/b+ü", b"");
    compliance::all(&Subject { read: Some(read), bad_credentials: Some(wrong_key), ..subject }).await;
    let properties =
        |port| mapped(account(port), "upload", &json!({"service_url": container(port), "file_name": "{body.id}"}));
    let read = async |id: &str| {
        let url = container(port);
        let name = escape_path_segment(id);
        let get = request(&[("method", "get"), ("service_url", &url), ("file_name", &name)], b"");
        binding::text_of(&fetch(&*target, get).await?)
    };
    binding::all(&Store { kind: &blob::KIND, server: port, properties, rejected: None }, read, None).await;
}

#[tokio::test]
#[ignore = "needs an emulator: tests/services"]
async fn queues_work() {
    let azurite = Emulator::azure("queue").await;
    let port = azurite.port;
    let target = connected(&queue::KIND, &account(azurite.port)).await;
    respond(&*target, r#"create queue_name=orders queue_metadata={"team":"x"}"#, "").await;
    assert_eq!(run(&*target, "peek queue_name=orders", "").await, json!([]));
    respond(&*target, "push queue_name=orders", r#""first""#).await;
    respond(&*target, "push queue_name=orders visibility_timeout=600000", r#""hidden""#).await;
    let sender = connected(&queue::KIND, &mapped(account(port), "push", &json!({"queue_name": "{channel}"}))).await;
    let text = "</MessageText> &amp; ä\n\"x\"";
    assert_eq!(send_batch(&*sender, &[text]).await, 1);
    for line in ["peek queue_name=orders", "pop queue_name=orders"] {
        let messages = run(&*target, line, "").await;
        assert_eq!(json!([messages[0]["Text"], messages[1]["Text"], messages[2]]), json!(["first", text, null]));
        assert!(messages[0]["InsertionTime"].is_string(), "{messages}");
    }
    assert_eq!(respond(&*target, "get_messages_count queue_name=orders", "").await.metadata["count"], "1");
    let write = |_: &[u8]| call("push queue_name=orders", r#""x""#);
    let subject = subject(&queue::KIND, port, account, write, call("peek queue_name=missing", ""));
    compliance::all(&Subject { bad_credentials: Some(wrong_key), ..subject }).await;
    respond(&*target, "delete queue_name=orders", "").await;
}
