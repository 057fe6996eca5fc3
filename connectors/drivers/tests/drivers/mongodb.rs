//! `stores.mongodb` against FerretDB and MongoDB.

use ::mongodb::bson::{Document, doc};
use kubemq_connectors::{Fault, Response};
use kubemq_drivers::targets::mongodb::KIND;
use serde_json::{Value, json};

use crate::compliance;
use crate::compliance::binding::{self, RunningBinding, Store};
use crate::compliance::faults::{self, Case};
use crate::compliance::{Properties, Subject, TlsProperties, connected, extended, fetch, message, request, subject};
use crate::servers::mongodb::{Mongodb, start_mongod};

fn properties(port: u16) -> Properties {
    [("host", format!("127.0.0.1:{port}")), ("database", "store".into()), ("collection", "orders".into())].into()
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_compliance_suite() {
    let server = Mongodb::start().await;
    let write = |bytes: &[u8]| request(&[("method", "set_by_key"), ("key", "a")], bytes);
    let rejected = request(&[("method", "find"), ("filter", r#"{"a":{"$nonsense":1}}"#)], b"");
    compliance::all(&Subject {
        read: Some(|| request(&[("method", "get_by_key"), ("key", "a")], b"")),
        ..subject(&KIND, server.process.port, properties, write, rejected)
    })
    .await;
    let tls =
        TlsProperties::new(extended(properties(server.tls_port), &[("params", "?tls=true")]), &server.certificates.ca);
    compliance::certificates_are_checked(&KIND, &tls).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn operations_match_kubemq() {
    let server = Mongodb::start().await;
    let target = connected(&KIND, &properties(server.process.port)).await;
    let run = async |metadata: &[(&str, &str)], data: &str| -> Response {
        target.execute(request(metadata, data.as_bytes())).await.unwrap_or_else(|error| panic!("{metadata:?}: {error}"))
    };
    let json =
        |response: Response| serde_json::from_slice::<Value>(&response.data.expect("the response has data")).unwrap();
    let id = json(run(&[("method", "insert")], r#"{"n":1}"#).await);
    let filter = json!({"_id": {"$oid": id}}).to_string();
    assert_eq!(json(run(&[("method", "find"), ("filter", &filter)], "").await), json!({"_id": id, "n": 1}));
    let ids = json(run(&[("method", "insert_many")], r#"[{"_id":"b","n":2},{"_id":"c","n":2}]"#).await);
    assert_eq!(ids, json!(["b", "c"]));
    let two = ("filter", r#"{"n":2}"#);
    assert_eq!(json(run(&[("method", "find_many"), two], "").await).as_array().unwrap().len(), 2);
    let updated = run(&[("method", "update_many"), two], r#"{"x":true}"#).await;
    assert_eq!(updated.metadata["modified_count"], "2");
    assert_eq!(updated.unapplied_reason(), None);
    assert_eq!(json(updated), Value::Null);
    let unmatched = run(&[("method", "update"), ("filter", r#"{"_id":"d"}"#)], r#"{"n":3}"#).await;
    assert!(unmatched.unapplied_reason().is_some());
    let upsert = [("method", "update"), ("filter", r#"{"_id":"d"}"#), ("set_upsert", "true")];
    assert_eq!(json(run(&upsert, r#"{"n":3}"#).await), json!("d"));
    let pipeline = r#"[{"$match":{"n":2}},{"$count":"found"}]"#;
    assert_eq!(json(run(&[("method", "aggregate")], pipeline).await), json!([{"found":2}]));
    let distinct = [("method", "distinct"), ("field_name", "n"), ("filter", r#"{"x":true}"#)];
    assert_eq!(json(run(&distinct, "").await), json!([2]));
    assert_eq!(run(&[("method", "delete"), two], "").await.metadata["deleted_count"], "1");
    assert_eq!(run(&[("method", "delete_many"), two], "").await.metadata["deleted_count"], "1");
    run(&[("method", "delete_by_key"), ("key", "d")], "").await;
    assert_eq!(json(run(&[("method", "find_many"), ("filter", "{}")], "").await).as_array().unwrap().len(), 1);
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn each_message_becomes_a_document() {
    let server = Mongodb::start().await;
    let with = |method: &str| {
        let more = [("key", "{message_id}".to_owned()), ("method", method.to_owned())];
        properties(server.process.port).into_iter().chain(more).collect::<Properties>()
    };
    let set = connected(&KIND, &with("set")).await;
    for _ in 0..2 {
        set.execute(message("m1", br#"{"total":5}"#)).await.unwrap();
    }
    set.execute(message("m2", b"plain")).await.unwrap();
    let get = connected(&KIND, &with("get")).await;
    assert_eq!(get.execute(message("m1", b"")).await.unwrap().data.unwrap(), r#"{"_id":"m1","total":5}"#);
    assert_eq!(get.execute(message("m2", b"")).await.unwrap().data.unwrap(), "plain");
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_binding_suite() {
    let server = Mongodb::start().await;
    let requests = connected(&KIND, &properties(server.process.port)).await;
    let store = Store {
        kind: &KIND,
        server: server.process.port,
        properties: |port| extended(properties(port), &[("key", "{body.id}")]),
        rejected: Some(r#"{"$set":{"text":"an update"},"id":"id-1"}"#),
    };
    let read = async |id: &str| {
        binding::text_of(&fetch(&*requests, request(&[("method", "get_by_key"), ("key", id)], b"")).await?)
    };
    binding::all(&store, read, None).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn write_that_times_out_is_canceled() {
    let (server, _folder) = start_mongod(&[]).await;
    let patient = connected(&KIND, &properties(server.port)).await;
    patient.execute(request(&[("method", "insert")], br#"{"_id":"a","n":18446744073709551615}"#)).await.unwrap();
    let slow = |milliseconds: u32| json!({"$where": format!("sleep({milliseconds}) || true")}).to_string();
    let hasty = connected(&KIND, &extended(properties(server.port), &[("timeout_seconds", "1")])).await;
    hasty.execute(request(&[("method", "update"), ("filter", &slow(4000))], br#"{"n":0}"#)).await.unwrap_err();
    // This read ends after the update would have.
    patient.execute(request(&[("method", "find"), ("filter", &slow(4000))], b"")).await.unwrap();
    let found = patient.execute(request(&[("method", "find"), ("filter", "{}")], b"")).await.unwrap();
    assert_eq!(found.data.unwrap(), r#"{"_id":"a","n":{"$numberDecimal":"18446744073709551615"}}"#);
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn own_ids_keep_their_types_and_only_bad_documents_fail() {
    let (server, _folder) = start_mongod(&[]).await;
    let requests = connected(&KIND, &properties(server.port)).await;
    let oid = json!({"$oid": "65a1b2c3d4e5f60718293a4b"});
    let old = json!([{"_id": 7, "v": 1}, {"_id": oid, "v": 1}]).to_string();
    requests.execute(request(&[("method", "insert_many")], old.as_bytes())).await.unwrap();
    let bodies = [
        json!({"_id": 7, "v": 2}),
        json!({"_id": 8, "a\0": 1}),
        json!({"_id": 8, "at": {"$date": "2024-06-01"}}),
        json!({"_id": {"$ne": null}}),
        json!({"_id": 8, "large": "x".repeat(17 << 20)}),
        json!({"_id": oid, "v": 2}),
    ];
    let keyed = extended(properties(server.port), &[("key", "{body._id}")]);
    let binding = RunningBinding::start(&KIND, &keyed, &bodies.map(|body| body.to_string())).await;
    binding.drained().await;
    assert_eq!(binding.dead_letters().len(), 4);
    let found = requests.execute(request(&[("method", "find_many"), ("filter", "{}")], b"")).await.unwrap();
    assert_eq!(found.data.unwrap(), r#"[{"_id":7,"v":2},{"_id":"65a1b2c3d4e5f60718293a4b","v":2}]"#);
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn login_beside_an_address_counts_and_set_up_faults_cost_no_message() {
    let (server, _folder) = start_mongod(&["--auth"]).await;
    let client = async |login: &str| {
        ::mongodb::Client::with_uri_str(format!("mongodb://{login}127.0.0.1:{}", server.port)).await.unwrap()
    };
    let root = doc! { "createUser": "root", "pwd": "root", "roles": ["root"] };
    client("").await.database("admin").run_command(root).await.unwrap();
    let store = client("root:root@").await.database("store");
    let run = async |command: Document| drop(store.run_command(command).await.unwrap());
    run(doc! { "createUser": "app", "pwd": "p@ss", "roles": ["readWrite"] }).await;
    let with = |options: &str, password| {
        let host = vec![("host", format!("mongodb://127.0.0.1:{}/store{options}", server.port))];
        let login = extended(host, &[("username", "app"), ("password", password)]);
        extended(login, &[("database", "store"), ("collection", "orders"), ("key", "{body.id}")])
    };
    let fault = async |settings| {
        let target = compliance::connect(&KIND, &settings).await.unwrap();
        target.execute(message("m", br#"{"id":1}"#)).await.unwrap_err().fault()
    };
    assert_eq!(fault(with("", "wrong")).await, Fault::Setup);
    assert_eq!(fault(with("?w=2", "p@ss")).await, Fault::Unknown, "a standalone server has no second copy");

    let deny =
        async |is_on| run(doc! { "updateUser": "app", "roles": [if is_on { "read" } else { "readWrite" }] }).await;
    faults::waits(&KIND, &with("", "p@ss"), Case::Denied, deny).await;
    let replace_with_view = async |is_on| {
        run(doc! { "drop": "orders" }).await;
        if is_on {
            run(doc! { "create": "orders", "viewOn": "other", "pipeline": [] }).await;
        }
    };
    faults::waits(&KIND, &with("", "p@ss"), Case::Missing, replace_with_view).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn tombstones_delete() {
    let (server, _folder) = start_mongod(&[]).await;
    let requests = connected(&KIND, &properties(server.port)).await;
    let read = async |id: &str| {
        let data = fetch(&*requests, request(&[("method", "get_by_key"), ("key", id)], b"")).await?;
        Some(binding::text_of(&data).unwrap_or_default())
    };
    let keyed = extended(properties(server.port), &[("key", "{tags.kafka.key}")]);
    compliance::tombstones::mirrors_a_compacted_topic(&KIND, keyed, read).await;
}
