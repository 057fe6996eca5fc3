//! Guarantee: `config check` names each upgrade step that applies, until the step is taken.

use std::path::Path;
use std::process::Command;

use kubemq_tests::Server;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::process::binary;

/// Each row has a part of a step's text, a configuration that needs it, and what takes the place of `STEP` to follow it.
const SETTINGS: &[(&str, &str, &str)] = &[
    ("clients on other machines", "{STEP}", "grpc: {bindAddress: '::'}"),
    ("the dashboard, the API", "{STEP}", "api: {bindAddress: '::'}"),
    ("outlast seven days", "{STEP}", "store: {maxRetention: 7d}"),
    ("at the receive limit", "{STEP}", "compatibility: strict"),
    ("each settled poll", "{STEP}", "grpc: {completeGoPolls: false}"),
    ("fetched again", "{authorization: {enable: true, url: 'http://127.0.0.1:1', STEP}}", "autoReload: 0"),
    (
        "without the claim ClientID",
        "{authorization: {enable: true, url: 'http://127.0.0.1:1'}, authentication: {enable: true, \
         jwtConfig: {jwksUrl: 'https://127.0.0.1:1', audience: broker}, STEP}}",
        "identityClaim: sub",
    ),
];

/// The same for bindings, with the section, kind and properties of the endpoint that needs the step.
const BINDINGS: &[(&str, &str, &str, &str)] = &[
    ("only where the broker serves", "source: http", "methods: post, path: /a", "listen: '0.0.0.0:8083'"),
    ("is no delivery", "target: http", "url: 'http://127.0.0.1:1'", "success_statuses: 303"),
    ("has no column", "target: stores.postgres", "connection: 'postgres://db/a', table: a", "ignore_fields: b"),
    ("is sent as it is", "target: messaging.kafka", "brokers: 'k:9092', topic: a", "body_mode: request"),
    (
        "replays the records",
        "source: messaging.kafka",
        "brokers: 'k:9092', topics: a, consumer_group: b",
        "initial_offset: oldest",
    ),
    ("reaches no queue", "target: messaging.rabbitmq", "url: 'amqp://r', exchange: a", "mandatory: false"),
    ("address is a queue", "target: messaging.amqp", "url: 'amqp://r', address: a", "address_type: topic"),
    ("ActiveMQ.DLQ", "source: messaging.activemq", "host: 'a:61613', destination: /queue/a", "empty_messages: accept"),
    ("MQTT 5", "target: messaging.mqtt", "host: 'm:1883', topic: a", "version: 3.1.1"),
];

fn check(directory: &Path, configuration: &str) -> String {
    std::fs::write(directory.join("config.yaml"), configuration).unwrap();

    let mut command = Command::new(binary());
    command.args(["config", "check"]).current_dir(directory).env_clear();
    printed(&command.output().unwrap(), 0)
}

fn assert_step(text: &str, configuration: &str, step: &str) {
    let directory = tempfile::tempdir().unwrap();

    let before = check(directory.path(), &configuration.replace("STEP", ""));
    assert!(before.contains(text), "{text}: {before}");

    let after = check(directory.path(), &configuration.replace("STEP", step));
    assert!(!after.contains(text), "{text}: {after}");
}

#[test]
fn a_step_for_a_setting_is_named_until_it_is_taken() {
    for (text, configuration, step) in SETTINGS {
        assert_step(text, configuration, step);
    }
}

#[test]
fn the_step_for_an_endpoint_in_a_variable_is_named_until_the_bucket_has_that_endpoint() {
    let directory = tempfile::tempdir().unwrap();

    for (endpoint, is_named) in [("bucket.endpoint=", true), ("bucket.endpoint=http://127.0.0.1:1", false)] {
        let mut command = Command::new(binary());
        command.args([
            "config",
            "check",
            "--set",
            "bucket.url=s3://b",
            "--set",
            "bucket.useRole=true",
            "--set",
            endpoint,
        ]);
        command.current_dir(directory.path()).env_clear();
        command.envs(["AWS_ENDPOINT_URL", "AWS_METADATA_ENDPOINT"].map(|name| (name, "http://127.0.0.1:1")));

        let output = String::from_utf8(command.output().unwrap().stderr).unwrap();
        let is_built = !output.contains("--features cloud-buckets");
        assert_eq!(output.contains("the bucket takes only credentials"), is_named && is_built, "{output}");
    }
}

#[tokio::test]
async fn a_step_for_a_binding_is_named_until_it_is_taken() {
    let events = "bindings: [{name: a, source: {kind: events, properties: {channel: a}}, target: {kind: echo}, STEP}]";
    assert_step("binding a: failed events end in the dead-letter queue", events, "on_error: skip");
    assert_step("binding a: a message that always gets an unclear error", events, "on_unclear_error: wait");

    for (text, endpoint, properties, step) in BINDINGS {
        let (section, kind) = endpoint.split_once(": ").unwrap();
        let is_built = kubemq(&["bindings", "kinds", kind]).await.status.success();
        if !is_built && kind.starts_with("messaging.") {
            continue;
        }

        let other = if section == "source" { "target" } else { "source" };
        let configuration = format!(
            "bindings: [{{name: a, {other}: {{kind: queue, properties: {{channel: a}}}}, \
             {section}: {{kind: {kind}, properties: {{{properties}, STEP}}}}}}]"
        );
        assert_step(text, &configuration, step);
    }
}

#[test]
fn look_ahead_is_accepted_with_a_notice() {
    let directory = tempfile::tempdir().unwrap();
    let configuration = "bindings: [{name: a, on_unclear_error: look_ahead, target: {kind: echo}, \
                         source: {kind: queue, properties: {channel: a}}}]";

    assert!(check(directory.path(), configuration).contains("`look_ahead` is read as `wait`"));
}

#[tokio::test]
async fn a_directory_of_this_release_needs_no_step() {
    let server = Server::start().await;
    let directory = tempfile::tempdir().unwrap();

    let output = check(directory.path(), &format!("store: {{storePath: '{}'}}", server.data().display()));
    assert!(!output.contains("upgrade from"), "{output}");
    assert!(!server.log().contains("upgrade from"));
}
