//! Tests that run a server in the test process, to control its clock or its leadership.
#![allow(clippy::expect_used, clippy::panic, clippy::unwrap_used, reason = "a test fails by panicking")]

mod idle_channels;
mod leadership_changes;

use futures_util::future::BoxFuture;
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::watch;
use kubemq_wire::admission::Phase;
use kubemq_wire::auth::Security;
use kubemq_wire::grpc::server as grpc;
use tokio::net::TcpListener;
use tonic::service::Routes;

/// Serves the gRPC API without security, until the node stops.
fn serve_grpc(listener: TcpListener, runtime: &Runtime, phase: watch::Receiver<Phase>) -> BoxFuture<'static, ()> {
    let options = grpc::GrpcOptions::default();
    let admission = grpc::new_admission(&options, runtime.clone(), Security::disabled(runtime), phase);
    grpc::serve(listener, options, admission, Routes::default())
}
