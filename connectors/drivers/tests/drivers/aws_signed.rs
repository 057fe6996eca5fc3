//! The AWS kinds that have no emulator, against stand-ins that demand the right signature.

use std::time::Duration;

use axum::http::{HeaderMap, Method, StatusCode, Uri};
use bytes::Bytes;
use kubemq_connectors::{FailureClass, Target, TargetKind};
use kubemq_drivers::targets::aws::elasticsearch;
use kubemq_drivers::targets::sql::{MYSQL, POSTGRES, RDS_MYSQL, RDS_POSTGRES};
use reqsign::hash::{hex_hmac_sha256, hex_sha256, hmac_sha256};
use reqsign::time::Timestamp;
use serde_json::json;

use crate::clouds::{call, listen, respond, run, send_batch};
use crate::compliance::{self, Properties, connected, extended, subject};
use crate::servers::mysql::Mysql;
use crate::servers::postgres::Postgres;

const KEYS: &[(&str, &str)] = &[("region", "us-east-1"), ("aws_key", "key"), ("aws_secret_key", "secret")];

fn signature(service: &str, time: &str, canonical_request: &str) -> String {
    let scope = format!("{}/us-east-1/{service}/aws4_request", &time[..8]);
    let key = scope.split('/').fold(b"AWS4secret".to_vec(), |key, part| hmac_sha256(&key, part.as_bytes()));
    let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", hex_sha256(canonical_request.as_bytes()));
    hex_hmac_sha256(&key, text.as_bytes())
}

/// Makes the token of a second in the near future the password of `app`, until the target has logged in with it. Its
/// earlier attempts fail, so it cannot have kept a token.
async fn logs_in_with_a_new_token(kind: &TargetKind, port: u16, ca: &str, admin: &dyn Target, alter: &str, db: &str) {
    let address = format!("127.0.0.1:{port}");
    let login = [("end_point", "127.0.0.1"), ("db_port", &port.to_string()), ("db_user", "app"), ("db_name", db)];
    let untrusting = extended(extended(Vec::new(), KEYS), &login);
    let target = compliance::connect(kind, &extended(untrusting.clone(), &[("ca_cert", ca)])).await.unwrap();
    let failure = compliance::connect(kind, &untrusting).await.unwrap().probe().await.unwrap_err();
    assert!(failure.to_string().contains("certificate"), "{failure}");
    assert_eq!(target.probe().await.unwrap_err().class(), FailureClass::Unavailable);
    for _ in 0..20 {
        let then = Timestamp::now() + Duration::from_secs(2);
        let query = format!(
            "Action=connect&DBUser=app&X-Amz-Algorithm=AWS4-HMAC-SHA256\
             &X-Amz-Credential=key%2F{}%2Fus-east-1%2Frds-db%2Faws4_request&X-Amz-Date={}&X-Amz-Expires=900\
             &X-Amz-SignedHeaders=host",
            then.format_date(),
            then.format_iso8601()
        );
        let canonical = format!("GET\n/\n{query}\nhost:{address}\n\nhost\n{}", hex_sha256(b""));
        let token =
            format!("{address}/?{query}&X-Amz-Signature={}", signature("rds-db", &then.format_iso8601(), &canonical));
        respond(admin, "exec", &format!("{alter} '{token}'")).await;
        while Timestamp::now().as_second() <= then.as_second() {
            if target.probe().await.is_ok() {
                assert_eq!(run(&*target, "query", "SELECT 'x' AS a").await, json!([{"a": "x"}]));
                return;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
    panic!("the target never used the expected token: {:?}", target.probe().await);
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn rds_postgres_gets_a_token_for_each_connection() {
    let server = Postgres::start(false).await;
    let port = server.process.port;
    let ca = &server.certificates.ca;
    let admin = connected(&POSTGRES, &vec![("connection", Postgres::url(port))]).await;
    respond(&*admin, "exec", "CREATE USER app").await;
    logs_in_with_a_new_token(&RDS_POSTGRES, port, ca, &*admin, "ALTER USER app PASSWORD", "postgres").await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn rds_mysql_gets_a_token_for_each_connection() {
    let server = Mysql::start().await;
    let port = server.process.port;
    let ca = &server.certificates.ca;
    let admin = connected(&MYSQL, &vec![("connection", Mysql::address(port))]).await;
    respond(&*admin, "exec", "CREATE USER app@'127.0.0.1' IDENTIFIED BY 'other'").await;
    let alter = "ALTER USER app@'127.0.0.1' IDENTIFIED BY";
    logs_in_with_a_new_token(&RDS_MYSQL, port, ca, &*admin, alter, "information_schema").await;
}

/// Checks a request's signature. It confirms two documents of a bulk request, and echoes any other request.
async fn domain(method: Method, uri: Uri, headers: HeaderMap, body: Bytes) -> (StatusCode, String) {
    let header = |name: &str| headers.get(name).map_or("", |value| value.to_str().unwrap());
    let Some((_, rest)) = header("authorization").split_once("SignedHeaders=") else {
        return (StatusCode::FORBIDDEN, String::new());
    };
    let (names, given) = rest.split_once(", Signature=").unwrap();
    let signed: Vec<String> = names.split(';').map(|name| format!("{name}:{}\n", header(name))).collect();
    let path = uri.path().replace('%', "%25");
    let query = uri.query().unwrap_or_default();
    let canonical = format!("{method}\n{path}\n{query}\n{}\n{names}\n{}", signed.concat(), hex_sha256(&body));
    let created = json!({"index": {"result": "created"}});
    match uri.path() {
        _ if given != signature("es", header("x-amz-date"), &canonical) => (StatusCode::FORBIDDEN, String::new()),
        "/_bulk" => (StatusCode::OK, json!({"items": [created, created]}).to_string()),
        "/missing" => (StatusCode::NOT_FOUND, String::new()),
        _ => {
            let request = format!("{method} {uri} {}", String::from_utf8_lossy(&body));
            (StatusCode::OK, json!({"request": request, "result": "created"}).to_string())
        }
    }
}

fn opensearch(port: u16) -> Properties {
    extended(vec![("urls", format!("http://127.0.0.1:{port}"))], KEYS)
}

#[tokio::test]
#[ignore = "waits for timeouts: tests/services"]
async fn opensearch_requests_are_signed() {
    let port = listen(axum::Router::new().fallback(domain)).await;
    let kind = &elasticsearch::KIND;
    let url = format!("endpoint=http://127.0.0.1:{port}");
    let target = connected(kind, &opensearch(port)).await;
    let echoed = run(&*target, &format!("PUT {url}/i/_doc/a%20b?refresh=true json={{}}"), "").await;
    assert_eq!(echoed["request"], "PUT /i/_doc/a%20b?refresh=true {}");
    assert_eq!(respond(&*target, &format!("GET {url}/missing"), "").await.metadata["status_code"], "404");
    let elsewhere = target.execute(call("GET endpoint=http://127.0.0.1:1/", "")).await.unwrap_err();
    assert_eq!(elsewhere.class(), FailureClass::Permanent);

    let documents = |port| extended(opensearch(port), &[("index", "orders"), ("key", "{body}")]);
    assert_eq!(send_batch(&*connected(kind, &documents(port)).await, &["1", "2"]).await, 2);
    let wrong = compliance::connect(kind, &extended(documents(port), &[("aws_secret_key", "wrong")])).await.unwrap();
    assert_eq!(wrong.execute(compliance::message("m", b"1")).await.unwrap_err().class(), FailureClass::Unavailable);
    let write = |_: &[u8]| compliance::message("m", b"1");
    compliance::connection_faults(&subject(kind, port, documents, write, call("GET", ""))).await;
}
