//! `stores.elasticsearch` against OpenSearch.

use kubemq_drivers::targets::elasticsearch::KIND;
use serde_json::{Value, json};

use crate::compliance;
use crate::compliance::binding::{self, Store};
use crate::compliance::{Properties, Subject, connected, extended, message, request};
use crate::servers;
use crate::servers::opensearch::OpenSearch;

fn properties(port: u16) -> Properties {
    vec![("urls", format!("http://127.0.0.1:{port}"))]
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_compliance_suite() {
    let server = OpenSearch::start().await;
    let port = server.process.port;
    compliance::all(&Subject {
        kind: &KIND,
        server: port,
        properties,
        bad_credentials: None,
        prepare: vec![request(
            &[("method", "index.create"), ("index", "bytes")],
            br#"{"mappings":{"properties":{"data":{"type":"binary"}}}}"#,
        )],
        write: |bytes| {
            use base64::Engine as _;
            let text = base64::engine::general_purpose::STANDARD.encode(bytes);
            request(
                &[("method", "set"), ("index", "bytes"), ("id", "a/b")],
                json!({"data": text}).to_string().as_bytes(),
            )
        },
        read: Some(|| request(&[("method", "get"), ("index", "bytes"), ("id", "a/b")], b"")),
        bytes: |response| {
            use base64::Engine as _;
            let document: Value =
                serde_json::from_slice(response.data.as_ref().expect("a document")).expect("the document is JSON");
            base64::engine::general_purpose::STANDARD
                .decode(document["data"].as_str().expect("a string"))
                .expect("valid base64")
        },
        rejected: request(&[("method", "get"), ("index", "bytes"), ("id", "missing")], b""),
    })
    .await;

    let target = connected(&KIND, &properties(port)).await;
    let run = async |method: &str| target.execute(request(&[("method", method), ("index", "orders")], b"")).await;
    assert_eq!(run("index.exists").await.unwrap().metadata["exists"], "false");
    assert_eq!(run("index.create").await.unwrap().metadata["acknowledged"], "true");
    assert!(run("index.create").await.unwrap_err().to_string().contains("already exists"));
    assert_eq!(run("index.exists").await.unwrap().metadata["exists"], "true");

    // The first node is down.
    let urls = format!("http://127.0.0.1:{}, http://127.0.0.1:{port}", servers::free_port());
    let binding = vec![("urls", urls), ("index", "{channel}".into()), ("key", "{message_id}".into())];
    let per_message = connected(&KIND, &binding).await;
    for result in ["created", "updated"] {
        assert_eq!(per_message.execute(message("m1", br#"{"total":5}"#)).await.unwrap().metadata["result"], result);
    }
    assert_eq!(run("index.delete").await.unwrap().metadata["acknowledged"], "true");
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_binding_suite() {
    let server = OpenSearch::start().await;
    let requests = connected(&KIND, &properties(server.process.port)).await;
    let mappings = br#"{"mappings":{"properties":{"count":{"type":"integer"}}}}"#;
    requests.execute(request(&[("method", "index.create"), ("index", "items")], mappings)).await.unwrap();
    let store = Store {
        kind: &KIND,
        server: server.process.port,
        properties: |port| extended(properties(port), &[("index", "items"), ("key", "{body.id}")]),
        rejected: Some(r#"{"id":"x","count":"many"}"#),
    };
    let read = async |id: &str| {
        let get = request(&[("method", "get"), ("index", "items"), ("id", id)], b"");
        binding::text_of(&requests.execute(get).await.ok()?.data?)
    };
    binding::all(&store, &read, None).await;

    let delete = connected(&KIND, &extended((store.properties)(store.server), &[("method", "delete")])).await;
    let deletion = |id: &str| message("m", binding::body(id, 0).as_bytes());
    for _ in 0..2 {
        delete.execute(deletion("..\n")).await.unwrap();
        assert_eq!(delete.execute_batch(&[deletion("id-1"), deletion("id-2")]).await.confirmed.len(), 2);
    }
    assert_eq!([read("id-1").await.is_some(), read("canary").await.is_some()], [false, true]);
}

#[tokio::test]
async fn message_cannot_name_several_indexes_or_an_api() {
    let settings = extended(properties(servers::free_port()), &[("index", "{body}"), ("key", "a")]);
    let target = compliance::connect(&KIND, &settings).await.unwrap();
    for index in ["", "..", "*", "a,b", "_all", ".security", "other:a", "<a-{now}>", "a\n"] {
        let failure = target.execute(message("m", index.as_bytes())).await.unwrap_err();
        assert_eq!(failure.class(), kubemq_connectors::FailureClass::Permanent, "{index:?}: {failure}");
    }
}
