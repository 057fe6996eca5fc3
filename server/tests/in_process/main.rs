//! Tests that run a server in the test process, to control its clock or its leadership.
#![allow(clippy::expect_used, clippy::panic, clippy::unwrap_used, reason = "a test fails by panicking")]

mod idle_channels;
mod leadership_changes;
mod test_port;

use kubemq_access::limits::DRAIN_TIMEOUT;
use kubemq_access::port::ServingPorts;
use kubemq_access::{Admission, Phase, Security};
use kubemq_listener::ingest::IngestBudget;
use kubemq_port_kubemq::{GrpcOptions, GrpcPort};
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::watch;

/// Serves the gRPC API without security, until the node stops. Also returns its URL.
fn serve_grpc(runtime: &Runtime, phase: watch::Receiver<Phase>) -> (ServingPorts, String) {
    let grpc = GrpcPort::new(([127, 0, 0, 1], 0).into(), GrpcOptions::default(), &runtime.clock);
    let bound = kubemq_access::port::bind(&[&grpc], |_| {}).unwrap();
    let url = format!("http://{}", bound.addresses()[0].address);

    let admission = Admission::new(runtime.clone(), Security::disabled(runtime), IngestBudget::default(), phase);
    (bound.serve(&admission, DRAIN_TIMEOUT), url)
}
