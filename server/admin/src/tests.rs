use std::sync::{Arc, OnceLock};

use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode, header};
use kubemq_access::tokens::{SignatureAlgorithm, TokenRules, sign};
use kubemq_access::{Admission, ConnectionInfo, Phase, Security};
use kubemq_listener::ingest::IngestBudget;
use kubemq_management::Management;
use kubemq_node::{Formation, Node, NodeResources, Options};
use kubemq_policy::access::Matching;
use kubemq_port_kafka::Kafka;
use kubemq_raft::network::NoPeers;
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::watch;
use kubemq_security::{PolicyOptions, Source, TokenOptions};
use kubemq_storage::fs::MemoryDisk;
use kubemq_storage::index::{IndexWriter, MemoryIndex, OpenOutcome};
use serde_json::json;
use tower::ServiceExt as _;

use crate::access;
use crate::metrics::Metrics;
use crate::server::{endpoints, routes};
use crate::shared::{NodeHandles, Setup, Shared};

pub(super) fn shared(admission: Arc<Admission>, handles: NodeHandles) -> Shared {
    Shared::new(admission, handles, Setup { grpc_port: 50_001, ..Setup::default() })
}

async fn fetch(phase: &Phase, path: &str) -> (StatusCode, String) {
    let (_sender, phases) = watch::channel(phase.clone());
    let runtime = Runtime::real();
    let admission = Admission::new(runtime.clone(), Security::disabled(&runtime), IngestBudget::default(), phases);
    let handles = NodeHandles { metrics: Arc::new(OnceLock::from(Metrics::for_tests())), ..NodeHandles::default() };
    let request = Request::get(path).body(Body::empty()).unwrap();
    let response = routes(shared(admission, handles)).oneshot(request).await.unwrap();
    let status = response.status();
    let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

pub(super) async fn start(formation: Formation) -> (Node, Management, Kafka) {
    let runtime = Runtime::real();
    let index = IndexWriter::start(|| Ok((MemoryIndex::default(), OpenOutcome::Fresh)), &runtime);
    let resources = NodeResources { runtime, disk: Arc::new(MemoryDisk::default()), peers: Arc::new(NoPeers), index };
    let mut node = Node::open(Options { formation, ..Options::new("/data") }, resources).await.unwrap();
    let kafka = Kafka::attach(&mut node);
    let (node, management) = Management::start(node, kubemq_management::Options::default()).await.unwrap();

    (node, management, kafka)
}

#[tokio::test(flavor = "multi_thread")]
async fn health_and_readiness_follow_the_phase() {
    let (leader, ..) = start(Formation::Standalone).await;
    let (joining, ..) = start(Formation::Join).await;
    leader.ready().await;
    let serving = Phase::Serving(leader.gateway().clone());
    let leaderless = Phase::Serving(joining.gateway().clone());
    let stopping = Phase::Stopping(leader.gateway().clone());
    let rows = [
        (&Phase::Starting, 500, "not healthy", 500, r#"{"is_healthy":false,"is_ready":false}"#, 503),
        (&serving, 200, "healthy", 200, r#"{"is_healthy":true,"is_ready":true}"#, 200),
        (&leaderless, 200, "healthy", 500, r#"{"is_healthy":true,"is_ready":false}"#, 200),
        (&stopping, 200, "healthy", 500, r#"{"is_healthy":true,"is_ready":false}"#, 503),
        (&Phase::Failed, 500, "not healthy", 500, r#"{"is_healthy":false,"is_ready":false}"#, 503),
    ];
    for (phase, health, expected_text, ready, body, metrics) in rows {
        let (status, text) = fetch(phase, "/health").await;
        assert_eq!((status.as_u16(), text.as_str()), (health, expected_text));
        let (status, text) = fetch(phase, "/ready").await;
        assert_eq!((status.as_u16(), text.as_str()), (ready, body));
        assert_eq!(fetch(phase, "/metrics").await.0.as_u16(), metrics);
    }
    let (_, text) = fetch(&serving, "/metrics").await;
    assert!(text.contains("kubemq_build_info") && text.contains("process_resident_memory_bytes"), "{text}");
}

#[tokio::test]
async fn browser_requests_from_other_origins_are_rejected() {
    let runtime = Runtime::real();
    let (_sender, phases) = watch::channel(Phase::Starting);
    let admission = Admission::new(runtime.clone(), Security::disabled(&runtime), IngestBudget::default(), phases);
    let routes = routes(shared(admission, NodeHandles::default()));
    for (origin, is_rejected) in [("http://evil.example", true), ("null", true), ("http://localhost:3000", false)] {
        let request = Request::post("/bindings/request").header(header::ORIGIN, origin).body(Body::empty()).unwrap();
        let status = routes.clone().oneshot(request).await.unwrap().status();
        assert_eq!(status == StatusCode::FORBIDDEN, is_rejected, "{origin}: {status}");
    }
}

#[tokio::test]
async fn unauthenticated_callers_reach_only_health_and_readiness() {
    let runtime = Runtime::real();
    let algorithm = SignatureAlgorithm::from_name("HS256").ok();
    let tokens = TokenOptions { key: Source::Text("secret".to_owned()), algorithm, rules: TokenRules::default() };
    let options = kubemq_security::Options { tokens: Some(tokens), ..kubemq_security::Options::default() };
    let security = kubemq_security::start(&options, &Default::default(), &runtime).await.unwrap();
    let (_, phases) = watch::channel(Phase::Starting);
    let admission = Admission::new(runtime, security, IngestBudget::default(), phases);
    let router = routes(shared(admission, NodeHandles::default()));
    let paths = endpoints().map(|(path, _)| path).into_iter().chain(["/health/", "/none", "/api/v1/none"]);
    let probes = paths.flat_map(|path| ["GET", "POST", "DELETE"].map(|method| (router.clone(), method, path)));
    futures_util::future::join_all(probes.map(async |(router, method, path)| {
        let request = Request::builder().method(method).uri(path).header(header::HOST, "localhost");
        let status = router.oneshot(request.body(Body::empty()).unwrap()).await.unwrap().status();
        let is_public = ["/health", "/ready"].contains(&path);
        assert_eq!(status != StatusCode::UNAUTHORIZED, is_public, "{method} {path}: {status}");
    }))
    .await;
}

#[tokio::test]
async fn unknown_paths_point_to_the_grpc_port() {
    let (status, text) = fetch(&Phase::Starting, "/queue/send").await;
    assert_eq!(status, StatusCode::NOT_FOUND);
    assert!(text.contains("to gRPC port 50001"), "{text}");
}

/// Returns whether a request counts as an admin's, and whether it may change the cluster.
async fn rights(options: &kubemq_security::Options, address: &str, headers: &[(&str, &str)]) -> (bool, bool) {
    let runtime = Runtime::real();
    let security = kubemq_security::start(options, &Default::default(), &runtime).await.unwrap();
    let (_sender, phases) = watch::channel(Phase::Starting);
    let admission = Admission::new(runtime, security, IngestBudget::default(), phases);
    let request = || {
        let peer = ConnectionInfo { address: address.parse().ok(), ..ConnectionInfo::default() };
        let request = Request::post("/cluster/snapshot").header(header::CONTENT_TYPE, "application/json");
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        request.extension(peer).body(Body::from("{}")).unwrap()
    };
    let state = shared(Arc::clone(&admission), NodeHandles::default());
    let is_admin = access::require_admin(&state, &request().into_parts().0).is_ok();
    let status = routes(shared(admission, NodeHandles::default())).oneshot(request()).await.unwrap().status();
    // An authorized caller learns that this node is still starting.
    assert!([StatusCode::SERVICE_UNAVAILABLE, StatusCode::FORBIDDEN].contains(&status), "{status}");
    (is_admin, status == StatusCode::SERVICE_UNAVAILABLE)
}

#[tokio::test]
async fn without_authentication_only_a_local_caller_is_an_admin() {
    let open = kubemq_security::Options::default();
    assert_eq!(rights(&open, "::ffff:127.0.0.1", &[]).await, (true, true));
    assert_eq!(rights(&open, "192.0.2.1", &[]).await, (false, false));
    assert_eq!(rights(&open, "127.0.0.1", &[("x-forwarded-for", "192.0.2.1")]).await, (false, false));
    assert_eq!(rights(&open, "127.0.0.1", &[("host", "page.example")]).await, (false, false));
}

#[tokio::test]
async fn changing_the_cluster_needs_an_admin_or_a_rule_that_names_it() {
    let algorithm = SignatureAlgorithm::from_name("HS256").unwrap();
    let rules = TokenRules { groups_claim: Some("groups".to_owned()), ..TokenRules::default() };
    let tokens = TokenOptions { key: Source::Text("secret".to_owned()), algorithm: Some(algorithm), rules };
    let admins = vec!["root".to_owned(), "group:ops".to_owned()];
    let without_policy =
        kubemq_security::Options { tokens: Some(tokens), admins, ..kubemq_security::Options::default() };
    let policy = r#"[{"ClientID": ".*", "Channel": ".*", "Commands": true, "Write": true},
                     {"ClientID": "operator", "Channel": "cluster", "Commands": true, "Write": true}]"#;
    let policy =
        PolicyOptions { source: Source::Text(policy.to_owned()), matching: Matching::Whole, reload_interval: None };
    let with_policy = kubemq_security::Options { policy: Some(policy), ..without_policy.clone() };
    let rows = [
        (&without_policy, json!({"ClientID": "root"}), (true, true)),
        (&without_policy, json!({"ClientID": "orders", "groups": ["dev", "ops"]}), (true, true)),
        (&without_policy, json!({"ClientID": "group:ops"}), (false, false)),
        (&without_policy, json!({"ClientID": "operator"}), (false, false)),
        (&without_policy, json!({}), (false, false)),
        (&with_policy, json!({"ClientID": "orders"}), (false, false)),
        (&with_policy, json!({"ClientID": "operator"}), (false, true)),
    ];
    for (options, claims, expected) in rows {
        let token = sign(&claims, algorithm, "secret").unwrap();
        assert_eq!(rights(options, "127.0.0.1", &[("authorization", &token)]).await, expected, "{claims}");
    }
}
