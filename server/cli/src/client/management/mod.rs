//! An HTTP client for a broker's management port. It uses the same certificates and token as the other commands.

use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use kubemq_api::{MAX_PAGE_ITEMS, Page, Problem};
use kubemq_runtime::{Runtime, chain};
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tonic::body::Body;
pub use tonic::codegen::http::Method;
use tonic::codegen::http::header::{CONTENT_TYPE, HeaderValue, IF_MATCH, IF_NONE_MATCH};
use tonic::codegen::http::{Request, StatusCode, Uri};
use tonic::service::Interceptor as _;
use tonic::transport::{Channel, Endpoint};
use tower::ServiceExt as _;

use crate::client::{self, Connection, MAX_MESSAGE_BYTES, failover};
use crate::output::{self, CommandOutcome, Failure, Format};

mod discovery;

const JSON: &str = "application/json";
/// The timeout for finding the management port of the broker at a gRPC address.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The environment variable that gives the server its admin socket.
const SOCKET_VARIABLE: &str = "KUBEMQ_API_SOCKET";
/// The start of an address that is the path of such a socket.
const SOCKET_SCHEME: &str = "unix:";
/// The response timeout. It is long because a request may involve calling a binding's target.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);
/// The response timeout of a request that is repeated regularly.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);
/// The max size of a response that is read into memory. JSON may need six bytes for each byte of a message.
const MAX_RESPONSE_BYTES: usize = 7 * MAX_MESSAGE_BYTES;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The broker responded with an error.
    #[error("{}", describe(.0))]
    Rejected(Problem),
    /// There was no usable response.
    #[error(transparent)]
    Failed(#[from] Failure),
}

impl RequestError {
    /// Returns whether the same request may succeed later, or on another node.
    fn is_temporary(&self) -> bool {
        match self {
            Self::Rejected(problem) => problem.status >= StatusCode::INTERNAL_SERVER_ERROR.as_u16(),
            Self::Failed(failure) => matches!(failure, Failure::Failed(_)),
        }
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Rejected(problem) => Self::Failed(describe(&problem)),
            RequestError::Failed(failure) => failure,
        }
    }
}

fn describe(problem: &Problem) -> String {
    let fields =
        problem.errors.iter().filter(|field| !problem.detail.contains(&field.detail) || problem.errors.len() > 1);
    fields.fold(problem.detail.clone(), |text, field| format!("{text}\n  {}: {}", field.pointer, field.detail))
}

/// Runs a command that uses the management port, and returns the exit code of the process.
pub fn run(connection: Connection, work: impl AsyncFnOnce(&Management) -> Result<CommandOutcome, Failure>) -> ExitCode {
    output::finish(client::run(|runtime| async move { Box::pin(work(&Management::new(connection, runtime))).await }))
}

/// Encodes text as one segment of a path, or as the value of a parameter.
#[must_use]
pub fn encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// A client of the management port. It connects with its first request, and again after a failure, then starting with
/// the next of the broker's addresses.
pub struct Management {
    connection: Connection,
    runtime: Runtime,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    connected: Option<(String, Channel)>,
    /// The index of the address to try first.
    first: usize,
}

/// What a request sends.
struct Content {
    media_type: &'static str,
    bytes: Vec<u8>,
    /// The revision that the thing at the request's path must still have.
    revision: Option<u64>,
}

impl Content {
    const NONE: Self = Self { media_type: JSON, bytes: Vec::new(), revision: None };
}

impl Management {
    pub(crate) fn new(connection: Connection, runtime: Runtime) -> Self {
        Self { connection, runtime, state: Mutex::default() }
    }

    /// Returns the output format.
    #[must_use]
    pub fn output(&self) -> Format {
        self.connection.output
    }

    /// Returns the runtime of the command.
    #[must_use]
    pub fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// Sends a GET request and returns the response.
    ///
    /// # Errors
    ///
    /// If the broker does not respond, or responds with an error.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, RequestError> {
        parse(&self.exchange(Method::GET, path, Content::NONE, RESPONSE_TIMEOUT).await?)
    }

    /// Sends a request with a JSON body and returns the response. It is never repeated.
    ///
    /// # Errors
    ///
    /// As [`Self::get`].
    pub async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, RequestError> {
        self.send_if(method, path, body, None).await
    }

    /// Like [`Self::send`], for a POST with the bytes of a file.
    pub(crate) async fn upload<T: DeserializeOwned>(&self, path: &str, bytes: Vec<u8>) -> Result<T, RequestError> {
        let content = Content { media_type: "application/octet-stream", bytes, revision: None };

        parse(&self.exchange(Method::POST, path, content, RESPONSE_TIMEOUT).await?)
    }

    /// Like [`Self::send`]. With a `revision`, the broker rejects the request unless the thing at `path` still has that
    /// revision, where 0 means that it must not exist.
    pub(crate) async fn send_if<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
        revision: Option<u64>,
    ) -> Result<T, RequestError> {
        let bytes = serde_json::to_vec(body).map_err(|error| Failure::Usage(error.to_string()))?;
        let content = Content { media_type: JSON, bytes, revision };

        parse(&self.exchange(method, path, content, RESPONSE_TIMEOUT).await?)
    }

    /// Sends a GET request of a command that keeps watching. Returns the failure as the inner error if the command
    /// should try again.
    ///
    /// # Errors
    ///
    /// If the broker rejects the request for good.
    pub async fn poll<T: DeserializeOwned>(&self, path: &str) -> Result<Result<T, Failure>, Failure> {
        match self.exchange(Method::GET, path, Content::NONE, POLL_TIMEOUT).await {
            Ok(body) => Ok(Ok(parse(&body)?)),
            Err(error) if error.is_temporary() => Ok(Err(error.into())),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the first `max` items of a list. The path may have a query.
    ///
    /// # Errors
    ///
    /// As [`Self::get`].
    pub async fn list<T: DeserializeOwned>(&self, path: &str, max: usize) -> Result<Vec<T>, RequestError> {
        let mut items = Vec::new();
        let mut cursor = String::new();
        let separator = if path.contains('?') { '&' } else { '?' };
        loop {
            let limit = (max - items.len()).min(MAX_PAGE_ITEMS);
            let page: Page<T> = self.get(&format!("{path}{separator}limit={limit}{cursor}")).await?;
            if cursor.is_empty() {
                warn_if_incomplete(page.stale, &page.missing);
            }
            items.extend(page.items);
            match page.next {
                Some(next) if items.len() < max => cursor = format!("&cursor={}", encode(&next)),
                _ => return Ok(items),
            }
        }
    }

    /// Sends a GET request and returns the body of the response, which has not been read yet.
    ///
    /// # Errors
    ///
    /// As [`Self::get`].
    pub async fn download(&self, path: &str) -> Result<Body, RequestError> {
        let (address, channel) = self.connected().await?;
        let call = self.call(&address, channel, Method::GET, path, Content::NONE);
        self.runtime.clock.timeout(RESPONSE_TIMEOUT, call).await.map_err(|_| timed_out(&address, RESPONSE_TIMEOUT))?
    }

    async fn exchange(
        &self,
        method: Method,
        path: &str,
        content: Content,
        timeout: Duration,
    ) -> Result<Bytes, RequestError> {
        let (address, channel) = self.connected().await?;
        let exchange = async { read_body(self.call(&address, channel, method, path, content).await?, &address).await };
        let result = self.runtime.clock.timeout(timeout, Box::pin(exchange)).await;
        let result = result.unwrap_or_else(|_| Err(timed_out(&address, timeout).into()));
        if result.as_ref().is_err_and(RequestError::is_temporary) {
            let mut state = self.state.lock();
            *state = State { connected: None, first: state.first + 1 };
        }
        result
    }

    async fn connected(&self) -> Result<(String, Channel), Failure> {
        let first = match &*self.state.lock() {
            State { connected: Some(connected), .. } => return Ok(connected.clone()),
            State { first, .. } => *first,
        };
        let connection = &self.connection;
        let context = self.connection.context()?;
        let direct = match (&context.management[..], &context.addresses[..]) {
            ([], []) => Vec::from_iter(client::variable(SOCKET_VARIABLE).map(|path| format!("{SOCKET_SCHEME}{path}"))),
            (addresses, _) => addresses.to_vec(),
        };
        let is_direct = !direct.is_empty();
        let addresses = if is_direct { direct } else { connection.addresses()? };
        let connect = async |address: &str| {
            let address = if is_direct { address.to_owned() } else { self.discover(address).await? };
            let channel = client::connect(&endpoint(connection, &address)?, &address).await?;
            Ok((address, channel))
        };
        let connect_if_ready = async |address: &str| {
            let (address, channel) = connect(address).await?;
            self.check_ready(&address, channel.clone()).await?;
            Ok((address, channel))
        };

        // The management port of a node that is out of service works, but cannot reach the cluster. Such a node is used
        // only if no other one is ready, because it can still report its own state.
        let clock = &self.runtime.clock;
        let mut ready = None;
        if addresses.len() > 1 {
            ready = Box::pin(failover::first_to_connect(clock, &addresses, first, connect_if_ready)).await.ok();
        }
        let (first, connected) = match ready {
            Some(ready) => ready,
            None => failover::first_to_connect(clock, &addresses, first, connect).await?,
        };

        *self.state.lock() = State { connected: Some(connected.clone()), first };
        Ok(connected)
    }

    async fn check_ready(&self, address: &str, channel: Channel) -> Result<(), Failure> {
        let probe = self.call(address, channel, Method::GET, "/ready", Content::NONE);

        match self.runtime.clock.timeout(client::CONNECT_TIMEOUT, Box::pin(probe)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Failure::Failed(format!("the node at {address} is not ready"))),
        }
    }

    /// Returns the address of the management port of the broker at a gRPC address.
    async fn discover(&self, address: &str) -> Result<String, Failure> {
        let Self { connection, runtime, .. } = self;
        let finding = async {
            if connection.context()?.addresses.is_empty() {
                discovery::default_management_address(connection, address, runtime).await
            } else {
                discovery::management_address(connection, address).await
            }
        };

        let found = runtime.clock.timeout(DISCOVERY_TIMEOUT, Box::pin(finding)).await;
        found.unwrap_or_else(|_| Err(discovery::failure(address, "there was no response in time")))
    }

    /// Sends a request and returns the body of a successful response.
    async fn call(
        &self,
        address: &str,
        channel: Channel,
        method: Method,
        path: &str,
        content: Content,
    ) -> Result<Body, RequestError> {
        let mut request = Request::new(Body::new(Full::new(Bytes::from(content.bytes))));
        *request.method_mut() = method;
        *request.uri_mut() = path.parse::<Uri>().map_err(|error| Failure::Usage(format!("invalid name: {error}")))?;
        let credentials = self.connection.token()?.call(tonic::Request::new(()));
        *request.headers_mut() =
            credentials.map_err(|status| client::status_failure(&status))?.into_parts().0.into_headers();
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content.media_type));
        request.headers_mut().extend(content.revision.map(|revision| match revision {
            0 => (IF_NONE_MATCH, HeaderValue::from_static("*")),
            revision => (IF_MATCH, HeaderValue::from(revision)),
        }));
        let response = channel.oneshot(request).await.map_err(|error| not_a_broker(address, &error))?;
        // A gRPC server rejects an unknown path with HTTP status 200.
        if response.headers().contains_key("grpc-status") {
            let text = format!(
                "{address} is a gRPC port, but this command needs the broker's management port (8080 by default)"
            );
            return Err(Failure::Failed(text).into());
        }
        let status = response.status();
        if status.is_success() {
            return Ok(response.into_body());
        }
        let text = read_body(response.into_body(), address).await?;
        Err(RequestError::Rejected(serde_json::from_slice(&text).unwrap_or_else(|_| {
            let json = serde_json::from_slice::<Value>(&text).unwrap_or_default();
            let detail = match json["Error"].as_str() {
                Some(error) => error.to_owned(),
                None if json.get("error_code").or(json.get("is_error")).is_some() => {
                    format!(
                        "{address} is a REST port, but this command needs the broker's management port \
                     (8080 by default)"
                    )
                }
                None if status == StatusCode::NOT_FOUND && path.starts_with("/api/") => {
                    format!(
                        "{address} does not have the API that this command needs: if it is a broker's \
                     management port, upgrade it"
                    )
                }
                None => String::from_utf8_lossy(&text).trim().to_owned(),
            };
            Problem { status: status.as_u16(), detail, ..Problem::default() }
        })))
    }
}

fn endpoint(connection: &Connection, address: &str) -> Result<Endpoint, Failure> {
    let Some(path) = address.strip_prefix(SOCKET_SCHEME) else { return connection.endpoint_at(address) };

    Endpoint::from_shared(format!("{SOCKET_SCHEME}{}", kubemq_schema::home::expand(path).display()))
        .map_err(|_| Failure::Usage(format!("the address {address:?} is not of the form unix:PATH")))
}

/// Warns that a response does not describe the whole cluster as it is now.
pub(crate) fn warn_if_incomplete(is_stale: bool, missing: &[String]) {
    if is_stale {
        output::note(format_args!("warning: there is no leader, so this is one node's view, which may be outdated"));
    }
    if !missing.is_empty() {
        output::note(format_args!("warning: these nodes did not respond: {}", missing.join(", ")));
    }
}

/// Parses a response. An empty one is `null`.
fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, RequestError> {
    let parsed = serde_json::from_slice(if body.is_empty() { b"null" } else { body });
    parsed.map_err(|error| Failure::Failed(format!("the broker's response is not as expected: {error}")).into())
}

fn timed_out(address: &str, timeout: Duration) -> Failure {
    Failure::Failed(format!("no response from {address} within {} s", timeout.as_secs()))
}

fn not_a_broker(address: &str, error: &(dyn std::error::Error + 'static)) -> Failure {
    Failure::Failed(format!(
        "no valid response from {address}: the node has stopped, or this is not its management port ({})",
        chain(error)
    ))
}

async fn read_body(body: Body, address: &str) -> Result<Bytes, RequestError> {
    let collected = Limited::new(body, MAX_RESPONSE_BYTES).collect().await;
    Ok(collected.map_err(|error| not_a_broker(address, &*error))?.to_bytes())
}
