//! Guarantee: operators find records by what they see, and an export and an import keep each record in its partition.

use bytes::Bytes;
use kubemq_tests::api::Api;
use kubemq_tests::operator::printed;
use kubemq_tests::shell;
use serde_json::{Value, json};

use super::connection::{Connection, text};
use super::raw::*;
use super::{address, start};

const TOPIC: &str = "/channels/events_store/orders";

#[tokio::test]
async fn records_are_found_as_they_are_shown_and_imported_into_their_partitions() {
    let server = start(&[]).await;
    let api = Api::of(&server);
    let mut kafka = Connection::open(&address(&server)).await;
    kafka.create("orders", 3).await;
    kafka.create("copy", 3).await;

    // A producer may choose any partition for a key.
    let keys: [&[u8]; 4] = [b"179", b"1790", b"\0\0\0\x07", b"\xff\x01"];
    for (number, key) in keys.into_iter().enumerate() {
        let mut record = record(["a", "b", "c", "d"][number]);
        record.key = Some(Bytes::from_static(key));
        record.timestamp = 1_790_000_000_000;
        record.headers.insert(text("bin"), Some(Bytes::from_static(b"\xfe")));
        kafka.produce("orders", [2, 2, 1, 0][number], batch(vec![record])).await.unwrap();
    }

    let record = json!({
        "key": "0x00000007",
        "time": "2026-09-21T14:13:20.000Z",
        "headers": [{"name": "bin", "value": "0xfe"}],
    });
    assert_eq!(api.get(&format!("{TOPIC}/messages/3")).await["record"], record);
    for (search, expected) in [
        (json!({"key": "179"}), "a"),
        (json!({"key": "0x00000007"}), "c"),
        (json!({"key": "0xFF01 "}), "d"),
        (json!({"text": "0xff01"}), "d"),
        (json!({"text": "179"}), "ab"),
        (json!({"text": "bin=0xfe"}), "abcd"),
        (json!({"text": "kafka.timestamp_ms=179"}), "abcd"),
    ] {
        let page = api.ok("POST", &format!("{TOPIC}/browse"), &search).await;
        let found: String = page["items"].as_array().unwrap().iter().filter_map(|it| it["body"].as_str()).collect();
        assert_eq!(found, expected, "{search}");
    }

    let browsed = shell::run(&server, &["events_store", "browse", "orders", "--record-key", "179"], "").await;
    assert_eq!(shell::lines(&browsed).len(), 1);
    let exported = shell::run(&server, &["events_store", "export", "orders"], "").await;
    for (topic, file) in [("one", browsed.stdout), ("copy", exported.stdout)] {
        let file = String::from_utf8(file).unwrap();
        printed(&shell::run(&server, &["events_store", "import", topic, "-"], &file).await, 0);
    }

    for partition in 0..3 {
        let originals = kafka.fetch("orders", partition, 0).await.unwrap();
        let copies = kafka.fetch("copy", partition, 0).await.unwrap();
        assert_eq!(values(&copies), values(&originals));
        assert_eq!(copies[0].key, originals[0].key);
        assert_eq!(copies[0].timestamp, originals[0].timestamp);
    }

    let figures = |channel: Value| json!([channel["totals"]["delivered"], channel["partitionOf"], channel["canSend"]]);
    assert_eq!(figures(api.get(TOPIC).await), json!([4, null, true]));
    assert_eq!(figures(api.get(&format!("{TOPIC}~2")).await), json!([2, "orders", false]));
    let totals = api.get("/overview").await["totals"].take();
    assert_eq!(totals["delivered"].as_u64().map(|count| count + 1), totals["sent"].as_u64(), "{totals}");
}
