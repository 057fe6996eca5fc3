//! The standard gRPC health service, for load balancers and Kubernetes. Like `/ready`, it reports whether the node can
//! serve.

use std::sync::Arc;

use tokio_stream::Empty;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::admission::Admission;

/// The service names that can be checked: the empty name for the whole server, and the API.
const SERVICE_NAMES: [&str; 2] = ["", "kubemq.kubemq"];

pub(super) struct HealthService(pub(super) Arc<Admission>);

#[tonic::async_trait]
impl Health for HealthService {
    type WatchStream = Empty<Result<HealthCheckResponse, Status>>;

    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        if !SERVICE_NAMES.contains(&request.get_ref().service.as_str()) {
            return Err(Status::not_found("unknown service"));
        }
        let status = if self.0.is_ready() { ServingStatus::Serving } else { ServingStatus::NotServing };
        Ok(Response::new(HealthCheckResponse { status: status.into() }))
    }

    async fn watch(&self, _: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        // The service is unauthenticated, so anyone could hold streams open indefinitely.
        Err(Status::unimplemented("Watch is not supported; poll Check instead"))
    }
}
