//! The OTLP client that sends spans to a collector, over gRPC or HTTP.

use opentelemetry_otlp::{ExporterBuildError, SpanExporter, WithExportConfig as _, WithTonicConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SpanExporter as _;
use tonic::transport::{ClientTlsConfig, Endpoint};

use super::EXPORT_TIMEOUT;

/// The path of traces below an HTTP endpoint.
const TRACES_PATH: &str = "/v1/traces";

/// Where spans are exported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceOptions {
    /// The collector's URL, with its scheme.
    pub endpoint: String,
    /// The transport.
    pub protocol: Protocol,
    /// The name under which the broker appears in traces.
    pub service_name: String,
}

/// The transports of OTLP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// gRPC.
    Grpc,
    /// Protobuf over HTTP.
    Http,
}

/// Why no client could be created.
#[derive(Debug, thiserror::Error)]
pub(super) enum SetupError {
    #[error("cannot set up the connection to the collector")]
    Transport(#[from] tonic::transport::Error),
    #[error(transparent)]
    Exporter(#[from] ExporterBuildError),
}

/// Returns a client that connects on first use. The library reads `OTEL_EXPORTER_OTLP_HEADERS` and
/// `OTEL_EXPORTER_OTLP_COMPRESSION` itself.
pub(super) fn exporter(options: &TraceOptions, resource: Resource) -> Result<SpanExporter, SetupError> {
    let url = options.endpoint.trim_end_matches('/');
    let mut exporter = match options.protocol {
        Protocol::Grpc => {
            // The timeouts make the channel replace a connection whose peer has vanished.
            let mut endpoint = Endpoint::from_shared(url.to_owned())?
                .connect_timeout(EXPORT_TIMEOUT)
                .http2_keep_alive_interval(6 * EXPORT_TIMEOUT)
                .keep_alive_timeout(EXPORT_TIMEOUT);
            if url.starts_with("https://") {
                endpoint = endpoint.tls_config(ClientTlsConfig::new().with_native_roots())?;
            }
            let builder = SpanExporter::builder().with_tonic().with_channel(endpoint.connect_lazy());
            builder.with_timeout(EXPORT_TIMEOUT).build()?
        }
        Protocol::Http => SpanExporter::builder()
            .with_http()
            .with_protocol(opentelemetry_otlp::Protocol::HttpBinary)
            .with_endpoint(format!("{}{TRACES_PATH}", url.trim_end_matches(TRACES_PATH)))
            .with_timeout(EXPORT_TIMEOUT)
            .build()?,
    };
    exporter.set_resource(&resource);
    Ok(exporter)
}
