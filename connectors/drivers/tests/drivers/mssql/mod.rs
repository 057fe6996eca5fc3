//! `stores.mssql` against a stand-in. These tests show what the driver sends, not that SQL Server accepts it.

mod stand_in;
mod tds;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_connectors::{FailureClass, Response};
use kubemq_drivers::targets::sql::{AZURE_SQL, MSSQL};
use serde_json::{Value, json};

use self::stand_in::{PASSWORD, StandIn};
use self::tds::Cell;
use crate::clouds::{call, respond, send_batch};
use crate::compliance::binding::{self, Store};
use crate::compliance::faults::{self, Case};
use crate::compliance::{self, Properties, Subject, TlsProperties, connected, extended, message, request, subject};

fn with_options(port: u16, options: &str) -> Properties {
    vec![("connection", format!("server=127.0.0.1,{port};user id=app;password='{PASSWORD}';database=shop;{options}"))]
}

fn plain(port: u16) -> Properties {
    with_options(port, "encrypt=disable")
}

fn blob(response: &Response) -> Vec<u8> {
    let rows: Value = serde_json::from_slice(response.data.as_ref().unwrap()).unwrap();
    assert_eq!(rows, json!([{"blob": rows[0]["blob"], "none": null}]));
    STANDARD.decode(rows[0]["blob"].as_str().unwrap()).unwrap()
}

#[tokio::test]
#[ignore = "takes long: tests/services"]
async fn passes_the_compliance_suite() {
    let write = |bytes: &[u8]| {
        let parameters = json!({"blob": STANDARD.encode(bytes)}).to_string();
        request(&[("method", "exec"), ("parameters", &parameters)], b"UPDATE blobs SET blob = :blob")
    };
    compliance::all(&Subject {
        read: Some(|| call("query", "SELECT blob FROM blobs")),
        bytes: blob,
        bad_credentials: Some(|port| with_options(port, "encrypt=disable;password=wrong-password")),
        ..subject(&MSSQL, StandIn::start().port, plain, write, call("query", "THROW 50000 16"))
    })
    .await;
}

#[tokio::test]
#[ignore = "takes long: tests/services"]
async fn passes_the_binding_suite() {
    let server = StandIn::start();
    let properties = |port| extended(plain(port), &[("table", "items"), ("key", "id")]);
    let store =
        Store { kind: &MSSQL, server: server.port, properties, rejected: Some(r#"{"id":"a","text":"too long"}"#) };
    let read = async |id: &str| server.state.lock().items.get(id).cloned();
    binding::all(&store, read, Some(&|is_read_only| server.state.lock().write_error = is_read_only.then_some(3906)))
        .await;
    for (case, number) in [(Case::Denied, 229), (Case::Missing, 208), (Case::Full, 8655)] {
        let set_fault = async |is_on: bool| server.state.lock().write_error = is_on.then_some(number);
        faults::waits(&MSSQL, &properties(server.port), case, set_fault).await;
    }
}

#[tokio::test]
async fn table_is_written_within_the_limit_for_parameters() {
    let server = StandIn::start();
    let settings = [("table", "items"), ("key", "id"), ("ignore_fields", "serial")];
    let items = connected(&MSSQL, &extended(plain(server.port), &settings)).await;
    assert_eq!(send_batch(&*items, &[r#"{"id":"a","text":"1","serial":1}"#, r#"{"id":"b","text":"2"}"#]).await, 2);
    assert_eq!(
        server.take_log(),
        ["MERGE items WITH (HOLDLOCK) AS t USING (VALUES (@P1, @P2),(@P3, @P4)) AS s ([id], [text]) \
          ON t.[id] = CAST(s.[id] AS varchar(8000)) AND t.[id] = s.[id] WHEN MATCHED THEN UPDATE SET [text] = s.[text] \
          WHEN NOT MATCHED THEN INSERT ([id], [text]) VALUES (s.[id], s.[text])"]
    );
    let columns = [("table", "items"), ("columns", r#"{"serial":"body.n"}"#)];
    send_batch(&*connected(&MSSQL, &extended(plain(server.port), &columns)).await, &[r#"{"n":1}"#]).await;
    assert_eq!(server.take_log(), ["SET IDENTITY_INSERT items ON; INSERT INTO items ([serial]) VALUES (@P1)"]);
    let wide = connected(&MSSQL, &extended(plain(server.port), &[("table", "wide")])).await;
    let row = Value::Object((0..10).map(|index| (format!("c{index}"), json!(index))).collect()).to_string();
    assert_eq!(send_batch(&*wide, &[row.as_str(); 500]).await, 500);
    assert_eq!(server.state.lock().log.iter().map(|(_, values)| values.len()).collect::<Vec<_>>(), [2090, 2090, 820]);
}

#[tokio::test]
async fn statement_gets_typed_parameters_and_a_missing_table_is_an_outage() {
    let server = StandIn::start();
    let with = async |statement| connected(&MSSQL, &extended(plain(server.port), &[("statement", statement)])).await;
    let body = br#"{"n":9007199254740993}"#;
    let response = with("INSERT INTO files VALUES (:body, :body.n)").await.execute(message("m", body)).await.unwrap();
    assert_eq!((response.metadata["rows_affected"].as_str(), response.data), ("1", None));
    assert_eq!(server.state.lock().log[0].1, [Cell::Bytes(body.to_vec()), Cell::BigInt(9_007_199_254_740_993)]);
    let failure = with("INSERT INTO missing VALUES (:body)").await.execute(message("m", body)).await.unwrap_err();
    assert_eq!(failure.class(), FailureClass::Unavailable, "{failure}");

    let procedure = with("EXEC note :body").await;
    let logins = server.state.lock().logins.len();
    for _ in 0..3 {
        procedure.execute(message("m", body)).await.unwrap();
    }
    assert_eq!(server.state.lock().logins.len(), logins, "a procedure does not cost its connection");
}

#[tokio::test]
async fn deadlock_is_retried_and_the_isolation_level_ends_with_its_transaction() {
    let server = StandIn::start();
    server.state.lock().deadlocks = 1;
    respond(
        &*connected(&MSSQL, &plain(server.port)).await,
        "transaction isolation_level=serializable",
        "UPDATE contended",
    )
    .await;
    let begin = "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; BEGIN TRANSACTION";
    let reset = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED";
    let update = "UPDATE contended";
    let rollback = "IF @@TRANCOUNT > 0 ROLLBACK";
    assert_eq!(server.take_log(), [begin, update, rollback, reset, rollback, begin, update, "COMMIT", reset]);
}

#[tokio::test]
async fn timeout_cancels_and_only_an_outage_costs_the_connection() {
    let server = StandIn::start();
    let target = connected(&MSSQL, &extended(plain(server.port), &[("timeout_seconds", "2")])).await;
    let logins = server.state.lock().logins.len();
    let failure = async |sql| target.execute(call("query", sql)).await.unwrap_err();
    assert!(failure("WAITFOR DELAY '01:00'").await.is_ambiguous());
    assert_eq!(server.take_log(), ["canceled", "IF @@TRANCOUNT > 0 ROLLBACK"]);
    assert_eq!(failure("THROW 245 16").await.class(), FailureClass::Permanent);
    assert_eq!(failure("THROW 40501 20").await.class(), FailureClass::Unavailable);
    assert_eq!(server.state.lock().logins.len(), logins);
    target.probe().await.unwrap();
    assert_eq!(server.state.lock().logins.len(), logins + 1);
}

#[tokio::test]
async fn connection_is_encrypted_and_follows_a_redirect() {
    let gateway = StandIn::start();
    let node = StandIn::start();
    gateway.state.lock().redirect = Some(node.port);
    connected(&AZURE_SQL, &with_options(gateway.port, "TrustServerCertificate=true")).await;
    assert_eq!(node.state.lock().logins.pop(), Some(("localhost\\node7".to_owned(), true)));

    let untrusting = with_options(node.port, "");
    let failure = compliance::connect(&MSSQL, &untrusting).await.unwrap().probe().await.unwrap_err();
    assert!(failure.to_string().contains("set `ca_cert`"), "{failure}");

    let trusting = extended(untrusting.clone(), &[("ca_cert", &node.ca)]);
    compliance::certificates_are_checked(&AZURE_SQL, &TlsProperties { trusting: trusting.clone(), untrusting }).await;

    // The certificate is verified for the new host, without its instance, until the limit for redirects is reached.
    node.state.lock().redirect = Some(node.port);
    let failure = compliance::connect(&AZURE_SQL, &trusting).await.unwrap().probe().await.unwrap_err();
    assert!(failure.to_string().ends_with("redirects the login in a loop"), "{failure}");
}

#[tokio::test]
async fn tombstone_is_a_delete_by_key() {
    let server = StandIn::start();
    let settings = [("table", "items"), ("key", "id"), ("delete_on_tombstone", "true")];
    let binding = binding::RunningBinding::start(&MSSQL, &extended(plain(server.port), &settings), &[]).await;
    binding.memory.put("in", "", &[("kafka.key", "a"), ("kafka.tombstone", "true")]);
    binding.drained().await;
    assert_eq!(server.state.lock().log[0].1, [Cell::from("a")]);
    assert_eq!(server.take_log(), ["DELETE FROM items WHERE [id] = CAST(@P1 AS varchar(8000)) AND [id] = @P1"]);
    binding.stop().await;
}
