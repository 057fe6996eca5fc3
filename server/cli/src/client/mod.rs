//! How the client commands connect to a broker: address, credentials and limits.
//!
//! A command opens one connection and exits if it is lost. Commands that keep watching reconnect
//! instead, to any of the broker's addresses.

use std::error::Error as _;
use std::future::Future;
use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use kubemq_listener::tls_errors;
use kubemq_proto::kubemq as proto;
use kubemq_proto::kubemq::kubemq_client::KubemqClient;
use kubemq_proto::strings::Rejection;
use kubemq_runtime::{Runtime, chain};
use kubemq_schema::address::Address;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use self::context::{Context, Contexts, split};
use self::credentials::Credentials;
pub use self::failover::Failover;
pub use self::identity::one_off_client_id;
use super::output::{CommandOutcome, Failure, Format};

pub(crate) mod context;
pub(crate) mod credentials;
pub(crate) mod failover;
mod identity;
pub mod management;
mod upload;
mod wrong_port;

/// The gRPC port to use if an address has none.
pub(super) const DEFAULT_PORT: u16 = 50_000;

/// The environment variable that gives the broker's address if the flag is absent.
pub const ADDRESS_VARIABLE: &str = "KUBEMQ_ADDRESS";

/// The environment variable that gives the address of the broker's management port.
pub const MANAGEMENT_VARIABLE: &str = "KUBEMQ_MANAGEMENT";

/// The environment variable that names the context to use.
const CONTEXT_VARIABLE: &str = "KUBEMQ_CONTEXT";

/// The environment variable that gives the path of the file with the contexts.
const CONTEXTS_FILE_VARIABLE: &str = "KUBEMQ_CONTEXTS_FILE";

/// The environment variables for the broker's address and the client's credentials.
pub const VARIABLES: [&str; 8] = [
    ADDRESS_VARIABLE,
    MANAGEMENT_VARIABLE,
    CONTEXT_VARIABLE,
    CONTEXTS_FILE_VARIABLE,
    "KUBEMQ_CA",
    "KUBEMQ_CERT",
    "KUBEMQ_KEY",
    "KUBEMQ_TOKEN",
];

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

/// How long a connection with open calls may be silent before a keepalive ping is sent.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// How long the broker may take to acknowledge that ping. The connection must fail before [`CALL_TIMEOUT`] cancels the
/// call, because only a failed call makes [`Failover`] move to the next address.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a TLS handshake. Keepalive pings start only after it.
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The flags that every client command has.
#[derive(Clone, Debug, clap::Args)]
pub struct Connection {
    /// The saved addresses and credentials to use; see `kubemq context` [default: $KUBEMQ_CONTEXT, or the current
    /// context]
    #[arg(long, global = true, value_name = "NAME", help_heading = "Connection")]
    context: Option<String>,

    /// The broker's gRPC address, or several separated by commas [default: $KUBEMQ_ADDRESS, or localhost:50000]
    // The id differs from the name, so that a subcommand's own `address` argument does not set this flag.
    #[arg(
        id = "broker_address",
        long = "address",
        global = true,
        value_name = "HOST:PORT",
        help_heading = "Connection"
    )]
    address: Option<String>,

    /// The address of the broker's management port, for the commands that use it [default: $KUBEMQ_MANAGEMENT, or the
    /// broker is asked, or localhost:8080]
    #[arg(long, global = true, value_name = "HOST:PORT", help_heading = "Connection")]
    management: Option<String>,

    /// The client id to use [default: the one that the token or certificate names, or kubemq-cli]
    #[arg(long, global = true, value_name = "NAME", help_heading = "Connection")]
    client_id: Option<String>,

    #[command(flatten)]
    trust: Credentials,

    /// The flags, completed from a context or from the variables.
    #[arg(skip)]
    resolved: OnceLock<Context>,

    /// The address that responded.
    #[arg(skip)]
    connected_address: OnceLock<String>,

    /// The client that the token or certificate names, if any.
    #[arg(skip)]
    identity: OnceLock<Option<String>>,

    /// How to print results
    #[arg(long, global = true, value_enum, default_value_t, help_heading = "Connection")]
    pub output: Format,
}

/// A connection to a broker.
pub type Client = KubemqClient<InterceptedService<Failover, Token>>;

impl Connection {
    /// Connects to the first of the broker's addresses that responds.
    ///
    /// # Errors
    ///
    /// Fails if an address or the token is invalid, or if no broker responds.
    pub fn connect<'a>(&'a self, runtime: &'a Runtime) -> LocalBoxFuture<'a, Result<Client, Failure>> {
        Box::pin(self.connect_to_any(runtime))
    }

    async fn connect_to_any(&self, runtime: &Runtime) -> Result<Client, Failure> {
        if self.management.is_some() && self.address.is_none() && self.context.is_none() {
            return Err(Failure::Usage("this command uses the gRPC port, not --management: give --address".to_owned()));
        }
        let addresses = self.addresses()?;
        let endpoints = addresses.iter().map(|address| self.endpoint_at(address)).collect::<Result<Vec<_>, _>>()?;
        let handshake = async |address: &str| self.handshake(address, runtime).await;
        let (index, channel) = Box::pin(failover::first_to_connect(&runtime.clock, &addresses, 0, handshake)).await?;
        let mut channels: Vec<Channel> = endpoints.iter().map(Endpoint::connect_lazy).collect();
        channels[index] = channel;
        self.connected_address.get_or_init(|| addresses[index].clone());
        let client = KubemqClient::with_interceptor(Failover::new(channels.into(), index), self.token()?);
        Box::pin(self.learn_identity(client.clone(), runtime)).await?;
        Ok(client.max_decoding_message_size(MAX_MESSAGE_BYTES).max_encoding_message_size(MAX_MESSAGE_BYTES))
    }

    /// Connects to one address, and checks that a broker responds there.
    async fn handshake(&self, address: &str, runtime: &Runtime) -> Result<Channel, Failure> {
        let endpoint = self.endpoint_at(address)?;
        let token = self.token()?;
        let handshake = async {
            let channel = connect(&endpoint, address).await?;
            let ping_result = KubemqClient::with_interceptor(channel.clone(), token).ping(proto::Empty {}).await;
            Ok::<_, Failure>((channel, ping_result))
        };
        match runtime.clock.timeout(CONNECT_TIMEOUT, handshake).await {
            Ok(Ok((channel, Ok(ping)))) => match ping.metadata().get(kubemq_api::OUTAGE_HEADER) {
                // With one address, the command's own call fails, and `kubemq ping` still works.
                Some(reason) if self.addresses()?.len() > 1 => {
                    let reason = reason.to_str().unwrap_or_default();
                    Err(Failure::Failed(format!("the node at {address} is out of service: {reason}")))
                }
                _ => Ok(channel),
            },
            Ok(Ok((channel, Err(status)))) => {
                if let Some(advice) = Box::pin(wrong_port::diagnose(runtime, endpoint.uri(), &channel, &status)).await {
                    return Err(Failure::Failed(advice));
                }

                // A status without a local cause came from a server, which may simply not allow this client to ping.
                let Some(cause) = status.source() else { return Ok(channel) };
                Err(Failure::Failed(format!(
                    "no broker responds at {address} ({}); check that this is its gRPC port, {DEFAULT_PORT} by default",
                    chain(cause)
                )))
            }
            Ok(Err(failure)) => Err(failure),
            Err(_) => Err(Failure::Failed(format!(
                "no response from {address} within {} s; set the broker's address with --address or \
                 {ADDRESS_VARIABLE}",
                CONNECT_TIMEOUT.as_secs_f32()
            ))),
        }
    }

    /// Returns the flags, completed from a context or else from the variables. The two are never mixed, and an address
    /// turns off a context that was not named with it, so that credentials go only to the broker that they are for.
    pub(crate) fn context(&self) -> Result<&Context, Failure> {
        if let Some(resolved) = self.resolved.get() {
            return Ok(resolved);
        }
        let flags = Context {
            addresses: self.address.as_deref().map(split).unwrap_or_default(),
            management: self.management.as_deref().map(split).unwrap_or_default(),
            client_id: self.client_id.clone(),
            credentials: self.trust.clone(),
        };
        let environment = Context::from_environment();
        let has_address = |context: &Context| !context.addresses.is_empty() || !context.management.is_empty();
        let name = match (self.context.clone(), variable(CONTEXT_VARIABLE)) {
            (Some(name), _) => Some(name),
            _ if has_address(&flags) => None,
            (None, Some(name)) => Some(name),
            _ if has_address(&environment) => None,
            (None, None) => Contexts::load()?.current,
        };
        let defaults = match name {
            Some(name) => Contexts::load()?.take(&name)?,
            None => environment,
        };
        Ok(self.resolved.get_or_init(|| flags.or(defaults)))
    }

    fn addresses(&self) -> Result<Vec<String>, Failure> {
        let addresses = &self.context()?.addresses;
        Ok(if addresses.is_empty() { vec![format!("localhost:{DEFAULT_PORT}")] } else { addresses.clone() })
    }

    /// Returns the address that [`Self::connect`] has connected to, or else the broker's first.
    #[must_use]
    pub fn address(&self) -> String {
        self.connected_address.get().cloned().or_else(|| self.addresses().ok()?.into_iter().next()).unwrap_or_default()
    }

    /// Returns the endpoint for one of the broker's addresses.
    ///
    /// # Errors
    ///
    /// Fails if the address is invalid or a certificate cannot be read.
    pub fn endpoint_at(&self, address: &str) -> Result<Endpoint, Failure> {
        let encrypted = match address.split_once("://") {
            Some(("http", _)) => None,
            scheme => self.context()?.credentials.tls(scheme.is_some_and(|(scheme, _)| scheme == "https"))?,
        };
        let Some(tls) = encrypted else { return endpoint(address) };
        let host_port = address.strip_prefix("https://").unwrap_or(address);
        endpoint(&format!("https://{host_port}"))?
            .tls_config(tls.timeout(TLS_HANDSHAKE_TIMEOUT))
            .map_err(|error| Failure::Usage(format!("invalid TLS configuration: {}", tls_errors::explain(&error))))
    }

    /// Returns the token that authenticates this client.
    ///
    /// # Errors
    ///
    /// Fails if the token's file cannot be read, or the token is not a valid header value.
    pub fn token(&self) -> Result<Token, Failure> {
        let Some(token) = self.context()?.credentials.token()? else { return Ok(Token(None)) };
        let invalid_token = |_| Failure::Usage("the token contains characters that are not allowed in a header".into());
        let mut value: MetadataValue<Ascii> = token.parse().map_err(invalid_token)?;
        value.set_sensitive(true);
        Ok(Token(Some(value)))
    }
}

/// Returns an environment variable, unless it is empty.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.trim().is_empty())
}

/// Adds the access token and the max response size to each call.
#[derive(Clone, Debug, Default)]
pub struct Token(Option<MetadataValue<Ascii>>);

impl Interceptor for Token {
    #[inline]
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert(MAX_RESPONSE_KEY, MetadataValue::from(MAX_MESSAGE_BYTES));
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("authorization", token.clone());
        }
        Ok(request)
    }
}

/// Returns the endpoint for `address`, with keepalive pings, large flow-control windows and `TCP_NODELAY`.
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
    let has_port = Address::parse(host_port).ok_or_else(invalid)?.port.is_some();
    let port = if has_port { String::new() } else { format!(":{DEFAULT_PORT}") };
    let endpoint = Endpoint::from_shared(format!("{scheme}://{host_port}{port}")).map_err(|_| invalid())?;
    let endpoint = endpoint.user_agent(USER_AGENT).map_err(|_| invalid())?;
    Ok(endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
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
        if tls_errors::find(&error).is_some() {
            return Failure::Failed(format!(
                "the TLS handshake with {address} failed: {}",
                tls_errors::explain(&error)
            ));
        }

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
    // Boxed, so that the executor's code is compiled once instead of for each command.
    let command: LocalBoxFuture<'_, _> = Box::pin(async { command(Runtime::real()).await });
    run_in(tokio::runtime::Builder::new_multi_thread().worker_threads(1), command)
}

/// Runs a command to completion on an executor of the caller's choice.
///
/// # Errors
///
/// Returns the command's error.
pub fn run_in(
    executor: &mut tokio::runtime::Builder,
    command: impl Future<Output = Result<CommandOutcome, Failure>>,
) -> Result<CommandOutcome, Failure> {
    let executor = executor.enable_all().build();
    let executor = executor.map_err(|error| Failure::Failed(format!("could not start the async runtime: {error}")))?;
    let result = executor.block_on(command);
    // Do not wait for a DNS lookup that is still in progress.
    executor.shutdown_background();
    result
}

/// Waits for the response to a call, for up to the usual call timeout plus `wait` after its upload last progressed.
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

    match upload::timeout(&runtime.clock, limit, Box::pin(call)).await {
        Some(Ok(response)) => Ok(response.into_inner()),
        Some(Err(status)) => Err(status_failure(&status)),
        None => {
            Err(Failure::Failed(format!("no response within {} s; the request may still take effect", limit.as_secs())))
        }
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
    if !is_error {
        return Ok(());
    }

    // Programs compare KubeMQ's text, so the broker cannot reword it.
    let is_unclear = error == Rejection::QueueName.to_string();
    let hint = if is_unclear {
        "\nhint: a queue's name has no white space, * or >, and no empty part between dots"
    } else {
        ""
    };
    Err(Failure::Failed(format!("{error}{hint}")))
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
