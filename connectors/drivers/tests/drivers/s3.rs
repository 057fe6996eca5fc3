//! `storage.minio` and `aws.s3` against SeaweedFS.

use kubemq_connectors::template::escape_path_segment;
use kubemq_connectors::{FailureClass, Target};
use kubemq_drivers::targets::s3::{AWS, MINIO};
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use crate::compliance;
use crate::compliance::binding::{self, RunningBinding, Store};
use crate::compliance::{Properties, Subject, connected, extended, fetch, message, request, subject};
use crate::kinds;
use crate::kinds::Channel;
use crate::servers::seaweedfs::SeaweedFs;

fn minio(port: u16) -> Properties {
    vec![
        ("endpoint", format!("127.0.0.1:{port}")),
        ("use_ssl", "false".into()),
        ("access_key_id", SeaweedFs::KEY.into()),
        ("secret_access_key", SeaweedFs::SECRET.into()),
    ]
}

fn aws(port: u16) -> Properties {
    vec![
        ("endpoint", format!("http://127.0.0.1:{port}")),
        ("region", "us-east-1".into()),
        ("aws_key", SeaweedFs::KEY.into()),
        ("aws_secret_key", SeaweedFs::SECRET.into()),
    ]
}

fn object(method: &str) -> [(&str, &str); 3] {
    [("method", method), ("param1", "orders"), ("param2", "a/b c+ü.txt")]
}

/// Creates a bucket, waiting until the server accepts writes.
async fn bucket(target: &dyn Target, name: &str) {
    for _ in 0..600 {
        target.execute(request(&[("method", "make_bucket"), ("param1", name)], b"")).await.ok();
        let put = request(&[("method", "put"), ("param1", name), ("param2", "first")], b"x");
        if target.execute(put).await.is_ok() {
            target.execute(request(&[("method", "remove"), ("param1", name), ("param2", "first")], b"")).await.unwrap();
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    panic!("the server does not accept writes");
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_compliance_suite() {
    let server = SeaweedFs::start().await;
    let port = server.process.port;
    bucket(&*connected(&MINIO, &minio(port)).await, "orders").await;
    let write = |bytes: &[u8]| request(&object("put"), bytes);
    let rejected = request(&[("method", "get"), ("param1", "orders"), ("param2", "missing")], b"");
    compliance::all(&Subject {
        bad_credentials: Some(|port| {
            minio(port)
                .into_iter()
                .map(|(name, value)| (name, if name == "secret_access_key" { "wrong".into() } else { value }))
                .collect()
        }),
        read: Some(|| request(&object("get"), b"")),
        ..subject(&MINIO, port, minio, write, rejected)
    })
    .await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn operations_of_both_kinds_work() {
    let server = SeaweedFs::start().await;
    let port = server.process.port;
    let minio_target = connected(&MINIO, &minio(port)).await;
    let aws_target = connected(&AWS, &aws(port)).await;
    bucket(&*minio_target, "orders").await;
    let execute = async |target: &dyn Target, metadata: &[(&str, &str)], data: &[u8]| {
        let response =
            target.execute(request(metadata, data)).await.unwrap_or_else(|failure| panic!("{metadata:?}: {failure}"));
        (response.metadata, response.data.map(|data| data.to_vec()).unwrap_or_default())
    };
    let json = |data: Vec<u8>| serde_json::from_slice::<Value>(&data).unwrap();

    let item = [("bucket_name", "orders"), ("item_name", "one")];
    let uploaded = execute(&*aws_target, &[&[("method", "upload_item")], &item[..]].concat(), b"1").await.1;
    assert_eq!(json(uploaded)["ETag"], "c4ca4238a0b923820dcc509a6f75849b");
    let copy =
        [("method", "copy_item"), ("bucket_name", "orders"), ("item_name", "two"), ("copy_source", "orders/one")];
    execute(&*aws_target, &copy, b"").await;
    let got = execute(&*minio_target, &[("method", "get"), ("param1", "orders"), ("param2", "two")], b"").await;
    assert_eq!(got.1, b"1");
    let listed = json(execute(&*minio_target, &[("method", "list_objects"), ("param1", "orders")], b"").await.1);
    assert_eq!(
        (listed[0]["name"].as_str(), listed[1]["name"].as_str(), listed[1]["size"].as_u64()),
        (Some("one"), Some("two"), Some(1))
    );
    let page = json(execute(&*aws_target, &[("method", "list_bucket_items"), ("bucket_name", "orders")], b"").await.1);
    assert_eq!((page["KeyCount"].as_u64(), page["Contents"][0]["Key"].as_str()), (Some(2), Some("one")));
    let buckets = json(execute(&*aws_target, &[("method", "list_buckets")], b"").await.1);
    assert_eq!(buckets["Buckets"][0]["Name"], "orders");

    execute(&*aws_target, &[("method", "delete_all_items_from_bucket"), ("bucket_name", "orders")], b"").await;
    let exists = async |name| {
        execute(&*minio_target, &[("method", "bucket_exists"), ("param1", name)], b"").await.0["exist"].clone()
    };
    assert_eq!((exists("orders").await, exists("others").await), ("true".into(), "false".into()));
    execute(&*aws_target, &[("method", "delete_bucket"), ("bucket_name", "orders")], b"").await;
    assert_eq!(exists("orders").await, "false");
    let missing = minio_target
        .execute(request(&[("method", "get"), ("param1", "orders"), ("param2", "one")], b""))
        .await
        .unwrap_err();
    assert_eq!(missing.class(), FailureClass::Retryable, "{missing}");
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn messages_round_trip_through_objects() {
    let server = SeaweedFs::start().await;
    let port = server.process.port;
    bucket(&*connected(&MINIO, &minio(port)).await, "orders").await;
    let configured = [("bucket", "orders".to_owned()), ("key", "in/{message_id}.json".to_owned())];
    let target = connected(&AWS, &aws(port).into_iter().chain(configured).collect()).await;
    for id in ["m1", "m/2", "m3"] {
        target.execute(message(id, id.as_bytes())).await.unwrap();
    }
    let mut settings = minio(port);
    settings.extend([("bucket_name", "orders".into()), ("folders", "in".into()), ("scan_interval", "1".into())]);
    let settings: Vec<(&str, &str)> = settings.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let mut source = kinds::source("storage.minio", &settings).await.unwrap();
    let channel = Channel::default();
    let stop = CancellationToken::new();
    let ending = async {
        let items = channel.wait_for(3).await;
        stop.cancel();
        items
    };
    let (result, items) = tokio::join!(source.run(channel.sink(), stop.clone()), ending);
    result.unwrap();
    let mut bodies: Vec<&[u8]> = items.iter().map(|item| item.data.as_ref()).collect();
    bodies.sort();
    assert_eq!(bodies, [b"m/2".as_ref(), b"m1", b"m3"]);
    assert!(items.iter().any(|item| item.metadata.contains("m%2F2.json")), "{items:?}");
    let remaining = connected(&MINIO, &minio(port)).await;
    let remaining = remaining
        .execute(request(&[("method", "list_objects"), ("param1", "orders")], b""))
        .await
        .unwrap()
        .data
        .unwrap();
    assert_eq!(remaining.as_ref(), b"[]");
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_binding_suite_and_collects_lines() {
    let server = SeaweedFs::start().await;
    let port = server.process.port;
    let requests = connected(&MINIO, &minio(port)).await;
    bucket(&*requests, "orders").await;
    let get = async |key: &str| {
        fetch(&*requests, request(&[("method", "get"), ("param1", "orders"), ("param2", key)], b"")).await
    };
    let lines = [("bucket", "orders"), ("key", "all.jsonl"), ("format", "jsonl"), ("batch_max_age_seconds", "0")];
    let collecting = RunningBinding::start(&MINIO, &extended(minio(port), &lines), &["1".into(), "[2]".into()]).await;
    collecting.drained().await;
    let listed = requests.execute(request(&[("method", "list_objects"), ("param1", "orders")], b"")).await.unwrap();
    let listed: Value = serde_json::from_slice(&listed.data.unwrap()).unwrap();
    assert_eq!(get(listed[0]["name"].as_str().unwrap()).await.unwrap(), "1\n[2]\n");

    let store = Store {
        kind: &MINIO,
        server: port,
        properties: |port| extended(minio(port), &[("bucket", "orders"), ("key", "{body.id}")]),
        rejected: None,
    };
    binding::all(&store, async |id: &str| binding::text_of(&get(&escape_path_segment(id)).await?), None).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn gzipped_lines_are_stored_with_a_signed_content_type_and_storage_class() {
    let server = SeaweedFs::start().await;
    let requests = connected(&MINIO, &minio(server.process.port)).await;
    bucket(&*requests, "archive").await;
    let settings = [("bucket", "archive"), ("key", "{year}/"), ("format", "jsonl"), ("compression", "gzip")];
    let attributes = [("content_type", "application/gzip; a=b"), ("storage_class", "STANDARD_IA")];
    let lines = connected(&AWS, &extended(extended(aws(server.process.port), &settings), &attributes)).await;
    assert_eq!(
        lines.execute_unordered(&[message("a", b"[1]"), message("b", b"[2]")]).await.iter().flatten().count(),
        2
    );
    let listed = requests.execute(request(&[("method", "list_objects"), ("param1", "archive")], b"")).await.unwrap();
    let listed: Value = serde_json::from_slice(&listed.data.unwrap()).unwrap();
    assert_eq!(listed[0]["storageClass"], "STANDARD_IA");
    let get = [("method", "get"), ("param1", "archive"), ("param2", listed[0]["name"].as_str().unwrap())];
    let object = requests.execute(request(&get, b"")).await.unwrap().data.unwrap();
    assert_eq!(std::io::read_to_string(flate2::read::GzDecoder::new(&object[..])).unwrap(), "[1]\n[2]\n");
}
