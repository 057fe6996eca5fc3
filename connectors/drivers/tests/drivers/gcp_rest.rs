//! BigQuery and Cloud Functions, which have no emulator, against a stand-in that follows Google's API reference.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::http::{HeaderMap, Method, StatusCode, Uri};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use kubemq_connectors::FailureClass;
use kubemq_drivers::targets::gcp::{bigquery, functions};
use serde_json::{Value, json};

use crate::clouds::{call, listen, mapped, respond, run};
use crate::compliance::binding::{self, RunningBinding, Store};
use crate::compliance::{self, Properties, connected, extended, message, subject};

#[derive(Default)]
struct Google {
    /// The rows that were written, with their insert ids.
    rows: Vec<(Value, Value)>,
    /// The last body for each last segment of a path.
    bodies: BTreeMap<String, Value>,
    is_throttling: bool,
    tokens: usize,
}

fn error(status: u16, reason: &str) -> (u16, Value) {
    (status, json!({"error": {"code": status, "message": reason, "errors": [{"reason": reason}]}}))
}

fn claims(token: &str) -> Value {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(1).unwrap()).unwrap()).unwrap()
}

impl Google {
    fn respond(&mut self, method: &str, uri: &Uri, headers: &HeaderMap, bytes: &[u8]) -> (u16, Value) {
        let path = uri.path().split('/').skip(1).collect::<Vec<_>>();
        let body = serde_json::from_slice(bytes);
        let query: BTreeMap<_, _> = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()).collect();
        let body: Value = body.unwrap_or_default();
        let page = query.get("pageToken").map(|token| &**token);
        let origin = format!("http://{}", headers["host"].to_str().unwrap());
        let function = |name: &str| {
            let uri = (name != "on-event").then(|| format!("{origin}/run/{name}"));
            json!({"name": format!("projects/shop/locations/eu/functions/{name}"), "serviceConfig": {"uri": uri}})
        };
        self.bodies.insert(path[path.len() - 1].to_owned(), body.clone());
        let output = match (method, &path[..]) {
            ("POST", _) if self.is_throttling => return error(403, "rateLimitExceeded"),
            (_, ["bigquery", "v2", "projects", "shop", rest @ ..]) => {
                return self.big_query(method, rest, &body, page, query.get("location").is_some_and(|it| it == "EU"));
            }
            ("GET", ["v2", "projects", "shop", "locations"]) => json!({}),
            ("GET", ["v2", .., "-", "functions"]) if page.is_none() => {
                json!({"functions": [function("resize-all"), function("on-event")], "nextPageToken": "2"})
            }
            ("GET", ["v2", .., "-", "functions"]) => json!({"functions": [function("resize")]}),
            ("GET", ["v2", .., "eu", "functions", name @ ("resize" | "fails")]) => function(name),
            ("POST", ["v1", .., "on-event:call"]) => json!({"executionId": "e", "result": body["data"]}),
            ("POST", ["run", "resize"]) => bytes.len().into(),
            ("POST", ["run", "fails"]) => return (400, Value::Null),
            ("POST", ["token"]) => {
                self.tokens += 1;
                let given = claims(&form_urlencoded::parse(bytes).find(|(name, _)| name == "assertion").unwrap().1);
                assert_eq!(given["aud"], format!("{origin}/token"));
                let issued = json!({"aud": given["target_audience"], "exp": given["exp"]}).to_string();
                json!({"id_token": format!("h.{}.s", URL_SAFE_NO_PAD.encode(issued))})
            }
            ("POST", ["private"]) => match headers.get("authorization").map(|token| claims(token.to_str().unwrap())) {
                Some(token) if token["aud"] == format!("{origin}/private") => "welcome".into(),
                _ => return (401, Value::Null),
            },
            _ => return error(404, "notFound"),
        };
        (200, output)
    }

    fn big_query(
        &mut self,
        method: &str,
        path: &[&str],
        body: &Value,
        page: Option<&str>,
        is_eu: bool,
    ) -> (u16, Value) {
        let dataset = |id: &str| json!([{"datasetReference": {"projectId": "shop", "datasetId": id}}]);
        let output = match (method, path) {
            ("GET", ["datasets"]) if page.is_none() => json!({"datasets": dataset("a"), "nextPageToken": "2"}),
            ("GET", ["datasets"]) => json!({"datasets": dataset("sales")}),
            ("POST", ["datasets"] | ["datasets", "sales", "tables"]) => body.clone(),
            ("DELETE", ["datasets", "sales"] | ["datasets", "sales", "tables", "orders"]) => json!({}),
            ("GET", ["datasets", "sales", "tables", "orders"]) => self.bodies["tables"].clone(),
            ("POST", ["datasets", "sales", "tables", "orders", "insertAll"]) => {
                let rows = body["rows"].as_array().unwrap();
                let is_valid = |row: &Value| row["json"]["id"].is_string() && row["json"].get("unknown").is_none();
                if !rows.iter().all(is_valid) {
                    let reason = |row: &Value| if is_valid(row) { "stopped" } else { "invalid" };
                    let errors = rows.iter().enumerate().rev();
                    let errors =
                        errors.map(|(index, row)| json!({"index": index, "errors": [{"reason": reason(row)}]}));
                    return (200, json!({"insertErrors": errors.collect::<Value>()}));
                }
                for row in rows {
                    // Each binding of the suite has its own broker, whose sequences start again.
                    let row = (row["insertId"].clone(), row["json"].clone());
                    if !self.rows.contains(&row) {
                        self.rows.push(row);
                    }
                }
                json!({})
            }
            ("POST", ["queries"]) if body["useLegacySql"] == false => {
                let id = if body["query"] == "SLOW" { "slow" } else { "quick" };
                json!({"jobComplete": false, "jobReference": {"jobId": id, "location": "EU"}})
            }
            ("GET", ["queries", "slow"]) | ("POST", ["jobs", "slow", "cancel"]) if is_eu => {
                json!({"jobComplete": false})
            }
            ("GET", ["queries", "quick"]) if is_eu => {
                let fields = json!([
                    {"name": "n", "type": "INTEGER"},
                    {"name": "r", "type": "RECORD", "mode": "REPEATED", "fields": [{"name": "t", "type": "TIMESTAMP"}]},
                ]);
                let (row, next) = match page {
                    None => (json!([{"v": "9007199254740993"}, {"v": [{"v": {"f": [{"v": "1500000"}]}}]}]), Some("2")),
                    Some(_) => (json!([{"v": null}, {"v": []}]), None),
                };
                json!({"jobComplete": true, "schema": {"fields": fields}, "rows": [{"f": row}], "pageToken": next})
            }
            _ => return error(404, "notFound"),
        };
        (200, output)
    }
}

async fn start() -> (u16, Arc<Mutex<Google>>) {
    let google = Arc::<Mutex<Google>>::default();
    let shared = Arc::clone(&google);
    let handler = move |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| {
        let (status, output) = shared.lock().unwrap().respond(method.as_str(), &uri, &headers, &body);
        std::future::ready((StatusCode::from_u16(status).unwrap(), output.to_string()))
    };
    let port = listen(axum::Router::new().fallback(handler)).await;
    (port, google)
}

fn project(port: u16) -> Properties {
    vec![("endpoint", format!("http://127.0.0.1:{port}")), ("project_id", "shop".into())]
}

#[tokio::test]
#[ignore = "waits through outages: tests/services"]
async fn big_query_runs_requests() {
    let (port, google) = start().await;
    let target = connected(&bigquery::KIND, &project(port)).await;
    let last_body = |name: &str| google.lock().unwrap().bodies[name].clone();
    respond(&*target, "create_data_set dataset_id=sales location=EU", "").await;
    assert_eq!(run(&*target, "get_data_sets", "").await[1], json!({"ProjectID": "shop", "DatasetID": "sales"}));
    let table = "dataset_id=sales table_name=orders";
    let description = r#"{"Schema": [{"name": "r", "Type": "RECORD", "Repeated": true, "Schema": [{"Name": "id"}]}]}"#;
    respond(&*target, &format!("create_table {table}"), description).await;
    assert_eq!(last_body("tables")["schema"]["fields"][0]["mode"], "REPEATED");
    assert_eq!(run(&*target, &format!("get_table_info {table}"), "").await["Schema"][0]["Schema"][0]["Name"], "id");
    for _ in 0..2 {
        let inserted = respond(&*target, &format!("insert {table}"), r#"[{"id": "a"}, null, {"id": "a"}]"#).await;
        assert_eq!(inserted.metadata["insert_rows"], "2");
    }
    assert_eq!(google.lock().unwrap().rows.len(), 4, "equal rows are not duplicates");
    respond(&*target, &format!("delete_table {table}"), "").await;
    respond(&*target, "delete_data_set dataset_id=sales", "").await;

    let query = "SELECT @at, @ids, @message_id, @s, 'a@b'";
    let types = json!({"at": "DATE"}).to_string();
    let properties = mapped(project(port), "query", &json!({"query": query, "parameter_types": types}));
    let queries = connected(&bigquery::KIND, &properties).await;
    let mut ids = Vec::new();
    for _ in 0..2 {
        let response = queries.execute(message("m", br#"{"s": "'; --", "ids": [1, 2.5], "unused": 1}"#)).await;
        let rows = r#"[{"n":9007199254740993,"r":[{"t":"1970-01-01T00:00:01.5Z"}]},{"n":null,"r":[]}]"#;
        assert_eq!(response.unwrap().data.unwrap(), rows);
        ids.push(last_body("queries")["requestId"].clone());
    }
    let scalar = |name: &str, kind: &str, value: Option<&str>| json!({"name": name, "parameterType": {"type": kind}, "parameterValue": {"value": value}});
    let array = json!({
        "name": "ids", "parameterType": {"type": "ARRAY", "arrayType": {"type": "FLOAT64"}},
        "parameterValue": {"arrayValues": [{"value": "1"}, {"value": "2.5"}]},
    });
    let at = scalar("at", "DATE", None);
    let id = scalar("message_id", "STRING", Some("m"));
    assert_eq!(last_body("queries")["queryParameters"], json!([at, array, id, scalar("s", "STRING", Some("'; --"))]));
    assert!(ids[0] == ids[1] && last_body("queries")["query"] == query);

    let impatient = connected(&bigquery::KIND, &extended(project(port), &[("timeout_seconds", "1")])).await;
    assert!(impatient.execute(call("query query=SLOW", "")).await.unwrap_err().is_ambiguous());
    assert!(google.lock().unwrap().bodies.contains_key("cancel"));
    let write = |_: &[u8]| call("insert dataset_id=sales table_name=orders", r#"{"id": "x"}"#);
    compliance::all(&subject(&bigquery::KIND, port, project, write, call(&format!("insert {table}"), "{}"))).await;
}

#[tokio::test]
#[ignore = "waits through outages: tests/services"]
async fn big_query_inserts_messages() {
    let (port, google) = start().await;
    let properties = |port| mapped(project(port), "insert", &json!({"dataset_id": "sales", "table_name": "orders"}));
    let read = async |id: &str| {
        let google = google.lock().unwrap();
        Some(google.rows.iter().rfind(|(_, row)| row["id"] == id)?.1["text"].as_str()?.to_owned())
    };
    let rejected = Some(r#"[{"id": "partial"}, {"id": "a", "unknown": 1}]"#);
    let throttle = |is_on: bool| google.lock().unwrap().is_throttling = is_on;
    binding::all(&Store { kind: &bigquery::KIND, server: port, properties, rejected }, read, Some(&throttle)).await;
    let count = |id: &str| google.lock().unwrap().rows.iter().filter(|(_, row)| row["id"] == id).count();
    assert_eq!([count("partial"), count("silent")], [0, 3], "a retry after a lost response writes no duplicate");
}

#[tokio::test]
#[ignore = "waits through outages: tests/services"]
async fn functions_are_found_and_called() {
    let (port, google) = start().await;
    let target = connected(&functions::KIND, &project(port)).await;
    for line in ["name=resize", "name=resize location=eu"] {
        assert_eq!(respond(&*target, line, "abc").await.metadata["result"], "3");
    }
    assert_eq!(respond(&*target, "name=on-event", "abc").await.data.unwrap(), "abc");
    assert_eq!(target.execute(call("name=size", "")).await.unwrap_err().class(), FailureClass::Retryable);

    let key = json!({
        "type": "service_account", "client_email": "a@example.com", "token_uri": format!("http://127.0.0.1:{port}/token"),
        "private_key": include_str!("../../../../server/security/src/fixtures/rsa.key.pem"),
    });
    let url = vec![("url", format!("http://127.0.0.1:{port}/private?a=b"))];
    let anonymous = connected(&functions::KIND, &url).await;
    assert_eq!(anonymous.execute(message("m", b"")).await.unwrap_err().class(), FailureClass::Unavailable);
    let private = connected(&functions::KIND, &extended(url, &[("credentials", &key.to_string())])).await;
    assert_eq!(private.execute(message("m", b"")).await.unwrap().metadata["result"], "\"welcome\"");
    assert_eq!(google.lock().unwrap().tokens, 1);

    let ids = binding::HOSTILE_IDS.iter().chain(&["fails", "resize"]);
    let messages: Vec<String> = ids.map(|id| binding::body(id, 0)).collect();
    let properties = extended(project(port), &[("name", "{body.id}"), ("location", "eu")]);
    let binding = RunningBinding::start(&functions::KIND, &properties, &messages).await;
    binding.drained().await;
    assert_eq!(binding.dead_letters(), messages[..messages.len() - 1]);
    binding.stop().await;
    let write = |bytes: &[u8]| call("name=resize location=eu", bytes);
    compliance::all(&subject(&functions::KIND, port, project, write, call("name=fails location=eu", ""))).await;
}
