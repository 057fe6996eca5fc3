//! Guarantee: `kubemq migrate kafka` moves topics and groups with their offsets, can be repeated, and cuts over only
//! when nothing would be left behind.

use std::io::{BufRead as _, BufReader};
use std::process::Output;
use std::time::Duration;

use kafka_protocol::messages::LeaveGroupRequest;
use kafka_protocol::records::Record;
use kubemq_tests::api::Api;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::secured::SecurityFiles;
use kubemq_tests::shell::{self, lines};
use kubemq_tests::wait::runtime;
use kubemq_tests::{Server, wait_until};
use serde_json::{Value, json};

use super::connection::Connection;
use super::error_codes::POLICY_VIOLATION;
use super::keep_offsets::{delete, trim};
use super::raw::{LATEST, Member, batch, batch_of, configured_topic, offset_fetch_request, record, values};
use super::security::{token, with_policy};
use super::transactions::Producer;
use super::{address, start, with_kafka};

const CUTOVER: &str = "cutover --quiet-period 0s";
const BINDING: &str = "/bindings/migrate-kafka-1";
const FAILOVER_GAP: i64 = 1_000_000_000_000;

async fn migrate(server: &Server, line: &str) -> Output {
    let arguments: Vec<&str> = ["migrate", "kafka"].into_iter().chain(line.split(' ')).collect();

    shell::run(server, &arguments, "").await
}

async fn succeeds(server: &Server, line: &str) -> Vec<Value> {
    let output = migrate(server, line).await;

    printed(&output, 0);
    lines(&output)
}

async fn fails(server: &Server, line: &str, reason: &str) {
    let output = migrate(server, line).await;

    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(reason), "{line}: {output:?}");
}

async fn pause(server: &Server) {
    let api = Api::of(server);

    api.ok("POST", &format!("{BINDING}/pause"), &json!({})).await;
    api.get_when(BINDING, |binding| binding["status"]["lag"].is_null()).await;
}

/// Makes a change while the paused binding holds a cutover between its first and its last check. Returns the error.
async fn failed_cutover(server: &Server, change: impl Future<Output = ()>) -> String {
    let mut cutover = shell::command(server, &["migrate", "kafka", "cutover", "--quiet-period", "0s"]).spawn().unwrap();
    let mut notes = BufReader::new(cutover.stderr.take().unwrap()).lines();
    let waiting = runtime().tasks.spawn_blocking("notes", move || {
        assert!(notes.any(|line| line.unwrap().starts_with("Waiting for the copy")));
        notes
    });
    let notes = waiting.await.unwrap();

    change.await;
    Api::of(server).ok("POST", &format!("{BINDING}/resume"), &json!({})).await;
    printed(&shell::finish(cutover, "").await, 1);
    notes.last().unwrap().unwrap()
}

/// Returns whether the build has the Kafka driver. If not, the command must name the feature.
async fn has_driver(server: &Server) -> bool {
    let has_driver = kubemq(&["bindings", "kinds", "messaging.kafka"]).await.status.success();
    if !has_driver {
        fails(server, &format!("plan --from {}", address(server)), "--features kafka").await;
    }
    has_driver
}

/// Two nodes. The source has the topic `orders`, with three records in the first of its two partitions.
struct Sites {
    source: Server,
    target: Server,
    there: Connection,
    here: Connection,
}

impl Sites {
    async fn start() -> Option<Self> {
        let target = start(&[]).await;
        if !has_driver(&target).await {
            return None;
        }

        let source = start(&[]).await;
        let here = Connection::open(&address(&target)).await;
        let mut there = Connection::open(&address(&source)).await;
        assert_eq!(there.try_create(configured_topic("orders", 2, &[("preallocate", "true")])).await, 0);
        there.produce("orders", 0, batch_of(&["a", "b", "c"])).await.unwrap();

        Some(Self { source, target, there, here })
    }
}

#[tokio::test]
async fn a_migration_is_planned_repeated_and_finished_after_an_interruption() {
    let Some(Sites { source, target, mut there, mut here }) = Sites::start().await else { return };
    let api = Api::of(&target);
    let from = format!("--from {}", address(&source));
    there.create("taken", 1).await;
    here.create("taken", 1).await;

    fails(&target, &format!("start {from}"), "is not a mirror (taken)").await;
    fails(&target, &format!("start {from} --topic odrers"), "no topic that matches `odrers`").await;
    let plan = succeeds(&target, &format!("plan {from} --exclude ta*")).await;
    assert_eq!(plan[0]["topics"][0]["warnings"], json!(["preallocate has no effect here"]));
    assert_eq!(api.get("/mirrors").await["items"], json!([]));

    succeeds(&target, &format!("start {from} --topic orders")).await;
    let revision = api.get(BINDING).await["revision"].take();
    assert_eq!(succeeds(&target, "start --topic orders").await[0]["topics"][0]["change"], "keep");
    assert_eq!(api.get(BINDING).await["revision"], revision);
    fails(&target, &format!("start --from {}", address(&target)), "began with another cluster").await;
    fails(&target, &format!("start {from} --name second"), "migrate-kafka-1 copies to this topic").await;
    fails(&target, "cutover --name second", "there is no migration").await;

    there.grow("orders", 3).await;
    there.produce("orders", 2, batch_of(&["d"])).await.unwrap();
    there.create("later", 1).await;
    there.create("last", 1).await;
    fails(&target, "status", "repeat `start`").await;
    fails(&target, &format!("{CUTOVER} --topic orders"), "repeat `start`").await;
    fails(&target, CUTOVER, "only at the source: last, later").await;
    fails(&target, "cutover --exclude odrers", "matches no topic").await;
    fails(&target, "cutover --without-source --exclude odrers", "matches no topic").await;
    succeeds(&target, "start --exclude taken").await;
    assert_eq!(succeeds(&target, "status --wait").await[2]["state"], "caught up");
    assert_eq!(values(&here.fetch("orders", 2, 0).await.unwrap()), ["d"]);

    succeeds(&target, &format!("{CUTOVER} --topic later")).await;
    assert_eq!(here.produce("orders", 0, batch_of(&["x"])).await, Err(POLICY_VIOLATION));

    // This is what a cutover leaves if it is interrupted after its first topic.
    api.ok("DELETE", "/mirrors/last", &json!({})).await;
    assert_eq!(succeeds(&target, CUTOVER).await, [json!({"topic": "orders", "endOffsets": [3, 0, 1]})]);
    assert!(succeeds(&target, CUTOVER).await.is_empty());
    fails(&target, "cutover --topic odrers", "no topic that matches `odrers`").await;
    assert_eq!(api.get("/bindings").await["items"], json!([]));
    assert_eq!(here.produce("orders", 0, batch_of(&["x"])).await, Ok(3));
    assert_eq!(there.offset("orders", 0, LATEST).await, Ok(3));
}

#[tokio::test]
async fn a_cutover_waits_for_groups_transactions_and_the_copy() {
    let Some(Sites { source, target, mut there, mut here }) = Sites::start().await else { return };
    let billing = there.join_alone("billing", "orders", &[0, 1]).await;
    assert_eq!(there.commit(&billing, "orders", 0, 2).await, 0);
    assert_eq!(there.commit(&Member::outside("early"), "orders", 0, 1).await, 0);
    succeeds(&target, &format!("start --from {}", address(&source))).await;

    assert_eq!(succeeds(&target, "offsets").await, [json!({"group": "early", "copied": 1, "ahead": 0})]);
    fails(&target, "offsets --group billing", "members at the source: billing").await;
    fails(&target, CUTOVER, "members at the source: billing").await;
    let leave = LeaveGroupRequest::default().with_group_id(billing.group).with_member_id(billing.id);
    assert_eq!(there.call(2, &leave).await.error_code, 0);
    let early = here.join_alone("early", "orders", &[0, 1]).await;
    assert_eq!(here.commit(&early, "orders", 0, 3).await, 0);

    let mut producer = Producer::init(&address(&source), "writer", 600_000).await;
    producer.send("orders", 0, &["aborted"]).await;
    assert_eq!(succeeds(&target, "status --wait").await[0]["state"], "open transaction");
    fails(&target, CUTOVER, "a transaction is open").await;

    pause(&target).await;
    assert_eq!(producer.end(false).await, 0);
    fails(&target, &format!("{CUTOVER} --timeout 0s"), "migrate-kafka-1 is paused").await;

    let mut last = 0;
    let error =
        failed_cutover(&target, async { last = there.produce("orders", 0, batch_of(&["late"])).await.unwrap() }).await;
    assert!(error.contains("still gets records in orders"), "{error}");

    succeeds(&target, CUTOVER).await;
    assert_eq!(here.read_committed("orders", 0).await, ["a", "b", "c", "late"]);
    assert_eq!(here.produce("orders", 0, batch_of(&["x"])).await, Ok(last + 1));
    assert_eq!(here.committed("early", "orders", 0).await, 3);
    let moved = here.call(7, &offset_fetch_request("billing", "orders", 0)).await.topics.remove(0).partitions.remove(0);
    assert_eq!(moved.committed_offset, 2);
    assert_eq!(moved.metadata.as_deref(), Some("note"));
}

#[tokio::test]
async fn a_standby_takes_over_without_its_source_and_no_group_is_beyond_its_end() {
    let Some(Sites { mut source, target, mut there, mut here }) = Sites::start().await else { return };
    succeeds(&target, &format!("start --from {}", address(&source))).await;
    succeeds(&target, "status --wait").await;

    pause(&target).await;
    there.produce("orders", 0, batch_of(&["lost"])).await.unwrap();
    let billing = there.join_alone("billing", "orders", &[0, 1]).await;
    assert_eq!(there.commit(&billing, "orders", 0, 4).await, 0);
    succeeds(&target, "offsets --include-active").await;

    source.kill();
    succeeds(&target, "cutover --without-source").await;
    assert_eq!(here.committed("billing", "orders", 0).await, 3);
    assert_eq!(here.produce("orders", 0, batch_of(&["x"])).await, Ok(3 + FAILOVER_GAP));
    assert_eq!(here.produce("orders", 1, batch_of(&["y"])).await, Ok(FAILOVER_GAP));

    // The second offset is that of a consumer that had read the lost record.
    for offset in [3, 4] {
        assert_eq!(values(&here.fetch("orders", 0, offset).await.unwrap()), ["x"]);
    }
}

#[tokio::test]
async fn a_cutover_stops_if_the_mirror_has_deleted_what_a_group_has_not_read() {
    let Some(Sites { source, target, mut there, mut here }) = Sites::start().await else { return };
    assert_eq!(there.commit(&Member::outside("billing"), "orders", 0, 1).await, 0);
    succeeds(&target, &format!("start --from {}", address(&source))).await;
    succeeds(&target, "status --wait").await;

    trim(&mut here, "orders", 2).await;
    fails(&target, "offsets", "have not read: billing in orders").await;
    fails(&target, CUTOVER, "have not read: billing in orders").await;

    trim(&mut there, "orders", 2).await;
    succeeds(&target, CUTOVER).await;
}

#[tokio::test]
async fn a_cutover_stops_at_a_key_that_the_source_has_trimmed() {
    let Some(Sites { source, target, mut there, mut here }) = Sites::start().await else { return };
    let keyed = |key: &'static str| Record { key: Some(key.into()), ..record("value") };
    assert_eq!(there.try_create(configured_topic("customers", 1, &[("cleanup.policy", "compact,delete")])).await, 0);
    there.produce("customers", 0, batch(vec![keyed("ada"), keyed("bob")])).await.unwrap();
    succeeds(&target, &format!("start --from {}", address(&source))).await;
    succeeds(&target, "status --wait").await;

    // A topic without compaction may keep more than its source.
    trim(&mut there, "orders", 1).await;
    trim(&mut there, "customers", 1).await;
    fails(&target, CUTOVER, "the keys of customers before the offsets [1];").await;

    trim(&mut here, "customers", 1).await;
    succeeds(&target, CUTOVER).await;
}

#[tokio::test]
async fn a_cutover_stops_at_a_key_whose_tombstone_the_source_has_removed() {
    let target = start(&[]).await;
    if !has_driver(&target).await {
        return;
    }

    let source = start(&["store.packAfter=1s"]).await;
    let mut there = Connection::open(&address(&source)).await;
    let settings = [("cleanup.policy", "compact"), ("delete.retention.ms", "0"), ("min.cleanable.dirty.ratio", "0")];
    let keyed = |key: &'static str| Record { key: Some(key.into()), ..record("value") };
    for topic in ["deleted", "updated"] {
        assert_eq!(there.try_create(configured_topic(topic, 1, &settings)).await, 0);
        there.produce(topic, 0, batch(vec![keyed("ada"), keyed("bob")])).await.unwrap();
    }
    succeeds(&target, &format!("start --from {}", address(&source))).await;
    succeeds(&target, "status --wait").await;

    pause(&target).await;
    there.produce("updated", 0, batch(vec![keyed("ada"), keyed("ada")])).await.unwrap();
    there.produce("deleted", 0, batch(vec![Record { value: None, ..keyed("bob") }, keyed("ada")])).await.unwrap();
    for (topic, first_removed) in [("deleted", 1), ("updated", 2)] {
        let is_compacted = async || {
            let records = there.fetch(topic, 0, first_removed).await.unwrap();
            records.iter().find(|record| record.offset >= first_removed).filter(|record| record.offset == 3).map(drop)
        };
        wait_until("the source's compaction", Duration::from_secs(120), is_compacted).await;
    }
    Api::of(&target).ok("POST", &format!("{BINDING}/resume"), &json!({})).await;

    fails(&target, CUTOVER, "has deleted the key of the record at offset 1").await;
    succeeds(&target, &format!("{CUTOVER} --topic updated")).await;
}

#[tokio::test]
async fn a_recreated_topic_with_the_same_ends_is_stuck_and_holds_up_no_other() {
    let Some(Sites { source, target, mut there, mut here }) = Sites::start().await else { return };
    there.create("again", 1).await;
    there.produce("again", 0, batch_of(&["old"])).await.unwrap();
    succeeds(&target, &format!("start --from {}", address(&source))).await;
    succeeds(&target, "status --wait").await;

    delete(&mut there, "again").await;
    there.create("again", 1).await;
    there.produce("again", 0, batch_of(&["new"])).await.unwrap();
    for topic in ["again", "orders"] {
        assert_eq!(there.commit(&Member::outside("billing"), topic, 0, 1).await, 0);
    }
    Api::of(&target).get_when(BINDING, |binding| binding["status"].to_string().contains("created again")).await;

    fails(&target, "status --wait", "again is stuck").await;
    fails(&target, "cutover --quiet-period 1h", "again is stuck").await;
    fails(&target, "offsets --include-active", "the offsets in again were not copied").await;
    assert_eq!(here.committed("billing", "again", 0).await, -1);
    assert_eq!(here.committed("billing", "orders", 0).await, 1);
    succeeds(&target, &format!("{CUTOVER} --topic orders")).await;
}

#[tokio::test]
async fn a_cutover_stops_at_a_stuck_topic_that_the_error_does_not_name() {
    let Some(Sites { source, target, mut there, .. }) = Sites::start().await else { return };
    let api = Api::of(&target);
    let topics = ["t1", "t2", "t3", "t4", "t5", "t6"];
    for topic in topics {
        there.create(topic, 1).await;
        there.produce(topic, 0, batch_of(&["old"])).await.unwrap();
    }
    succeeds(&target, &format!("start --from {}", address(&source))).await;
    succeeds(&target, "status --wait").await;

    pause(&target).await;
    for topic in topics {
        delete(&mut there, topic).await;
        there.create(topic, 1).await;
        there.produce(topic, 0, batch_of(&["new"])).await.unwrap();
    }
    let cutover = format!("{CUTOVER} --topic t6 --timeout 0s");
    fails(&target, &cutover, "t6 is not being copied").await;

    api.ok("POST", &format!("{BINDING}/resume"), &json!({})).await;
    api.get_when(BINDING, |binding| binding["status"]["stuckTopics"] == json!(topics)).await;
    fails(&target, &cutover, "t6 is stuck").await;
}

#[tokio::test]
async fn a_mirror_that_is_ahead_does_not_keep_other_topics_from_starting() {
    let Some(Sites { source, target, mut there, mut here }) = Sites::start().await else { return };
    succeeds(&target, &format!("start --from {}", address(&source))).await;
    succeeds(&target, "status --wait").await;

    delete(&mut there, "orders").await;
    there.create("orders", 1).await;
    there.create("later", 1).await;
    there.produce("later", 0, batch_of(&["d"])).await.unwrap();
    assert_eq!(succeeds(&target, "start").await[0]["topics"][1]["change"], "stuck");

    succeeds(&target, "status --wait --topic later").await;
    assert_eq!(values(&here.fetch("later", 0, 0).await.unwrap()), ["d"]);
    fails(&target, "status", "orders: the mirror is ahead").await;
}

#[tokio::test]
async fn missed_offsets_are_reported_after_a_restart_and_before_a_cutover() {
    let Some(Sites { source, mut target, mut there, .. }) = Sites::start().await else { return };
    succeeds(&target, &format!("start --from {}", address(&source))).await;
    succeeds(&target, "status --wait").await;

    pause(&target).await;
    there.produce("orders", 0, batch_of(&["lost", "lost", "d"])).await.unwrap();
    let error = failed_cutover(&target, trim(&mut there, "orders", 5)).await;
    assert!(error.contains("to accept the loss"), "{error}");

    target.kill();
    target.restart().await;
    let loss = "migrate-kafka-1 missed 2 offsets";
    Api::of(&target).get_when("/overview", |overview| overview["problems"].to_string().contains(loss)).await;
    fails(&target, "status", loss).await;

    let output = migrate(&target, CUTOVER).await;
    assert!(output.status.success() && String::from_utf8_lossy(&output.stderr).contains(loss), "{output:?}");
}

#[tokio::test]
async fn both_sides_may_need_a_login_and_the_password_is_neither_stored_nor_printed() {
    let files = SecurityFiles::create(&[]);
    let password = files.token("mover");
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("source"), &password).unwrap();
    let secrets = directory.path().display();

    let policy = r#"[{"ClientID": "bindings-migrate-.*", "Channel": ".*", "EventsStore": true, "Send": true}]"#;
    let settings = ["api.admins=root", &format!("connectors.secretsDir={secrets}")];
    let target = Server::start_with(with_policy(policy, &settings)).await;
    if !has_driver(&target).await {
        return;
    }

    let source = Server::start_with(with_kafka(files.options(&["kafka.advertisedHost=localhost"]), &[])).await;
    let ca = files.path("ca.pem").display().to_string();
    printed(&shell::run(&source, &["es", "send", "orders", "a", "--ca", &ca, "--token", &password], "").await, 0);

    let root = token("root", 3600);
    let login = format!("--token {root} --secrets {secrets}");
    let begin = format!("start --from {} --set ca_cert=@{ca} --set sasl_username=mover {login}", address(&source));
    let rejection = printed(&migrate(&target, &format!("{begin} --set sasl_password={password}")).await, 2);
    assert!(rejection.contains("secret:NAME") && !rejection.contains(&password), "{rejection}");

    succeeds(&target, &format!("{begin} --set sasl_password=secret:source")).await;
    let binding = Api::of(&target).with_header("Authorization", &root).get(BINDING).await;
    assert_eq!(binding["spec"]["source"]["properties"]["sasl_password"], "secret:source");

    fails(&target, &format!("status --token {root}"), "--secrets").await;
    assert_eq!(succeeds(&target, &format!("{CUTOVER} {login}")).await[0]["endOffsets"], json!([1]));
    assert!(!target.log().contains(&password));
}

#[tokio::test]
async fn a_mirror_gets_the_defaults_of_its_source_and_only_offsets_that_it_has_reached() {
    let server = start(&[]).await;
    let api = Api::of(&server);
    let mut source = json!({"partitions": 2, "config": {"vendor.key": "1"}, "defaults": {"retention.ms": "5000"}});
    let left_out = "vendor.key is not supported, and is left out";
    assert_eq!(api.ok("PUT", "/mirrors/t", &source).await, json!({"change": "create", "warnings": [left_out]}));

    source["defaults"]["retention.ms"] = "9".into();
    let differs = "retention.ms is 5000 here, but 9 at the source";
    assert_eq!(api.ok("PUT", "/mirrors/t", &source).await["warnings"], json!([left_out, differs]));
    assert_eq!(api.problem("PUT", "/mirrors/t", &json!({"partitions": 1})).await.0, 409);
    assert_eq!(api.problem("PUT", "/mirrors/u", &json!({"partitions": 2000})).await.0, 422);

    let mut kafka = Connection::open(&address(&server)).await;
    kafka.join_alone("g", "t", &[0]).await;
    for (partition, offset, status) in [(0, 1, 422), (0, -1, 422), (2, 0, 422), (0, 0, 409)] {
        let request = json!({"group": "g", "offsets": [{"partition": partition, "offset": offset}]});
        assert_eq!(api.problem("POST", "/mirrors/t/offsets", &request).await.0, status, "{request}");
    }

    api.ok("DELETE", "/mirrors/t", &json!({})).await;
    assert_eq!(api.problem("PUT", "/mirrors/t", &source).await.0, 409);
}

#[tokio::test]
async fn the_settings_of_redpanda_are_translated_or_left_out() {
    let server = start(&[]).await;
    let api = Api::of(&server);
    let defaults = json!({"delete.retention.ms": "-1", "compression.type": "none", "segment.bytes": "4294967296"});
    let source = json!({"partitions": 1, "config": {"segment.ms": "-1"}, "defaults": defaults});

    let differs = "segment.bytes is 1073741824 here, but 4294967296 at the source";
    for change in ["create", "keep"] {
        assert_eq!(api.ok("PUT", "/mirrors/t", &source).await, json!({"change": change, "warnings": [differs]}));
    }

    let unknown_policy = json!({"partitions": 1, "defaults": {"cleanup.policy": "archive"}});
    assert_eq!(api.problem("PUT", "/mirrors/u", &unknown_policy).await.0, 422);
}
