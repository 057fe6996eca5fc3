//! The standard services on the gRPC port: health and reflection.

use std::sync::{Arc, LazyLock};

use axum::extract::Request as HttpRequest;
use kubemq_access::Admission;
use kubemq_proto::FILE_DESCRIPTOR_SET;
use tokio_stream::Empty;
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tower::{ServiceExt as _, service_fn};

/// The service names that can be checked: the empty name for the whole server, and the API.
const SERVICE_NAMES: [&str; 2] = ["", "kubemq.kubemq"];

/// The reflection services. They are built on first use, because that decodes the API's descriptors.
static REFLECTION: LazyLock<Routes> = LazyLock::new(|| {
    reflection().unwrap_or_else(|error| {
        tracing::warn!(%error, "could not set up gRPC reflection, so it is unavailable");
        Routes::default()
    })
});

/// Returns the routes of the services.
pub(super) fn routes(admission: Arc<Admission>) -> Routes {
    let reflection = service_fn(|request: HttpRequest| REFLECTION.clone().oneshot(request));
    Routes::new(HealthServer::new(HealthService(admission)))
        .into_axum_router()
        .route_service("/grpc.reflection.v1.ServerReflection/{*rest}", reflection)
        .route_service("/grpc.reflection.v1alpha.ServerReflection/{*rest}", reflection)
        .into()
}

fn reflection() -> Result<Routes, tonic_reflection::server::Error> {
    let builder =
        || tonic_reflection::server::Builder::configure().register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET);
    Ok(Routes::new(builder().build_v1()?).add_service(builder().build_v1alpha()?))
}

/// For load balancers and Kubernetes. Like `/ready`, it reports whether the node can serve.
struct HealthService(Arc<Admission>);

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
