//! Settings that reach a service as headers.

use std::sync::{Arc, Mutex};

use kubemq_connectors::Fault;
use kubemq_drivers::targets::{elasticsearch, s3};

use super::{aws, ok, serve, xml_error};
use crate::compliance::{connect, extended, message, request};

#[tokio::test]
async fn s3_objects_get_their_content_type_storage_class_and_encryption() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&seen);
    let url = serve(move |call| {
        let encryption = "x-amz-server-side-encryption";
        let names = ["content-type", "x-amz-storage-class", encryption, &format!("{encryption}-aws-kms-key-id")];
        let signed = call.uri.query().unwrap();
        assert!(names[1..].iter().all(|name| call.header(name).is_empty() || signed.contains(name)), "{signed}");
        log.lock().unwrap().push(names.map(|name| call.header(name)).join(" "));
        if call.header(names[1]) == "COLD" { xml_error(400, "InvalidStorageClass") } else { ok("") }
    })
    .await;
    let target = async |more: &[(&'static str, &str)]| {
        connect(&s3::AWS, &extended(aws(&url, &[("bucket", "audit"), ("key", "a")]), more)).await
    };
    let kms = [("storage_class", "glacier_ir"), ("server_side_encryption", "aws:kms"), ("kms_key_id", "alias/Shop")];
    for (settings, expected) in [
        (&[][..], "application/octet-stream   "),
        (&[("content_type", "text/csv"), ("server_side_encryption", "AES256")], "text/csv  AES256 "),
        (&[("format", "jsonl"), ("compression", "gzip")], "application/gzip   "),
        (&kms, "application/octet-stream GLACIER_IR aws:kms alias/Shop"),
    ] {
        target(settings).await.unwrap().execute(message("m", b"{}")).await.unwrap();
        assert_eq!(seen.lock().unwrap().pop().unwrap(), expected);
    }
    let requests = connect(&s3::AWS, &extended(aws(&url, &kms), &[("content_type", "text/csv")])).await.unwrap();
    let copy = [("method", "copy_item"), ("bucket_name", "audit"), ("item_name", "b"), ("copy_source", "audit/a")];
    requests.execute(request(&copy, b"")).await.unwrap();
    assert_eq!(seen.lock().unwrap().pop().unwrap(), " GLACIER_IR aws:kms alias/Shop");

    let unknown = target(&[("storage_class", "cold")]).await.unwrap().execute(message("m", b"{}")).await;
    assert_eq!(unknown.unwrap_err().fault(), Fault::Setup);
    for invalid in [("kms_key_id", "a"), ("content_type", "a\nb"), ("compression", "gzip")] {
        assert!(target(&[invalid]).await.is_err(), "{invalid:?}");
    }
}

#[tokio::test]
async fn elasticsearch_takes_an_api_key_in_either_form() {
    let url = serve(|call| match call.header("authorization") {
        "ApiKey aWQ6a2V5" => ok(r#"{"result":"created"}"#),
        _ => (401, String::new()),
    })
    .await;
    let target = async |more: &[(&'static str, &str)]| {
        let settings = extended(Vec::new(), &[("urls", &url), ("index", "orders-{date}"), ("key", "m")]);
        connect(&elasticsearch::KIND, &extended(settings, more)).await
    };
    for (key, fault) in [("aWQ6a2V5", None), ("id:key", None), ("id:other", Some(Fault::Setup))] {
        let result = target(&[("api_key", key)]).await.unwrap().execute(message("m", b"{}")).await;
        assert_eq!(result.err().map(|failure| failure.fault()), fault, "{key}");
    }
    assert!(target(&[("api_key", "id:key"), ("username", "ann")]).await.is_err());
    let daily = target(&[("delete_on_tombstone", "true")]).await.err().unwrap();
    assert!(daily.to_string().starts_with("`index` uses `{date}`"), "{daily}");
}
