//! `stores.elasticsearch` against OpenSearch.

use kubemq_drivers::targets::elasticsearch::KIND;
use serde_json::{Value, json};

use crate::compliance;
use crate::compliance::binding::{self, Store};
use crate::compliance::faults::{self, Case};
use crate::compliance::{Properties, Subject, connected, extended, fetch, message, request};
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
        binding::text_of(&fetch(&*requests, get).await?)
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

#[cfg(feature = "cloud")]
#[tokio::test]
async fn the_success_of_another_service_confirms_nothing() {
    for page in ["<html>Sign in</html>", "{}"] {
        let port = crate::clouds::serve(move |_, _| axum::response::Response::new(page.into())).await;
        let settings = extended(properties(port), &[("index", "orders"), ("key", "a")]);
        let target = compliance::connect(&KIND, &settings).await.unwrap();

        let failure = target.execute(message("m", b"{}")).await.unwrap_err();
        assert!(failure.is_setup() && failure.to_string().contains("like Elasticsearch"), "{failure}");
    }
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

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn data_streams_are_written_and_a_closed_or_blocked_index_blames_no_message() {
    let server = OpenSearch::start().await;
    kubemq_listener::tls::crypto_provider().install_default().ok();
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let call = async |method: &str, path: &str, body: Value| {
        let url = format!("http://127.0.0.1:{}/{path}", server.process.port);
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let call = client.request(method.parse().unwrap(), url).header("content-type", "application/json").body(body);
        call.send().await.unwrap().error_for_status().unwrap();
    };
    let to = |index| extended(properties(server.process.port), &[("index", index), ("key", "{body.id}")]);
    let stream = connected(&KIND, &to("logs-app")).await;
    call("PUT", "_index_template/logs", json!({"index_patterns": ["logs-*"], "data_stream": {}})).await;
    let line = |id: &str| message("m", json!({"id": id, "@timestamp": "2024-06-01T12:00:00Z"}).to_string().as_bytes());
    call("PUT", "_data_stream/logs-app", Value::Null).await;
    assert_eq!(stream.execute(line("a")).await.unwrap().metadata["result"], "created");
    assert_eq!(stream.execute(line("a")).await.unwrap().metadata["result"], "noop");
    assert_eq!(stream.execute_batch(&[line("a"), line("b")]).await.confirmed.len(), 2);

    call("PUT", "items", json!({})).await;
    let close = async |is_on: bool| call("POST", if is_on { "items/_close" } else { "items/_open" }, Value::Null).await;
    faults::waits(&KIND, &to("items"), Case::Missing, close).await;
    let block = async |is_on: bool| call("PUT", "items/_settings", json!({"index.blocks.write": is_on})).await;
    faults::waits(&KIND, &to("items"), Case::Full, block).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn tombstones_delete() {
    let server = OpenSearch::start().await;
    let requests = connected(&KIND, &properties(server.process.port)).await;
    let read = async |id: &str| {
        let get = request(&[("method", "get"), ("index", "items"), ("id", id)], b"");
        binding::text_of(&fetch(&*requests, get).await?)
    };
    let keyed = extended(properties(server.process.port), &[("index", "items"), ("key", "{tags.kafka.key}")]);
    compliance::tombstones::mirrors_a_compacted_topic(&KIND, keyed, read).await;

    deletes_reach_every_index_of_an_alias(server.process.port).await;
}

async fn deletes_reach_every_index_of_an_alias(port: u16) {
    kubemq_listener::tls::crypto_provider().install_default().ok();
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let call = async |method: &str, path: &str, body: &'static str| -> Value {
        let call = client.request(method.parse().unwrap(), format!("http://127.0.0.1:{port}/{path}"));
        let response = call.header("content-type", "application/json").body(body).send().await.unwrap();
        serde_json::from_slice(&response.error_for_status().unwrap().bytes().await.unwrap()).unwrap()
    };
    let settings = [("index", "people"), ("key", "{message_id}"), ("method", "delete")];
    let deleting = connected(&KIND, &extended(properties(port), &settings)).await;

    call("PUT", "people-000001", r#"{"aliases": {"people": {"is_write_index": true, "routing": "r"}}}"#).await;
    for id in ["alone", "batched", "twice", "kept"] {
        call("PUT", &format!("people/_doc/{id}"), "{}").await;
    }
    call("POST", "people/_rollover", "{}").await;
    call("PUT", "people/_doc/twice", "{}").await;

    deleting.execute(message("alone", b"")).await.unwrap();
    let batch = ["batched", "never", "twice"].map(|id| message(id, b""));
    assert_eq!(deleting.execute_batch(&batch).await.confirmed.len(), 3);

    call("PUT", "people-000001/_settings", r#"{"index.blocks.write": true}"#).await;
    deleting.execute(message("never", b"")).await.unwrap();
    deleting.execute(message("kept", b"")).await.unwrap_err();

    call("POST", "people/_refresh", "").await;
    let found = call("POST", "people/_search", "{}").await;
    assert_eq!(json!([found["hits"]["total"]["value"], found["hits"]["hits"][0]["_id"]]), json!([1, "kept"]));
}
