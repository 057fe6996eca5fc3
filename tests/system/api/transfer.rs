//! Guarantee: an export holds whole messages byte for byte, and an import stores them or says which it did not.

use std::os::unix::fs::PermissionsExt;

use kubemq_proto::kubemq::{QueueMessage, QueueMessagePolicy};
use kubemq_tests::api::Api;
use kubemq_tests::client::message_with;
use kubemq_tests::operator::printed;
use kubemq_tests::rest::Rest;
use kubemq_tests::{Server, connected, message, shell};
use serde_json::{Value, json};

use super::browse::column;
use crate::security::users::{ADMIN, PASSWORD, api_as, with_users};

#[tokio::test]
async fn exported_messages_are_imported_byte_for_byte() {
    let (server, client) = connected().await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("orders.jsonl");
    let file = path.to_str().unwrap();
    let policy = QueueMessagePolicy { max_receive_count: 3, max_receive_queue: "dead".into(), ..Default::default() };
    let tags = [("näme".to_owned(), "a\r\nb".to_owned())].into();
    let described = QueueMessage { tags, metadata: "m".into(), partition_key: "k".into(), ..message("orders", "") };
    let messages = [
        message_with("orders", "\u{feff}{\"n\": 1.10,\r\n \"s\": \"😀\"}\n", policy),
        message("orders", (0..=255).collect::<Vec<u8>>()),
        // It is larger than any other request to the management port may be.
        message("orders", "x".repeat(5 << 19)),
        described,
    ];
    client.fill_with(messages).await;
    // An interrupted export of version 0.7.0 leaves such a file behind.
    let partial = format!("{file}.partial");
    std::fs::write(&partial, "").unwrap();
    std::fs::set_permissions(&partial, PermissionsExt::from_mode(0o644)).unwrap();
    printed(&shell::run(&server, &["queues", "export", "orders", "--file", file], "").await, 0);
    assert_eq!(std::fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600, "only the owner may read it");

    let imported = shell::run(&server, &["queues", "import", "copy", file], "").await;
    assert_eq!(shell::lines(&imported).pop().map(|it| it["stored"].clone()), Some(json!(4)), "{imported:?}");
    let content = |message| QueueMessage { channel: String::new(), attributes: None, ..message };
    for _ in 0..4 {
        let original = client.take("orders", 1).await.remove(0);
        assert!(content(client.take("copy", 1).await.remove(0)) == content(original));
    }

    let later = QueueMessagePolicy { delay_seconds: 3600, ..Default::default() };
    client.fill_with([message_with("orders", "soon", later)]).await;
    let lines = shell::run(&server, &["queues", "export", "orders", "--delayed"], "").await.stdout;
    let lines = String::from_utf8(lines).unwrap();
    printed(&shell::run(&server, &["queues", "import", "copy", "-"], &lines).await, 0);
    printed(&shell::run(&server, &["events_store", "import", "history", "-"], &lines).await, 0);
    Api::of(&server).get_when("/channels/queues/copy", |queue| queue["delayed"] == 1 && queue["ready"] == 0).await;
    assert_eq!(shell::lines(&shell::run(&server, &["events_store", "export", "history"], "").await)[0]["body"], "soon");
}

#[tokio::test]
async fn an_export_is_whole_and_ends_while_the_queue_grows() {
    let (server, client) = connected().await;
    let api = Api::of(&server);
    client.fill("many", (0..1001).map(|number| number.to_string())).await;
    let first = api.ok("POST", "/channels/queues/many/export", &Value::Null).await;
    assert_eq!(column(&first, "sequence"), (1..=1000).collect::<Value>());
    client.fill("many", ["late"]).await;
    let last = api.ok("POST", "/channels/queues/many/export", &json!({"cursor": first["next"]})).await;
    assert_eq!((column(&last, "body"), &last["next"]), (json!(["1000"]), &Value::Null));

    client.fill("large", vec!["x".repeat(1 << 20); 3]).await;
    client.fill("large", vec!["x".repeat(1 << 20); 2]).await;
    let page = api.ok("POST", "/channels/queues/large/export", &Value::Null).await;
    assert_eq!(column(&page, "sequence"), json!([1, 2, 3, 4]));
    assert_eq!(shell::lines(&shell::run(&server, &["queues", "export", "many"], "").await).len(), 1002);
    assert_eq!(column(&api.get("/audit?search=channel.export").await, "target")[0], "queues/large");
}

#[tokio::test]
async fn a_malformed_import_stores_nothing_and_names_the_message() {
    let (server, _) = connected().await;
    let api = Api::of(&server);
    let path = "/channels/queues/orders/import";
    let good = json!({"body": "a"});
    for (bad, pointer) in [
        (json!({"bodyBase64": "?"}), "/messages/1/bodyBase64"),
        (json!({"body": {"a": 1}}), "/messages/1/body"),
        (json!({"body": "cut", "truncated": true}), "/messages/1/body"),
        (json!({"id": "empty"}), "/messages/1/body"),
        (json!({"body_string": "a"}), "/messages/1/body_string"),
        (json!({"kind": "queues", "time": 1, "body": "YQ=="}), "/messages/1"),
        (json!({"body": "a", "dueAt": "soon"}), "/messages/1/dueAt"),
    ] {
        assert_eq!(api.problem("POST", path, &json!({"messages": [good, bad]})).await, (422, pointer.to_owned()));
    }
    assert_eq!(api.problem("POST", path, &json!({"messages": vec![&good; 1001]})).await, (422, "/messages".to_owned()));

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("{}\n{{\"bdy\": \"a\"}}\n", format!("{good}\n").repeat(1500))).unwrap();
    let output = shell::run(&server, &["queues", "import", "orders", file.path().to_str().unwrap()], "").await;
    assert!(printed(&output, 1).contains("line 1502, `bdy`: unknown field"), "{output:?}");
    assert_eq!(api.problem("GET", "/channels/queues/orders", &Value::Null).await.0, 404);
}

#[tokio::test]
async fn the_broker_reads_a_file_a_part_at_a_time() {
    let (server, _) = connected().await;
    let api = Api::of(&server);
    let upload = async |query: &str, part: &str| {
        let path = format!("/api/v1/channels/queues/q/import-file?{query}");
        let headers = [("Content-Type", "application/octet-stream")];
        Rest::new(server.http()).call("POST", &path, &headers, part).await.json()
    };
    let file = "{\"body\":\"x\",\"tags\":{\"v\":1.10,\"id\":12345678901234567890}}\r\n\r\n{\"body\":\"y\"}";

    let first = upload("", &file[..file.len() - 3]).await;
    assert_eq!(json!([first["stored"], first["resumeLine"]]), json!([1, 3]));
    let rest = &file[usize::try_from(first["next"]["consumed"].as_u64().unwrap()).unwrap()..];
    let last = upload(&format!("isLast&cursor={}", first["next"]["cursor"].as_str().unwrap()), rest).await;
    assert_eq!(json!([last["stored"], last["next"]]), json!([1, null]));

    let page = api.ok("POST", "/channels/queues/q/browse", &Value::Null).await;
    assert_eq!(column(&page, "tags"), json!([{"v": "1.10", "id": "12345678901234567890"}, {}]));
    assert_eq!(upload("cursor=7", "").await["errors"][0]["pointer"], "cursor");
}

#[tokio::test]
async fn an_import_obeys_the_rules_and_continues_where_it_stopped() {
    let (server, client) = connected().await;
    let api = Api::of(&server);
    api.ok("PUT", "/rules/queues/orders", &json!({"spec": {"maxMessages": 2, "dedupBy": "message_id"}})).await;
    let lines = ["a", "a", "b", "c", "d"].map(|id| format!("{}\r\n", json!({"id": id, "body": id}))).concat();
    let stopped = printed(&shell::run(&server, &["queues", "import", "orders", "-"], &lines).await, 1);
    for text in ["lines 4 to 5: the queue is full", "2 messages (and skipped 1 duplicate)", "--from-line 4"] {
        assert!(stopped.contains(text), "{stopped}");
    }
    client.take("orders", 2).await;
    printed(&shell::run(&server, &["queues", "import", "orders", "-", "--from-line", "4"], &lines).await, 0);
    server.wait_for_queue("orders", &["c", "d"]).await;
    assert_eq!(column(&api.get("/audit?search=channel.import").await, "details")[0]["messages"], 2);
}

#[tokio::test]
async fn an_import_continues_at_the_first_rejected_line_although_a_later_one_fitted() {
    let (server, _) = connected().await;
    Api::of(&server).ok("PUT", "/rules/queues/orders", &json!({"spec": {"maxBytes": "10KiB"}})).await;
    let lines = [6_000, 6_000, 10, 6_000].map(|size| format!("{}\n", json!({"body": "x".repeat(size)}))).concat();

    let stopped = printed(&shell::run(&server, &["queues", "import", "orders", "-"], &lines).await, 1);
    for text in ["line 2: ", "line 4: ", "accepted 1 later message,", "--from-line 2"] {
        assert!(stopped.contains(text), "{stopped}");
    }
}

#[tokio::test]
async fn the_check_of_a_file_finds_a_dead_letter_queue_without_the_right() {
    let server = Server::start_with(with_users()).await;
    let grants = json!([{"kind": "queues", "pattern": "orders", "rights": ["send"]}]);
    api_as(&server, ADMIN).ok("PUT", "/users/shop", &json!({"spec": {"grants": grants}, "password": PASSWORD})).await;
    let limited = json!({"body": "b", "policy": {"maxReceiveCount": 3, "deadLetterQueue": "dead"}});

    let token = format!("shop:{PASSWORD}");
    let headers = [("Content-Type", "application/octet-stream"), ("Authorization", token.as_str())];
    let path = "/api/v1/channels/queues/orders/import-file?isLast&dryRun=true";
    let file = format!("{}\n{limited}\n", json!({"body": "a"}));
    let problem = Rest::new(server.http()).call("POST", path, &headers, &file).await.json();

    assert!(problem["detail"].as_str().unwrap().contains("line 2, dead-letter queue \"dead\""), "{problem}");
}
