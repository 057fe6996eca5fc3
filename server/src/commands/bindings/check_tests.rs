//! What `kubemq bindings check` finds with the drivers of this program.

use std::path::Path;

use kubemq_bindings::check;
use kubemq_connectors::{Binding, config};
use kubemq_drivers::{REGISTRY, catalog};
use kubemq_schema::{Resolver, file};
use serde_json::json;

const QUEUE: &str = "{kind: queue, properties: {channel: q}}";
const ECHO: &str = "{kind: echo}";

fn problems(source: &str, target: &str) -> String {
    let text = format!("bindings:\n- name: b\n  source: {source}\n  target: {target}\n");
    let tree = file::parse(&text, Path::new("bindings.yaml")).unwrap();
    check(&config::read_file(&tree, &REGISTRY, &Resolver::default(), |_| false).unwrap().bindings).concat()
}

#[test]
fn what_would_fail_at_start_is_found() {
    let end = |kind: &str, properties: &str| format!("{{kind: {kind}, properties: {{{properties}}}}}");
    let http = |more: &str| end("http", &format!("methods: post, path: /, listen: '127.0.0.1:1', {more}"));
    let mut rows = vec![
        (QUEUE.to_owned(), QUEUE.to_owned(), "the channel `q` is bound to itself"),
        (end("queue", "channel: a b"), ECHO.to_owned(), "source kubemq.queue: the queue name is invalid"),
        (end("events-store", "channel: a, start_from: soon"), ECHO.to_owned(), "`start_from: soon`"),
        (QUEUE.to_owned(), end("queue", "channel: a, address: 127.0.0.1"), "is not of the form host:port"),
        (QUEUE.to_owned(), end("queue", "channel: 'a.{nothing}'"), "target kubemq.queue"),
    ];
    if cfg!(feature = "full") {
        let pem = "jwt_key: 'file:security/src/fixtures/rsa.pub.pem'";
        rows.extend([
            (http("tls_certificate: none, tls_key: none"), ECHO.to_owned(), "source http"),
            (http(&format!("auth: jwt, jwt_algorithm: HS256, {pem}")), ECHO.to_owned(), "needs a shared secret"),
            (QUEUE.to_owned(), end("cache.redis", "url: nonsense"), "target cache.redis"),
            (QUEUE.to_owned(), end("messaging.nats", "url: 'tls://127.0.0.1:1', ca_cert: none"), "`ca_cert`"),
        ]);
    }
    for (source, target, expected) in rows {
        let problems = problems(&source, &target);
        assert!(problems.contains(expected), "{source} to {target}: {problems}");
    }
    assert_eq!(problems(QUEUE, ECHO), "");
}

#[test]
fn a_setting_that_names_the_source_queue_gets_a_warning() {
    let warnings = |own: &str, property: &str| {
        let source = format!("{{kind: queue, properties: {{channel: q, {property}}}}}");
        let text = format!("bindings:\n- name: b\n  source: {source}\n  target: {ECHO}\n  {own}\n");
        let tree = file::parse(&text, Path::new("bindings.yaml")).unwrap();
        config::read_file(&tree, &REGISTRY, &Resolver::default(), |_| false).unwrap().warnings.concat()
    };
    assert!(warnings("dead_letter_queue: q", "resend: r").contains("`dead_letter_queue` is the source queue `q`"));
    assert!(warnings("dead_letter_queue: d", "resend: q").contains("`resend` is the source queue `q`"));
    assert_eq!(warnings("dead_letter_queue: d", "resend: r"), "");
}

fn read(bindings: &serde_json::Value) -> Vec<Binding> {
    let tree = file::parse(&format!("bindings: {bindings}"), Path::new("bindings.yaml")).unwrap();
    config::read_file(&tree, &REGISTRY, &Resolver::default(), |_| false).unwrap().bindings
}

#[test]
fn circle_through_responses_copies_or_dead_letters_gets_one_warning() {
    for (kind, source, from, expected) in [
        ("queue", json!({"channel": "a", "response_channel": "b"}), "b", 1),
        ("queue", json!({"channel": "a", "resend": "b"}), "b", 1),
        ("queue", json!({"channel": "a", "resend": "a"}), "b", 1),
        ("queue", json!({"channel": "a"}), "out.dead-letters", 1),
        ("events-store", json!({"channel": "a", "response_channel": "a"}), "b", 1),
        ("events-store", json!({"channel": "a"}), "out.dead-letters", 0),
        ("queue", json!({"channel": "a", "response_channel": "c"}), "b", 0),
    ] {
        let end = |channel: &str| json!({"kind": kind, "properties": {"channel": channel}});
        let bindings = json!([
            {"name": "out", "source": {"kind": kind, "properties": source}, "target": end("z")},
            {"name": "back", "source": end(from), "target": end("a")},
        ]);

        let tree = file::parse(&format!("bindings: {bindings}"), Path::new("bindings.yaml")).unwrap();
        let warnings = config::read_file(&tree, &REGISTRY, &Resolver::default(), |_| false).unwrap().warnings;

        assert_eq!(warnings.concat().matches("can circle").count(), expected, "{bindings}");
    }
}

#[test]
fn only_a_circle_that_nothing_ends_is_endless() {
    for (kind, from, back, expected) in [
        ("queue", "b", json!({"channel": "a"}), 1),
        ("queue", "b", json!({"channels": "c,a"}), 1),
        ("events", "*", json!({"channel": "c"}), 1),
        ("events", ">", json!({"channel": "copy.{channel}"}), 1),
        ("events", "*", json!({"channel": "copy.{channel}"}), 0),
        ("events-store", "b~0", json!({"channel": "a"}), 1),
        ("queue", "b", json!({"channel": "c"}), 0),
        ("queue", "b", json!({"channel": "a", "delay_seconds": 5}), 0),
        ("queue", "b", json!({"channel": "a", "address": "127.0.0.1:1"}), 0),
    ] {
        let end = |channel: &str| json!({"kind": kind, "properties": {"channel": channel}});
        let bindings = read(&json!([
            {"name": "out", "source": end("a"), "target": end("b")},
            {"name": "back", "source": end(from), "target": {"kind": kind, "properties": back}},
        ]));

        let circles = kubemq_connectors::circles::endless(bindings.iter(), &str::is_empty);
        assert_eq!(circles.len(), expected, "{from} to {back}");
    }
}

#[cfg(feature = "full")]
#[test]
fn unfilled_placeholder_is_rejected_only_if_keys_collide() {
    let outbox = "{kind: stores.postgres, properties: {connection: 'postgres://127.0.0.1:1/a', table: t}}";

    for (source, key, collides) in [
        (outbox, "{channel}/{sequence}.json", true),
        (outbox, "{body.customer}/{sequence}", true),
        (outbox, "{date}/{channel}", true),
        (outbox, "{channel}/{body.customer}", false),
        (outbox, "{sequence}-{message_id}", false),
        (QUEUE, "{channel}/{sequence}.json", false),
    ] {
        let target = format!("{{kind: cache.redis, properties: {{url: 'redis://127.0.0.1:1', key: '{key}'}}}}");
        assert_eq!(problems(source, &target).contains("overwrite each other"), collides, "{key}");
    }
}

#[test]
fn a_partition_may_not_be_bound_to_its_own_topic() {
    let end = |kind: &str, channel: &str| format!("{{kind: {kind}, properties: {{channel: '{channel}'}}}}");
    let looped = problems(&end("events-store", "t~0"), &end("events-store", "t"));
    assert!(looped.contains("the partition `t~0` is bound to its own topic `t`"), "{looped}");
    for (kind, from, to) in [
        ("events-store", "t~0", "u"),
        ("events-store", "t~01", "t"),
        ("events-store", "t~old", "t"),
        ("queue", "t~0", "t"),
    ] {
        assert_eq!(problems(&end(kind, from), &end(kind, to)), "", "{kind} {from} to {to}");
    }
}

#[cfg(feature = "http")]
#[test]
fn two_sources_on_one_route_are_found() {
    let http = |more: &str| format!("{{methods: post, path: /a, {more}}}");
    let second = |first: &str, second: &str| {
        let target = format!("{ECHO}\n- name: c\n  source: {{kind: http, properties: {second}}}\n  target: {ECHO}");
        problems(&format!("{{kind: http, properties: {first}}}"), &target)
    };
    let taken = "binding `c`: source http: the binding b already handles POST for this path on port 8083";
    assert!(second(&http(""), &http("listen: ':8083'")).starts_with(taken));
    assert!(second(&http(""), &http("listen: '127.0.0.1:8083'")).starts_with(taken));
    assert!(second(&http("hosts: 'x,y'"), &http("hosts: Y")).starts_with(taken));
    assert_eq!(second(&http(""), &http("hosts: y")) + &second(&http(""), &http("listen: ':8084'")), "");
    let twice = format!("{{kind: http, connections: [{0}, {0}]}}", http(""));
    assert!(problems(&twice, ECHO).contains("the binding b already handles POST"));
}

#[test]
fn the_example_of_each_kind_passes_and_nothing_connects() {
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    server.set_nonblocking(true).unwrap();
    let address = server.local_addr().unwrap().to_string();
    let sources = catalog::sources().into_iter().map(|about| (true, about));
    let mut checked = 0;
    for (is_source, about) in sources.chain(catalog::targets().into_iter().map(|about| (false, about))) {
        let Some((before, after)) = about.example.split_once("localhost:") else { continue };
        let example = format!("{before}{address}{}", after.trim_start_matches(|it: char| it.is_ascii_digit()));
        let end = format!("\n    kind: {}\n    properties:\n      {}", about.name, example.replace('\n', "\n      "));
        assert_eq!(if is_source { problems(&end, ECHO) } else { problems(QUEUE, &end) }, "");
        assert!(server.accept().is_err(), "{} connected", about.name);
        checked += 1;
    }
    assert!(checked >= if cfg!(feature = "full") { 15 } else { 1 }, "{checked}");
}
