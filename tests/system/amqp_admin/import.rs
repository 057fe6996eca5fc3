//! Guarantee: an import says beforehand what it cannot do, changes nothing then unless it may, and can be repeated.

use kubemq_tests::operator::{kubemq, printed};

use super::*;

/// What `rabbitmqctl export_definitions` of RabbitMQ 4.2.5 wrote.
const EXPORT: &str = include_str!("../../data/rabbitmq-4.2.5-definitions.json");

async fn migrate(server: &Server, file: &[u8], flags: &[&str], code: i32) -> String {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("definitions.json");
    std::fs::write(&path, file).unwrap();

    let command = ["migrate", "rabbitmq", path.to_str().unwrap(), "--management", &server.http()];
    printed(&kubemq(&[&command[..], flags].concat()).await, code)
}

#[tokio::test]
async fn a_real_export_is_imported_with_its_policies_once_partial_is_accepted() {
    let server = Server::start_with(with_amqp(Options::default())).await;
    let api = Api::of(&server);
    let unchanged = api.get("/channels").await["items"].clone();

    let blocked = migrate(&server, EXPORT.as_bytes(), &[], 1).await;
    let omitted = ["user 'worker'", "permissions of 'worker'", "x-local-random", "'stream'", "reject-publish-dlx"];
    assert_has(&blocked, &omitted);
    assert_has(&blocked, &["from 'events' to 'history'", "would create 3 exchanges, 4 queues and 4 bindings"]);
    assert_has(&blocked, &["no exchange 'by region' in vhost '/'; exports leave internal exchanges out"]);
    assert!(!blocked.contains("amq.rabbitmq.log"), "{blocked}");
    migrate(&server, EXPORT.as_bytes(), &["--partial", "--dry-run"], 0).await;
    assert_eq!(api.get("/channels").await["items"], unchanged);

    let first = migrate(&server, EXPORT.as_bytes(), &["--partial"], 0).await;
    assert_has(&first, &["Created 3 exchanges, 4 queues and 4 bindings"]);
    let second = migrate(&server, EXPORT.as_bytes(), &["--partial"], 0).await;
    assert_has(
        &second,
        &["Created 0 exchanges, 0 queues and 0 bindings", "there: 3 exchanges, 4 queues and 4 bindings"],
    );

    let mut completed: Value = serde_json::from_str(EXPORT).unwrap();
    let internal = json!({"vhost": "/", "name": "by region", "type": "headers", "durable": true, "internal": true});
    completed["exchanges"].as_array_mut().unwrap().push(internal);
    let third = migrate(&server, completed.to_string().as_bytes(), &["--partial"], 0).await;
    assert_has(&third, &["Created 1 exchange, 0 queues and 2 bindings"]);

    let defaults =
        async |queue: &str| api.get(&format!("/channels/queues/{queue}")).await["declaration"]["defaults"].take();
    assert_eq!(defaults("orders.new").await, json!({"x-dead-letter-exchange": "dead", "x-delivery-limit": 3}));
    assert_eq!(defaults("orders.eu").await, json!({"x-max-length": 1000}));
    assert_eq!(defaults("shop.celery").await, json!({}));

    // One message passes a headers exchange, and the other the alternate exchange of a policy.
    post(&server, "%2F/events", &[], &message("order.paid", json!({"headers": {"region": "eu"}}))).await;
    assert!(publish(&server, "%2F/events", "unknown").await);
    for queue in ["orders.new", "orders.eu", "dead-letters"] {
        server.wait_for_queue(queue, &["hello"]).await;
    }
}

#[tokio::test]
async fn files_as_people_save_them_give_the_same_plan_or_name_the_cause() {
    let server = Server::start_with(with_amqp(Options::default())).await;
    let flags = ["--partial", "--dry-run"];
    let plan = migrate(&server, EXPORT.as_bytes(), &flags, 0).await;

    let export: Value = serde_json::from_str(EXPORT).unwrap();
    let from_windows = format!("\u{feff}{export:#}\n").replace('\n', "\r\n");
    let wide: Vec<u8> = from_windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for file in [from_windows.as_bytes(), &wide] {
        assert_eq!(migrate(&server, file, &flags, 0).await, plan);
    }

    let one_host = br#"{"queues": [{"name": "a", "durable": true, "arguments": []}], "exchanges": [], "bindings": []}"#;
    let rows: [(&[u8], &str); 4] = [
        (&wide[2..], "save the file as UTF-8"),
        (&EXPORT.as_bytes()[..100], "EOF while parsing"),
        (br#"{"rules": []}"#, "not an export of RabbitMQ"),
        (one_host, "--virtual-host"),
    ];
    for (file, cause) in rows {
        assert_has(&migrate(&server, file, &flags, 2).await, &["definitions.json", cause]);
    }

    assert_has(&migrate(&server, one_host, &["--virtual-host", "other"], 1).await, &["amqp.virtualHosts"]);
    migrate(&server, one_host, &["--virtual-host", "shop"], 0).await;
    assert_eq!(Api::of(&server).get("/channels/queues/shop.a").await["declaration"]["durable"], true);
}

#[tokio::test]
async fn conflicts_shovels_and_unknown_keys_are_listed_and_a_look_ahead_selects_queues() {
    let server = Server::start_with(with_amqp(Options::default())).await;
    let api = Api::of(&server);
    let existing = json!([{"name": "transient"}, {"name": "plain", "durable": true}]);
    declare(&api, json!({"virtualHost": "/", "queues": existing})).await;

    let queue = |name, arguments| json!({"vhost": "/", "name": name, "durable": true, "arguments": arguments});
    let file = json!({
        "queues": [
            queue("transient", json!({})),
            queue("plain", json!({})),
            queue("odd", json!({"x-odd": 1})),
            queue("new", json!({})),
            queue("tmp.new", json!({})),
        ],
        "policies": [
            {"vhost": "/", "name": "p", "pattern": "^(?!tmp\\.).*", "definition": {"max-length": 9, "federation-upstream": "u"}},
            {"vhost": "/", "name": "behind", "pattern": "(?<=a)b", "definition": {"max-length": 1}},
            {"vhost": "/", "name": "quorum", "pattern": "", "priority": 9, "definition": {"delivery-limit": 1}},
        ],
        "parameters": [{"vhost": "/", "component": "shovel", "name": "s", "value": {"src-uri": "amqp://a:hidden@b"}}],
    });

    let text = migrate(&server, file.to_string().as_bytes(), &["--partial"], 0).await;
    assert_has(&text, &["inequivalent arg 'durable'", "exists with the defaults {}", "'x-odd'", "shovel 's'"]);
    assert_has(&text, &["'federation-upstream' is not supported", "pattern '(?<=a)b'", "2 queues"]);
    assert!(!text.contains("hidden"), "{text}");
    assert_eq!(api.get("/channels/queues/new").await["declaration"]["defaults"], json!({"x-max-length": 9}));
    assert_eq!(api.get("/channels/queues/tmp.new").await["declaration"]["defaults"], json!({}));
}

#[tokio::test]
async fn queues_of_connected_clients_and_names_that_virtual_hosts_would_share_are_listed_beforehand() {
    let server = Server::start_with(with_amqp(Options::default())).await;
    let queue =
        |host, name, durable: bool| json!({"vhost": host, "name": name, "durable": durable, "auto_delete": !durable});
    let binding =
        |name| json!({"vhost": "shop", "source": "amq.fanout", "destination": name, "destination_type": "queue"});
    let file = json!({
        "queues": [queue("/", "shop.orders", true), queue("shop", "orders", true), queue("shop", "listener", false)],
        "bindings": [binding("orders"), binding("listener"), binding("exclusive")],
        "policies": [{"vhost": "shpo", "name": "p", "pattern": "", "definition": {"max-length": 1}}],
    });

    let text = migrate(&server, file.to_string().as_bytes(), &["--partial"], 0).await;
    assert_has(&text, &["queue 'orders' in 'shop'", "share the channel 'shop.orders' with the virtual host '/'"]);
    assert_has(&text, &["queue 'listener' in 'shop'", "belongs to a connected client"]);
    assert_has(&text, &["exports leave exclusive queues out", "virtual host 'shpo'"]);
    assert_has(&text, &["Created 0 exchanges, 1 queue and 0 bindings"]);
    assert!(!publish(&server, "shop/amq.fanout", "").await);
}
