//! Checks that unauthenticated callers are rejected on every endpoint of gRPC and REST, using the lists that the
//! listeners serve from.

use std::sync::Arc;

use axum::body::Body as HttpBody;
use axum::http::{Request, StatusCode, header};
use futures_util::future::join_all;
use kubemq_access::tokens::{SignatureAlgorithm, TokenRules, Verifier};
use kubemq_access::{Admission, Phase, Security, SecuritySettings};
use kubemq_listener::ingest::IngestBudget;
use kubemq_proto::FILE_DESCRIPTOR_SET;
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::watch;
use prost::Message as _;
use tonic::body::Body;
use tonic::service::Routes;

use crate::grpc::{Calls, GrpcPort};
use crate::rest;

/// Returns the admission control of a node that has not started yet and requires tokens.
fn requiring_tokens(runtime: &Runtime) -> Arc<Admission> {
    let verifier = Verifier::with_key("secret", SignatureAlgorithm::from_name("HS256").ok(), TokenRules::default());
    let security =
        Security::new(SecuritySettings { verifier: Some(verifier.unwrap()), ..SecuritySettings::disabled(runtime) });
    let (_, phases) = watch::channel(Phase::Starting);
    Admission::new(runtime.clone(), security, IngestBudget::default(), phases)
}

#[tokio::test]
async fn unauthenticated_callers_reach_only_public_grpc_methods() {
    let admission = requiring_tokens(&Runtime::real());
    let files = prost_types::FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap();
    let services = files.file.iter().flat_map(|file| file.service.iter().map(move |service| (file.package(), service)));
    let mut paths: Vec<String> = services
        .flat_map(|(package, service)| {
            service.method.iter().map(move |method| format!("/{package}.{}/{}", service.name(), method.name()))
        })
        .collect();
    assert!(paths.len() > 10, "{paths:?}");
    // Services that libraries add, and paths that may be added in the future.
    paths.extend(["v1", "v1alpha"].map(|v| format!("/grpc.reflection.{v}.ServerReflection/ServerReflectionInfo")));
    paths.extend(["/any.Service/Method", "/kubemq.kubemq/Ping/", "/grpc.health.v1.HealthX/Check"].map(str::to_owned));
    let port = GrpcPort::for_tests();
    let calls =
        Calls::new(admission, Routes::default(), &port, Default::default(), Default::default(), Default::default());
    let probes = join_all(paths.iter().map(|path| {
        let request = Request::post(path.as_str()).body(Body::empty()).unwrap();
        let calls = calls.clone();
        async move { calls.handle(request).await.headers()["grpc-status"].clone() }
    }));
    for (path, status) in paths.iter().zip(probes.await) {
        // Ping is public, so it gets UNAVAILABLE (14) from a node that never starts. Everything else gets
        // UNAUTHENTICATED (16).
        let expected = if path == "/kubemq.kubemq/Ping" { "14" } else { "16" };
        assert_eq!(status, expected, "{path}");
    }
}

#[tokio::test]
async fn unauthenticated_callers_reach_no_rest_endpoint() {
    let admission = requiring_tokens(&Runtime::real());
    let second = std::time::Duration::from_secs(1);
    let options = rest::RestOptions {
        body_limit: 1 << 20,
        read_timeout: second,
        write_timeout: second,
        origins: rest::Origins::default(),
    };
    let rest = rest::Endpoints::for_tests(admission, options);
    let paths = rest::endpoints().map(|(path, ..)| path).into_iter().chain(["/none"]);
    let probes = paths.flat_map(|path| ["GET", "POST", "DELETE"].map(|method| (rest.clone(), method, path)));
    let preflight = Request::options("/queue/receive").header(header::ORIGIN, "http://localhost:3000");
    let preflight = preflight.header(header::ACCESS_CONTROL_REQUEST_METHOD, "POST");
    // A preflight needs no token. It gets a not-ready error now, and the CORS response once the node is ready.
    let preflight_response = rest.handle(preflight.body(HttpBody::empty()).unwrap()).await;
    assert_eq!(preflight_response.status(), StatusCode::SERVICE_UNAVAILABLE);
    join_all(probes.map(async |(rest, method, path)| {
        let request = Request::builder().method(method).uri(path).header(header::HOST, "localhost");
        let response = rest.handle(request.body(HttpBody::empty()).unwrap()).await;
        assert_eq!(response.status(), StatusCode::UNAUTHORIZED, "{method} {path}");
    }))
    .await;
}
