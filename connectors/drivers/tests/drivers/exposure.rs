//! Settings that would expose credentials or messages are rejected before any connection is opened.

use std::path::Path;
use std::sync::Arc;

use kubemq_connectors::broker::LocalBroker;
use kubemq_connectors::config::api;
use kubemq_connectors::{Field, KindInfo, Values, check, config};
use kubemq_drivers::REGISTRY;
use kubemq_schema::{Resolver, file};
use serde_json::{Value, json};

use crate::servers::certificates::Certificates;
use crate::testing::MemoryBroker;

fn source() -> Value {
    json!({"kind": "kubemq.queue", "properties": {"channel": "a"}})
}

#[test]
fn binding_from_the_api_shows_the_brokers_aws_identity_only_to_aws() {
    let is_restricted = |about: &KindInfo, settings: &[(&str, &str)]| {
        let optional: Vec<_> = about.fields.iter().map(|field| Field { required: false, ..*field }).collect();
        (about.api_restriction)(&Values::check(&[&optional], settings.iter().copied()).unwrap()).is_some()
    };
    let iam = ("sasl_mechanism", "aws_msk_iam");
    let addresses = [
        ("endpoint", "http://localhost:1", ""),
        ("sts_endpoint", "http://localhost:1", ""),
        ("urls", "https://a.execute-api.eu-west-1.amazonaws.com", "https://a.eu-west-1.es.amazonaws.com"),
        ("brokers", "kafka.eu-west-1.elb.amazonaws.com:9098", "b-1.a.c2.kafka.eu-west-1.amazonaws.com:9098"),
        ("hosts", "cassandra.eu-west-1.amazonaws.com,localhost", "a.cassandra.eu-west-1.vpce.amazonaws.com"),
    ];

    let sources = REGISTRY.sources.built.iter().map(|kind| &kind.about);
    for about in sources.chain(REGISTRY.targets.built.iter().map(|kind| &kind.about)) {
        let has = |name: &str| about.fields.iter().any(|field| field.name == name);
        for (name, other, amazon) in addresses.into_iter().filter(|(name, ..)| has("aws_key") && has(name)) {
            assert!(is_restricted(about, &[iam, (name, other)]), "{} {name}", about.name);
            assert!(!is_restricted(about, &[iam, (name, amazon)]), "{} {name}", about.name);
            assert!(!is_restricted(about, &[iam, (name, other), ("aws_key", "own")]), "{} {name}", about.name);
        }
    }

    let target = json!({"kind": "aws.sqs", "properties": {"region": "eu-west-1", "endpoint": "http://localhost:1"}});
    let spec = [("source".to_owned(), source()), ("target".to_owned(), target)].into();
    let errors = api::read("b", &spec, &REGISTRY, None).unwrap_err();
    assert!(errors[0].pointer == "/target" && errors[0].text.contains("set `aws_key`"), "{errors:?}");
}

/// Returns what `kubemq bindings check` says about a binding with this source or target. It opens no connection.
fn check(role: &str, kind: &str, properties: &Value) -> String {
    let mut binding = json!({"name": "b", "source": source(), "target": {"kind": "echo"}});
    binding[role] = json!({"kind": kind, "properties": properties});
    let tree = file::parse(&json!({"bindings": [binding]}).to_string(), Path::new("bindings.yaml")).unwrap();
    let file = config::read_file(&tree, &REGISTRY, &Resolver::default(), |_| false).unwrap();

    let broker: Arc<dyn LocalBroker> = Arc::new(MemoryBroker::default());
    check::problems(&file.bindings, &broker).concat()
}

#[test]
fn setting_that_would_ignore_a_ca_fails_the_check() {
    let ca = Certificates::new(crate::servers::folder().path()).ca;
    let plaintext = json!({"brokers": "localhost:1", "topic": "a", "security_protocol": "plaintext"});

    for (role, kind, mut properties) in [
        ("target", "messaging.rabbitmq", json!({"url": "amqp://localhost:1"})),
        ("source", "messaging.rabbitmq", json!({"url": "amqp://localhost:1", "queue": "a"})),
        ("target", "messaging.rabbitmq", json!({"url": "amqps://localhost:1", "insecure": true})),
        ("target", "messaging.amqp", json!({"url": "amqp://localhost:1"})),
        ("target", "messaging.kafka", plaintext),
        ("target", "messaging.mqtt", json!({"host": "localhost:1", "insecure": true})),
        ("target", "messaging.nats", json!({"url": "nats://localhost:1", "insecure": true})),
        ("target", "messaging.activemq", json!({"host": "localhost:1", "insecure": true})),
        ("target", "azure.servicebus", json!({"end_point": "amqp://localhost:1", "queue_name": "a"})),
    ] {
        properties["ca_cert"] = ca.as_str().into();
        let problems = check(role, kind, &properties);
        assert!(problems.contains("`ca_cert` is set, but"), "{role} {kind}: {problems}");
    }
}

#[test]
fn region_cannot_select_a_host_outside_aws() {
    let problems = check("target", "aws.s3", &json!({"region": "localhost/"}));
    assert!(problems.contains("is not the name of an AWS region"), "{problems}");
}
