//! The deny matrix: every route in the OpenAPI description is called by callers that lack what it needs.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode, header};
use futures_util::future::join_all;
use kubemq_access::tokens::{SignatureAlgorithm, TokenRules, sign};
use kubemq_access::{Admission, ConnectionInfo, Credentials, Phase};
use kubemq_bindings::testing::{BindingStore, StateValue};
use kubemq_broker::Kind;
use kubemq_formats::Message;
use kubemq_gateway::Error;
use kubemq_listener::ingest::IngestBudget;
use kubemq_node::{Formation, Node};
use kubemq_policy::access::Matching;
use kubemq_replica::Unavailable;
use kubemq_runtime::sync::watch;
use kubemq_security::{PolicyOptions, Source, TokenOptions};
use serde_json::{Value, json};
use tower::ServiceExt as _;

use super::*;
use crate::conventions::API_PREFIX;
use crate::history::documents::CheckedDocuments;
use crate::shared::NodeHandles;
use crate::tests::{shared, start};

/// One operation of the API, with arguments that are valid.
#[derive(Clone, Debug)]
struct Operation {
    method: String,
    path: String,
    body: String,
    needs: Vec<String>,
}

fn operations() -> Vec<Operation> {
    let api: Value = serde_json::from_str(openapi::DESCRIPTION).unwrap();
    let mut operations = Vec::new();
    for (template, methods) in api["paths"].as_object().unwrap() {
        let kind = if template.contains("/subscribers") || template.ends_with("/partitions") {
            "events_store"
        } else {
            "queues"
        };
        let argument = |segment: &str| match segment {
            "{kind}" => kind.to_owned(),
            "{type}" => "group".to_owned(),
            "{change}" => "snapshot".to_owned(),
            "{action}" => "pause".to_owned(),
            "{sequence}" | "{id}" => "1".to_owned(),
            "{delayedId}" => "1-1".to_owned(),
            _ if segment.starts_with('{') => "orders".to_owned(),
            _ => segment.to_owned(),
        };
        for (method, operation) in methods.as_object().unwrap() {
            let needs: Vec<String> =
                serde_json::from_value(operation["security"][0]["token"].clone()).unwrap_or_default();
            assert!(!needs.is_empty() || template == "/session", "{method} {template} does not say what it needs");
            let example = &operation["requestBody"]["content"]["application/json"]["example"];
            let mut parameters = operation["parameters"].as_array().into_iter().flatten();
            let required = parameters.find(|parameter| parameter["in"] == "query" && parameter["required"] == true);
            let query = required.map_or_else(String::new, |it| format!("?{}=a", it["name"].as_str().unwrap()));
            operations.push(Operation {
                method: method.to_uppercase(),
                path: API_PREFIX.to_owned() + &template.split('/').map(argument).collect::<Vec<_>>().join("/") + &query,
                body: if example.is_null() { String::new() } else { example.to_string() },
                needs,
            });
        }
    }
    assert!(operations.len() > 10);
    operations
}

struct Port {
    router: Router,
    node: Node,
}

impl Port {
    async fn start(options: &kubemq_security::Options) -> Self {
        let (node, management, kafka) = start(Formation::Standalone).await;
        node.ready().await;
        let runtime = node.gateway().runtime().clone();
        let security = kubemq_security::start(options, &Default::default(), &runtime).await.unwrap();
        let (_, phases) = watch::channel(Phase::Serving(node.gateway().clone()));
        let admission = Admission::new(runtime, security, IngestBudget::default(), phases);
        let handles = NodeHandles {
            management: Arc::new(management.into()),
            topics: Arc::new(kafka.into()),
            ..NodeHandles::default()
        };
        Self { router: crate::server::routes(shared(Arc::clone(&admission), handles)), node }
    }

    /// Calls an operation and returns the status. An error must be a problem. Like a generated client, this sends a
    /// content type only with a body.
    async fn call(&self, operation: &Operation, address: &str, headers: &[(&str, &str)]) -> StatusCode {
        let request = Request::builder().method(operation.method.as_str()).uri(&operation.path);
        let mut request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        if !operation.body.is_empty() && !headers.iter().any(|(name, _)| *name == "content-type") {
            request = request.header(header::CONTENT_TYPE, "application/json");
        }
        let request = request.extension(ConnectionInfo { address: address.parse().ok(), ..ConnectionInfo::default() });
        let response =
            self.router.clone().oneshot(request.body(Body::from(operation.body.clone())).unwrap()).await.unwrap();
        let status = response.status();
        if !status.is_success() {
            assert_eq!(response.headers()[header::CONTENT_TYPE], "application/problem+json", "{operation:?}");
            let problem: Value =
                serde_json::from_slice(&to_bytes(response.into_body(), 1 << 20).await.unwrap()).unwrap();
            assert_eq!(problem["status"], status.as_u16());
        }
        status
    }

    /// Checks that a caller is denied exactly the operations that need more than it has.
    async fn assert_allows(&self, has: &[&str], address: &str, headers: &[(&str, &str)]) {
        for operation in operations() {
            let status = self.call(&operation, address, headers).await;
            // A job or a transaction that does not exist has no channel whose permissions could be checked.
            let is_unknown = ["/jobs/", "/transactions/"].iter().any(|list| operation.path.contains(list))
                && status == StatusCode::NOT_FOUND;
            let is_allowed = operation.needs.iter().all(|need| has.contains(&need.as_str()));
            assert!(
                is_unknown || (status != StatusCode::FORBIDDEN) == is_allowed,
                "{has:?}: {status} for {operation:?}"
            );
            assert_ne!(status, StatusCode::UNAUTHORIZED, "{has:?}: {operation:?}");
        }
    }
}

const REMOTE: &str = "192.0.2.1";
const EVERYTHING: [&str; 6] = ["view", "read", "send", "write", "control", "admin"];

#[tokio::test(flavor = "multi_thread")]
async fn with_tokens_every_route_needs_what_it_says() {
    let algorithm = SignatureAlgorithm::from_name("HS256").unwrap();
    let tokens = TokenOptions {
        key: Source::Text("secret".to_owned()),
        algorithm: Some(algorithm),
        rules: TokenRules::default(),
    };
    let policy = r#"[{"ClientID": "reader|both", "Channel": ".*", "Queues": true, "EventsStore": true, "Exchanges": true, "Read": true},
                     {"ClientID": "sender", "Channel": ".*", "Queues": true, "EventsStore": true, "Exchanges": true, "Send": true},
                     {"ClientID": "writer|both", "Channel": ".*", "Queues": true, "EventsStore": true, "Exchanges": true, "Write": true}]"#;
    let policy =
        PolicyOptions { source: Source::Text(policy.to_owned()), matching: Matching::Whole, reload_interval: None };
    let admins = vec!["root".to_owned()];
    let options = kubemq_security::Options {
        tokens: Some(tokens),
        policy: Some(policy),
        admins,
        ..kubemq_security::Options::default()
    };
    let port = Port::start(&options).await;
    let rows: [(&str, &[&str]); 5] = [
        ("sender", &["view", "send"]),
        ("reader", &["view", "read"]),
        ("writer", &["view", "send", "write"]),
        ("both", &["view", "read", "send", "write"]),
        ("root", &EVERYTHING),
    ];
    for (client, has) in rows {
        let token = sign(&json!({"ClientID": client}), algorithm, "secret").unwrap();
        // With authentication, being local grants nothing.
        port.assert_allows(has, "127.0.0.1", &[("authorization", &token)]).await;
    }
    join_all(operations().iter().map(async |operation| {
        let expected = if operation.needs.is_empty() { StatusCode::OK } else { StatusCode::UNAUTHORIZED };
        assert_eq!(port.call(operation, "127.0.0.1", &[]).await, expected, "{operation:?}");
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_authentication_a_remote_caller_only_views_unless_the_api_is_open() {
    let closed = Port::start(&kubemq_security::Options::default()).await;
    closed.assert_allows(&["view"], REMOTE, &[]).await;
    closed.assert_allows(&["view"], "127.0.0.1", &[("x-forwarded-for", REMOTE)]).await;
    closed.assert_allows(&EVERYTHING, "127.0.0.1", &[]).await;
    let open =
        Port::start(&kubemq_security::Options { is_api_open: true, ..kubemq_security::Options::default() }).await;
    open.assert_allows(&["view", "read", "send", "write"], REMOTE, &[]).await;
    open.assert_allows(&["view"], REMOTE, &[("host", "rebound.example")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_id_token_counts_only_on_this_port_and_grants_nothing_by_itself() {
    let runtime = kubemq_runtime::Runtime::real();
    let (issuer, key) = kubemq_security::testing::start_provider(&runtime).await;
    let login = kubemq_access::LoginOptions {
        issuer: issuer.clone(),
        client_id: "dashboard".to_owned(),
        name_claim: "email".to_owned(),
        groups_claim: "groups".to_owned(),
        scopes: Vec::new(),
        origins: Vec::new(),
    };
    let algorithm = SignatureAlgorithm::from_name("HS256").ok();
    let tokens = TokenOptions { key: Source::Text("secret".to_owned()), algorithm, rules: TokenRules::default() };
    let id_token = |audience: &str, group: &str| {
        let claims =
            json!({"iss": issuer, "aud": audience, "exp": u32::MAX, "email": "a@example.com", "groups": [group]});
        sign(&claims, SignatureAlgorithm::from_name("ES256").unwrap(), &key).unwrap()
    };
    for tokens in [None, Some(tokens)] {
        let admins = vec!["group:ops".to_owned()];
        let options = kubemq_security::Options {
            login: Some(login.clone()),
            tokens,
            admins,
            ..kubemq_security::Options::default()
        };
        let port = Port::start(&options).await;
        port.assert_allows(&["view"], REMOTE, &[("authorization", &id_token("dashboard", "dev"))]).await;
        port.assert_allows(&EVERYTHING, REMOTE, &[("authorization", &id_token("dashboard", "ops"))]).await;
        let for_another_client = id_token("wiki", "ops");
        let status = port.call(&operations()[0], REMOTE, &[("authorization", &for_another_client)]).await;
        assert_eq!(status, StatusCode::UNAUTHORIZED);

        let token = id_token("dashboard", "ops");
        let on_grpc = kubemq_security::start(&options, &Default::default(), &runtime)
            .await
            .unwrap()
            .authenticate(&Credentials::parse(&token), &ConnectionInfo::default());
        assert_eq!(on_grpc.ok().and_then(|caller| caller.client), None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_route_ignores_an_argument() {
    let port = Port::start(&kubemq_security::Options::default()).await;
    for operation in operations() {
        let separator = if operation.path.contains('?') { '&' } else { '?' };
        let with_parameter = Operation { path: format!("{}{separator}unknown=1", operation.path), ..operation.clone() };
        // With the line break, this is also a whole line of a file.
        let with_field = Operation { body: "{\"unknown\": 1}\n".to_owned(), ..operation };
        // The body of a request that needs no credentials is not read.
        for request in [with_parameter, with_field].iter().filter(|request| request.path != SESSION_PATH) {
            assert_eq!(port.call(request, "127.0.0.1", &[]).await, StatusCode::UNPROCESSABLE_ENTITY, "{request:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_foreign_page_reaches_no_route() {
    let port = Port::start(&kubemq_security::Options::default()).await;
    for operation in operations() {
        let headers = [("host", "localhost:8080"), ("origin", "http://localhost:3000")];
        assert_eq!(port.call(&operation, "127.0.0.1", &headers).await, StatusCode::FORBIDDEN, "{operation:?}");
        if operation.method != "GET" {
            let form = [("content-type", "text/plain")];
            assert_eq!(port.call(&operation, "127.0.0.1", &form).await, StatusCode::BAD_REQUEST, "{operation:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_page_that_may_be_foreign_needs_a_content_type_without_a_body() {
    let port = Port::start(&kubemq_security::Options::default()).await;
    let rows: [(&[(&str, &str)], bool); 5] = [
        (&[], false),
        (&[("sec-fetch-site", "same-origin")], false),
        (&[("sec-fetch-site", "same-site")], true),
        (&[("sec-fetch-site", "cross-site")], true),
        (&[("host", "localhost:8080"), ("origin", "http://localhost:8080")], true),
    ];

    for operation in operations().iter().filter(|it| it.method != "GET" && it.body.is_empty()) {
        for (headers, is_rejected) in rows {
            let status = port.call(operation, "127.0.0.1", headers).await;
            assert_eq!(status == StatusCode::BAD_REQUEST, is_rejected, "{status} with {headers:?} for {operation:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_document_stops_its_work_and_is_reported_with_a_remedy_that_works() {
    let port = Port::start(&kubemq_security::Options::default()).await;
    let gateway = port.node.gateway();
    let call = async |method: &str, path: &str, body: Value| {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let operation =
            Operation { method: method.to_owned(), path: format!("{API_PREFIX}{path}"), body, needs: Vec::new() };
        port.call(&operation, "127.0.0.1", &[]).await.as_u16()
    };
    let send = async |queue: &str| {
        let message =
            Message { channel: queue.to_owned(), client: "a".to_owned(), body: "a".into(), ..Message::default() };
        port.node.session().sender().prepare_send(Kind::Queue, message.into()).err().and_then(|it| it.result.err())
    };
    let mut checked = CheckedDocuments::default();
    let mut findings = async || checked.update(&gateway.catalog().documents()).await;

    let offset = BindingStore::new(port.node.replica(), gateway).binding_state("b", "", "offset");
    offset.save(StateValue::default(), None).await.unwrap();
    assert_eq!(call("PUT", "/quotas/q", json!({"spec": {"channels": ["q.>"], "maxChannels": 1}})).await, 201);
    assert_eq!(findings().await, []);
    assert_eq!(call("DELETE", "/unreadable-documents/quotas%2Fq", Value::Null).await, 404);

    let state = gateway
        .catalog()
        .documents()
        .list("binding-state/")
        .map(|(name, _)| format!("binding-state/{name}"))
        .collect::<String>();
    let names = [
        &state,
        "bindings/b",
        "bucket/claim",
        "cluster/backup-deletions",
        "cluster/backups",
        "jobs/running/1",
        "quotas/q",
        "rules/queues/shop.>",
        "schedule-progress/s",
        "schedules/s",
        "topics/t",
        "user-groups/g",
        "users/u",
    ];
    // Backwards, because the progress of a schedule that does not exist yet would be removed.
    for name in names.iter().rev() {
        gateway.catalog().put(name, None, Some(&7)).await.unwrap();
    }

    offset.load().await.unwrap_err();
    assert!(matches!(send("shop.orders").await, Some(Error::Unavailable(Unavailable::Document(_)))));
    assert_eq!(send("other").await, None);
    assert_eq!(call("GET", "/users/u", Value::Null).await, 409);

    // A rule can simply be set again.
    assert_eq!(call("PUT", "/rules/queues/shop.%3E", json!({"spec": {"maxMessages": 9}})).await, 200);
    assert_eq!(send("shop.orders").await, None);
    gateway.catalog().put("rules/queues/shop.>", None, Some(&7)).await.unwrap();

    let found = findings().await;
    assert_eq!(found.iter().map(|it| it.subject.as_deref().unwrap()).collect::<Vec<_>>(), names);
    for finding in found {
        assert!(finding.summary.contains("invalid type: integer `7`"), "{finding:?}");
        let (_, rest) = finding.advice.split_once("`DELETE /api/v1").unwrap();
        let (path, _) = rest.split_once('`').unwrap();
        assert_eq!(call("DELETE", path, Value::Null).await, 204, "{path}");
    }
    assert_eq!(findings().await, []);
    assert_eq!(offset.load().await, Ok(None));
    assert_eq!(gateway.state().read_local(|state| state.quotas().len()), 0);
}
