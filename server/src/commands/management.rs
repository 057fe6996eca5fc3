//! An HTTP client for a broker's management port. It uses the same certificates and token as the other commands.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use kubemq_cli::client::{self, Connection};
use kubemq_cli::output::{Failure, Format};
use kubemq_runtime::{Runtime, chain};
use serde_json::Value;
use tonic::body::Body;
use tonic::codegen::http::header::{CONTENT_TYPE, HeaderValue};
use tonic::codegen::http::{Method, Request, Uri};
use tonic::service::Interceptor as _;
use tower::{Service as _, ServiceExt as _};

mod discovery;

/// The timeout for finding the management port of the broker at a gRPC address.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The default address of the management port.
const DEFAULT_ADDRESS: &str = "localhost:8080";
/// The response timeout. It is long because a request may involve calling a binding's target.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);

/// Connection options for the management port
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Management {
    #[command(flatten)]
    connection: Connection,
    /// Address of the broker's management port [default: that of the broker at --address, or $KUBEMQ_MANAGEMENT, or
    /// that of the broker at $KUBEMQ_ADDRESS, or localhost:8080]
    #[arg(long, global = true, value_name = "HOST:PORT", help_heading = "Connection")]
    management: Option<String>,
}

impl Management {
    /// Returns the output format.
    #[must_use]
    pub(super) fn output(&self) -> Format {
        self.connection.output
    }

    /// Sends a GET request, or a POST if there is a JSON body, and returns the response.
    ///
    /// # Errors
    ///
    /// If the broker does not respond, or responds with an error.
    pub(super) async fn request(
        &self,
        runtime: &Runtime,
        path: String,
        body: Option<String>,
    ) -> Result<Value, Failure> {
        let address = self.address(runtime).await?;
        let exchange = async { read_body(self.call(&address, &path, body).await?, &address).await };
        let text = runtime.clock.timeout(RESPONSE_TIMEOUT, exchange).await.map_err(|_| timed_out(&address))??;
        Ok(serde_json::from_slice(&text).unwrap_or_default())
    }

    /// Sends a GET request and returns the body of the response, which has not been read yet.
    ///
    /// # Errors
    ///
    /// As [`Self::request`].
    pub(super) async fn download(&self, runtime: &Runtime, path: &str) -> Result<Body, Failure> {
        let address = self.address(runtime).await?;
        runtime
            .clock
            .timeout(RESPONSE_TIMEOUT, self.call(&address, path, None))
            .await
            .map_err(|_| timed_out(&address))?
    }

    async fn call(&self, address: &str, path: &str, body: Option<String>) -> Result<Body, Failure> {
        let mut connection = self.connection.clone();
        connection.address = Some(address.to_owned());
        call(&connection, address, path, body).await
    }

    /// Returns the address of the management port. Flags take precedence over variables.
    async fn address(&self, runtime: &Runtime) -> Result<String, Failure> {
        let variable = |name| std::env::var(name).ok().filter(|address| !address.is_empty());
        let from_variable = || variable(client::MANAGEMENT_VARIABLE).filter(|_| self.connection.address.is_none());
        if let Some(address) = self.management.clone().or_else(from_variable) {
            return Ok(address);
        }
        if self.connection.address.is_none() && variable(client::ADDRESS_VARIABLE).is_none() {
            return Ok(DEFAULT_ADDRESS.to_owned());
        }
        let found = runtime.clock.timeout(DISCOVERY_TIMEOUT, Box::pin(discovery::management_address(&self.connection)));
        found.await.unwrap_or_else(|_| Err(discovery::failure(&self.connection, "there was no response in time")))
    }
}

fn timed_out(address: &str) -> Failure {
    Failure::Failed(format!("no response from {address} within {} s", RESPONSE_TIMEOUT.as_secs()))
}

fn not_a_broker(address: &str, error: &(dyn std::error::Error + 'static)) -> Failure {
    Failure::Failed(format!("{address} does not respond like a broker's management port ({})", chain(error)))
}

async fn read_body(body: Body, address: &str) -> Result<Bytes, Failure> {
    Ok(body.collect().await.map_err(|error| not_a_broker(address, &error))?.to_bytes())
}

/// Sends a request and returns the body of a successful response.
async fn call(connection: &Connection, address: &str, path: &str, body: Option<String>) -> Result<Body, Failure> {
    let transport_error = |error: &(dyn std::error::Error + 'static)| not_a_broker(address, error);
    let method = if body.is_some() { Method::POST } else { Method::GET };
    let mut request = Request::new(Body::new(Full::new(Bytes::from(body.unwrap_or_default()))));
    *request.method_mut() = method;
    *request.uri_mut() = path.parse::<Uri>().map_err(|error| transport_error(&error))?;
    let credentials =
        connection.token()?.call(tonic::Request::new(())).map_err(|status| client::status_failure(&status))?;
    *request.headers_mut() = credentials.into_parts().0.into_headers();
    request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    let mut channel = client::connect(&connection.endpoint()?, address).await?;
    let pending = channel.ready().await.map_err(|error| transport_error(&error))?.call(request);
    let response = pending.await.map_err(|error| transport_error(&error))?;
    // A gRPC server rejects an unknown path with HTTP status 200.
    if response.headers().contains_key("grpc-status") {
        return Err(Failure::Failed(format!(
            "{address} is a gRPC port, but this command needs the broker's management port (8080 by default)"
        )));
    }
    if response.status().is_success() {
        return Ok(response.into_body());
    }
    let text = read_body(response.into_body(), address).await?;
    let json: Value = serde_json::from_slice(&text).unwrap_or_default();
    let message = json["Error"]
        .as_str()
        .or(json["detail"].as_str())
        .map_or_else(|| String::from_utf8_lossy(&text).into_owned(), str::to_owned);
    Err(Failure::Failed(message.trim().to_owned()))
}
