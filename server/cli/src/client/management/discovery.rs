//! Finds the management port of the broker that `--address` names.

use kubemq_api::{MANAGEMENT_PORT_HEADER, PROCESS_HEADER};
use kubemq_proto::kubemq::Empty;
use kubemq_proto::kubemq::kubemq_client::KubemqClient;
use tonic::body::Body;
use tonic::codegen::http::{Request, Uri};
use tower::ServiceExt as _;

use crate::client::{self, Connection};
use crate::output::Failure;

/// Returns the address of the management port of the broker at an address, which may be its gRPC port or the management
/// port itself.
pub(super) async fn management_address(connection: &Connection, address: &str) -> Result<String, Failure> {
    let endpoint = connection.endpoint_at(address)?;
    let channel = client::connect(&endpoint, address).await?;
    let ping = match KubemqClient::new(channel).ping(Empty {}).await {
        Ok(ping) => ping,
        Err(_) if process_at(connection, address).await.is_some() => return Ok(address.to_owned()),
        Err(status) => return Err(failure(address, &format!("a ping failed: {}", status.message()))),
    };
    let header = |name| ping.metadata().get(name).and_then(|value| value.to_str().ok());
    let (Some(port), Some(process)) = (header(MANAGEMENT_PORT_HEADER), header(PROCESS_HEADER)) else {
        return Err(failure(address, "its version does not announce the port"));
    };
    let uri = endpoint.uri();
    let management = format!("{}://{}:{port}", uri.scheme_str().unwrap_or("http"), uri.host().unwrap_or_default());
    // Behind a port mapping or a load balancer, the announced port may lead to another broker.
    match process_at(connection, &management).await {
        Some(other) if other == process => Ok(management),
        Some(_) => Err(failure(address, &format!("it announces port {port}, but another broker responds there"))),
        None => Err(failure(address, &format!("it announces port {port}, which does not respond from here"))),
    }
}

/// Returns the id of the broker's process, if the address is a management port.
async fn process_at(connection: &Connection, address: &str) -> Option<String> {
    let mut request = Request::new(Body::empty());
    *request.uri_mut() = Uri::from_static("/health");
    let response = connection.endpoint_at(address).ok()?.connect().await.ok()?.oneshot(request).await.ok()?;
    Some(response.headers().get(PROCESS_HEADER)?.to_str().ok()?.to_owned())
}

pub(super) fn failure(address: &str, cause: &str) -> Failure {
    Failure::Failed(format!(
        "cannot find the management port of the broker at {address} ({cause}); give it with --management HOST:PORT"
    ))
}
