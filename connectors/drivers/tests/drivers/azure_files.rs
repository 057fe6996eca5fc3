//! `azure.storage.files` against an in-test server, because Azurite has no file service. Microsoft's client checks that
//! server.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::Mutex;

use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use kubemq_connectors::Fault;
use kubemq_connectors::template::escape_path_segment;
use kubemq_drivers::targets::azure::files::KIND;
use percent_encoding::percent_decode_str;
use reqsign::hash::base64_hmac_sha256;
use serde_json::json;

use crate::clouds::{call, failure, mapped, respond, serve};
use crate::compliance::binding::{self, Store};
use crate::compliance::{self, Properties, Subject, connected, extended, fetch, message, request, subject};
use crate::servers::{installed, run};

const KEY: &str = "a2V5";

/// The share `orders` of the account `shop`.
#[derive(Default)]
struct Share {
    directories: BTreeSet<String>,
    /// The content and the metadata of each file.
    files: BTreeMap<String, (Vec<u8>, HeaderMap)>,
}

fn header<'a>(request: &'a Parts, name: &str) -> &'a str {
    request.headers.get(name).map_or("", |value| value.to_str().unwrap())
}

fn is_signed(request: &Parts) -> bool {
    let length = Some(header(request, "content-length")).filter(|length| *length != "0").unwrap_or_default();
    let mut text = format!("{}\n\n\n{length}\n\n{}\n\n\n\n\n\n\n", request.method, header(request, "content-type"));
    let names: BTreeSet<&str> = request.headers.keys().map(|name| name.as_str()).collect();
    for name in names.into_iter().filter(|name| name.starts_with("x-ms-")) {
        text.push_str(&format!("{name}:{}\n", header(request, name)));
    }
    text.push_str(&format!("/shop{}", request.uri.path()));
    text.extend(request.uri.query().map(|parameter| format!("\n{}", parameter.replace('=', ":"))));
    header(request, "authorization") == format!("SharedKey shop:{}", base64_hmac_sha256(b"key", text.as_bytes()))
}

fn error(status: u16, code: &'static str) -> Response {
    (StatusCode::from_u16(status).unwrap(), [("x-ms-error-code", code)]).into_response()
}

impl Share {
    fn respond(&mut self, request: &Parts, body: &[u8]) -> Response {
        if !is_signed(request) {
            return error(403, "AuthenticationFailed");
        }
        let path = percent_decode_str(request.uri.path()).decode_utf8().unwrap();
        let Some(path) = path.strip_prefix("/orders/") else { return error(404, "ShareNotFound") };
        if path.rsplit_once('/').is_some_and(|(parent, _)| !self.directories.contains(parent)) {
            return error(404, "ParentNotFound");
        }
        let range = header(request, "x-ms-range").strip_prefix("bytes=").and_then(|range| range.split_once('-'));
        let range =
            range.map(|(first, last)| first.parse().unwrap()..last.parse().map_or(usize::MAX, |last: usize| last + 1));
        match (request.method.as_str(), request.uri.query(), self.files.get_mut(path)) {
            ("PUT", Some("restype=directory"), _) if self.directories.contains(path) => {
                return error(409, "ResourceAlreadyExists");
            }
            ("PUT", Some("restype=directory"), _) => {
                self.directories.insert(path.to_owned());
            }
            ("PUT", None, _) if header(request, "x-ms-type") == "file" => {
                let metadata = request.headers.iter().filter(|(name, _)| name.as_str().starts_with("x-ms-meta-"));
                let metadata = metadata.map(|(name, value)| (name.clone(), value.clone())).collect();
                let zeros = vec![0; header(request, "x-ms-content-length").parse().unwrap()];
                self.files.insert(path.to_owned(), (zeros, metadata));
            }
            (_, _, None) => return error(404, "ResourceNotFound"),
            ("PUT", ..) if body.len() > 4 << 20 => return error(413, "RequestBodyTooLarge"),
            ("PUT", Some("comp=range"), Some((content, _))) if header(request, "x-ms-write") == "update" => {
                content[range.unwrap()].copy_from_slice(body);
            }
            ("GET", None, Some((content, metadata))) => {
                let Some(range) = range else { return (metadata.clone(), content.clone()).into_response() };
                let end = range.end.min(content.len());
                let served = [("content-range", format!("bytes {}-{}/{}", range.start, end - 1, content.len()))];
                let part = content[range.start..end].to_vec();
                return (StatusCode::PARTIAL_CONTENT, metadata.clone(), served, part).into_response();
            }
            ("DELETE", None, _) => {
                self.files.remove(path);
                return StatusCode::ACCEPTED.into_response();
            }
            _ => return error(400, "UnsupportedHttpVerb"),
        }
        StatusCode::CREATED.into_response()
    }
}

async fn start() -> u16 {
    let share = Mutex::new(Share::default());
    serve(move |request, body| share.lock().unwrap().respond(&request, &body)).await
}

fn account(port: u16) -> Properties {
    let login = [("storage_account", "shop"), ("storage_access_key", KEY)];
    extended(vec![("endpoint", format!("http://127.0.0.1:{port}"))], &login)
}

#[tokio::test]
async fn requests_in_kubemqs_format_work() {
    let port = start().await;
    let target = connected(&KIND, &account(port)).await;
    let url = format!("service_url=http://127.0.0.1:{port}/orders/a/b/c%20d.txt");
    respond(&*target, &format!("create {url} file_size=3"), "").await;
    assert_eq!(respond(&*target, &format!("get {url}"), "").await.data.unwrap(), "\0\0\0");
    respond(&*target, &format!(r#"upload {url} range_size=2 file_metadata={{"team":"x"}}"#), "01234").await;
    let part = respond(&*target, &format!("get {url} offset=1 count=4"), "").await;
    assert_eq!((part.data.unwrap(), part.metadata["file_metadata"].as_str()), ("1234".into(), r#"{"team":"x"}"#));
    respond(&*target, &format!("delete {url} file_name=ignored"), "").await;
    assert_eq!(failure(&*target, &format!("get {url}"), "").await.fault(), Fault::Message);

    let large = "0123456".repeat(700_000);
    respond(&*target, "upload service_url=orders file_name=a/other/large", &large).await;
    assert!(respond(&*target, "get service_url=orders file_name=a/other/large", "").await.data.unwrap() == large);
    for invalid in ["http://127.0.0.1:1/orders/a", "orders", "orders file_name=a/../b", "orders file_name=a:b"] {
        let failure = failure(&*target, &format!("upload service_url={invalid}"), "").await;
        assert_eq!(failure.fault(), Fault::Message, "{invalid}: {failure}");
    }
}

#[tokio::test]
async fn a_message_is_blamed_for_its_file_and_cannot_leave_its_directory() {
    let port = start().await;
    let deleting = mapped(account(port), "delete", &json!({"service_url": "orders", "file_name": "{body}"}));
    let failure = connected(&KIND, &deleting).await.execute(message("m", b"missing")).await.unwrap_err();
    assert_eq!(failure.fault(), Fault::Message, "{failure}");
    let url = format!("http://127.0.0.1:{port}/orders/in/{{body}}/file");
    let target = connected(&KIND, &mapped(account(port), "upload", &json!({"service_url": url}))).await;
    target.execute(message("m", b"valid")).await.unwrap();
    for name in ["..", "../other", "a/b", "a?b", "a#b"] {
        assert_eq!(target.execute(message("m", name.as_bytes())).await.unwrap_err().fault(), Fault::Message, "{name}");
    }
}

#[tokio::test]
async fn ids_of_items_and_of_split_messages_are_valid_names() {
    let port = start().await;
    let metadata = json!({"service_url": "orders", "file_name": "new/{message_id}.json"});
    let target = connected(&KIND, &mapped(account(port), "upload", &metadata)).await;
    let reader = connected(&KIND, &account(port)).await;
    let names = [("m7:1", "m7%3A1"), ("m7%3A1", "m7%253A1"), (r#"{"id":"a*"}"#, "{%22id%22%3A%22a%2A%22}")];
    for (id, _) in names {
        target.execute(message(id, id.as_bytes())).await.unwrap();
    }
    for (id, name) in names {
        let stored = respond(&*reader, &format!("get service_url=orders file_name=new/{name}.json"), "").await;
        assert_eq!(stored.data.unwrap(), id);
    }
}

#[tokio::test]
#[ignore = "waits out outages: tests/services"]
async fn passes_the_compliance_suite() {
    let port = start().await;
    let write = |bytes: &[u8]| call("upload service_url=orders file_name=a/b+ü.", bytes);
    compliance::all(&Subject {
        read: Some(|| call("get service_url=orders file_name=a/b+ü.", "")),
        bad_credentials: Some(|port| extended(account(port), &[("storage_access_key", "d3Jvbmc=")])),
        ..subject(&KIND, port, account, write, call("get service_url=orders file_name=missing", ""))
    })
    .await;
    let target = connected(&KIND, &account(port)).await;
    let properties =
        |port| mapped(account(port), "upload", &json!({"service_url": "orders", "file_name": "{body.id}"}));
    let read = async |id: &str| {
        let escape = |name: String, reserved: char| name.replace(reserved, &format!("%{:02X}", u32::from(reserved)));
        let name = "\":|<>*?".chars().fold(escape_path_segment(id), escape);
        let get = request(&[("method", "get"), ("service_url", "orders"), ("file_name", &name)], b"");
        binding::text_of(&fetch(&*target, get).await?)
    };
    binding::all(&Store { kind: &KIND, server: port, properties, rejected: None }, read, None).await;
}

#[tokio::test]
#[ignore = "needs Microsoft's client: tests/services"]
async fn microsofts_client_agrees() {
    let port = start().await;
    let target = connected(&KIND, &account(port)).await;
    let on = |method, name| {
        [("method", method), ("service_url", "orders"), ("file_name", name), ("file_metadata", r#"{"team":"x"}"#)]
    };
    target.execute(request(&on("upload", "from broker/ä+%.txt"), b"0123456789")).await.unwrap();
    let mut python = Command::new(installed("azure-files-client").join("bin/python"));
    python.args(["-c", include_str!("servers/azure_files.py"), &format!("http://127.0.0.1:{port}"), KEY]);
    tokio::task::spawn_blocking(move || run(python.env("NO_PROXY", "127.0.0.1"))).await.unwrap();
    let theirs = target.execute(request(&on("get", "from python/ö #.txt"), b"")).await.unwrap();
    assert_eq!((theirs.data.unwrap(), theirs.metadata["file_metadata"].as_str()), ("abc".into(), r#"{"team":"y"}"#));
}
