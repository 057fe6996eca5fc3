//! `stores.cassandra` and `aws.keyspaces` against Cassandra, which is started once because that takes long.

use kubemq_connectors::{Batching, FailureClass, Request, Target};
use kubemq_drivers::targets::cassandra::{KEYSPACES, KIND};
use serde_json::{Value, json};

use crate::clouds::{call, respond, run, send_batch};
use crate::compliance::binding::{self, RunningBinding, Store};
use crate::compliance::faults::{self, Case};
use crate::compliance::{
    self, Properties, Subject, TlsProperties, connect, connected, extended, fetch, message, request, subject,
};
use crate::servers::cassandra::Cassandra;

fn node(port: u16) -> Properties {
    let address = vec![("hosts", "127.0.0.1".into()), ("port", port.to_string())];
    extended(address, &[("username", "cassandra"), ("password", "cassandra")])
}

fn with_table(port: u16) -> Properties {
    extended(node(port), &[("default_keyspace", "shop"), ("default_table", "blobs")])
}

fn with_parameters(method: &str, cql: &str, parameters: &Value) -> Request {
    request(&[("method", method), ("parameters", &parameters.to_string())], cql.as_bytes())
}

const INSERT: &str = "INSERT INTO shop.items (id, text, n) VALUES (:body.id, :body.text, :body.n)";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_compliance_suite() {
    let server = Cassandra::start().await;
    let port = server.process.port;
    let admin = connected(&KIND, &extended(with_table(port), &[("connect_timeout_seconds", "30")])).await;
    let admin = &*admin;
    respond(admin, "exec", "CREATE TABLE shop.items (id text PRIMARY KEY, text text, n int)").await;
    let conditional = respond(admin, "exec", "UPDATE shop.items SET n = 1 WHERE id = 'none' IF EXISTS").await;
    assert!(conditional.unapplied_reason().is_some());
    Box::pin(types_are_exact(admin)).await;
    Box::pin(rows_come_in_pages(admin, port)).await;
    Box::pin(only_null_deletes_a_value(admin, port)).await;
    Box::pin(missing_table_is_an_outage_and_counters_count_once(admin, port)).await;
    Box::pin(keyspaces_signs_its_login_and_verifies_the_name(admin, &server)).await;

    Box::pin(compliance::all(&Subject {
        read: Some(|| call("get key=a", "")),
        bad_credentials: Some(|port| extended(with_table(port), &[("password", "wrong-password")])),
        ..subject(
            &KIND,
            port,
            with_table,
            |bytes| call("set key=a", bytes),
            call("get key=a keyspace=shop table=none", ""),
        )
    }))
    .await;

    let read_value =
        async |id: &str| binding::text_of(&fetch(&*admin, request(&[("method", "get"), ("key", id)], b"")).await?);
    let keys = extended(with_table(port), &[("key", "{body.id}"), ("ttl", "10m")]);
    binding::only_bad_messages_fail_and_order_is_kept(&KIND, &keys, Some(r#"{"id":""}"#), &read_value).await;
    binding::message_text_never_becomes_syntax(&KIND, &keys, &read_value).await;
    let ttl = run(admin, "query", "SELECT ttl(value) AS ttl FROM shop.blobs WHERE key = 'canary'").await;
    assert!((1..=600).contains(&ttl[0]["ttl"].as_i64().unwrap()), "{ttl}");

    let read = async |id: &str| {
        let query = with_parameters("query", "SELECT text FROM shop.items WHERE id = :id", &json!({"id": id}));
        let rows: Value = serde_json::from_slice(&fetch(&*admin, query).await?).ok()?;
        Some(rows[0]["text"].as_str()?.to_owned())
    };
    let lack_replicas = |is_short: bool| {
        let factor = if is_short { 3 } else { 1 };
        let alter = format!(
            "ALTER KEYSPACE shop WITH replication = {{'class': 'SimpleStrategy', 'replication_factor': {factor}}}"
        );
        tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(respond(admin, "exec", &alter)));
    };
    let properties = |port| extended(node(port), &[("statement", INSERT)]);
    let store = Store { kind: &KIND, server: port, properties, rejected: Some(r#"{"id":"a","n":2147483648}"#) };
    Box::pin(binding::all(&store, read, Some(&lack_replicas))).await;

    let statement = [("statement", "INSERT INTO shop.later (id) VALUES (:body.id)")];
    let drop_table = async |is_on| {
        let cql =
            if is_on { "DROP TABLE IF EXISTS shop.later" } else { "CREATE TABLE shop.later (id text PRIMARY KEY)" };
        respond(admin, "exec", cql).await;
    };
    Box::pin(faults::waits(&KIND, &extended(node(port), &statement), Case::Missing, drop_table)).await;
}

async fn types_are_exact(admin: &dyn Target) {
    let columns = [
        ("int", "1"),
        ("bigint", "-9223372036854775808"),
        ("varint", "-123456789012345678901234567890"),
        ("decimal", "12345678901234567890.10"),
        ("double", "0.1"),
        ("float", r#""NaN""#),
        ("boolean", "true"),
        ("text", r#""'ä\u0000""#),
        ("timestamp", r#""1969-12-31T23:59:59.999Z""#),
        ("date", r#""1900-02-28""#),
        ("time", r#""23:59:59.123456789""#),
        ("duration", r#""14mo2d3ns""#),
        ("inet", r#""::1""#),
        ("uuid", r#""550e8400-e29b-41d4-a716-446655440000""#),
        ("timeuuid", r#""50554d6e-29bb-11e5-b345-feff819cdc9f""#),
        ("list<frozen<set<smallint>>>", "[[1,2],[]]"),
        ("map<int, text>", r#"{"1":"a"}"#),
        ("tuple<tinyint, ascii>", r#"[null,"a"]"#),
        ("frozen<point>", r#"{"x":1,"y":null}"#),
        ("vector<float, 2>", "[1.5,2]"),
        ("text", "null"),
    ];
    let each = |piece: &dyn Fn(usize, &str, &str) -> String| {
        columns
            .iter()
            .enumerate()
            .map(|(index, (typ, json))| piece(index + 10, typ, json))
            .collect::<Vec<_>>()
            .join(",")
    };
    respond(admin, "exec", "CREATE TYPE shop.point (x int, y int)").await;
    let definitions = each(&|index, typ, _| format!("c{index} {typ}"));
    respond(admin, "exec", &format!("CREATE TABLE shop.types ({definitions}, PRIMARY KEY (c10))")).await;
    let names = each(&|index, _, _| format!("c{index}"));
    let placeholders = each(&|index, _, _| format!(":c{index}"));
    let row = format!("{{{}}}", each(&|index, _, json| format!("\"c{index}\":{json}")));
    let insert = format!("INSERT INTO shop.types ({names}) VALUES ({placeholders})");
    admin.execute(request(&[("method", "exec"), ("parameters", &row)], insert.as_bytes())).await.unwrap();
    assert_eq!(respond(admin, "query", "SELECT * FROM shop.types").await.data.unwrap(), format!("[{row}]"));
    // The server's own rendering shows that an error in writing is not undone by one in reading.
    let own = run(admin, "query", "SELECT JSON c12, c13, c18, c19, c20, c21 FROM shop.types").await;
    assert_eq!(
        own[0]["[json]"],
        concat!(
            r#"{"c12": -123456789012345678901234567890, "c13": 12345678901234567890.10, "#,
            r#""c18": "1969-12-31 23:59:59.999Z", "c19": "1900-02-28", "c20": "23:59:59.123456789", "#,
            r#""c21": "1y2mo2d3ns"}"#
        )
    );
    let rounded = with_parameters("exec", "INSERT INTO shop.types (c10) VALUES (:a)", &json!({"a": 1.5}));
    assert_eq!(
        admin.execute(rounded).await.unwrap_err().to_string(),
        "the value for `c10` is invalid: it does not fit the type int"
    );
}

async fn rows_come_in_pages(admin: &dyn Target, port: u16) {
    let writer = connected(&KIND, &extended(node(port), &[("statement", "INSERT INTO shop.items JSON :body")])).await;
    let bodies: Vec<String> = (0..1100).map(|number| json!({"id": format!("page-{number}")}).to_string()).collect();
    assert_eq!(send_batch(&*writer, &bodies.iter().map(String::as_str).collect::<Vec<_>>()).await, 1100);
    let count = |rows: Value| rows.as_array().unwrap().len();
    assert_eq!(count(run(admin, "query", "SELECT id FROM shop.items").await), 1100);
    let token = respond(admin, "query page_size=700", "SELECT id FROM shop.items").await.metadata["next_token"].clone();
    let last = respond(admin, &format!("query page_size=700 next_token={token}"), "SELECT id FROM shop.items").await;
    assert_eq!(
        (count(serde_json::from_slice(&last.data.unwrap()).unwrap()), last.metadata.get("next_token")),
        (400, None)
    );

    respond(admin, "set key=b", "x").await;
    let select = |key: &str| format!("SELECT * FROM shop.blobs WHERE key = '{key}'");
    assert_eq!(respond(admin, "query consistency=eventual", &select("b")).await.data.unwrap(), "x");
    assert_eq!(run(admin, "query format=json", &select("b")).await, json!([{"key": "b", "value": "eA=="}]));
    respond(admin, "delete key=b", "").await;
    assert_eq!(admin.execute(call("query", select("b"))).await.unwrap_err().to_string(), "no results for this query");
    assert_eq!(admin.execute(call("exec", "USE system")).await.unwrap_err().class(), FailureClass::Permanent);
}

async fn only_null_deletes_a_value(admin: &dyn Target, port: u16) {
    let target = connected(&KIND, &extended(node(port), &[("statement", INSERT)])).await;
    assert_eq!(send_batch(&*target, &[r#"{"id":"part","text":"a","n":1}"#, r#"{"id":"part","n":null}"#]).await, 2);
    let rows = run(admin, "query", "SELECT text, n FROM shop.items WHERE id = 'part'").await;
    assert_eq!(rows, json!([{"text": "a", "n": null}]));
}

async fn missing_table_is_an_outage_and_counters_count_once(admin: &dyn Target, port: u16) {
    let counting = extended(node(port), &[("statement", "UPDATE shop.counts SET n = n + :body.n WHERE id = 1")]);
    let target = connected(&KIND, &counting).await;
    let class = async || target.execute(message("m", br#"{"n":1}"#)).await.err().map(|failure| failure.class());
    assert_eq!((target.batching(), class().await), (Batching::NONE, Some(FailureClass::Unavailable)));
    respond(admin, "exec", "CREATE TABLE shop.counts (id int PRIMARY KEY, n counter)").await;
    let binding =
        RunningBinding::start(&KIND, &counting, &[r#"{"n":1}"#, r#"{"n":"x"}"#, r#"{"n":10}"#].map(String::from)).await;
    binding.drained().await;
    binding.stop().await;
    assert_eq!(class().await, None);
    assert_eq!(run(admin, "query", "SELECT n FROM shop.counts").await, json!([{"n": 12}]));
    respond(admin, "exec", "DROP TABLE shop.counts").await;
    assert_eq!(class().await, Some(FailureClass::Unavailable), "the statement is still cached");
}

async fn keyspaces_signs_its_login_and_verifies_the_name(admin: &dyn Target, server: &Cassandra) {
    let port = server.process.port;
    let ca = ("ca_cert", server.ca.as_str());
    let encrypted =
        TlsProperties { trusting: extended(node(port), &[ca]), untrusting: extended(node(port), &[("tls", "true")]) };
    compliance::certificates_are_checked(&KIND, &encrypted).await;
    connected(&KEYSPACES, &encrypted.trusting).await;

    let keys = [ca, ("region", "eu-west-1"), ("aws_key", "test"), ("aws_secret_key", "secret"), ("statement", INSERT)];
    let signed = extended(vec![("hosts", format!("127.0.0.1:{port}")), ("server_name", "localhost".into())], &keys);
    let target = connected(&KEYSPACES, &signed).await;
    let bodies = [r#"{"id":"k1","n":1}"#, r#"{"id":"k2","n":1}"#, r#"{"id":"k1","n":2}"#];
    assert_eq!(send_batch(&*target, &bodies).await, 2, "a batch ends before a partition is repeated");
    assert_eq!(run(admin, "query", "SELECT n FROM shop.items WHERE id = 'k1'").await, json!([{"n": 1}]));
    for (wrong, reason) in
        [(("aws_secret_key", "wrong-password"), "signature"), (("server_name", "other"), "certificate")]
    {
        let failure =
            connect(&KEYSPACES, &extended(signed.clone(), &[wrong])).await.unwrap().probe().await.unwrap_err();
        assert!(failure.class() == FailureClass::Unavailable && failure.to_string().contains(reason), "{failure}");
    }
}
