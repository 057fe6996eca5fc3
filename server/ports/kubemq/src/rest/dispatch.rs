//! Passes a call to its handler: directly if it is a plain `POST /queue/send`, and otherwise through the router.
//!
//! The router and its layers cost a quarter of a send. The direct path runs the same [`middleware::handle`] and the same
//! handler. It omits only CORS, which concerns requests with an `Origin`, and compression, which saves nothing on the
//! short response.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::handler::Handler as _;
use axum::http::{Method, header};
use axum::response::Response;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tower::ServiceExt as _;

use super::{Rest, SEND_PATH, envelope, middleware, queues, router};

/// All endpoints. Clones share them.
#[derive(Clone)]
pub(crate) struct Endpoints {
    rest: Rest,
    router: Router,
}

impl Endpoints {
    pub(crate) fn new(rest: Rest) -> Self {
        Self { router: router(Arc::clone(&rest)), rest }
    }

    /// Returns the endpoints of a node whose gRPC port has the default options.
    #[cfg(test)]
    pub(super) fn for_tests(admission: Arc<kubemq_access::Admission>, options: super::RestOptions) -> Self {
        Self::new(Arc::new(super::Interface::new(admission, options, &crate::grpc::GrpcPort::for_tests(), Vec::new())))
    }

    /// Runs a call and returns its response.
    pub(crate) fn handle(&self, request: Request) -> BoxFuture<'static, Response> {
        if !is_plain_send(&request) {
            return self.route(request);
        }
        let rest = Arc::clone(&self.rest);
        Box::pin(async move {
            let send = |request| queues::send.call(request, Arc::clone(&rest));
            let call = AssertUnwindSafe(middleware::handle(&rest, request, send));
            call.catch_unwind().await.unwrap_or_else(envelope::on_panic)
        })
    }

    fn route(&self, request: Request) -> BoxFuture<'static, Response> {
        self.router.clone().oneshot(request).map(|Ok(response)| response).boxed()
    }
}

fn is_plain_send(request: &Request) -> bool {
    request.method() == Method::POST
        && request.uri().path() == SEND_PATH
        && !request.headers().contains_key(header::ORIGIN)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::body::{Body, to_bytes};
    use axum::http::{HeaderMap, StatusCode};
    use kubemq_access::{Admission, ConnectionInfo, Phase, Security};
    use kubemq_listener::ingest::IngestBudget;
    use kubemq_node::{Node, NodeResources, Options};
    use kubemq_raft::network::NoPeers;
    use kubemq_runtime::Runtime;
    use kubemq_runtime::sync::watch;
    use kubemq_storage::fs::MemoryDisk;
    use kubemq_storage::index::{IndexWriter, MemoryIndex, OpenOutcome};
    use serde_json::Value;

    use super::*;
    use crate::rest::{Origins, RestOptions};

    const MESSAGE: &str = r#"{"MessageID": "m", "ClientID": "c", "Channel": "q", "Body": "eA=="}"#;

    fn send(body: &str, header: Option<(&str, &str)>) -> Request {
        let connection = ConnectionInfo { is_loopback_port: true, ..ConnectionInfo::default() };
        let mut request = Request::post(SEND_PATH).extension(connection).header(header::HOST, "localhost");
        if let Some((name, value)) = header {
            request.headers_mut().unwrap().remove(name);
            request = request.header(name, value);
        }
        request.body(Body::from(body.to_owned())).unwrap()
    }

    /// Returns a response without the send's time and id, and without the headers that only CORS or HTTP itself adds.
    async fn comparable(response: Response) -> (StatusCode, HeaderMap, Value) {
        let (mut parts, body) = response.into_parts();
        parts.headers.remove(header::VARY);
        parts.headers.remove(header::CONTENT_LENGTH);
        let mut body: Value = serde_json::from_slice(&to_bytes(body, usize::MAX).await.unwrap()).unwrap();
        for generated in ["/data/SentAt", "/data/MessageID"] {
            if let Some(value) = body.pointer_mut(generated) {
                value.take();
            }
        }
        (parts.status, parts.headers, body)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_direct_send_gets_the_response_of_the_router() {
        let runtime = Runtime::real();
        let resources = NodeResources {
            runtime: runtime.clone(),
            disk: Arc::new(MemoryDisk::default()),
            peers: Arc::new(NoPeers),
            index: IndexWriter::start(|| Ok((MemoryIndex::default(), OpenOutcome::Fresh)), &runtime),
        };
        let node = Node::start(Options::new("/data"), resources).await.unwrap();
        let (phase, phases) = watch::channel(Phase::Serving(node.gateway().clone()));
        let admission = Admission::new(runtime.clone(), Security::disabled(&runtime), IngestBudget::default(), phases);
        let minute = Duration::from_secs(60);
        let options =
            RestOptions { body_limit: 100, read_timeout: minute, write_timeout: minute, origins: Origins::default() };
        let endpoints = Endpoints::for_tests(admission, options);
        let status = async |body: &str, header| {
            assert!(is_plain_send(&send(body, header)));
            let direct = comparable(endpoints.handle(send(body, header)).await).await;
            assert_eq!(direct, comparable(endpoints.route(send(body, header)).await).await, "{body} {header:?}");
            direct.0.as_u16()
        };
        assert_eq!(status(MESSAGE, None).await, 200);
        assert_eq!(status("", None).await, 200);
        assert_eq!(status("{", None).await, 400);
        assert_eq!(status(&" ".repeat(101), None).await, 413);
        assert_eq!(status(MESSAGE, Some(("content-type", "text/plain"))).await, 400);
        assert_eq!(status(MESSAGE, Some(("host", "rebound.example"))).await, 403);

        let from_page = endpoints.handle(send(MESSAGE, Some(("origin", "http://localhost:3000")))).await;
        assert!(from_page.headers().contains_key(header::ACCESS_CONTROL_ALLOW_ORIGIN));
        phase.send(Phase::Failed);
        assert_eq!(status(MESSAGE, None).await, 503);
        node.stop().await;
    }
}
