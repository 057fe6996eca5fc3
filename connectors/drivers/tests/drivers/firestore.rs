//! `gcp.firestore` against an in-test server. `google_emulators` runs the same checks against Google's emulator.

use std::collections::BTreeMap;
use std::sync::Mutex;

use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::IntoResponse as _;
use kubemq_connectors::{Fault, Request};
use kubemq_drivers::targets::gcp::firestore::KIND;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use crate::clouds::{call, failure, mapped, respond, run, send_batch, serve};
use crate::compliance::binding::{self, Store};
use crate::compliance::{self, Properties, connected, fetch, message, request, subject};

const NESTED_ARRAY: &str = r#"{"id":"rejected","text":[[1]]}"#;

/// The documents by name.
type Documents = BTreeMap<String, Value>;

fn commit(documents: &mut Documents, writes: &[Value]) -> Result<Value, (StatusCode, &'static str)> {
    let mut changed = documents.clone();
    for write in writes {
        if write.to_string().contains(r#""values":[{"arrayValue""#) {
            return Err((StatusCode::BAD_REQUEST, "INVALID_ARGUMENT"));
        }
        let previous = match write["update"]["name"].as_str() {
            Some(name) => changed.insert(name.to_owned(), write["update"].clone()),
            None => changed.remove(write["delete"].as_str().unwrap()),
        };
        if previous.is_some() && write["currentDocument"]["exists"] == false {
            return Err((StatusCode::CONFLICT, "ALREADY_EXISTS"));
        }
    }
    *documents = changed;
    Ok(json!({"commitTime": "2024-01-01T00:00:00Z"}))
}

/// Returns one document per page.
fn list(documents: &Documents, request: &Parts) -> Value {
    let prefix = format!("{}/", percent_decode_str(&request.uri.path()["/v1/".len()..]).decode_utf8_lossy());
    let index = request.uri.query().unwrap().split_once("pageToken=").map_or(0, |(_, token)| token.parse().unwrap());
    let is_child = |name: &str| name.strip_prefix(&prefix).is_some_and(|id| !id.contains('/'));
    let found = documents.iter().filter(|(name, _)| is_child(name)).nth(index);
    found.map_or(json!({}), |(_, document)| json!({"documents": [document], "nextPageToken": (index + 1).to_string()}))
}

async fn start() -> u16 {
    let documents = Mutex::new(Documents::new());
    serve(move |request, body| {
        let mut documents = documents.lock().unwrap();
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let result = match request.uri.path().rsplit_once(':') {
            Some((_, "commit")) => commit(&mut documents, body["writes"].as_array().unwrap()),
            Some((_, "batchGet")) => match documents.get(body["documents"][0].as_str().unwrap()) {
                Some(document) => Ok(json!([{"found": document}])),
                None => Ok(json!([{"missing": body["documents"][0]}])),
            },
            _ => Ok(list(&documents, &request)),
        };
        let error = |(code, status): (StatusCode, &str)| (code, json!({"error": {"status": status}}).to_string());
        result.map(|response| response.to_string()).map_err(error).into_response()
    })
    .await
}

fn project(port: u16) -> Properties {
    vec![("endpoint", format!("http://127.0.0.1:{port}")), ("project_id", "shop".into())]
}

pub async fn check_operations(port: u16) {
    let target = connected(&KIND, &project(port)).await;
    let document = r#"{"a.b":{"c":[1,"ä",{}],"d":[]},"big":9007199254740993,"float":0.25,"no":null,"yes":true}"#;
    let id = respond(&*target, "add collection=shops/7/items", document).await.metadata["item"].clone();
    let stored = respond(&*target, &format!("document_key collection=shops/7/items item={id}"), "").await;
    assert_eq!((stored.data.unwrap(), &stored.metadata["item"]), (document.into(), &id));
    respond(&*target, "add collection=shops/7/items", document).await;
    assert_eq!(run(&*target, "documents_all collection=shops/7/items", "").await.as_array().unwrap().len(), 2);
    for _ in 0..2 {
        respond(&*target, &format!("delete_document_key collection=shops/7/items item={id}"), "").await;
    }
    for line in [&format!("document_key collection=shops/7/items item={id}"), "documents_all collection=none"] {
        assert_eq!(failure(&*target, line, "").await.to_string(), "no data found for this key");
    }
    for (line, data) in [
        ("add collection=c", "[]"),
        ("add collection=c", r#"{"a":18446744073709551617}"#),
        ("add collection=c", NESTED_ARRAY),
        ("add collection=c/d", "{}"),
        ("set collection=c item=d/e/f", "{}"),
    ] {
        assert_eq!(failure(&*target, line, data).await.fault(), Fault::Message, "{line} {data}");
    }

    // A message that is delivered again adds no second document, and does not hide a new one in its batch.
    let adding = connected(&KIND, &mapped(project(port), "add", &json!({"collection": "added"}))).await;
    assert_eq!(send_batch(&*adding, &[r#"{"n":1}"#, r#"{"n":2}"#]).await, 2);
    let again: [Request; 2] = [message("m", br#"{"n":2}"#), message("m", br#"{"n":3}"#)];
    assert!(adding.execute_batch(&again).await.confirmed.is_empty());
    for request in again {
        adding.execute(request).await.unwrap();
    }
    assert_eq!(run(&*target, "documents_all collection=added", "").await.as_array().unwrap().len(), 3);
}

pub async fn check_compliance(port: u16) {
    let write =
        |bytes: &[u8]| call("set collection=c item=a", json!({"a": "x".repeat(bytes.len().min(200_000))}).to_string());
    compliance::all(&subject(&KIND, port, project, write, call("add collection=c", NESTED_ARRAY))).await;
    let target = connected(&KIND, &project(port)).await;
    let properties = |port| mapped(project(port), "set", &json!({"collection": "orders", "item": "{body.id}"}));
    let read = async |id: &str| {
        let get = request(&[("method", "document_key"), ("collection", "orders"), ("item", id)], b"");
        binding::text_of(&fetch(&*target, get).await?)
    };
    binding::all(&Store { kind: &KIND, server: port, properties, rejected: Some(NESTED_ARRAY) }, read, None).await;
}

#[tokio::test]
async fn operations_work() {
    check_operations(start().await).await;
}

#[tokio::test]
#[ignore = "waits out outages: tests/services"]
async fn passes_the_compliance_suite() {
    check_compliance(start().await).await;
}
