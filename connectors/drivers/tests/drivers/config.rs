//! How the engine reads and displays the settings of the real kinds.

use std::path::Path;

use kubemq_connectors::config::api::{self, Spec};
use kubemq_connectors::{KindInfo, binding, config};
use kubemq_drivers::REGISTRY;
use kubemq_schema::{Resolver, file};
use serde_json::{Value, json};

/// Returns the mistakes in a list of bindings.
fn problems(list: &str, resolver: &Resolver) -> String {
    let tree = file::parse(&format!("bindings:\n{list}"), Path::new("bindings.yaml")).unwrap();
    config::read_file(&tree, &REGISTRY, resolver, |_| false).err().unwrap_or_default().concat()
}

fn spec(source: &Value, target: &Value) -> Spec {
    [("source".to_owned(), source.clone()), ("target".to_owned(), target.clone())].into()
}

fn queue(properties: Value) -> Value {
    json!({"kind": "kubemq.queue", "properties": properties})
}

fn with_source(source: &Value) -> Spec {
    spec(source, &json!({"kind": "echo"}))
}

/// Values that hold the word `hidden` as a password or a token.
const SECRETS: [&str; 11] = [
    "redis://:hidden@cache:6379/0",
    "postgres://db/shop?user=app&password=hidden",
    "postgres://db/shop?password=a@hidden",
    "postgres://app:hidden,x@db/shop",
    "redis://hidden:1234/x@cache",
    "amqp://a:x#hidden@one",
    "nats://a:hidden@one,nats://b:hidden@two",
    "http://host/hook?access_token=hidden",
    "root:hidden@(db:3306)/shop",
    "sqlserver://db;password=hidden",
    r#"{"Authorization": "Bearer hidden", "Referer": "https://shop.example/"}"#,
];

#[test]
fn no_setting_of_any_kind_shows_a_password() {
    let sources = REGISTRY.sources.built.iter().map(|kind| &kind.about);
    for kind in sources.chain(REGISTRY.targets.built.iter().map(|kind| &kind.about)) {
        let names = kind.fields.iter().map(|field| (field.name, field.secret));
        for (name, is_secret) in names.chain(kind.ignored.iter().map(|name| (*name, true))) {
            let opaque = ["hidden", "https://hooks.example/hidden"].into_iter().filter(|_| is_secret);
            for value in SECRETS.into_iter().chain(opaque) {
                let shown = binding::masked(kind.fields, &[(name.to_owned(), value.to_owned())].into());
                assert!(!shown[name].contains("hidden"), "{} shows {shown:?}", kind.name);
            }
        }
    }
}

#[test]
fn no_property_of_any_kind_accepts_a_password_or_reads_the_server() {
    let sources = REGISTRY.sources.built.iter().map(|kind| ("source", &kind.about));
    for (role, about) in sources.chain(REGISTRY.targets.built.iter().map(|kind| ("target", &kind.about))) {
        let KindInfo { name: kind, fields, ignored, .. } = about;
        let names = fields.iter().map(|field| (field.name, field.secret));
        for (name, is_secret) in names.chain(ignored.iter().map(|name| (*name, true))) {
            let values = ["env:A", "file:a", "${A}", "amqp://a:hidden@b", "nats://hidden@b", "http://b/?token=hidden"];
            // Only a property for a URL takes a path, and only one of plain words.
            let url = if name.contains("url") {
                "https://hooks.example/T04Xq/hidden"
            } else {
                "https://hooks.example/hidden"
            };
            let opaque = ["hidden", "secret:a, hidden", url, r#"{"a": "hidden"}"#];
            for value in values.into_iter().chain(opaque.into_iter().filter(|_| is_secret)) {
                let mut spec = with_source(&queue(json!({"channel": "a"})));
                spec.insert(role.to_owned(), json!({"kind": kind, "properties": {name: value}}));
                let errors = api::read("b", &spec, &REGISTRY, None).unwrap_err();
                let field =
                    if *kind == "storage.filesystem" { "kind".to_owned() } else { format!("properties/{name}") };
                let is_rejected = errors.iter().any(|error| error.pointer == format!("/{role}/{field}"));
                assert!(is_rejected && !format!("{errors:?}").contains("hidden"), "{kind} {name}: {value}: {errors:?}");
            }
        }
    }
}

#[test]
fn unavailable_kinds_are_explained() {
    for (kind, expected) in [
        ("messaging.ibmmq", "kind `messaging.ibmmq` is not supported in this version"),
        ("stores.aerospike", "kind `stores.aerospike` is not supported in this version"),
        ("memcached", "did you mean `cache.memcached`? `kubemq bindings kinds` lists all kinds (line 4)"),
    ] {
        let text =
            format!("- name: a\n  source: {{kind: queue, properties: {{channel: q}}}}\n  target: {{kind: {kind}}}");
        let problems = problems(&text, &Resolver::default());
        assert!(problems.contains(expected), "{kind}: {problems}");
    }
}

#[cfg(feature = "http")]
#[test]
fn empty_variable_does_not_turn_authentication_off() {
    let resolver = Resolver::new([("EMPTY".to_owned(), String::new())].into(), std::path::PathBuf::new());
    for (property, is_valid) in [("auth: '${EMPTY}'", false), ("jwt_issuer: 'env:EMPTY'", false), ("auth: ''", true)] {
        let source = format!("{{kind: http, properties: {{methods: post, path: /, {property}}}}}");
        let text = format!("  [{{name: a, source: {source}, target: {{kind: queue, properties: {{channel: q}}}}}}]");
        let problems = problems(&text, &resolver);
        assert!(if is_valid { problems.is_empty() } else { problems.contains("that is empty") }, "{text}: {problems}");
    }
}

#[cfg(feature = "http")]
#[test]
fn an_address_without_a_login_and_an_external_client_id_are_accepted() {
    let properties = json!({"url": "http://shop:8000", "client_id": "shop", "default_headers": "secret:headers"});
    let target = json!({"kind": "http", "properties": properties});
    api::read("b", &spec(&queue(json!({"channel": "a"})), &target), &REGISTRY, None).unwrap();
}
