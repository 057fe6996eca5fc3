//! The load of unary sends and requests: one call per message, and one task per connection.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kubemq_cli::client::status_failure;
use kubemq_cli::output::Failure;
use kubemq_runtime::Clock;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Status};

use super::Service;
use super::flow::Flow;
use super::meter::Meter;
use super::wire::{Id, Single, Template, UnaryResponse, Wire};

/// Calls the method at `path` at the pace of `flow` until a call fails.
pub(super) async fn send<A: UnaryResponse>(
    service: Service,
    path: &'static str,
    flow: Arc<Flow>,
    templates: Arc<[Template]>,
    meter: Meter,
    clock: Clock,
) -> Failure {
    let grpc = tonic::client::Grpc::new(service);
    let mut calls = FuturesUnordered::new();
    let mut turn = 0;
    loop {
        let (id, response) = poll_fn(|context| {
            while let Poll::Ready(Some(id)) = flow.poll_next(context) {
                turn = (turn + 1) % templates.len();
                calls.push(call::<A>(grpc.clone(), path, id, templates[turn].clone()));
            }
            match calls.poll_next_unpin(context) {
                Poll::Ready(Some(response)) => Poll::Ready(response),
                // `None` means that no call is in progress. The flow wakes this task for the next one.
                Poll::Ready(None) | Poll::Pending => Poll::Pending,
            }
        })
        .await;
        let response = match response {
            Ok(response) => response,
            Err(status) => return status_failure(&status),
        };
        let now = clock.now();
        meter.with(|counters| match response.error() {
            None => counters.completed(id.intended, now, 1),
            Some(error) => counters.rejected(1, error),
        });
        flow.completed(1);
    }
}

async fn call<A: UnaryResponse>(
    mut grpc: tonic::client::Grpc<Service>,
    path: &'static str,
    id: Id,
    template: Template,
) -> (Id, Result<A, Status>) {
    if let Err(error) = grpc.ready().await {
        return (id, Err(Status::from_error(error.into())));
    }
    let path = PathAndQuery::from_static(path);
    let response = grpc.unary(Request::new(Single { id, template }), path, Wire::<Single, A>::default()).await;
    (id, response.map(tonic::Response::into_inner))
}
