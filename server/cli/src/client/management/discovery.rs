//! Finds the management port of the broker at a gRPC address.

use std::error::Error as _;

use kubemq_api::{MANAGEMENT_PORT_HEADER, PROCESS_HEADER};
use kubemq_proto::kubemq::kubemq_client::KubemqClient;
use kubemq_proto::kubemq::{Empty, PingResult};
use kubemq_runtime::Runtime;
use tonic::body::Body;
use tonic::codegen::http::header::{ALT_SVC, CONTENT_TYPE};
use tonic::codegen::http::{HeaderMap, Request, Uri};
use tonic::{Code, Response};
use tower::ServiceExt as _;

use crate::client::{self, CONNECT_TIMEOUT, Connection, DEFAULT_PORT, wrong_port};
use crate::output::Failure;

/// The default address of the management port.
const DEFAULT_ADDRESS: &str = "localhost:8080";

/// Returns the address of the management port of the broker at an address, which may be its gRPC port or the management
/// port itself.
pub(super) async fn management_address(connection: &Connection, address: &str) -> Result<String, Failure> {
    let channel = client::connect(&connection.endpoint_at(address)?, address).await?;

    match KubemqClient::new(channel).ping(Empty {}).await {
        Ok(ping) => announced_address(connection, address, &ping).await,
        Err(_) if process_at(connection, address).await.is_some() => Ok(address.to_owned()),
        Err(_) if responds_with_json(connection, address).await => {
            Err(failure(address, &format!("that is a REST port; the gRPC port is {DEFAULT_PORT} by default")))
        }
        Err(status) => Err(failure(address, &format!("a ping failed: {}", status.message()))),
    }
}

/// Returns the address of the management port of the broker at the default gRPC address. If there is no such broker,
/// that is the default management port.
pub(super) async fn default_management_address(
    connection: &Connection,
    address: &str,
    runtime: &Runtime,
) -> Result<String, Failure> {
    let endpoint = connection.endpoint_at(address)?;
    let Ok(channel) = endpoint.connect().await else { return Ok(DEFAULT_ADDRESS.to_owned()) };
    let mut client = KubemqClient::new(channel);

    match runtime.clock.timeout(CONNECT_TIMEOUT, client.ping(Empty {})).await {
        Ok(Ok(ping)) if header(&ping, PROCESS_HEADER).is_some() => {
            let announced = announced_address(connection, address, &ping).await;
            // A container may map the announced port to the default one.
            let is_mapped = announced.is_err()
                && process_at(connection, DEFAULT_ADDRESS).await.as_deref() == header(&ping, PROCESS_HEADER);
            if is_mapped { Ok(DEFAULT_ADDRESS.to_owned()) } else { announced }
        }
        Ok(Err(status)) if status.code() == Code::Unavailable && status.source().is_none() => {
            default_address_of_unready_broker(connection, address).await
        }
        Err(_) => default_address_of_unready_broker(connection, address).await,
        Ok(Err(_)) if wrong_port::needs_tls(runtime, endpoint.uri()).await => {
            let unknown = failure(address, "it uses TLS; pass the CA of its certificate with --ca");
            default_address_if_it_belongs(connection).await.ok_or(unknown)
        }
        // Another program has the port, or a version that announces nothing.
        Ok(_) => Ok(DEFAULT_ADDRESS.to_owned()),
    }
}

/// A broker that is starting or stopping responds to no ping, but its management port works and names its gRPC port.
async fn default_address_of_unready_broker(connection: &Connection, address: &str) -> Result<String, Failure> {
    default_address_if_it_belongs(connection).await.ok_or_else(|| failure(address, "it does not respond to a ping"))
}

/// Returns the default management address if the broker there has the default gRPC port.
async fn default_address_if_it_belongs(connection: &Connection) -> Option<String> {
    let headers = response_headers(connection, DEFAULT_ADDRESS, wrong_port::PROBE_PATH).await?;
    let grpc_port = wrong_port::announced_grpc_port(headers.get(ALT_SVC)?.to_str().ok()?)?;

    (grpc_port == DEFAULT_PORT).then(|| DEFAULT_ADDRESS.to_owned())
}

/// Returns the address that the broker at `address` announces in its response to a ping.
async fn announced_address(
    connection: &Connection,
    address: &str,
    ping: &Response<PingResult>,
) -> Result<String, Failure> {
    let (Some(port), Some(process)) = (header(ping, MANAGEMENT_PORT_HEADER), header(ping, PROCESS_HEADER)) else {
        return Err(failure(address, "its version does not announce the port"));
    };
    let endpoint = connection.endpoint_at(address)?;
    let uri = endpoint.uri();
    let management = format!("{}://{}:{port}", uri.scheme_str().unwrap_or("http"), uri.host().unwrap_or_default());

    // Behind a port mapping or a load balancer, the announced port may lead to another broker.
    match process_at(connection, &management).await {
        Some(other) if other == process => Ok(management),
        Some(_) => Err(failure(address, &format!("it announces port {port}, but another broker responds there"))),
        None => Err(failure(address, &format!("it announces port {port}, which does not respond from here"))),
    }
}

fn header<'a>(ping: &'a Response<PingResult>, name: &str) -> Option<&'a str> {
    ping.metadata().get(name)?.to_str().ok()
}

/// Returns the id of the broker's process, if the address is a management port.
async fn process_at(connection: &Connection, address: &str) -> Option<String> {
    let headers = response_headers(connection, address, "/health").await?;
    Some(headers.get(PROCESS_HEADER)?.to_str().ok()?.to_owned())
}

async fn responds_with_json(connection: &Connection, address: &str) -> bool {
    let headers = response_headers(connection, address, wrong_port::PROBE_PATH).await.unwrap_or_default();
    headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/json"))
}

async fn response_headers(connection: &Connection, address: &str, path: &'static str) -> Option<HeaderMap> {
    let mut request = Request::new(Body::empty());
    *request.uri_mut() = Uri::from_static(path);

    let response = connection.endpoint_at(address).ok()?.connect().await.ok()?.oneshot(request).await.ok()?;
    Some(response.into_parts().0.headers)
}

pub(super) fn failure(address: &str, cause: &str) -> Failure {
    Failure::Failed(format!(
        "cannot find the management port of the broker at {address} ({cause}); give it with --management HOST:PORT"
    ))
}
