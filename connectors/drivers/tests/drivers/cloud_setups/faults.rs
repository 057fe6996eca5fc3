//! A missing right, a missing destination, and one that is full or disabled, for each kind.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::FutureExt as _;
use futures_util::future::{LocalBoxFuture, join_all};
use kubemq_connectors::{Fault, TargetKind};
use kubemq_drivers::targets::aws::{athena, dynamodb, events, kinesis, lambda, logs, metrics, redshift, sns, sqs};
use kubemq_drivers::targets::azure::{blob, files, queue};
use kubemq_drivers::targets::gcp::{bigquery, bigtable, firebase, firestore, functions, pubsub, spanner, storage};
use kubemq_drivers::targets::{consul, s3};
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::{Reply, aws, aws_error, azure, google, google_error, listen, ok, serve, xml_error};
use crate::clouds::mapped;
use crate::compliance::faults::{self, Case};
use crate::compliance::{Properties, connected, extended, message};

const CASES: [Case; 3] = [Case::Denied, Case::Missing, Case::Full];

/// Runs the three cases at once, each against a stand-in that gives every request the same reply.
fn waits(
    kind: &'static TargetKind,
    properties: impl Fn(&str) -> Properties + 'static,
    body: &'static str,
    success: &str,
    errors: [Reply; 3],
) -> LocalBoxFuture<'static, ()> {
    let success = ok(success);
    async move {
        let run = async |(case, error): (Case, Reply)| {
            let is_faulty = Arc::new(AtomicBool::new(false));
            let switch = Arc::clone(&is_faulty);
            let success = success.clone();
            let url =
                serve(move |_| if is_faulty.load(Ordering::SeqCst) { error.clone() } else { success.clone() }).await;
            let set_fault = async |is_on: bool| switch.store(is_on, Ordering::SeqCst);
            faults::waits_with(kind, &properties(&url), case, |_| body.to_owned(), set_fault).await;
        };
        join_all(CASES.into_iter().zip(errors).map(run)).await;
    }
    .boxed_local()
}

#[tokio::test]
async fn aws_kinds_wait() {
    let with = |method: &'static str, metadata: Value| move |url: &str| mapped(aws(url, &[]), method, &metadata);
    let errors =
        |missing: &str, full: &str| ["AccessDeniedException", missing, full].map(|code| aws_error(400, code, ""));
    let usual = |full: &str| errors("ResourceNotFoundException", full);
    let three = |list: &str| json!({list: [{"Id": "0"}, {"Id": "1"}, {"Id": "2"}]}).to_string();
    let entries = (0..3).map(|id| format!("<member><Id>{id}</Id></member>")).collect::<String>();
    let published = format!("<R><PublishBatchResult><Successful>{entries}</Successful></PublishBatchResult></R>");
    let sqs_queue = |url: &str| aws(url, &[("queue", &format!("{url}/1/orders"))]);
    let topic = with("send_message", json!({"topic": "arn:aws:sns:eu-west-1:1:orders"}));
    let sns_errors = [xml_error(403, "AuthorizationError"), xml_error(404, "NotFound"), xml_error(400, "KMSDisabled")];
    let stream = with("put_record", json!({"stream_name": "orders", "partition_key": "k"}));
    let table = with("insert_item", json!({"table_name": "orders", "format": "json"}));
    let log = with("put_log_event", json!({"log_group_name": "shop", "log_stream_name": "orders"}));
    let bus = with("send_event", json!({"source": "shop", "detail_type": "order"}));
    let query = with("query", json!({"catalog": "c", "db": "d", "query": "SELECT 1", "output_location": "s3://b"}));
    let function = with("run", json!({"function_name": "f"}));
    let namespace = with("put_metrics", json!({"namespace": "shop"}));
    let cluster = with("create_tags", json!({"resource_arn": "a"}));
    let bucket = |url: &str| aws(url, &[("bucket", "orders"), ("key", "a")]);
    let s3_errors =
        [xml_error(403, "AccessDenied"), xml_error(404, "NoSuchBucket"), xml_error(400, "KMS.DisabledException")];
    join_all([
        waits(&sqs::KIND, sqs_queue, "a", &three("Successful"), errors("QueueDoesNotExist", "KmsDisabled")),
        waits(&sns::KIND, topic, "a", &published, sns_errors),
        waits(&kinesis::KIND, stream, "a", &three("Records"), usual("ResourceInUseException")),
        waits(&dynamodb::KIND, table, "{}", "{}", usual("ProvisionedThroughputExceededException")),
        waits(&logs::KIND, log, "a", "{}", usual("ServiceUnavailableException")),
        waits(&events::KIND, bus, "{}", &three("Entries"), usual("NotAuthorizedForSourceException")),
        waits(&athena::KIND, query, "a", "{}", errors("InvalidRequestException", "TooManyRequestsException")),
        waits(&lambda::KIND, function, "{}", "{}", usual("RuntimeVersionDeletedException")),
        waits(&metrics::KIND, namespace, r#"[{"Value": 1}]"#, "<R/>", usual("OptInRequired")),
        waits(&redshift::KIND, cluster, "{}", "<R/>", errors("ResourceNotFoundFault", "Throttling")),
        waits(&s3::AWS, bucket, "a", "", s3_errors),
    ])
    .await;
}

#[tokio::test]
async fn azure_and_google_kinds_wait() {
    let azure_errors = |missing: &str, disabled: &str| {
        [xml_error(403, "AuthorizationPermissionMismatch"), xml_error(404, missing), xml_error(409, disabled)]
    };
    let google_errors = |status: u16, full: &str| {
        [google_error(403, "forbidden", ""), google_error(404, "notFound", ""), google_error(status, full, "")]
    };
    let container =
        |url: &str| mapped(azure(url), "upload", &json!({"service_url": format!("{url}/c"), "file_name": "a"}));
    let azure_queue = |url: &str| mapped(azure(url), "push", &json!({"queue_name": "orders"}));
    let bucket =
        |url: &str| mapped(vec![("endpoint", url.to_owned())], "upload", &json!({"bucket": "b", "object": "a"}));
    let table = |url: &str| mapped(google(url), "insert", &json!({"dataset_id": "d", "table_name": "t"}));
    let function = |url: &str| extended(google(url), &[("name", "f"), ("location", "eu")]);
    join_all([
        waits(&blob::KIND, container, "a", "", azure_errors("ContainerNotFound", "ContainerDisabled")),
        waits(&queue::KIND, azure_queue, "a", "", azure_errors("QueueNotFound", "QueueDisabled")),
        waits(&storage::KIND, bucket, "a", "{}", google_errors(400, "userProjectMissing")),
        waits(&bigquery::KIND, table, "{}", "{}", google_errors(400, "invalid")),
        waits(&functions::KIND, function, "a", r#"{"name": "f"}"#, google_errors(403, "billingNotEnabled")),
    ])
    .await;
}

#[tokio::test]
async fn consul_waits() {
    let key = |url: &str| mapped(vec![("address", url.to_owned())], "put", &json!({"key": "orders/a"}));
    let errors = [(403, "Permission denied"), (500, "No path to datacenter"), (429, "rate limit exceeded")];
    waits(&consul::KIND, key, "a", "true", errors.map(|(status, text)| (status, text.to_owned()))).await;
}

#[tokio::test]
async fn azure_files_firestore_and_firebase_wait() {
    let share = |url: &str| mapped(azure(url), "upload", &json!({"service_url": "orders", "file_name": "{body}"}));
    let share_errors =
        [(403, "AuthorizationPermissionMismatch"), (404, "ShareNotFound"), (403, "ShareSizeLimitReached")];
    let error =
        |(code, status): (u16, &str)| (code, json!({"error": {"status": status, "message": status}}).to_string());
    let usual = || [(403, "PERMISSION_DENIED"), (404, "NOT_FOUND"), (429, "RESOURCE_EXHAUSTED")].map(error);
    let collection = |url: &str| mapped(google(url), "add", &json!({"collection": "orders"}));
    let push = |url: &str| mapped(extended(google(url), &[("messaging_client", "true")]), "send_message", &json!({}));
    let users = |url: &str| mapped(extended(google(url), &[("auth_client", "true")]), "create_user", &json!({}));
    let user_errors =
        [(400, "INSUFFICIENT_PERMISSION"), (400, "CONFIGURATION_NOT_FOUND"), (400, "QUOTA_EXCEEDED : why")];
    let tree = |url: &str| {
        mapped(
            extended(google(url), &[("db_client", "true"), ("db_url", url)]),
            "set_db",
            &json!({"ref_path": "{body}"}),
        )
    };
    let tree_errors = [401, 404, 423].map(|status| (status, json!({"error": "why"}).to_string()));
    join_all([
        waits(&files::KIND, share, "a", "", share_errors.map(|(status, code)| xml_error(status, code))),
        waits(&firestore::KIND, collection, "{}", r#"{"commitTime": "2024-01-01T00:00:00Z"}"#, usual()),
        waits(&firebase::KIND, push, r#"{"topic": "t"}"#, r#"{"name": "m"}"#, usual()),
        waits(&firebase::KIND, users, "{}", r#"{"localId": "u"}"#, user_errors.map(error)),
        waits(&firebase::KIND, tree, "1", "null", tree_errors),
    ])
    .await;
}

/// Has the field of a response to `Publish` and to `MutateRows`, and the entries of their requests.
#[derive(Clone, PartialEq, prost::Message)]
struct Fields {
    #[prost(bytes = "vec", repeated, tag = "1")]
    first: Vec<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "2")]
    entries: Vec<Vec<u8>>,
}

/// The metadata of a read from Spanner: a row type with two columns of the type STRING.
const TWO_STRING_COLUMNS: &[u8] = &[10, 12, 10, 4, 18, 2, 8, 6, 10, 4, 18, 2, 8, 6];

/// Serves only the calls that a write needs, so that recovery can depend on no other.
struct Writes {
    path: String,
    fault: Option<Code>,
}

impl tonic::server::UnaryService<Fields> for Writes {
    type Response = Fields;
    type Future = std::future::Ready<Result<tonic::Response<Fields>, Status>>;

    fn call(&mut self, request: tonic::Request<Fields>) -> Self::Future {
        let Fields { first, entries } = request.into_inner();
        let results = match (self.path.rsplit('/').next().unwrap(), self.fault) {
            ("Commit", Some(Code::NotFound)) => Err(Status::not_found("Table not found: t")),
            ("CreateSession" | "BeginTransaction", _) | ("Commit", None) => Ok(vec![b"id".to_vec()]),
            ("StreamingRead", _) => Ok(vec![TWO_STRING_COLUMNS.to_vec()]),
            ("Publish" | "MutateRows" | "Commit", Some(code)) => Err(Status::new(code, "why")),
            ("Publish", None) if first[0] == b"projects/other/topics/orders" => Ok(vec![b"id".to_vec(); entries.len()]),
            ("Publish", None) => Err(Status::invalid_argument("Invalid resource name given")),
            ("MutateRows", None) => Ok((0..entries.len()).map(|index| vec![8, index as u8]).collect()),
            _ => Err(Status::unimplemented("")),
        };
        std::future::ready(results.map(|first| tonic::Response::new(Fields { first, entries: Vec::new() })))
    }
}

async fn grpc_kind_waits(kind: &TargetKind, properties: fn(&str) -> Properties, case: Case, code: Code) {
    let fault = Arc::new(Mutex::new(None));
    let switch = Arc::clone(&fault);
    let handler = move |request: axum::extract::Request| {
        let service = Writes { path: request.uri().path().to_owned(), fault: *fault.lock().unwrap() };
        async move {
            tonic::server::Grpc::new(tonic_prost::ProstCodec::<Fields, Fields>::default()).unary(service, request).await
        }
    };
    let url = listen(axum::Router::new().fallback(handler)).await;
    faults::waits(kind, &properties(&url), case, async |is_on: bool| *switch.lock().unwrap() = is_on.then_some(code))
        .await;
}

#[tokio::test]
async fn grpc_kinds_wait() {
    let topic = |url: &str| extended(google(url), &[("topic_id", "projects/other/topics/orders")]);
    let table = |url: &str| {
        let metadata = json!({"table_name": "t", "column_family": "f", "row_key": "{body.id}"});
        mapped(extended(google(url), &[("instance", "main")]), "write", &metadata)
    };
    let cases = CASES.into_iter().zip([Code::PermissionDenied, Code::NotFound, Code::ResourceExhausted]);
    let database = |url: &str| {
        let properties = extended(Vec::new(), &[("endpoint", url), ("db", "projects/p/instances/i/databases/d")]);
        mapped(properties, "insert", &json!({"table_name": "t"}))
    };
    let all = |(case, code): (Case, Code)| {
        [
            grpc_kind_waits(&spanner::KIND, database, case, code),
            grpc_kind_waits(&pubsub::KIND, topic, case, code),
            grpc_kind_waits(&bigtable::KIND, table, case, code),
        ]
    };
    join_all(cases.flat_map(all)).await;
}

#[tokio::test]
async fn a_message_is_blamed_for_its_log_stream_but_not_for_the_group() {
    for (missing, expected) in [("stream", Fault::Message), ("group", Fault::Setup)] {
        let text = format!("The specified log {missing} does not exist.");
        let url = serve(move |_| aws_error(400, "ResourceNotFoundException", &text)).await;
        let names = json!({"log_group_name": "shop", "log_stream_name": "{body}"});
        let target = connected(&logs::KIND, &mapped(aws(&url, &[]), "put_log_event", &names)).await;
        assert_eq!(target.execute(message("m", b"typo")).await.unwrap_err().fault(), expected);
    }
}

#[tokio::test]
async fn a_statement_that_met_another_writer_runs_as_a_new_job() {
    let first_id = Mutex::new(None);
    let url = serve(move |call| {
        let id = serde_json::from_slice::<Value>(&call.body).unwrap_or_default()["requestId"].clone();
        if id.is_string() && *first_id.lock().unwrap().get_or_insert(id.clone()) == id {
            return google_error(400, "invalidQuery", "Could not serialize access to table t due to concurrent update");
        }
        ok(r#"{"jobComplete": true}"#)
    })
    .await;
    let target = connected(&bigquery::KIND, &mapped(google(&url), "query", &json!({"query": "MERGE t"}))).await;
    assert_eq!(target.execute(message("m", b"{}")).await.unwrap_err().fault(), Fault::Availability);
    target.execute(message("m", b"{}")).await.unwrap();
}
