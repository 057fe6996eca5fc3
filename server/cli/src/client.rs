//! How the client commands connect to a broker: address, credentials and limits.
//!
//! A command opens one connection and exits if it is lost. Commands that keep watching [reconnect](super::reconnect)
//! instead.

use std::error::Error as _;
use std::future::Future;
use std::sync::OnceLock;
use std::time::Duration;

use kubemq_proto::kubemq as proto;
use kubemq_proto::kubemq::kubemq_client::KubemqClient;
use kubemq_runtime::{Runtime, chain};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use super::credentials::Credentials;
use super::output::{CommandOutcome, Failure, Format};
use super::wrong_port;

/// The gRPC port to use if an address has none.
pub(super) const DEFAULT_PORT: u16 = 50_000;

/// The environment variable that gives the broker's address if the flag is absent.
pub const ADDRESS_VARIABLE: &str = "KUBEMQ_ADDRESS";

/// The environment variable that gives the address of the broker's management port.
pub const MANAGEMENT_VARIABLE: &str = "KUBEMQ_MANAGEMENT";

/// The environment variables for the broker's address and the client's credentials.
pub const VARIABLES: [&str; 6] =
    [ADDRESS_VARIABLE, MANAGEMENT_VARIABLE, "KUBEMQ_CA", "KUBEMQ_CERT", "KUBEMQ_KEY", "KUBEMQ_TOKEN"];

/// The header in which the response to a ping announces the broker's management port.
pub const MANAGEMENT_PORT_HEADER: &str = "kubemq-management-port";

/// The header that identifies a broker's process, by its start time in nanoseconds. The responses to a ping and to
/// `/health` both have it.
pub const PROCESS_HEADER: &str = "kubemq-process";

/// The default client id.
pub const DEFAULT_CLIENT_ID: &str = "kubemq-cli";

/// Max size of a message that is sent or received, the same as in the SDKs.
pub const MAX_MESSAGE_BYTES: usize = 100 * 1024 * 1024;

/// The metadata key that tells a broker how large a response the commands accept. Without it, the broker assumes the
/// lower default limit of their gRPC library.
const MAX_RESPONSE_KEY: &str = "kubemq-largest-answer";

/// The user agent of the commands.
const USER_AGENT: &str = concat!("kubemq-cli/", env!("CARGO_PKG_VERSION"));

/// Timeout for connecting and receiving the response to the first ping.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);

/// Timeout for a call that the broker has no reason to delay.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The flags that every client command has.
#[derive(Clone, Debug, clap::Args)]
pub struct Connection {
    /// The broker's gRPC address [default: $KUBEMQ_ADDRESS, or localhost:50000]
    // The id differs from the name, so that a subcommand's own `address` argument does not set this flag.
    #[arg(
        id = "broker_address",
        long = "address",
        global = true,
        value_name = "HOST:PORT",
        help_heading = "Connection"
    )]
    pub address: Option<String>,

    /// The client id to use [default: the token's ClientID claim, or kubemq-cli]
    #[arg(long, global = true, value_name = "NAME", help_heading = "Connection")]
    client_id: Option<String>,

    #[command(flatten)]
    trust: Credentials,

    /// The effective client id. It is cached because determining it may require reading the token from a file.
    #[arg(skip)]
    effective_client_id: OnceLock<String>,

    /// How to print results
    #[arg(long, global = true, value_enum, default_value_t, help_heading = "Connection")]
    pub output: Format,
}

/// A connection to a broker.
pub type Client = KubemqClient<InterceptedService<Channel, Token>>;

impl Connection {
    /// Connects to the broker.
    ///
    /// # Errors
    ///
    /// Fails if the address or the token is invalid, or if no broker responds at the address.
    pub async fn connect(&self, runtime: &Runtime) -> Result<Client, Failure> {
        let (address, token) = (self.address(), self.token()?);
        let endpoint = self.endpoint()?;
        let handshake = async {
            let client = KubemqClient::with_interceptor(connect(&endpoint, &address).await?, token);
            let mut client =
                client.max_decoding_message_size(MAX_MESSAGE_BYTES).max_encoding_message_size(MAX_MESSAGE_BYTES);
            let ping_result = client.ping(proto::Empty {}).await;
            Ok::<_, Failure>((client, ping_result))
        };
        match runtime.clock.timeout(CONNECT_TIMEOUT, handshake).await {
            Ok(Ok((client, Ok(_)))) => Ok(client),
            Ok(Ok((client, Err(status)))) => match wrong_port::diagnose(runtime, endpoint.uri()).await {
                Some(advice) => Err(Failure::Failed(advice)),
                // A status without a local cause came from a server, which may simply not allow this client to ping.
                None if status.source().is_none() => Ok(client),
                None => Err(Failure::Failed(format!("no broker responds at {address} ({})", chain(&status)))),
            },
            Ok(Err(failure)) => Err(failure),
            Err(_) => Err(Failure::Failed(format!(
                "no response from {address} within {} s; set the broker's address with --address or \
                 {ADDRESS_VARIABLE}",
                CONNECT_TIMEOUT.as_secs_f32()
            ))),
        }
    }

    /// Returns the broker's address from the flag, else from the environment variable, else localhost.
    #[must_use]
    pub fn address(&self) -> String {
        let variable = || std::env::var(ADDRESS_VARIABLE).ok().filter(|address| !address.is_empty());
        self.address.clone().or_else(variable).unwrap_or_else(|| format!("localhost:{DEFAULT_PORT}"))
    }

    /// Returns the client id to use.
    #[must_use]
    pub fn client_id(&self) -> String {
        let fallback = || self.trust.client().unwrap_or_else(|| DEFAULT_CLIENT_ID.to_owned());
        self.effective_client_id.get_or_init(|| self.client_id.clone().unwrap_or_else(fallback)).clone()
    }

    /// Returns the endpoint to connect to.
    ///
    /// # Errors
    ///
    /// Fails if the address is invalid or a certificate cannot be read.
    pub fn endpoint(&self) -> Result<Endpoint, Failure> {
        let address = self.address();
        let encrypted = match address.split_once("://") {
            Some(("http", _)) => None,
            scheme => self.trust.tls(scheme.is_some_and(|(scheme, _)| scheme == "https"))?,
        };
        let Some(tls) = encrypted else { return endpoint(&address) };
        let host_port = address.strip_prefix("https://").unwrap_or(&address);
        endpoint(&format!("https://{host_port}"))?
            .tls_config(tls)
            .map_err(|error| Failure::Usage(format!("invalid TLS configuration: {}", chain(&error))))
    }

    /// Returns the token that authenticates this client.
    ///
    /// # Errors
    ///
    /// Fails if the token's file cannot be read, or the token is not a valid header value.
    pub fn token(&self) -> Result<Token, Failure> {
        let Some(token) = self.trust.token()? else { return Ok(Token(None)) };
        let invalid_token = |_| Failure::Usage("the token contains characters that are not allowed in a header".into());
        let mut value: MetadataValue<Ascii> = token.parse().map_err(invalid_token)?;
        value.set_sensitive(true);
        Ok(Token(Some(value)))
    }
}

/// Adds the access token and the max response size to each call.
#[derive(Clone, Debug, Default)]
pub struct Token(Option<MetadataValue<Ascii>>);

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert(MAX_RESPONSE_KEY, MetadataValue::from(MAX_MESSAGE_BYTES));
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("authorization", token.clone());
        }
        Ok(request)
    }
}

/// Returns the endpoint for `address`, with the limits from the gRPC section of engine.md and with `TCP_NODELAY`.
///
/// # Errors
///
/// Fails if `address` is not of the form host:port.
pub fn endpoint(address: &str) -> Result<Endpoint, Failure> {
    let invalid = || Failure::Usage(format!("the address {address:?} is not of the form host:port"));
    let (scheme, host_port) = match address.strip_prefix("https://") {
        Some(host_port) => ("https", host_port),
        None => ("http", address.strip_prefix("http://").unwrap_or(address)),
    };
    let host_port = host_port.trim_end_matches('/');
    let has_port = host_port.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let port = if has_port { String::new() } else { format!(":{DEFAULT_PORT}") };
    let uri = format!("{scheme}://{host_port}{port}");
    let endpoint = Endpoint::from_shared(uri).map_err(|_| invalid())?;
    if endpoint.uri().host().is_none_or(str::is_empty) || endpoint.uri().path() != "/" {
        return Err(invalid());
    }
    let endpoint = endpoint.user_agent(USER_AGENT).map_err(|_| invalid())?;
    Ok(endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .initial_stream_window_size(1 << 20)
        .initial_connection_window_size(4 << 20)
        .max_frame_size(1 << 20))
}

/// Connects to `endpoint`. Error messages refer to it as `address`.
///
/// # Errors
///
/// Fails if the connection cannot be established.
pub async fn connect(endpoint: &Endpoint, address: &str) -> Result<Channel, Failure> {
    endpoint.connect().await.map_err(|error| {
        Failure::Failed(format!(
            "could not connect to a broker at {address} ({}); run `kubemq server` to start one",
            chain(&error)
        ))
    })
}

/// Runs a command to completion. The connection is driven by a separate thread, so that it stays responsive while the
/// command is blocked writing its output.
///
/// # Errors
///
/// Returns the command's error.
pub fn run<F>(command: impl FnOnce(Runtime) -> F) -> Result<CommandOutcome, Failure>
where
    F: Future<Output = Result<CommandOutcome, Failure>>,
{
    run_in(tokio::runtime::Builder::new_multi_thread().worker_threads(1), command)
}

/// Runs a load to completion on the given number of threads.
///
/// # Errors
///
/// Returns the command's error.
pub fn run_on<F>(threads: usize, command: impl FnOnce(Runtime) -> F) -> Result<CommandOutcome, Failure>
where
    F: Future<Output = Result<CommandOutcome, Failure>>,
{
    match threads {
        1 => run_in(&mut tokio::runtime::Builder::new_current_thread(), command),
        _ => run_in(tokio::runtime::Builder::new_multi_thread().worker_threads(threads), command),
    }
}

fn run_in<F>(
    executor: &mut tokio::runtime::Builder,
    command: impl FnOnce(Runtime) -> F,
) -> Result<CommandOutcome, Failure>
where
    F: Future<Output = Result<CommandOutcome, Failure>>,
{
    let executor = executor.enable_all().build();
    let executor = executor.map_err(|error| Failure::Failed(format!("could not start the async runtime: {error}")))?;
    let result = executor.block_on(async { command(Runtime::real()).await });
    // Do not wait for a DNS lookup that is still in progress.
    executor.shutdown_background();
    result
}

/// Waits for the response to a call, for up to the usual call timeout plus `wait`.
///
/// # Errors
///
/// Fails with the broker's error message, or if the call times out.
pub async fn await_response<T>(
    runtime: &Runtime,
    wait: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Failure> {
    let limit = CALL_TIMEOUT + wait;
    match runtime.clock.timeout(limit, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(status_failure(&status)),
        Err(_) => Err(Failure::Failed(format!("no response within {} s", limit.as_secs()))),
    }
}

/// Converts `status` to a failure, using its message or, if that is empty, the description of its code.
pub fn status_failure(status: &Status) -> Failure {
    let text = if status.message().is_empty() { status.code().description() } else { status.message() };
    Failure::Failed(text.to_owned())
}

/// Turns the error fields of a response into a result.
///
/// # Errors
///
/// Fails with the given message if `is_error` is set.
pub fn check_error(is_error: bool, error: &str) -> Result<(), Failure> {
    if is_error { Err(Failure::Failed(error.to_owned())) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_completed_or_rejected() {
        let uri = |address: &str| endpoint(address).map(|endpoint| endpoint.uri().to_string());
        assert_eq!(uri("localhost:7000").ok().as_deref(), Some("http://localhost:7000/"));
        assert_eq!(uri("broker").ok().as_deref(), Some("http://broker:50000/"));
        assert_eq!(uri("http://broker:1/").ok().as_deref(), Some("http://broker:1/"));
        assert_eq!(uri("https://broker").ok().as_deref(), Some("https://broker:50000/"));
        assert_eq!(uri("[::1]:50001").ok().as_deref(), Some("http://[::1]:50001/"));
        for invalid in ["", "a b", "https://", "broker:1/path", "broker:70000"] {
            assert!(uri(invalid).is_err(), "{invalid:?} was accepted as an address");
        }
    }
}
