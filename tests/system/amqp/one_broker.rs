//! Guarantee: an AMQP queue is an ordinary queue, to SDKs, rules, quotas, backups and the command line.

use std::time::Duration;

use bytes::Bytes;
use kubemq_amqp_client::protocol::{Method, QueueDeclare};
use kubemq_amqp_client::{Connection, Error, Login, Properties, Table, Value, field, table};
use kubemq_proto::kubemq::QueueMessage;
use kubemq_tests::api::Api;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, message, now, shell, wait_until};

use super::{
    CONNECTION_FORCED, NOT_ALLOWED, NOT_FOUND, PRECONDITION_FAILED, close_code, code, connect, connected, drain,
    log_in, next, start, wait_until_deleted, with_amqp, with_headers,
};

#[tokio::test]
async fn sdks_and_amqp_clients_receive_each_others_messages() {
    let (server, mut amqp) = connected().await;
    let sdk = Client::connect(&server.grpc()).await;

    let mut sent = QueueMessage { message_id: "id-1".into(), metadata: "note".into(), ..message("orders", "native") };
    sent.tags.insert("tenant".into(), "acme".into());
    sdk.fill_with([sent]).await;
    amqp.declare("orders", Table::default()).await.unwrap();

    let delivery = next(&mut amqp, "orders").await;
    assert_eq!(
        (delivery.text().as_str(), &delivery.exchange[..], &delivery.routing_key[..]),
        ("native", &b""[..], &b"orders"[..])
    );
    assert_eq!(delivery.properties.message_id, Some(field("id-1")));
    assert_eq!(delivery.properties.headers, Some(table! { "tenant": "acme", "x-kubemq-metadata": "note" }));
    amqp.put_ack(&delivery);

    amqp.bind("orders", "amq.topic", "eu.#").await.unwrap();
    let properties = Properties { message_id: Some(field("id-2")), ..with_headers(table! { "tenant": "acme" }) };
    amqp.publish_with("amq.topic", "eu.paid", &properties, "routed").await.unwrap();

    let received = sdk.take("orders", 1).await.remove(0);
    assert_eq!(
        (&received.body[..], &*received.message_id, &*received.tags["tenant"]),
        (&b"routed"[..], "id-2", "acme")
    );
    assert_eq!(drain(&mut amqp, "orders").await, [""; 0]);
}

fn every_property() -> Properties {
    let binary = Bytes::from_static(&[0, 0xff, 0xfe]);
    let headers = table! {
        "text": "é",
        "rabbitmq.lookalike": "x",
        "narrow": Value::I16(-7),
        "float": Value::F32(0.1),
        "binary": Value::Bytes(binary.clone()),
        "void": Value::Void,
        "nested": table! { "list": Value::Array(vec![true.into(), Value::Timestamp(5)]) },
    };

    Properties {
        content_type: Some(field("text/plain")),
        content_encoding: Some(field("")),
        headers: Some(headers),
        delivery_mode: Some(2),
        priority: Some(0),
        correlation_id: Some(binary),
        reply_to: Some(field("replies")),
        expiration: Some(field("3600000")),
        message_id: Some(field("id")),
        timestamp: Some(1_700_000_000),
        kind: Some(field("order")),
        user_id: Some(field("guest")),
        app_id: Some(field("shop")),
        cluster_id: Some(field("old")),
    }
}

#[tokio::test]
async fn properties_survive_a_requeue_an_export_and_an_import() {
    let (server, mut amqp) = connected().await;
    amqp.declare("orders", Table::default()).await.unwrap();
    amqp.bind("orders", "amq.direct", "key").await.unwrap();
    let messages = [(every_property(), "body"), (Properties::default(), "")];
    for (properties, body) in &messages {
        amqp.publish_with("amq.direct", "key", properties, body).await.unwrap();
    }

    let lines = shell::run(&server, &["queues", "export", "orders"], "").await.stdout;
    printed(&shell::run(&server, &["queues", "import", "copy", "-"], str::from_utf8(&lines).unwrap()).await, 0);
    let first = next(&mut amqp, "orders").await;
    amqp.put_reject(&first, true);

    for queue in ["orders", "copy"] {
        for (properties, body) in &messages {
            let delivery = next(&mut amqp, queue).await;
            assert_eq!((&delivery.properties, delivery.text().as_str()), (properties, *body), "{queue}");
            assert_eq!((delivery.exchange, delivery.routing_key), (field("amq.direct"), field("key")));
        }
    }
}

#[tokio::test]
async fn rules_take_turns_by_a_header_limit_deliveries_drop_duplicates_and_pause() {
    let (server, mut amqp) = connected().await;
    let rule = ["fairBy=tags.tenant", "maxInFlight=2", "dedupBy=message_id"];
    server.manage(&[&["rules", "set", "queues", "jobs"], &rule[..]].concat()).await;
    amqp.declare("jobs", Table::default()).await.unwrap();

    for id in ["a1", "a2", "a2", "a3", "b1"] {
        let properties = Properties { message_id: Some(field(id)), ..with_headers(table! { "tenant": &id[..1] }) };
        amqp.publish_with("", "jobs", &properties, id).await.unwrap();
    }

    let held = [next(&mut amqp, "jobs").await, next(&mut amqp, "jobs").await];
    assert_eq!([held[0].text(), held[1].text()], ["a1", "b1"]);
    assert_eq!(amqp.get("jobs").await, Ok(None));

    server.manage(&["queues", "pause", "jobs"]).await;
    held.iter().for_each(|delivery| amqp.put_ack(delivery));
    assert_eq!(amqp.get("jobs").await, Ok(None));

    amqp.consume("jobs").await.unwrap();
    server.manage(&["queues", "resume", "jobs"]).await;
    for expected in ["a2", "a3"] {
        assert_eq!(amqp.delivery().await.unwrap().text(), expected);
    }
}

#[tokio::test]
async fn a_number_in_a_header_is_the_same_key_as_its_text() {
    let (server, mut amqp) = connected().await;
    server.manage(&["rules", "set", "queues", "jobs", "orderBy=tags.customer"]).await;
    amqp.declare("jobs", Table::default()).await.unwrap();

    amqp.publish_with("", "jobs", &with_headers(table! { "customer": 17 }), "create").await.unwrap();
    amqp.publish_with("", "jobs", &with_headers(table! { "customer": 17 }), "pay").await.unwrap();
    amqp.publish_with("", "jobs", &with_headers(table! { "customer": "17" }), "ship").await.unwrap();
    amqp.publish_with("", "jobs", &with_headers(table! { "customer": 18 }), "other").await.unwrap();

    let held = [next(&mut amqp, "jobs").await, next(&mut amqp, "jobs").await];
    assert_eq!([held[0].text(), held[1].text()], ["create", "other"]);
    assert_eq!(amqp.get("jobs").await, Ok(None));
}

#[tokio::test]
async fn the_overview_names_a_full_queue_that_rejects_publishes() {
    let (server, mut amqp) = connected().await;
    amqp.declare("bounded", table! { "x-max-length": 1, "x-overflow": "reject-publish" }).await.unwrap();
    amqp.bind("bounded", "amq.fanout", "").await.unwrap();

    for _ in 0..2 {
        amqp.put_message("amq.fanout", "", &Properties::default(), b"x");
    }
    amqp.synchronize().await.unwrap();

    let api = Api::of(&server);
    let overview = api.get_when("/overview", |it| it["problems"].to_string().contains("sends_rejected")).await;
    assert!(overview["problems"].as_array().unwrap().iter().any(|it| it["subject"] == "bounded"), "{overview}");
}

#[tokio::test]
async fn a_burst_of_publishes_keeps_to_the_send_rate() {
    let (server, mut amqp) = connected().await;
    server.manage(&["quotas", "set", "slow", "clients=*", "maxSendRate=50"]).await;
    amqp.declare("jobs", Table::default()).await.unwrap();

    let started = now();
    for _ in 0..160 {
        amqp.put_message("", "jobs", &Properties::default(), b"x");
    }
    amqp.synchronize().await.unwrap();

    // A client may be ahead of its rate by one second and one batch.
    assert_eq!(amqp.confirms, [true; 160]);
    assert!(now().since(started) >= Duration::from_secs(2));
}

#[tokio::test]
async fn a_rejected_message_is_a_dead_letter_that_can_be_redriven() {
    let (server, mut amqp) = connected().await;
    server.manage(&["rules", "set", "queues", "ruled", "maxReceiveCount=5", "deadLetterQueue=failed"]).await;
    amqp.declare("failed", Table::default()).await.unwrap();
    amqp.bind("failed", "amq.fanout", "").await.unwrap();
    amqp.declare("ruled", Table::default()).await.unwrap();
    amqp.declare("declared", table! { "x-dead-letter-exchange": "amq.fanout" }).await.unwrap();

    for queue in ["ruled", "declared"] {
        amqp.publish_with("", queue, &with_headers(table! { "attempt": 1 }), queue).await.unwrap();
        let delivery = next(&mut amqp, queue).await;
        amqp.put_reject(&delivery, false);
        amqp.synchronize().await.unwrap();
    }
    server.wait_for_queue("failed", &["ruled", "declared"]).await;

    server.manage(&["queues", "redrive", "failed", "--yes"]).await;
    for queue in ["ruled", "declared"] {
        let delivery = next(&mut amqp, queue).await;
        assert_eq!((delivery.text().as_str(), delivery.header("attempt")), (queue, Some(&1.into())));
    }
}

#[tokio::test]
async fn a_redriven_message_keeps_its_priority() {
    let (server, mut amqp) = connected().await;
    amqp.declare("work", table! { "x-max-priority": 9, "x-delivery-limit": 0 }).await.unwrap();
    let with_priority = |priority| Properties { priority: Some(priority), ..Properties::default() };

    amqp.publish_with("", "work", &with_priority(5), "redriven").await.unwrap();
    let delivery = next(&mut amqp, "work").await;
    amqp.put_reject(&delivery, true);
    amqp.publish_with("", "work", &with_priority(4), "lower").await.unwrap();
    amqp.publish_with("", "work", &with_priority(6), "higher").await.unwrap();
    server.wait_for_queue("work.dead", &["redriven"]).await;

    server.manage(&["queues", "redrive", "work.dead", "--yes"]).await;
    assert_eq!(drain(&mut amqp, "work").await, ["higher", "redriven", "lower"]);
}

#[tokio::test]
async fn a_durable_auto_delete_queue_ends_with_its_client_and_not_with_the_broker() {
    let mut server = start(&[]).await;
    let declaration =
        |queue, durable| QueueDeclare { queue: field(queue), durable, auto_delete: true, ..Default::default() };

    for body in ["killed", "stopped"] {
        let mut amqp = connect(&server).await;
        amqp.prefetch(1).await.unwrap();
        for (queue, durable) in [("durable", true), ("transient", false)] {
            amqp.call(declaration(queue, durable)).await.unwrap();
            amqp.consume(queue).await.unwrap();
        }
        server.manage(&["queues", "pause", "durable"]).await;
        amqp.publish("", "durable", body).await.unwrap();

        if body == "killed" {
            server.kill();
        } else {
            server.terminate();
            assert_eq!(close_code(&mut amqp).await, CONNECTION_FORCED);
            server.wait_exit(WAIT_TIMEOUT).await;
        }
        server.restart().await;
        wait_until_deleted(&server, "transient").await;
    }

    server.manage(&["queues", "resume", "durable"]).await;
    let mut amqp = connect(&server).await;
    assert_eq!(drain(&mut amqp, "durable").await, ["killed", "stopped"]);

    amqp.consume("durable").await.unwrap();
    drop(amqp);
    wait_until_deleted(&server, "durable").await;
}

/// Checks what the next test has declared.
async fn assert_topology(server: &Server) -> Connection {
    let mut amqp = connect(server).await;
    amqp.publish("events", "eu.paid", "bound").await.unwrap();
    amqp.publish("events", "us.paid", "alternate").await.unwrap();

    let rejected = next(&mut amqp, "eu").await;
    amqp.put_reject(&rejected, false);
    for expected in ["alternate", "bound"] {
        let delivery = next(&mut amqp, "rest").await;
        assert_eq!(delivery.text(), expected);
        amqp.put_ack(&delivery);
    }

    assert_eq!(code(amqp.declare("eu", Table::default()).await), PRECONDITION_FAILED);
    wait_until_deleted(server, "temporary").await;
    amqp.declare_exclusive("temporary").await.unwrap();
    amqp
}

#[tokio::test]
async fn the_topology_survives_a_restart_a_snapshot_and_a_restore() {
    let (mut server, mut amqp) = connected().await;
    amqp.declare_exchange("events", "topic", table! { "alternate-exchange": "amq.fanout" }).await.unwrap();
    amqp.declare("eu", table! { "x-dead-letter-exchange": "amq.fanout" }).await.unwrap();
    amqp.bind("eu", "events", "eu.*").await.unwrap();
    amqp.declare("rest", Table::default()).await.unwrap();
    amqp.bind("rest", "amq.fanout", "").await.unwrap();
    amqp.declare_exclusive("temporary").await.unwrap();

    server.kill();
    server.options().set(&["store.snapshotIdle=1"]);
    server.restart().await;
    let _owner = assert_topology(&server).await;

    let snapshots = server.data().join("snapshots");
    let has_snapshot = async || {
        let mut files = std::fs::read_dir(&snapshots).ok()?.flatten();
        files.find(|file| file.path().extension().is_some_and(|extension| extension == "snapshot"))
    };
    wait_until("a snapshot", WAIT_TIMEOUT, has_snapshot).await;
    server.kill();
    server.restart().await;
    let _owner = assert_topology(&server).await;

    let backup = server.data().with_extension("backup").display().to_string();
    server.manage(&["backup", "save", &backup]).await;
    let mut restored = Server::prepare(with_amqp(Options::default()));
    printed(&kubemq(&["backup", "restore", &backup, "--data", restored.data().to_str().unwrap()]).await, 0);
    restored.restart().await;
    restored.manage(&["cluster", "resume"]).await;
    assert_topology(&restored).await;
}

#[tokio::test]
async fn a_quota_blocks_a_connection_until_its_own_acks_make_room() {
    let (server, mut amqp) = connected().await;
    server.manage(&["quotas", "set", "shop", "channels=orders", "maxBytes=5000"]).await;
    amqp.declare("orders", Table::default()).await.unwrap();
    amqp.publish("", "orders", &"1".repeat(3000)).await.unwrap();
    amqp.consume("orders").await.unwrap();
    let held = amqp.delivery().await.unwrap();

    amqp.put_message("", "orders", &Properties::default(), &[b'2'; 3000]);
    let small = amqp.put_message("", "orders", &Properties::default(), b"3");
    let Ok(Method::ConnectionBlocked(blocked)) = amqp.notice().await else { panic!("expected connection.blocked") };
    assert!(String::from_utf8_lossy(&blocked.reason).contains("shop"), "{blocked:?}");
    assert_eq!(amqp.confirms, [true]);

    amqp.put_ack(&held);
    assert!(matches!(amqp.notice().await, Ok(Method::ConnectionUnblocked(_))));
    assert_eq!(amqp.confirm(small).await, Ok(true));
    for expected in [b'2', b'3'] {
        assert_eq!(amqp.delivery().await.unwrap().body[0], expected);
    }
}

#[tokio::test]
async fn a_delayed_message_exchange_delays_each_copy() {
    let (_server, mut amqp) = connected().await;
    amqp.declare_exchange("later", "x-delayed-message", table! { "x-delayed-type": "fanout" }).await.unwrap();
    for queue in ["a", "b"] {
        amqp.declare(queue, Table::default()).await.unwrap();
        amqp.bind(queue, "later", "").await.unwrap();
    }

    let published_at = now();
    amqp.publish_with("later", "", &with_headers(table! { "x-delay": 3_600_000 }), "next hour").await.unwrap();
    amqp.publish_with("later", "", &with_headers(table! { "x-delay": 500 }), "soon").await.unwrap();

    for queue in ["a", "b"] {
        assert_eq!(next(&mut amqp, queue).await.text(), "soon");
        assert!(now().since(published_at) >= Duration::from_millis(490));
    }
    amqp.publish("later", "", "at once").await.unwrap();
    assert_eq!(drain(&mut amqp, "a").await, ["at once"]);
}

#[tokio::test]
async fn a_delayed_message_for_too_many_queues_is_rejected_and_stored_in_none() {
    let (_server, mut amqp) = connected().await;
    amqp.declare_exchange("later", "x-delayed-message", table! { "x-delayed-type": "fanout" }).await.unwrap();
    for queue in (0..65).map(|number| format!("q{number}")) {
        amqp.declare(&queue, Table::default()).await.unwrap();
        amqp.bind(&queue, "later", "").await.unwrap();
    }

    let delayed = with_headers(table! { "x-delay": 1 });
    let error = amqp.publish_with("later", "", &delayed, "rejected").await.unwrap_err();
    assert!(matches!(&error, Error::ChannelClosed(PRECONDITION_FAILED, text) if text.contains("64 queues")), "{error}");

    amqp.delete("q64").await.unwrap();
    amqp.publish_with("later", "", &delayed, "stored").await.unwrap();
    for queue in ["q0", "q63"] {
        assert_eq!(next(&mut amqp, queue).await.text(), "stored");
    }
}

#[tokio::test]
async fn a_virtual_host_is_a_prefix_of_names() {
    let server = start(&["amqp.virtualHosts=shop"]).await;
    assert_eq!(code(log_in(&server, Login { host: "other", ..Login::default() }).await), NOT_ALLOWED);

    let mut root = connect(&server).await;
    let mut shop = log_in(&server, Login { host: "shop", ..Login::default() }).await.unwrap();
    for (amqp, body) in [(&mut root, "of root"), (&mut shop, "of shop")] {
        assert_eq!(code(amqp.inspect("orders").await), NOT_FOUND);
        amqp.declare("orders", Table::default()).await.unwrap();
        amqp.bind("orders", "amq.fanout", "").await.unwrap();
        amqp.publish("amq.fanout", "", body).await.unwrap();
    }

    server.wait_for_queue("shop.orders", &["of shop"]).await;
    assert_eq!(drain(&mut shop, "orders").await, ["of shop"]);
    assert_eq!(drain(&mut root, "orders").await, ["of root"]);
}

#[tokio::test]
async fn dead_letters_wait_until_their_target_and_its_quota_have_room() {
    let (server, mut amqp) = connected().await;
    server.manage(&["quotas", "set", "small", "channels=limited", "maxBytes=5000"]).await;
    let targets =
        [("short", table! { "x-max-length": 1, "x-overflow": "reject-publish" }), ("limited", Table::default())];

    for (target, arguments) in targets {
        let source = format!("to-{target}");
        let forwarding =
            table! { "x-message-ttl": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": target };
        amqp.declare(target, arguments).await.unwrap();
        amqp.declare(&source, forwarding).await.unwrap();
        for digit in ["1", "2"] {
            amqp.publish("", &source, &digit.repeat(3000)).await.unwrap();
        }

        let first = next(&mut amqp, target).await;
        server.wait_for_log(&format!("{source}..forward")).await;
        assert_eq!(amqp.inspect(target).await.unwrap().message_count, 0);

        amqp.put_ack(&first);
        assert_eq!([first.body[0], next(&mut amqp, target).await.body[0]], *b"12");
    }
}

#[tokio::test]
async fn a_single_active_consumer_of_a_backup_does_not_block_a_cluster_on_hold() {
    let (server, mut amqp) = connected().await;
    amqp.declare("q", table! { "x-single-active-consumer": true }).await.unwrap();
    amqp.publish("", "q", "kept").await.unwrap();
    amqp.consume("q").await.unwrap();

    let backup = server.data().with_extension("backup").display().to_string();
    server.manage(&["backup", "save", &backup]).await;
    let mut restored = Server::prepare(with_amqp(Options::default()));
    printed(&kubemq(&["backup", "restore", &backup, "--data", restored.data().to_str().unwrap()]).await, 0);
    restored.restart().await;

    let mut amqp = connect(&restored).await;
    amqp.consume("q").await.unwrap();
    assert_eq!(amqp.delivery().await.unwrap().text(), "kept");
}

#[tokio::test]
async fn a_team_with_a_dead_letter_exchange_can_be_removed() {
    let (server, mut amqp) = connected().await;
    amqp.declare("shop.work", table! { "x-dead-letter-exchange": "amq.fanout" }).await.unwrap();

    server.manage(&["teams", "remove", "shop", "--yes"]).await;
    assert_eq!(code(amqp.inspect("shop.work").await), NOT_FOUND);
}
